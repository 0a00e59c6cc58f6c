//! Waits for conditions on the metrics, with a timeout.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::error::WaitError;
use crate::monitoring::metrics::{RaftMetrics, RoleName};
use crate::sync::clock::{Clock, deadline_after, reached};
use crate::types::{Index, TypeConfig};

use super::MetricsWatch;

/// Waits for conditions on a node's metrics. The timeout applies to each call. Does not keep the node alive.
///
/// # Errors
///
/// All methods return [`WaitError::TimedOut`] with the latest metrics, or [`WaitError::Fatal`] if the node
/// stops first.
pub struct Wait<C: TypeConfig> {
    watch: MetricsWatch<C>,
    clock: Arc<dyn Clock>,
    timeout: Duration,
}

impl<C: TypeConfig> Wait<C> {
    pub(super) fn new(watch: MetricsWatch<C>, clock: Arc<dyn Clock>, timeout: Duration) -> Self {
        Self { watch, clock, timeout }
    }

    /// Waits until `is_true` holds and returns those metrics. `condition` describes it in the error.
    ///
    /// Metrics are sampled, so a brief condition may be missed. A stopped node satisfies no condition.
    pub async fn until(
        &self,
        condition: &str,
        is_true: impl Fn(&RaftMetrics<C>) -> bool,
    ) -> Result<Arc<RaftMetrics<C>>, WaitError> {
        let mut watch = self.watch.clone();
        let mut last = watch.latest();
        let mut timeout = pin!(reached(&*self.clock, deadline_after(&*self.clock, self.timeout)));
        loop {
            // The last metrics of a stopped node are stale, so they satisfy no condition.
            if let Some(fatal) = &last.fatal {
                return Err(fatal.clone().into());
            }
            if is_true(&last) {
                return Ok(last);
            }
            let changed = Box::pin(watch.changed_promptly());
            last = match select(changed, &mut timeout).await {
                Either::Left((metrics, _)) => metrics,
                Either::Right(((), _)) => return Err(self.timed_out(condition, &last)),
            };
        }
    }

    fn timed_out(&self, condition: &str, last: &RaftMetrics<C>) -> WaitError {
        let leader = last.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
        WaitError::TimedOut {
            condition: condition.to_owned(),
            waited_ms: u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX),
            last: format!(
                "node {} is {} in term {}, leader {leader}, last {}, committed {}, applied {}, snapshot {}, {}",
                last.id,
                last.role,
                last.term,
                last.last,
                last.committed,
                last.applied,
                last.snapshot,
                last.membership.membership
            ),
        }
    }

    /// Waits until some node is known to lead, and returns it.
    pub async fn leader(&self) -> Result<C::NodeId, WaitError> {
        let metrics = self.until("a leader", |metrics| metrics.leader.is_some()).await?;
        Ok(metrics.leader.expect("the condition holds"))
    }

    /// Waits until `id` is known to lead.
    pub async fn leader_is(&self, id: C::NodeId) -> Result<(), WaitError> {
        self.until(&format!("node {id} to lead"), |metrics| metrics.leader == Some(id)).await.map(drop)
    }

    /// Waits until this node has a role.
    pub async fn role(&self, role: RoleName) -> Result<(), WaitError> {
        self.until(&format!("role {role}"), |metrics| metrics.role == role).await.map(drop)
    }

    /// Waits until the state machine has applied `index`.
    pub async fn applied(&self, index: Index) -> Result<(), WaitError> {
        self.until(&format!("entry {index} to be applied"), |metrics| index <= metrics.applied.index)
            .await
            .map(drop)
    }

    /// Waits until the effective membership satisfies a condition, which the error names. It may be
    /// uncommitted, so see [`removed`](Self::removed) before you delete a node.
    pub async fn membership(
        &self,
        condition: &str,
        is_true: impl Fn(&crate::Membership<C>) -> bool,
    ) -> Result<(), WaitError> {
        self.until(condition, |metrics| is_true(&metrics.membership.membership)).await.map(drop)
    }

    /// Waits until the removal of node `id` is [known to be committed](RaftMetrics::is_removed).
    pub async fn removed(&self, id: C::NodeId) -> Result<(), WaitError> {
        let condition = format!("the removal of node {id} to be committed");
        self.until(&condition, |metrics| metrics.is_removed(id)).await.map(drop)
    }

    /// Waits until the latest snapshot of this node covers `index`.
    pub async fn snapshot(&self, index: Index) -> Result<(), WaitError> {
        self.until(&format!("a snapshot that covers entry {index}"), |metrics| {
            index <= metrics.snapshot.index
        })
        .await
        .map(drop)
    }
}

impl<C: TypeConfig> fmt::Debug for Wait<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
