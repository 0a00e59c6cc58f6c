//! The cluster as a stateright model: its initial state, actions and properties.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use openconsensus::engine::{Input, ValidConfig};
use openconsensus::{
    ClusterId, Config, Entry, HardState, LogId, Membership, MembershipChange, Payload, RoleName, StoreId,
    Term, Tuning,
};
use openconsensus_internal_tests::engines::{Disk, Priorities, Test, log_of, nodes, split_off};
use stateright::{Model, Property};

use crate::defaults::{self, Work};
use crate::envelope::{Envelope, Packet};
use crate::join::Newcomer;
use crate::node::{Node, Permutation};
use crate::progress::Runs;
use crate::returning::Return;
use crate::state::{Budget, Event, History, Rule, State};
use crate::steering::Order;
use crate::systems::Bound;
use openconsensus_tests::panics;

/// A fault injected into the engines' environment, to test the checker itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Nothing,
    /// A crash undoes the last completed write.
    DiskLosesCompletedWrite,
    /// The driver reports a write as durable when it has only been submitted.
    DriverAcknowledgesEarly,
    /// A node restarts with its previous term and vote.
    DiskRestoresOldVote,
    /// The driver serves reads on a leader without confirming the leadership.
    DriverSkipsReadIndex,
    /// A restarted node ignores the start-up promise.
    RestartForgetsPromise,
    /// The state machine omits the last command from a snapshot.
    SnapshotLacksLastCommand,
    /// The network corrupts commands.
    NetworkGarblesCommands,
    /// The leader treats a voter's request by priority as an operator's, as older versions do.
    LeaderIgnoresPriorities,
    /// The leader admits every node that reports the leader's own cluster id.
    LeaderTrustsClusterId,
    /// A node that has never joined reports no cluster to the leader of any cluster.
    NewcomerTrustsEveryLeader,
}

/// A cluster, and the bounds of its exploration.
#[derive(Debug)]
pub(crate) struct System {
    pub name: &'static str,
    pub config: ValidConfig,
    /// The voters in entry 1. Nodes up to `size` that are neither voters nor learners have yet to join.
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    pub size: u64,
    /// If not empty, each node's initial log (as terms), term and vote. Otherwise all members start with
    /// entry 1.
    pub logs: Vec<(&'static [Term], Term, Option<u64>)>,
    /// The leaders of earlier terms.
    pub leaders: &'static [(Term, u64)],
    /// The initial leader, whose first entry is committed on all nodes.
    pub led_by: Option<u64>,
    /// Writes complete at any later time, instead of immediately.
    pub slow_disks: bool,
    /// A vote request may also arrive while the follower is in contact with its leader, not only long after.
    pub leases: bool,
    /// All clocks jump together, as leases require. In the initial state node 2 has made a promise and node 3
    /// has not. A node that may time out may instead be told to campaign.
    pub shared_clock: bool,
    /// Deliver a new leader's first heartbeats, instead of dropping them.
    pub first_heartbeats: bool,
    /// A crash may tear a write.
    pub torn_writes: bool,
    /// Only node 2 crashes, and it restarts with an empty disk. The cluster is bootstrapped as in production,
    /// so that its membership has store ids.
    pub loses_disk: bool,
    /// The last node has entries before it is added. The cluster is bootstrapped as in production.
    pub newcomer: Option<Newcomer>,
    /// The last node is empty, and has the id of node 3, which still runs. The cluster is bootstrapped as in
    /// production.
    pub returning: Option<Return>,
    /// The group has just been split off from another, with node 1 as its leader.
    pub is_split_off: bool,
    /// Hosts monitor each other, and all nodes start quiesced.
    pub may_quiesce: bool,
    /// A crash resets the state machine to its snapshot.
    pub volatile_machine: bool,
    /// Whether the budget suffices to install a snapshot.
    pub installs: bool,
    /// Election priorities by node id. The requests of the voters that outrank the leader are initially in
    /// flight.
    pub priorities: &'static [u32],
    /// The voter that is a witness. The cluster is bootstrapped as in production.
    pub witness: Option<u64>,
    /// Initially, node 3 lacks a committed command.
    pub has_lagging_voter: bool,
    /// If not empty, the zone of each node. A commit requires two of them.
    pub zones: &'static [&'static str],
    /// The directed links that lose every message after the initial state.
    pub cut: &'static [(u64, u64)],
    /// The work during which some leader must step down.
    pub interrupts: Option<Work>,

