//! `GrpcService`: the receiving side.

use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::{Stream, StreamExt, future, stream};
use openconsensus::{
    EntryCodec, InstallSnapshot, Message, PostcardCodec, Receiver, SnapshotPart, TypeConfig,
};
use prost::Message as _;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::config::GrpcConfig;
use crate::connection::keepalive;
use crate::network::Shared;
use crate::proto::raft_server::{Raft, RaftServer};
use crate::proto::{
    Batch, Hello, InstallSnapshotRequest, InstallSnapshotResponse, MessagesRequest, MessagesResponse,
    RaftMessage, Welcome, install_snapshot_request, messages_request,
};
use crate::receive::admission::Caller;
use crate::receive::calls::Call;
use crate::receive::rejections::Refused;
use crate::receive::snapshot::Incoming;
use crate::receive::undecodable;
use crate::send::lane::describe;
use crate::send::peer::Lane;
use crate::send::routes::Routes;
use crate::wire::versions;

/// The receiving side of the transport, made by [`GrpcNetwork::service`](crate::GrpcNetwork::service): checks who
/// speaks, decodes, and hands to the node. Cheap to clone; clones are one service.
///
/// [`GrpcServer`](crate::GrpcServer) serves it; [`into_server`](Self::into_server) makes it part of any other tonic
/// server.
pub struct GrpcService<C: TypeConfig, K = PostcardCodec> {
    inner: Arc<Inner<C>>,
    check: Option<Arc<Check<C>>>,
    codec: PhantomData<fn() -> K>,
}

/// Whether whoever has made a connection may speak for a node, or why not.
type Check<C> = dyn Fn(&Extensions, <C as TypeConfig>::NodeId) -> Result<(), String> + Send + Sync;

struct Inner<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    /// Gone when the service is closed.
    receiver: Mutex<Option<Arc<dyn Receiver<C>>>>,
    closing: watch::Sender<bool>,
}

impl<C: TypeConfig, K: EntryCodec<C>> GrpcService<C, K> {
    pub(crate) fn new(shared: Arc<Shared<C>>, receiver: Arc<dyn Receiver<C>>) -> Self {
        let inner =
            Inner { shared, receiver: Mutex::new(Some(receiver)), closing: watch::Sender::new(false) };
        Self { inner: Arc::new(inner), check: None, codec: PhantomData }
    }

    /// Lets `check` decide who may speak for a node, for a server of your own that knows the certificates of its connections. It
    /// gets the extensions of the request, where such a server leaves them, and the id that the caller claims. A caller that it
    /// refuses is not listened to, and is told the text. [`GrpcServer::with_tls`](crate::GrpcServer) needs none of this.
    ///
    /// ```
    /// # use openconsensus::{PostcardCodec, EntryCodec, TypeConfig};
    /// # use openconsensus_network_grpc::GrpcService;
    /// /// What the server has read in the certificate.
    /// #[derive(Clone)]
    /// struct CertificateOf(u64);
    ///
    /// # fn strict<C: TypeConfig<NodeId = u64>>(service: GrpcService<C>) -> GrpcService<C> where PostcardCodec: EntryCodec<C> {
    /// service.with_check(|connection, id| match connection.get::<CertificateOf>() {
    ///     Some(CertificateOf(owner)) if *owner == id => Ok(()),
    ///     Some(CertificateOf(owner)) => Err(format!("its certificate is that of node {owner}")),
    ///     None => Err("it shows no certificate".into()),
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

    /// The service in the form that a tonic server takes, with its limit on the size of requests.
    ///
    /// Its calls live as long as their senders, so a graceful shutdown of that server waits for
    /// [`close`](Self::close): keep a clone to call it on.
    pub fn into_server(self) -> RaftServer<Self> {
        let limit = self.config().message_bytes_max_usize();
        RaftServer::new(self).max_decoding_message_size(limit)
    }

    /// Ends all calls and drops the receiver. Later calls are refused.
    pub fn close(&self) {
        self.inner.closing.send_replace(true);
        drop(self.inner.receiver.lock().unwrap_or_else(PoisonError::into_inner).take());
    }

    pub(crate) fn config(&self) -> &GrpcConfig {
        &self.inner.shared.local.config
    }

    pub(crate) fn refused(&self) -> Arc<Refused> {
        self.inner.shared.refused.clone()
    }

