//! `Merger`: merges the writes of concurrent callers into the requests of one stream.

mod backlog;
mod task;

use std::fmt;
use std::num::NonZero;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::call::retry_min;
use super::{ClientError, Connection, Stub};
use crate::proto::{Fallible, Session, millis};
use backlog::Backlog;
use task::{NotApplied, Queued};

/// A larger command gains nothing from sharing a request, and would delay the others.
const MERGED_BYTES_MAX: usize = 16 << 10;

const BACKLOGGED: &str =
    "busy: this client has more writes than the cluster completes in time; back off and retry";

/// The responses of a stream.
pub type Responses<T> = BoxStream<'static, Result<T, Status>>;

/// The calls with which a gRPC service applies commands in a session.
/// [`serve_stream`](crate::server::serve_stream) serves the stream.
pub trait WriteProtocol: 'static {
    /// One command.
    type Command: Clone + Send + Sync + 'static;
    /// The result of one command.
    type Output: Send + 'static;
    /// A request with several commands.
    type Request: Send + 'static;
    /// The response to such a request.
    type Response: Fallible + Send + 'static;

    /// The most bytes of commands in a request, unless it has only one.
    const REQUEST_BYTES_MAX: usize = 1 << 20;

    /// The encoded size of `command`.
    fn size_bytes(command: &Self::Command) -> usize;

    /// A request for `commands`, each with its sequence number in `session`.
    fn request(session: Session, numbers: Vec<u64>, commands: Vec<Self::Command>) -> Self::Request;

    /// The output of each command, from a response that is no failure.
    fn outputs(response: Self::Response) -> Vec<Self::Output>;

    /// Makes one attempt of a unary call.
    fn unary(
        node: Stub,
        request: Self::Request,
    ) -> BoxFuture<'static, Result<Response<Self::Response>, Status>>;

    /// Opens a stream on which each request gets one response, in order.
    fn stream(
        node: Stub,
        requests: ReceiverStream<Self::Request>,
    ) -> BoxFuture<'static, Result<Responses<Self::Response>, Status>>;
}

/// Merges the writes of concurrent callers, which amortizes the cost of a request. Each command is applied
/// exactly once, and has its own outcome: if its request fails, it is retried alone under the same sequence
/// number.
///
/// Clones share the stream, which is open only while there are writes. Pass every call a clone of the same
/// [`Connection`].
pub struct Merger<P: WriteProtocol>(Arc<Shared<P>>);

struct Shared<P: WriteProtocol> {
    callers: AtomicUsize,
    backlog: Arc<Backlog>,
    /// The input of the task that owns the stream, and whether that runs in the background runtime. It is
    /// closed once that task has ended.
    queue: Mutex<Option<(mpsc::Sender<Queued<P>>, bool)>>,
}

