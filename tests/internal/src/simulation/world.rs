//! The simulated engines, disks, clocks and messages, and the effect of each event on them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use openconsensus::engine::{
    Apply, Effects, Input, LogRead, LogWrite, Reply, RequestId, SnapshotEffect, SnapshotId, ValidConfig,
};
use openconsensus::wire::{Body, Recipient, VoteKind};
use openconsensus::{
    AnyError, ClusterId, Index, InstallSnapshot, LogId, Membership, Message, RoleName, Term,
};
use openconsensus_tests::verdict::Delay;

use super::clients::Clients;
use super::clock::{Clock, EXACT_PPM};
use super::coverage::{Count, Coverage};
use super::event::{Event, EventKind, Ids};
use super::features::{Feature, Features};
use super::forwarding::{ForwardedWrites, unshare};
use super::log_time::WallClocks;
use super::messages::{Envelope, Links, MessageKind, MessageRef, Messages};
use super::monitor::MonitoredHost;
use super::plan::Plan;
use super::priority::{PriorityTransfer, is_priority_request};
use super::sabotage::Sabotage;
use super::suspend::Suspended;
use super::trace::{Sight, Trace, describe};
use crate::engines::node::{Arrival, Installation, Node, Work};
use crate::engines::{Disk, Oracle, Test, What};

/// The complete state of a simulation.
pub(super) struct World {
    pub(super) nodes: BTreeMap<u64, Node>,
    /// The environment of each node, indexed by id.
    pub(super) envs: Vec<NodeEnv>,
    pub(super) now_us: u64,
    pub(super) start: Instant,
    pub(super) config: ValidConfig,
    pub(super) seed: u64,
    pub(super) oracle: Oracle,
    pub(super) clients: Clients,
    pub(super) messages: Messages,
    pub(super) links: Links,
    pub(super) coverage: Coverage,
    pub(super) delay: Option<Delay>,
    pub(super) sabotage: Option<Sabotage>,
    pub(super) trace: Option<Trace>,
    /// The number of engine steps so far.
    pub(super) steps: u64,
    /// A running hash of the run.
    pub(super) hash: u64,
    /// A bit for each node that has changed since the planner last checked.
    pub(super) touched: u32,
    /// The highest committed index that has been observed. `seen_membership` is the membership at that index.
    pub(super) seen_committed: Index,
    pub(super) seen_membership: Membership<Test>,
    /// The leader of the highest term that has been observed.
    pub(super) seen_leader: Option<(Term, u64)>,
    /// The highest term with a vote request, and its first candidate, or 0 once it has several.
    pub(super) seen_candidate: (Term, u64),
    command_bytes_max: u64,
    /// Whether disks store the commit hint that accompanies an append.
    pub(super) keeps_commit_hint: bool,
    /// Whether nodes run on hosts that exchange heartbeats, which lets them quiesce.
    may_quiesce: bool,
    delays_commits: bool,
    /// The nodes whose empty stores are those of witnesses.
    pub(super) witnesses: Ids,
    /// The features that the run has exercised.
    pub(super) used: Features,
    pub(super) priority_transfers: Vec<PriorityTransfer>,
    pub(super) unreported: Ids,
    pub(super) wall_clocks: Option<WallClocks>,
}

/// The simulated environment of a node: its clock, pending I/O and sabotaged disk state.
#[derive(Debug)]
pub(super) struct NodeEnv {
    pub(super) clock: Clock,
    pub(super) suspended: Suspended,
    /// The node's host, in plans with quiescence.
    pub(super) monitor: Option<MonitoredHost>,
    /// Catch-up reads in flight.
    pub(super) to_read: VecDeque<LogRead>,
    /// Snapshots that wait to be sent.
    pub(super) to_send: VecDeque<Transfer>,
    /// Whether there are inputs whose effects have not been taken.
    pub(super) has_effects: bool,
    /// For [`Sabotage::AckBeforeFlush`]: writes that were acknowledged but are not on disk.
    pub(super) unflushed: VecDeque<LogWrite<Test>>,
    /// For [`Sabotage::LoseCompletedWrite`]: the disk before the last write.
    pub(super) before_last: Option<Disk>,
    /// The number of times the node's store was wiped.
    pub(super) stores: u64,
    /// The node for which its store was created.
    pub(super) store_owner: u64,
    pub(super) is_disk_full: bool,
    /// When the node last lost its store.
    pub(super) lost_us: Option<u64>,
    /// The term of the sender and the last entry of the latest snapshot that its store has installed.
    pub(super) installed: Option<(Term, LogId)>,
    pub(super) forwarded: ForwardedWrites,
}

/// A snapshot transfer that waits for the state machine to open the snapshot.
#[derive(Debug)]
pub(super) struct Transfer {
    id: SnapshotId,
    peer: u64,
    term: Term,
    recipient: Recipient,
    /// When the driver reports the wait. `None` once it has.
    delayed_us: Option<u64>,
}

