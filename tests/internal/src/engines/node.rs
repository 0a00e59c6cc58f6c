//! One node of the harness: an engine, what it has on its disk, and its state machine.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use openconsensus::engine::{
    Apply, Engine, Input, LogWrite, Recovered, Reply, RequestId, SnapshotId, ValidConfig,
};
use openconsensus::wire::Recipient;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Index, InstallSnapshot, LogId, MembershipChange, RaftMetrics,
    RoleName, SnapshotMeta, Term,
};

use super::{Disk, Durable, Host, Test};

/// The state of a state machine: the commands that it has applied, in order.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// The last applied entry and the membership at that point.
    pub applied: AppliedState<Test>,
    /// The commands, in order.
    pub commands: Vec<(LogId, u64)>,
}

impl Image {
    /// The metadata of a snapshot of this state.
    pub fn meta(&self) -> SnapshotMeta<Test> {
        SnapshotMeta::of(&self.applied, None)
    }
}

/// A snapshot that has arrived and is to be installed.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub from: u64,
    /// The sender's id for the transfer.
    pub id: SnapshotId,
    pub image: Image,
}

/// A snapshot that the state machine is to install.
#[derive(Clone, Debug)]
pub struct Installation {
    pub id: SnapshotId,
    pub request: RequestId,
    pub announced: InstallSnapshot<Test>,
}

/// Work of the state machine.
#[derive(Clone, Debug)]
pub enum Work {
    Apply(Apply<Test>),
    Build(SnapshotId),
    Install(Installation),
}

/// A node, alive or crashed.
#[derive(Debug)]
pub struct Node {
    pub id: u64,
    /// `None` after a crash.
    pub engine: Option<Engine<Test>>,
    /// What survives a crash.
    pub disk: Disk,
    /// The disk once all pending writes complete: the log as the engine sees it.
    pub view: Disk,
    /// The pending writes.
    pub writes: VecDeque<LogWrite<Test>>,
    /// Whether writes stay pending until the test completes them.
    pub is_disk_slow: bool,
    pub machine: Image,
    /// Whether the state machine is stalled.
    pub is_machine_slow: bool,
    /// The state machine's job queue.
    pub to_do: VecDeque<Work>,
    pub snapshot: Option<Image>,
    /// Whether the stored snapshot is corrupt. That is detected only when it is sent or the node starts.
    pub is_snapshot_damaged: bool,
    /// Whether every new snapshot gets corrupted.
    pub damages_snapshots: bool,
    /// Whether snapshot builds are stalled.
    pub is_building_slow: bool,
    /// The states being written as snapshots, concurrently with other work.
    pub to_build: VecDeque<(SnapshotId, Image)>,
    /// Whether snapshot installations are stalled.
    pub is_installing_slow: bool,
    /// The installation in progress, which blocks the state machine.
    pub installing: Option<Installation>,
    /// The data of received snapshots, by request id.
    pub arrivals: BTreeMap<RequestId, Arrival>,
    pub replies: BTreeMap<RequestId, Reply<Test>>,
    pub starts: u64,
    /// Whether the engine keeps its start wait. Otherwise a sole voter campaigns at once.
    pub has_start_wait: bool,
    /// The node's host, in clusters that can quiesce.
    pub host: Option<Host>,
    /// Whether it can quiesce without `host`, because the simulator runs another failure detector for it.
    pub is_monitored: bool,
    /// The numbers of zones that pending changes ask for.
    pub requested_zones: BTreeMap<RequestId, u32>,
}

/// Most tests begin with memberships that record no stores, and so with disks that have no id.
pub fn without_store_ids(config: &ValidConfig) -> ValidConfig {
    let mut config = openconsensus::Config::clone(config);
    config.unstable.allows_missing_store_id = true;
    config.validate().expect("it was valid")
}

impl Node {
    pub fn new(id: u64, disk: Disk) -> Self {
        Self {
            id,
            engine: None,
            view: disk.clone(),
            disk,
            writes: VecDeque::new(),
            is_disk_slow: false,
            machine: Image::default(),
            is_machine_slow: false,
            to_do: VecDeque::new(),
            snapshot: None,
            is_snapshot_damaged: false,
            damages_snapshots: false,
            is_building_slow: false,
            to_build: VecDeque::new(),
            is_installing_slow: false,
            installing: None,
            arrivals: BTreeMap::new(),
            replies: BTreeMap::new(),
            starts: 0,
            has_start_wait: false,
            host: None,
            is_monitored: false,
            requested_zones: BTreeMap::new(),
        }
    }

    /// A node that has never run, in a group that was split off with this state.
    pub fn split_off(id: u64, state: Image) -> Self {
        let mut disk = Disk::default();
        disk.purge(state.applied.last_applied);
        Self { snapshot: Some(state.clone()), machine: state, ..Self::new(id, disk) }
    }

    /// A stopped node with a copy of this node's durable state.
    #[must_use]
    pub fn copy_as(&self, id: u64) -> Self {
        Self {
            machine: self.machine.clone(),
            snapshot: self.snapshot.clone(),
            is_snapshot_damaged: self.is_snapshot_damaged,
            ..Self::new(id, self.disk.clone())
        }
    }

    /// Builds an engine from what is on the disk, as a driver does.
    pub fn start(&mut self, config: &ValidConfig, now: Instant) -> Result<(), String> {
        self.start_seeded(config, self.id * 1_000 + self.starts + 1, now)
    }

