//! Reports the calls of a host that wait for the stall timeout.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::sync::clock::{Clock, within};
use crate::types::{GroupId, TypeConfig};

pub(super) const STORES_ARE_BUSY: &str = "a call into its stores has not returned; check the disk";

pub(super) struct Waiting<C: TypeConfig> {
    host: C::NodeId,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) stall_timeout: Duration,
}

impl<C: TypeConfig> Waiting<C> {
    pub(super) fn new(host: C::NodeId, clock: Arc<dyn Clock>, stall_timeout: Duration) -> Self {
        Self { host, clock, stall_timeout }
    }

    /// Runs `work` to its end. After the stall timeout, it logs once what the method `call` waits for.
    pub(super) async fn warn_if_slow<F: Future>(
        &self,
        call: &str,
        work: F,
        cause: impl FnOnce() -> String,
    ) -> F::Output {
        let mut work = pin!(work);
        if let Some(output) = within(&*self.clock, self.stall_timeout, &mut work).await {
            return output;
        }
        let cause = cause();
        tracing::warn!(name: "raft.host.waiting", host = %self.host, call, cause, "a call is still waiting");
        work.await
    }

    /// Like [`warn_if_slow`](Self::warn_if_slow), for `work` that waits only for the stores of `group`.
    pub(super) async fn for_stores<F: Future>(&self, call: &str, group: GroupId, work: F) -> F::Output {
        self.warn_if_slow(call, work, || format!("group {group}: {STORES_ARE_BUSY}")).await
    }
}