impl World {
    pub(super) fn new(plan: &Plan, sabotage: Option<Sabotage>) -> Self {
        let mut config = plan.config.clone();
        config.tuning.log_hold_bytes_max = plan.log_hold_bytes_max;
        config.unstable.former_members_max =
            plan.former_members_max.unwrap_or(config.unstable.former_members_max);
        let config = config.validate().expect("the configuration of a plan is valid");
        let count = plan.layout.nodes as usize;
        let timeout_us = |ms: u64| 1000 * ms;
        let (outcome, read) = (config.tuning.write_outcome_timeout_ms, config.tuning.read_timeout_ms);
        let mut clients = Clients::new(count, timeout_us(outcome), timeout_us(read));
        clients.by_index_only = sabotage == Some(Sabotage::AnswerByIndex);
        clients.reads_at_once = sabotage == Some(Sabotage::ReadAtOnce);
        let env = |id: u64| NodeEnv {
            clock: Clock::new(id * 7_919_000),
            suspended: Suspended::default(),
            monitor: None,
            to_read: VecDeque::new(),
            to_send: VecDeque::new(),
            has_effects: false,
            unflushed: VecDeque::new(),
            before_last: None,
            stores: 0,
            store_owner: id,
            is_disk_full: false,
            lost_us: None,
            installed: None,
            forwarded: ForwardedWrites::default(),
        };
        let mut world = Self {
            nodes: BTreeMap::new(),
            envs: (0..=plan.layout.nodes).map(env).collect(),
            now_us: 0,
            start: Instant::now(),
            config,
            seed: plan.seed,
            delay: None,
            oracle: Oracle::default(),
            clients,
            messages: Messages::new(),
            links: Links::new(count),
            coverage: Coverage::default(),
            sabotage,
            trace: None,
            steps: 0,
            hash: plan.seed,
            touched: 0,
            seen_committed: 0,
            seen_membership: Membership::default(),
            seen_leader: None,
            seen_candidate: (0, 0),
            command_bytes_max: plan.command_bytes_max,
            keeps_commit_hint: plan.keeps_commit_hint,
            may_quiesce: plan.has(Feature::Quiescence),
            delays_commits: plan.delays_commits,
            witnesses: plan.layout.witnesses,
            used: Features::default(),
            priority_transfers: Vec::new(),
            unreported: plan.unreported,
            wall_clocks: plan.has(Feature::WallClocks).then(|| WallClocks::new(plan.layout.nodes)),
        };
        world.create_nodes(plan);
        for id in plan.ids() {
            world.restart(id);
        }
        world
    }

    /// Applies an event. An event whose target does not exist does nothing.
    pub(super) fn apply(&mut self, event: &Event) {
        self.now_us = self.now_us.max(event.at_us);
        self.mix(event.at_us);
        if self.is_suspended(event) {
            return;
        }
        self.trace_event(event);
        let defers_effects = event.defers_effects;
        self.used.add_if(Feature::Batching, defers_effects);
        match event.kind {
            EventKind::Timeout { node } => {
                self.tick_host(node);
                self.report_delayed_snapshots(node);
                self.step(node, Input::Timeout, defers_effects);
            }
            EventKind::Deliver { message, keep } => self.deliver(message, keep, defers_effects),
            EventKind::Lose { message } => self.lose(message),
            EventKind::FinishWrites { node, count } => self.finish_writes(node, count, defers_effects),
            EventKind::FailDisk { node, writes, parts } => self.fail_disk(node, writes, parts),
            EventKind::Work { node, entries } => self.work(node, entries, defers_effects),
            EventKind::FinishBuilding { node, succeeds } => {
                self.finish_building(node, succeeds, defers_effects)
            }
            EventKind::CorruptSnapshot { node, is_corrupt } => self.corrupt_snapshot(node, is_corrupt),
            EventKind::FinishInstalling { node, succeeds } => {
                self.finish_installing(node, succeeds, defers_effects)
            }
            EventKind::FinishReading { node } => self.finish_reading(node, defers_effects),
            EventKind::SendSnapshot { node } => self.send_snapshot(node),
            EventKind::TakeEffects { node } => self.take_effects(node),
            EventKind::Crash { node, writes, parts, loses_state } => {
                self.crash(node, writes, parts, loses_state)
            }
            EventKind::Restart { node } => self.restart(node),
            EventKind::Wipe { node } => self.wipe(node),
            EventKind::CopyStore { node, from } => self.copy_store(node, from),
            EventKind::Cut { from, to } => self.links.cut(from, to),
            EventKind::CutAppends { from, to } => self.links.cut_appends(from, to),
            EventKind::Heal { from, to } => self.links.heal(from, to),
            EventKind::HealAll => self.links.heal_all(self.sabotage == Some(Sabotage::StayCut)),
            EventKind::Suspend { node, for_us } => self.suspend(node, for_us),
            EventKind::FillDisk { node, is_full } => self.fill_disk(node, is_full),
            EventKind::SetClock { node, rate_ppm, jump_us } => self.set_clock(node, rate_ppm, jump_us),
            EventKind::SetWallClock { node, offset_ms } => self.set_wall_clock(node, offset_ms),
            EventKind::Initialize { .. }
            | EventKind::Write { .. }
            | EventKind::Read { .. }
            | EventKind::Change { .. }
            | EventKind::Transfer { .. }
            | EventKind::BuildSnapshot { .. }
            | EventKind::PurgeLog { .. }
            | EventKind::Campaign { .. }
            | EventKind::PauseElections { .. }
            | EventKind::PauseHeartbeats { .. }
            | EventKind::ForgetLeader { .. }
            | EventKind::Unreachable { .. } => self.submit(event),
        }
    }

