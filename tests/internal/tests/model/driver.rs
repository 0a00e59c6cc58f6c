//! The model's driver. It applies entries and builds snapshots at once, and completes writes when the checker
//! chooses.

use std::sync::Arc;
use std::time::Duration;

use openconsensus::engine::{
    Effects, Engine, Input, LogWrite, Recovered, Reply, RequestId, SnapshotEffect, SnapshotId,
};
use openconsensus::wire::Body;
use openconsensus::{Config, Entries, Entry, InstallSnapshot, Message, Payload, RoleName, Term};
use openconsensus_internal_tests::engines::Test;

use crate::check::Before;
use crate::envelope::{Envelope, Packet};
use crate::node::{Arrival, HORIZON, Installation, meta_of, recover};
use crate::state::{Event, Rule, State};
use crate::system::{Fault, System};

impl System {
    /// Steps a node, executes its effects, and checks the rules.
    pub(crate) fn step(&self, state: &mut State, id: u64, input: Input<Test>) {
        let before = Before::of(state.node(id));
        let node = state.node_mut(id);
        node.engine.step(node.now, input);
        self.execute_effects(state, id);
        self.check(state, id, &before);
    }

    /// Like `step`, after a pause that is longer than every timeout.
    pub(crate) fn step_late(&self, state: &mut State, id: u64, input: Input<Test>) {
        if self.shared_clock {
            self.pass_time(state);
        } else {
            state.node_mut(id).now += HORIZON;
        }
        self.step(state, id, input);
    }

    /// Advances all clocks by more than every timeout.
    pub(crate) fn pass_time(&self, state: &mut State) {
        for id in 1..=self.size {
            state.node_mut(id).now += HORIZON;
        }
    }

    pub(crate) fn heartbeat(&self, state: &mut State, id: u64) {
        let node = state.node_mut(id);
        node.now += Duration::from_millis(self.config.heartbeat_interval_ms());
        self.step(state, id, Input::Timeout);
    }

    pub(crate) fn deliver(&self, state: &mut State, envelope: &Envelope, late: bool) {
        let (from, to) = (envelope.from, envelope.to);
        match &envelope.packet {
            Packet::Message(message) => {
                let mut message = message.clone();
                if self.fault == Fault::NetworkGarblesCommands {
                    garble(&mut message);
                }
                if self.fault == Fault::LeaderIgnoresPriorities
                    && let Body::LeadershipClaim { is_by_priority: true } = message.body
                {
                    message.body = Body::TransferRequest { transfer: 1, target: Some(self.engine_id(from)) };
                }
                self.weaken_identity_guard(state, to, &mut message);
                // The model drops health reports, but a witness waits for one. So each acknowledgement brings
                // a healthy one along.
                let is_response = matches!(message.body, Body::AppendResponse { .. });
                if self.witness == Some(to) && is_response && !state.is_healed {
                    let body = healthy_report();
                    self.step(
                        state,
                        to,
                        Input::Receive { from, message: Message { body, ..message.clone() } },
                    );
                }
                let input = Input::Receive { from: self.engine_id(from), message };
                if late {
                    self.step_late(state, to, input);
                } else {
                    self.step(state, to, input);
                }
            }
            Packet::Snapshot { id, request: snapshot, image } => {
                let node = state.node_mut(to);
                let request = node.next_request();
                node.arrivals.insert(request, Arrival { from, id: *id, image: image.clone() });
                self.step(state, to, Input::InstallSnapshot { request, snapshot: snapshot.clone() });
            }
            Packet::SnapshotResponse { id, response } => {
                self.step(state, to, Input::SnapshotSent { id: *id, response: *response });
            }
        }
    }

    /// Loses a packet. Only the sender of a snapshot notices that.
    pub(crate) fn lose(&self, state: &mut State, envelope: &Envelope) {
        let (sender, id) = match envelope.packet {
            Packet::Message(_) => return,
            Packet::Snapshot { id, .. } => (envelope.from, id),
            Packet::SnapshotResponse { id, .. } => (envelope.to, id),
        };
        self.step(state, sender, Input::SnapshotSent { id, response: None });
    }

    /// Completes the oldest write of a node.
    pub(crate) fn persist(&self, state: &mut State, id: u64) {
        let write = state.node_mut(id).persist(self.keeps_old_content());
        self.drop_stale(state, id);
        if self.fault != Fault::DriverAcknowledgesEarly {
            self.step(state, id, Input::Persisted { write });
        }
    }

