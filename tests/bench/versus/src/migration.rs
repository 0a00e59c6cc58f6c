//! Follows the guide's steps that move a stopped openraft cluster to openconsensus.

mod database;
mod new;
mod old;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openconsensus::{Config, Raft, RepairError, TokioRuntime, import_cluster};
use openconsensus_bench::Failure;
use openconsensus_memstore::MemLog;

use crate::load::Payload;
use crate::openraft_nodes::Connections;
use crate::openraft_store::Log;
use crate::ours::Direct;

use database::Database;

const TIMEOUT: Duration = Duration::from_secs(30);
const ROWS: u8 = 100;

#[tokio::test]
async fn stopped_openraft_cluster_continues_with_all_rows() -> Result<(), Failure> {
    let dir = tempfile::tempdir()?;
    let database = |id: u64| Database(dir.path().join(id.to_string()));
    run_openraft(&database).await?;
    assert!(database(3).read()?.rows.len() < ROWS.into(), "a follower may lack acknowledged writes");
    let (_, old_index) = database(1).read()?.openraft_applied.ok_or("nothing was applied")?;

    let (known, others) = (Arc::new(OnceLock::new()), [2, 3]);
    let start = |id, log| {
        let network = Direct { id, nodes: known.clone() };
        Raft::start(id, Config::default(), TokioRuntime, network, log, database(id))
    };
    let error = start(3, MemLog::new()).await.expect_err("old data needs an import");
    assert!(error.to_string().contains("`import_cluster`"), "{error}");

    let (id, node, log) = (1, (), MemLog::new());
    import_cluster(id, node, TokioRuntime, log.clone(), database(id)).await?;
    let again = import_cluster(id, node, TokioRuntime, log.clone(), database(id)).await;
    assert!(matches!(again, Err(RepairError::AlreadyInitialized { .. })), "{again:?}");
    let raft = start(id, log).await?;
    let mut nodes = BTreeMap::from([(id, raft.clone())]);
    for id in others {
        std::fs::remove_file(database(id).0)?;
        nodes.insert(id, start(id, MemLog::new()).await?);
    }
    let nodes = known.get_or_init(|| nodes);
    raft.read().await?;
    for id in others {
        raft.add_learner(id, node, Some(TIMEOUT)).await?;
    }
    raft.promote(others).await?;

    raft.transfer_leadership(Some(3)).await?;
    raft.shutdown().await;
    assert_eq!(nodes[&3].write(Payload([ROWS].into())).await?, u64::from(ROWS) + 1);
    for id in others {
        assert!(old_index < nodes[&id].read().await?);
        assert_eq!(database(id).read()?.rows, Vec::from_iter((0..=ROWS).map(|row| vec![row])));
    }
    Ok(())
}

/// Writes the rows through node 1, and stops the cluster. Node 3 misses half of them.
async fn run_openraft(database: &impl Fn(u64) -> Database) -> Result<(), Failure> {
    let config = openraft::Config {
        election_timeout_min: 20_000,
        election_timeout_max: 30_000,
        heartbeat_interval: 1000,
        ..Default::default()
    };
    let (config, known) = (Arc::new(config.validate()?), Arc::new(OnceLock::new()));
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        let network = Connections { nodes: known.clone() };
        nodes.insert(
            id,
            openraft::Raft::new(id, config.clone(), network, Log::default(), database(id)).await?,
        );
    }
    let nodes = known.get_or_init(|| nodes);
    let leader = &nodes[&1];
    leader.initialize(BTreeMap::from([1, 2, 3].map(|id| (id, openraft::EmptyNode {})))).await?;
    nodes[&3].wait(Some(TIMEOUT)).applied_index_at_least(Some(1), "the first commit").await?;
    for row in 0..ROWS {
        leader.client_write(Payload([row].into())).await?;
        if row == ROWS / 2 {
            nodes[&3].shutdown().await?;
        }
    }
    leader.ensure_linearizable(openraft::ReadPolicy::ReadIndex).await?;
    leader.shutdown().await?;
    Ok(nodes[&2].shutdown().await?)
}
