//! `GrpcService`: the handlers of the `Messages` and `InstallSnapshot` calls.

use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, StreamExt, future, stream};
use openconsensus::unstable::BatchWriter;
use openconsensus::wire::SnapshotPart;
use openconsensus::{ByteForm, EntryCodec, InstallSnapshot, Receiver, TypeConfig};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::config::GrpcConfig;
use crate::connection::keepalive;
use crate::network::Shared;
use crate::proto::raft_server::{Raft, RaftServer};
use crate::proto::{
    Hello, InstallSnapshotRequest, InstallSnapshotResponse, MessagesRequest, MessagesResponse, Welcome,
    install_snapshot_request, messages_request,
};
use crate::receive::admission::Caller;
use crate::receive::calls::Call;
use crate::receive::rejections::Rejections;
use crate::receive::snapshot::Incoming;
use crate::receive::undecodable;
use crate::send::lane::describe;
use crate::send::peer::Lane;
use crate::send::routes::Routes;
use crate::wire::{compression, versions};

/// The receiving side of the transport, created by [`GrpcNetwork::service`](crate::GrpcNetwork::service). It
/// checks each caller, decodes its messages and delivers them to the node. Cheap to clone; clones share their
/// state.
///
/// Serve it with [`GrpcServer`](crate::GrpcServer), or add it to any tonic server with
/// [`into_server`](Self::into_server).
pub struct GrpcService<C: TypeConfig, K> {
    inner: Arc<Inner<C>>,
    check: Option<Arc<Check<C>>>,
    codec: PhantomData<fn() -> K>,
}

/// Decides whether the caller on a connection may act as the given node. An error holds the reason.
type Check<C> = dyn Fn(&Extensions, <C as TypeConfig>::NodeId) -> Result<(), String> + Send + Sync;

pub(crate) type Responses = Pin<Box<dyn Stream<Item = Result<MessagesResponse, Status>> + Send>>;

struct Inner<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    /// `None` once the service is closed.
    receiver: Mutex<Option<Arc<dyn Receiver<C>>>>,
    closing: watch::Sender<bool>,
}

impl<C: TypeConfig, K: EntryCodec<C>> GrpcService<C, K> {
    pub(crate) fn new(shared: Arc<Shared<C>>, receiver: Arc<dyn Receiver<C>>) -> Self {
        let inner =
            Inner { shared, receiver: Mutex::new(Some(receiver)), closing: watch::Sender::new(false) };
        Self { inner: Arc::new(inner), check: None, codec: PhantomData }
    }

    /// Authenticates peers with `check`, for a custom server that verifies certificates itself. `check`
    /// receives the request's extensions, where such a server stores the certificate, and the id that the
    /// caller claims. An error rejects the call, and its text is sent to the caller.
    /// [`GrpcServer::with_tls`](crate::GrpcServer) makes this check itself.
    ///
    /// ```
    /// # use openconsensus::{PostcardCodec, EntryCodec, TypeConfig};
    /// # use openconsensus_network_grpc::GrpcService;
    /// /// The node id that the server read from the certificate.
    /// #[derive(Clone)]
    /// struct CertificateOf(u64);
    ///
    /// # fn strict<C: TypeConfig<NodeId = u64>>(service: GrpcService<C, PostcardCodec>) -> GrpcService<C, PostcardCodec> where PostcardCodec: EntryCodec<C> {
    /// service.with_check(|connection, id| match connection.get::<CertificateOf>() {
    ///     Some(CertificateOf(owner)) if *owner == id => Ok(()),
    ///     Some(CertificateOf(owner)) => Err(format!("its certificate is that of node {owner}")),
    ///     None => Err("it sent no certificate".into()),
    /// })
    /// # }
    /// ```
    #[must_use = "the original service still accepts every caller"]
    pub fn with_check(
        self,
        check: impl Fn(&Extensions, C::NodeId) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self { check: Some(Arc::new(check)), ..self }
    }

    /// Wraps the service for a tonic server, and applies the request size limit. That server must
    /// authenticate its callers: see [`with_check`](Self::with_check).
    ///
    /// Peers keep their calls open indefinitely, so a graceful shutdown of that server blocks until
    /// [`close`](Self::close) is called. Keep a clone for that.
    pub fn into_server(self) -> RaftServer<Self> {
        let limit = self.config().message_bytes_max_usize();
        RaftServer::new(self).max_decoding_message_size(limit)
    }

