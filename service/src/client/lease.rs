//! `Lease`: the use of one connection by an attempt or a stream.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use openconsensus_network_grpc::ByteCounts;
use openconsensus_network_grpc::cluster::ClusterPin;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::codegen::InterceptedService;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::Connections;
use super::link::Transfer;
use super::routing::{LinkId, Need, Outcome, Waiting};
use crate::proto::FORWARD_KEY;

/// A connection to one node that adds the client's metadata to each request. Pass it to a generated gRPC
/// client.
pub type Stub = InterceptedService<Channel, Metadata>;

/// Adds the cluster id to requests, and asks for proxying while the leader is unreachable.
#[derive(Clone, Debug)]
pub struct Metadata {
    pin: ClusterPin,
    forward: Option<AsciiMetadataValue>,
}

impl Metadata {
    pub(super) fn new(pin: ClusterPin, forward: Option<&str>) -> Self {
        Self { pin, forward: forward.and_then(|leader| leader.parse().ok()) }
    }
}

impl Interceptor for Metadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(leader) = &self.forward {
            request.metadata_mut().insert(FORWARD_KEY, leader.clone());
        }
        self.pin.call(request)
    }
}

/// The connection of a link. It is opened on first use.
#[derive(Clone)]
pub(super) struct Wire {
    channel: Shared<BoxFuture<'static, Result<Channel, Status>>>,
    counts: ByteCounts,
    /// The result of the first probe.
    opened: watch::Sender<Option<Result<(), Status>>>,
}

impl Wire {
    pub(super) fn new(
        channel: Shared<BoxFuture<'static, Result<Channel, Status>>>,
        counts: ByteCounts,
    ) -> Self {
        Self { channel, counts, opened: watch::Sender::new(None) }
    }

    pub(super) async fn channel(&self) -> Result<Channel, Status> {
        self.channel.clone().await
    }

    pub(super) fn set_opened(&self, result: Result<(), Status>) {
        self.opened.send_modify(|opened| _ = opened.get_or_insert(result));
    }

    async fn opened(&self) -> Result<(), Status> {
        if let Some(opened) = self.opened.borrow().clone() {
            return opened;
        }
        let mut changes = self.opened.subscribe();
        let opened = changes.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
        opened.expect("the wire owns the sender")
    }
}

/// Keeps a link open. If it is dropped without an outcome, the attempt counts as cancelled.
pub(super) struct Lease {
    connections: Connections,
    link: LinkId,
    need: Need,
    is_named: bool,
    wire: Wire,
    has_outcome: AtomicBool,
}

impl Lease {
    pub(super) fn new(
        connections: Connections,
        link: LinkId,
        need: Need,
        is_named: bool,
        wire: Wire,
    ) -> Self {
        Self { connections, link, need, is_named, wire, has_outcome: false.into() }
    }

    /// Waits until a request may be sent. Returns its stub, and the leader to which it asks to be proxied.
    pub(super) async fn open(&self, pin: ClusterPin) -> Result<(Stub, Option<String>), Status> {
        if self.need != Need::Connection {
            self.wire.opened().await?;
        }
        let channel = self.wire.channel().await?;
        let forward = (self.need == Need::Leader).then(|| self.forward()).flatten();
        Ok((InterceptedService::new(channel, Metadata::new(pin, forward.as_deref())), forward))
    }

    /// Connects, for a caller that reports no outcome.
    pub(super) async fn detach(&self, timeout: Duration) -> Result<Channel, Status> {
        let connected = tokio::time::timeout(timeout, self.wire.channel()).await;
        let channel = connected.unwrap_or_else(|_| Err(Status::unavailable("no connection in time")));
        match &channel {
            Ok(_) => self.has_outcome.store(true, Ordering::Relaxed),
            Err(_) => _ = self.report(Outcome::Broken),
        }
        channel
    }

    pub(super) fn forward(&self) -> Option<String> {
        self.connections.read(|router, now| router.forward(self.link, now))
    }

    pub(super) fn is_witness(&self) -> bool {
        self.connections.read(|router, _| router.is_witness(self.link))
    }

    /// The id of the node that the link leads to, if it has reported one.
    pub(super) fn node(&self) -> Option<u64> {
        self.connections.read(|router, _| router.node(self.link))
    }

    /// Returns whether the route follows a leader hint.
    pub(super) fn report(&self, outcome: Outcome) -> bool {
        self.has_outcome.store(true, Ordering::Relaxed);
        self.connections.update(|router, now| router.report(self.link, self.need, outcome, now))
    }

    /// Describes a request that has waited `since` then.
    pub(super) fn waiting(&self, forward: Option<String>, since: Instant) -> Waiting {
        Waiting {
            link: self.link,
            need: self.need,
            forward,
            since: self.connections.time(since),
            is_small: false,
        }
    }

    /// Resolves when the request should be sent elsewhere. The node is judged while this is polled.
    ///
    /// Call it before the request is sent, unless that is known to be small.
    pub(super) fn abandoned(&self, mut waiting: Waiting) -> impl Future<Output = ()> {
        let (counts, timing, is_small) = (&self.wire.counts, self.connections.timing(), waiting.is_small);
        let mut transfer = Transfer::new(counts.sent(), counts.received(), waiting.since);
        async move {
            if waiting.need == Need::Connection {
                return std::future::pending().await;
            }
            if self.connections.time(Instant::now()) < waiting.since + timing.tick() {
                tokio::time::sleep(timing.tick()).await;
            }
            while !self.connections.update(|router, now| {
                waiting.is_small =
                    is_small || transfer.is_over(counts.sent(), counts.received(), timing, now);
                router.should_leave(&waiting, now)
            }) {
                tokio::time::sleep(timing.tick()).await;
            }
            // The retry must find the route moved.
            self.connections.poll_now();
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let has_outcome = *self.has_outcome.get_mut();
        self.connections.update(|router, now| {
            if !has_outcome {
                router.report(self.link, self.need, Outcome::Cancelled, now);
            }
            router.release(self.link, self.is_named, now);
        });
    }
}
