//! The example job queue, on nodes that start as in the example `three_nodes`, and are killed and replaced.

#[path = "../../examples/jobs/queue.rs"]
mod queue;

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openconsensus::{Config, Raft, SnapshotPolicy, TokioRuntime};
use openconsensus_harness::{Child, eventually, free_addresses, poll};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_rocksdb::open;
use queue::{Command, Jobs};

use crate::{BoxError, Identity, MessagePackCodec, Path, StateReader, at_most, temp};

const PATIENCE: Duration = Duration::from_mins(2);
const PAUSE: Duration = Duration::from_millis(50);
const WORKERS: u32 = 8;

async fn start(
    id: u64,
    address: &str,
    root: &Path,
) -> Result<(Raft<Jobs>, StateReader<Jobs>, impl Sized + use<>), BoxError> {
    let server = GrpcServer::bind(address).await?;
    let network = GrpcNetwork::with_codec(GrpcConfig::new("jobs"), id, MessagePackCodec)?;
    let (log, state) = open(root.join(id.to_string()), &Identity::new("jobs", id), Jobs)?;
    let reader = state.reader();
    // Flushes and purges often, so that restarts replay from different entries, and the new node needs a
    // checkpoint.
    let mut config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(200 + 100 * id),
        log_keep_entries: 500,
        ..Config::default()
    };
    config.tuning.log_hold_entries_max = 500;
    let raft = Raft::start(id, config, TokioRuntime, network.clone(), log, state).await?;
    Ok((raft.clone(), reader, server.serve(network.service(raft), None)))
}

/// Adds, takes and finishes jobs until `is_done`. Returns the jobs that it has added, and those that it has
/// finished.
async fn work(
    raft: Raft<Jobs>,
    worker: u32,
    rounds: Arc<AtomicU64>,
    is_done: Arc<AtomicBool>,
) -> [Vec<String>; 2] {
    let session = raft.session();
    let [mut added, mut finished] = [Vec::new(), Vec::new()];
    loop {
        let is_last = is_done.load(Ordering::SeqCst);
        for _ in 0..3 {
            added.push(format!("{worker} {} {}", added.len(), "-".repeat(added.len() % 7 * 500)));
            session.write(&Command::Add(added[added.len() - 1].clone())).await.unwrap();
        }
        let count = if is_last { usize::MAX } else { added.len() % 5 };
        let taken = session.write(&Command::Take { worker, count }).await.unwrap();
        assert_eq!(session.write(&Command::Finish { worker }).await.unwrap(), taken);
        finished.extend(taken);
        rounds.fetch_add(1, Ordering::SeqCst);
        if is_last {
            return [added, finished];
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_job_is_finished_once_through_kills_and_a_replacement() {
    if let Ok(node) = std::env::var("JOBS_NODE") {
        let [id, address, root] = node.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{node}") };
        let _running = start(id.parse().unwrap(), address, root.as_ref()).await.unwrap();
        return std::future::pending().await;
    }
    let root = temp();
    let addresses = Vec::from_iter(free_addresses(5).unwrap().iter().map(ToString::to_string));
    let address = |id: u64| addresses[id as usize].clone();
    let spawn = |id: u64| {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).stdout(Stdio::null());
        command.env("JOBS_NODE", format!("{id} {} {}", address(id), root.path().display()));
        Child::spawn(&mut command).unwrap()
    };
    // The clients run in node 1, which is never killed.
    let mut children = BTreeMap::from([2, 3].map(|id| (id, spawn(id))));
    let (raft, reader, _serving) = start(1, &address(1), root.path()).await.unwrap();
    raft.skip_start_wait();
    raft.initialize([1, 2, 3].map(|id| (id, address(id))).into()).await.unwrap();
    let rounds = Arc::new(AtomicU64::new(0));
    let is_done = Arc::new(AtomicBool::new(false));
    let workers =
        (0..WORKERS).map(|worker| tokio::spawn(work(raft.clone(), worker, rounds.clone(), is_done.clone())));
    let workers: Vec<_> = workers.collect();
    let progress = async || {
        let goal = rounds.load(Ordering::SeqCst) as usize + 50;
        eventually("progress", || at_most(rounds.load(Ordering::SeqCst) as usize, goal)).await;
    };
    let lead =
        async |id| poll(PATIENCE, PAUSE, async || raft.transfer_leadership(Some(id)).await).await.unwrap();

    for (kill, victim) in [2, 3, 3, 2, 2, 3, 4, 2, 4].into_iter().enumerate() {
        if !children.contains_key(&victim) {
            children.remove(&3).unwrap().kill().unwrap();
            progress().await;
            children.insert(4, spawn(4));
            // The call fails until node 4 serves, which is later than it listens.
            poll(PATIENCE, PAUSE, async || raft.replace(3, 4, address(4), PATIENCE).await).await.unwrap();
            assert!(root.path().join("4/state.rocksdb/2").exists(), "it has installed no checkpoint");
        }
        if kill % 2 == 0 {
            lead(victim).await;
        }
        progress().await;
        children.remove(&victim).unwrap().kill().unwrap();
        progress().await;
        children.insert(victim, spawn(victim));
        progress().await;
    }

    compare(&raft).await;
    is_done.store(true, Ordering::SeqCst);
    let [mut added, mut finished] = [Vec::new(), Vec::new()];
    for worker in workers {
        let [own, done] = worker.await.unwrap();
        added.extend(own);
        finished.extend(done);
    }
    added.sort();
    finished.sort();
    assert!(added == finished, "{} added, {} finished", added.len(), finished.len());
    compare(&raft).await;
    assert_eq!(reader.read(|db| Ok(db.prefix_iterator("").count())).unwrap(), 0);
    raft.shutdown().await;
}

/// Waits until all three nodes have a digest of one index. They must be equal.
async fn compare(raft: &Raft<Jobs>) {
    let compare = async || {
        raft.transfer_leadership(Some(1)).await.map_err(|error| error.to_string())?;
        let comparison = raft.compare_replicas(PATIENCE).await.map_err(|error| error.to_string())?;
        at_most(comparison.digests.values().flatten().count(), 3).map(|()| comparison)
    };
    let comparison = poll(PATIENCE, PAUSE, compare).await.unwrap();
    assert!(comparison.is_consistent(), "{comparison}");
}
