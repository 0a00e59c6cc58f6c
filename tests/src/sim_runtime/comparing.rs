//! Compares the replicas of a simulated group.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;
use openconsensus::{AsyncRuntime, CompareError, Comparison, MaybeSend, MaybeSync, Raft, TypeConfig};

use super::group::{RECOVERY_MAX, SimGroup};

/// Explains a difference between replicas with equal logs.
pub(super) const NOT_DETERMINISTIC: &str = "`apply` is not deterministic (clock, randomness, hash map order, \
    batch boundaries, node-local data), or a snapshot or restart does not restore the whole state";

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// Runs [`Raft::compare_replicas`] on the leader. Returns `None` if the state machine has no digests.
    ///
    /// # Panics
    ///
    /// If replicas differ, or no leader completes the comparison within a minute of virtual time.
    pub async fn compare_replicas(&self) -> Option<Comparison<C>> {
        let deadline = self.world().elapsed() + RECOVERY_MAX;
        loop {
            match self.compare_on(&self.raft(self.leader().await), RECOVERY_MAX).await {
                Ok(comparison) => {
                    self.check();
                    return Some(comparison);
                }
                Err(CompareError::Unsupported) => return None,
                Err(error) => assert!(self.world().elapsed() < deadline, "no comparison: {error}"),
            }
            self.world().let_pass(Duration::from_millis(10)).await;
        }
    }

    /// Keeps comparing replicas for `duration`, during faults. Calls overlap, time out and are cancelled.
    pub(super) async fn keep_comparing(&self, duration: Duration) {
        let (end, mut random) = (self.world().elapsed() + duration, self.world().generator());
        while self.world().elapsed() < end {
            self.world().let_pass(Duration::from_millis(random.u64(1..1000))).await;
            let Some(id) = self.some_leader() else { continue };
            let (group, raft) = (self.clone(), self.raft(id));
            let [timeout, cancel_after] = [(); 2].map(|()| Duration::from_millis(1 << random.u32(..12)));
            self.world().spawn(async move {
                select(pin!(group.compare_on(&raft, timeout)), pin!(group.world().let_pass(cancel_after)))
                    .await;
            });
        }
    }

    async fn compare_on(&self, raft: &Raft<C>, timeout: Duration) -> Result<Comparison<C>, CompareError<C>> {
        let comparison = raft.compare_replicas(timeout).await?;
        if !comparison.diverged().is_empty() {
            self.observed.oracle.report(format!("{comparison}: {NOT_DETERMINISTIC}"));
        }
        Ok(comparison)
    }
}
