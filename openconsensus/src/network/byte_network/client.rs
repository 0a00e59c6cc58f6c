//! `Client`: makes requests through the application's transport.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use anyerror::AnyError;
use bytes::Bytes;
use futures::TryFutureExt;
use futures::future::{poll_immediate, try_join_all};

use crate::codec::EntryCodec;
use crate::codec::byte_form::ByteForm;
use crate::codec::form::Field;
use crate::message::Message;
use crate::network::NetworkError;
use crate::network::panics::{Contained, contain};
use crate::network::receiver::Receiver;
use crate::network::request_network::lanes::{Batch, Capacity, Carrier, Executor, Position, Progress};
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync};
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::{CodecError, Schema, TypeConfig};

use super::ByteTransport;
use super::own_address::{OwnAddress, request_in};
use super::wire::{Header, Piece, Request, Response};

/// The most calls in flight per lane. Under load a message waits for this fraction of a round trip.
const CALLS_MAX: usize = 8;

/// The most pieces of one batch or snapshot in flight.
pub(super) const PIECES_MAX: usize = 32;

/// The number of pieces in flight grows only while this many rounds of them fit into the request timeout.
const ROUNDS_PER_TIMEOUT: u32 = 4;

/// The attempts for one piece of a batch or snapshot. Its failure wastes the others, and among many pieces
/// one often fails.
const ATTEMPTS_MAX: u32 = 3;

/// A [`ByteTransport`] as a trait object.
pub(super) trait Transport<C: TypeConfig>: MaybeSend + MaybeSync {
    fn call_boxed<'a>(
        &'a self,
        peer: C::NodeId,
        node: &'a C::Node,
        request: Vec<u8>,
    ) -> Contained<'a, C::NodeId, Vec<u8>>;

    fn forget(&self, peer: C::NodeId, node: &C::Node);
}

impl<C: TypeConfig, T: ByteTransport<C>> Transport<C> for T {
    fn call_boxed<'a>(
        &'a self,
        peer: C::NodeId,
        node: &'a C::Node,
        request: Vec<u8>,
    ) -> Contained<'a, C::NodeId, Vec<u8>> {
        let unreachable = |error: io::Error| NetworkError::Unreachable(AnyError::new(&error));
        Contained::begin(peer, || Box::pin(self.call(peer, node, request).map_err(unreachable)))
    }

    fn forget(&self, peer: C::NodeId, node: &C::Node) {
        let _ = contain(peer, || ByteTransport::forget(self, peer, node));
    }
}

pub(super) struct Client<C: TypeConfig, K> {
    pub(super) executor: Arc<dyn Executor>,
    pub(super) transport: Box<dyn Transport<C>>,
    pub(super) call_bytes_max: usize,
    pub(super) timeout: Duration,
    pub(super) cluster: String,
    /// The cluster name and the schema, as a [`Header`] has them.
    pub(super) names: (Bytes, Bytes),
    pub(super) id: C::NodeId,
    pub(super) address: OwnAddress<C>,
    pub(super) codec: PhantomData<K>,
}

/// The destination of some requests.
#[derive(Clone)]
pub(super) struct Target<C: TypeConfig> {
    peer: C::NodeId,
    node: C::Node,
    header: Header,
    /// The most data in one request.
    pub(super) piece_bytes_max: usize,
}

impl<C: TypeConfig, K: EntryCodec<C>> Client<C, K> {
    pub(super) fn target(&self, peer: C::NodeId, node: C::Node) -> Result<Target<C>, NetworkError> {
        let mut address = Vec::new();
        self.address.with(peer, |own| K::encode_node(own, &mut address)).map_err(refused)?;
        let header = Header { node: address.into(), ..self.header(peer).map_err(refused)? };
        let overhead = header.overhead_bytes();
        match self.call_bytes_max.saturating_sub(overhead) {
            0 => {
                Err(refused(format!("call_bytes_max is {}, and must exceed {overhead}", self.call_bytes_max)))
            }
            piece_bytes_max => Ok(Target { peer, node, header, piece_bytes_max }),
        }
    }

