//! A synchronous driver: executes effects immediately, or when the test completes them.

use openconsensus::AnyError;
use openconsensus::engine::{
    Apply, Effects, Input, Reply, RequestId, SnapshotEffect, SnapshotId, ValidConfig,
};
use openconsensus::wire::Body;

use super::network::{Letter, What};
use super::node::{Installation, Work};
use super::{Cluster, Host, Test};

impl Cluster {
    /// Steps one input and executes its effects. Messages stay in flight.
    pub fn step(&mut self, id: u64, input: Input<Test>) {
        self.step_all(id, [input]);
    }

    /// Steps several inputs before executing their effects, as a busy driver does.
    pub fn step_all(&mut self, id: u64, inputs: impl IntoIterator<Item = Input<Test>>) {
        let now = self.now;
        let node = self.node_mut(id);
        if !node.is_alive() {
            return;
        }
        node.requested_zones.retain(|request, _| !node.replies.contains_key(request));
        for input in inputs {
            node.step(now, input);
        }
        self.execute_effects(id);
        self.oracle.check(&self.nodes);
    }

    pub(super) fn execute_effects(&mut self, id: u64) {
        let now = self.now;
        loop {
            let node = self.nodes.get_mut(&id).expect("the node was stepped");
            let Some(engine) = &mut node.engine else { return };
            let effects: Effects<Test> = super::collect(engine, now);
            let Effects { write, messages, replies, reads, apply, snapshots, leadership, state_changed: _ } =
                effects;
            self.oracle.saw_leadership(id, engine, &leadership);
            if let Some(write) = write {
                node.view.carry_out(&write);
                self.oracle.saw_write(node, &write);
                node.writes.push_back(write);
            }
            for (to, message) in messages {
                self.oracle.saw_message(&self.nodes, id, to, &message);
                if let Body::VoteRequest { campaign, .. } = message.body {
                    self.campaigns.insert(id, campaign);
                }
                if self.sends_advisories || !super::is_advisory(&message.body) {
                    self.in_flight.push_back(Letter { from: id, to, what: What::Message(message) });
                }
            }
            for (request, reply) in replies {
                self.take_reply(id, request, reply);
            }
            let mut has_new_inputs = !reads.is_empty();
            for read in reads {
                let node = self.node_mut(id);
                let entries = node.disk.read(read.range, read.bytes_max);
                let engine = node.engine.as_mut().expect("the node is running");
                engine.step(now, Input::LogRead { read: read.id, entries });
            }
            let node = self.node_mut(id);
            node.to_do.extend(apply.map(Work::Apply));
            has_new_inputs |= !snapshots.is_empty();
            for snapshot in snapshots {
                self.take_snapshot_effect(id, snapshot);
            }
            if !has_new_inputs && !self.work(id) {
                self.node_mut(id).tell_host(now);
                return;
            }
        }
    }

    fn take_reply(&mut self, id: u64, request: RequestId, reply: Reply<Test>) {
        if let Reply::ReadReady { index } = &reply {
            let floor = self.reads[&request];
            assert!(
                floor <= *index,
                "a read at {index} on node {id}, but {floor} was committed when it was asked for"
            );
        }
        let node = self.node_mut(id);
        node.durable().check_reply(&reply).unwrap_or_else(|violation| panic!("{violation}"));
        if let (Reply::InstallFinished(response), Some(arrival)) = (&reply, node.arrivals.remove(&request)) {
            let what = What::SnapshotAnswer { id: arrival.id, response: Some(*response) };
            self.in_flight.push_back(Letter { from: id, to: arrival.from, what });
            return;
        }
        let twice = node.replies.insert(request, reply);
        assert!(twice.is_none(), "request {request:?} got a second reply after {twice:?}");
    }

