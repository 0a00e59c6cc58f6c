//! Which cluster a client talks to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use openconsensus::{ClusterId, Index};
use openconsensus_network_grpc::cluster::{ClusterPin, format_id, id_in};
use tokio::time::{Instant, timeout_at};

use super::call::Target;
use super::routing::{Need, Outcome};
use super::{ClientError, Connection};
use crate::address::for_clients;

/// How long the endpoint check waits after the first response, in addition to that response's latency.
const GRACE: Duration = Duration::from_millis(250);

/// Shared by the clones of a client.
#[derive(Debug)]
pub(super) struct Identity {
    pin: ClusterPin,
    is_explicit: bool,
    is_checked: AtomicBool,
    /// The lowest log index that the client has returned to its caller, or 0 if the caller has named the
    /// cluster.
    first_index: AtomicU64,
}

impl Default for Identity {
    fn default() -> Self {
        let (pin, is_explicit, is_checked) = Default::default();
        Self { pin, is_explicit, is_checked, first_index: Index::MAX.into() }
    }
}

impl Identity {
    /// The pin for a call. Administration of a single node must also work outside the cluster, for example
    /// before the node joins, so only an explicit id restricts it.
    pub(super) fn pin_for(&self, target: Target<'_>) -> ClusterPin {
        match target {
            Target::Once(_) if !self.is_explicit => ClusterPin::default(),
            Target::Leader | Target::Any | Target::Only(_) | Target::Once(_) => self.pin.clone(),
        }
    }
}

impl Connection {
    /// A client that uses only the cluster `id`, and skips endpoints of other clusters.
    ///
    /// Without this, a client stays with the cluster that responds first. After a restore or recovery its
    /// calls are `Refused`: create a new client.
    #[must_use]
    pub fn with_cluster_id(&self, id: ClusterId) -> Self {
        let identity = Identity {
            pin: ClusterPin::new(id),
            is_explicit: true,
            is_checked: true.into(),
            first_index: 0.into(),
        };
        Self::with_identity(self.profile, self.endpoints().to_vec(), self.options.clone(), identity)
    }

    /// Whether the caller has named the cluster.
    pub(super) fn has_explicit_id(&self) -> bool {
        self.identity.is_explicit
    }

    /// A clone for calls to single nodes, which may be outside the cluster. The caller must check who has
    /// responded.
    pub(crate) fn unpinned(&self) -> Self {
        Self { identity: Arc::default(), ..self.clone() }
    }

    /// The cluster id, once it is known.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.pin.id()
    }

    /// Notes that the caller gets `index` from this client's cluster.
    pub(super) fn note_index(&self, index: Index) {
        if index < self.identity.first_index.load(Ordering::Relaxed) {
            self.identity.first_index.fetch_min(index, Ordering::Relaxed);
        }
    }

    /// Makes the client name no cluster for an index that it has not returned itself, even if it is pinned.
    #[cfg(feature = "cli")]
    pub(crate) fn forget_indexes(&self) {
        self.identity.first_index.store(Index::MAX, Ordering::Relaxed);
    }

    /// The `cluster_id` of a request with `index`: empty, unless the index is known to be from this client's
    /// cluster.
    pub(crate) fn cluster_of(&self, index: Option<Index>) -> String {
        let is_own = index.is_some_and(|index| self.identity.first_index.load(Ordering::Relaxed) <= index);
        self.cluster_id().filter(|_| is_own).map_or_default(format_id)
    }

    /// Checks that the endpoints belong to one cluster. Calls to a single node skip this check.
    ///
    /// # Errors
    ///
    /// `Refused` if they do not.
    pub async fn check(&self) -> Result<(), ClientError> {
        self.check_endpoints(Target::Any).await
    }

    pub(super) fn needs_check(&self, target: Target<'_>) -> bool {
        let has_one_node = matches!(target, Target::Once(_)) || self.endpoints().len() < 2;
        !has_one_node && !self.identity.is_checked.load(Ordering::Acquire)
    }

    /// Before the first call, verifies that the endpoints that respond promptly belong to one cluster, and
    /// skips the others.
    pub(super) async fn check_endpoints(&self, target: Target<'_>) -> Result<(), ClientError> {
        if !self.needs_check(target) {
            return Ok(());
        }
        // A task completes the check even if every caller gives up earlier.
        let connection = self.clone();
        let check = tokio::spawn(async move { connection.check_prompt_endpoints().await });
        check.await.unwrap_or_else(|error| Err(ClientError::Failed(error.to_string())))
    }

    async fn check_prompt_endpoints(&self) -> Result<(), ClientError> {
        let started = Instant::now();
        let mut deadline = started + self.attempt_timeout().min(self.timeout() / 4);
        let mut probes: FuturesUnordered<_> =
            self.endpoints().iter().map(|address| self.probe(address)).collect();
        let (mut members, mut responsive) = (Vec::new(), Vec::new());
        while let Ok(Some(probe)) = timeout_at(deadline, probes.next()).await {
            let Some((address, id)) = probe else { continue };
            responsive.push(address);
            deadline = deadline.min(Instant::now() + started.elapsed() + GRACE);
            members.extend(id.map(|id| (address, id)));
        }
        ensure_one_cluster(&mut members)?;
        if let Some((address, id)) = members.first() {
            self.identity
                .pin
                .observe(*id)
                .map_err(|wrong| ClientError::Refused(format!("{address}: {wrong}")))?;
        }
        if let Some(first) = self.endpoints().iter().find(|endpoint| responsive.contains(&endpoint.as_str()))
        {
            self.connections.update(|router, _| router.prefer(for_clients(first)));
        }
        self.identity.is_checked.fetch_or(!responsive.is_empty(), Ordering::Release);
        Ok(())
    }

    /// Checks that the endpoints belong to one cluster, including those that take the whole timeout to
    /// respond.
    pub(super) async fn check_slow_endpoints(&self) -> Result<(), ClientError> {
        if self.identity.is_explicit || self.endpoints().len() < 2 {
            return Ok(());
        }
        let probes =
            self.endpoints().iter().map(|address| tokio::time::timeout(self.timeout(), self.probe(address)));
        let responses = futures::future::join_all(probes).await.into_iter().flatten().flatten();
        let mut members: Vec<_> = responses.filter_map(|(address, id)| Some((address, id?))).collect();
        ensure_one_cluster(&mut members)
    }

    pub(super) async fn probe<'a>(&self, address: &'a str) -> Option<(&'a str, Option<ClusterId>)> {
        let lease = self.connections.lease(address, Need::Connection, false);
        let response = async { self.ping(lease.open(ClusterPin::default()).await?.0).await }.await;
        lease.report(if response.is_ok() { Outcome::Responded } else { Outcome::Broken });
        Some((address, id_in(response.ok()?.metadata())))
    }
}

/// The ids do not show which of two clusters has the current data, so the error favours neither.
fn ensure_one_cluster(members: &mut [(&str, ClusterId)]) -> Result<(), ClientError> {
    if members.array_windows().all(|[a, b]| a.1 == b.1) {
        return Ok(());
    }
    members.sort();
    let list: Vec<_> =
        members.iter().map(|(address, id)| format!("{address} is in {}", format_id(*id))).collect();
    Err(ClientError::Refused(format!(
        "the endpoints belong to different clusters: {}; correct --endpoints, or choose one with --cluster-id. Each may have \
         writes that the other lacks, so keep the data of all",
        list.join(", ")
    )))
}
