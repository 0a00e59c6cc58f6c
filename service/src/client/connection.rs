//! `Connection`: the state that the clones of a client share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use tonic::codegen::InterceptedService;

use super::ClientOptions;
use super::call::{Plan, Safety, Target};
use super::connections::Connections;
use super::identity::Identity;
use super::lease::{Metadata, Stub};
use super::routing::Need;
use super::session::CurrentSession;
use crate::Profile;
use crate::address::for_clients;

/// A longer timeout, such as `Duration::MAX`, would overflow its deadline.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_hours(30 * 365 * 24);

/// The link to one cluster, on which all clients are built. It finds the leader, retries, and numbers the
/// writes of a session.
///
/// Clones share connections, the session and the judgement of nodes. Calls run concurrently.
#[derive(Clone, Debug)]
pub struct Connection {
    pub(super) connections: Connections,
    pub(super) identity: Arc<Identity>,
    pub(super) session: Arc<CurrentSession>,
    pub(super) unknown_attempts: Arc<AtomicU64>,
    pub(super) options: ClientOptions,
    pub(super) profile: Profile,
    /// False for calls whose request may have asked not to wait.
    pub(super) retries_when_busy: bool,
}

impl Connection {
    /// A client that reaches the cluster through `endpoints`, each a `host:port`. One reachable endpoint is
    /// enough: it names the leader, and proxies calls if the client cannot connect there. The first call
    /// connects, and is `Refused` if the endpoints belong to different clusters.
    pub fn new(profile: Profile, endpoints: Vec<String>, options: ClientOptions) -> Self {
        Self::with_identity(profile, endpoints, options, Identity::default())
    }

    pub(super) fn with_identity(
        profile: Profile,
        endpoints: Vec<String>,
        options: ClientOptions,
        identity: Identity,
    ) -> Self {
        Self {
            connections: Connections::new(endpoints, &options, identity.pin_for(Target::Any)),
            identity: identity.into(),
            retries_when_busy: false,
            session: Arc::default(),
            unknown_attempts: Arc::default(),
            options,
            profile,
        }
    }

    /// A clone whose calls each have this `timeout`.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { options: ClientOptions { timeout, ..self.options.clone() }, ..self.clone() }
    }

    /// A clone whose attempts may each use the whole timeout, for calls that no other node can serve.
    #[cfg(feature = "cli")]
    pub(crate) fn without_attempt_timeout(mut self) -> Self {
        self.options.attempt_timeout = Duration::MAX;
        self
    }

    /// A clone whose calls back off and retry while the node is busy, instead of failing with
    /// [`Busy`](super::ClientError::Busy).
    #[must_use]
    pub fn retrying_when_busy(&self) -> Self {
        Self { retries_when_busy: true, ..self.clone() }
    }

    /// The timeout of one call, including its retries.
    pub fn timeout(&self) -> Duration {
        self.options.timeout.min(TIMEOUT_MAX)
    }

    /// Gives this client its own count of [unknown attempts](Self::unknown_attempts), starting at zero.
    pub(crate) fn with_own_count(self) -> Self {
        Self { unknown_attempts: Arc::default(), ..self }
    }

    /// How many write attempts had an unknown outcome, in this client and its clones.
    pub fn unknown_attempts(&self) -> u64 {
        self.unknown_attempts.load(Ordering::Relaxed)
    }

    /// How long a call waits at a silent node.
    pub fn attempt_timeout(&self) -> Duration {
        self.options.attempt_timeout.min(self.timeout())
    }

    /// The configured endpoints.
    pub fn endpoints(&self) -> &[String] {
        self.connections.endpoints()
    }

    /// The endpoints, and also the known members if the client has left its endpoints.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.connections.read(|router, _| {
            let is_at_endpoint =
                self.endpoints().iter().any(|endpoint| router.route() == Some(for_clients(endpoint)));
            if is_at_endpoint { self.endpoints().to_vec() } else { router.candidates() }
        })
    }

    /// The program that the client belongs to.
    pub fn profile(&self) -> Profile {
        self.profile
    }

    /// The configured options.
    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// Connects to `address`, for a stream that the caller manages itself.
    ///
    /// # Errors
    ///
    /// The connection failed, so nothing was sent.
    pub(crate) async fn stub(&self, address: &str, target: Target<'_>) -> Result<Stub, Status> {
        let lease = self.connections.lease(address, Need::Connection, true);
        let timeout = if matches!(target, Target::Once(_)) {
            self.timeout()
        } else {
            self.connections.timing().connect
        };
        let channel = lease.detach(timeout).await?;
        let forward = matches!(target, Target::Leader).then(|| lease.forward()).flatten();
        let metadata = Metadata::new(self.identity.pin_for(target), forward.as_deref());
        Ok(InterceptedService::new(channel, metadata))
    }

    /// Records that `address` could not serve a request, so that the next call tries another node.
    pub(crate) fn avoid(&self, address: &str) {
        self.connections.update(|router, _| router.avoid(for_clients(address)));
    }

    /// Whether to reopen a stream that was opened at `since`, so that certificates are verified again.
    pub(crate) fn is_old(&self, since: Instant) -> bool {
        self.connections.timing().link_age_max <= since.elapsed()
    }

    /// The plan for a call with the client's timeout.
    pub(crate) fn plan<'a>(&self, target: Target<'a>, safety: Safety) -> Plan<'a> {
        Plan {
            target,
            safety,
            timeout: self.timeout(),
            work: Duration::ZERO,
            needs_leader: !matches!(target, Target::Once(_)),
        }
    }
}