    fn take_snapshot_effect(&mut self, id: u64, effect: SnapshotEffect<Test>) {
        let node = self.node_mut(id);
        match effect {
            SnapshotEffect::Build { id: snapshot } => node.to_do.push_back(Work::Build(snapshot)),
            SnapshotEffect::Send { id: snapshot, .. } if node.is_snapshot_damaged => {
                let last = node.snapshot.as_ref().map(|image| image.applied.last_applied);
                let now = self.now;
                let engine = self.node_mut(id).engine.as_mut().expect("the node is running");
                engine.step(now, Input::SnapshotUnreadable { id: snapshot, last });
            }
            SnapshotEffect::Send { id: snapshot, peer, term, recipient } => {
                let image = node.snapshot_for(recipient);
                let request = openconsensus::InstallSnapshot {
                    recipient,
                    term,
                    leader: id,
                    meta: image.meta(),
                    part: Default::default(),
                };
                let what = What::Snapshot { id: snapshot, request, image };
                self.in_flight.push_back(Letter { from: id, to: peer, what });
            }
            SnapshotEffect::Install { id, request, snapshot: announced } => {
                node.to_do.push_back(Work::Install(Installation { id, request, announced }));
            }
            SnapshotEffect::Discard { id: snapshot } => self.discard(id, snapshot),
        }
    }

    /// Cancels the transfer of a snapshot, and its installation if that has not started.
    fn discard(&mut self, id: u64, snapshot: SnapshotId) {
        let now = self.now;
        let is_sent = |envelope: &Letter| match &envelope.what {
            What::Snapshot { id: sent, .. } => envelope.from == id && *sent == snapshot,
            What::Message(_) | What::SnapshotAnswer { .. } => false,
        };
        self.in_flight.retain(|envelope| !is_sent(envelope));
        let node = self.node_mut(id);
        let waiting = node.to_do.len();
        node.to_do.retain(|work| !matches!(work, Work::Install(installation) if installation.id == snapshot));
        if node.to_do.len() < waiting {
            let engine = node.engine.as_mut().expect("the node is running");
            engine.step(now, Input::SnapshotInstalled { id: snapshot, installed: false });
        }
    }

    /// Completes one job of the disk or the state machine, and notifies the engine. Returns `false` if none
    /// is ready.
    fn work(&mut self, id: u64) -> bool {
        let node = self.node_mut(id);
        if !node.is_disk_slow && !node.writes.is_empty() {
            self.finish_write(id);
            return true;
        }
        if !node.is_building_slow && !node.to_build.is_empty() {
            self.finish_building(id);
            return true;
        }
        if node.installing.is_some() {
            let may_finish = !node.is_installing_slow;
            if may_finish {
                self.finish_installing(id);
            }
            return may_finish;
        }
        if node.is_machine_slow {
            return false;
        }
        match node.to_do.pop_front() {
            None => return false,
            Some(Work::Apply(apply)) => self.finish_apply(id, apply),
            Some(Work::Build(snapshot)) => node.to_build.push_back((snapshot, node.machine.clone())),
            Some(Work::Install(installation)) => node.installing = Some(installation),
        }
        true
    }

    fn finish_write(&mut self, id: u64) {
        let now = self.now;
        let node = self.node_mut(id);
        let write = node.writes.pop_front().expect("a write is in flight");
        node.disk.carry_out(&write);
        let engine = node.engine.as_mut().expect("the node is running");
        engine.step(now, Input::Persisted { write: write.id });
    }

    fn finish_apply(&mut self, id: u64, apply: Apply<Test>) {
        let now = self.now;
        let node = self.node_mut(id);
        let last = node.apply(apply);
        let engine = node.engine.as_mut().expect("the node is running");
        engine.step(now, Input::Applied { last });
    }

    fn finish_building(&mut self, id: u64) {
        let now = self.now;
        let node = self.node_mut(id);
        let (snapshot, image) = node.to_build.pop_front().expect("a snapshot is to be built");
        let meta = image.meta();
        // A newer snapshot may have been installed meanwhile.
        if node.snapshot_index() <= meta.last.index {
            node.replace_snapshot(image);
        }
        let engine = node.engine.as_mut().expect("the node is running");
        engine.step(now, Input::SnapshotBuilt { id: snapshot, meta });
    }

