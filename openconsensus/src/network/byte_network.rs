//! A network over one function from bytes to bytes.

mod chunks;
mod client;
mod inbound;
mod own_address;
mod replies;
#[cfg(test)]
mod tests;
mod upload;
mod uploads;
mod wire;

use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use anyerror::AnyError;
use bytes::Bytes;

use crate::codec::byte_form::ByteForm;
use crate::codec::form::{Field, Kind, OLD_PEER, Undecodable};
use crate::codec::{CommandGuard, EntryCodec};
use crate::config::Config;
use crate::host::Host;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::network::receiver::Receiver;
use crate::network::request_network::RequestNetworkLimits;
use crate::network::request_network::lanes::{Executor, Lanes, Position};
use crate::network::{NetworkError, RaftNetwork};
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, Binding, BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::storage::owner::Owner;
use crate::types::{CodecError, Schema, TypeConfig};

use chunks::Chunks;
use client::Client;
use inbound::{BATCH_BYTES_MAX, Inbound};
use own_address::OwnAddress;
use replies::Replies;
use uploads::Uploads;
use wire::{Header, Piece, Request, Response};

/// For this long after a failed heartbeat, a query of the peer's schema fails without a call.
const DOWN_FOR: Duration = Duration::from_millis(500);

/// Responses carry replies only for this long after a successful call to the caller's address in the
/// membership. Then the replies travel as calls, until one succeeds. So a leader that its followers cannot
/// call, and that thus serves none of their clients, loses its quorum.
const CALLABLE_ELECTION_TIMEOUTS: u32 = 3;

/// Small messages wait for an earlier call for at most the election timeout divided by this, which ends
/// before their own call is late. The earlier one may be connecting, while they hold all open connections of
/// the pool.
const OVERTAKE_DIVISOR: u32 = 3;

/// A call from bytes to bytes, such as an HTTP POST or a unary RPC. [`ByteNetwork`] turns it into a
/// [`RaftNetwork`].
pub trait ByteTransport<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Passes `request` to [`ByteNetwork::handle`] on `peer`, whose address is `node`, and returns the
    /// result.
    ///
    /// Calls run concurrently, and must not wait for each other: use a connection pool or a multiplexing
    /// protocol. They may arrive in any order. Set no timeout and do not retry: the network drops the future
    /// of an unanswered call, and it or Raft retransmits after an error.
    fn call(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: Vec<u8>,
    ) -> impl Future<Output = io::Result<Vec<u8>>> + MaybeSend;

    /// A hint to close the connections to `peer` at `node`, and to stop reconnecting. Either the network has
    /// not needed them for 10 to 20 seconds, as after a removal or move, or a [`ByteNetwork`] has reached the
    /// wrong node on one. A later call, which may already have begun, must connect again. Must not block. The
    /// default does nothing.
    fn forget(&self, peer: C::NodeId, node: &C::Node) {
        let _ = (peer, node);
    }

    /// The size of the largest request. Larger commands take several calls. It must leave room for an encoded
    /// membership. Called once. The default is 1 MiB.
    fn call_bytes_max(&self) -> u64 {
        1 << 20
    }

    /// The limits of queues, timeouts and backoff. Called once.
    fn limits(&self) -> RequestNetworkLimits {
        RequestNetworkLimits::default()
    }
}