    fn submit(&mut self, event: &Event) {
        let may_submit = |id: &u64| self.is_alive(*id) && self.is_safe_request(event.kind);
        let Some(id) = event.kind.node().filter(may_submit) else { return };
        if matches!(event.kind, EventKind::Write { .. }) && self.envs[id as usize].is_disk_full {
            return;
        }
        let applied = self.nodes[&id].machine.applied.last_applied.index;
        let clients = &mut self.clients;
        let input = match event.kind {
            EventKind::Initialize { node, voters } => {
                let request = clients.initialize(node);
                Input::Initialize {
                    // A node that has lost its disk picks a new cluster id.
                    cluster: ClusterId::new(7 + u128::from(self.envs[node as usize].stores)),
                    request,
                    nodes: crate::engines::nodes(voters.iter()),
                }
            }
            EventKind::Write { node, count } => {
                let (request, commands) = clients.write(node, count, self.command_bytes_max);
                let commands = openconsensus::Commands::from(commands);
                let is_streamed = request.0.is_multiple_of(3);
                Input::Write {
                    request,
                    commands: if is_streamed {
                        openconsensus::unstable::keep_order(commands)
                    } else {
                        commands
                    },
                }
            }
            EventKind::Read { node, by_lease } => {
                let floor = self.oracle.committed();
                let request = clients.read(node, floor, applied, &mut self.coverage);
                if by_lease { Input::ReadByLease { request } } else { Input::Read { request } }
            }
            EventKind::Change { node, change, ids } => {
                let request = clients.change(node);
                Input::ChangeMembership { request, change: change.of(ids), expected: None }
            }
            EventKind::Transfer { node, target } => {
                let request = clients.transfer(node, self.nodes[&node].engine().term(), target);
                Input::TransferLeadership { request, target }
            }
            EventKind::BuildSnapshot { node } => {
                Input::BuildSnapshot { request: clients.build_snapshot(node) }
            }
            EventKind::PurgeLog { node, upto } => Input::PurgeLog { request: clients.purge_log(node), upto },
            EventKind::Campaign { .. } => {
                self.coverage.add(Count::CampaignsAsked);
                Input::ForceCampaign
            }
            EventKind::PauseElections { paused, .. } => {
                self.coverage.add_many(Count::ElectionPauses, u64::from(paused));
                Input::PauseElections { paused }
            }
            EventKind::PauseHeartbeats { paused, .. } => {
                self.coverage.add_many(Count::HeartbeatPauses, u64::from(paused));
                Input::PauseHeartbeats { paused }
            }
            EventKind::ForgetLeader { node } => Input::ForgetLeader { request: clients.forget_leader(node) },
            EventKind::Unreachable { peer, .. } => {
                self.coverage.add(Count::Unreachables);
                Input::Unreachable { peer }
            }
            what => panic!("{what} is not a request"),
        };
        self.step(id, input, event.defers_effects);
    }

    /// Steps an engine, and executes its effects unless they are deferred.
    pub(super) fn step(&mut self, id: u64, input: Input<Test>, defers_effects: bool) {
        let now = self.clock_of(id);
        self.check_clock(id);
        self.read_wall_clock(id);
        if matches!(input, Input::Timeout) && self.is_alive(id) {
            self.note_timeout(id);
        }
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let begun = is_priority_request(&input).then(|| node.engine().counters().transfers_begun);
        if let (Some(host), Some(engine)) = (&mut self.envs[id as usize].monitor, &mut node.engine) {
            host.detector.before_step(now, engine);
        }
        node.step(now, input);
        if begun.is_some_and(|begun| begun < node.engine().counters().transfers_begun) {
            self.on_priority_transfer(id);
        }
        self.note_appends(id);
        self.steps += 1;
        self.touched |= 1 << id;
        if defers_effects {
            self.coverage.add(Count::InputsGathered);
            self.envs[id as usize].has_effects = true;
        } else {
            self.execute_effects(id);
        }
    }

    fn take_effects(&mut self, id: u64) {
        if self.is_alive(id) && self.envs[id as usize].has_effects {
            self.execute_effects(id);
        }
    }

    /// Starts the I/O that the engine asks for. Later events complete it.
    fn execute_effects(&mut self, id: u64) {
        let now = self.clock_of(id);
        self.touched |= 1 << id;
        let env = &mut self.envs[id as usize];
        env.has_effects = false;
        let Some(engine) = self.nodes.get_mut(&id).and_then(|node| node.engine.as_mut()) else { return };
        let effects: Effects<Test> = crate::engines::collect(engine, now);
        let Effects { write, messages, replies, reads, apply, snapshots, leadership, state_changed: _ } =
            effects;
        let ready = self.oracle.saw_leadership(id, engine, &leadership);
        self.coverage.add_many(Count::LeadersReady, ready);
        let node = self.nodes.get_mut(&id).expect("the node is running");
        if let Some(write) = write {
            node.view.carry_out(&write);
            self.oracle.saw_write(node, &write);
            self.coverage.add_many(Count::Purges, u64::from(write.purge.is_some()));
            node.writes.push_back(write);
        }
        node.to_do.extend(apply.map(Work::Apply));
        env.to_read.extend(reads);
        for (to, message) in messages {
            self.send(id, to, message);
        }
        for snapshot in snapshots {
            self.take_snapshot_effect(id, snapshot);
        }
        self.check_forwarded_writes(id);
        self.update_host(id);
        self.note_appends(id);
        self.oracle.check_node(id, &self.nodes);
        self.observe(id);
        for (request, reply) in replies {
            self.take_reply(id, request, &reply);
        }
        self.poll_clients(id);
    }

