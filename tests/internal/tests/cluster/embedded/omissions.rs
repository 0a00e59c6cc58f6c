//! A state machine that omits a duty stops its node before it does harm.

use std::io;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Fatal, Raft, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta, TokioRuntime, Witness,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{MemLog, MemWitnessStorage};
use openconsensus_tests::put;
use tokio::time::timeout;

use super::short_wrapper::Short;
use super::{Servers, TIMEOUT, addresses};

/// Claims to store sessions, but takes their rows only for batches with fewer commands than this.
struct TakesRowsBelow(usize);

impl RaftStateMachine<Kv> for TakesRowsBelow {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(AppliedState::default())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(Some(Sessions::default()))
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let responses = vec![Response::Previous(None); batch.commands_len()];
        if responses.len() < self.0 {
            batch.session_rows::<openconsensus::PostcardCodec>(&responses)?;
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        Ok(None)
    }

    async fn install_snapshot(&mut self, _: Snapshot<Kv>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

async fn start(servers: &std::sync::Arc<Servers>, id: u64, machine: impl RaftStateMachine<Kv>) -> Raft<Kv> {
    let network = servers.network(id);
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), MemLog::new(), machine);
    let raft = raft.await.unwrap();
    network.attach(&raft);
    raft
}

async fn assert_stops(raft: &Raft<Kv>, cause: &str) {
    let fatal = timeout(TIMEOUT, raft.stopped()).await.expect("the node stops");
    assert!(matches!(fatal, Fatal::StateMachine(_)) && fatal.to_string().contains(cause), "{fatal}");
}

#[tokio::test(start_paused = true)]
async fn node_that_never_stores_session_rows_stops_before_its_first_write() {
    let raft = start(&Servers::plain(), 1, TakesRowsBelow(0)).await;
    let _ = raft.initialize(addresses([1])).await;
    assert_stops(&raft, "`session_rows`").await;
}

#[tokio::test(start_paused = true)]
async fn session_write_whose_rows_are_not_stored_is_not_acknowledged() {
    let raft = start(&Servers::plain(), 1, TakesRowsBelow(1)).await;
    raft.initialize(addresses([1])).await.unwrap();
    raft.read().await.unwrap();
    raft.write(put("plain", "write")).await.unwrap();
    raft.session().write(&put("key", "value")).await.unwrap_err();
    assert_stops(&raft, "`session_rows`").await;
}

#[tokio::test(start_paused = true)]
async fn witness_whose_wrapper_hides_it_does_not_start() {
    let (network, hidden) = (Servers::plain().network(1), Short(Witness::new(MemWitnessStorage::default())));
    let error =
        Raft::start(1, Config::default(), TokioRuntime, network, MemLog::new(), hidden).await.unwrap_err();
    assert!(error.to_string().contains("`is_witness`"), "{error}");
}
