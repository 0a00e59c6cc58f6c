//! Replica comparison, in virtual time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{assert_matches, io};

use futures::FutureExt;
use futures::future::{join, join_all};
use openconsensus::{
    AppliedState, ApplyBatch, AsyncRuntime, BoxFuture, CompareError, Comparison, Entry, Freshness,
    HealthFault, NoDigest, Payload, RaftStateMachine, ReadError, Sessions, Snapshot, SnapshotError,
    SnapshotMeta, StateDigest, TransferError, WriteError,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{KvReader, MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::sim_runtime::{
    KvApplication, Sim, SimApplication, SimCluster, SimHosts, SimOptions, run_seed,
};
use openconsensus_tests::{LinkFaults, StateKind, put};

const MINUTE: Duration = Duration::from_mins(1);

/// A non-deterministic application. A put to the key "skew" stores a wrong value on the nodes that the value
/// lists. The key "digest" holds per-node digest faults, such as "hang 3".
struct Skewed {
    stores: KvApplication,
    /// The number of digests in progress across all nodes. Each holds a view of the state.
    views: Arc<AtomicU64>,
    /// The node whose digests include a row from before the bootstrap.
    filled: Option<u64>,
}

struct SkewedMachine {
    is_filled: bool,
    machine: MemStateMachine,
    id: u64,
    views: Arc<AtomicU64>,
}

struct View(Arc<AtomicU64>);

impl Drop for View {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SimApplication for Skewed {
    type Types = Kv;
    type Log = MemLog<Kv>;
    type Machine = SkewedMachine;
    type Reader = KvReader;
    type State = ();

    fn open(&self, id: u64) -> (MemLog<Kv>, SkewedMachine, KvReader) {
        let (log, machine, reader) = self.stores.open(id);
        (
            log,
            SkewedMachine { is_filled: self.filled == Some(id), machine, id, views: self.views.clone() },
            reader,
        )
    }

    fn state(&self, _: &KvReader) {}

    fn address(&self, id: u64) -> String {
        self.stores.address(id)
    }
}

impl RaftStateMachine<Kv> for SkewedMachine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.machine.applied_state().await
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let skew = |entry: &Entry<Kv>| match entry.payload.command() {
            Some(Command::Put { key, value }) if key == "skew" && value.contains(&(b'0' + self.id as u8)) => {
                Entry { payload: Payload::Command(put("skew", self.id.to_string() + "!")), ..*entry }
            }
            _ => entry.clone(),
        };
        let entries: Vec<_> = batch.entries().iter().map(skew).collect();
        let before = self.machine.applied_state().await?;
        let mut responses = self.machine.apply(ApplyBatch::new(&before, entries.into())).await?;
        responses.fill(Response::Batch(0));
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.machine.build_snapshot()
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let faults = String::from_utf8(self.machine.reader().get("digest").unwrap_or_default()).unwrap();
        let is = |fault: &str| faults.contains(&format!("{fault} {}", self.id));
        let (hangs, fails, panics, lacks) = (is("hang"), is("fail"), is("panic"), is("lack"));
        self.views.fetch_add(1, Ordering::Relaxed);
        let (digest, view) = (self.machine.state_digest(), View(self.views.clone()));
        let is_filled = self.is_filled;
        Box::pin(async move {
            let _view = view;
            assert!(!panics, "a bug");
            match () {
                () if hangs => std::future::pending().await,
                () if fails => Err(io::Error::other("a bad sector")),
                () if lacks => Err(io::ErrorKind::Unsupported.into()),
                () if is_filled => digest.await.map(|mut digest| {
                    digest.add_row(&[b"old"]);
                    digest
                }),
                () => digest.await,
            }
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.machine.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.machine.install_snapshot(snapshot).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}

/// Starts a cluster with node 1 as its leader.
async fn cluster(sim: &Sim, voters: u64) -> SimCluster<Skewed> {
    let app =
        Skewed { stores: KvApplication::new(StateKind::Persistent), views: Arc::default(), filled: None };
    let mut options = SimOptions::default();
    // A snapshot from the leader would replace a state that is not yet known to differ.
    options.config.snapshot_after_entries = None;
    let cluster = SimCluster::of_voters(sim, voters, options, app).await;
    assert_eq!(cluster.leader().await, 1);
    cluster
}

async fn compare_after(cluster: &SimCluster<Skewed>, key: &str, value: &str) -> Comparison<Kv> {
    let leader = cluster.raft(cluster.leader().await);
    leader.write(put(key, value)).await.unwrap();
    leader.compare_replicas(Duration::from_secs(3)).await.unwrap()
}

/// Whether node `id` serves reads of every kind, backups and probes. It must serve all or none.
async fn serves(cluster: &SimCluster<Skewed>, id: u64) -> bool {
    let (raft, mut outcomes) = (cluster.raft(id), Vec::new());
    let levels =
        [Freshness::Latest, Freshness::LatestByLease, Freshness::Within(MINUTE), Freshness::Entry(1)];
    for freshness in levels.into_iter().chain([Freshness::Local]) {
        outcomes.push(raft.read_with(freshness).await.map(drop));
    }
    outcomes.push(raft.catch_up().await.map(drop));
    let backup = raft.open_snapshot(0).await.map(drop);
    cluster.world().let_pass(Duration::from_millis(200)).await;
    let found = (outcomes, backup, raft.metrics().health().own().fault);
    let refusals =
        (vec![Err(ReadError::Diverged); 6], Err(SnapshotError::Diverged), Some(HealthFault::Diverged));
    let fault = (raft.metrics().has_diverged() == Some(true)).then_some(HealthFault::Diverged);
    assert!(found == refusals || found == (vec![Ok(()); 6], Ok(()), fault), "node {id}: {found:?}");
    found != refusals
}

async fn serving(cluster: &SimCluster<Skewed>) -> Vec<u64> {
    let mut ids = Vec::new();
    for id in cluster.running() {
        ids.extend(serves(cluster, id).await.then_some(id));
    }
    ids
}

fn diverged_flags(cluster: &SimCluster<Skewed>) -> Vec<Option<bool>> {
    cluster.running().into_iter().map(|id| cluster.raft(id).metrics().has_diverged()).collect()
}

#[test]
fn diverged_nodes_are_reported_until_they_agree_again() {
    let sim = Sim::new(1);
    sim.run(async {
        let (cluster, yes, no) = (cluster(&sim, 3).await, Some(true), Some(false));
        assert_eq!(diverged_flags(&cluster), [None; 3]);
        for (skewed, diverged, expected) in [
            ("3", &[3][..], [no, no, yes]),
            ("1", &[1], [yes, no, no]),
            ("23", &[1, 2, 3], [yes; 3]),
            ("", &[], [no; 3]),
        ] {
            let comparison = compare_after(&cluster, "skew", skewed).await;
            assert_eq!(Vec::from_iter(comparison.diverged()), diverged, "{comparison}");
            assert_eq!(
                (comparison.majority.is_some(), diverged_flags(&cluster)),
                (skewed != "23", expected.into())
            );
            sim.world().let_pass(Duration::from_secs(1)).await;
        }
        assert_eq!(serving(&cluster).await, [1, 2, 3]);
        let (leader, error) = (cluster.leader().await, cluster.raft(1).compare_replicas(MINUTE).await);
        assert_matches!(error, Err(CompareError::NotLeader { leader: Some(hint) }) if hint.id == leader);
    });
}

#[test]
fn diverged_node_serves_nothing_even_after_a_crash_until_an_operator_clears_it() {
    let sim = Sim::new(9);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        cluster.raft(3).read_with(Freshness::Within(MINUTE)).await.unwrap();
        cluster.log_faults(3).slow_down(Duration::from_millis(30));
        compare_after(&cluster, "skew", "3").await;
        cluster.kill(3);
        cluster.start(3).await;
        assert_eq!(cluster.raft(3).read_with(Freshness::Local).await, Err(ReadError::Diverged));
        assert_eq!((serving(&cluster).await, diverged_flags(&cluster)[2]), (vec![1, 2], Some(true)));
        let error = cluster.raft(3).write(put("any", "")).await.unwrap_err();
        assert_matches!(error, WriteError::WrongNode { leader: Some(hint), .. } if hint.id == 1);
        assert_eq!(cluster.raft(1).metrics().health().peer(3).unwrap().fault, Some(HealthFault::Diverged));
        let transfer = cluster.raft(1).transfer_leadership(Some(3)).await;
        assert_eq!(transfer, Err(TransferError::Declined { target: 3 }));

        // It still counts for the quorum, and a comparison without a majority does not clear its verdict.
        cluster.kill(2);
        assert_eq!(compare_after(&cluster, "any", "").await.majority, None);
        cluster.stop(3).await;
        cluster.start(3).await;
        assert_eq!(serving(&cluster).await, [1]);

        cluster.raft(3).clear_divergence().await.unwrap();
        assert_eq!(serving(&cluster).await, [1, 3]);
        cluster.stop(3).await;
        cluster.start(3).await;
        assert_eq!(serving(&cluster).await, [1, 3]);
    });
}

#[test]
fn without_a_majority_another_node_serves_only_while_the_leader_cannot() {
    let sim = Sim::new(10);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        compare_after(&cluster, "skew", "23").await;
        let transfer = cluster.raft(1).transfer_leadership(Some(2)).await;
        assert_eq!(transfer, Err(TransferError::Declined { target: 2 }));
        assert_eq!(serving(&cluster).await, [1]);

        cluster.machine_faults(1).stall();
        let first = cluster.raft(1);
        sim.world().spawn(async move { drop(first.write(put("any", "")).await) });
        sim.world().let_pass(Duration::from_secs(5)).await;
        let leader = cluster.leader().await;
        assert_ne!(leader, 1, "its `apply` hangs");
        assert_eq!(serving(&cluster).await, [leader]);
        cluster.machine_faults(1).release();
        sim.world().let_pass(Duration::from_secs(10)).await;
        assert_eq!(serving(&cluster).await, [1]);
    });
}