    pub change: Option<MembershipChange<Test>>,
    pub budget: Budget,
    pub fault: Fault,
    /// Rules that are not checked, so that the exploration reaches the consequences of violating them.
    pub ignored_rules: &'static [Rule],
    /// The permutations of interchangeable nodes. The first is the identity.
    pub permutations: Vec<Permutation>,
    /// The sample in which progress is checked.
    pub runs: Runs,
    /// The time limit.
    pub until: Option<Instant>,
    /// The step limit of the run, which bounds memory.
    pub steps_max: u64,
    pub steps: AtomicU64,
    /// Whether a limit has ended the exploration.
    pub is_truncated: AtomicBool,
    /// Set after the exploration. It lifts the limits, so that the checker can reconstruct whole paths.
    pub is_explored: AtomicBool,
    /// How often each event occurred.
    pub counts: [AtomicU64; 19],
}

/// All permutations of three nodes.
pub(crate) fn permute_all() -> Vec<Permutation> {
    vec![
        [0, 1, 2, 3, 4, 5],
        [0, 1, 3, 2, 4, 5],
        [0, 2, 1, 3, 4, 5],
        [0, 2, 3, 1, 4, 5],
        [0, 3, 1, 2, 4, 5],
        [0, 3, 2, 1, 4, 5],
    ]
}

/// Nodes 2 and 3 are interchangeable, while node 1 has a distinct role.
pub(crate) fn permute_followers() -> Vec<Permutation> {
    vec![[0, 1, 2, 3, 4, 5], [0, 1, 3, 2, 4, 5]]
}

/// No nodes are interchangeable.
pub(crate) fn permute_none() -> Vec<Permutation> {
    vec![[0, 1, 2, 3, 4, 5]]
}

