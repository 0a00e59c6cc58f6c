//! Answers on their way to a client that may be slow, or may never take them.

use std::time::Duration;

use tokio::sync::mpsc::{self, OwnedPermit};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// A call ends when its client has read no answers for so long, because others need the memory.
pub const UNREAD_MAX: Duration = Duration::from_secs(10);

/// The answers of one call, as the connection takes them.
pub type Answers<T> = ReceiverStream<Result<T, Status>>;

/// Where they come from: a task of its own, so that what it does goes on whether the client reads or not.
#[derive(Debug)]
pub struct Outgoing<T> {
    answers: mpsc::Sender<Result<T, Status>>,
    /// Room that is never used up: whoever is given up learns why when it reads on.
    last: OwnedPermit<Result<T, Status>>,
}

/// Why the answers ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The client has gone.
    Gone,
    /// It has read nothing for [`UNREAD_MAX`].
    Unread,
}

impl<T> Outgoing<T> {
    /// Room for `waiting` answers that are not taken yet.
    pub fn new(waiting: usize) -> (Self, Answers<T>) {
        let (answers, taken) = mpsc::channel(waiting + 1);
        let last = answers.clone().try_reserve_owned().unwrap_or_else(|_| unreachable!("it is empty"));
        (Self { answers, last }, ReceiverStream::new(taken))
    }

    /// Hands over the next answer when there is room for it.
    pub async fn send(&self, answer: Result<T, Status>) -> Result<(), Stopped> {
        self.answers.send_timeout(answer, UNREAD_MAX).await.map_err(|error| match error {
            mpsc::error::SendTimeoutError::Timeout(_) => {
                tracing::info!("a client is given up: it has read nothing for {} s", UNREAD_MAX.as_secs());
                Stopped::Unread
            }
            mpsc::error::SendTimeoutError::Closed(_) => Stopped::Gone,
        })
    }

    /// Ends with one more answer, for which there is always room.
    pub fn end_with(self, answer: Result<T, Status>) {
        self.last.send(answer);
    }
}

/// A stream of one answer.
pub fn only<T>(answer: T) -> Answers<T> {
    let (outgoing, answers) = Outgoing::new(0);
    outgoing.end_with(Ok(answer));
    answers
}