    fn send(&mut self, id: u64, to: u64, message: Message<Test>) {
        self.oracle.saw_message(&self.nodes, id, to, &message);
        self.note_write_response(id, to, &message);
        if let Body::VoteRequest { kind: VoteKind::Normal | VoteKind::Transfer, .. } = message.body {
            self.saw_candidate(message.term, id);
        }
        if !self.nodes.contains_key(&to) || self.is_lost_report(id, to, &message) {
            return;
        }
        if self.sabotage == Some(Sabotage::StealVotes)
            && let Body::VoteResponse { granted: true, kind: VoteKind::Normal, .. } = message.body
        {
            let impostor = 1 + id % self.nodes.len() as u64;
            self.messages.push(impostor, to, What::Message(message.clone()), self.now_us);
        }
        let what = What::Message(message);
        self.mix(id << 32 | to << 16 | MessageKind::of(&what) as u64);
        self.messages.push(id, to, what, self.now_us);
    }

    fn take_reply(&mut self, id: u64, request: RequestId, reply: &Reply<Test>) {
        self.mix(request.0);
        let node = self.nodes.get_mut(&id).expect("the node is running");
        node.requested_zones.remove(&request);
        node.durable().check_reply(reply).unwrap_or_else(|violation| panic!("{violation}"));
        if let Reply::InstallFinished(response) = reply {
            let arrival = node.arrivals.remove(&request).expect("the snapshot came with this request");
            if response.installed.is_none() {
                self.coverage.add(Count::SnapshotsRefused);
            }
            let what = What::SnapshotAnswer { id: arrival.id, response: Some(*response) };
            self.messages.push(id, arrival.from, what, self.now_us);
            return;
        }
        match reply {
            Reply::LogPurged { .. } => self.coverage.add(Count::LogsPurged),
            Reply::PurgeFailed(_) => self.coverage.add(Count::PurgesRefused),
            _ => {}
        }
        if self.trace.is_some() {
            self.record(Sight::On { node: id, text: format!("answers request {}: {reply:?}", request.0) });
        }
        if self.nodes[&id].engine().role() != RoleName::Leader {
            match reply {
                Reply::ReadReady { .. } => self.coverage.add(Count::ReadsOfFollowers),
                Reply::MembershipChanged { .. } => self.coverage.add(Count::ChangesOfFollowers),
                _ => {}
            }
        }
        let now_us = self.envs[id as usize].clock.local_at(self.now_us);
        self.clients.on_reply(request, reply, now_us, &self.oracle, &mut self.coverage);
    }

    fn take_snapshot_effect(&mut self, id: u64, effect: SnapshotEffect<Test>) {
        let node = self.nodes.get_mut(&id).expect("the node is running");
        let env = &mut self.envs[id as usize];
        match effect {
            SnapshotEffect::Build { id: snapshot } => {
                node.to_do.push_back(Work::Build(snapshot));
                self.count_build(id);
            }
            SnapshotEffect::Send { id: snapshot, peer, term, recipient } => {
                assert!(
                    node.engine().membership().is_member(peer),
                    "node {id} sends a snapshot to the removed node {peer}"
                );
                let delayed_us = Some(self.now_us + 1000 * self.config.election_timeout_ms);
                env.to_send.push_back(Transfer { id: snapshot, peer, term, recipient, delayed_us });
                self.count_needless_snapshot(id, peer, term);
            }
            SnapshotEffect::Install { id: snapshot, request, snapshot: announced } => {
                node.to_do.push_back(Work::Install(Installation { id: snapshot, request, announced }));
            }
            SnapshotEffect::Discard { id: snapshot } => self.discard(id, snapshot),
        }
    }