/// Widely separated timeouts: the heartbeat interval is a millisecond, and all others are minutes.
pub(crate) fn config() -> Config {
    Config {
        election_timeout_ms: 100_000,
        snapshot_after_entries: None,
        log_keep_entries: 0,
        // A forwarded command must have a single owner, but the checker clones every state.
        forward_writes: false,
        tuning: Tuning {
            heartbeat_interval_ms: Some(1),
            pre_vote: false,
            check_quorum: false,
            write_stall_timeout_ms: 3_600_000,
            transfer_timeout_ms: 600_000,
            read_timeout_ms: 600_000,
            log_keep_bytes: u64::MAX,
            log_hold_entries_max: 0,
            ..Tuning::default()
        },
        ..Config::default()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Delivers a message. With `late`, the receiver has had no contact for longer than every timeout. With
    /// `again`, the message stays in flight.
    Deliver {
        envelope: Arc<Envelope>,
        late: bool,
        again: bool,
    },
    /// Loses a snapshot, and notifies its sender. Other messages are lost by never being delivered.
    Lose(Arc<Envelope>),
    /// Completes a node's oldest write.
    Persist(u64),
    /// Wakes a quiesced node, as its host does when the hosts of its peers are unresponsive.
    Silence(u64),
    /// Advances a node's clock until all its timers expire.
    Timeout(u64),
    /// An operator asks a node to campaign.
    Campaign(u64),
    /// Fires a leader's heartbeat timer.
    Heartbeat(u64),
    Write(u64),
    Read(u64),
    Change(u64),
    BuildSnapshot(u64),
    Order(u64, Order),
    /// Crashes and restarts a node. The first `parts` parts of its oldest pending write survive.
    Restart {
        node: u64,
        parts: usize,
    },
    /// Completes the installation of a snapshot.
    FinishInstall(u64),
}

impl System {
    /// Three voters with a leader, and an empty budget.
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            config: config().validate().expect("the configuration of a model is valid"),
            voters: BTreeSet::from([1, 2, 3]),
            learners: BTreeSet::new(),
            size: 3,
            logs: Vec::new(),
            leaders: &[],
            led_by: Some(1),
            slow_disks: true,
            leases: false,
            shared_clock: false,
            first_heartbeats: false,
            torn_writes: false,
            loses_disk: false,
            newcomer: None,
            returning: None,
            is_split_off: false,
            may_quiesce: false,
            volatile_machine: false,
            installs: true,
            priorities: &[],
            witness: None,
            has_lagging_voter: false,
            zones: &[],
            cut: &[],
            interrupts: None,

            change: None,
            budget: Budget::default(),
            fault: Fault::Nothing,
            ignored_rules: &[],
            permutations: permute_followers(),
            runs: Runs::one_in(if Bound::is_quick() { 100 } else { 1 }),
            until: None,
            steps_max: u64::MAX,
            steps: AtomicU64::new(0),
            is_truncated: AtomicBool::new(false),
            is_explored: AtomicBool::new(false),
            counts: Default::default(),
        }
    }

    fn first_log(&self) -> Disk {
        let members = self.voters.union(&self.learners).copied();
        let membership = Membership::new(self.voters.clone(), nodes(members)).expect("voters are members");
        let entry = Entry::new(LogId::new(1, 1), Payload::Membership(membership));
        Disk::new(HardState { term: 1, voted_for: None, commit: 1, ..HardState::default() }, vec![entry])
    }

    /// The disk of node `id` before its first start, with the store number `store`.
    pub(crate) fn empty_disk(&self, id: u64, store: u64) -> Disk {
        let new_id = if self.witness == Some(id) { StoreId::of_witness } else { StoreId::new };
        // Not consecutive, because a store that has lost data takes the next id.
        Disk::new(HardState { store: new_id(u128::from(store) << 96), ..HardState::default() }, Vec::new())
    }

    /// The initial state.
    fn first_state(&self) -> State {
        let has_store_ids = self.loses_disk
            || self.has_lagging_voter
            || self.newcomer.is_some()
            || self.returning.is_some()
            || self.has_placement();
        let split = self.is_split_off.then(|| split_off(self.size));
        let node = |id: u64| {
            let is_member = self.voters.contains(&id) || self.learners.contains(&id);
            let disk = match self.logs.get(id as usize - 1) {
                Some((terms, term, voted_for)) => {
                    let hard_state =
                        HardState { term: *term, voted_for: *voted_for, commit: 1, ..HardState::default() };
                    Disk::new(hard_state, log_of(self.size, terms))
                }
                None if has_store_ids => self.empty_disk(id, id),
                None if self.is_split_off => Disk::default(),
                None if is_member => self.first_log(),
                None => Disk::default(),
            };
            let machine = split.clone().unwrap_or_default();
            Arc::new(Node::new(id, &self.config, self.may_quiesce, disk, machine))
        };
        let mut state = State {
            nodes: (1..=self.size).map(node).collect(),
            in_flight: BTreeMap::new(),
            history: Arc::new(History {
                leaders: self.leaders.iter().copied().collect(),
                committed: if has_store_ids { Vec::new() } else { vec![(LogId::new(1, 1), None, 1)] },
                ..History::default()
            }),
            left: Budget::default(),
            violation: None,
            is_over: false,
            is_healed: false,
            changing: None,
            events: 0,
            canonical: 0,
        };
        for id in 1..=self.size {
            self.execute_effects(&mut state, id);
            if !self.is_split_off {
                self.settle(&mut state);
            }
        }
        if self.loses_disk || self.has_lagging_voter {
            self.bootstrap(&mut state);
        } else if self.has_placement() {
            self.initialize_with_placement(&mut state);
        } else if let Some(newcomer) = self.newcomer {
            self.prepare_newcomer(&mut state, newcomer);
        } else if let Some(returning) = self.returning {
            self.prepare_return(&mut state, returning);
        } else if let Some(leader) = self.led_by {
            self.step_late(&mut state, leader, Input::Timeout);
            self.settle(&mut state);
            // The first heartbeats may have been dropped.
            self.heartbeat(&mut state, leader);
            self.settle(&mut state);
            assert_eq!(state.node(leader).engine.role(), RoleName::Leader, "{state}");
        }
        // With priorities, this round would complete a transfer. The probations renew the lease instead.
        if let (true, Some(leader)) = (self.shared_clock && self.priorities.is_empty(), self.led_by) {
            self.pass_time(&mut state);
            self.heartbeat(&mut state, leader);
            state.in_flight.retain(|_, envelope| envelope.from != 3 && envelope.to != 3);
            self.settle(&mut state);
        }
        if let (true, Some(leader)) = (self.may_quiesce, self.led_by) {
            self.run_until_quiesced(&mut state, leader);
        }
        if let (false, Some(leader)) = (self.priorities.is_empty(), self.led_by) {
            self.pass_probations(&mut state, leader);
        }
        // An injected fault may already have caused a violation.
        let violation = state.violation.take();
        assert!(violation.is_none() || self.fault != Fault::Nothing, "{violation:?}");
        state.left = self.budget;
        state.events = 0;
        self.update_fingerprints(&mut state);
        state
    }

    /// Bootstraps `cluster` on node 1, and runs it until all voters are promoted.
    pub(crate) fn initialize(&self, state: &mut State, cluster: ClusterId) {
        let request = openconsensus::engine::RequestId(5000);
        let nodes = nodes(self.voters.iter().copied());
        self.step(state, 1, Input::Initialize { request, cluster, nodes });
        self.settle(state);
        while self.voters.iter().any(|id| state.node(*id).engine.membership().voters() != &self.voters) {
            self.heartbeat(state, 1);
            self.settle(state);
        }
    }

    /// Bootstraps the cluster. Then commits a command on nodes 1 and 2 that node 3 never receives.
    fn bootstrap(&self, state: &mut State) {
        self.initialize(state, ClusterId::new(7));
        let request = openconsensus::engine::RequestId(5001);
        self.step(state, 1, Input::Write { request, commands: vec![100].into() });
        while !state.in_flight.is_empty() {
            state.in_flight.retain(|_, envelope| envelope.from != 3 && envelope.to != 3);
            let Some((_, envelope)) = state.in_flight.pop_first() else { break };
            self.deliver(state, &envelope, false);
        }
        assert_eq!(state.node(1).engine.committed(), state.node(3).engine.last().index + 1, "{state}");
    }

    /// Delivers all messages and completes all writes.
    pub(crate) fn settle(&self, state: &mut State) {
        self.settle_except(state, |_| false);
    }

    /// Like [`settle`](Self::settle), but takes out and returns the messages that `is_held` selects.
    pub(crate) fn settle_except(
        &self,
        state: &mut State,
        is_held: impl Fn(&Envelope) -> bool,
    ) -> Vec<(u64, Arc<Envelope>)> {
        let mut held = Vec::new();
        loop {
            if let Some((key, envelope)) = state.in_flight.pop_first() {
                if is_held(&envelope) {
                    held.push((key, envelope));
                } else {
                    self.deliver(state, &envelope, false);
                }
            } else if let Some(id) = (1..=self.size).find(|id| !state.node(*id).writes.is_empty()) {
                self.persist(state, id);
            } else {
                return held;
            }
        }
    }

    fn update_fingerprints(&self, state: &mut State) {
        for node in &mut state.nodes {
            Arc::make_mut(node).update_fingerprints(&self.permutations);
        }
        state.canonical = state.canonical(&self.permutations);
    }

    /// The node that an action changes.
    fn actor(action: &Action) -> u64 {
        match action {
            Action::Deliver { envelope, .. } => envelope.to,
            Action::Lose(envelope) => envelope.from,
            Action::Persist(id)
            | Action::Timeout(id)
            | Action::Silence(id)
            | Action::Campaign(id)
            | Action::Heartbeat(id)
            | Action::Write(id)
            | Action::Read(id)
            | Action::Change(id)
            | Action::BuildSnapshot(id)
            | Action::Order(id, _)
            | Action::FinishInstall(id)
            | Action::Restart { node: id, .. } => *id,
        }
    }

    fn act(&self, state: &mut State, action: &Action) {
        match action {
            Action::Deliver { envelope, late, again } => {
                if *again {
                    state.left.duplicates -= 1;
                } else {
                    state.in_flight.remove(&envelope.fingerprints[0]);
                }
                self.deliver(state, envelope, *late);
            }
            Action::Lose(envelope) => {
                state.in_flight.remove(&envelope.fingerprints[0]);
                self.lose(state, envelope);
            }
            Action::Persist(id) => self.persist(state, *id),
            Action::Timeout(id) => {
                state.left.timeouts -= 1;
                self.time_out(state, *id);
            }
            Action::Silence(id) => {
                state.left.timeouts -= 1;
                self.step(state, *id, Input::Wake);
            }
            Action::Campaign(id) => {
                state.left.timeouts -= 1;
                self.step(state, *id, Input::ForceCampaign);
            }
            Action::Heartbeat(id) => {
                state.left.heartbeats -= 1;
                self.heartbeat(state, *id);
            }
            Action::Write(id) => {
                state.left.writes -= 1;
                let number = u64::from(self.budget.writes - state.left.writes);
                let request = openconsensus::engine::RequestId(1000 + number);
                self.step(state, *id, Input::Write { request, commands: vec![number].into() });
            }
            Action::Read(id) => {
                state.left.reads -= 1;
                self.read(state, *id);
            }
            Action::Change(id) => {
                state.left.changes -= 1;
                state.changing = Some(*id);
                let request = openconsensus::engine::RequestId(3000 + u64::from(state.left.changes));
                let change = self.change.clone().expect("there is a change in the budget");
                self.step(state, *id, Input::ChangeMembership { request, change, expected: None });
            }
            Action::BuildSnapshot(id) => {
                state.left.snapshots -= 1;
                let request = openconsensus::engine::RequestId(4000 + u64::from(state.left.snapshots));
                self.step(state, *id, Input::BuildSnapshot { request });
            }
            Action::Order(id, order) => {
                state.left.orders -= 1;
                self.step(state, *id, order.input(state.left.orders));
            }
            Action::Restart { node, parts } => {
                state.left.crashes -= 1;
                state.changing.take_if(|id| id == node);
                self.restart(state, *node, *parts);
            }
            Action::FinishInstall(id) => self.finish_install(state, *id),
        }
    }

    fn network_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for envelope in state.in_flight.values() {
            let is_message = matches!(envelope.packet, Packet::Message(_));
            let lates: &[bool] = match (envelope.is_vote_request() && !self.shared_clock, self.leases) {
                (false, _) => &[false],
                (true, false) => &[true],
                (true, true) => &[false, true],
            };
            for late in lates {
                actions.push(Action::Deliver { envelope: envelope.clone(), late: *late, again: false });
                if 0 < state.left.duplicates && is_message {
                    actions.push(Action::Deliver { envelope: envelope.clone(), late: *late, again: true });
                }
            }
            if matches!(envelope.packet, Packet::Snapshot { .. }) {
                actions.push(Action::Lose(envelope.clone()));
            }
        }
    }

    fn node_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let id = node.id;
        let left = &state.left;
        let is_leader = node.engine.role() == RoleName::Leader;
        if let Some(write) = node.writes.front() {
            actions.push(Action::Persist(id));
            if 0 < left.crashes && self.torn_writes {
                actions.extend((1..parts_of(write)).map(|parts| Action::Restart { node: id, parts }));
            }
        }
        let membership = node.engine.membership();

        if 0 < left.timeouts
            && (!is_leader && membership.is_voter(self.engine_id(id))
                || is_leader && self.config.tuning.check_quorum)
        {
            actions.push(Action::Timeout(id));
            if self.shared_clock {
                actions.push(Action::Campaign(id));
            }
        }
        if 0 < left.timeouts && node.engine.is_resting() {
            actions.push(Action::Silence(id));
        }
        // With a shared clock or a lost disk, only node 2 crashes.
        if 0 < left.crashes && (!self.shared_clock && !self.loses_disk || id == 2) {
            actions.push(Action::Restart { node: id, parts: 0 });
        }
        if node.installing.is_some() {
            actions.push(Action::FinishInstall(id));
        }
        // Followers forward reads to their leader.
        let may_read = if self.shared_clock { is_leader } else { node.engine.leader().is_some() };
        if 0 < left.reads && may_read {
            actions.push(Action::Read(id));
        }
        if is_leader {
            let may = |count: u8, action| (0 < count).then_some(action);
            actions.extend(may(left.writes, Action::Write(id)));
            actions.extend(may(left.heartbeats, Action::Heartbeat(id)));
            actions.extend(may(left.changes, Action::Change(id)));
        }
        if 0 < left.orders {
            let targets = membership.all_voters().filter(|voter| is_leader && *voter != id);
            let orders =
                [Order::PauseElections, Order::Move].into_iter().chain(targets.map(Order::TransferTo));
            actions.extend(orders.map(|order| Action::Order(id, order)));
        }
        if 0 < left.snapshots
            && node.snapshot.as_ref().map_or(0, |image| image.applied.last_applied.index)
                < node.machine.applied.last_applied.index
        {
            actions.push(Action::BuildSnapshot(id));
        }
    }
}

