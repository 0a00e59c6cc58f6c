//! A state machine that avoids a replay: the snapshots of a graceful stop and for an empty node, in virtual
//! time.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, pending};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Fatal, GroupId, Groups, Host, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, WriteError,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{KvReader, MemLog, MemStateMachine};
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimApplication, SimCluster, SimOptions};
use openconsensus_tests::{MemNetwork, StateKind, put};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Builds {
    #[default]
    Work,
    Fail,
    Hang,
}

#[derive(Default)]
struct Record {
    builds: Builds,
    is_stored_once: bool,
    /// The node of each call of `apply` for a command.
    applied_by: Vec<u64>,
}

struct Volatile(KvApplication, Arc<Mutex<Record>>);

struct Machine {
    id: u64,
    inner: MemStateMachine,
    record: Arc<Mutex<Record>>,
}

impl SimApplication for Volatile {
    type Types = Kv;
    type Log = MemLog<Kv>;
    type Machine = Machine;
    type Reader = KvReader;
    type State = usize;

    fn open(&self, id: u64) -> (MemLog<Kv>, Machine, KvReader) {
        let (log, inner, reader) = self.0.open(id);
        (log, Machine { id, inner, record: self.1.clone() }, reader)
    }

    fn state(&self, reader: &KvReader) -> usize {
        self.0.state(reader).len()
    }

    fn address(&self, id: u64) -> String {
        self.0.address(id)
    }
}

impl RaftStateMachine<Kv> for Machine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.inner.applied_state().await
    }

    /// The even nodes stand for a wrapper that omits `avoids_replay`.
    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        let sessions = self.inner.sessions().await?;
        Ok(if self.avoids_replay() {
            sessions
        } else {
            sessions.map(openconsensus::unstable::avoiding_replay)
        })
    }

    fn avoids_replay(&self) -> bool {
        self.id % 2 == 1
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        self.record.lock().unwrap().applied_by.extend(batch.commands().map(|_| self.id));
        self.inner.apply(batch).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        match self.record.lock().unwrap().builds {
            Builds::Work => self.inner.build_snapshot(),
            Builds::Fail => Box::pin(async { Err(io::ErrorKind::StorageFull.into()) }),
            Builds::Hang => Box::pin(pending()),
        }
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.record.lock().unwrap().is_stored_once.then(|| Box::pin(async { Ok(()) }) as _)
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.inner.install_snapshot(snapshot).await
    }
}

type Cluster = SimCluster<Volatile>;

fn with_voters(seed: u64, voters: u64, test: impl AsyncFnOnce(&Sim, &Cluster)) {
    let (sim, mut options) = (Sim::new(seed), SimOptions::default());
    (options.config.snapshot_after_entries, options.config.log_keep_entries) = (None, 150);
    sim.run(async {
        let app = Volatile(KvApplication::new(StateKind::Volatile), Arc::default());
        let cluster = SimCluster::of_voters(&sim, voters, options, app).await;
        assert_eq!(cluster.leader().await, 1);
        test(&sim, &cluster).await;
    });
}

async fn write(cluster: &Cluster, keys: std::ops::Range<u64>) {
    let leader = cluster.raft(1);
    for outcome in join_all(keys.map(|key| leader.write(put(key.to_string(), "")))).await {
        outcome.unwrap();
    }
}

/// How many commands node `id` applies when it starts and catches up. It must then have `keys`.
async fn applied_after_start(cluster: &Cluster, id: u64, keys: usize) -> usize {
    cluster.app().1.lock().unwrap().applied_by.clear();
    cluster.start(id).await;
    if !cluster.raft(id).is_initialized() {
        cluster.raft(1).add_learner(id, cluster.app().address(id), Some(HOUR)).await.unwrap();
    }
    cluster.until(HOUR, "all keys", || (cluster.state(id) == keys).then_some(())).await;
    cluster.app().1.lock().unwrap().applied_by.iter().filter(|node| **node == id).count()
}