    /// Whether disks keep their previous content, for the faults that restore it.
    fn keeps_old_content(&self) -> bool {
        matches!(self.fault, Fault::DiskLosesCompletedWrite | Fault::DiskRestoresOldVote)
    }

    pub(crate) fn read(&self, state: &mut State, id: u64) {
        let request = RequestId(2000 + u64::from(state.left.reads));
        let floor = state.history.committed.len() as u64;
        Arc::make_mut(&mut state.history).reads.insert(request, (id, floor));
        let engine = &state.node(id).engine;
        if self.fault == Fault::DriverSkipsReadIndex && engine.role() == RoleName::Leader {
            let index = engine.committed();
            return self.take_reply(state, id, request, Reply::ReadReady { index });
        }
        if self.config.lease_clock_drift_ppm_max.is_some() {
            self.step(state, id, Input::ReadByLease { request });
        } else {
            self.step(state, id, Input::Read { request });
        }
    }

    /// Crashes and restarts a node. The first `parts` parts of its oldest pending write survive.
    pub(crate) fn restart(&self, state: &mut State, id: u64, parts: usize) {
        let arrivals = std::mem::take(&mut state.node_mut(id).arrivals);
        for arrival in arrivals.into_values() {
            // The sender of a snapshot sees its connection close.
            self.send(state, id, arrival.from, Packet::SnapshotResponse { id: arrival.id, response: None });
        }
        Arc::make_mut(&mut state.history).reads.retain(|_, (node, _)| *node != id);
        let node = state.node_mut(id);
        node.starts += 1;
        node.installing = None;
        if 0 < parts {
            let torn = torn_write(&node.writes[0], parts);
            Arc::make_mut(&mut node.disk).carry_out(&torn);
        }
        node.writes.clear();
        match self.fault {
            Fault::DiskLosesCompletedWrite => {
                if let Some(before) = node.disk_before.take() {
                    node.disk = before;
                }
            }
            Fault::DiskRestoresOldVote => {
                if let Some(before) = node.hard_state_before.take() {
                    Arc::make_mut(&mut node.disk).hard_state = before;
                }
            }
            Fault::Nothing
            | Fault::DriverAcknowledgesEarly
            | Fault::DriverSkipsReadIndex
            | Fault::RestartForgetsPromise
            | Fault::NetworkGarblesCommands
            | Fault::LeaderIgnoresPriorities
            | Fault::LeaderTrustsClusterId
            | Fault::NewcomerTrustsEveryLeader
            | Fault::SnapshotLacksLastCommand => {}
        }
        if self.loses_disk {
            // Dropping stale messages stays sound: the new store would reject those addressed to the old one.
            node.disk = Arc::new(self.empty_disk(id, 10 * id));
            node.machine = Arc::default();
            node.snapshot = None;
        }
        if self.volatile_machine {
            node.machine = node.snapshot.clone().unwrap_or_default();
        }
        let mut config = self.config.clone();
        if self.fault == Fault::RestartForgetsPromise {
            let without = Config { lease_clock_drift_ppm_max: None, ..Config::clone(&config) };
            config = without.validate().expect("leases are optional");
            Arc::make_mut(&mut node.disk).hard_state.promise_ms = 0;
        }
        let disk = Arc::make_mut(&mut node.disk);
        let recovered =
            recover(self.engine_id(id), node.starts, disk, &node.machine, node.snapshot.as_deref());
        let recovered = Recovered { is_on_host: self.may_quiesce, ..recovered };
        match Engine::new(
            openconsensus_internal_tests::engines::without_store_ids(&config),
            recovered,
            node.now,
        ) {
            Ok(engine) => {
                node.engine = engine;
                node.engine.set_start_wait(node.now, Duration::ZERO);
            }
            // An engine may reject a disk that an injected fault has corrupted, which ends this path. It must
            // accept every other disk.
            Err(_) if self.fault != Fault::Nothing => {
                state.is_over = true;
                return;
            }
            Err(error) => panic!("node {id} fails to start: {error}"),
        }
        node.view = node.disk.clone();
        self.execute_effects(state, id);
        state.note(Event::Restarted);
        let before = Before::started(state.node(id));
        self.check(state, id, &before);
    }

    pub(crate) fn finish_install(&self, state: &mut State, id: u64) {
        let node = state.node_mut(id);
        let Installation { id: snapshot, request, announced } =
            node.installing.take().expect("a snapshot is being installed");
        let image = node.arrivals[&request].image.clone();
        assert_eq!(meta_of(&image), announced.meta);
        assert!(
            node.machine.applied.last_applied.index <= announced.meta.last.index,
            "the snapshot would roll the state back"
        );
        node.machine = image.clone();
        node.snapshot = Some(image);
        state.note(Event::SnapshotInstalled);
        self.step(state, id, Input::SnapshotInstalled { id: snapshot, installed: true });
    }

