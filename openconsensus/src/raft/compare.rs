//! Compares the states of the replicas.

use std::time::Duration;

use futures::channel::oneshot;

use crate::driver::{Awaited, CompareCall, Event};
use crate::error::{CompareError, Fatal};
use crate::sync::clock::deadline_after;
use crate::types::TypeConfig;
use crate::types::compare::Comparison;

use super::Raft;

impl<C: TypeConfig> Raft<C> {
    /// Checks that all members have the same state. Call it on the leader.
    ///
    /// Every member captures its state at the leader's last index, and computes a
    /// [digest](crate::RaftStateMachine::state_digest) of it while writes continue. Each then shows the
    /// result in [`has_diverged`](crate::MetricsWatch::has_diverged), and one that differs [stops
    /// serving](crate::guide::failures#when-replicas-differ). A member that is down, or has not finished
    /// within `timeout`, is reported as not compared. See [the
    /// guide](crate::guide::failures#comparing-replicas).
    ///
    /// Concurrent calls share one comparison, which is abandoned if all of them are cancelled.
    ///
    /// # Errors
    ///
    /// See [`CompareError`]. Divergence is not an error: check [`Comparison::diverged`].
    #[doc(alias("consistency_check", "hashkv", "checksum"))]
    pub async fn compare_replicas(&self, timeout: Duration) -> Result<Comparison<C>, CompareError<C>> {
        self.await_sole_election().await;
        let (reply, comparison) = oneshot::channel();
        let deadline = deadline_after(&*self.shared().clock, timeout);
        self.push(Event::Compare(Box::new(CompareCall { deadline, reply })))?;
        let comparison = self.shared().explaining("a comparison", Awaited::Digests, comparison).await;
        comparison.unwrap_or_else(|_| Err(self.shared().reason().into()))
    }

    /// Clears the verdict that this node has [diverged](crate::guide::failures#when-replicas-differ), so that
    /// it serves its state again, and accepts a snapshot that replaces it. A later comparison may repeat the
    /// verdict.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn clear_divergence(&self) -> Result<(), Fatal> {
        let (reply, cleared) = oneshot::channel();
        self.push(Event::ClearDivergence(reply))?;
        cleared.await.map_err(|_| self.shared().reason())
    }
}