async fn leave(cluster: &Cluster, id: u64) {
    cluster.raft(id).leave().await.unwrap();
    cluster.stop(id).await;
}

#[test]
fn graceful_stop_just_after_a_write_leaves_nothing_to_replay() {
    for (seed, id) in (1..=12).zip([1, 2, 3].into_iter().cycle()) {
        with_voters(seed, 3, async |_, cluster| {
            write(cluster, 0..20).await;
            leave(cluster, id).await;
            assert_eq!(applied_after_start(cluster, id, 20).await, 0, "node {id}, seed {seed}");
        });
    }
}

#[test]
fn shutdown_of_all_nodes_just_after_a_write_leaves_nothing_to_replay() {
    for (seed, order) in (1..=12).zip([[1, 2, 3], [3, 2, 1], [2, 1, 3]].into_iter().cycle()) {
        with_voters(seed, 3, async |_, cluster| {
            write(cluster, 0..20).await;
            for id in order {
                cluster.raft(id).shutdown().await;
                cluster.stop(id).await;
            }
            cluster.app().1.lock().unwrap().applied_by.clear();
            join_all(order.map(|id| cluster.start(id))).await;
            cluster.converge().await;
            assert_eq!(cluster.app().1.lock().unwrap().applied_by, [0; 0], "seed {seed}");
        });
    }
}

#[test]
fn cancelled_shutdown_stops_the_node_at_once() {
    with_voters(1, 3, async |_, cluster| {
        write(cluster, 0..20).await;
        assert_eq!(cluster.raft(1).shutdown().now_or_never(), None);
        assert_eq!(cluster.raft(1).write(put("a", "")).await, Err(WriteError::Fatal(Fatal::Stopped)));
        cluster.stop(1).await;
        assert_eq!(applied_after_start(cluster, 1, 20).await, 0);
    });
}

/// The stores of one group, which are those of node 1.
#[derive(Clone)]
struct OneGroup(Arc<Volatile>);

impl Groups<Kv> for OneGroup {
    type Log = MemLog<Kv>;
    type StateMachine = Machine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(vec![(7, 1)])
    }

    async fn open(&self, _: GroupId, id: u64) -> io::Result<(MemLog<Kv>, Machine)> {
        let (log, machine, _) = self.0.open(id);
        Ok((log, machine))
    }

    async fn remove(&self, _: GroupId) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[test]
fn shutdown_of_a_host_leaves_nothing_to_replay() {
    let (sim, groups) =
        (Sim::new(1), OneGroup(Volatile(KvApplication::new(StateKind::Volatile), Arc::default()).into()));
    let network = MemNetwork::on(sim.world().any(), 1);
    let start = async || {
        Host::start(1, Config::default(), sim.world(), network.node(1), groups.clone()).await.unwrap()
    };
    let applied = || groups.0.1.lock().unwrap().applied_by.len();
    sim.run(async {
        let host = start().await;
        host.get(7).unwrap().initialize([(1, groups.0.address(1))].into()).await.unwrap();
        host.get(7).unwrap().session().write(&put("a", "")).await.unwrap();
        host.shutdown().await;
        assert_eq!(applied(), 1);
        let host = start().await;
        host.get(7).unwrap().session().write(&put("b", "")).await.unwrap();
        assert_eq!(applied(), 2, "the first command is not applied again");
        host.shutdown().await;
    });
}

#[test]
fn graceful_stop_applies_what_is_committed() {
    with_voters(1, 3, async |_, cluster| {
        cluster.machine_faults(3).slow_down_entries(Duration::from_millis(20));
        for key in 0..100 {
            write(cluster, key..key + 1).await;
        }
        assert!(cluster.state(3) < 50, "{} keys are applied", cluster.state(3));
        leave(cluster, 3).await;
        assert_eq!(applied_after_start(cluster, 3, 100).await, 0);
    });
}