#[test]
fn diverged_node_disputes_no_other_state() {
    let sim = Sim::new(13);
    sim.run(async {
        let cluster = cluster(&sim, 5).await;
        compare_after(&cluster, "skew", "3").await;
        cluster.kill(4);
        cluster.kill(5);
        assert_eq!(compare_after(&cluster, "any", "").await.majority, None);
        assert_eq!(serving(&cluster).await, [1, 2]);
    });
}

#[test]
fn diverged_node_leads_only_until_another_can() {
    for seed in 1..=8 {
        let sim = Sim::new(seed);
        sim.run(async {
            let cluster = cluster(&sim, 3).await;
            assert_eq!(compare_after(&cluster, "skew", "1").await.diverged(), BTreeSet::from([1]));
            sim.world().let_pass(Duration::from_millis(200)).await;
            let leader = cluster.leader().await;
            let (other, won) = (5 - leader, || cluster.metrics(1).counters.elections_won);
            assert_eq!((serving(&cluster).await, leader == 1), (vec![2, 3], false));

            let before = won();
            cluster.kill(leader);
            sim.world().let_pass(Duration::from_secs(1)).await;
            assert_eq!((cluster.leader().await, won()), (other, before), "seed {seed}");

            // Only node 1 has the latest write.
            cluster.raft(other).write(put("late", "")).await.unwrap();
            cluster.kill(other);
            cluster.start(leader).await;
            sim.world().let_pass(Duration::from_secs(2)).await;
            assert_eq!((cluster.leader().await, won()), (leader, before + 1), "seed {seed}");
            assert_eq!(serving(&cluster).await, [leader]);
        });
    }
}

