//! A state machine wrapper with only the methods that the compiler asks for.

use std::io;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
};
use openconsensus_memstore::MemStateMachine;
use openconsensus_memstore::kv::{Kv, Response};

pub(super) struct Short<M = MemStateMachine>(pub(super) M);

impl<M: RaftStateMachine<Kv>> RaftStateMachine<Kv> for Short<M> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.0.applied_state().await
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        self.0.apply(batch).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.0.build_snapshot()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.0.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.0.install_snapshot(snapshot).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        self.0.sessions().await
    }
}
