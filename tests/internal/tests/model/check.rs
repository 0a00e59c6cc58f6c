//! The safety rules, checked after every step of a node.

use std::sync::Arc;

use openconsensus::{Index, LogId, Payload, RoleName, Term};
use openconsensus_internal_tests::engines::{Disk, Durable};

use crate::node::Node;
use crate::state::{Event, Rule, State};
use crate::system::System;

/// A node's state before a step.
pub(crate) struct Before {
    role: RoleName,
    term: Term,
    last: LogId,
    purged: LogId,
    terms: Vec<Term>,
    is_joint: bool,
    membership: LogId,
    transfers_begun: u64,
    transfers_failed: u64,
}

impl Before {
    pub(crate) fn of(node: &Node) -> Self {
        Self { role: node.engine.role(), ..Self::started(node) }
    }

    /// The baseline for a node that has just started.
    pub(crate) fn started(node: &Node) -> Self {
        let at = node.engine.membership_at();
        Self {
            role: RoleName::Follower,
            term: node.engine.term(),
            last: node.view.last(),
            purged: node.view.purged,
            terms: node.view.terms(),
            is_joint: at.membership.is_joint(),
            membership: at.log_id,
            transfers_begun: node.engine.counters().transfers_begun,
            transfers_failed: node.engine.counters().transfers_failed,
        }
    }
}

impl System {
    /// Checks a node that has taken a step, both alone and against the others.
    pub(crate) fn check(&self, state: &mut State, id: u64, before: &Before) {
        if self.is_outside(state, id) {
            return;
        }
        self.note_rejoined(state, id);
        self.check_return(state);
        self.check_leader(state, id, before);
        self.check_log(state, id);
        self.check_committed(state, id);
        self.check_leaders_are_complete(state);
        self.check_machine(state, id);
        self.check_changes(state, id);
        let counters = state.node(id).engine.counters();
        if before.transfers_begun < counters.transfers_begun {
            let was_transferring = before.transfers_failed < counters.transfers_failed;
            self.check_yield(state, id, was_transferring);
        }
        let node = state.node(id);
        if !node.view.covers(before.last) && node.view.purged.index < before.last.index {
            state.note(Event::Truncated);
        }
        let engine = &state.node(id).engine;
        if before.role == RoleName::PreCandidate
            && engine.role() == RoleName::Candidate
            && before.term < engine.term()
        {
            state.note(Event::PreVoteWon);
        }
        if self.is_violation_ignored(state) {
            state.violation = None;
        }
    }

    fn is_violation_ignored(&self, state: &State) -> bool {
        state.violation.as_ref().is_some_and(|violation| self.ignored_rules.contains(&violation.rule))
    }

    fn check_leader(&self, state: &mut State, id: u64, before: &Before) {
        let engine = &state.node(id).engine;
        if engine.role() != RoleName::Leader {
            return;
        }
        let term = engine.term();
        let at = engine.membership_at();
        let (is_joint, membership) = (at.membership.is_joint(), at.log_id);
        if before.role == RoleName::Leader && before.term == term {
            // Leader Append-Only (5.3).
            let view = &state.node(id).view;
            let kept = (before.purged.index + 1..).zip(&before.terms);
            let lost = kept
                .filter(|(index, _)| view.purged.index < *index)
                .find(|(index, term)| view.id_at(*index) != Some(LogId::new(**term, *index)));
            let lost = lost.map(|(index, _)| index);
            if let Some(index) = lost {
                state.violate(Rule::LeaderAppendOnly, || {
                    format!("leader {id} of term {term} has dropped its entry {index}")
                });
            }
            if before.membership != membership && is_joint {
                state.note(Event::JointEntered);
            }
            if before.is_joint && !is_joint {
                state.note(Event::JointLeft);
            }
            return;
        }
        state.note(Event::Elected);
        let history = Arc::make_mut(&mut state.history);
        let known = *history.leaders.entry(term).or_insert(id);
        if known != id {
            state
                .violate(Rule::ElectionSafety, || format!("nodes {known} and {id} both lead in term {term}"));
        }
    }

    /// Log Matching (5.3): two logs that share a log id are equal up to that entry.
    fn check_log(&self, state: &mut State, id: u64) {
        let differs = |one: &Disk, other: &Disk| {
            let start = one.purged.index.max(other.purged.index) + 1;
            let end = one.last().index.min(other.last().index);
            let same = (start..=end).rev().find(|index| one.id_at(*index) == other.id_at(*index))?;
            (start..=same).find(|index| one.at(*index) != other.at(*index))
        };
        let view = &state.node(id).view;
        let others = state.nodes.iter().filter(|other| other.id != id && !self.is_outside(state, other.id));
        let found = others.filter_map(|other| Some((other.id, differs(view, &other.view)?))).next();
        if let Some((other, index)) = found {
            state.violate(Rule::LogMatching, || {
                format!("nodes {id} and {other} differ at {index}, but share a later entry")
            });
        }
    }

