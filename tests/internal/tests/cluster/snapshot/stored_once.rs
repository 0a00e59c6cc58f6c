//! A state machine that makes its own state durable gets snapshots only on demand. Commands and snapshots
//! only declare their sizes, so the tests use the default settings.

mod availability;
mod catch_up;
mod small_disks;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, FreeSpace, HealthFault, Index, Raft, RaftStateMachine,
    Sessions, Snapshot, SnapshotMeta, SnapshotPolicy, TokioRuntime, Tuning, snapshot_stream,
};
use openconsensus_memstore::MemLog;
use openconsensus_tests::{FaultyLog, MemNetwork, StoreFaults};

use super::triggers::{MB, Sizes};
use crate::run_for_ms;

/// Longer than an unused snapshot stays.
const EXPIRY_MS: u64 = 6000;

#[derive(Default)]
struct Disk {
    applied: AppliedState<Sizes>,
    /// What survives a restart. Neither `apply` nor an install changes it.
    durable: AppliedState<Sizes>,
    snapshot: Option<SnapshotMeta<Sizes>>,
    builds: u64,
    build_ms: u64,
    fails_builds: bool,
    /// Whether `apply` waits for a build.
    blocks: bool,
    building: u64,
    corrupts_builds: bool,
    declines_flushes: bool,
    /// The error of the next flush.
    flush_error: Option<io::ErrorKind>,
    /// No flush completes while this is set.
    holds_flushes: bool,
    flushes: u64,
    fails_installs: bool,
    /// How long an install takes after it has read the snapshot.
    install_ms: u64,
    /// If set, the state is not stored once, and has snapshots that declare this size.
    file_bytes: Option<u64>,
}

#[derive(Clone, Default)]
struct State(Arc<Mutex<Disk>>);

impl State {
    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap()
    }

    fn is_blocked(&self) -> bool {
        let disk = self.lock();
        disk.blocks && 0 < disk.building
    }
}

fn full_if(is_full: bool) -> io::Result<()> {
    if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
}

