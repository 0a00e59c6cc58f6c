//! What disks, state machines, crashes and the network do to the nodes of a world.

use openconsensus::engine::{Apply, Input, LogWrite, SnapshotId};
use openconsensus::{Body, Index, LogId, Message, Rest};

use super::coverage::Count;
use super::messages::{Envelope, MessageKind, MessageRef};
use super::sabotage::Sabotage;
use super::trace::{Sight, describe};
use super::world::World;
use crate::engines::node::{Arrival, Installation, Node, Work};
use crate::engines::{Disk, Host, Test, What};

impl World {
    // ---- disk

    pub(super) fn finish_writes(&mut self, id: u64, count: usize, defers_effects: bool) {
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

    pub(super) fn restart(&mut self, id: u64) {
        let now = self.clock_of(id);
        let Some(node) = self.nodes.get_mut(&id).filter(|node| !node.is_alive()) else { return };
        if self.sabotage == Some(Sabotage::ForgetVote) {
            node.disk.hard_state.voted_for = None;
        }
        let seed = (self.seed ^ id << 48 ^ node.starts << 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        if 0 < node.starts {
            self.coverage.add(Count::Restarts);
        }
        node.host = self.may_quiesce.then(|| Host::new(&self.config, node.starts, now));
        if let Err(error) = node.start_seeded(&self.config, seed, now) {
            panic!("node {id} fails to start: {error}");
        }
        if let Some(engine) = node.engine.as_mut().filter(|_| self.seed % 3 == 1) {
            engine.delay_commits(std::time::Duration::from_millis(5));
        }
        self.oracle.restarted(&self.nodes[&id]);
        self.oracle.saw_entries(&self.nodes[&id].view, 0);
        self.oracle.check_node(id, &self.nodes);
        self.touched |= 1 << id;
    }

    /// Completes a catch-up read. Some of the entries may have been purged since it was requested.
    pub(super) fn finish_reading(&mut self, id: u64, defers_effects: bool) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_alive()) else { return };
        let Some(read) = self.envs[id as usize].to_read.pop_front() else { return };
        let entries = node.disk.read(read.range, read.bytes_max);
        self.step(id, Input::LogRead { read: read.id, entries }, defers_effects);
    }

    // ---- state machine and snapshots

    pub(super) fn work(&mut self, id: u64, entries: u64, defers_effects: bool) {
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
        // Check the state first, so that a client hears "applied" only for a command that the oracle has verified.
        self.oracle.saw_state(&self.nodes[&id]);
        self.clients.on_applied(id, &applied, &mut self.coverage);
        self.step(id, Input::Applied { last }, defers_effects);
    }

    pub(super) fn finish_installing(&mut self, id: u64, succeeds: bool, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let Some(Installation { id: snapshot, request, announced }) = node.installing.take() else { return };
        if succeeds {
            let image = node.arrivals[&request].image.clone();
            assert_eq!(image.meta(), announced.meta, "the received snapshot differs from the announced one");
            let applied = node.machine.applied.last_applied;
            let last = announced.meta.last;
            assert!(applied.index <= last.index, "node {id} would regress from {applied} to {last}");
            node.machine = image.clone();
            node.replace_snapshot(image);
            self.oracle.state_replaced(id);
            self.clients.on_installed(id, last.index, &mut self.coverage);
        } else {
            self.coverage.add(Count::SnapshotsBroken);
        }
        self.step(id, Input::SnapshotInstalled { id: snapshot, installed: succeeds }, defers_effects);
    }

    /// Cancels the transfer of a snapshot, and its installation if that has not started.
    pub(super) fn discard(&mut self, id: u64, snapshot: SnapshotId) {
        self.coverage.add(Count::SnapshotsDiscarded);
        let is_discarded = |what: &What| matches!(what, What::Snapshot { id, .. } if *id == snapshot);
        for (to, envelope) in self.messages.take_snapshots(id, is_discarded) {
            self.report_loss(id, to, envelope);
        }
        let env = &mut self.envs[id as usize];
        let node = self.nodes.get_mut(&id).expect("the node is running");
        let before = (env.to_send.len(), node.to_do.len());
        env.to_send.retain(|(sent, ..)| *sent != snapshot);
        node.to_do.retain(|work| !matches!(work, Work::Install(installation) if installation.id == snapshot));
        if env.to_send.len() < before.0 {
            self.step(id, Input::SnapshotSent { id: snapshot, response: None }, true);
        }
        if self.nodes[&id].to_do.len() < before.1 {
            self.step(id, Input::SnapshotInstalled { id: snapshot, installed: false }, true);
        }
    }

    // ---- network

    pub(super) fn lose(&mut self, target: MessageRef) {
        if let Some(envelope) = self.messages.take(target) {
            self.coverage.add(Count::LettersLost);
            self.trace_message(target, &envelope, false);
            self.report_loss(target.from, target.to, envelope);
        }
    }

    pub(super) fn deliver(&mut self, target: MessageRef, keep: bool, defers_effects: bool) {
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
            What::Message(Message { body: Body::Rest(Rest::Beat { process }), .. }) => {
                let now = self.clock_of(to);
                let host = self.nodes.get_mut(&to).and_then(|node| node.host.as_mut());
                let inputs = host.map_or_else(Vec::new, |host| host.hear(now, from, process));
                inputs.into_iter().for_each(|input| self.step(to, input, false));
            }
            What::Message(message) => self.step(to, Input::Receive { from, message }, defers_effects),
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
    env: &mut super::world::NodeEnv,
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
