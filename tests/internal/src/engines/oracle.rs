//! The safety oracle, which checks all nodes after every step.
//!
//! | property | checked by |
//! | --- | --- |
//! | Election Safety, with a real quorum of votes | `check_elected` |
//! | Leader Append-Only | `saw_write` |
//! | Log Matching | `saw_entries` |
//! | Leader Completeness | `assert_complete` |
//! | State Machine Safety | `check_committed`, `check_applied` |
//! | a committed entry is durable on a quorum | `note_committed`, `check_matched` |
//! | votes and acknowledgements survive a crash | `saw_message`, `restarted` |
//! | one membership change at a time, and overlapping quorums | `check_one_change`, `check_intersection` |
//! | a committed entry is durable in the required zones, and on a full voter | `check_placement` |
//! | leadership events match the role | `saw_leadership` |
//!
//! The first five are Figure 3 of the Raft paper. Section numbers refer to that paper.

mod placement;
mod quorums;

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::engine::{Engine, LogWrite};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{
    AppliedState, Index, LeadershipEvent, LogId, Membership, MembershipAt, Message, Payload, RoleName, Term,
};

use quorums::check_intersection;

use super::node::Node;
use super::{Disk, Test};

/// Records what nodes do, and panics on a safety violation. Each entry is checked once, when it is new, so
/// the cost of a step does not grow with the logs.
#[derive(Debug, Default)]
pub struct Oracle {
    leaders: BTreeMap<Term, u64>,
    /// The nodes that granted a vote, by term and candidate.
    votes: BTreeMap<(Term, u64), BTreeSet<u64>>,
    /// Every entry that was ever in a log, with its predecessor and its payload.
    entries: BTreeMap<LogId, (LogId, Payload<Test>)>,
    /// Each committed entry, with the number of commands up to and including it.
    committed: BTreeMap<Index, (LogId, usize)>,
    seen: BTreeMap<u64, Seen>,
    promised: BTreeMap<u64, Promised>,
    /// The contents of lost disks. A leader may still count what they had acknowledged.
    lost: Vec<Lost>,
    /// The leadership events of each node since its last start.
    leaderships: BTreeMap<u64, Leaderships>,
}

/// The leaderships that a node has reported.
#[derive(Clone, Copy, Debug, Default)]
struct Leaderships {
    starts: u64,
    last_term: Term,
    /// The current leadership: its term, the index at which it becomes ready, and whether it is ready.
    open: Option<(Term, Index, bool)>,
}

/// The commitments that a node must still keep after a crash.
#[derive(Clone, Copy, Debug, Default)]
struct Promised {
    /// The last entry that it has acknowledged and not truncated since.
    acknowledged: LogId,
    /// Its latest vote, as term and candidate. A vote request counts as a vote for itself.
    vote: Option<(Term, u64)>,
}

/// A node's state at its last check.
#[derive(Clone, Debug, Default)]
struct Seen {
    term: Term,
    committed: Index,
    applied: Index,
    /// The number of applied commands that have been checked.
    commands: usize,
    /// The log id of the effective membership.
    membership: LogId,
    /// The match index of each peer, if the node is the leader of `term`.
    matched: BTreeMap<u64, Index>,
}

impl Oracle {
    /// Records a group that was split off with `state`. The split counts as a vote of all its voters for
    /// `leader`.
    pub fn saw_split_off(&mut self, state: &AppliedState<Test>, leader: u64) {
        let MembershipAt { log_id, membership } = &state.membership;
        self.entries.insert(*log_id, (LogId::ZERO, Payload::Membership(membership.clone())));
        self.committed.insert(log_id.index, (*log_id, 0));
        self.votes.insert((log_id.term + 1, leader), membership.voters().clone());
    }