/// A [`RaftNetwork`] on top of a [`ByteTransport`], with the codec `K`. Cheap to clone; all clones are one
/// network.
///
/// It pipelines and orders messages, sends snapshots in chunks, learns return addresses, reports unreachable
/// peers and exchanges schemas. It rejects a call for another cluster, node, codec or schema, but does not
/// authenticate peers. See [the guide](crate::guide::custom_parts#a-transport-in-one-function).
///
/// ```
/// # use openconsensus::*;
/// async fn start<C: TypeConfig, K: EntryCodec<C>>(
///     (id, address): (C::NodeId, C::Node),
///     runtime: impl AsyncRuntime,
///     transport: impl ByteTransport<C>,
///     log: impl RaftLogStorage<C>,
///     state_machine: impl RaftStateMachine<C>,
/// ) -> Result<(Raft<C>, ByteNetwork<C, K>), StartError> {
///     let network = ByteNetwork::new(runtime.clone(), transport, "orders", id, address);
///     let raft = Raft::start(id, Config::default(), runtime, network.clone(), log, state_machine).await?;
///     network.attach(&raft);
///     // The server responds to each request with `network.handle(body).await`.
///     Ok((raft, network))
/// }
/// ```
///
/// # Calls per write
///
/// A follower returns its reply to an append or heartbeat in the response to that call, if the reply is ready
/// within 5 ms. A slower reply travels as a call of its own, so a slow disk keeps no call open. A near peer
/// gets fewer, larger batches of entries, while a distant peer gets up to eight calls at once.
///
/// A write takes two calls on three voters if another follows within 3 ms of its response, and concurrent
/// writes share them. Otherwise it takes four: an append and a commit notice for each follower.
///
/// **Every node must still be able to call every other.** A leader whose listener has died, or that a
/// firewall hides, could otherwise keep leading on the responses to its own calls, and serve no client of
/// another node. So a follower regularly sends its replies as calls. A leader that its followers cannot call
/// loses its quorum within about a second, by default.
///
/// # Limits
///
/// | limit | value |
/// | --- | --- |
/// | a request | [`call_bytes_max`](ByteTransport::call_bytes_max) |
/// | a message, which may take several calls | 64 MiB, and 256 MiB for all incomplete messages |
/// | concurrent calls for one message | 32, each with its own timeout |
/// | snapshot throughput | 8 MiB or 32 requests per round trip, and fewer if calls then take more than two round trips |
/// | incoming snapshots | 256. Each expires after three `request_timeout_ms` without a call |
/// | the buffer of an incoming snapshot | 32 KiB until its install begins, and then 8 MiB, plus one request |
///
/// A forwarded write must arrive within `read_timeout_ms`, however many calls it takes.
/// [`RequestNetworkLimits`] has the limits of queues and timeouts.
pub struct ByteNetwork<C: TypeConfig, K> {
    inner: Arc<Inner<C, K>>,
}

struct Inner<C: TypeConfig, K> {
    client: Arc<Client<C, K>>,
    lanes: Lanes<C>,
    inbound: Inbound<C>,
    replies: Replies<C>,
    uploads: Uploads,
    has_logged_old_peer: AtomicBool,
}

impl<C: TypeConfig, K: EntryCodec<C>> ByteNetwork<C, K> {
    /// The network of node or host `id`, which peers reach at `node`. It rejects peers with another `cluster`
    /// name. Its tasks run on `runtime`, and end when the last clone is dropped.
    ///
    /// `node` is the [return address](crate::guide::custom_parts#a-nodes-own-address) in this node's calls.
    ///
    /// | `node` is | result |
    /// | --- | --- |
    /// | the address in the membership | Everything works at once |
    /// | a placeholder, because the address is not known yet | A leader's first contact with a new node takes an election timeout longer |
    /// | the new address of a node that has moved | Peers respond there until the membership has that address. With a placeholder, they could not respond |
    /// | wrong, as is the one in the membership | `initialize` and `add_learner` fail with `JoinError::Silent`, whose reason names both addresses |
    pub fn new(
        runtime: impl AsyncRuntime,
        transport: impl ByteTransport<C>,
        cluster: impl Into<String>,
        id: C::NodeId,
        node: C::Node,
    ) -> Self {
        let (binding, limits) = (Binding::default(), transport.limits());
        let executor: Arc<dyn Executor> = Arc::new(binding.bind(runtime));
        let timeout = Duration::from_millis(limits.request_timeout_ms);
        let cluster: String = cluster.into();
        let client = Arc::new(Client {
            executor: executor.clone(),
            call_bytes_max: transport.call_bytes_max().min(BATCH_BYTES_MAX as u64 / 4) as usize,
            transport: Box::new(transport),
            timeout,
            names: (cluster.clone().into(), C::SCHEMA.to_string().into()),
            cluster,
            id,
            address: OwnAddress::new(node),
            codec: PhantomData,
        });
        let lanes = Lanes::new(executor.clone(), binding, client.clone(), limits);
        let replies = Replies::new(executor.clone(), client.call_bytes_max);
        let (inbound, uploads) = (Inbound::new(executor.clone(), timeout), Uploads::new(executor, timeout));
        Self {
            inner: Arc::new(Inner {
                client,
                lanes,
                inbound,
                replies,
                uploads,
                has_logged_old_peer: AtomicBool::new(false),
            }),
        }
    }

    /// Connects the node that this network was given to. Until then, peers cannot reach it. Does not keep it
    /// alive.
    pub fn attach(&self, raft: &Raft<C>) {
        self.inner.lanes.attach(Arc::new(raft.downgrade()), raft.binding());
    }