    fn finish_installing(&mut self, id: u64) {
        let now = self.now;
        let node = self.node_mut(id);
        let Installation { id: snapshot, request, announced } =
            node.installing.take().expect("a snapshot is being installed");
        let image = node.arrivals[&request].image.clone();
        assert_eq!(image.meta(), announced.meta);
        let applied = node.machine.applied.last_applied;
        assert!(applied.index <= announced.meta.last.index, "node {id} would regress from {applied}");
        node.machine = image.clone();
        node.replace_snapshot(image);
        self.oracle.state_replaced(id);
        let node = self.node_mut(id);
        let engine = node.engine.as_mut().expect("the node is running");
        engine.step(now, Input::SnapshotInstalled { id: snapshot, installed: true });
    }

    /// Completes the oldest write of a slow disk.
    pub fn complete_write(&mut self, id: u64) {
        self.finish_write(id);
        self.execute_effects(id);
        self.oracle.check(&self.nodes);
    }

    /// Completes all writes of a slow disk, and notifies the engine of the last one only. Returns their
    /// number.
    pub fn complete_all_writes_at_once(&mut self, id: u64) -> usize {
        let node = self.node_mut(id);
        let writes: Vec<_> = node.writes.drain(..).collect();
        for write in &writes {
            node.disk.carry_out(write);
        }
        let last = writes.last().expect("a write is in flight").id;
        self.step(id, Input::Persisted { write: last });
        writes.len()
    }

    /// Whether the node has pending writes.
    pub fn has_writes(&self, id: u64) -> bool {
        !self.node(id).writes.is_empty()
    }

    /// Makes the disk slow: writes stay pending until [`complete_write`](Self::complete_write).
    pub fn slow_disk(&mut self, id: u64) {
        self.node_mut(id).is_disk_slow = true;
    }

    /// Completes all pending work, and makes every component of the node fast again.
    pub fn speed_up(&mut self, id: u64) {
        let node = self.node_mut(id);
        node.is_disk_slow = false;
        node.is_machine_slow = false;
        node.is_building_slow = false;
        node.is_installing_slow = false;
        if node.is_alive() {
            self.work(id);
            self.execute_effects(id);
            self.oracle.check(&self.nodes);
        }
    }

    /// Fails the current snapshot installation, as an interrupted stream does.
    pub fn fail_installing(&mut self, id: u64) {
        let installation = self.node_mut(id).installing.take().expect("a snapshot is being installed");
        self.step(id, Input::SnapshotInstalled { id: installation.id, installed: false });
    }

    /// Fails the current snapshot build, as a full disk does.
    pub fn fail_building(&mut self, id: u64) {
        let (snapshot, _) = self.node_mut(id).to_build.pop_front().expect("a snapshot is being built");
        let error = AnyError::error("no space left on the device");
        self.step(id, Input::SnapshotBuildFailed { id: snapshot, error });
    }

    /// Crashes a node and its host. All volatile state is lost.
    pub fn crash(&mut self, id: u64) {
        // The senders of incoming snapshots see their connections close.
        for arrival in std::mem::take(&mut self.node_mut(id).arrivals).into_values() {
            let what = What::SnapshotAnswer { id: arrival.id, response: None };
            self.in_flight.push_back(Letter { from: id, to: arrival.from, what });
        }
        self.node_mut(id).crash();
        self.node_mut(id).host = None;
    }

    /// Like [`crash`](Self::crash), but the node's host keeps sending heartbeats.
    pub fn crash_alone(&mut self, id: u64) {
        let host = self.node(id).host.clone();
        self.crash(id);
        self.node_mut(id).host = host;
    }

    /// Starts a node from its disk.
    pub fn restart(&mut self, id: u64) {
        let config = self.config.clone();
        self.restart_with(id, &config);
    }

    /// As [`restart`](Self::restart), with a configuration of its own.
    pub fn restart_with(&mut self, id: u64, config: &ValidConfig) {
        let (now, may_quiesce) = (self.now, self.may_quiesce);
        let node = self.node_mut(id);
        if may_quiesce && node.host.is_none() {
            node.host = Some(Host::new(config, node.starts, now));
        }
        node.start(config, now).unwrap_or_else(|error| panic!("node {id} fails to start: {error}"));
        self.oracle.restarted(&self.nodes[&id]);
        self.oracle.saw_entries(&self.nodes[&id].view, 0);
        self.execute_effects(id);
        self.oracle.check(&self.nodes);
    }
}