    /// The header for `peer`, without this node's address.
    pub(super) fn header(&self, peer: C::NodeId) -> Result<Header, CodecError> {
        let (mut from, mut to) = (Vec::new(), Vec::new());
        K::encode_node_id(&self.id, &mut from)?;
        K::encode_node_id(&peer, &mut to)?;
        Ok(Header {
            cluster: self.names.0.clone(),
            codec: K::NAME.into(),
            schema: self.names.1.clone(),
            from: from.into(),
            node: Bytes::new(),
            to: to.into(),
        })
    }

    /// Why this node rejects a sender, in words for that sender's log.
    pub(super) fn objection(
        &self,
        header: &Header,
        takes_calls_for: impl FnOnce(C::NodeId) -> bool,
    ) -> Result<Option<String>, CodecError> {
        let (Self { cluster, id, .. }, text) = (self, String::from_utf8_lossy);
        if header.cluster != *cluster {
            return Ok(Some(format!("it belongs to cluster {cluster:?}, not {:?}", text(&header.cluster))));
        }
        if header.codec != K::NAME {
            return Ok(Some(format!("it has codec {}, not {}", K::NAME, text(&header.codec))));
        }
        let to = K::decode_node_id(header.to.clone())?;
        if to != *id && to != C::host(*id) && !takes_calls_for(to) {
            return Ok(Some(format!("node {id} is at this address, not node {to}")));
        }
        if header.schema == self.names.1 {
            return Ok(None);
        }
        let schema: Schema = text(&header.schema).parse()?;
        Ok(schema.check_peer(&C::SCHEMA).err().map(|mismatch| mismatch.to_string()))
    }

    pub(super) async fn schema(
        self: Arc<Self>,
        peer: C::NodeId,
        node: C::Node,
    ) -> Result<Schema, NetworkError> {
        match self.call_with_timeout(&self.target(peer, node)?, Request::Schema).await? {
            Response::Done(text) => String::from_utf8_lossy(&text).parse().map_err(aborted),
            response => Err(error_of(response)),
        }
    }

    pub(super) async fn call_with_timeout(
        &self,
        target: &Target<C>,
        request: Request,
    ) -> Result<Response, NetworkError> {
        let late =
            || Err(NetworkError::Unreachable(AnyError::error("no response within request_timeout_ms")));
        within(&*self.executor, self.timeout, self.call(target, request)).await.unwrap_or_else(late)
    }

    /// Sends a batch in as many calls as it needs, and returns the last response.
    async fn call_in_pieces(
        &self,
        target: &Target<C>,
        position: Position,
        messages: Vec<Message<C>>,
        progress: &Mutex<Progress>,
    ) -> Result<Response, NetworkError> {
        let size = target.piece_bytes_max;
        let estimate = messages.iter().map(Message::size_bytes).sum::<u64>().min(size as u64) as usize;
        let put = |out: &mut Vec<u8>| Field::<C, K, _>::put(&messages, out);
        let (request, batch_bytes) =
            Request::encode_batch(&target.header, position, estimate, put).map_err(aborted)?;
        if batch_bytes <= size {
            lock(progress).on_last_call(position);
            return self.call_encoded(target, request).await;
        }
        let start = request.len() - batch_bytes;
        let batch = Bytes::from(request).slice(start..);
        let last = batch.len().saturating_sub(1) / size;
        let request = |number: usize| {
            let data = batch.slice(number * size..batch.len().min((number + 1) * size));
            let piece = Piece { offset: (number * size) as u64, is_last: number == last, data };
            Request::Messages(position, piece)
        };
        let (mut next, mut width, mut fastest) = (0, 1, self.timeout / ROUNDS_PER_TIMEOUT / 2);
        while next < last {
            let (began, end) = (self.executor.now(), last.min(next + width));
            let responses =
                try_join_all((next..end).map(|number| self.call(target, request(number)))).await?;
            let now = self.executor.now();
            fastest = fastest.min(now - began);
            // Once the pieces fill the link, more of them would only risk the timeout.
            if now - began <= 2 * fastest {
                width = PIECES_MAX.min(2 * width);
            }
            if let Some(response) = responses.into_iter().find(|response| *response != Response::Stored) {
                return Err(error_of(response));
            }
            next = end;
            lock(progress).at = now;
        }
        lock(progress).on_last_call(position);
        self.call_encoded(target, request(last).encode(&target.header)).await
    }