/// Has the leader purge entries that the stopped node `id` lacks.
async fn leave_behind(cluster: &SimCluster<Skewed>, id: u64) {
    cluster.stop(id).await;
    cluster.raft(cluster.leader().await).write(put("missed", "")).await.unwrap();
    for other in cluster.running().into_iter().map(|id| cluster.raft(id)) {
        cluster.world().let_pass(Duration::from_millis(100)).await;
        other.purge_log(other.snapshot().await.unwrap().last.index).await.unwrap();
    }
}

#[test]
fn snapshot_replaces_a_diverged_state_only_once_the_verdict_is_cleared() {
    let sim = Sim::new(11);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        compare_after(&cluster, "skew", "3").await;
        leave_behind(&cluster, 3).await;
        cluster.start(3).await;
        sim.world().let_pass(Duration::from_secs(10)).await;
        assert_eq!(cluster.metrics(3).counters.snapshots_installed, 0);
        cluster.raft(3).clear_divergence().await.unwrap();
        sim.world().let_pass(Duration::from_secs(10)).await;
        assert!(compare_after(&cluster, "any", "").await.is_consistent());
    });
}

#[test]
fn diverged_leader_sends_no_snapshot() {
    let sim = Sim::new(12);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        compare_after(&cluster, "skew", "2").await;
        leave_behind(&cluster, 3).await;
        cluster.kill(1);
        cluster.start(3).await;
        sim.world().let_pass(Duration::from_secs(10)).await;
        assert_eq!(
            (cluster.metrics(3).leader, cluster.metrics(3).counters.snapshots_installed),
            (Some(2), 0)
        );
        cluster.start(1).await;
        sim.world().let_pass(Duration::from_secs(10)).await;
        assert_eq!(compare_after(&cluster, "any", "").await.diverged(), BTreeSet::from([2]));
        assert_eq!(serving(&cluster).await, [1, 3]);
    });
}

