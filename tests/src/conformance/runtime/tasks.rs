//! All tasks run concurrently, and can be woken from anywhere.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Instant;

use futures::channel::{mpsc, oneshot};
use futures::{SinkExt, StreamExt};
use openconsensus::AsyncRuntime;

use super::super::verdict::{CheckError, ensure_eq, fail, yield_now};
use super::{Subject, within};

/// The number of concurrent tasks, far more than a node needs.
const TASKS: u64 = 500;

pub(super) async fn a_task_runs_beside_its_caller<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let (request, requested) = oneshot::channel();
    let (respond, response) = oneshot::channel();
    // The task waits for a value that is sent only after `spawn` has returned.
    runtime.spawn(async move {
        let request: u64 = requested.await.unwrap_or_default();
        let _ = respond.send(request + 1);
    });
    // This fails if the task was dropped, which the check below reports.
    let _ = request.send(41);
    let seen = within(subject, "a task responds to its caller", response).await?;
    ensure_eq("a task's response", seen.ok(), Some(42))
}

pub(super) async fn every_task_runs_to_its_end<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let (ended, mut ends) = mpsc::unbounded();
    let spawner = runtime.clone();
    // The spawning task ends before the tasks that it spawned.
    runtime.spawn(async move {
        for number in 0..TASKS {
            let ended = ended.clone();
            spawner.spawn(async move {
                for _ in 0..number % 7 {
                    yield_now().await;
                }
                let _ = ended.unbounded_send(number);
            });
        }
    });
    let all = async {
        let mut numbers = Vec::new();
        while let Some(number) = ends.next().await {
            numbers.push(number);
        }
        numbers.sort_unstable();
        numbers
    };
    let numbers = within(subject, "every task completes", all).await?;
    ensure_eq("completed tasks", numbers.len() as u64, TASKS)?;
    ensure_eq("each of them once", numbers, (0..TASKS).collect())
}

pub(super) async fn a_task_that_is_never_idle_lets_others_run<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let is_done = Arc::new(AtomicBool::new(false));
    let polls = Arc::new(AtomicU64::new(0));
    let (task_is_done, task_polls) = (is_done.clone(), polls.clone());
    let (start, patience) = (Instant::now(), subject.limits().patience);
    runtime.spawn(async move {
        while !task_is_done.load(Ordering::SeqCst) {
            // If it starves the other tasks, it also starves the timeout of this check.
            task_is_done.fetch_or(patience <= start.elapsed(), Ordering::SeqCst);
            task_polls.fetch_add(1, Ordering::SeqCst);
            yield_now().await;
        }
    });
    let (mut requests, mut task_requests) = mpsc::channel::<u64>(0);
    let (mut task_responses, mut responses) = mpsc::channel::<u64>(0);
    runtime.spawn(async move {
        while let Some(number) = task_requests.next().await {
            if task_responses.send(number + 1).await.is_err() {
                return;
            }
        }
    });
    let ping_pong = async {
        let mut number = 0;
        while number < 100 {
            if requests.send(number).await.is_err() {
                break;
            }
            number = responses.next().await.unwrap_or(u64::MAX);
        }
        number
    };
    let number = within(subject, "two tasks communicate while a third is always ready", ping_pong).await;
    if is_done.swap(true, Ordering::SeqCst) {
        let seen = format!("a task that wakes itself kept two others from finishing for {patience:?}");
        return fail(seen, "it goes to the back of the run queue; `spawn` may have to wrap tasks for that");
    }
    ensure_eq("the count that the two tasks reached", number?, 100)?;
    ensure_eq("whether the third task has run", 0 < polls.load(Ordering::SeqCst), true)
}

pub(super) async fn a_task_is_woken_by_another_thread<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    // If wakers panic on other threads, no watchdog could end the waits below.
    let ((start, started), (wake, woken)) = (oneshot::channel(), oneshot::channel());
    runtime.spawn(async move {
        let _ = start.send(());
        let _ = woken.await;
    });
    let _ = within(subject, "a task starts", started).await?;
    if std::thread::spawn(move || wake.send(())).join().is_err() {
        return fail("a waker panics on another thread", "any thread can wake a task");
    }
    let (respond, response) = oneshot::channel();
    runtime.spawn(async move {
        // A task that is woken during its own poll must be polled again.
        let mut polls = 0;
        poll_fn(|context| {
            polls += 1;
            if polls == 5 {
                return Poll::Ready(());
            }
            let waker = context.waker().clone();
            let thread = std::thread::spawn(move || waker.wake());
            thread.join().map_or(Poll::Ready(()), |()| Poll::Pending)
        })
        .await;
        // The wake-up may arrive while the executor is idle.
        let (wake, woken) = oneshot::channel();
        let thread = std::thread::spawn(move || wake.send(()));
        let _ = woken.await;
        let _ = respond.send((polls, thread.join().is_ok_and(|sent| sent.is_ok())));
    });
    let seen = within(subject, "a task is polled when another thread has woken it", response).await?;
    ensure_eq("polls, and whether the other thread's signal arrived", seen.ok(), Some((5, true)))
}