/// The number of parts in a write: the hard state, the truncation, the purge, and each entry.
pub(crate) fn parts_of(write: &openconsensus::engine::LogWrite<Test>) -> usize {
    usize::from(write.hard_state.is_some())
        + usize::from(write.truncate.is_some())
        + usize::from(write.purge.is_some())
        + write.append.len()
}

impl Model for System {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let _priorities = Priorities::set(self.priorities);
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        let is_late = self.until.is_some_and(|until| until <= Instant::now());
        let is_enough = is_late || self.steps_max <= self.steps.load(Ordering::Relaxed);
        if is_enough && !self.is_explored.load(Ordering::Relaxed) {
            self.is_truncated.store(true, Ordering::Relaxed);
            return;
        }
        self.network_actions(state, actions);
        for node in &state.nodes {
            self.node_actions(state, node, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let _priorities = Priorities::set(self.priorities);
        let actor = Self::actor(&action);
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut state = last.clone();
        state.events = 0;
        let acted = panics::catch(|| self.act(&mut state, &action));
        if let Err(panic) = acted {
            // Discard the partial changes of the step that panicked.
            state = last.clone();
            state.events = 0;
            state.violate(Rule::NoAssertionFails, || panic.message);
            state.canonical = last.canonical.wrapping_add(1);
            return Some(state);
        }
        if state.is_over {
            return None;
        }
        if !self.cut.is_empty() {
            state.in_flight.retain(|_, envelope| !self.cut.contains(&(envelope.from, envelope.to)));
        }
        self.check_liveness(&mut state);
        if self.shared_clock {
            for node in &mut state.nodes {
                Arc::make_mut(node).update_fingerprints(&self.permutations);
            }
        } else {
            state.node_mut(actor).update_fingerprints(&self.permutations);
        }
        state.canonical = state.canonical(&self.permutations);
        for (event, count) in self.counts.iter().enumerate() {
            if state.events & 1 << event != 0 {
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
        (state.canonical != last.canonical).then_some(state)
    }

    fn format_action(&self, action: &Action) -> String {
        match action {
            Action::Deliver { envelope, late, again } => {
                let late = if *late { " after a long silence" } else { "" };
                let again = if *again { ", and stays in flight" } else { "" };
                format!("arrives{late}{again}: {envelope}")
            }
            Action::Lose(envelope) => format!("is lost: {envelope}"),
            Action::Persist(id) => format!("node {id}: the oldest write completes"),
            Action::Timeout(id) => format!("node {id}: all timers expire"),
            Action::Silence(id) => format!("node {id}: its host loses contact with the others"),
            Action::Campaign(id) => format!("node {id}: is asked to campaign"),
            Action::Heartbeat(id) => format!("node {id}: sends heartbeats"),
            Action::Write(id) => format!("node {id}: a client writes"),
            Action::Read(id) => format!("node {id}: a client reads"),
            Action::Change(id) => format!("node {id}: {:?}", self.change),
            Action::BuildSnapshot(id) => format!("node {id}: builds a snapshot"),
            Action::Order(id, order) => format!("node {id}: an operator orders {order:?}"),
            Action::Restart { node, .. } if self.loses_disk => {
                format!("node {node}: restarts with an empty disk")
            }
            Action::Restart { node, parts: 0 } => format!("node {node}: crashes and restarts"),
            Action::Restart { node, parts } => {
                format!("node {node}: crashes after {parts} parts of a write, and restarts")
            }
            Action::FinishInstall(id) => format!("node {id}: has installed a snapshot"),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("Election Safety", |_, state: &State| state.keeps(Rule::ElectionSafety)),
            Property::always("Log Matching", |_, state: &State| state.keeps(Rule::LogMatching)),
            Property::always("Leader Append-Only", |_, state: &State| state.keeps(Rule::LeaderAppendOnly)),
            Property::always("Leader Completeness", |_, state: &State| state.keeps(Rule::LeaderCompleteness)),
            Property::always("State Machine Safety", |_, state: &State| {
                state.keeps(Rule::StateMachineSafety)
            }),
            Property::always("durable before sent", |_, state: &State| state.keeps(Rule::DurableBeforeSent)),
            Property::always("committed is durable", |_, state: &State| {
                state.keeps(Rule::CommittedIsDurable)
            }),
            Property::always("reads are fresh", |_, state: &State| state.keeps(Rule::FreshReads)),
            Property::always("one change at a time", |_, state: &State| state.keeps(Rule::OneChangeAtATime)),
            Property::always("no assertion fails", |_, state: &State| state.keeps(Rule::NoAssertionFails)),
            Property::always("clients get a timely response", |_, state: &State| {
                state.keeps(Rule::RespondsInTime)
            }),
            Property::always("yields to priority", |_, state: &State| state.keeps(Rule::YieldsToPriority)),
            Property::always("an addition is repeatable", |_, state: &State| {
                state.keeps(Rule::AdditionIsRepeatable)
            }),
            Property::always("a returned id is a new member", |_, state: &State| {
                state.keeps(Rule::ReturnedIdIsNew)
            }),
        ];
        let mut may = |is_possible: bool, property| properties.extend(is_possible.then_some(property));
        let budget = &self.budget;
        may(
            self.fault == Fault::Nothing,
            Property::always("a quorum makes progress", |system: &Self, state: &State| {
                system.find_stuck_quorum(state).is_none()
            }),
        );
        may(
            0 < budget.timeouts || !self.priorities.is_empty(),
            Property::sometimes("a leader is elected", |_, s: &State| s.saw(Event::Elected)),
        );
        may(
            0 < budget.writes,
            Property::sometimes("an entry commits", |_, s: &State| s.saw(Event::Committed)),
        );
        may(
            1 < budget.timeouts && 0 < budget.writes,
            Property::sometimes("a log is truncated", |_, s: &State| s.saw(Event::Truncated)),
        );
        may(
            0 < budget.reads,
            Property::sometimes("a read is confirmed", |_, s: &State| s.saw(Event::ReadConfirmed)),
        );
        may(
            0 < budget.snapshots && self.installs,
            Property::sometimes("a snapshot is installed", |_, s: &State| s.saw(Event::SnapshotInstalled)),
        );
        may(
            0 < budget.changes && self.newcomer.is_none_or(|newcomer| !newcomer.is_foreign()),
            Property::sometimes("a membership commits", |_, s: &State| s.saw(Event::MembershipCommitted)),
        );
        let is_joint = matches!(self.change, Some(MembershipChange::SetVoters(_)));
        may(
            is_joint,
            Property::sometimes("a membership is joint", |_, s: &State| s.saw(Event::JointEntered)),
        );
        may(
            is_joint,
            Property::sometimes("a joint membership is left", |_, s: &State| s.saw(Event::JointLeft)),
        );
        may(
            0 < budget.crashes,
            Property::sometimes("a node restarts", |_, s: &State| s.saw(Event::Restarted)),
        );
        may(self.may_quiesce, Property::sometimes("a node quiesces", |_, s: &State| s.saw(Event::Quiesced)));
        may(
            !self.priorities.is_empty() || self.witness.is_some() && self.has_lagging_voter,
            Property::sometimes("a leader yields", |_, s: &State| s.saw(Event::Yielded)),
        );
        may(
            !self.zones.is_empty() && 0 < budget.reads,
            Property::sometimes("a leader that cannot commit reads", |_, s: &State| {
                s.saw(Event::ReadInherited)
            }),
        );
        properties.extend(self.newcomer.map(Newcomer::expected_outcome));
        properties.extend(self.returning.map(Return::expected_outcome));
        if self.interrupts.is_some() {
            properties.extend(defaults::expected_events());
        }
        properties
    }
}