#[test]
fn new_member_that_differs_is_reported_without_a_call() {
    let sim = Sim::new(7);
    sim.run(async {
        let cluster = cluster(&sim, 1).await;
        cluster.raft(1).write(put("skew", "3")).await.unwrap();
        for (id, expected) in [(2, &[None, None][..]), (3, &[Some(false), Some(false), Some(true)])] {
            cluster.start(id).await;
            cluster.raft(1).add_learner(id, format!("node-{id}"), None).await.unwrap();
            sim.world().let_pass(Duration::from_secs(1)).await;
            assert_eq!(diverged_flags(&cluster), expected);
        }
    });
}

#[test]
fn bootstrap_over_existing_data_is_reported() {
    let sim = Sim::new(8);
    sim.run(async {
        let stores = KvApplication::new(StateKind::Persistent);
        let app = Skewed { stores, views: Arc::default(), filled: Some(1) };
        let cluster = SimCluster::of_voters(&sim, 3, SimOptions::default(), app).await;
        sim.world().let_pass(Duration::from_secs(1)).await;
        assert_eq!(diverged_flags(&cluster), [Some(false), Some(true), Some(true)]);
        assert_eq!(serving(&cluster).await, [1]);
    });
}

#[test]
fn learners_of_diverged_leader_do_not_outvote_voters() {
    let sim = Sim::new(2);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        let leader = cluster.raft(1);
        leader.write(put("skew", "1")).await.unwrap();
        leader.purge_log(leader.snapshot().await.unwrap().last.index).await.unwrap();
        for id in [4, 5] {
            cluster.start(id).await;
            leader.add_learner(id, format!("node-{id}"), Some(MINUTE)).await.unwrap();
        }
        assert_eq!(compare_after(&cluster, "any", "").await.diverged(), BTreeSet::from([1, 4, 5]));
    });
}

#[test]
fn comparison_works_under_writes_and_message_loss() {
    for seed in 1..=3 {
        let sim = Sim::new(seed);
        sim.run(async {
            let cluster = cluster(&sim, 3).await;
            cluster.raft(1).write(put("skew", "2")).await.unwrap();
            cluster.network().set_faults(LinkFaults::rough());
            let writer = cluster.clone();
            sim.world().spawn(async move {
                for number in 0..u64::MAX {
                    let write = |client| writer.write(put(format!("{client}"), format!("{number}")));
                    join_all((0..4).map(write)).await;
                }
            });
            let mut indexes = BTreeSet::new();
            while indexes.len() < 5 {
                assert!(sim.elapsed() < MINUTE, "only {indexes:?} were compared");
                if let Ok(comparison) = cluster.raft(cluster.leader().await).compare_replicas(MINUTE).await
                    && comparison.digests.values().all(Result::is_ok)
                {
                    assert_eq!(comparison.diverged(), BTreeSet::from([2]));
                    indexes.insert(comparison.index);
                }
            }
        });
    }
}