    /// As [`attach`](Self::attach), for a host.
    pub fn attach_host(&self, host: &Host<C>) {
        self.inner.lanes.attach_host(host);
    }

    /// As [`attach`](Self::attach), for a test or proxy. The network keeps `receiver` alive, and runs its
    /// tasks on the runtime from which this is called.
    pub fn attach_receiver(&self, receiver: Arc<dyn Receiver<C>>) {
        self.inner.lanes.attach(receiver, &Binding::current());
    }

    /// Handles the request of a peer's [`ByteTransport::call`], and returns the response for it.
    ///
    /// Run calls concurrently, because one may wait for an earlier one that it has overtaken. It also waits
    /// up to 5 ms for the node's replies, which the response carries. It is safe to cancel, and works on any
    /// thread or executor.
    ///
    /// # Errors
    ///
    /// * [`NotConnected`](io::ErrorKind::NotConnected): the node has stopped, or is not attached yet.
    /// * The kinds of [`ByteForm::from_bytes`]: the bytes are not a request that this program can decode.
    ///
    /// Fail the peer's call in any way. If a node can restart inside its process, closing the connection lets
    /// the peer reach the new one. Other failures travel in the response.
    pub fn handle(&self, request: impl Into<Bytes>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        let (inner, request) = (self.inner.clone(), request.into());
        Box::pin(async move { Ok(inner.respond(without_slack(request)).await?.encode()) })
    }
}

