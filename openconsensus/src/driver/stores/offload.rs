//! A task that runs futures which may block, one at a time. Waking it is much cheaper than spawning a task for each.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use crate::driver::state::task::poll_guarded;
use crate::error::Fatal;
use crate::runtime::{BoxFuture, MaybeSend};
use crate::sync::lock;

/// The owner's end. Dropping it ends the task after its current future.
pub(super) struct Offload<T>(End<T>);

/// Closes the exchange when dropped.
struct End<T>(Arc<Mutex<Exchange<T>>>);

struct Exchange<T> {
    next: Option<BoxFuture<'static, T>>,
    output: Option<Result<T, Box<Fatal>>>,
    task: Option<Waker>,
    owner: Option<Waker>,
    is_closed: bool,
}

impl<T: MaybeSend + 'static> Offload<T> {
    /// Also returns the task, which the caller must spawn.
    pub(super) fn new() -> (Self, BoxFuture<'static, ()>) {
        let exchange = Exchange { next: None, output: None, task: None, owner: None, is_closed: false };
        let exchange = Arc::new(Mutex::new(exchange));
        let (end, mut running) = (End(exchange.clone()), None);
        (Self(End(exchange)), Box::pin(poll_fn(move |cx| end.serve(&mut running, cx))))
    }

    /// Starts `future`, and wakes `owner` when it ends. The previous output must have been taken.
    pub(super) fn start(&self, future: BoxFuture<'static, T>, owner: &Waker) {
        let mut exchange = lock(&self.0.0);
        (exchange.next, exchange.owner) = (Some(future), Some(owner.clone()));
        let woken = if exchange.is_closed { exchange.owner.take() } else { exchange.task.take() };
        drop(exchange);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Fails if the future has panicked, or the executor has dropped the task.
    pub(super) fn poll(&self, owner: &Waker) -> Poll<Result<T, Box<Fatal>>> {
        let mut exchange = lock(&self.0.0);
        match exchange.output.take() {
            Some(output) => Poll::Ready(output),
            None if exchange.is_closed => Poll::Ready(Err(Fatal::Stopped.into())),
            None => {
                exchange.owner = Some(owner.clone());
                Poll::Pending
            }
        }
    }
}

impl<T> End<T> {
    /// Completes at most one future per poll. The executor may queue the tasks that a future woke on this thread, where
    /// the next future could block them.
    fn serve(&self, running: &mut Option<BoxFuture<'static, T>>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(future) = running else {
            let mut exchange = lock(&self.0);
            let Some(next) = exchange.next.take() else { return exchange.wait(cx) };
            drop(exchange);
            *running = Some(next);
            // This may be the executor's only running thread, which then also drives its timers and sockets. Yielding
            // makes tokio wake another thread, which takes those over if the future blocks.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        let output = ready!(poll_guarded(future, cx));
        *running = None;
        let mut exchange = lock(&self.0);
        exchange.output = Some(output);
        let (owner, end) = (exchange.owner.take(), exchange.wait(cx));
        drop(exchange);
        owner.into_iter().for_each(Waker::wake);
        end
    }
}

impl<T> Exchange<T> {
    fn wait(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.is_closed {
            return Poll::Ready(());
        }
        self.task = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl<T> Drop for End<T> {
    fn drop(&mut self) {
        let mut exchange = lock(&self.0);
        exchange.is_closed = true;
        let woken = [exchange.task.take(), exchange.owner.take()];
        drop(exchange);
        woken.into_iter().flatten().for_each(Waker::wake);
    }
}