    /// Ends all calls and drops the receiver. Later calls are rejected.
    pub fn close(&self) {
        self.inner.closing.send_replace(true);
        drop(self.inner.receiver.lock().unwrap_or_else(PoisonError::into_inner).take());
    }

    pub(crate) fn config(&self) -> &GrpcConfig {
        &self.inner.shared.local.config
    }

    pub(crate) fn rejections(&self) -> Arc<Rejections> {
        self.inner.shared.rejections.clone()
    }

    /// Validates the handshake and registers the peer.
    fn accept_peer(
        &self,
        mut hello: Option<Hello>,
        metadata: &MetadataMap,
        connection: &Extensions,
    ) -> Result<Arc<Routes<C>>, Status> {
        let shared = &self.inner.shared;
        if let Some(Hello { recipient_id, .. }) = &mut hello
            && *recipient_id != shared.local.id.to_string()
            && self.inner.receiver().is_ok_and(|receiver| receiver.takes_calls_for(recipient_id))
        {
            *recipient_id = shared.local.id.to_string();
        }
        let of_this_cluster = hello.as_ref().filter(|hello| hello.cluster == shared.local.config.cluster);
        let recipient = of_this_cluster.map(|hello| hello.recipient_id.clone());
        let handshake = || {
            let id = shared.local.check::<K>(hello, metadata, connection).map_err(|status| {
                let wrong_id = |wanted| self.inner.receiver().ok()?.on_call_rejected(shared.local.id, wanted);
                recipient.as_deref().and_then(wrong_id).map_or(status, Status::failed_precondition)
            })?;
            let checked = self.check.as_ref().map_or(Ok(()), |check| check(connection, id));
            checked.map_err(|reason| {
                Status::unauthenticated(format!("node {} rejects node {id}: {reason}", shared.local.id))
            })?;
            let peer = shared.register_inbound(id);
            peer.ok_or_else(|| Status::resource_exhausted("too many different senders have called this node"))
        };
        handshake().inspect_err(|status| {
            shared.rejections.add_peer(Caller::address(connection), status.message(), recipient.as_deref())
        })
    }
}

impl<C: TypeConfig> Inner<C> {
    fn receiver(&self) -> Result<Arc<dyn Receiver<C>>, Status> {
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner).clone();
        receiver.ok_or_else(|| self.shutting_down())
    }

    fn shutting_down(&self) -> Status {
        Status::unavailable(format!("node {} is shutting down", self.shared.local.id))
    }

    /// Resolves when the service is closed.
    async fn closed(&self) {
        let mut closing = self.closing.subscribe();
        // An error means that the service was dropped, which also counts as closed.
        let _closed = closing.wait_for(|closing| *closing).await;
    }

    /// Runs `work`. Fails if the service is closed first.
    async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Result<T, Status> {
        tokio::select! {
            biased;
            () = self.closed() => Err(self.shutting_down()),
            result = work => Ok(result),
        }
    }

    /// Records a rejection for the operator, and returns `status`.
    fn reject(&self, connection: &Extensions, status: Status) -> Status {
        self.shared.rejections.add_peer(Caller::address(connection), status.message(), None);
        status
    }

    /// Reads the first request of a call, within the connect timeout. Rejects a plaintext call unread if TLS
    /// is required.
    async fn first_request<T>(
        &self,
        connection: &Extensions,
        requests: &mut Streaming<T>,
    ) -> Result<T, Status> {
        Caller::check_encrypted(connection).map_err(|status| self.reject(connection, status))?;
        let limit: Duration = self.shared.local.config.connect_timeout();
        let first = self.unless_closed(timeout(limit, requests.message())).await?;
        match first {
            Ok(request) => {
                request?.ok_or_else(|| Status::cancelled("the call ended before its first request"))
            }
            Err(_) => Err(Status::deadline_exceeded(format!(
                "the first request did not arrive within connect_timeout_ms, {} ms",
                limit.as_millis()
            ))),
        }
    }

    /// Delivers the call's messages in order, until the sender ends the call or it fails.
    async fn deliver_messages<K: EntryCodec<C>>(
        &self,
        mut call: Call<C>,
        peer: &Routes<C>,
        address: Option<SocketAddr>,
        reported_undecodable: bool,
        requests: &mut Streaming<MessagesRequest>,
    ) -> Result<(), Status> {
        self.unless_closed(call.wait_for_previous()).await?;
        // Created once, because they are polled before every request.
        let mut closed = pin!(self.closed());
        let mut replaced = pin!(call.replaced());
        loop {
            let request = tokio::select! {
                biased;
                () = &mut closed => return Err(self.shutting_down()),
                () = &mut replaced => return Err(Status::aborted("a later call of the same lane replaces this one")),
                request = requests.message() => request.map_err(|status| self.add_size_limit(&status))?,
            };
            let Some(request) = request else { return Ok(()) };
            let messages = unpack(request, self.shared.local.config.message_bytes_max_usize())
                .and_then(|batch| {
                    let messages = peer.undecodable.decode::<C, K>(batch);
                    messages.map_err(|error| format!("a message cannot be decoded: {error}"))
                })
                .map_err(|reason| Status::invalid_argument(format!("from node {}: {reason}", peer.id)))?;
            peer.on_message_received();
            let receiver = self.receiver()?;
            let received = tokio::select! {
                biased;
                () = &mut closed => return Err(self.shutting_down()),
                received = receiver.receive(peer.id, messages) => received,
            };
            received.map_err(|fatal| {
                Status::unavailable(format!("node {} has stopped: {fatal}", self.shared.local.id))
            })?;
            let reason = self.undecodable(peer);
            if let Some(reason) = &reason {
                self.shared.rejections.add(address, reason);
            }
            if reason.is_some() != reported_undecodable {
                // Make the peer reconnect, so that it receives the new status in the response metadata.
                return Err(Status::aborted(
                    reason.unwrap_or_else(|| "reconnect to clear an earlier decode error".into()),
                ));
            }
        }
    }

    /// Why this node drops messages of `peer`, if it does.
    fn undecodable(&self, peer: &Routes<C>) -> Option<String> {
        let (id, reason) = (self.shared.local.id, peer.undecodable.reason()?);
        Some(format!(
            "node {id} cannot decode the entries of node {}, which a newer or different program wrote: {reason}; \
             keep the data of node {id}, and run it with the build of that leader",
            peer.id
        ))
    }

    /// Adds this node's size limit to the error of a request that could not be read.
    fn add_size_limit(&self, status: &Status) -> Status {
        let local = &self.shared.local;
        let limit = local.config.message_bytes_max;
        let text = format!("{} (message_bytes_max of node {} is {limit})", describe(status), local.id);
        Status::new(status.code(), text)
    }
}