    /// Serves the node's reads that are ready, and times out requests that have waited too long.
    fn poll_clients(&mut self, id: u64) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_alive()) else { return };
        let applied = node.machine.applied.last_applied.index;
        let engine = node.engine();
        // As in the driver, a leader's own writes wait without a deadline only while it commits.
        let leads_in = engine.leading_term().filter(|_| !engine.is_commit_blocked());
        let now_us = self.envs[id as usize].clock.local_at(self.now_us);
        self.clients.serve_ready(id, applied, &mut self.coverage);
        self.clients.expire(id, now_us, leads_in, &mut self.coverage);
    }

    fn set_clock(&mut self, id: u64, rate_ppm: u64, jump_us: u64) {
        self.coverage.add(Count::ClockSkews);
        let rate_ppm = match self.sabotage {
            // One clock runs almost three times as fast as another, while plans allow for a factor of 1.5 at
            // most.
            Some(Sabotage::SkewClocks) if rate_ppm < EXACT_PPM => 600_000,
            Some(Sabotage::SkewClocks) => 1_600_000,
            Some(_) | None => rate_ppm,
        };
        self.envs[id as usize].clock.set(self.now_us, rate_ppm, jump_us);
        self.touched |= 1 << id;
    }

    // ---- queries

    pub(super) fn is_alive(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(Node::is_alive)
    }

    pub(super) fn clock_of(&self, id: u64) -> Instant {
        self.start + Duration::from_micros(self.envs[id as usize].clock.local_at(self.now_us))
    }

    /// The running leader with the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let alive = self.nodes.values().filter_map(|node| Some((node.id, node.engine.as_ref()?)));
        let leaders = alive.filter(|(_, engine)| engine.role() == RoleName::Leader);
        leaders.max_by_key(|(_, engine)| engine.term()).map(|(id, _)| id)
    }

    /// The running leader with the lowest term, which may have been deposed.
    pub(super) fn oldest_leader(&self) -> Option<u64> {
        let alive = self.nodes.values().filter_map(|node| Some((node.id, node.engine.as_ref()?)));
        let leaders = alive.filter(|(_, engine)| engine.role() == RoleName::Leader);
        leaders.min_by_key(|(_, engine)| engine.term()).map(|(id, _)| id)
    }

    pub(super) fn mix(&mut self, value: u64) {
        self.hash = (self.hash.rotate_left(5) ^ value).wrapping_mul(0x517C_C1B7_2722_0A95);
    }

    pub(super) fn record(&mut self, sight: Sight) {
        if let Some(trace) = &mut self.trace {
            trace.sights.push((self.now_us, sight));
        }
    }

    fn trace_event(&mut self, event: &Event) {
        if self.trace.is_none() || matches!(event.kind, EventKind::Deliver { .. } | EventKind::Lose { .. }) {
            return;
        }
        let text = event.kind.to_string();
        let sight = match event.kind.node() {
            Some(node) if self.is_alive(node) || matches!(event.kind, EventKind::Restart { .. }) => {
                let text = text.split_once(": ").map_or(text.clone(), |(_, rest)| rest.to_owned());
                Sight::On { node, text }
            }
            Some(_) => return,
            None => Sight::All { text },
        };
        self.record(sight);
    }
}

impl World {
    // ---- disk

    fn finish_writes(&mut self, id: u64, count: usize, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let mut last = None;
        let count = count.min(node.writes.len());
        for _ in 0..count {
            let Some(write) = node.writes.pop_front() else { break };
            last = Some(write.id);
            persist(node, write, self.sabotage, &mut self.envs[id as usize], self.keeps_commit_hint);
        }
        if 1 < count {
            self.coverage.add(Count::Coalesced);
        }
        if let Some(write) = last {
            self.step(id, Input::Persisted { write }, defers_effects);
        }
    }

    fn fill_disk(&mut self, id: u64, is_full: bool) {
        let was_full = std::mem::replace(&mut self.envs[id as usize].is_disk_full, is_full);
        if was_full != is_full {
            self.report_disk_space(id);
        }
    }

    fn report_disk_space(&mut self, id: u64) {
        if self.is_alive(id) {
            let is_full = self.envs[id as usize].is_disk_full;
            self.used.add_if(Feature::FullDisk, is_full);
            self.step(id, Input::DiskFull { is_full }, false);
        }
    }

    pub(super) fn fail_disk(&mut self, id: u64, writes: usize, parts: usize) {
        let now = self.clock_of(id);
        let Some(engine) = self.nodes.get_mut(&id).and_then(|node| node.engine.as_mut()) else { return };
        self.coverage.add(Count::DiskFailures);
        engine.step(now, Input::StorageFailed);
        self.steps += 1;
        let effects = engine.take_effects(now);
        assert!(effects.write.is_none(), "node {id} writes to a failed disk");
        // A leader may still transfer leadership, which does not depend on the disk.
        let is_timeout_now = |message: &Message<Test>| matches!(message.body, Body::TimeoutNow);
        for (to, message) in effects.messages {
            assert!(is_timeout_now(&message), "node {id} keeps sending after its disk failed");
            self.coverage.add(Count::HandOvers);
            self.send(id, to, message);
        }
        assert!(effects.apply.is_none(), "node {id} keeps applying after its disk failed");
        for (request, reply) in effects.replies {
            self.take_reply(id, request, &reply);
        }
        self.crash(id, writes, parts, false);
    }