impl RaftStateMachine<Sizes> for State {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Sizes>> {
        let mut disk = self.lock();
        let file = disk.file_bytes.and(disk.snapshot.as_ref());
        disk.applied = file.map_or_else(|| disk.durable.clone(), SnapshotMeta::applied_state);
        Ok(disk.applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Sizes>) -> io::Result<Vec<()>> {
        while self.is_blocked() {
            run_for_ms(50).await;
        }
        self.lock().applied = batch.applied_state().clone();
        Ok(vec![(); batch.commands_len()])
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let (state, mut disk) = (self.clone(), self.lock());
        if disk.file_bytes.is_some() {
            return None;
        }
        let applied = disk.applied.clone();
        let error = disk.flush_error.take().or(disk.declines_flushes.then_some(io::ErrorKind::WouldBlock));
        disk.flushes += 1;
        Some(Box::pin(async move {
            while state.lock().holds_flushes {
                run_for_ms(50).await;
            }
            if let Some(kind) = error {
                return Err(kind.into());
            }
            state.lock().durable = applied;
            Ok(())
        }))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.lock().snapshot = None;
        Ok(())
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Sizes>>> {
        let (state, mut disk) = (self.clone(), self.lock());
        let meta = SnapshotMeta::of(&disk.applied, disk.file_bytes.or(Some(SNAPSHOT.len() as u64)));
        let time = disk.build_ms;
        disk.builds += 1;
        disk.building += 1;
        Box::pin(async move {
            run_for_ms(time).await;
            state.lock().building -= 1;
            full_if(state.lock().fails_builds)?;
            state.lock().snapshot = Some(meta.clone());
            Ok(meta)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Sizes>>> {
        let lost = usize::from(self.lock().corrupts_builds);
        let data = snapshot_stream(stream::iter([Ok(SNAPSHOT[lost..].into())]));
        Ok(self.lock().snapshot.clone().map(|meta| Snapshot { meta, data }))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<Sizes>) -> io::Result<()> {
        full_if(self.lock().fails_installs)?;
        data.try_collect::<Vec<_>>().await?;
        let time = self.lock().install_ms;
        if 0 < time {
            run_for_ms(time).await;
        }
        let mut disk = self.lock();
        (disk.applied, disk.snapshot) = (meta.applied_state(), Some(meta));
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Sizes>>> {
        Ok(None)
    }
}

static SNAPSHOT: &[u8] = &[0; 100_000];

struct Node {
    raft: Raft<Sizes>,
    log: MemLog<Sizes>,
    log_faults: StoreFaults,
    state: State,
}

/// Three voters, of which node 1 leads at first.
struct Nodes {
    network: MemNetwork<Sizes>,
    config: Config,
    free_space: Option<FreeSpace>,
    nodes: Vec<Node>,
}

impl Nodes {
    async fn new(config: Config) -> Self {
        Self::of_kind(config, None).await
    }

    async fn of_kind(config: Config, file_bytes: Option<u64>) -> Self {
        Self::with_free_space(config, file_bytes, Some(FreeSpace::new(4 << 30))).await
    }

    async fn with_free_space(config: Config, file_bytes: Option<u64>, free_space: Option<FreeSpace>) -> Self {
        let mut nodes = Self { network: MemNetwork::new(1), config, free_space, nodes: Vec::new() };
        for id in 1..=3 {
            let state = State::default();
            state.lock().file_bytes = file_bytes;
            let node = nodes.start(id, MemLog::new(), state).await;
            nodes.nodes.push(node);
        }
        nodes.raft(1).initialize((1..=3).map(|id| (id, ())).collect()).await.unwrap();
        run_for_ms(7 * nodes.config.election_timeout_ms).await;
        assert_eq!(nodes.raft(1).metrics().latest().leader, Some(1));
        nodes
    }

    /// Node 3 is stopped, and needs entries that the others have purged.
    async fn with_lagging_node(config: Config) -> Self {
        let nodes = Self::new(config).await;
        nodes.stop(3).await;
        run_for_ms(10 * nodes.config.election_timeout_ms).await;
        nodes.write(300, MB).await;
        // The leader retains nothing for a member that needs a snapshot anyway.
        nodes.raft(1).purge_log(100).await.unwrap();
        run_for_ms(100).await;
        assert!(100 < nodes.purged(1) && nodes.disk(1).builds == 0);
        nodes
    }

    async fn start(&self, id: u64, log: MemLog<Sizes>, state: State) -> Node {
        let log_faults = StoreFaults::new();
        let network = self.network.node(id);
        let gauged = match self.free_space.clone() {
            Some(free) => FaultyLog::gauged(log.clone(), free),
            None => FaultyLog::new(log.clone(), StoreFaults::new()),
        };
        let faulty = FaultyLog::new(gauged, log_faults.clone());
        let raft = Raft::start(id, self.config.clone(), TokioRuntime, network, faulty, state.clone());
        let raft = raft.await.unwrap();
        self.network.connect(raft.clone());
        Node { raft, log, log_faults, state }
    }

    async fn stop(&self, id: u64) {
        self.raft(id).shutdown().await;
        self.network.disconnect(id);
    }

    async fn restart(&mut self, id: u64) {
        self.stop(id).await;
        let Node { log, state, .. } = self.node(id);
        self.nodes[id as usize - 1] = self.start(id, log.clone(), state.clone()).await;
    }

    fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn raft(&self, id: u64) -> &Raft<Sizes> {
        &self.node(id).raft
    }

    fn disk(&self, id: u64) -> MutexGuard<'_, Disk> {
        self.node(id).state.lock()
    }

    fn purged(&self, id: u64) -> Index {
        self.raft(id).metrics().latest().purged.index
    }

    fn has_snapshot(&self, id: u64) -> bool {
        self.disk(id).snapshot.is_some()
    }

    fn has_caught_up(&self, id: u64) -> bool {
        self.disk(id).applied == self.disk(1).applied
    }

    fn fault(&self, id: u64) -> Option<HealthFault> {
        self.raft(id).metrics().health().own().fault
    }

    async fn write(&self, count: usize, bytes: u64) {
        for _ in 0..count {
            self.raft(1).write(bytes).await.unwrap();
        }
        run_for_ms(1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn log_is_purged_only_up_to_the_durable_state() {
    let mut nodes = Nodes::new(Config::default()).await;
    nodes.disk(2).declines_flushes = true;
    nodes.write(300, MB).await;
    assert_eq!((nodes.purged(2), nodes.fault(2)), (0, Some(HealthFault::SnapshotFailing)));
    nodes.disk(2).declines_flushes = false;
    run_for_ms(EXPIRY_MS).await;
    for id in [2, 3] {
        assert!((100..=nodes.disk(id).durable.last_applied.index).contains(&nodes.purged(id)));
        assert_eq!(nodes.fault(id), None);
        nodes.restart(id).await;
        run_for_ms(1000).await;
        assert!(nodes.has_caught_up(id));
    }
    assert_eq!([1, 2, 3].map(|id| nodes.disk(id).builds), [0; 3]);
}

/// After a failed fsync, the next one succeeds without the lost pages. An fsync can also fail for lack of
/// space.
#[tokio::test(start_paused = true)]
async fn failed_flush_stops_the_node_before_any_purge() {
    for kind in [io::ErrorKind::Other, io::ErrorKind::StorageFull] {
        let nodes = Nodes::new(Config::default()).await;
        nodes.disk(2).flush_error = Some(kind);
        nodes.write(300, MB).await;
        run_for_ms(EXPIRY_MS).await;
        assert_eq!(nodes.purged(2), 0);
        let fatal = nodes.raft(2).metrics().latest().fatal.clone().unwrap().to_string();
        assert!(fatal.contains("make_durable"), "{fatal}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_flush_at_the_start_is_not_overlooked() {
    for (kind, starts) in [(io::ErrorKind::Other, false), (io::ErrorKind::WouldBlock, true)] {
        let (network, state) = (MemNetwork::new(1).node(1), State::default());
        state.lock().flush_error = Some(kind);
        let log = FaultyLog::new(MemLog::new(), StoreFaults::new());
        assert_eq!(
            Raft::start(1, Config::default(), TokioRuntime, network, log, state).await.is_ok(),
            starts
        );
    }
}

/// Node 2 has restarted, and its first flush is paused. That then ends with `error`.
async fn with_held_first_flush(error: Option<io::ErrorKind>) -> Nodes {
    let mut nodes = Nodes::new(Config::default()).await;
    nodes.disk(2).holds_flushes = true;
    nodes.disk(2).flush_error = error;
    tokio::time::timeout(Duration::from_secs(1), nodes.restart(2)).await.expect("a start awaits no flush");
    run_for_ms(1000).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn first_flush_delays_only_later_flushes_and_purges() {
    for error in [None, Some(io::ErrorKind::WouldBlock), Some(io::ErrorKind::Other)] {
        let nodes = with_held_first_flush(error).await;
        let flushes = nodes.disk(2).flushes;
        nodes.write(300, MB).await;
        assert!(nodes.has_caught_up(2));
        assert_eq!((nodes.purged(2), nodes.disk(2).flushes), (0, flushes));
        nodes.disk(2).holds_flushes = false;
        run_for_ms(EXPIRY_MS).await;
        if error == Some(io::ErrorKind::Other) {
            assert!(nodes.raft(2).metrics().latest().fatal.is_some());
            assert_eq!((nodes.purged(2), nodes.disk(2).flushes), (0, flushes));
        } else {
            assert!((100..=nodes.disk(2).durable.last_applied.index).contains(&nodes.purged(2)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn late_failure_of_the_first_flush_stops_an_idle_node() {
    let nodes = with_held_first_flush(Some(io::ErrorKind::Other)).await;
    nodes.disk(2).holds_flushes = false;
    run_for_ms(1000).await;
    let fatal = nodes.raft(2).metrics().latest().fatal.clone().unwrap().to_string();
    assert!(fatal.contains("make_durable"), "{fatal}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_and_shutdown_do_not_await_the_first_flush() {
    let nodes = with_held_first_flush(None).await;
    let calls = async {
        nodes.raft(2).snapshot().await.unwrap();
        nodes.stop(2).await;
    };
    tokio::time::timeout(Duration::from_secs(1), calls).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn import_awaits_no_flush_that_its_snapshot_does_not_need() {
    let state = State::default();
    state.lock().holds_flushes = true;
    let import = openconsensus::import_cluster(1, (), TokioRuntime, MemLog::new(), state);
    tokio::time::timeout(Duration::from_secs(1), import).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn snapshot_for_a_peer_is_removed_on_both_sides() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.restart(3).await;
    run_for_ms(1000).await;
    assert!(nodes.has_caught_up(3) && nodes.has_snapshot(1) && nodes.has_snapshot(3));
    run_for_ms(EXPIRY_MS).await;
    assert_eq!(([1, 3].map(|id| nodes.has_snapshot(id)), nodes.disk(1).builds), ([false; 2], 1));
    // Only the flush before the removal has made the installed state durable.
    nodes.restart(3).await;
    assert!(nodes.has_caught_up(3));
}

/// Members are often added or replaced one after another, and each transfer may outlast the expiry.
#[tokio::test(start_paused = true)]
async fn snapshot_stays_for_the_next_peer_after_a_long_transfer() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(3).install_ms = 2 * EXPIRY_MS;
    nodes.restart(3).await;
    run_for_ms(2 * EXPIRY_MS + 2000).await;
    assert!(nodes.has_caught_up(3) && nodes.has_snapshot(1));
    run_for_ms(EXPIRY_MS).await;
    assert!(!nodes.has_snapshot(1));
}

/// Without the snapshot, a state that is ahead of its log means that the log has lost entries.
#[tokio::test(start_paused = true)]
async fn installed_snapshot_stays_until_the_log_is_purged_up_to_it() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(1).build_ms = 2000;
    nodes.restart(3).await;
    run_for_ms(1000).await;
    nodes.node(3).log_faults.stall();
    run_for_ms(2 * EXPIRY_MS).await;
    assert!(nodes.has_caught_up(3) && nodes.has_snapshot(3));
    nodes.node(3).log_faults.release();
    run_for_ms(1000).await;
    assert!(!nodes.has_snapshot(3));
}

#[tokio::test(start_paused = true)]
async fn peer_that_rejects_the_snapshot_causes_no_further_builds() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(3).fails_installs = true;
    nodes.restart(3).await;
    for _ in 0..30 {
        nodes.write(20, MB).await;
    }
    assert!(5 < nodes.raft(1).metrics().latest().counters.snapshots_unsent);
    nodes.disk(3).fails_installs = false;
    run_for_ms(EXPIRY_MS).await;
    assert_eq!((nodes.has_caught_up(3), nodes.disk(1).builds), (true, 1));
}

#[tokio::test(start_paused = true)]
async fn leader_stays_during_a_long_build_that_the_quorum_needs() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(1).build_ms = 100_000;
    nodes.restart(3).await;
    run_for_ms(1000).await;
    nodes.stop(2).await;
    let term = nodes.raft(1).metrics().latest().term;
    nodes.raft(1).write(MB).await.unwrap_err();
    run_for_ms(100_000).await;
    nodes.raft(1).write(MB).await.unwrap();
    assert_eq!((nodes.raft(1).metrics().latest().term, nodes.disk(1).builds), (term, 1));
}

#[tokio::test(start_paused = true)]
async fn failing_builds_are_reported_and_delay_no_flush() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(1).fails_builds = true;
    // Otherwise node 2 would take over.
    nodes.raft(2).set_disk_full(true).unwrap();
    nodes.restart(3).await;
    run_for_ms(100_000).await;
    assert_eq!(nodes.fault(1), Some(HealthFault::SnapshotFailing));
    assert!(nodes.disk(1).builds < 10, "the builds back off");
    let before = nodes.disk(1).durable.last_applied;
    nodes.write(300, MB).await;
    assert!(before < nodes.disk(1).durable.last_applied);
    nodes.disk(1).fails_builds = false;
    run_for_ms(70_000).await;
    assert_eq!((nodes.has_caught_up(3), nodes.fault(1)), (true, None));
}

/// A proportional policy would not purge either, because it would wait with the next snapshot.
#[tokio::test(start_paused = true)]
async fn log_for_a_peer_is_held_while_it_is_smaller_than_the_snapshot() {
    let tuning = Tuning { log_hold_entries_max: 20, ..Tuning::default() };
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(50),
        log_keep_entries: 10,
        tuning,
        ..Config::default()
    };
    let mut nodes = Nodes::with_lagging_node(config).await;
    nodes.disk(3).fails_installs = true;
    nodes.restart(3).await;
    run_for_ms(1000).await;
    nodes.write(500, 100).await;
    nodes.disk(3).fails_installs = false;
    run_for_ms(EXPIRY_MS).await;
    assert_eq!((nodes.has_caught_up(3), nodes.disk(1).builds), (true, 1));
}

#[tokio::test(start_paused = true)]
async fn snapshot_for_a_backup_is_removed() {
    let nodes = Nodes::new(Config::default()).await;
    for _ in 0..2 {
        let index = nodes.raft(1).read().await.unwrap();
        assert_eq!(nodes.raft(1).open_snapshot(index).await.unwrap().meta.last.index, index);
        run_for_ms(EXPIRY_MS).await;
        assert!(!nodes.has_snapshot(1));
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_snapshot_stays_until_a_restart_and_a_purge_beyond_it() {
    let mut nodes = Nodes::new(Config::default()).await;
    let meta = nodes.raft(2).snapshot().await.unwrap();
    nodes.write(300, MB).await;
    run_for_ms(EXPIRY_MS).await;
    assert!(meta.last.index < nodes.purged(2) && nodes.disk(2).snapshot == Some(meta));

    nodes.raft(2).snapshot().await.unwrap();
    nodes.restart(2).await;
    run_for_ms(EXPIRY_MS).await;
    assert!(nodes.has_snapshot(2));
    nodes.write(300, MB).await;
    assert!(!nodes.has_snapshot(2));
}

#[tokio::test(start_paused = true)]
async fn failed_explicit_snapshot_keeps_no_later_one() {
    let nodes = Nodes::new(Config::default()).await;
    nodes.disk(1).fails_builds = true;
    nodes.raft(1).snapshot().await.unwrap_err();
    nodes.disk(1).fails_builds = false;
    nodes.raft(1).open_snapshot(0).await.unwrap();
    run_for_ms(EXPIRY_MS).await;
    assert!(!nodes.has_snapshot(1));
}

#[tokio::test(start_paused = true)]
async fn removal_waits_for_one_flush_and_needs_no_later_one() {
    let nodes = Nodes::new(Config::default()).await;
    nodes.disk(1).declines_flushes = true;
    nodes.raft(1).open_snapshot(0).await.unwrap();
    nodes.raft(2).open_snapshot(0).await.unwrap();
    run_for_ms(1000).await;
    nodes.disk(2).declines_flushes = true;
    run_for_ms(EXPIRY_MS).await;
    assert_eq!([1, 2].map(|id| nodes.has_snapshot(id)), [true, false]);
}

/// It may take the space that its successor needs. With this timeout, the builds are retried before it
/// expires.
#[tokio::test(start_paused = true)]
async fn failing_builds_do_not_keep_an_outdated_snapshot() {
    let mut nodes = Nodes::with_lagging_node(Config { election_timeout_ms: 3000, ..Config::default() }).await;
    nodes.raft(1).open_snapshot(0).await.unwrap();
    nodes.write(600, MB).await;
    nodes.disk(1).fails_builds = true;
    // Otherwise node 2 would take over.
    nodes.raft(2).set_disk_full(true).unwrap();
    nodes.restart(3).await;
    run_for_ms(300_000).await;
    assert!(2 < nodes.disk(1).builds && !nodes.has_snapshot(1));
}

#[tokio::test(start_paused = true)]
async fn second_backup_replaces_a_snapshot_that_was_deleted() {
    let nodes = Nodes::new(Config::default()).await;
    nodes.raft(1).snapshot().await.unwrap();
    nodes.disk(1).snapshot = None;
    nodes.raft(1).open_snapshot(0).await.unwrap_err();
    nodes.raft(1).open_snapshot(0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_another_cluster_is_neither_installed_nor_sent() {
    for writes in [5, 10, 20] {
        let (ours, theirs) = (Nodes::new(Config::default()).await, Nodes::new(Config::default()).await);
        ours.write(10, 100).await;
        theirs.write(writes, 100).await;
        ours.stop(3).await;
        let applied = ours.disk(3).applied.clone();
        ours.disk(3).durable = applied.clone();
        ours.disk(3).snapshot = Some(theirs.raft(1).snapshot().await.unwrap());
        let Node { log, state, .. } = ours.node(3);
        let (network, log) = (ours.network.node(3), FaultyLog::new(log.clone(), StoreFaults::new()));
        let error =
            Raft::start(3, Config::default(), TokioRuntime, network, log, state.clone()).await.unwrap_err();
        assert!(error.to_string().contains("the current snapshot belongs to cluster"), "{error}");
        assert_eq!(ours.disk(3).applied, applied);
    }
}

#[tokio::test(start_paused = true)]
async fn later_membership_in_the_log_exposes_a_snapshot_of_another_cluster() {
    for has_state in [true, false] {
        let (ours, theirs) = (Nodes::new(Config::default()).await, Nodes::new(Config::default()).await);
        theirs.write(5, 100).await;
        ours.write(10, 100).await;
        let zones = openconsensus::MembershipChange::SetZones([(3, "c".to_owned())].into());
        ours.raft(1).change_membership(zones, None).await.unwrap();
        ours.write(10, 100).await;
        ours.stop(3).await;
        let applied = if has_state { ours.disk(3).applied.clone() } else { Default::default() };
        ours.disk(3).applied = applied.clone();
        ours.disk(3).durable = applied;
        ours.disk(3).snapshot = Some(theirs.raft(1).snapshot().await.unwrap());
        let Node { log, state, .. } = ours.node(3);
        let (network, log) = (ours.network.node(3), FaultyLog::new(log.clone(), StoreFaults::new()));
        let error =
            Raft::start(3, Config::default(), TokioRuntime, network, log, state.clone()).await.unwrap_err();
        assert!(error.to_string().contains("but the log to cluster"), "{error}");
    }
}