/// Counts a call of [`Merger::write`] until it ends or is cancelled.
struct Caller<'a>(&'a AtomicUsize);

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<P: WriteProtocol> Merger<P> {
    /// Writes `command`. It takes a unary call if it is large, or if no other write is in progress.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn write(
        &self,
        connection: &Connection,
        command: P::Command,
    ) -> Result<P::Output, ClientError> {
        let is_alone = self.0.callers.fetch_add(1, Ordering::Relaxed) == 0;
        let _caller = Caller(&self.0.callers);
        if is_alone || MERGED_BYTES_MAX < P::size_bytes(&command) {
            write_alone::<P>(connection, &command).await
        } else {
            self.write_on_stream(connection, command).await
        }
    }

    /// As [`write`](Self::write), but the first attempt always uses the stream.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn write_on_stream(
        &self,
        connection: &Connection,
        command: P::Command,
    ) -> Result<P::Output, ClientError> {
        let started = Instant::now();
        let deadline = started + connection.timeout();
        let length = task::round_trips::<P>(&command);
        let admitted = self.0.backlog.admit(started, length, connection.timeout());
        let admitted = admitted.ok_or_else(|| ClientError::Busy(BACKLOGGED.into()))?;
        let session = connection.session().await?;
        let write = session.begin();
        let ((responder, result), is_taken) = (oneshot::channel(), Arc::<AtomicBool>::default());
        let queued = Queued {
            command: command.clone(),
            write: write.name(),
            responder,
            length,
            since: started,
            timeout: connection.timeout(),
            is_taken: is_taken.clone(),
        };
        let attempt = async {
            match self.queue(connection).send(queued).await {
                Ok(()) => result.await,
                Err(_) => Ok(Err(NotApplied::Rejected)),
            }
        };
        let outcome = tokio::time::timeout_at(deadline, attempt).await;
        if let Ok(Ok(Err(NotApplied::TooLate))) = outcome {
            admitted.expire(connection.timeout());
        } else if outcome.is_ok() {
            admitted.complete();
        }
        let is_in_doubt = match outcome {
            Ok(Ok(Ok(output))) => return Ok(output),
            Ok(Ok(Err(NotApplied::TooLate))) => return Err(ClientError::Busy(BACKLOGGED.into())),
            Ok(Ok(Err(NotApplied::Rejected))) => false,
            Ok(Ok(Err(NotApplied::Busy))) => {
                // All commands of the request are retried, each in a call of its own.
                let pause = connection.options().back_off_max.min(connection.until(deadline).timeout() / 2);
                tokio::time::sleep(pause.mul_f64(fastrand::f64())).await;
                false
            }
            Ok(Err(_)) | Err(_) => is_taken.swap(true, Ordering::Relaxed),
        };
        connection.unknown_attempts.fetch_add(is_in_doubt.into(), Ordering::Relaxed);
        // A unary call finds the leader, retries until the deadline, and returns an error that is specific to
        // this command.
        let unary = connection.until(deadline).retrying_when_busy();
        let retried = if unary.timeout() <= retry_min(connection.timeout()) {
            Err(ClientError::Unavailable {
                waited_ms: millis(started.elapsed()),
                last: "no response in time".into(),
            })
        } else {
            let send = |node, session, numbers| send_one::<P>(node, session, numbers, &command);
            unary.write_numbered(&[write], send).await
        };
        match retried {
            Ok(Some(response)) => only_output::<P>(response),
            // Neither result says whether the attempt on the stream was applied.
            Ok(None) if is_in_doubt => Err(ClientError::Unknown { reason: "the session has expired".into() }),
            Err(error) if is_in_doubt => Err(ClientError::Unknown { reason: error.to_string() }),
            Ok(None) => write_alone::<P>(&connection.until(deadline), &command).await,
            Err(error) => Err(error),
        }
    }

    /// The input of the stream's task, which this starts if none runs.
    fn queue(&self, connection: &Connection) -> mpsc::Sender<Queued<P>> {
        let mut queue = self.0.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let background = connection.connections.background();
        queue.take_if(|(queue, is_in_background)| {
            queue.is_closed() || *is_in_background != background.is_some()
        });
        let spawn = || {
            let _entered = background.map(Handle::enter);
            (task::spawn(connection.clone(), self.0.backlog.clone()), background.is_some())
        };
        queue.get_or_insert_with(spawn).0.clone()
    }
}

async fn write_alone<P: WriteProtocol>(
    connection: &Connection,
    command: &P::Command,
) -> Result<P::Output, ClientError> {
    let send = |node, session, numbers| send_one::<P>(node, session, numbers, command);
    only_output::<P>(connection.retrying_when_busy().write_once(NonZero::<usize>::MIN, send).await?)
}

fn send_one<P: WriteProtocol>(
    node: Stub,
    session: Session,
    numbers: Vec<u64>,
    command: &P::Command,
) -> BoxFuture<'static, Result<Response<P::Response>, Status>> {
    P::unary(node, P::request(session, numbers, vec![command.clone()]))
}

fn only_output<P: WriteProtocol>(response: P::Response) -> Result<P::Output, ClientError> {
    let [output] = P::outputs(response).try_into().map_err(|outputs: Vec<_>| {
        ClientError::unreadable_response(format!("{} responses to 1 command", outputs.len()))
    })?;
    Ok(output)
}

impl<P: WriteProtocol> Default for Merger<P> {
    fn default() -> Self {
        Self(Arc::new(Shared {
            callers: AtomicUsize::new(0),
            backlog: Arc::default(),
            queue: Mutex::new(None),
        }))
    }
}

impl<P: WriteProtocol> Clone for Merger<P> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<P: WriteProtocol> fmt::Debug for Merger<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Merger").field("callers", &self.0.callers).finish_non_exhaustive()
    }
}
