//! `FaultyStateMachine`: a state machine that fails on demand.

use std::io;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, MaybeSync, Owner, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta, StateDigest, TypeConfig,
};

use crate::store_faults::StoreFaults;

/// Wraps a state machine, and fails, stalls or delays it as its [`StoreFaults`] direct. Applying a batch, a
/// flush, and building, installing or removing a snapshot each count as a write.
#[derive(Clone, Debug)]
pub struct FaultyStateMachine<S> {
    inner: S,
    faults: StoreFaults,
}

impl<S> FaultyStateMachine<S> {
    /// Wraps `inner`, applying `faults` to every write.
    pub fn new(inner: S, faults: StoreFaults) -> Self {
        Self { inner, faults }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, S: RaftStateMachine<C> + MaybeSync> RaftStateMachine<C> for FaultyStateMachine<S> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        self.inner.applied_state().await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.inner.sessions().await
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        self.inner.failed()
    }

    fn is_witness(&self) -> bool {
        self.inner.is_witness()
    }

    fn apply_may_block(&self) -> bool {
        self.inner.apply_may_block()
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let range = batch.entries().range();
        let what = format!("apply {}..{}", range.start, range.end);
        let number = self.faults.before_write(&what).await?;
        self.faults.take_apply_time(batch.entries().len()).await;
        let responses = self.inner.apply(batch).await?;
        self.faults.after_write(number, &what).await?;
        Ok(responses)
    }

    fn avoids_replay(&self) -> bool {
        self.inner.avoids_replay()
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        // Capture the state now, even if the write is delayed.
        let building = self.inner.build_snapshot();
        let faults = self.faults.clone();
        Box::pin(async move {
            let number = faults.before_write("snapshot").await?;
            faults.before_build().await?;
            let meta = building.await?;
            faults.after_write(number, "snapshot").await?;
            Ok(meta)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let (flushing, faults) = (self.inner.make_durable()?, self.faults.clone());
        Some(Box::pin(async move {
            let number = faults.before_write("flush").await.map_err(|error| match error.kind() {
                // Like a store that checks for space before it begins.
                io::ErrorKind::StorageFull => io::Error::new(io::ErrorKind::WouldBlock, error),
                _ => error,
            })?;
            flushing.await?;
            faults.after_write(number, "flush").await
        }))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        let number = self.faults.before_write("remove snapshot").await?;
        self.inner.remove_snapshot().await?;
        self.faults.after_write(number, "remove snapshot").await
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.inner.state_digest()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let what = format!("install snapshot {}", snapshot.meta.last);
        let number = self.faults.before_write(&what).await?;
        let data = self.faults.delay_install(snapshot.data);
        self.inner.install_snapshot(Snapshot { meta: snapshot.meta, data }).await?;
        self.faults.after_write(number, &what).await
    }

    fn owner(&self) -> Option<Owner> {
        self.inner.owner()
    }
}
