//! `Client`: makes requests through the application's transport.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use anyerror::AnyError;
use bytes::Bytes;

use crate::byte_form::ByteForm;
use crate::clock::within;
use crate::codec::EntryCodec;
use crate::network::NetworkError;
use crate::request_network::lanes::{Batch, Capacity, Carrier, Executor};
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync};
use crate::types::{Schema, TypeConfig};

use super::ByteTransport;
use super::wire::{Header, PIECE_OVERHEAD_BYTES, Piece, Request, Response};

/// The calls in flight per lane. Under load a message waits for this fraction of a round trip.
const CALLS_MAX: usize = 8;

/// A [`ByteTransport`] as a trait object.
pub(super) trait Transport<C: TypeConfig>: MaybeSend + MaybeSync {
    fn call_boxed<'a>(
        &'a self,
        peer: C::NodeId,
        node: &'a C::Node,
        request: Vec<u8>,
    ) -> BoxFuture<'a, io::Result<Vec<u8>>>;
}

impl<C: TypeConfig, T: ByteTransport<C>> Transport<C> for T {
    fn call_boxed<'a>(
        &'a self,
        peer: C::NodeId,
        node: &'a C::Node,
        request: Vec<u8>,
    ) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        Box::pin(self.call(peer, node, request))
    }
}

pub(super) struct Client<C: TypeConfig, K> {
    pub(super) executor: Arc<dyn Executor>,
    pub(super) transport: Box<dyn Transport<C>>,
    pub(super) call_bytes_max: usize,
    pub(super) timeout: Duration,
    pub(super) cluster: String,
    pub(super) id: C::NodeId,
    pub(super) node: C::Node,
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
        let (mut from, mut address, mut to) = (Vec::new(), Vec::new(), Vec::new());
        K::encode_node_id(&self.id, &mut from).map_err(refused)?;
        K::encode_node(&self.node, &mut address).map_err(refused)?;
        K::encode_node_id(&peer, &mut to).map_err(refused)?;
        let header = Header {
            cluster: self.cluster.clone(),
            codec: K::NAME.into(),
            schema: C::SCHEMA,
            from: from.into(),
            node: address.into(),
            to: to.into(),
        };
        let overhead = Request::Schema.encode(&header).len() + PIECE_OVERHEAD_BYTES;
        match self.call_bytes_max.saturating_sub(overhead) {
            0 => {
                Err(refused(format!("call_bytes_max is {}, and must exceed {overhead}", self.call_bytes_max)))
            }
            piece_bytes_max => Ok(Target { peer, node, header, piece_bytes_max }),
        }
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

    async fn call(&self, target: &Target<C>, request: Request) -> Result<Response, NetworkError> {
        let response =
            self.transport.call_boxed(target.peer, &target.node, request.encode(&target.header)).await;
        let response = response.map_err(|error| NetworkError::Unreachable(AnyError::new(&error)))?;
        Response::decode(response.into()).map_err(aborted)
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
            let mut rest = Bytes::from(batch.messages.to_bytes::<K>().map_err(aborted)?);
            let total = rest.len();
            while !rest.is_empty() {
                let offset = (total - rest.len()) as u64;
                let data = rest.split_to(rest.len().min(target.piece_bytes_max));
                let piece = Piece { offset, is_last: rest.is_empty(), data };
                match self.call(&target, Request::Messages(batch.position, piece)).await? {
                    Response::Ready => {}
                    response => return Err(error_of(response)),
                }
            }
            Ok(())
        })
    }
}

/// The error for a response other than the expected ones.
pub(super) fn error_of(response: Response) -> NetworkError {
    match response {
        Response::Refused(reason) => refused(reason),
        Response::Failed(reason) => aborted(reason),
        Response::Ready | Response::Busy | Response::Done(_) => {
            aborted("the transport returned the response to another request")
        }
    }
}

pub(super) fn aborted(reason: impl fmt::Display) -> NetworkError {
    NetworkError::Aborted(AnyError::error(reason))
}

fn refused(reason: impl fmt::Display) -> NetworkError {
    NetworkError::Refused(AnyError::error(reason))
}