#[test]
fn failed_digest_reports_cause_and_does_not_stop_node() {
    let sim = Sim::new(3);
    sim.run(async {
        let cluster = cluster(&sim, 7).await;
        cluster.kill(7);
        let comparison = compare_after(&cluster, "digest", "hang 3, fail 4, panic 5, lack 6").await;
        let causes: Vec<_> = comparison.digests.values().filter_map(|digest| digest.clone().err()).collect();
        let [fails, panics] = ["a bad sector", "panicked: a bug"].map(|text| NoDigest::Failed(text.into()));
        assert_eq!(causes, [NoDigest::TimedOut, fails, panics, NoDigest::Unsupported, NoDigest::Unreachable]);
        assert!(comparison.diverged().is_empty() && !comparison.is_consistent());
        assert_eq!(diverged_flags(&cluster), [None; 6]);

        let began = sim.elapsed();
        assert_eq!(compare_after(&cluster, "digest", "").await.digests.values().flatten().count(), 6);
        assert!(sim.elapsed() - began < Duration::from_secs(1), "the comparison waited for a dead member");

        cluster.raft(1).write(put("digest", "lack 1")).await.unwrap();
        assert_eq!(cluster.raft(1).compare_replicas(Duration::MAX).await, Err(CompareError::Unsupported));
    });
}

#[test]
fn abandoned_comparison_releases_its_views() {
    let sim = Sim::new(4);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        let views = |count| {
            let views = cluster.app().views.clone();
            cluster.until(MINUTE, "the expected number of views", move || {
                (views.load(Ordering::Relaxed) == count).then_some(())
            })
        };
        let leader = cluster.raft(1);
        leader.write(put("digest", "hang 1, hang 2, hang 3")).await.unwrap();
        let mut calls = join_all((0..10).map(|_| leader.compare_replicas(MINUTE)));
        assert!((&mut calls).now_or_never().is_none());
        views(3).await;
        drop(calls);
        views(0).await;

        let deposed = views(3).then(|()| leader.transfer_leadership(Some(2)));
        let (comparison, transfer) = join(leader.compare_replicas(MINUTE), deposed).await;
        assert_matches!(comparison, Err(CompareError::NotLeader { .. }), "{comparison:?} {transfer:?}");
        views(0).await;

        let leader = cluster.raft(cluster.leader().await);
        let (comparison, ()) =
            join(leader.compare_replicas(MINUTE), views(3).then(|()| leader.shutdown())).await;
        assert_matches!(comparison, Err(CompareError::Fatal(_)));
        views(0).await;
    });
}

#[test]
fn simulation_detects_divergence_that_responses_hide() {
    let failure = run_seed(5, |sim| {
        sim.run(async {
            let cluster = cluster(sim, 3).await;
            cluster.raft(1).write(put("skew", "2")).await.unwrap();
            cluster.converge().await;
        });
    });
    let panic = failure.unwrap_err().panic;
    assert!(panic.contains("node 2 differs") && panic.contains("`apply` is not deterministic"), "{panic}");
}

#[test]
fn comparison_does_not_wake_quiesced_group() {
    let sim = Sim::new(6);
    sim.run(async {
        let addresses = (1..=3).map(|host| (host, format!("host-{host}"))).collect();
        let disks = [(); 4].map(|()| MemGroups::new());
        let hosts: SimHosts<Kv, MemGroups> =
            SimHosts::start_all(&sim, SimOptions::default(), addresses, move |host| {
                disks[host as usize].clone()
            })
            .await;
        let mut digests = Vec::new();
        for id in [1, 2] {
            let group = hosts.begin(id, &[1, 2, 3]).await;
            let leader = group.raft(group.leader().await);
            leader.write(put("group", id.to_string())).await.unwrap();
            hosts.rest().await;
            let comparison = leader.compare_replicas(MINUTE).await.unwrap();
            assert!(comparison.is_consistent(), "{comparison}");
            digests.push(comparison.majority);
            let heartbeats = group.metrics(leader.id()).counters.sent.heartbeats;
            leader.compare_replicas(MINUTE).await.unwrap();
            sim.world().let_pass(Duration::from_secs(2)).await;
            assert_eq!(group.metrics(leader.id()).counters.sent.heartbeats, heartbeats);
        }
        assert_ne!(digests[0], digests[1]);
    });
}