    /// Crashes the node. A prefix of its pending writes reaches the disk.
    pub(super) fn crash(&mut self, id: u64, writes: usize, parts: usize, loses_state: bool) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(engine) = &node.engine else { return };
        let env = &mut self.envs[id as usize];
        self.coverage.add_counters(engine.counters());
        self.coverage.add(Count::Crashes);
        self.coverage.add_many(Count::CrashesWithWrites, u64::from(writes < node.writes.len()));
        for _ in 0..writes {
            let Some(write) = node.writes.pop_front() else { break };
            node.disk.carry_out(&write);
        }
        if let Some(write) = node.writes.pop_front() {
            let is_torn = 0 < parts && parts < Disk::parts_of(&write);
            self.coverage.add_many(Count::CrashesMidWrite, u64::from(is_torn));
            node.disk.carry_out_parts(&write, parts);
        }
        env.unflushed.clear();
        if let Some(disk) = env.before_last.take() {
            node.disk = disk;
        }
        // The senders of incoming snapshots see their connections close.
        let arrivals = std::mem::take(&mut node.arrivals);
        node.crash();
        // A node that has lost both its state and its snapshot could not restart.
        if loses_state && !node.is_snapshot_damaged {
            self.coverage.add(Count::StatesForgotten);
            node.lose_state();
        }
        env.to_read.clear();
        env.to_send.clear();
        env.has_effects = false;
        for arrival in arrivals.into_values() {
            let what = What::SnapshotAnswer { id: arrival.id, response: None };
            self.messages.push(id, arrival.from, what, self.now_us);
        }
        self.clients.on_crash(id, &mut self.coverage);
        self.end_suspension(id);
        self.touched |= 1 << id;
    }

    fn restart(&mut self, id: u64) {
        let now = self.clock_of(id);
        let Some(node) = self.nodes.get_mut(&id).filter(|node| !node.is_alive()) else { return };
        if self.sabotage == Some(Sabotage::ForgetVote) {
            node.disk.hard_state.voted_for = None;
        }
        let seed = (self.seed ^ id << 48 ^ node.starts << 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        if 0 < node.starts {
            self.coverage.add(Count::Restarts);
        }
        if self.may_quiesce {
            node.is_monitored = true;
            self.envs[id as usize].monitor = Some(MonitoredHost::new(id, &self.config, node.starts, now));
        }
        if let Err(error) = node.start_seeded(&self.config, seed, now) {
            panic!("node {id} fails to start: {error}");
        }
        if let Some(engine) = node.engine.as_mut().filter(|_| self.delays_commits) {
            engine.delay_commits(Duration::from_millis(5));
        }
        self.note_start(id);
        self.oracle.restarted(&self.nodes[&id]);
        self.oracle.saw_entries(&self.nodes[&id].view, 0);
        self.oracle.check_node(id, &self.nodes);
        self.oracle.check_state_is_complete(&self.nodes[&id]);
        self.touched |= 1 << id;
        if self.envs[id as usize].is_disk_full {
            self.report_disk_space(id);
        }
    }

    /// Completes a catch-up read. Some of the entries may have been purged since it was requested.
    fn finish_reading(&mut self, id: u64, defers_effects: bool) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_alive()) else { return };
        let Some(read) = self.envs[id as usize].to_read.pop_front() else { return };
        let entries = node.disk.read(read.range, read.bytes_max);
        self.step(id, Input::LogRead { read: read.id, entries }, defers_effects);
    }

    // ---- state machine and snapshots

    fn work(&mut self, id: u64, entries: u64, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        if node.installing.is_some() {
            return;
        }
        match node.to_do.pop_front() {
            None => {}
            Some(Work::Apply(apply)) => {
                let (now, later) = split(apply, entries.max(1));
                if let Some(later) = later {
                    node.to_do.push_front(Work::Apply(later));
                }
                self.apply_entries(id, now, defers_effects);
            }
            Some(Work::Build(snapshot)) => {
                node.to_build.push_back((snapshot, node.machine.clone()));
                self.touched |= 1 << id;
            }
            Some(Work::Install(installation)) => {
                node.installing = Some(installation);
                self.touched |= 1 << id;
            }
        }
    }

    fn apply_entries(&mut self, id: u64, apply: Apply<Test>, defers_effects: bool) {
        let range = apply.range.clone();
        let node = self.nodes.get_mut(&id).expect("the node is running");
        let last = node.apply(apply);
        if self.sabotage == Some(Sabotage::SkipCommand) && id == 2 && last.index.is_multiple_of(16) {
            node.machine.commands.pop();
        }
        let applied: Vec<LogId> = range.filter_map(|index| node.disk.id_at(index)).collect();
        // Check the state first, so that a client hears "applied" only for a command that the oracle has
        // verified.
        self.oracle.saw_state(&self.nodes[&id]);
        self.oracle.check_state_is_complete(&self.nodes[&id]);
        self.clients.on_applied(id, &applied, &mut self.coverage);
        self.step(id, Input::Applied { last }, defers_effects);
    }

    fn finish_installing(&mut self, id: u64, succeeds: bool, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let Some(Installation { id: snapshot, request, announced }) = node.installing.take() else { return };
        if succeeds {
            let image = node.arrivals[&request].image.clone();
            assert_eq!(image.meta(), announced.meta, "the received snapshot differs from the announced one");
            let applied = node.machine.applied.last_applied;
            let last = announced.meta.last;
            assert!(applied.index <= last.index, "node {id} would regress from {applied} to {last}");
            self.envs[id as usize].installed = Some((announced.term, last));
            node.machine = image.clone();
            node.replace_snapshot(image);
            self.oracle.state_replaced(id);
            self.oracle.check_state_is_complete(&self.nodes[&id]);
            self.clients.on_installed(id, last.index, &mut self.coverage);
        } else {
            self.coverage.add(Count::SnapshotsBroken);
        }
        self.step(id, Input::SnapshotInstalled { id: snapshot, installed: succeeds }, defers_effects);
    }

    /// Cancels the transfer of a snapshot, and its installation if that has not started.
    fn discard(&mut self, id: u64, snapshot: SnapshotId) {
        self.coverage.add(Count::SnapshotsDiscarded);
        let is_discarded = |what: &What| matches!(what, What::Snapshot { id, .. } if *id == snapshot);
        for (to, envelope) in self.messages.take_snapshots(id, is_discarded) {
            self.report_loss(id, to, envelope);
        }
        let env = &mut self.envs[id as usize];
        let node = self.nodes.get_mut(&id).expect("the node is running");
        let before = (env.to_send.len(), node.to_do.len());
        env.to_send.retain(|transfer| transfer.id != snapshot);
        node.to_do.retain(|work| !matches!(work, Work::Install(installation) if installation.id == snapshot));
        if env.to_send.len() < before.0 {
            self.step(id, Input::SnapshotSent { id: snapshot, response: None }, true);
        }
        if self.nodes[&id].to_do.len() < before.1 {
            self.step(id, Input::SnapshotInstalled { id: snapshot, installed: false }, true);
        }
    }

    // ---- network

    fn lose(&mut self, target: MessageRef) {
        if let Some(envelope) = self.messages.take(target) {
            self.coverage.add(Count::LettersLost);
            self.trace_message(target, &envelope, false);
            self.report_loss(target.from, target.to, envelope);
        }
    }

    fn deliver(&mut self, target: MessageRef, keep: bool, defers_effects: bool) {
        let MessageRef { from, to, kind, position } = target;
        let envelope = if keep { self.messages.copy(target) } else { self.messages.take(target) };
        let Some(envelope) = envelope else { return };
        let is_reliable = matches!(envelope.what, What::SnapshotAnswer { response: None, .. });
        let arrives = self.is_alive(to) && (is_reliable || !self.links.loses(from, to, kind));
        self.trace_message(target, &envelope, arrives);
        if !arrives {
            self.coverage.add(Count::LettersLost);
            if !keep {
                self.report_loss(from, to, envelope);
            }
            return;
        }
        self.coverage.add(kind.count());
        let is_late = |id: u64| self.envs[id as usize].lost_us.is_some_and(|lost| envelope.sent_us < lost);
        self.coverage.add_many(Count::LettersOfLostStores, u64::from(is_late(from) || is_late(to)));
        self.coverage.add_many(Count::LettersReordered, u64::from(0 < position));
        self.coverage.add_many(Count::LettersRepeated, u64::from(keep));
        match envelope.what {
            What::Message(ref message @ Message { body: Body::Host(_), .. }) => {
                let now = self.clock_of(to);
                let Some(host) = &mut self.envs[to as usize].monitor else { return };
                let inputs = host.detector.receive(now, from, message);
                inputs.into_iter().for_each(|input| self.step(to, input, false));
            }
            What::Message(mut message) => {
                unshare(&mut message);
                self.note_forwarded_write(from, to, &message);
                self.note_clock_message(to, &message);
                self.step(to, Input::Receive { from, message }, defers_effects);
            }
            What::Snapshot { id, request: snapshot, image } => {
                let request = self.clients.request();
                let node = self.nodes.get_mut(&to).expect("the node is running");
                node.arrivals.insert(request, Arrival { from, id, image: *image });
                self.step(to, Input::InstallSnapshot { request, snapshot }, defers_effects);
            }
            What::SnapshotAnswer { id, response } => {
                self.step(to, Input::SnapshotSent { id, response }, defers_effects);
            }
        }
    }

    /// Handles a lost message. The sender of a snapshot learns of the failure from its own driver.
    fn report_loss(&mut self, from: u64, to: u64, envelope: Envelope) {
        match envelope.what {
            What::Message(_) | What::SnapshotAnswer { response: None, .. } => {}
            What::Snapshot { id, .. } => {
                self.messages.push(to, from, What::SnapshotAnswer { id, response: None }, self.now_us);
            }
            What::SnapshotAnswer { id, response: Some(_) } => {
                self.messages.push(from, to, What::SnapshotAnswer { id, response: None }, self.now_us);
            }
        }
    }

    fn trace_message(&mut self, target: MessageRef, envelope: &Envelope, arrives: bool) {
        self.mix(target.from << 8 | target.to << 4 | u64::from(arrives));
        if self.trace.is_some() {
            let (MessageRef { from, to, .. }, sent_us) = (target, envelope.sent_us);
            let text = describe(&envelope.what);
            self.record(Sight::Letter { from, to, sent_us, arrives, text });
        }
    }

    /// Whether any snapshot is in flight or being installed.
    pub(super) fn has_snapshots_in_flight(&mut self) -> bool {
        self.messages.has(MessageKind::Snapshot) || self.nodes.values().any(|node| node.installing.is_some())
    }
}