    /// The greatest index known to be committed anywhere.
    pub fn committed(&self) -> Index {
        self.committed.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// How many memberships have been committed.
    pub fn memberships(&self) -> u64 {
        let is_membership = |id: &LogId| matches!(self.entries.get(id), Some((_, Payload::Membership(_))));
        self.committed.values().filter(|(id, _)| is_membership(id)).count() as u64
    }

    /// The entry that is committed at `index`, if any is.
    pub fn committed_at(&self, index: Index) -> Option<LogId> {
        self.committed.get(&index).map(|(id, _)| *id)
    }

    /// The payload of an entry that was ever in a log.
    pub fn payload_of(&self, id: LogId) -> Option<&Payload<Test>> {
        self.entries.get(&id).map(|(_, payload)| payload)
    }

    /// The leader of `term`, if it had one.
    pub fn leader_of(&self, term: Term) -> Option<u64> {
        self.leaders.get(&term).copied()
    }

    /// The highest term that had a leader, and that leader.
    pub fn latest_leader(&self) -> Option<(Term, u64)> {
        self.leaders.last_key_value().map(|(term, leader)| (*term, *leader))
    }

    /// Checks a restarted node. Its commit and applied indexes may have dropped, but its vote and its
    /// acknowledged entries must have survived.
    pub fn restarted(&mut self, node: &Node) {
        self.seen.remove(&node.id);
        self.leaderships.remove(&node.id);
        let (id, state) = (node.id, node.disk.hard_state);
        let Some(Promised { acknowledged, vote }) = self.promised.get(&id) else { return };
        assert!(
            node.has_durably(*acknowledged),
            "node {id} has acknowledged {acknowledged} and has lost it: its log ends at {}",
            node.disk.last()
        );
        if let Some((term, candidate)) = vote {
            let remembers = *term < state.term || *term == state.term && state.voted_for == Some(*candidate);
            assert!(
                remembers,
                "node {id} has voted for {candidate} in {term} and has forgotten it: {state:?}"
            );
        }
    }

    /// Forgets the commitments of a node whose disk the test has wiped or rolled back. No other loss of one
    /// is excused.
    pub fn loses_disk(&mut self, id: u64) {
        self.promised.remove(&id);
        self.seen.remove(&id);
    }

    /// Checks a node's leadership events. Each leadership starts and stops exactly once, in term order, and
    /// becomes ready only once the first entry of its term is applied. Returns the number that became ready.
    pub fn saw_leadership(&mut self, id: u64, engine: &Engine<Test>, events: &[LeadershipEvent]) -> u64 {
        let leaderships = self.leaderships.entry(id).or_default();
        let mut ready = 0;
        for event in events {
            match *event {
                LeadershipEvent::Started { term, ready_at } => {
                    assert_eq!(
                        leaderships.open, None,
                        "node {id} starts leading in {term} before its last leadership stopped"
                    );
                    assert!(leaderships.last_term < term, "node {id} starts leading in {term} again");
                    let leader = *self.leaders.entry(term).or_insert(id);
                    assert_eq!(leader, id, "nodes {leader} and {id} both lead in term {term}");
                    *leaderships = Leaderships {
                        starts: leaderships.starts + 1,
                        last_term: term,
                        open: Some((term, ready_at, false)),
                    };
                }
                LeadershipEvent::Ready { term } => {
                    let Some((open, ready_at, false)) = leaderships.open else {
                        panic!("node {id} is ready in {term}: {leaderships:?}");
                    };
                    assert_eq!(open, term, "node {id} is ready in a term that it does not lead");
                    let applied = engine.applied().index;
                    assert!(
                        ready_at <= applied,
                        "node {id} is ready at {ready_at}, but has applied {applied}"
                    );
                    leaderships.open = Some((term, ready_at, true));
                    ready += 1;
                }
                LeadershipEvent::Stopped { term } => {
                    let open = leaderships.open.take().map(|(open, ..)| open);
                    assert_eq!(open, Some(term), "node {id} stops a leadership that it has not started");
                }
                event => panic!("node {id} reports the unknown event {event:?}"),
            }
        }
        let leads_in = (engine.role() == RoleName::Leader).then(|| engine.term());
        assert_eq!(
            leaderships.open.map(|(term, ..)| term),
            leads_in,
            "the events of node {id} contradict its role"
        );
        assert_eq!(
            leaderships.starts,
            engine.counters().elections_won,
            "node {id} has not reported a leadership"
        );
        ready
    }

    fn promises_vote(&mut self, id: u64, term: Term, candidate: u64) {
        let vote = &mut self.promised.entry(id).or_default().vote;
        *vote = (*vote).max(Some((term, candidate)));
    }

    /// Records that a snapshot has replaced a node's state, so that all its commands are checked again.
    pub fn state_replaced(&mut self, id: u64) {
        if let Some(seen) = self.seen.get_mut(&id) {
            seen.commands = 0;
        }
    }

    /// Log Matching (5.3): entries with the same index and term have the same payload and the same
    /// predecessor, and so by induction the same prefix. Checks the entries of `log` from index `from` on.
    pub fn saw_entries(&mut self, log: &Disk, from: Index) {
        for index in from.max(log.purged.index + 1)..=log.last().index {
            let before = log.id_at(index - 1).expect("the log is contiguous");
            let entry = log.at(index).expect("the log is contiguous");
            let known = self.entries.entry(entry.log_id).or_insert_with(|| (before, entry.payload.clone()));
            assert_eq!(known.0, before, "Log Matching: {} has two predecessors", entry.log_id);
            assert_eq!(known.1, entry.payload, "Log Matching: {} has two payloads", entry.log_id);
        }
    }

    /// Leader Append-Only (5.3): a leader never truncates its log. Also checks that a purge stays within the
    /// snapshot. `write` must already be in the node's `view`.
    pub fn saw_write(&mut self, node: &Node, write: &LogWrite<Test>) {
        if let (RoleName::Leader, Some(from)) = (node.engine().role(), write.truncate) {
            panic!("Leader Append-Only (5.3): leader {} truncates its log from {from}", node.id);
        }
        if let (Some(from), Some(promised)) = (write.truncate, self.promised.get_mut(&node.id))
            && from <= promised.acknowledged.index
        {
            promised.acknowledged = node.view.id_at(from - 1).unwrap_or_default();
        }
        if let Some(upto) = write.purge {
            assert!(
                upto.index <= node.snapshot_index(),
                "node {} purges its log up to {upto}, but its snapshot goes up to {} only",
                node.id,
                node.snapshot_index()
            );
        }
        if !write.append.is_empty() {
            self.saw_entries(&node.view, write.append.range().start);
        }
    }

    /// Checks that whatever an outgoing message depends on is durable on its sender, and records that
    /// commitment.
    pub fn saw_message(&mut self, nodes: &BTreeMap<u64, Node>, from: u64, to: u64, message: &Message<Test>) {
        let (sender, term) = (&nodes[&from], message.term);
        sender.durable().check_message(to, message).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(
            sender.engine().address(to).is_some(),
            "node {from} has no address of node {to}, for {message:?}"
        );
        match &message.body {
            Body::VoteRequest { kind: VoteKind::Normal | VoteKind::Transfer, .. } => {
                self.promises_vote(from, term, from);
            }
            Body::VoteResponse { kind: VoteKind::Normal | VoteKind::Transfer, granted: true, .. } => {
                self.votes.entry((term, to)).or_default().insert(from);
                self.promises_vote(from, term, to);
            }
            Body::AppendResponse { result: AppendResult::Matched { matched } } => {
                let leader = nodes.get(&to).filter(|node| node.leads_in(term));
                if let Some(id) = leader.and_then(|leader| leader.view.id_at(*matched)) {
                    assert!(
                        sender.has_durably(id),
                        "node {from} acknowledges {id}, which is not on its disk"
                    );
                }
                if let Some(id) = sender.view.id_at(*matched) {
                    let acknowledged = &mut self.promised.entry(from).or_default().acknowledged;
                    *acknowledged = if acknowledged.index <= id.index { id } else { *acknowledged };
                }
            }
            _ => {}
        }
    }

    /// Checks all nodes.
    pub fn check(&mut self, nodes: &BTreeMap<u64, Node>) {
        for id in nodes.keys() {
            self.check_node(*id, nodes);
        }
    }

    /// Checks one node after a step.
    pub fn check_node(&mut self, id: u64, nodes: &BTreeMap<u64, Node>) {
        let node = &nodes[&id];
        let Some(engine) = &node.engine else { return };
        let (role, term, committed) = (engine.role(), engine.term(), engine.committed());
        let applied = engine.applied().index;
        assert_eq!(engine.last(), node.view.last(), "node {id}: an entry was not passed to the disk");
        assert!(applied <= committed, "node {id}: {applied} is applied, {committed} committed");
        let mut seen = self.seen.remove(&id).unwrap_or_default();
        assert!(seen.term <= term, "node {id}: term regresses from {} to {term}", seen.term);
        let before = seen.committed;
        assert!(before <= committed, "node {id}: commit regresses from {before} to {committed}");
        assert!(seen.applied <= applied, "node {id}: applied regresses from {} to {applied}", seen.applied);
        if role == RoleName::Leader && self.leaders.get(&term) != Some(&id) {
            self.check_elected(node, term);
        }
        if before < committed {
            self.check_committed(node, before, seen.membership, nodes);
        }
        seen.commands = self.check_applied(node, seen.commands);
        let membership = engine.membership_at().log_id;
        if seen.membership != membership {
            self.check_one_change(node);
            check_intersection(node, nodes);
            // A peer that has just joined starts afresh, even if an earlier member had its id.
            if let Some((_, Payload::Membership(before))) = self.entries.get(&seen.membership) {
                seen.matched.retain(|peer, _| before.is_member(*peer));
            }
        }
        if seen.term < term || role != RoleName::Leader {
            seen.matched.clear();
        }
        if role == RoleName::Leader {
            self.check_matched(node, nodes, &mut seen.matched);
        }
        let Seen { commands, matched, .. } = seen;
        self.seen.insert(id, Seen { term, committed, applied, commands, membership, matched });
    }

    /// Checks a new leader: Election Safety (5.2), votes from a quorum of its effective membership, and
    /// Leader Completeness (5.4).
    fn check_elected(&mut self, leader: &Node, term: Term) {
        let id = leader.id;
        let known = *self.leaders.entry(term).or_insert(id);
        assert_eq!(known, id, "Election Safety (5.2): two leaders of term {term}");
        let votes = self.votes.get(&(term, id));
        let saved = leader.disk.hard_state;
        let own_is_durable = term < saved.term || term == saved.term && saved.voted_for == Some(id);
        let has_voted =
            |voter: u64| voter == id && own_is_durable || votes.is_some_and(|votes| votes.contains(&voter));
        let membership = leader.engine().membership();
        assert!(
            membership.is_quorum(has_voted),
            "node {id} leads in term {term} with votes of {votes:?}, no quorum of {membership}"
        );
        if self.latest_leader() == Some((term, id))
            && let Some((_, (last, _))) = self.committed.last_key_value()
        {
            assert_complete(leader, term, *last);
        }
    }

    /// Checks the entries that `node` has committed since index `before`: no node has committed another entry
    /// at their index, and a quorum has them durably. `prior_membership` is the node's effective membership
    /// before its last step.
    fn check_committed(
        &mut self,
        node: &Node,
        before: Index,
        prior_membership: LogId,
        nodes: &BTreeMap<u64, Node>,
    ) {
        let committed = node.engine().committed();
        let mut next = node.view.id_at(committed);
        assert!(next.is_some(), "node {} lacks committed {committed}", node.id);
        // Follow the recorded predecessors, because the earliest entries may have been applied and purged in
        // the same step.
        let mut new = Vec::new();
        while let Some(id) = next.filter(|id| before < id.index) {
            match self.committed_at(id.index) {
                Some(known) => {
                    assert_eq!(
                        known, id,
                        "State Machine Safety (5.4.3): node {} commits another entry",
                        node.id
                    );
                }
                None => new.push(id),
            }
            next = self.entries.get(&id).map(|(before, _)| *before);
        }
        for id in new.into_iter().rev() {
            self.note_committed(id, node, prior_membership, nodes);
        }
    }

    /// Checks and records an entry that `node` is the first to commit.
    fn note_committed(
        &mut self,
        id: LogId,
        node: &Node,
        prior_membership: LogId,
        nodes: &BTreeMap<u64, Node>,
    ) {
        let has_quorum = |membership: &Membership<Test>| {
            membership
                .is_quorum(|voter| nodes.get(&voter).is_some_and(|node| self.has_had(membership, node, id)))
        };
        let membership = node.engine().membership();
        // A leader may commit under one membership and append the next in the same step, so either quorum is
        // enough.
        let before = match self.payload_of(prior_membership) {
            Some(Payload::Membership(before)) => before,
            _ => membership,
        };
        assert!(
            has_quorum(membership) || has_quorum(before),
            "node {} commits {id}, which no quorum of {membership} has",
            node.id
        );
        self.check_placement(id, node, [membership, before], nodes);
        let is_command = matches!(self.payload_of(id), Some(Payload::Command(_)));
        let commands = self.committed.get(&(id.index - 1)).map_or(0, |(_, commands)| *commands);
        self.committed.insert(id.index, (id, commands + usize::from(is_command)));
        // Leader Completeness (5.4): the leader of the latest term has everything that was ever committed.
        if let Some((term, leader)) = self.latest_leader()
            && let Some(leader) = nodes.get(&leader).filter(|node| node.leads_in(term))
        {
            assert_complete(leader, term, id);
        }
    }

    /// Checks a node's state machine after an apply, before the engine is notified.
    pub fn saw_state(&mut self, node: &Node) {
        let compared = self.seen.get(&node.id).map_or(0, |seen| seen.commands);
        let commands = self.check_applied(node, compared);
        self.seen.entry(node.id).or_default().commands = commands;
    }

    /// State Machine Safety (5.4.3): every node applies exactly the committed commands, in order. Skips the
    /// first `compared` commands, and returns the number checked in total.
    fn check_applied(&self, node: &Node, compared: usize) -> usize {
        let commands = &node.machine.commands;
        let compared = if commands.len() < compared { 0 } else { compared };
        for (position, (log_id, command)) in commands.iter().enumerate().skip(compared) {
            let known = self.committed.get(&log_id.index);
            let number = position + 1;
            assert_eq!(
                known,
                Some(&(*log_id, number)),
                "State Machine Safety (5.4.3): node {} applies {log_id} as its command number {number}",
                node.id
            );
            assert_eq!(
                self.payload_of(*log_id),
                Some(&Payload::Command(*command)),
                "node {} applies another command",
                node.id
            );
        }
        commands.len()
    }

    /// At most one membership change is uncommitted (thesis 4.1).
    fn check_one_change(&self, node: &Node) {
        let committed = self.committed();
        let open = node.view.entries().iter().rev().take_while(|entry| committed < entry.log_id.index);
        let changes = open.filter(|entry| matches!(entry.payload, Payload::Membership(_)));
        let changes: Vec<LogId> = changes.map(|entry| entry.log_id).collect();
        assert!(changes.len() <= 1, "node {} has several uncommitted memberships: {changes:?}", node.id);
    }
}

fn assert_complete(leader: &Node, term: Term, id: LogId) {
    assert!(
        leader.view.covers(id),
        "Leader Completeness (5.4): leader {} of {term} lacks committed {id}",
        leader.id
    );
}

/// The contents of a lost disk.
#[derive(Debug)]
struct Lost {
    id: u64,
    disk: Disk,
    snapshot: Index,
}

impl Oracle {
    /// Records that a node's store is lost. A leader may have counted its entries, or may still do so.
    pub fn loses_store(&mut self, node: &Node) {
        self.loses_disk(node.id);
        self.lost.push(Lost { id: node.id, disk: node.disk.clone(), snapshot: node.snapshot_index() });
    }