    /// Executes effects until there are none.
    pub(crate) fn execute_effects(&self, state: &mut State, id: u64) {
        loop {
            let node = state.node_mut(id);
            let now = node.now;
            let effects: Effects<Test> =
                openconsensus_internal_tests::engines::collect(&mut node.engine, now);
            let Effects {
                write,
                messages,
                replies,
                reads,
                apply,
                snapshots,
                leadership: _,
                state_changed: _,
            } = effects;
            let mut has_stepped = !reads.is_empty() || apply.is_some() || !snapshots.is_empty();
            if let Some(write) = write {
                has_stepped |= self.take_write(state, id, write);
            }
            for (to, message) in messages {
                self.check_durable(state, id, |durable| durable.check_message(to, &message));
                if state.is_healed || !self.is_dropped(&message) {
                    if let Some(twin) = self.twin_of(to) {
                        self.send(state, id, twin, Packet::Message(message.clone()));
                    }
                    self.send(state, id, to, Packet::Message(message));
                }
            }
            for (request, reply) in replies {
                self.check_durable(state, id, |durable| durable.check_reply(&reply));
                self.take_reply(state, id, request, reply);
            }
            let node = state.node_mut(id);
            for read in reads {
                let entries: Entries<Test> = node.disk.read(read.range, read.bytes_max);
                node.engine.step(now, Input::LogRead { read: read.id, entries });
            }
            if let Some(apply) = apply {
                let last = node.apply(apply);
                node.engine.step(now, Input::Applied { last });
            }
            for snapshot in snapshots {
                self.take_snapshot_effect(state, id, snapshot);
            }
            if !has_stepped {
                return;
            }
        }
    }

    /// Submits a write. Returns whether the engine was stepped with its completion.
    fn take_write(&self, state: &mut State, id: u64, write: LogWrite<Test>) -> bool {
        let node = state.node_mut(id);
        Arc::make_mut(&mut node.view).carry_out(&write);
        let number = write.id;
        node.writes.push_back(write);
        let now = node.now;
        if !self.slow_disks {
            let write = node.persist(self.keeps_old_content());
            node.engine.step(now, Input::Persisted { write });
            self.drop_stale(state, id);
            return true;
        }
        if self.fault == Fault::DriverAcknowledgesEarly {
            node.engine.step(now, Input::Persisted { write: number });
            return true;
        }
        false
    }

    /// Whether the model drops this message, to keep the state space small.
    fn is_dropped(&self, message: &Message<Test>) -> bool {
        // Health only chooses the target of a transfer, and the model's operator tries every target. A notice
        // of a transfer only tells the driver to queue writes.
        openconsensus_internal_tests::engines::is_advisory(&message.body)
            || matches!(message.body, Body::Heartbeat { round: 1, .. }) && !self.first_heartbeats
    }

    fn send(&self, state: &mut State, from: u64, to: u64, packet: Packet) {
        let permutations = if state.is_healed { &[] } else { &self.permutations[..] };
        let envelope = Envelope::new(from, to, packet, permutations);
        let term: Term = state.nodes.get(to as usize - 1).map_or(0, |node| node.disk.hard_state.term);
        if to <= self.size && !envelope.is_stale_in(term) {
            let next = || state.in_flight.last_key_value().map_or(0, |(key, _)| key + 1);
            let key = envelope.fingerprints.first().copied().unwrap_or_else(next);
            state.in_flight.insert(key, envelope);
        }
    }

    /// Drops the messages that a node will always ignore, now that it is durably in a later term.
    fn drop_stale(&self, state: &mut State, id: u64) {
        let term = state.node(id).disk.hard_state.term;
        state.in_flight.retain(|_, envelope| envelope.to != id || !envelope.is_stale_in(term));
    }

