//! Streams responses to a client that may read slowly, or not at all.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc::{self, OwnedPermit};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// A call ends if its client reads no response for this long, so that its memory is released.
pub const UNREAD_MAX: Duration = Duration::from_secs(10);

/// The responses of one streaming call, for tonic to send.
pub type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

/// The sending half of a [`ResponseStream`]. Use it in a separate task, which then runs whether or not the
/// client reads.
#[derive(Debug)]
pub struct Outgoing<T> {
    responses: mpsc::Sender<Result<T, Status>>,
    /// A slot reserved for the final response, so that a client that timed out learns why when it resumes
    /// reading.
    last: OwnedPermit<Result<T, Status>>,
}

/// Why a stream ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The client has disconnected.
    Gone,
    /// The client has read nothing for [`UNREAD_MAX`].
    Unread,
}

impl<T> Outgoing<T> {
    /// A stream that buffers up to `capacity` responses, in addition to the final one.
    pub fn new(capacity: usize) -> (Self, ResponseStream<T>) {
        let (responses, receiver) = mpsc::channel(capacity + 1);
        let last =
            responses.clone().try_reserve_owned().unwrap_or_else(|_| unreachable!("the channel is empty"));
        (Self { responses, last }, ReceiverStream::new(receiver))
    }

    /// Queues a response, waiting up to [`UNREAD_MAX`] for buffer space.
    pub async fn send(&self, response: Result<T, Status>) -> Result<(), Stopped> {
        self.responses.send_timeout(response, UNREAD_MAX).await.map_err(|error| match error {
            mpsc::error::SendTimeoutError::Timeout(_) => {
                tracing::info!("a client is given up: it has read nothing for {} s", UNREAD_MAX.as_secs());
                Stopped::Unread
            }
            mpsc::error::SendTimeoutError::Closed(_) => Stopped::Gone,
        })
    }

    /// Resolves when the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.responses.closed().await;
    }

    /// Ends the stream with a final response. Never waits.
    pub fn end_with(self, response: Result<T, Status>) {
        self.last.send(response);
    }
}

/// Spawns the task of a stream. tokio compiles its scheduling code for each type of future.
pub(super) fn spawn(task: BoxFuture<'static, ()>) {
    tokio::spawn(task);
}

/// A stream of one response.
pub fn only<T>(response: T) -> ResponseStream<T> {
    let (outgoing, responses) = Outgoing::new(0);
    outgoing.end_with(Ok(response));
    responses
}