    /// An entry that a node considers committed is durable on a quorum, and no node ever contradicts it.
    fn check_committed(&self, state: &mut State, id: u64) {
        let node = state.node(id);
        let committed = node.engine.committed();
        let purged = node.view.purged.index;
        let known = state.history.committed.len() as Index;
        for index in purged.max(1)..=committed.min(known) {
            let (expected, ..) = state.history.committed[index as usize - 1];
            if state.node(id).view.id_at(index) != Some(expected) {
                return state.violate(Rule::StateMachineSafety, || {
                    format!("node {id} has committed another entry at index {index} than {expected}")
                });
            }
        }
        for index in known + 1..=committed {
            let node = state.node(id);
            let Some(entry) = node.view.at(index) else {
                return state.violate(Rule::StateMachineSafety, || {
                    format!("node {id} has purged index {index}, which no node was seen to commit")
                });
            };
            let log_id = entry.log_id;
            let command = entry.payload.command().copied();
            let is_membership = entry.payload.membership().is_some();
            let membership = node.engine.membership().clone();
            let term = node.engine.term();
            if !membership.is_quorum(|voter| state.node(self.member(&membership, voter)).has_durably(log_id))
            {
                state.violate(Rule::CommittedIsDurable, || {
                    format!("node {id} commits {log_id}, which no quorum of {membership} has on its disk")
                });
            }
            self.check_placement(state, id, log_id, command.is_some());
            Arc::make_mut(&mut state.history).committed.push((log_id, command, term));
            if command.is_some() {
                state.note(Event::Committed);
            }
            if is_membership {
                state.note(Event::MembershipCommitted);
            }
        }
    }

    /// Leader Completeness (5.4): a leader has every entry that was committed in its own or an earlier term.
    fn check_leaders_are_complete(&self, state: &mut State) {
        let leaders = state.nodes.iter().filter(|node| node.engine.role() == RoleName::Leader);
        let lacks = |node: &Arc<Node>| {
            let term = node.engine.term();
            let before = state.history.committed.iter().filter(|(.., known_in)| *known_in <= term);
            let lost = before.map(|(log_id, ..)| *log_id).find(|log_id| !node.view.covers(*log_id))?;
            Some((node.id, term, lost))
        };
        let found = leaders.filter_map(lacks).next();
        if let Some((leader, term, lost)) = found {
            state.violate(Rule::LeaderCompleteness, || {
                format!("leader {leader} of {term} lacks committed {lost}")
            });
        }
    }

    /// State Machine Safety (5.4.3): every state machine has applied a prefix of the committed commands, and
    /// a witness none.
    fn check_machine(&self, state: &mut State, id: u64) {
        let image = &state.node(id).machine;
        let applied = image.applied.last_applied.index;
        let committed = state.history.committed.iter().take(applied as usize);
        let expected = committed
            .filter(|_| self.witness != Some(id))
            .filter_map(|(log_id, command, _)| Some((*log_id, (*command)?)));
        if applied <= state.history.committed.len() as Index && expected.eq(image.commands.iter().copied()) {
            return;
        }
        let commands = image.commands.clone();
        state.violate(Rule::StateMachineSafety, || {
            format!("node {id} has applied {commands:?} up to {applied}, which is not what was committed")
        });
    }

    /// At most one membership change is uncommitted (thesis 4.1).
    fn check_changes(&self, state: &mut State, id: u64) {
        let committed = state.history.committed.len() as Index;
        let uncommitted = state.node(id).view.entries().iter().filter(|entry| committed < entry.log_id.index);
        let changes = uncommitted.filter(|entry| matches!(entry.payload, Payload::Membership(_))).count();
        if 1 < changes {
            state.violate(Rule::OneChangeAtATime, || format!("node {id} has {changes} uncommitted changes"));
        }
    }

    /// Applies the durability oracle to a message or reply of node `id`.
    pub(crate) fn check_durable(
        &self,
        state: &mut State,
        id: u64,
        check: impl FnOnce(Durable<'_>) -> Result<(), String>,
    ) {
        let node = state.node(id);
        let snapshot = node.snapshot.as_ref().map_or(0, |image| image.applied.last_applied.index);
        if let Err(violation) =
            check(Durable { id: self.engine_id(id), disk: &node.disk, view: &node.view, snapshot })
            && !self.ignored_rules.contains(&Rule::DurableBeforeSent)
        {
            state.violate(Rule::DurableBeforeSent, || violation);
        }
    }
}
