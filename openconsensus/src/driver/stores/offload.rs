//! A task that runs the calls of a state machine that may block, one at a time. Waking it is much cheaper
//! than spawning a task for each.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::driver::shared::task::poll_guarded;
use crate::error::Fatal;
use crate::runtime::BoxFuture;
use crate::sync::lock;
use crate::types::TypeConfig;
use crate::types::prefetch::prefetch_shared;

use super::applier::{Call, Done, Job};

/// The owner's end. Dropping it ends the task after its current call.
pub(super) struct Offload<C: TypeConfig>(End<C>);

/// Closes the exchange when dropped.
struct End<C: TypeConfig>(Arc<Mutex<Exchange<C>>>);

struct Exchange<C: TypeConfig> {
    next: Option<Job<C>>,
    output: Option<Result<Done<C>, Box<Fatal>>>,
    task: Option<Waker>,
    owner: Option<Waker>,
    /// The task yields before it starts `next`.
    yields: bool,
    is_closed: bool,
}

/// Decides which of the calls that a worker starts in one poll must yield first.
///
/// A call may block the executor's only running thread, which also drives its timers and sockets. Tokio wakes
/// another thread to take those over when a task yields, or when one poll wakes a second task. The first task
/// yields, because no second may follow.
#[derive(Default)]
pub(crate) struct Yields {
    has_woken_task: bool,
}

impl Yields {
    /// `wakes_task` is false for a task that has not been polled yet. Such a task always yields, and does not
    /// count as the first.
    fn is_needed(&mut self, wakes_task: bool) -> bool {
        let is_covered = wakes_task && self.has_woken_task;
        self.has_woken_task |= wakes_task;
        !is_covered
    }
}

enum Step<C: TypeConfig> {
    Idle,
    Yielded(Job<C>),
    Running(Call<C>),
}

impl<C: TypeConfig> Offload<C> {
    /// Also returns the task, which the caller must spawn. A call that fails wakes `node`, even if no owner
    /// awaits it.
    pub(super) fn new(node: Waker) -> (Self, BoxFuture<'static, ()>) {
        let exchange =
            Exchange { next: None, output: None, task: None, owner: None, yields: true, is_closed: false };
        let exchange = Arc::new(Mutex::new(exchange));
        let (end, mut step) = (End(exchange.clone()), Step::Idle);
        (Self(End(exchange)), Box::pin(poll_fn(move |cx| end.serve(&mut step, &node, cx))))
    }

    /// Starts `job`, and wakes `owner`, if given, when it ends. The previous output must have been taken.
    pub(super) fn start(&self, job: Job<C>, owner: Option<&Waker>, yields: &mut Yields) {
        let mut exchange = lock(&self.0.0);
        exchange.yields = yields.is_needed(exchange.task.is_some());
        (exchange.next, exchange.owner) = (Some(job), owner.cloned());
        let woken = if exchange.is_closed { exchange.owner.take() } else { exchange.task.take() };
        drop(exchange);
        woken.into_iter().for_each(Waker::wake);
    }

    #[inline(always)]
    pub(super) fn prefetch(&self) {
        prefetch_shared(&self.0.0);
    }

    /// Fails if the call has panicked, or the executor has dropped the task.
    pub(super) fn poll(&self, owner: Option<&Waker>) -> Poll<Result<Done<C>, Box<Fatal>>> {
        let mut exchange = lock(&self.0.0);
        match exchange.output.take() {
            Some(output) => Poll::Ready(output),
            None if exchange.is_closed => Poll::Ready(Err(Fatal::Stopped.into())),
            None => {
                exchange.owner = owner.cloned();
                Poll::Pending
            }
        }
    }
}

impl<C: TypeConfig> End<C> {
    /// Completes at most one call per poll. The executor may queue the tasks that a call woke on this thread,
    /// where the next call could block them.
    fn serve(&self, step: &mut Step<C>, node: &Waker, cx: &mut Context<'_>) -> Poll<()> {
        let mut call = match std::mem::replace(step, Step::Idle) {
            Step::Running(call) => call,
            Step::Yielded(job) => job.into_future(),
            Step::Idle => {
                let mut exchange = lock(&self.0);
                let Some(job) = exchange.next.take() else { return exchange.wait(cx) };
                let yields = exchange.yields;
                drop(exchange);
                if yields {
                    *step = Step::Yielded(job);
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                job.into_future()
            }
        };
        let Poll::Ready(output) = poll_guarded(&mut call, cx) else {
            *step = Step::Running(call);
            return Poll::Pending;
        };
        drop(call);
        let has_failed = !output.as_ref().is_ok_and(|done| done.result.is_ok());
        let mut exchange = lock(&self.0);
        exchange.output = Some(output);
        let (owner, end) = (exchange.owner.take(), exchange.wait(cx));
        drop(exchange);
        owner.or_else(|| has_failed.then(|| node.clone())).into_iter().for_each(Waker::wake);
        end
    }
}

impl<C: TypeConfig> Exchange<C> {
    fn wait(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.is_closed {
            return Poll::Ready(());
        }
        self.task = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl<C: TypeConfig> Drop for End<C> {
    fn drop(&mut self) {
        let mut exchange = lock(&self.0);
        exchange.is_closed = true;
        let woken = [exchange.task.take(), exchange.owner.take()];
        drop(exchange);
        woken.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_tasks_and_the_first_woken_task_yield() {
        let mut yields = Yields::default();
        let wakes_task = [false, true, true, false, true];
        assert_eq!(
            wakes_task.map(|wakes_task| yields.is_needed(wakes_task)),
            [true, true, false, true, false]
        );
    }
}