    /// Checks the sender of replies as that of a call, and that it is `peer`. Returns its id.
    fn check_replies(&self, peer: C::NodeId, header: &Header) -> Result<C::NodeId, NetworkError> {
        if let Some(reason) = self.objection(header, |_| false).map_err(aborted)? {
            return Err(refused(format!("this node rejects the response: {reason}")));
        }
        match K::decode_node_id(header.from.clone()).map_err(aborted)? {
            from if from == peer || C::host(from) == peer => Ok(from),
            from => Err(refused(format!("the response comes from node {from}, not node {peer}"))),
        }
    }

    /// Passes replies to the node. Its backpressure must not make the call late, so any wait moves to a task.
    async fn deliver(&self, receiver: Arc<dyn Receiver<C>>, from: C::NodeId, replies: Vec<Message<C>>) {
        // The only error is that the node has stopped.
        let mut delivery = Box::pin(async move { drop(receiver.receive(from, replies).await) });
        if poll_immediate(&mut delivery).await.is_none() {
            self.executor.spawn_boxed(delivery);
        }
    }

    /// Repeats the call if the transport fails. The last call of a batch must not be repeated: later batches
    /// wait for it at the peer, and may hold all connections.
    async fn call(&self, target: &Target<C>, request: Request) -> Result<Response, NetworkError> {
        for _ in 1..ATTEMPTS_MAX {
            match self.call_encoded(target, request.encode(&target.header)).await {
                Err(NetworkError::Unreachable(_)) => {}
                result => return result,
            }
        }
        self.call_encoded(target, request.encode(&target.header)).await
    }

    async fn call_encoded(&self, target: &Target<C>, request: Vec<u8>) -> Result<Response, NetworkError> {
        let response = self.transport.call_boxed(target.peer, &target.node, request).await?;
        let response = Response::decode(response.into()).map_err(aborted)?;
        if let Response::Refused(_) = response {
            // The address may resolve to the right node later, but a kept connection would still reach this
            // one.
            self.transport.forget(target.peer, &target.node);
        }
        Ok(response)
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Carrier<C> for Client<C, K> {
    fn capacity(&self) -> Capacity {
        Capacity {
            calls_max: CALLS_MAX,
            batch_bytes_max: self.call_bytes_max as u64,
            append_bytes_max: u64::MAX,
        }
    }

    fn carry(self: Arc<Self>, batch: Batch<C>) -> BoxFuture<'static, Result<(), NetworkError>> {
        Box::pin(async move {
            let target = self.target(batch.peer, batch.node)?;
            let request = request_in(&batch.messages);
            match self.call_in_pieces(&target, batch.position, batch.messages, &batch.progress).await? {
                Response::Ready => {
                    if let Some((group, receiver)) = request.zip(batch.receiver) {
                        self.address.on_delivered(self.executor.now(), batch.peer, group, &*receiver);
                    }
                }
                Response::Replies(header, replies) => {
                    let from = self.check_replies(batch.peer, &header)?;
                    self.address.on_heard(batch.peer);
                    let replies = ByteForm::from_bytes::<K>(replies).map_err(aborted)?;
                    if let Some(receiver) = batch.receiver {
                        self.deliver(receiver, from, replies).await;
                    }
                }
                response => return Err(error_of(response)),
            }
            Ok(())
        })
    }

    fn forget(&self, peer: C::NodeId, node: &C::Node) {
        self.address.forget(peer);
        self.transport.forget(peer, node);
    }
}

/// The error for a response other than the expected ones.
pub(super) fn error_of(response: Response) -> NetworkError {
    match response {
        Response::Refused(reason) => refused(reason),
        Response::Failed(reason) => aborted(reason),
        Response::Ready
        | Response::Busy
        | Response::Done(_)
        | Response::Stored
        | Response::Replies(..)
        | Response::Window(_) => aborted("the transport returned the response to another request"),
    }
}

pub(super) fn aborted(reason: impl fmt::Display) -> NetworkError {
    NetworkError::Aborted(AnyError::error(reason))
}

fn refused(reason: impl fmt::Display) -> NetworkError {
    NetworkError::Refused(AnyError::error(reason))
}
