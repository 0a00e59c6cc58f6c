//! `NodeHandle`: the access that services and tasks have to their node.

use std::fmt;
use std::sync::Arc;

use openconsensus::Raft;
use openconsensus_network_grpc::Services;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

use super::discovery::Discovery;
use super::limits::Limits;
use super::plan::Plan;
use super::proxy::{Proxy, Upstream};
use super::{Service, Types};
use crate::Store;
use crate::grpc::raw::RawServer;
use crate::server::{AdminCalls, AdminService, AnyRaft, Intake};

/// A handle of a running node. Cheap to clone.
pub struct NodeHandle<P: Service>(pub(super) Arc<Parts<P>>);

pub(super) struct Parts<P: Service> {
    pub(super) store: Arc<P::Store>,
    pub(super) reader: <P::Store as Store>::Reader,
    pub(super) admin: Arc<AdminService<Types<P>>>,
    pub(super) frontend: Frontend,
    pub(super) discovery: Arc<Discovery>,
    /// Each running query holds a read lock.
    pub(super) queries: Arc<RwLock<()>>,
}

/// What [`NodeHandle::manage`] puts before a service.
pub(super) struct Frontend {
    upstream: Arc<Upstream>,
    intake: Intake,
    request_bytes_max: usize,
}

impl Frontend {
    pub(super) fn new(raft: AnyRaft, plan: &Plan, limits: &Limits) -> Self {
        Self {
            upstream: Upstream::new(raft, plan),
            intake: limits.intake(),
            request_bytes_max: limits.request_bytes_max,
        }
    }

    /// The administration service. This is not generic, so it is compiled once.
    pub(super) fn admin(&self, calls: Arc<AdminCalls>) -> Services {
        let limited = self.intake.clone().before(RawServer::new(calls, self.request_bytes_max));
        Services::default().with(Proxy::new(limited, self.upstream.clone(), &[]))
    }
}

impl<P: Service> NodeHandle<P> {
    /// The node id.
    pub fn id(&self) -> u64 {
        self.raft().id()
    }

    /// The address that peers and clients use.
    pub fn address(&self) -> &str {
        &self.0.admin.info().address
    }

    /// The Raft node. A follower rejects writes and membership changes instead of forwarding them.
    pub fn raft(&self) -> &Raft<Types<P>> {
        self.0.admin.raft()
    }

    pub(crate) fn discovery(&self) -> Arc<Discovery> {
        self.0.discovery.clone()
    }

    /// The store that the node was built with.
    pub fn store(&self) -> &P::Store {
        &self.0.store
    }

    /// Reads the local state. For a linearizable read, call [`Raft::read`] first.
    pub fn reader(&self) -> &<P::Store as Store>::Reader {
        &self.0.reader
    }

    /// A shutdown waits until the result is dropped.
    pub(crate) async fn begin_query(&self) -> OwnedRwLockReadGuard<()> {
        self.0.queries.clone().read_owned().await
    }

    /// The administration service.
    pub(crate) fn admin(&self) -> &Arc<AdminService<Types<P>>> {
        &self.0.admin
    }

    /// The size limit of a request, for the `max_decoding_message_size` of a generated server.
    pub fn request_bytes_max(&self) -> usize {
        self.0.frontend.request_bytes_max
    }

    /// Wraps `service`, so that its requests count towards the node's [byte
    /// limit](super::NodeBuilder::request_bytes_max), and followers proxy its `leader_only` methods for
    /// clients that cannot reach the leader.
    ///
    /// A request counts until its extensions are dropped. A method with a stream of requests must release
    /// each with [`RequestPermits::take`](crate::server::RequestPermits::take), or it blocks the node's other
    /// large requests.
    pub fn manage<S>(&self, service: S, leader_only: &'static [&'static str]) -> Services
    where
        S: tonic::codegen::Service<Request<Body>, Response = Response<Body>, Error = !, Future: Send>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        let limited = self.0.frontend.intake.clone().before(service);
        Services::default().with(Proxy::new(limited, self.0.frontend.upstream.clone(), leader_only))
    }
}

impl<P: Service> Clone for NodeHandle<P> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<P: Service> fmt::Debug for NodeHandle<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("id", &self.id()).field("address", &self.address()).finish()
    }
}
