//! When a node builds a snapshot by itself. Commands and snapshots only declare their sizes, so the tests can
//! use the default settings.

use std::io;
use std::sync::{Arc, Mutex};

use futures::stream;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Entry, FreeSpace, Raft, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, SnapshotPolicy, TokioRuntime, TypeConfig, snapshot_stream,
};
use openconsensus_memstore::MemLog;
use openconsensus_tests::{FaultyLog, MemNetwork};

use crate::run_for_ms;

pub(super) const MB: u64 = 1_000_000;

/// A command is the size of its entry. Node 4 has a higher priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Sizes;

impl TypeConfig for Sizes {
    type Command = u64;
    type Response = ();
    type NodeId = u64;
    type Node = ();

    fn command_bytes(bytes: &u64) -> u64 {
        bytes - Entry::<Self>::OVERHEAD_BYTES
    }

    fn election_priority(id: u64, (): &()) -> u32 {
        (id == 4).into()
    }
}

#[derive(Default)]
struct Disk {
    applied: AppliedState<Sizes>,
    snapshot: Option<SnapshotMeta<Sizes>>,
    builds: u64,
}

/// A persistent state of a constant size.
#[derive(Clone)]
struct State {
    bytes: u64,
    disk: Arc<Mutex<Disk>>,
}

