//! Pipelined writes as a stream of outcomes.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::channel::oneshot;
use futures::{FutureExt, Stream};

use crate::driver::{EnqueueMode, ResponseHandle, Schemas, write_bytes};
use crate::error::WriteError;
use crate::types::TypeConfig;

use super::Raft;

/// The most commands that one poll queues before it yields to other tasks.
const COMMANDS_PER_POLL_MAX: usize = 1024;

impl<C: TypeConfig> Raft<C> {
    /// Pipelines commands and yields their outcomes in order.
    ///
    /// Each is a separate [`write`](Self::write): other writes may interleave, and a failure does not stop
    /// later commands. Those that succeed are applied in stream order.
    ///
    /// The stream is lazy. It reads [`append_bytes_max`](crate::Tuning::append_bytes_max) ahead of the
    /// outcomes that you have consumed, so the input may be larger than memory. A stream that is not polled
    /// blocks no other writer.
    ///
    /// The stream keeps the node alive. Dropping it cancels queued commands; those in flight may still
    /// commit.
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
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }
}

/// It is not self-referential and never pins its fields, so it is `Unpin`.
struct WriteStream<C: TypeConfig, I> {
    raft: Raft<C>,
    /// The remaining input. `None` once it is exhausted.
    commands: Option<I>,
    /// The next command, while it waits for the schemas of the members.
    gated: Option<(Admitted<C>, oneshot::Receiver<Schemas<C>>)>,
    /// The commands whose outcomes have not been yielded, in order, each with the bytes that it counts.
    pending: VecDeque<(Queued<C>, u64)>,
    pending_bytes: u64,
}

/// A command and its size.
type Admitted<C> = (<C as TypeConfig>::Command, u64);

/// The handle of a queued command, or the error that rejected it.
type Queued<C> = Result<ResponseHandle<C>, WriteError<C>>;

impl<C: TypeConfig, I> Unpin for WriteStream<C, I> {}

impl<C: TypeConfig, I: Iterator<Item = C::Command>> WriteStream<C, I> {
    /// Queues commands until the read-ahead limit is reached.
    fn queue(&mut self, cx: &mut Context<'_>) {
        for _ in 0..COMMANDS_PER_POLL_MAX {
            if self.raft.part_bytes_max() <= self.pending_bytes {
                return;
            }
            let Poll::Ready(Some(admitted)) = self.poll_admitted(cx) else { return };
            let (queued, bytes) = match admitted {
                Ok((command, size)) => {
                    (self.raft.enqueue(command, None, size, EnqueueMode::Streamed), write_bytes(size))
                }
                Err(rejection) => (Err(rejection), write_bytes(0)),
            };
            self.pending_bytes += bytes;
            self.pending.push_back((queued, bytes));
        }
        cx.waker().wake_by_ref();
    }

    /// The next command, or why it is rejected.
    fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Admitted<C>, WriteError<C>>>> {
        let (command, mut schemas) = match self.gated.take() {
            Some(gated) => gated,
            None => {
                let Some(mut command) = self.commands.as_mut().and_then(Iterator::next) else {
                    self.commands = None;
                    return Poll::Ready(None);
                };
                match self.raft.admit(&mut command) {
                    Ok(size) if self.raft.is_gated(C::command_version(&command)) => {
                        ((command, size), self.raft.query_schemas(None))
                    }
                    admitted => return Poll::Ready(Some(admitted.map(|size| (command, size)))),
                }
            }
        };
        let Poll::Ready(known) = schemas.poll_unpin(cx) else {
            self.gated = Some((command, schemas));
            return Poll::Pending;
        };
        Poll::Ready(Some(self.raft.check_members(C::command_version(&command.0), known).map(|()| command)))
    }
}

impl<C: TypeConfig, I: Iterator<Item = C::Command>> Stream for WriteStream<C, I> {
    type Item = Result<C::Response, WriteError<C>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queue(cx);
        let Some((first, bytes)) = self.pending.front_mut() else {
            return if self.gated.is_some() { Poll::Pending } else { Poll::Ready(None) };
        };
        let outcome = match first {
            Ok(handle) => ready!(handle.poll(cx)),
            Err(rejection) => Err(rejection.clone()),
        };
        let bytes = *bytes;
        self.pending_bytes -= bytes;
        self.pending.pop_front();
        Poll::Ready(Some(outcome))
    }
}