    /// Whether the entry is durable in the store that `membership` lists for `node`, or was until that store
    /// was lost.
    fn has_had(&self, membership: &Membership<Test>, node: &Node, id: LogId) -> bool {
        let store = membership.store(node.id).unwrap_or(node.disk.hard_state.store);
        if store == node.disk.hard_state.store {
            return node.has_durably(id);
        }
        let mut lost =
            self.lost.iter().filter(|lost| lost.id == node.id && lost.disk.hard_state.store == store);
        lost.any(|lost| id.index <= lost.snapshot || lost.disk.covers(id))
    }

    /// Checks a leader's match indexes: each is durable on the peer, and none decreases while the peer still
    /// has that entry.
    fn check_matched(&self, leader: &Node, nodes: &BTreeMap<u64, Node>, seen: &mut BTreeMap<u64, Index>) {
        for peer in nodes.values() {
            let Some(matched) = leader.engine().matched(peer.id) else {
                seen.remove(&peer.id);
                continue;
            };
            let before = seen.insert(peer.id, matched).unwrap_or_default();
            if before == matched {
                continue;
            }
            let has_before = leader.view.id_at(before).is_some_and(|id| peer.has_durably(id));
            assert!(
                before < matched || !has_before,
                "leader {} lowers the match index of node {} from {before} to {matched}",
                leader.id,
                peer.id
            );
            // In a later term, the peer may have truncated what it acknowledged.
            let is_of_this_term = peer.disk.hard_state.term <= leader.engine().term();
            if let Some(id) = leader.view.id_at(matched).filter(|_| is_of_this_term) {
                assert!(
                    self.has_had(leader.engine().membership(), peer, id),
                    "leader {} counts {id} on node {}, which does not have it",
                    leader.id,
                    peer.id
                );
            }
        }
    }
}
