//! Binds an application's clients to one cluster, and fences a cluster that was replaced.
//!
//! Recovery and restore create a cluster with a new [`ClusterId`], often at the old addresses. Sessions and
//! log indexes of the old cluster mean nothing there. The id travels in the gRPC metadata [`CLUSTER_ID_KEY`],
//! so an application's schema needs no change:
//!
//! * The server wraps its services with [`ClusterGuard::protect`].
//! * The client sends the id with a [`ClusterPin`].
//! * A recovered node calls [`fence`] on the old members, which serve [`ClusterGuard::fence_service`].
//!
//! Cluster ids prevent accidents. They are not credentials.

mod fence;

use std::fmt;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use openconsensus::{ClusterId, Raft, Standing, TypeConfig};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::service::Interceptor;
use tonic::{Request, Status};

pub use fence::{FenceService, fence};

/// The metadata key of the cluster id, as 32 hexadecimal digits. A request names the cluster that the client
/// expects, and a response that of the node.
pub const CLUSTER_ID_KEY: &str = "openconsensus-cluster-id";

/// All 32 digits of `id`. Its `Display` prints only the first 8.
pub fn format_id(id: ClusterId) -> String {
    format!("{:032x}", id.bits())
}

/// Parses the output of [`format_id`], or a UUID.
///
/// # Errors
///
/// The text is malformed or all zero.
pub fn parse_id(text: &str) -> Result<ClusterId, ParseIdError> {
    let (mut bits, mut digits) = (0_u128, 0_usize);
    for byte in text.bytes().filter(|byte| *byte != b'-') {
        bits = bits << 4 | u128::from(char::from(byte).to_digit(16).ok_or(ParseIdError)?);
        digits += 1;
    }
    (digits == 32 && bits != 0).then(|| ClusterId::new(bits)).ok_or(ParseIdError)
}

/// An error from [`parse_id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster id is a UUID or 32 hexadecimal digits, not all zero")]
#[non_exhaustive]
pub struct ParseIdError;

/// The cluster id in the metadata of a response or [`Status`]. `None` if the node is in no cluster or has no
/// guard.
pub fn id_in(metadata: &MetadataMap) -> Option<ClusterId> {
    parse_id(metadata.get(CLUSTER_ID_KEY)?.to_str().ok()?).ok()
}

/// The cluster that a client talks to: given in advance, or by default the first that it
/// [observes](Self::observe). As an [`Interceptor`], it adds the id to requests. Clones share the id, which
/// never changes once set.
#[derive(Clone, Debug, Default)]
pub struct ClusterPin(Arc<OnceLock<ClusterId>>);

impl ClusterPin {
    /// Pins `id`.
    pub fn new(id: ClusterId) -> Self {
        Self(Arc::new(id.into()))
    }

    /// The pinned id, if any.
    pub fn id(&self) -> Option<ClusterId> {
        self.0.get().copied()
    }

    /// Records the cluster that sent a response; see [`id_in`].
    ///
    /// # Errors
    ///
    /// Another cluster is pinned.
    pub fn observe(&self, found: ClusterId) -> Result<(), WrongCluster> {
        let expected = *self.0.get_or_init(|| found);
        if expected == found { Ok(()) } else { Err(WrongCluster { expected, found }) }
    }
}

impl Interceptor for ClusterPin {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(id) = self.id() {
            request.metadata_mut().insert(CLUSTER_ID_KEY, format_id(id).parse().expect("digits are ASCII"));
        }
        Ok(request)
    }
}

/// A node belongs to another cluster than the client expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "wrong cluster: expected {}, but the node belongs to {}; the address is wrong, or the cluster was restored or recovered",
    format_id(*expected),
    format_id(*found)
)]
#[non_exhaustive]
pub struct WrongCluster {
    /// The client's cluster.
    pub expected: ClusterId,
    /// The node's cluster.
    pub found: ClusterId,
}

/// Checks the cluster id of client requests on one node. Cheap to clone.
#[derive(Clone)]
pub struct ClusterGuard {
    source: Arc<dyn Fn() -> ClusterId + Send + Sync>,
    known: Arc<OnceLock<(ClusterId, http::HeaderValue)>>,
}

impl ClusterGuard {
    /// A guard that calls `source` until it returns an id other than [`ClusterId::NONE`].
    pub fn new(source: impl Fn() -> ClusterId + Send + Sync + 'static) -> Self {
        Self { source: Arc::new(source), known: Arc::default() }
    }

    /// A guard for the cluster of which `raft` is, was or becomes a member.
    pub fn for_node<C: TypeConfig>(raft: &Raft<C>) -> Self {
        let raft = raft.clone();
        Self::new(move || {
            let metrics = raft.metrics().latest();
            // A joining node may be replaying the memberships of a cluster from before a recovery.
            let is_joining = metrics.standing == Standing::Outsider;
            if is_joining { ClusterId::NONE } else { metrics.membership.membership.cluster() }
        })
    }

    /// The node's cluster, once it has one.
    pub fn id(&self) -> Option<ClusterId> {
        self.known().map(|(id, _)| *id)
    }

    /// Wraps `service`. A request that names a cluster of which this node is not a member fails unread, with
    /// `FAILED_PRECONDITION`. A request that names none is served. Every response carries the node's cluster
    /// id.
    pub fn protect<S>(&self, service: S) -> Protected<S> {
        Protected { service, guard: self.clone() }
    }

    fn known(&self) -> Option<&(ClusterId, http::HeaderValue)> {
        self.known.get().or_else(|| {
            let id = Some((self.source)()).filter(|id| !id.is_none())?;
            Some(self.known.get_or_init(|| (id, format_id(id).parse().expect("digits are ASCII"))))
        })
    }

    fn check(&self, headers: &http::HeaderMap) -> Result<(), Status> {
        let Some(value) = headers.get(CLUSTER_ID_KEY) else { return Ok(()) };
        let expected = parse_id(value.to_str().unwrap_or_default())
            .map_err(|error| Status::invalid_argument(format!("{CLUSTER_ID_KEY}: {error}")))?;
        match self.id() {
            Some(found) if found == expected => Ok(()),
            Some(found) => Err(Status::failed_precondition(WrongCluster { expected, found }.to_string())),
            None => Err(Status::failed_precondition("this node is not a member of any cluster")),
        }
    }
}

impl fmt::Debug for ClusterGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterGuard").field(&self.id()).finish()
    }
}

/// A service wrapped by [`ClusterGuard::protect`].
#[derive(Clone, Debug)]
pub struct Protected<S> {
    service: S,
    guard: ClusterGuard,
}

impl<S: NamedService> NamedService for Protected<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Protected<S>
where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error: Send + 'static,
            Future: Send + 'static,
        >,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = match self.guard.check(request.headers()) {
            Ok(()) => futures::future::Either::Left(self.service.call(request)),
            Err(status) => futures::future::Either::Right(ready(Ok(status.into_http()))),
        };
        let guard = self.guard.clone();
        Box::pin(async move {
            let mut response = response.await?;
            if let Some((_, id)) = guard.known() {
                response.headers_mut().insert(CLUSTER_ID_KEY, id.clone());
            }
            Ok(response)
        })
    }
}