#[test]
fn graceful_stop_saves_what_a_slow_apply_reaches_in_time() {
    with_voters(1, 3, async |sim, cluster| {
        // A stop waits for the call in flight, however long that is.
        let mut config = cluster.raft(3).config();
        config.tuning.apply_entries_max = 4;
        cluster.raft(3).reconfigure(config).unwrap();
        cluster.machine_faults(3).slow_down_entries(Duration::from_millis(300));
        for key in 0..100 {
            write(cluster, key..key + 1).await;
        }
        let began = sim.elapsed();
        leave(cluster, 3).await;
        assert!(sim.elapsed() - began < Duration::from_secs(9), "{:?}", sim.elapsed() - began);
        let applied = cluster.app().1.lock().unwrap().applied_by.iter().filter(|node| **node == 3).count();
        assert!(applied < 100);
        assert_eq!(applied_after_start(cluster, 3, 100).await, 100 - applied);
    });
}

#[test]
fn graceful_stop_ends_cleanly_if_the_build_fails_or_hangs() {
    for builds in [Builds::Fail, Builds::Hang] {
        with_voters(1, 3, async |sim, cluster| {
            write(cluster, 0..20).await;
            cluster.app().1.lock().unwrap().builds = builds;
            let (began, leader) = (sim.elapsed(), cluster.raft(1));
            let write_elsewhere = async {
                sim.world().let_pass(Duration::from_millis(100)).await;
                cluster.raft(2).write(put("0", "")).await.unwrap();
                assert!(sim.elapsed() - began < Duration::from_millis(200), "the build delays the transfer");
            };
            assert!(futures::join!(leader.leave(), write_elsewhere).0.unwrap().is_some());
            assert!(sim.elapsed() - began < Duration::from_secs(9), "{builds:?}");
            cluster.stop(1).await;
            assert!(20 <= applied_after_start(cluster, 1, 20).await);
        });
    }
}

#[test]
fn empty_node_starts_from_a_snapshot_of_all_that_the_leader_has_applied() {
    with_voters(1, 3, async |_, cluster| {
        assert_eq!(cluster.metrics(1).counters.snapshots_built, 0, "a bootstrap needs none");
        write(cluster, 0..10).await;
        assert_eq!(applied_after_start(cluster, 4, 10).await, 0);
        write(cluster, 10..20).await;
        assert_eq!(applied_after_start(cluster, 5, 20).await, 0);
    });
}

#[test]
fn empty_node_gets_the_stored_snapshot_or_the_log_if_no_build_succeeds() {
    for builds in [Builds::Fail, Builds::Hang] {
        for has_snapshot in [false, true] {
            with_voters(1, 1, async |_, cluster| {
                write(cluster, 0..10).await;
                if has_snapshot {
                    cluster.raft(1).snapshot().await.unwrap();
                }
                write(cluster, 10..20).await;
                cluster.app().1.lock().unwrap().builds = builds;
                let expected = if has_snapshot { 10 } else { 20 };
                assert_eq!(applied_after_start(cluster, 2, 20).await, expected, "{builds:?}");
            });
        }
    }
}

#[test]
fn state_that_is_stored_once_builds_one_snapshot_for_an_empty_node_that_goes_down() {
    let sim = Sim::new(1);
    sim.run(async {
        let record = Arc::new(Mutex::new(Record { is_stored_once: true, ..Record::default() }));
        let app = Volatile(KvApplication::new(StateKind::Persistent), record);
        let cluster = SimCluster::of_voters(&sim, 1, SimOptions::default(), app).await;
        write(&cluster, 0..10).await;
        cluster.start(2).await;
        cluster.machine_faults(2).slow_down_installs(Duration::from_secs(5));
        cluster.raft(1).add_learner(2, cluster.app().address(2), None).await.unwrap();
        let builds = || cluster.metrics(1).counters.snapshots_built;
        cluster.until(HOUR, "a build", || (0 < builds()).then_some(())).await;
        cluster.kill(2);
        sim.world().let_pass(Duration::from_mins(1)).await;
        assert_eq!(builds(), 1);
        assert_eq!(applied_after_start(&cluster, 2, 10).await, 0);
    });
}
