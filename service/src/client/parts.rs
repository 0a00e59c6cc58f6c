//! `Parts`: the responses of a streaming call.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use tonic::{Response, Status, Streaming};

use super::lease::Lease;
use super::{ClientError, describe};
use crate::grpc::raw::decode;
use crate::proto::{BackupPart, Failure, Fallible};

tokio::task_local! {
    /// The lease of the running attempt. A generated client does not say on which connection it has opened a
    /// stream.
    pub(super) static LEASE: Arc<Lease>;
}

/// A stream whose first response has arrived, so that the node is known to have accepted the call.
pub struct Parts<P> {
    first: Option<P>,
    /// `None` if it was opened outside a call.
    pub(super) lease: Option<Arc<Lease>>,
    // The mutex is never locked. It keeps the type `Sync`.
    rest: std::sync::Mutex<BoxStream<'static, Result<P, Status>>>,
}

/// A response of a stream.
pub trait Part: Fallible + Default + Send + 'static {
    /// Its content.
    type Item;

    /// Extracts the content of a response that is no failure.
    fn into_item(self) -> Self::Item;
}

/// The bytes of a backup, in order.
pub type BackupParts = Parts<BackupPart>;

impl Part for BackupPart {
    type Item = Vec<u8>;

    fn into_item(self) -> Vec<u8> {
        self.data
    }
}

impl<P: Fallible + Default + Send + 'static> Parts<P> {
    /// Waits for the first response. Call it within `Connection::call`, which then retries a
    /// stream that starts with a failure.
    ///
    /// # Errors
    ///
    /// The status with which the stream ended.
    pub(crate) async fn begin(stream: Response<Streaming<P>>) -> Result<Response<Self>, Status> {
        Self::begin_boxed(stream.map(StreamExt::boxed)).await
    }

    pub(super) async fn begin_encoded(stream: Response<Streaming<Bytes>>) -> Result<Response<Self>, Status>
    where
        P: Message,
    {
        Self::begin_boxed(stream.map(|messages| messages.map(|bytes| decode(bytes?)).boxed())).await
    }

    async fn begin_boxed(
        stream: Response<BoxStream<'static, Result<P, Status>>>,
    ) -> Result<Response<Self>, Status> {
        let (metadata, mut rest, extensions) = stream.into_parts();
        let first = rest.try_next().await?.unwrap_or_default();
        let lease = LEASE.try_with(Arc::clone).ok();
        Ok(Response::from_parts(metadata, Self { first: Some(first), lease, rest: rest.into() }, extensions))
    }

    /// The first response, until it is taken.
    pub(super) fn first(&self) -> Option<&P> {
        self.first.as_ref()
    }

    /// The next response, or `None` at the end.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the connection breaks. `Failed` if the node ends the stream, because it took too long
    /// or was not read.
    pub async fn next_part(&mut self) -> Result<Option<P>, ClientError> {
        let broken = |status| ClientError::Unavailable { waited_ms: 0, last: describe(&status) };
        let rest = self.rest.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner);
        let part = match self.first.take() {
            Some(part) => Some(part),
            None => rest.try_next().await.map_err(broken)?,
        };
        let Some(mut part) = part else { return Ok(None) };
        match part.take_failure() {
            Some(failure) => Err(ClientError::Failed(failure.text)),
            None => Ok(Some(part)),
        }
    }
}

impl<P: Part> Parts<P> {
    /// The content of the next response, or `None` at the end.
    ///
    /// # Errors
    ///
    /// As for [`next_part`](Self::next_part).
    pub async fn next(&mut self) -> Result<Option<P::Item>, ClientError> {
        Ok(self.next_part().await?.map(P::into_item))
    }
}

impl<P: Fallible> Fallible for Parts<P> {
    fn take_failure(&mut self) -> Option<Failure> {
        self.first.as_mut().and_then(P::take_failure)
    }

    fn failure(&self) -> Option<&Failure> {
        self.first.as_ref().and_then(P::failure)
    }
}

impl<P> fmt::Debug for Parts<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parts").finish_non_exhaustive()
    }
}
