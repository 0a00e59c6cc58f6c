//! Distinguishes a host that has moved or restarted from a second process on a copy of its data directory.
//!
//! Both have the same ids, so the only evidence is that the first process still responds. That one keeps the
//! host id.
//!
//! A copy from when the host was the directory's only voter needs no other host to serve, so it asks them
//! itself.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openconsensus::AsyncRuntime;

use super::{Inner, Server, lock};
use crate::control::{Outcome, Process, Query, Sender};
use crate::directory::DIRECTORY;
use crate::protocol::{Failure, Transport};
use crate::replicas::Logs;

/// Well below the timeout of the request that waits for the probe: the old address of a moved host may drop
/// packets.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

const GROWTH_INTERVAL: Duration = Duration::from_millis(200);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// The listed address of the sender's host, if another process with its id responds there.
    pub(super) async fn other_process(&self, sender: &Sender, process: &Process) -> Option<String> {
        // That host has another store. It may be an empty one that took the id, so the sender's replicas must
        // keep running.
        if self.inner.coordinator.duplicate_of(sender, self.inner.runtime.now()).is_some() {
            return None;
        }
        let listed = self.inner.coordinator.address(sender.host)?;
        if listed != sender.address {
            return self.still_runs_at(&listed, sender.host, &sender.address).await.then_some(listed);
        }
        // Copies that advertise the same address report in turn.
        let own = process.incarnation;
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

    /// Stops the host if it is the directory's only voter, although the directory has grown. Raft detects
    /// that only while a leader still has this replica as a member. The directory never shrinks to one voter.
    pub(super) async fn watch_for_growth(self) {
        let Inner { host, runtime, .. } = &*self.inner;
        let Some(raft) = host.get(DIRECTORY) else { return };
        let is_sole_voter = || raft.metrics().latest().membership.membership.voters().iter().eq([&raft.id()]);
        while !host.has_stopped() && is_sole_voter() {
            // The directory may grow during the probes.
            if self.deployment().is_some()
                && let Some(other) = self.find_growth().await
                && is_sole_voter()
            {
                self.stop(format!(
                    "the data directory of host {} is an old copy, from before its deployment grew, as the host at {other} shows. \
                     Start the host on its current directory, or on an empty one",
                    self.id()
                ))
                .await;
            }
            runtime.sleep_until(runtime.now() + GROWTH_INTERVAL).await;
        }
    }

    /// The address of a host of this deployment that knows a directory with several voters.
    async fn find_growth(&self) -> Option<String> {
        let mut asked = BTreeSet::from([self.inner.info.address.clone()]);
        let (mut addresses, mut pending) = (self.inner.client.directory_hosts(), FuturesUnordered::new());
        loop {
            for address in addresses.drain(..).filter(|address| asked.insert(address.clone())) {
                pending.push(async move { (self.probe(&address, Query::Growth).await, address) });
            }
            match pending.next().await? {
                (Some(Outcome::Growth { has_grown: true, .. }), address) => return Some(address),
                (Some(Outcome::Growth { directory, .. }), _) => addresses = directory,
                _ => {}
            }
        }
    }

    /// A host without a deployment may be about to join another, so it names no hosts.
    pub(super) fn growth(&self) -> io::Result<Outcome> {
        if self.deployment().is_none() {
            return Ok(Outcome::Growth { has_grown: false, directory: Vec::new() });
        }
        let applied = self.inner.replicas.store().read()?.applied(DIRECTORY)?;
        let has_grown = 1 < applied.membership.membership.voters().len();
        Ok(Outcome::Growth { has_grown, directory: self.inner.client.directory_hosts() })
    }

    async fn probe(&self, address: &str, query: Query) -> Option<Outcome> {
        let response = self.inner.client.transport().control(address, query);
        self.before(self.inner.runtime.now() + PROBE_TIMEOUT, response).await?.ok()?.ok()
    }

    pub(super) async fn stop_as_copy(&self, other: &str) -> Failure {
        self.stop(format!(
            "host {} already runs at {other}, so this process has stopped. To move a host, stop it before you copy its data directory, \
             and never start the original again",
            self.id()
        ))
        .await
    }

    /// Stops all replicas at once: two processes with one replica id could vote twice in a term.
    async fn stop(&self, reason: String) -> Failure {
        tracing::error!("{reason}");
        lock(&self.inner.control.contact).is_duplicate = true;
        self.inner.host.shutdown().await;
        lock(&self.inner.control.contact).stopped_as_copy = Some(reason.clone());
        Failure::Unavailable(reason)
    }
}