    /// Like [`start`](Self::start), with a seed for the engine.
    pub fn start_seeded(&mut self, config: &ValidConfig, seed: u64, now: Instant) -> Result<(), String> {
        assert!(self.engine.is_none(), "node {} runs already", self.id);
        self.starts += 1;
        let applied = self.machine.applied.clone();
        if !self.disk.covers(applied.last_applied) {
            // The node crashed after installing a snapshot, but before resetting its log.
            self.disk.purge(applied.last_applied);
        }
        self.view = self.disk.clone();
        // The state machine is persistent, so it still has what a corrupt snapshot covered.
        let intact = self.snapshot.as_ref().filter(|_| !self.is_snapshot_damaged);
        let snapshot = intact.map_or(LogId::ZERO, |image| image.applied.last_applied);
        let recovered = self.disk.recover(self.id, seed, applied, snapshot);
        let recovered = Recovered { is_on_host: self.host.is_some() || self.is_monitored, ..recovered };
        let engine = self.engine.insert(Engine::new(without_store_ids(config), recovered, now)?);
        if !self.has_start_wait {
            engine.set_start_wait(now, Duration::ZERO);
        }
        Ok(())
    }

    /// Steps the engine if it is running. A quiesced one first learns when its host last heard from the
    /// leader's.
    pub fn step(&mut self, now: Instant, input: Input<Test>) {
        let Some(engine) = &mut self.engine else { return };
        if let Some(news) = self.host.as_ref().and_then(|host| host.news(engine)) {
            engine.step(now, news);
        }
        if let Input::ChangeMembership {
            request,
            change: MembershipChange::SetCommitZones(zones @ 1..),
            ..
        } = &input
        {
            self.requested_zones.insert(*request, *zones);
        }
        // Other members leave no address, so that a missing address of a former member shows.
        if let Input::Receive { from, .. }
        | Input::InstallSnapshot { snapshot: InstallSnapshot { leader: from, .. }, .. } = input
            && (!engine.membership().is_member(from) || engine.leader() == Some(from))
        {
            engine.set_return_address(from, ());
        }
        engine.step(now, input);
    }

    /// Tells the host whether the node is quiesced. Returns whether it has just quiesced.
    pub fn tell_host(&mut self, now: Instant) -> bool {
        match (&mut self.host, &self.engine) {
            (Some(host), Some(engine)) => host.look(now, engine),
            _ => false,
        }
    }

    /// Loses everything that is not durable.
    pub fn crash(&mut self) {
        self.engine = None;
        self.writes.clear();
        self.to_do.clear();
        self.to_build.clear();
        self.installing = None;
        self.requested_zones.clear();
        self.view = self.disk.clone();
    }

    /// Resets the state machine to its snapshot, as a crash does to an in-memory one.
    pub fn lose_state(&mut self) {
        self.machine = self.snapshot.clone().unwrap_or_default();
    }

    /// Makes `image` the current snapshot.
    pub fn replace_snapshot(&mut self, image: Image) {
        self.snapshot = Some(image);
        self.is_snapshot_damaged = self.damages_snapshots;
    }

    /// The current snapshot as `recipient` gets it. A witness gets no state, and has none for a full node.
    pub fn snapshot_for(&self, recipient: Recipient) -> Box<Image> {
        let mut image = Box::new(self.snapshot.clone().expect("a snapshot is sent only where there is one"));
        if recipient.store.is_witness() {
            image.commands.clear();
        } else {
            assert!(!self.is_witness(), "witness {} sends its snapshot to a full node", self.id);
        }
        image
    }

    /// Whether the node is a witness, which applies no command.
    pub fn is_witness(&self) -> bool {
        self.disk.hard_state.store.is_witness()
    }

    /// The last index of the current snapshot, which is durable.
    pub fn snapshot_index(&self) -> Index {
        self.snapshot.as_ref().map_or(0, |image| image.applied.last_applied.index)
    }

    /// Whether an entry, or the effect of it, would survive a crash.
    pub fn has_durably(&self, id: LogId) -> bool {
        id.index <= self.snapshot_index() || self.disk.covers(id)
    }

    /// The input of the durability oracle.
    pub fn durable(&self) -> Durable<'_> {
        Durable { id: self.id, disk: &self.disk, view: &self.view, snapshot: self.snapshot_index() }
    }

    /// Whether the node is running and is the leader of `term`.
    pub fn leads_in(&self, term: Term) -> bool {
        let leads = |engine: &Engine<Test>| engine.role() == RoleName::Leader && engine.term() == term;
        self.engine.as_ref().is_some_and(leads)
    }

    pub fn is_alive(&self) -> bool {
        self.engine.is_some()
    }

    pub fn engine(&self) -> &Engine<Test> {
        self.engine.as_ref().unwrap_or_else(|| panic!("node {} has crashed", self.id))
    }

    pub fn metrics(&self, now: Instant) -> RaftMetrics<Test> {
        self.engine().metrics(now)
    }

    /// Applies entries, reading from the disk those that are no longer in memory.
    pub fn apply(&mut self, apply: Apply<Test>) -> LogId {
        let in_memory = apply.entries.range();
        let from_disk_to = if in_memory.is_empty() { apply.range.end } else { in_memory.start };
        let old = self.disk.read(apply.range.start..from_disk_to, u64::MAX);
        let entries = Entries::concat([old, apply.entries]);
        assert_eq!(entries.range(), apply.range, "what is applied is in memory or on the disk");
        for entry in entries.iter() {
            assert!(self.disk.covers(entry.log_id), "{} is applied before it is durable", entry.log_id);
        }
        let batch = ApplyBatch::new(&self.machine.applied, entries);
        if !self.is_witness() {
            self.machine.commands.extend(batch.commands().map(|(at, command)| (at.log_id, *command)));
        }
        self.machine.applied = batch.applied_state().clone();
        self.machine.applied.last_applied
    }
}