/// Decoded entries keep their bytes. A slice of a server's read buffer would pin all of that buffer, which no
/// limit counts, and make the server allocate a new one for each request.
fn without_slack(request: Bytes) -> Bytes {
    /// A request keeps its buffer if the unused part is at most this fraction (1/8) of its length.
    const SLACK_DIVISOR: usize = 8;
    match request.try_into_mut() {
        Ok(unique) if unique.capacity() - unique.len() <= unique.len() / SLACK_DIVISOR => unique.freeze(),
        Ok(oversized) => Bytes::copy_from_slice(&oversized),
        Err(shared) => Bytes::copy_from_slice(&shared),
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Inner<C, K> {
    async fn respond(&self, request: Bytes) -> io::Result<Response> {
        let (header, request) = match Request::decode(request) {
            Err(Undecodable::OldPeer) => return Ok(self.reject_old_peer()),
            decoded => decoded?,
        };
        let receiver =
            self.lanes.receiver().ok_or_else(|| not_connected("its network is not attached to a node"))?;
        // This comes first, because the caller may want the node that has replaced this one.
        if receiver.has_stopped() {
            return Err(not_connected("the node has stopped"));
        }
        let objection = self.client.objection(&header, |to| receiver.takes_calls_for(&to.to_string()));
        if let Some(reason) = objection.map_err(CodecError::into_unsupported)? {
            let wanted =
                K::decode_node_id(header.to.clone()).ok().filter(|_| header.cluster == self.client.cluster);
            let wrong_id = wanted.and_then(|id| receiver.on_call_rejected(self.client.id, &id.to_string()));
            return Ok(Response::Refused(wrong_id.unwrap_or(reason)));
        }
        Ok(match request {
            Request::Schema => Response::Done(C::SCHEMA.to_string().into()),
            Request::Messages(position, piece) => self.receive(&*receiver, header, position, piece).await?,
            Request::Begin(id, snapshot) => {
                let snapshot = InstallSnapshot::from_bytes::<K>(snapshot)?;
                let (chunks, data) = Chunks::new();
                let install = async move {
                    let response =
                        receiver.receive_snapshot(snapshot, data).await.map_err(io::Error::other)?;
                    ByteForm::<C>::to_bytes::<K>(&response)
                };
                self.uploads.begin(id, chunks, Box::pin(install))
            }
            Request::Chunk(id, piece) => self.uploads.accept(id, piece).await,
            Request::Abort(id) => self.uploads.abort(id),
        })
    }

    /// The caller logs the response. Its own rejection of this node's calls says less.
    #[cold]
    fn reject_old_peer(&self) -> Response {
        if !self.has_logged_old_peer.swap(true, Ordering::Relaxed) {
            tracing::error!(name: "raft.network.old_peer", node = %self.client.id, "rejecting calls: {OLD_PEER}");
        }
        Response::Refused(format!("node {} rejects this node: {OLD_PEER}", self.client.id))
    }

    /// Delivers a batch once it is complete and its turn has come.
    async fn receive(
        &self,
        receiver: &dyn Receiver<C>,
        header: Header,
        position: Position,
        piece: Piece,
    ) -> io::Result<Response> {
        let from = K::decode_node_id(header.from).map_err(CodecError::into_unsupported)?;
        // A slice would keep the whole request in memory.
        let node = K::decode_node(header.node.to_vec().into()).map_err(CodecError::into_unsupported)?;
        self.client.address.on_heard(from);
        let whole = (piece.offset == 0 && piece.is_last).then(|| piece.data.clone());
        // The request's checksum covers a whole batch. One in pieces needs its own, which also covers their
        // order.
        let decode = |bytes| Kind::Messages.decode_intact(bytes, Field::<C, K, _>::take);
        let whole: Option<Vec<Message<C>>> = whole.map(decode).transpose()?;
        let is_small = whole.as_ref().is_some_and(|messages| !messages.iter().any(Message::is_bulk));
        let election_timeout = receiver.election_timeout();
        let overtake_after = election_timeout.filter(|_| is_small).map(|timeout| timeout / OVERTAKE_DIVISOR);
        let batch = match self.inbound.accept(from, node, position, piece, overtake_after).await {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(Response::Stored),
            Err(reason) => return Ok(Response::Failed(reason)),
        };
        let messages = whole.map_or_else(|| ByteForm::from_bytes::<K>(batch), Ok)?;
        // The time ends first for heartbeats, so one heartbeat's reply is usually the only extra call.
        let callable_for = election_timeout.unwrap_or_else(default_election_timeout)
            * (CALLABLE_ELECTION_TIMEOUTS + u32::from(!is_small));
        let awaited = if self.lanes.has_reached(from, callable_for) {
            self.replies.expect(from, &messages, position.preceding)
        } else {
            None
        };
        let result = receiver.receive(from, messages).await;
        self.inbound.delivered(from, position);
        result.map_err(not_connected)?;
        let Some(awaited) = awaited else { return Ok(Response::Ready) };
        let replies = self.replies.wait(awaited).await;
        if replies.is_empty() {
            return Ok(Response::Ready);
        }
        let header = self.client.header(from).map_err(CodecError::into_unsupported)?;
        Ok(Response::Replies(header.into(), replies.to_bytes::<K>()?.into()))
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> RaftNetwork<C> for ByteNetwork<C, K> {
    fn send(&self, peer: C::NodeId, node: Option<&C::Node>, mut messages: Vec<Message<C>>) {
        let Inner { lanes, inbound, replies, .. } = &*self.inner;
        let Some(node) = node else { return lanes.respond(peer, inbound.return_address(peer), messages) };
        replies.divert(peer, &mut messages);
        lanes.send(peer, node, messages);
    }

    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let upload = upload::send(self.inner.client.clone(), peer, node.clone(), request, data);
        self.inner.lanes.contacts().during(peer, node, upload)
    }

    fn owner(&self) -> Option<Owner> {
        Some(Owner::new(&self.inner.client.cluster, self.inner.client.id).with_codec(K::NAME))
    }

    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let lanes = &self.inner.lanes;
        let detached =
            || client::aborted("this node is not attached to its network, so it receives no responses");
        let silent =
            || Some(NetworkError::Unreachable(AnyError::error(self.inner.client.address.diagnosis(peer)?)));
        lanes.failure(peer).or_else(|| lanes.receiver().is_none().then(detached)).or_else(silent)
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some(CommandGuard::of::<K>())
    }

    fn message_bytes_max(&self) -> Option<u64> {
        Some(BATCH_BYTES_MAX as u64)
    }

    fn reconnect_delay(&self) -> Duration {
        self.inner.lanes.limits().reconnect_delay()
    }

    /// Nothing is cached: without a connection, nothing shows that the peer has restarted with another build.
    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        match self.inner.lanes.recent_failure(peer, node, DOWN_FOR) {
            Some(error) => Box::pin(ready(Err(error))),
            None => {
                let call = self.inner.client.clone().schema(peer, node.clone());
                Box::pin(self.inner.lanes.contacts().during(peer, node, call))
            }
        }
    }
}

impl<C: TypeConfig, K> Clone for ByteNetwork<C, K> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<C: TypeConfig, K> fmt::Debug for ByteNetwork<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Client { cluster, id, .. } = &*self.inner.client;
        f.debug_struct("ByteNetwork").field("cluster", cluster).field("id", id).finish_non_exhaustive()
    }
}

fn default_election_timeout() -> Duration {
    Duration::from_millis(Config::default().election_timeout_ms)
}

fn not_connected(reason: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, reason.to_string())
}