impl RaftStateMachine<Sizes> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Sizes>> {
        Ok(self.disk.lock().unwrap().applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Sizes>) -> io::Result<Vec<()>> {
        self.disk.lock().unwrap().applied = batch.applied_state().clone();
        Ok(vec![(); batch.commands_len()])
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Sizes>>> {
        let mut disk = self.disk.lock().unwrap();
        let meta = SnapshotMeta::of(&disk.applied, Some(self.bytes));
        disk.snapshot = Some(meta.clone());
        disk.builds += 1;
        Box::pin(std::future::ready(Ok(meta)))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Sizes>>> {
        let meta = self.disk.lock().unwrap().snapshot.clone();
        Ok(meta.map(|meta| Snapshot { meta, data: snapshot_stream(stream::empty()) }))
    }

    async fn install_snapshot(&mut self, _: Snapshot<Sizes>) -> io::Result<()> {
        Err(io::Error::other("a single node receives no snapshot"))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Sizes>>> {
        Ok(None)
    }
}

/// A single voter that has built one snapshot.
struct Node {
    raft: Raft<Sizes>,
    log: MemLog<Sizes>,
    free: FreeSpace,
    state: State,
}

impl Node {
    async fn new(config: Config, state_bytes: u64) -> Self {
        let state = State { bytes: state_bytes, disk: Arc::default() };
        let node = Self::start(config, MemLog::new(), state).await;
        node.raft.initialize([(1, ())].into()).await.unwrap();
        node.raft.snapshot().await.unwrap();
        node
    }

    async fn start(config: Config, log: MemLog<Sizes>, state: State) -> Self {
        Self::start_with(config, log, state, FreeSpace::new(u64::MAX)).await
    }

    async fn start_with(config: Config, log: MemLog<Sizes>, state: State, free: FreeSpace) -> Self {
        let network = MemNetwork::new(1).node(1);
        let gauged = FaultyLog::gauged(log.clone(), free.clone());
        let raft = Raft::start(1, config, TokioRuntime, network, gauged, state.clone()).await.unwrap();
        run_for_ms(1000).await;
        Self { raft, log, free, state }
    }

    /// Writes `count` entries of `bytes` each, and returns how many snapshots that has triggered.
    async fn builds_for(&self, count: usize, bytes: u64) -> u64 {
        let before = self.state.disk.lock().unwrap().builds;
        self.raft.write_many(vec![bytes; count]).await.unwrap();
        run_for_ms(10).await;
        self.state.disk.lock().unwrap().builds - before
    }
}

#[tokio::test(start_paused = true)]
async fn small_state_gets_a_snapshot_at_the_default_thresholds() {
    let node = Node::new(Config::default(), MB).await;
    assert_eq!(node.builds_for(89_000, 100).await, 0);
    assert_eq!(node.builds_for(12_000, 100).await, 1);
    assert_eq!(node.builds_for(230, MB).await, 0);
    assert_eq!(node.builds_for(40, MB).await, 1);
}

#[tokio::test(start_paused = true)]
async fn large_state_waits_for_a_log_of_its_size_also_after_a_restart() {
    let node = Node::new(Config::default(), 2000 * MB).await;
    assert_eq!(node.builds_for(110_000, 10_000).await, 0, "both thresholds are exceeded");
    node.raft.shutdown().await;
    let node = Node::start(Config::default(), node.log, node.state).await;
    assert_eq!(node.builds_for(500, MB).await, 0);
    assert_eq!(node.builds_for(500, MB).await, 1);
    assert_eq!(node.state.disk.lock().unwrap().builds, 2);
}

#[tokio::test(start_paused = true)]
async fn large_state_gets_its_snapshot_early_when_the_disk_fills() {
    let node = Node::new(Config::default(), 2000 * MB).await;
    assert_eq!(node.builds_for(1000, MB).await, 0);
    node.free.set(4000 * MB);
    // The first write makes the node look at its disk.
    assert_eq!(node.builds_for(1, MB).await + node.builds_for(1, MB).await, 1);
}

/// Writes 600 MB to a node whose log has `disk_mb` to itself. Returns the most MB in that log, and the number
/// of snapshots.
async fn peak_and_builds(config: Config, disk_mb: u64) -> (u64, u64) {
    let state = State { bytes: MB, disk: Arc::default() };
    let node = Node::start_with(config, MemLog::new(), state, FreeSpace::new(disk_mb * MB)).await;
    node.raft.initialize([(1, ())].into()).await.unwrap();
    let (mut peak, mut builds) = (0, 0);
    for _ in 0..600 {
        builds += node.builds_for(1, MB).await;
        let state = node.log.state();
        let used_mb = state.last.index - state.purged.index;
        node.free.set(disk_mb.saturating_sub(used_mb) * MB);
        peak = peak.max(used_mb);
    }
    (peak, builds)
}

#[tokio::test(start_paused = true)]
async fn log_takes_a_tenth_of_a_small_disk() {
    for disk_mb in [256, 450, 2000] {
        let (peak, builds) = peak_and_builds(Config::default(), disk_mb).await;
        assert!((disk_mb / 12..=disk_mb / 10 + 2).contains(&peak), "{peak} of {disk_mb} MB");
        assert!(builds <= 600 * 17 / disk_mb, "{builds} builds with {disk_mb} MB");
    }
    let (peak, builds) = peak_and_builds(Config::default(), 5000).await;
    assert!(370 < peak && builds == 2, "a larger disk has room for the settings: {peak} MB, {builds} builds");
}

#[tokio::test(start_paused = true)]
async fn small_disk_purges_no_log_that_is_retained_without_a_limit() {
    let mut config = Config { log_keep_entries: u64::MAX, ..Config::default() };
    (config.tuning.log_keep_bytes, config.tuning.log_hold_entries_max) = (u64::MAX, u64::MAX);
    assert!(600 <= peak_and_builds(config, 1000).await.0);
}

#[tokio::test(start_paused = true)]
async fn policy_changes_at_run_time() {
    let node = Node::new(Config::default(), 2000 * MB).await;
    assert_eq!(node.builds_for(270, MB).await, 0);
    node.raft.reconfigure(Config { snapshot_policy: SnapshotPolicy::Fixed, ..Config::default() }).unwrap();
    run_for_ms(10).await;
    assert_eq!(node.state.disk.lock().unwrap().builds, 2);
}

#[tokio::test(start_paused = true)]
async fn proportional_policy_holds_for_any_threshold() {
    let config = Config {
        snapshot_after_entries: Some(200),
        snapshot_after_bytes: Some(512 << 20),
        ..Config::default()
    };
    let large = Node::new(config.clone(), 2000 * MB).await;
    assert_eq!(large.builds_for(1500, MB).await, 0, "both thresholds are exceeded");
    assert_eq!(large.builds_for(600, MB).await, 1);
    let small = Node::new(config, MB).await;
    assert_eq!(small.builds_for(170, MB).await, 0);
    assert_eq!(small.builds_for(40, MB).await, 1);
}

#[tokio::test(start_paused = true)]
async fn fixed_policy_holds_for_the_default_thresholds() {
    let config = Config { snapshot_policy: SnapshotPolicy::Fixed, ..Config::default() };
    let node = Node::new(config, 2000 * MB).await;
    assert_eq!(node.builds_for(101_000, 100).await, 1);
    assert_eq!(node.builds_for(270, MB).await, 1);
}