    /// Checks who speaks.
    fn welcome(
        &self,
        hello: Option<Hello>,
        metadata: &MetadataMap,
        connection: &Extensions,
    ) -> Result<Arc<Routes<C>>, Status> {
        let shared = &self.inner.shared;
        let introduce = || {
            let id = shared.local.check::<K>(hello, metadata, connection)?;
            let checked = self.check.as_ref().map_or(Ok(()), |check| check(connection, id));
            checked.map_err(|reason| {
                Status::unauthenticated(format!("node {} rejects node {id}: {reason}", shared.local.id))
            })?;
            let peer = shared.introduced(id);
            peer.ok_or_else(|| Status::resource_exhausted("too many different senders have called this node"))
        };
        introduce().map_err(|status| self.inner.refuse(connection, status))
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
        // An error means that the service is gone altogether.
        let _closed = closing.wait_for(|closing| *closing).await;
    }

    /// The result of `work`, or a refusal if the service is closed first.
    async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Result<T, Status> {
        tokio::select! {
            biased;
            () = self.closed() => Err(self.shutting_down()),
            result = work => Ok(result),
        }
    }

    /// Shows a caller that is refused to those who look after this node.
    fn refuse(&self, connection: &Extensions, status: Status) -> Status {
        self.shared.refused.add(Caller::address(connection), status.message());
        status
    }

    /// The first request of a call, which must come soon. Nothing is read of one that should be encrypted and is not.
    async fn first<T>(&self, connection: &Extensions, requests: &mut Streaming<T>) -> Result<T, Status> {
        Caller::check_encrypted(connection).map_err(|status| self.refuse(connection, status))?;
        let limit: Duration = self.shared.local.config.connect_timeout();
        let first = self.unless_closed(timeout(limit, requests.message())).await?;
        match first {
            Ok(request) => {
                request?.ok_or_else(|| Status::cancelled("the call ended before its first request"))
            }
            Err(_) => Err(Status::deadline_exceeded(format!(
                "the first request did not come within connect_timeout_ms, {} ms",
                limit.as_millis()
            ))),
        }
    }

