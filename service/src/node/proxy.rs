//! Proxies calls for clients that cannot reach the leader, for example through a port-forward.
//!
//! The library's write forwarding is not used: it would bypass the leader's checks of disk space and request
//! bytes, and does not cover status or waiting for a learner.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use openconsensus_network_grpc::cluster::{CLUSTER_ID_KEY, format_id};
use openconsensus_network_grpc::{ON_BEHALF_OF_CLIENT_KEY, is_admin};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::Channel;

use super::plan::Plan;
use crate::address::{NodeList, for_clients, split};
use crate::client::{Connections, describe, is_not_sent};
use crate::proto::{ADMIN_SERVICE, FORWARD_KEY};
use crate::server::AnyRaft;
use crate::server::LEADER_ONLY;

/// Wraps a client service, and acts on requests with the metadata [`FORWARD_KEY`].
#[derive(Clone)]
pub(super) struct Proxy<S> {
    local: S,
    upstream: Arc<Upstream>,
    leader_only: &'static [&'static str],
}

/// The connections to the other members, shared by all services.
pub(super) struct Upstream {
    raft: AnyRaft,
    overrides: NodeList,
    connections: Connections,
}

impl<S> Proxy<S> {
    pub(super) fn new(local: S, upstream: Arc<Upstream>, leader_only: &'static [&'static str]) -> Self {
        Self { local, upstream, leader_only }
    }
}

impl<S: NamedService> NamedService for Proxy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Proxy<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !, Future: Send>,
    S: Clone + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.local.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Some((id, address)) = self.upstream.route(&mut request, self.leader_only) else {
            return Box::pin(self.local.call(request));
        };
        let Self { mut local, upstream, .. } = self.clone();
        Box::pin(async move {
            let Some(channel) = upstream.channel(id, &address).await else {
                poll_fn(|context| local.poll_ready(context)).await?;
                return local.call(request).await;
            };
            upstream.forward(channel, &address, request).await
        })
    }
}

impl Upstream {
    pub(super) fn new(raft: AnyRaft, plan: &Plan) -> Arc<Self> {
        let connections = Connections::between_nodes(plan.tls.clone());
        Arc::new(Self { raft, overrides: plan.peer_via.clone(), connections })
    }

    fn channel<'a>(&'a self, id: u64, address: &'a str) -> BoxFuture<'a, Option<Channel>> {
        Box::pin(self.connections.channel_to_member(id, address))
    }

    fn forward<'a>(
        &'a self,
        channel: Channel,
        address: &'a str,
        request: http::Request<Body>,
    ) -> BoxFuture<'a, Result<http::Response<Body>, !>> {
        Box::pin(async move {
            let cluster = request.headers().get(CLUSTER_ID_KEY).cloned();
            let response = send(channel, request).await.inspect(|response| {
                // A node of another cluster may have the member's id.
                if response
                    .headers()
                    .get(CLUSTER_ID_KEY)
                    .is_some_and(|theirs| Some(theirs) != cluster.as_ref())
                {
                    self.connections.disconnect(address);
                }
            });
            Ok(response.unwrap_or_else(|error| {
                self.connections.disconnect(address);
                let status = Status::from_error(error.into());
                let text = format!("forwarding to {address} failed: {}", describe(&status));
                let status = if is_not_sent(&status) {
                    Status::failed_precondition(text)
                } else {
                    Status::unavailable(text)
                };
                status.into_http()
            }))
        })
    }

    /// The member to forward `request` to, if any. Removes the forwarding metadata, so a request takes one
    /// hop at most.
    fn route(&self, request: &mut http::Request<Body>, leader_only: &[&str]) -> Option<(u64, String)> {
        let wanted = request.headers_mut().remove(FORWARD_KEY)?;
        let metrics = self.raft.latest_metrics();
        let membership = &metrics.membership.membership;
        let (id, address) = membership.nodes().iter().find(|(id, address)| {
            wanted == for_clients(address) || wanted == "leader" && metrics.leader == Some(**id)
        })?;
        let (service, method) = request.uri().path().strip_prefix('/')?.split_once('/')?;
        let is_admin_service = service == ADMIN_SERVICE;
        let needs_leader = leader_only.contains(&method) || is_admin_service && LEADER_ONLY.contains(&method);
        let is_eligible =
            is_admin_service && method == "Status" || needs_leader && metrics.leader == Some(*id);
        if *id == metrics.id || !is_eligible {
            return None;
        }
        if !is_admin(request.extensions()) {
            // The leader sees this node's certificate, which has admin rights.
            request.headers_mut().insert(ON_BEHALF_OF_CLIENT_KEY, http::HeaderValue::from_static("1"));
        }
        request.headers_mut().insert(CLUSTER_ID_KEY, format_id(membership.cluster()).parse().ok()?);
        // An override of only the peer port says nothing about a separate client port.
        let covers_clients = |via: &&String| split(via).1.is_some() || split(address).1.is_none();
        Some((*id, self.overrides.0.get(id).filter(covers_clients).unwrap_or(address).clone()))
    }
}

async fn send(
    mut channel: Channel,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, tonic::transport::Error> {
    poll_fn(|context| channel.poll_ready(context)).await?;
    channel.call(request).await
}
