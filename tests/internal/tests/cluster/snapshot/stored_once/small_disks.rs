//! The log that is retained for an absent member fits the free space, on a single node and on a host.

use std::io;
use std::sync::Arc;

use openconsensus::{Config, FreeSpace, GroupId, Groups, Host, Raft, SnapshotPolicy, TokioRuntime};
use openconsensus_memstore::MemLog;
use openconsensus_tests::{FaultyLog, MemNetwork};

use super::{MB, Sizes, State};
use crate::run_for_ms;

/// These count entries, each of 1 MB.
const KEPT: u64 = 4;
const FLUSH_INTERVAL: u64 = 10;
const GROUPS: u64 = 12;

fn config() -> Config {
    Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(FLUSH_INTERVAL),
        log_keep_entries: KEPT,
        ..Config::default()
    }
}

struct Stores(FreeSpace);

impl Groups<Sizes> for Stores {
    type Log = FaultyLog<MemLog<Sizes>>;
    type StateMachine = State;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _: GroupId, _: u64) -> io::Result<(Self::Log, State)> {
        Ok((FaultyLog::gauged(MemLog::new(), self.0.clone()), State::default()))
    }

    async fn remove(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }

    fn invited(&self, _: GroupId, _: u64) -> bool {
        true
    }
}

struct Machine {
    /// The space that the logs may fill.
    disk_mb: u64,
    free: FreeSpace,
    nodes: Vec<Raft<Sizes>>,
    _host: Option<Host<Sizes>>,
}

impl Machine {
    /// Starts a host, or a single node for one group.
    async fn start(network: &MemNetwork<Sizes>, id: u64, groups: u64, disk_mb: u64) -> Self {
        let free = FreeSpace::new(disk_mb * MB);
        let stores = Stores(free.clone());
        if groups == 1 {
            let (log, state) = stores.open(1, id).await.unwrap();
            let raft = Raft::start(id, config(), TokioRuntime, network.node(id), log, state).await.unwrap();
            network.connect(raft.clone());
            return Self { disk_mb, free, nodes: vec![raft], _host: None };
        }
        let host = Host::start(id, config(), TokioRuntime, network.node(id), stores).await.unwrap();
        network.connect_receiver(id, Arc::new(host.clone()));
        let mut nodes = Vec::new();
        for group in 1..=groups {
            nodes.push(host.open(group, id).await.unwrap());
        }
        Self { disk_mb, free, nodes, _host: Some(host) }
    }

    fn update_free_space(&self) {
        let used = self.nodes.iter().map(|raft| raft.metrics().latest().log_bytes).sum();
        self.free.set((self.disk_mb * MB).checked_sub(used).expect("the logs have filled the disk"));
    }

    fn held_mb(&self) -> u64 {
        let metrics = self.nodes.iter().map(|raft| raft.metrics().latest());
        metrics.map(|it| ((it.log_bytes - it.log_bytes_since_snapshot) / MB).saturating_sub(KEPT)).sum()
    }
}

/// Three machines. The first leads all groups, and the third is absent.
struct Site {
    network: MemNetwork<Sizes>,
    machines: Vec<Machine>,
}

impl Site {
    async fn new(groups: u64, disks_mb: [u64; 2]) -> Self {
        let network = MemNetwork::new(1);
        let mut machines = Vec::new();
        for (id, disk_mb) in (1..).zip([disks_mb[0], disks_mb[1], 10_000]) {
            machines.push(Machine::start(&network, id, groups, disk_mb).await);
        }
        for raft in &machines[0].nodes {
            raft.initialize((1..=3).map(|id| (id, ())).collect()).await.unwrap();
        }
        run_for_ms(1000).await;
        network.isolate(3);
        run_for_ms(1000).await;
        Self { network, machines }
    }

    /// Writes to each group in turn. Returns the peaks of [`held_mb`](Self::held_mb).
    async fn load(&self, megabytes: u64) -> [u64; 2] {
        let mut peaks = [0; 2];
        for _ in 0..megabytes {
            for raft in &self.machines[0].nodes {
                raft.write(MB).await.unwrap();
            }
            self.run(50).await;
            peaks = [0, 1].map(|at| peaks[at].max(self.machines[at].held_mb()));
        }
        peaks
    }

    async fn run(&self, ms: u64) {
        for _ in 0..ms.div_ceil(500) {
            run_for_ms(ms.min(500)).await;
            self.machines.iter().for_each(Machine::update_free_space);
        }
    }

    fn held_mb(&self) -> [u64; 2] {
        [0, 1].map(|at| self.machines[at].held_mb())
    }

    /// Lets the third machine catch up. Returns the number of snapshots that it needed.
    async fn heal(&self) -> u64 {
        self.network.heal();
        self.run(3000).await;
        for (leader, returned) in self.machines[0].nodes.iter().zip(&self.machines[2].nodes) {
            assert_eq!(leader.metrics().latest().applied, returned.metrics().latest().applied);
        }
        assert_eq!(self.held_mb(), [0, 0]);
        self.network.traffic().snapshots_started
    }
}

#[tokio::test(start_paused = true)]
async fn each_voter_holds_at_most_a_quarter_of_its_own_disk() {
    for (disks_mb, snapshots) in [([100, 1000], 1), ([1000, 100], 0)] {
        let site = Site::new(1, disks_mb).await;
        let peaks = site.load(120).await;
        assert!((0..2).all(|at| (10..=disks_mb[at] / 4).contains(&peaks[at])), "{peaks:?} of {disks_mb:?}");
        assert_eq!(site.heal().await, snapshots);
    }
}

#[tokio::test(start_paused = true)]
async fn groups_share_a_quarter_of_the_disk_for_a_dead_host() {
    let site = Site::new(GROUPS, [600; 2]).await;
    let peaks = site.load(80).await;
    assert!(peaks.iter().all(|peak| (75..=150).contains(peak)), "{peaks:?}");
    site.run(1000).await;
    assert_eq!(site.held_mb(), [0, 0]);
    assert_eq!(site.heal().await, GROUPS);
}

#[tokio::test(start_paused = true)]
async fn quiesced_groups_hold_the_log_on_all_voters_until_a_host_returns() {
    let site = Site::new(GROUPS, [4000; 2]).await;
    site.load(30).await;
    site.run(15_000).await;
    assert!(site.held_mb().iter().all(|held| GROUPS * 15 < *held), "{:?}", site.held_mb());
    assert!(site.machines[..2].iter().flat_map(|it| &it.nodes).all(|it| it.metrics().latest().is_resting));
    assert_eq!(site.heal().await, 0);
}

#[tokio::test(start_paused = true)]
async fn idle_groups_release_the_log_when_another_program_fills_the_disk() {
    for groups in [1, GROUPS] {
        let mut site = Site::new(groups, [4000; 2]).await;
        site.load(30).await;
        site.run(2000).await;
        let disk_mb = groups * 40;
        assert!(site.held_mb().iter().all(|held| disk_mb / 4 < *held), "{:?}", site.held_mb());
        site.machines.iter_mut().for_each(|machine| machine.disk_mb = disk_mb);
        site.run(8000).await;
        assert!(site.held_mb().iter().all(|held| *held <= disk_mb / 4), "{groups}: {:?}", site.held_mb());
    }
}