    fn take_reply(&self, state: &mut State, id: u64, request: RequestId, reply: Reply<Test>) {
        match reply {
            Reply::ReadReady { index } => {
                let (_, floor) = state.history.reads[&request];
                Arc::make_mut(&mut state.history).reads.remove(&request);
                state.note(Event::ReadConfirmed);
                let node = state.node(id);
                if node
                    .engine
                    .leading_term()
                    .is_some_and(|term| node.view.id_at(index).is_some_and(|at| at.term < term))
                {
                    state.note(Event::ReadInherited);
                }
                if index < floor {
                    state.violate(Rule::FreshReads, || {
                        format!("node {id} reads at {index}, but {floor} was committed before the request")
                    });
                }
            }
            Reply::ReadFailed { .. } => {
                Arc::make_mut(&mut state.history).reads.remove(&request);
            }
            Reply::InstallFinished(response) => {
                if let Some(arrival) = state.node_mut(id).arrivals.remove(&request) {
                    let packet = Packet::SnapshotResponse { id: arrival.id, response: Some(response) };
                    self.send(state, id, arrival.from, packet);
                }
            }
            Reply::MembershipChanged { .. } => state.changing = None,
            Reply::ChangeMembershipFailed(error) => {
                state.changing = None;
                self.check_rejection(state, &error);
            }
            // The outcomes of other requests are checked in the log.
            _ => {}
        }
    }

    fn take_snapshot_effect(&self, state: &mut State, id: u64, effect: SnapshotEffect<Test>) {
        let node = state.node_mut(id);
        let now = node.now;
        match effect {
            SnapshotEffect::Build { id: snapshot } => {
                let mut image = node.machine.clone();
                if self.fault == Fault::SnapshotLacksLastCommand {
                    Arc::make_mut(&mut image).commands.pop();
                }
                let meta = meta_of(&image);
                node.snapshot = Some(image);
                node.engine.step(now, Input::SnapshotBuilt { id: snapshot, meta });
            }
            SnapshotEffect::Send { id: snapshot, peer, term, recipient } => {
                let mut image = node.snapshot.clone().expect("the sender has a snapshot");
                if recipient.store.is_witness() {
                    Arc::make_mut(&mut image).commands.clear();
                }
                let request = InstallSnapshot {
                    recipient,
                    term,
                    leader: id,
                    meta: meta_of(&image),
                    part: Default::default(),
                };
                self.send(state, id, peer, Packet::Snapshot { id: snapshot, request, image });
            }
            SnapshotEffect::Install { id, request, snapshot: announced } => {
                assert!(node.installing.is_none(), "two snapshots are installed at once");
                node.installing = Some(Installation { id, request, announced });
            }
            SnapshotEffect::Discard { id: snapshot } => self.discard(state, id, snapshot),
        }
    }

    fn discard(&self, state: &mut State, id: u64, snapshot: SnapshotId) {
        let is_sent = |envelope: &Envelope| match &envelope.packet {
            Packet::Snapshot { id: sent, .. } => envelope.from == id && *sent == snapshot,
            Packet::Message(_) | Packet::SnapshotResponse { .. } => false,
        };
        state.in_flight.retain(|_, envelope| !is_sent(envelope));
        let node = state.node_mut(id);
        if node.installing.take_if(|installation| installation.id == snapshot).is_some() {
            let now = node.now;
            node.engine.step(now, Input::SnapshotInstalled { id: snapshot, installed: false });
        }
    }
}

/// Corrupts the commands in a message.
fn garble(message: &mut Message<Test>) {
    if let Body::Append { entries, .. } = &mut message.body {
        let garbled = entries.iter().map(|entry| match entry.payload {
            Payload::Command(command) => Entry::new(entry.log_id, Payload::Command(command + 90)),
            Payload::Blank | Payload::Membership(_) | Payload::InSession(_) => entry.clone(),
        });
        *entries = garbled.collect::<Vec<_>>().into();
    }
}

/// The prefix of a write that survives a crash: its first `parts` parts.
fn torn_write(write: &LogWrite<Test>, mut parts: usize) -> LogWrite<Test> {
    let mut torn = write.clone();
    let mut keeps = |is_there: bool| {
        let keeps = is_there && 0 < parts;
        parts -= usize::from(keeps);
        keeps
    };
    torn.hard_state = write.hard_state.filter(|_| keeps(true));
    torn.truncate = write.truncate.filter(|_| keeps(true));
    torn.purge = write.purge.filter(|_| keeps(true));
    let entries = write.append.iter().take_while(|_| keeps(true)).cloned().collect::<Vec<_>>();
    let is_whole = entries.len() == write.append.len();
    torn.append = entries.into();
    if !is_whole {
        // The commit hint is stored only with the whole append.
        torn.commit = 0;
    }
    torn
}

/// The report of a healthy node that has applied nothing.
fn healthy_report() -> Body<Test> {
    let mut report = openconsensus::wire::HealthReport::default();
    report.health.applied = Some(0);
    Body::Health(Box::new(report))
}