/// Persists a write, unless the disk is sabotaged.
fn persist(
    node: &mut Node,
    write: LogWrite<Test>,
    sabotage: Option<Sabotage>,
    env: &mut NodeEnv,
    keeps_commit_hint: bool,
) {
    match sabotage {
        Some(Sabotage::AckBeforeFlush) => {
            env.unflushed.push_back(write);
            while 2 < env.unflushed.len() {
                if let Some(write) = env.unflushed.pop_front() {
                    node.disk.carry_out(&write);
                }
            }
        }
        Some(Sabotage::LoseCompletedWrite) => {
            env.before_last = Some(node.disk.clone());
            node.disk.carry_out(&write);
        }
        Some(
            Sabotage::ForgetVote
            | Sabotage::StealVotes
            | Sabotage::SkipCommand
            | Sabotage::ReadAtOnce
            | Sabotage::AnswerByIndex
            | Sabotage::StayCut
            | Sabotage::SkewClocks
            | Sabotage::MissSuspensions,
        )
        | None => {
            let hint = node.disk.hard_state.commit;
            node.disk.carry_out(&write);
            if !keeps_commit_hint && write.hard_state.is_none() {
                // A log store may drop the commit hint that accompanies an append.
                node.disk.hard_state.commit = hint;
            }
        }
    }
}

