//! Progress: from each state, any quorum of survivors serves again.
//!
//! The other nodes fail for good, and the messages in flight are lost. The real engines then [run
//! on](crate::future). A write must commit, each surviving member must apply it and confirm a read, and a
//! membership change must end. The check knows no rule of the engine, only the
//! [exceptions](openconsensus::guide::health#the-liveness-guarantee) of the manual.
//!
//! Losing the messages misses nothing, because each delivery leads to another state of the model. A run thus
//! depends only on the survivors, and equal survivors of different states need one run.

use std::collections::{BTreeSet, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::engine::{Input, RequestId, ValidConfig};
use openconsensus::{Config, Membership, MembershipChange, Tuning};
use openconsensus_internal_tests::engines::{Priorities, Test};
use openconsensus_tests::panics;

use crate::future::{Future, Loss};
use crate::node::{Folded, Node};
use crate::state::{Event, State};
use crate::system::System;

/// The bound of a run, in election timeouts. With the default settings it would be five minutes.
const TIMEOUTS_MAX: u64 = 2000;

/// The command of the check. No action of a model writes it.
const COMMAND: u64 = 900;

/// The runs of one exploration.
#[derive(Debug)]
pub(crate) struct Runs {
    /// One in this many sets of survivors is run, chosen by its fingerprint.
    pub one_in: u64,
    /// What each run has lacked, by that fingerprint.
    outcomes: Mutex<HashMap<u64, Option<String>>>,
}

impl Runs {
    pub(crate) fn one_in(one_in: u64) -> Self {
        Self { one_in, outcomes: Mutex::default() }
    }

    pub(crate) fn count(&self) -> usize {
        self.outcomes.lock().unwrap().len()
    }
}

impl System {
    /// Describes a quorum of `state` that makes no progress, if the sample has one.
    pub(crate) fn find_stuck_quorum(&self, state: &State) -> Option<String> {
        if state.violation.is_some() {
            return None;
        }
        let mut sets = (1..1_u32 << self.size).filter(|set| self.size / 2 <= set.count_ones().into());
        sets.find_map(|set| {
            let is_in = |node: &&Node| set >> (node.id - 1) & 1 == 1;
            let survivors = || state.nodes.iter().map(Arc::as_ref).filter(is_in);
            let mut hasher = Folded::default();
            survivors().for_each(|node| node.fingerprints[0].hash(&mut hasher));
            state.history.committed.len().hash(&mut hasher);
            let key = hasher.finish();
            if !key.is_multiple_of(self.runs.one_in) {
                return None;
            }
            if let Some(known) = self.runs.outcomes.lock().unwrap().get(&key) {
                return known.clone();
            }
            let survivors = Vec::from_iter(survivors());
            if !self.owes_progress(state, &survivors) {
                return None;
            }
            let ids = Vec::from_iter(survivors.iter().map(|node| node.id));
            let _priorities = Priorities::set(self.priorities);
            let outcome = panics::catch(|| self.run_on(state, &ids)).unwrap_or_else(|it| Err(it.message));
            let lack = outcome.err().map(|lack| format!("if only the nodes {ids:?} survive, {lack}"));
            self.runs.outcomes.lock().unwrap().insert(key, lack.clone());
            lack
        })
    }

    /// Whether `survivors` are a quorum of the committed membership and of their uncommitted ones, and no
    /// exception applies.
    fn owes_progress(&self, state: &State, survivors: &[&Node]) -> bool {
        let memberships = self.memberships_in_force(state, survivors);
        let has_quorum = |membership: &&Membership<Test>| {
            let members =
                Vec::from_iter(survivors.iter().copied().filter(|node| self.is_named(membership, node)));
            let full = Vec::from_iter(members.iter().copied().filter(|node| !node.engine.is_witness()));
            let voters = || full.iter().copied().filter(|node| membership.is_voter(self.engine_id(node.id)));
            let zones = BTreeSet::from_iter(full.iter().filter_map(|node| membership.zone(node.id)));
            let can_catch_up = |voter: &Node| {
                let mut witnesses = members.iter().filter(|node| node.engine.is_witness());
                witnesses.all(|witness| voter.view.covers(witness.view.purged))
            };
            membership.is_quorum(|id| members.iter().any(|node| self.engine_id(node.id) == id))
                && voters().any(can_catch_up)
                && (membership.commit_zones() < 2 || membership.commit_zones() as usize <= zones.len())
        };
        let wants_leader = |node: &&Node| {
            let is_voter =
                |it: &Membership<Test>| it.is_voter(self.engine_id(node.id)) && self.is_named(it, node);
            !node.engine.metrics(node.now).elections_paused
                && is_voter(node.engine.membership())
                && memberships.iter().copied().all(is_voter)
        };
        memberships.iter().all(has_quorum)
            && !self.may_begin_change_without_quorum(state, survivors)
            && survivors.iter().any(wants_leader)
    }

    /// Whether a surviving leader has accepted a change whose voters are a majority only with lost nodes that
    /// have responded to it. That change may still begin. One that needs a node which has never responded
    /// must wait or fail.
    fn may_begin_change_without_quorum(&self, state: &State, survivors: &[&Node]) -> bool {
        let has_accepted = |it: &&&Node| Some(it.id) == state.changing && it.engine.leading_term().is_some();
        let Some(leader) = survivors.iter().find(has_accepted) else { return false };
        let current = leader.engine.membership().voters();
        let voters = match &self.change {
            Some(MembershipChange::Promote(ids)) => current | ids,
            Some(MembershipChange::Demote(ids) | MembershipChange::Remove(ids)) => current - ids,
            Some(MembershipChange::SetVoters(ids)) => ids.clone(),
            _ => return false,
        };
        let peers = leader.engine.metrics(leader.now).peers;
        let survives = |id: &&u64| survivors.iter().any(|it| self.engine_id(it.id) == **id);
        let has_responded = |id: &&u64| peers.get(id).is_some_and(|peer| peer.contact_ms.is_some());
        voters.iter().filter(survives).count() <= voters.len() / 2
            && voters.len() / 2 < voters.iter().filter(|id| survives(id) || has_responded(id)).count()
    }

    /// The latest committed membership, and the uncommitted ones that are in effect on a survivor.
    fn memberships_in_force<'a>(
        &self,
        state: &'a State,
        survivors: &[&'a Node],
    ) -> Vec<&'a Membership<Test>> {
        let is_committed = |at| state.history.committed.iter().any(|(id, ..)| *id == at);
        let is_inside = |node: &&Node| !self.is_outside(state, node.id);
        let known = state.nodes.iter().map(Arc::as_ref).filter(is_inside).flat_map(|node| {
            let applied = &node.machine.applied.membership;
            let in_log =
                node.view.entries().iter().filter_map(|it| Some((it.log_id, it.payload.membership()?)));
            in_log.chain([(applied.log_id, &applied.membership)])
        });
        let latest = known.filter(|(at, _)| is_committed(*at)).max_by_key(|(at, _)| at.index);
        let pending = survivors.iter().copied().filter(is_inside).map(|node| node.engine.membership_at());
        let pending = pending.filter(|at| !at.membership.is_empty() && !is_committed(at.log_id));
        pending.map(|at| &at.membership).chain(latest.map(|(_, membership)| membership)).collect()
    }

    /// Whether `node` is a member, with the store that `membership` names.
    fn is_named(&self, membership: &Membership<Test>, node: &Node) -> bool {
        let id = self.engine_id(node.id);
        membership.is_member(id) && membership.store(id).is_none_or(|it| it == node.view.hard_state.store)
    }

    /// Runs `survivors` until they have made progress. Otherwise returns what they lack.
    fn run_on(&self, state: &State, survivors: &[u64]) -> Result<(), String> {
        let config = self.config_of_promise();
        let state = State { is_healed: true, ..state.clone() };
        let loss = |id| (!survivors.contains(&id)).then_some(Loss::Host);
        let mut future = Future::new(self, state, &config, loss);
        for envelope in std::mem::take(&mut future.state.in_flight).into_values() {
            self.lose(&mut future.state, &envelope);
        }
        for id in survivors {
            future.step(*id, Input::Reconfigure { config: Box::new(config.clone()) });
        }
        loop {
            future.settle();
            let outcome = self.use_cluster(&mut future, survivors);
            if let Some(violation) = &future.state.violation {
                return Err(format!("{:?} is violated: {}", violation.rule, violation.description));
            }
            let Err(lack) = outcome else { return Ok(()) };
            if Duration::from_millis(TIMEOUTS_MAX * config.election_timeout_ms) < future.elapsed {
                return Err(format!("{lack}, and they end as\n{}", future.state));
            }
            future.advance();
        }
    }

    /// The liveness guarantee needs pre-vote and check-quorum. Heartbeats get their default interval.
    fn config_of_promise(&self) -> ValidConfig {
        let config = Config::clone(&self.config);
        let tuning =
            Tuning { pre_vote: true, check_quorum: true, heartbeat_interval_ms: None, ..config.tuning };
        self.config.change(Config { tuning, ..config }).expect("these settings may change at run time")
    }

    /// Writes and reads as a client would. Returns the first thing that is still missing.
    fn use_cluster(&self, future: &mut Future<'_>, survivors: &[u64]) -> Result<(), String> {
        let leader = |state: &State| {
            let leaders =
                survivors.iter().filter_map(|id| Some((state.node(*id).engine.leading_term()?, *id)));
            leaders.max().map(|(_, id)| id).ok_or("no leader is elected")
        };
        let id = leader(&future.state)?;
        let node = future.state.node(id);
        let has_command = node.view.entries().iter().any(|entry| entry.payload.command() == Some(&COMMAND));
        if !has_command && !node.engine.holds_writes() {
            future.step(id, Input::Write { request: RequestId(COMMAND), commands: vec![COMMAND].into() });
            future.settle();
        }
        let written = future.state.history.committed.iter().find(|(_, command, _)| *command == Some(COMMAND));
        let (written, ..) = *written.ok_or("no write commits")?;
        let engine = &future.state.node(leader(&future.state)?).engine;
        let at = engine.membership_at().clone();
        if at.membership.is_joint() || engine.committed() < at.log_id.index {
            return Err("the membership change does not end".into());
        }
        for id in survivors.iter().copied() {
            let node = future.state.node(id);
            if !self.is_named(&at.membership, node) {
                continue;
            }
            if node.machine.applied.last_applied.index < written.index {
                return Err(format!("node {id} does not catch up"));
            }
            if !node.engine.is_witness() && !self.confirms_read(future, id) {
                return Err(format!("a read on node {id} does not return"));
            }
        }
        Ok(())
    }

    fn confirms_read(&self, future: &mut Future<'_>, id: u64) -> bool {
        if future.state.history.reads.values().any(|(reader, _)| *reader == id) {
            return false;
        }
        // This determines the read's id, which must differ from those that are pending.
        future.state.left.reads = u8::MAX - id as u8;
        future.state.events = 0;
        self.read(&mut future.state, id);
        future.settle();
        future.state.saw(Event::ReadConfirmed)
    }
}