    /// Hands on what arrives, in order, until the sender ends the call or something is wrong with it.
    async fn listen<K: EntryCodec<C>>(
        &self,
        mut call: Call<C>,
        peer: &Routes<C>,
        address: Option<SocketAddr>,
        reported_undecodable: bool,
        requests: &mut Streaming<MessagesRequest>,
    ) -> Result<(), Status> {
        self.unless_closed(call.turn()).await?;
        // Made once: they are looked at before every request.
        let mut closed = pin!(self.closed());
        let mut replaced = pin!(call.replaced());
        loop {
            let request = tokio::select! {
                biased;
                () = &mut closed => return Err(self.shutting_down()),
                () = &mut replaced => return Err(Status::aborted("a later call of the same lane replaces this one")),
                request = requests.message() => request.map_err(|status| self.explain(&status))?,
            };
            let Some(request) = request else { return Ok(()) };
            let messages = decode::<C, K>(peer, request)
                .map_err(|reason| Status::invalid_argument(format!("from node {}: {reason}", peer.id)))?;
            peer.heard();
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
                self.shared.refused.add(address, reason);
            }
            if reason.is_some() != reported_undecodable {
                // The metadata of the next call tells the peer.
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

    /// Names the limit of this node beside the reason of a request that could not be read.
    fn explain(&self, status: &Status) -> Status {
        let local = &self.shared.local;
        let limit = local.config.message_bytes_max;
        let text = format!("{} (message_bytes_max of node {} is {limit})", describe(status), local.id);
        Status::new(status.code(), text)
    }
}

/// The messages of a request, or what is wrong with it.
fn decode<C: TypeConfig, K: EntryCodec<C>>(
    peer: &Routes<C>,
    request: MessagesRequest,
) -> Result<Vec<Message<C>>, String> {
    let Some(messages_request::Kind::Batch(Batch { messages })) = request.kind else {
        return Err("after the first request only batches may follow".into());
    };
    // Only large entries may keep the request's buffer, so only they need its size.
    let has_large = messages.iter().any(RaftMessage::has_large_entries);
    let bytes = if has_large { messages.iter().map(RaftMessage::encoded_len).sum() } else { usize::MAX };
    let mut decoded = Vec::with_capacity(messages.len());
    for mut message in messages {
        message.detach_entries(bytes);
        match peer.undecodable.decode::<C, K>(message) {
            Ok(Some(message)) => decoded.push(message),
            Ok(None) => {}
            Err(error) => return Err(format!("a message cannot be decoded: {error}")),
        }
    }
    Ok(decoded)
}

/// Whether a leader is the peer that sends its snapshot, or a node on it where hosts have many.
fn check_leader<C: TypeConfig>(peer: C::NodeId, leader: C::NodeId) -> Result<(), Status> {
    if C::host(leader) == peer {
        return Ok(());
    }
    let text = format!("node {peer} sends a snapshot in the name of node {leader}");
    Err(Status::invalid_argument(text))
}

#[async_trait]
impl<C: TypeConfig, K: EntryCodec<C>> Raft for GrpcService<C, K> {
    type MessagesStream = Pin<Box<dyn Stream<Item = Result<MessagesResponse, Status>> + Send>>;

    async fn messages(
        &self,
        request: Request<Streaming<MessagesRequest>>,
    ) -> Result<Response<Self::MessagesStream>, Status> {
        let inner = self.inner.clone();
        let (metadata, connection, mut requests) = request.into_parts();
        let first = inner.first(&connection, &mut requests).await?;
        let Some(messages_request::Kind::Start(start)) = first.kind else {
            return Err(Status::invalid_argument("the first request of a call must introduce its sender"));
        };
        let lane = Lane::from_proto(start.lane());
        let process = start.hello.as_ref().map_or(0, |hello| hello.sender_process);
        let peer = self.welcome(start.hello, &metadata, &connection)?;
        let Some(lane) = lane else {
            return Err(Status::invalid_argument(format!("lane {} is unknown", start.lane)));
        };
        Caller::note_peer(&connection);
        peer.heard();
        let (call, answers) = inner.shared.calls.begin(peer.id, process, lane);
        let welcome = Welcome { message_bytes_max: inner.shared.local.config.message_bytes_max };
        let welcome = MessagesResponse { welcome: Some(welcome), message: None };
        let (open, closed) = oneshot::channel::<()>();
        let keepalives =
            keepalive::requested(&metadata).map(|()| Ok(MessagesResponse::default())).take_until(closed);
        let mut metadata = MetadataMap::new();
        versions::announce(&C::SCHEMA, &mut metadata);
        let (address, reason) = (Caller::address(&connection), inner.undecodable(&peer));
        if let Some(reason) = &reason {
            metadata.insert_bin(undecodable::REASON_KEY, MetadataValue::from_bytes(reason.as_bytes()));
        }

        // The connection polls the stream of answers, and thereby listens: when it breaks, all of it is dropped.
        let listening = stream::once(async move {
            let end = inner.listen::<K>(call, &peer, address, reason.is_some(), &mut requests).await;
            drop(open);
            end.inspect_err(
                |status| tracing::debug!(peer = %peer.id, ?lane, "call ended: {}", status.message()),
            )
        });
        let end = listening.filter_map(|end| future::ready(end.err().map(Err)));
        let answers = answers.map(|message| {
            let message =
                RaftMessage::new::<C, K>(&message).map_err(|error| Status::internal(error.to_string()))?;
            Ok(MessagesResponse { welcome: None, message: Some(message) })
        });
        // Both end with the call.
        let answers = stream::select(answers, keepalives);
        let responses = stream::iter([Ok(welcome)]).chain(stream::select(end, answers)).boxed();
        Ok(Response::from_parts(metadata, responses, Extensions::default()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        let inner = &self.inner;
        let (metadata, connection, mut requests) = request.into_parts();
        let first = inner.first(&connection, &mut requests).await?;
        let Some(install_snapshot_request::Kind::Start(start)) = first.kind else {
            return Err(Status::invalid_argument("the first request of a call must introduce its sender"));
        };
        let peer = self.welcome(start.hello, &metadata, &connection)?;
        let meta = start
            .meta
            .ok_or_else(|| Status::invalid_argument("the first request must say what the snapshot covers"))?;
        let request: InstallSnapshot<C> = meta
            .into_request::<C, K>()
            .map_err(|error| Status::invalid_argument(format!("the request cannot be decoded: {error}")))?;
        check_leader::<C>(peer.id, request.leader)?;
        Caller::note_peer(&connection);
        peer.heard();

        let SnapshotPart { start, is_question, .. } = request.part;
        let rest =
            request.meta.size_bytes.map(|size| if is_question { 0 } else { size.saturating_sub(start) });
        let (incoming, failure) = Incoming::new(requests, rest, inner.closing.subscribe());
        let receiver = inner.receiver()?;
        let received = receiver.receive_snapshot(request, incoming.into_stream());
        let response = inner.unless_closed(received).await?.map_err(|fatal| {
            Status::unavailable(format!("node {} has stopped: {fatal}", inner.shared.local.id))
        })?;
        // What broke on the way is no refusal: the sender learns the reason.
        if let (None, None, Some(status)) = (response.installed, response.received, failure.status()) {
            return Err(status);
        }
        Ok(Response::new(response.into()))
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

    /// The name of a host was taken for that of all its nodes, so no node with another name could send a snapshot.
    #[test]
    fn a_snapshot_may_come_from_a_node_of_the_host_that_sends_it() {
        assert!(check_leader::<Text>(3, 3).is_ok());
        assert!(check_leader::<Text>(3, 1003).is_ok());
        assert!(check_leader::<Text>(3, 1004).is_err());
    }
}
