//! Distinguishes a host that has moved or restarted from a second process on a copy of its data directory.
//!
//! Both have the same ids, so the only evidence is that the first process still responds. That one keeps the host id.

use std::time::Duration;

use openconsensus::AsyncRuntime;

use super::{Server, lock};
use crate::control::{Outcome, Process, Query, Sender};
use crate::protocol::{Failure, Transport};
use crate::replicas::Logs;

/// Well below the timeout of the request that waits for the probe: the old address of a moved host may drop packets.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// The listed address of the sender's host, if another process with its id responds there.
    pub(super) async fn other_process(&self, sender: &Sender, process: Option<&Process>) -> Option<String> {
        // That host has another store. It may be an empty one that took the id, so the sender's replicas must keep running.
        if self.inner.coordinator.duplicate_of(sender, self.inner.runtime.now()).is_some() {
            return None;
        }
        let listed = self.inner.coordinator.address(sender.host)?;
        if listed != sender.address {
            return self.still_runs_at(&listed, sender.host, &sender.address).await.then_some(listed);
        }
        // Copies that advertise the same address report in turn.
        let own = process?.incarnation;
        self.inner.coordinator.incarnation(sender.host).filter(|previous| *previous != own)?;
        let Outcome::Incarnation { host, incarnation } = self.probe(&listed, Query::Incarnation).await?
        else {
            return None;
        };
        (host == sender.host && incarnation != own).then_some(listed)
    }

    /// Whether `host` responds at its `old` address, and is not the process that advertises the `new` one.
    pub(super) async fn still_runs_at(&self, old: &str, host: u64, new: &str) -> bool {
        matches!(
            self.probe(old, Query::Hello(None)).await,
            Some(Outcome::Hello { deployment: Some(_), host: found, address, .. }) if found == host && address != new
        )
    }

    async fn probe(&self, address: &str, query: Query) -> Option<Outcome> {
        let response = self.inner.client.transport().control(address, query);
        self.before(self.inner.runtime.now() + PROBE_TIMEOUT, response).await?.ok()?.ok()
    }

    /// Stops all replicas at once: two processes with one replica id could vote twice in a term.
    pub(super) async fn stop_as_copy(&self, other: &str) -> Failure {
        let reason = format!(
            "host {} already runs at {other}, so this process has stopped. To move a host, stop it before you copy its data directory, \
             and never start the original again",
            self.id()
        );
        tracing::error!("{reason}");
        lock(&self.inner.control.contact).is_duplicate = true;
        self.inner.host.shutdown().await;
        lock(&self.inner.control.contact).stopped_as_copy = Some(reason.clone());
        Failure::Unavailable(reason)
    }
}