/// The batch of a request. A compressed one may expand to `bytes_max`.
fn unpack(request: MessagesRequest, bytes_max: usize) -> Result<Bytes, String> {
    match request.kind {
        Some(messages_request::Kind::Batch(batch)) => Ok(batch),
        Some(messages_request::Kind::CompressedBatch(frame)) => compression::decompress(&frame, bytes_max),
        Some(messages_request::Kind::Start(_)) | None => {
            Err("after the first request only batches may follow".to_owned())
        }
    }
}

/// Checks that the snapshot's leader is the sending peer or, under Multi-Raft, a node on that host.
fn check_leader<C: TypeConfig>(peer: C::NodeId, leader: C::NodeId) -> Result<(), Status> {
    if C::host(leader) == peer {
        return Ok(());
    }
    let text = format!("node {peer} sends a snapshot in the name of node {leader}");
    Err(Status::invalid_argument(text))
}

#[async_trait]
impl<C: TypeConfig, K: EntryCodec<C>> Raft for GrpcService<C, K> {
    type MessagesStream = Responses;

    async fn messages(
        &self,
        request: Request<Streaming<MessagesRequest>>,
    ) -> Result<Response<Self::MessagesStream>, Status> {
        let inner = self.inner.clone();
        let (metadata, connection, mut requests) = request.into_parts();
        let first = inner.first_request(&connection, &mut requests).await?;
        let Some(messages_request::Kind::Start(start)) = first.kind else {
            return Err(Status::invalid_argument("the first request of a call must introduce its sender"));
        };
        let lane = Lane::from_proto(start.lane());
        let process = start.hello.as_ref().map_or(0, |hello| hello.sender_process);
        let peer = self.accept_peer(start.hello, &metadata, &connection)?;
        let Some(lane) = lane else {
            return Err(Status::invalid_argument(format!("lane {} is unknown", start.lane)));
        };
        Caller::mark_as_peer(&connection);
        peer.on_message_received();
        let (call, outbound) = inner.shared.calls.begin(peer.id, process, lane);
        let welcome = Welcome { message_bytes_max: inner.shared.local.config.message_bytes_max };
        let welcome = MessagesResponse { welcome: Some(welcome), batch: Bytes::new() };
        let (open, closed) = oneshot::channel::<()>();
        let keepalives =
            keepalive::requested(&metadata).map(|()| Ok(MessagesResponse::default())).take_until(closed);
        let mut metadata = MetadataMap::new();
        versions::announce(&C::SCHEMA, &mut metadata);
        compression::announce(&mut metadata);
        let (address, reason) = (Caller::address(&connection), inner.undecodable(&peer));
        if let Some(reason) = &reason {
            metadata.insert_bin(undecodable::REASON_KEY, MetadataValue::from_bytes(reason.as_bytes()));
        }

        // The read loop runs inside the response stream, so a broken connection drops both together.
        let delivering = stream::once(async move {
            let end =
                inner.deliver_messages::<K>(call, &peer, address, reason.is_some(), &mut requests).await;
            drop(open);
            end.inspect_err(
                |status| tracing::debug!(peer = %peer.id, ?lane, "call ended: {}", status.message()),
            )
        });
        let end = delivering.filter_map(|end| future::ready(end.err().map(Err)));
        let outbound = outbound.map(|message| {
            let mut batch = Vec::new();
            let pushed = BatchWriter::default().push::<C, K>(&message, &mut batch);
            pushed.map_err(|error| Status::internal(error.to_string()))?;
            Ok(MessagesResponse { welcome: None, batch: batch.into() })
        });
        // Both streams end with the call.
        let outbound = stream::select(outbound, keepalives);
        let responses = stream::iter([Ok(welcome)]).chain(stream::select(end, outbound)).boxed();
        Ok(Response::from_parts(metadata, responses, Extensions::default()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        let inner = &self.inner;
        let (metadata, connection, mut requests) = request.into_parts();
        let first = inner.first_request(&connection, &mut requests).await?;
        let Some(install_snapshot_request::Kind::Start(start)) = first.kind else {
            return Err(Status::invalid_argument("the first request of a call must introduce its sender"));
        };
        let peer = self.accept_peer(start.hello, &metadata, &connection)?;
        let request = InstallSnapshot::<C>::from_bytes::<K>(start.request)
            .map_err(|error| Status::invalid_argument(format!("the request cannot be decoded: {error}")))?;
        check_leader::<C>(peer.id, request.leader)?;
        Caller::mark_as_peer(&connection);
        peer.on_message_received();

        let SnapshotPart { start, is_offset_probe, .. } = request.part;
        let expected_bytes =
            request.meta.size_bytes.map(|size| if is_offset_probe { 0 } else { size.saturating_sub(start) });
        let decompressed_max =
            compression::is_announced(&metadata).then(|| self.config().message_bytes_max_usize());
        let (incoming, failure) =
            Incoming::new(requests, expected_bytes, decompressed_max, inner.closing.subscribe());
        let receiver = inner.receiver()?;
        let received = receiver.receive_snapshot(request, incoming.into_stream());
        let response = inner.unless_closed(received).await?.map_err(|fatal| {
            Status::unavailable(format!("node {} has stopped: {fatal}", inner.shared.local.id))
        })?;
        // A failed transfer is not a rejection by the node, so report its cause to the sender.
        if let (None, None, Some(status)) = (response.installed, response.received, failure.status()) {
            return Err(status);
        }
        let response =
            ByteForm::<C>::to_bytes::<K>(&response).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(InstallSnapshotResponse { response: response.into() }))
    }
}

/// A [`GrpcService`] without its type parameters, so that tonic's server is compiled once.
pub(crate) struct AnyService(pub(crate) Box<dyn Raft<MessagesStream = Responses>>);

#[async_trait]
impl Raft for AnyService {
    type MessagesStream = Responses;

    async fn messages(
        &self,
        request: Request<Streaming<MessagesRequest>>,
    ) -> Result<Response<Responses>, Status> {
        self.0.messages(request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        self.0.install_snapshot(request).await
    }
}

impl<C: TypeConfig, K> Clone for GrpcService<C, K> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), check: self.check.clone(), codec: PhantomData }
    }
}

impl<C: TypeConfig, K> fmt::Debug for GrpcService<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcService").field("local", &self.inner.shared.local).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Text;

    /// Under Multi-Raft the sender's id is a host id, which may differ from the leader's node id.
    #[test]
    fn snapshot_leader_must_be_on_sending_host() {
        assert!(check_leader::<Text>(3, 3).is_ok());
        assert!(check_leader::<Text>(3, 1003).is_ok());
        assert!(check_leader::<Text>(3, 1004).is_err());
    }
}