/// Splits an apply job after its first `count` entries.
fn split(apply: Apply<Test>, count: u64) -> (Apply<Test>, Option<Apply<Test>>) {
    let at: Index = apply.range.start + count;
    if apply.range.end <= at {
        return (apply, None);
    }
    let part = |range: std::ops::Range<Index>| Apply { entries: apply.entries.slice(range.clone()), range };
    (part(apply.range.start..at), Some(part(at..apply.range.end)))
}

impl World {
    fn finish_building(&mut self, id: u64, succeeds: bool, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let Some((snapshot, image)) = node.to_build.pop_front() else { return };
        if !succeeds {
            let error = AnyError::error("no space left on the device");
            return self.step(id, Input::SnapshotBuildFailed { id: snapshot, error }, defers_effects);
        }
        let meta = image.meta();
        // A newer snapshot may have been installed meanwhile.
        if node.snapshot_index() <= meta.last.index {
            node.replace_snapshot(image);
        }
        self.step(id, Input::SnapshotBuilt { id: snapshot, meta }, defers_effects);
    }

    /// Like a driver, opens the snapshot only when sending starts. By then it may be a newer one, or corrupt.
    fn send_snapshot(&mut self, id: u64) {
        let Some(transfer) = self.envs[id as usize].to_send.pop_front() else { return };
        let Transfer { id: snapshot, peer, term, recipient, delayed_us } = transfer;
        if delayed_us.is_none() {
            self.step(id, Input::SnapshotDelayed { id: snapshot, is_delayed: false }, true);
        }
        let node = &self.nodes[&id];
        let image = node.snapshot_for(recipient);
        if node.is_snapshot_damaged {
            let last = Some(image.applied.last_applied);
            return self.step(id, Input::SnapshotUnreadable { id: snapshot, last }, false);
        }
        let request =
            InstallSnapshot { recipient, term, leader: id, meta: image.meta(), part: Default::default() };
        self.messages.push(id, peer, What::Snapshot { id: snapshot, request, image }, self.now_us);
    }

    /// Like a driver, reports the snapshots that have taken the minimum election timeout to open.
    fn report_delayed_snapshots(&mut self, id: u64) {
        let now_us = self.now_us;
        let due = |transfer: &mut Transfer| {
            transfer.delayed_us.take_if(|at_us| *at_us <= now_us).map(|_| transfer.id)
        };
        let delayed: Vec<SnapshotId> = self.envs[id as usize].to_send.iter_mut().filter_map(due).collect();
        for snapshot in delayed {
            self.step(id, Input::SnapshotDelayed { id: snapshot, is_delayed: true }, true);
        }
    }

    /// Corrupts or repairs the node's stored snapshot.
    fn corrupt_snapshot(&mut self, id: u64, is_corrupt: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.snapshot.is_some()) else { return };
        node.is_snapshot_damaged = is_corrupt;
        self.coverage.add_many(Count::SnapshotsSpoilt, u64::from(is_corrupt));
    }

    /// Counts what triggered a snapshot build, as far as the metrics reveal it.
    fn count_build(&mut self, id: u64) {
        let config = &self.config;
        let metrics = self.nodes[&id].engine().metrics(self.clock_of(id));
        let entries = metrics.applied.index - metrics.snapshot.index;
        let is_over = |limit: Option<u64>, value: u64| limit.is_some_and(|limit| limit / 2 <= value);
        if is_over(config.snapshot_after_entries, entries) {
            return;
        }
        let is_by_bytes = is_over(config.snapshot_after_bytes, metrics.log_bytes_since_snapshot);
        let is_by_age = is_over(config.tuning.snapshot_after_ms, metrics.snapshot_age_ms.unwrap_or(0));
        self.coverage.add_many(Count::SnapshotsByBytes, u64::from(is_by_bytes));
        self.coverage.add_many(Count::SnapshotsByAge, u64::from(is_by_age && !is_by_bytes));
    }
}
