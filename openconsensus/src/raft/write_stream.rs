//! Writes as a stream: one outcome for each command, in order, each as soon as it is known.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::channel::oneshot;
use futures::{FutureExt, Stream};

use crate::driver::{Answer, Schemas, WRITE_OVERHEAD_BYTES, write_bytes};
use crate::error::WriteError;
use crate::type_config::TypeConfig;

use super::Raft;

/// So many commands are handed over in one poll before other tasks of the thread get their turn.
const COMMANDS_PER_POLL_MAX: usize = 1024;

impl<C: TypeConfig> Raft<C> {
    /// Pipelines commands and yields their outcomes in order.
    ///
    /// Each is a separate [`write`](Self::write): other writes may interleave, and a failure does not stop later
    /// commands. Those that succeed are applied in stream order.
    ///
    /// The stream is lazy. It reads [`append_bytes_max`](crate::Tuning::append_bytes_max) ahead of the outcomes that
    /// you have consumed, so the input may be larger than memory. A stream that is not polled blocks no other writer.
    ///
    /// The stream keeps the node alive. Dropping it cancels queued commands; those in flight may still commit.
    ///
    /// ```no_run
    /// # async fn example<C: openconsensus::TypeConfig>(raft: openconsensus::Raft<C>, commands: Vec<C::Command>) {
    /// use futures::StreamExt;
    ///
    /// let mut outcomes = std::pin::pin!(raft.write_stream(commands));
    /// while let Some(outcome) = outcomes.next().await {
    ///     match outcome {
    ///         Ok(response) => println!("applied: {response:?}"),
    ///         Err(error) => println!("{error}"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn write_stream<I>(
        &self,
        commands: I,
    ) -> impl Stream<Item = Result<C::Response, WriteError<C>>> + use<C, I>
    where
        I: IntoIterator<Item = C::Command>,
    {
        WriteStream {
            raft: self.clone(),
            commands: Some(commands.into_iter()),
            gated: None,
            open: VecDeque::new(),
            open_bytes: 0,
        }
    }
}

/// The stream. It is not self-referential: whatever is polled in it can be moved.
struct WriteStream<C: TypeConfig, I> {
    raft: Raft<C>,
    /// What has not been looked at; `None` when there is no more.
    commands: Option<I>,
    /// The next command, while it waits for the schemas of the members.
    gated: Option<(C::Command, oneshot::Receiver<Schemas<C>>)>,
    /// Commands whose outcomes have not been taken, in order, and what they count with.
    open: VecDeque<(Queued<C>, u64)>,
    open_bytes: u64,
}

/// Waits for the outcome of one command. An error says why it was never queued.
type Queued<C> = Result<Answer<C>, WriteError<C>>;

impl<C: TypeConfig, I> Unpin for WriteStream<C, I> {}

impl<C: TypeConfig, I: Iterator<Item = C::Command>> WriteStream<C, I> {
    /// Queues as many commands as may be open.
    fn queue(&mut self, cx: &mut Context<'_>) {
        for _ in 0..COMMANDS_PER_POLL_MAX {
            if self.raft.part_bytes_max() <= self.open_bytes {
                return;
            }
            let Poll::Ready(Some(admitted)) = self.poll_admitted(cx) else { return };
            let (queued, bytes) = match admitted {
                Ok(command) => {
                    let bytes = write_bytes::<C>(&command);
                    (self.raft.enqueue(command, None, bytes), bytes)
                }
                Err(rejection) => (Err(rejection), WRITE_OVERHEAD_BYTES),
            };
            self.open_bytes += bytes;
            self.open.push_back((queued, bytes));
        }
        cx.waker().wake_by_ref();
    }

    /// The next command, or why it is rejected.
    fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<C::Command, WriteError<C>>>> {
        let (command, mut schemas) = match self.gated.take() {
            Some(gated) => gated,
            None => {
                let Some(mut command) = self.commands.as_mut().and_then(Iterator::next) else {
                    self.commands = None;
                    return Poll::Ready(None);
                };
                let admitted = self.raft.admit(&mut command);
                if admitted.is_err() || !self.raft.is_gated(C::command_version(&command)) {
                    return Poll::Ready(Some(admitted.map(|_| command)));
                }
                (command, self.raft.query_schemas(None))
            }
        };
        let Poll::Ready(known) = schemas.poll_unpin(cx) else {
            self.gated = Some((command, schemas));
            return Poll::Pending;
        };
        Poll::Ready(Some(self.raft.check_members(C::command_version(&command), known).map(|()| command)))
    }
}

impl<C: TypeConfig, I: Iterator<Item = C::Command>> Stream for WriteStream<C, I> {
    type Item = Result<C::Response, WriteError<C>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queue(cx);
        let Some((first, bytes)) = self.open.front_mut() else {
            return if self.gated.is_some() { Poll::Pending } else { Poll::Ready(None) };
        };
        let outcome = match first {
            Ok(answer) => ready!(answer.poll(cx)),
            Err(refusal) => Err(refusal.clone()),
        };
        let bytes = *bytes;
        self.open_bytes -= bytes;
        self.open.pop_front();
        Poll::Ready(Some(outcome))
    }
}
