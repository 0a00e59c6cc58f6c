//! Each timer resolves at or soon after its own deadline.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{Either, select};
use openconsensus::AsyncRuntime;

use super::super::verdict::{CheckError, ensure, ensure_eq, fail, yield_now};
use super::{Subject, within};

/// The allowance for timer granularity. A timer counts as early only beyond this.
const STEP: Duration = Duration::from_millis(10);

/// A deadline that no check waits for.
const FAR: Duration = Duration::from_hours(1);

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Fails when a timer is later than it may be.
fn not_late(deadline: Instant, now: Instant, lateness_max: Duration) -> Result<(), CheckError> {
    let late = now.saturating_duration_since(deadline);
    ensure(
        late <= lateness_max,
        format!("a timer that is {late:?} late"),
        format!("at most {lateness_max:?}"),
    )
}

pub(super) async fn a_deadline_that_has_passed_is_no_delay<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let begin = runtime.now();
    for past in [ms(0), ms(1), ms(50)] {
        let deadline = begin.checked_sub(past).unwrap_or(begin);
        for _ in 0..50 {
            within(subject, "a timer whose deadline has passed", runtime.sleep_until(deadline)).await?;
        }
    }
    not_late(begin, runtime.now(), subject.limits().lateness_max)
}

pub(super) async fn a_timer_resolves_at_its_deadline<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let mut early = Vec::new();
    const TIMERS: u64 = 16;
    for number in 0..TIMERS {
        let deadline = runtime.now() + ms(15 + 2 * number);
        within(subject, "a timer of some milliseconds resolves", runtime.sleep_until(deadline)).await?;
        let now = runtime.now();
        not_late(deadline, now, subject.limits().lateness_max)?;
        early.extend(deadline.checked_duration_since(now).filter(|early| STEP < *early));
    }
    // Waking early is allowed, but must be rare: otherwise the driver would spin re-arming its timers.
    ensure(
        early.len() as u64 * 4 <= TIMERS,
        format!("{} of {TIMERS} timers resolve too early, by {early:?}", early.len()),
        "a timer resolves at its deadline or soon after it",
    )
}

pub(super) async fn many_timers_resolve_each_at_its_own_deadline<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    const TIMERS: u64 = 200;
    let runtime = subject.runtime();
    let begin = runtime.now();
    let (fired, mut firings) = mpsc::unbounded();
    for number in 0..TIMERS {
        // The timers are not armed in deadline order, and some share a deadline.
        let deadline = begin + ms(number * 37 % 100);
        let (task_runtime, fired) = (runtime.clone(), fired.clone());
        runtime.spawn(async move {
            task_runtime.sleep_until(deadline).await;
            let _ = fired.unbounded_send((deadline, task_runtime.now()));
        });
    }
    drop(fired);
    let mut count = 0;
    let mut early = 0;
    while let Some((deadline, now)) = within(subject, "each of many timers resolves", firings.next()).await? {
        count += 1;
        not_late(deadline, now, subject.limits().lateness_max)?;
        if now + STEP < deadline {
            early += 1;
        }
    }
    ensure_eq("timers that have resolved", count, TIMERS)?;
    ensure(
        early * 4 <= TIMERS,
        format!("{early} of {TIMERS} timers resolve before their own deadline"),
        "each timer resolves at its own deadline",
    )
}

pub(super) async fn a_timer_that_is_far_away_waits<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let far = std::pin::pin!(runtime.sleep_until(runtime.now() + FAR));
    let near = std::pin::pin!(runtime.sleep_until(runtime.now() + ms(30)));
    match within(subject, "a timer of 30 ms resolves", select(far, near)).await? {
        Either::Right(_) => Ok(()),
        Either::Left(_) => fail("a timer of an hour resolves before one of 30 ms", "it waits"),
    }
}

pub(super) async fn a_timer_that_is_dropped_is_gone<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let deadline = runtime.now() + ms(20);
    for number in 0..500 {
        let mut timer = Box::pin(runtime.sleep_until(deadline + ms(number % 20)));
        // Half of the timers are polled before they are dropped.
        if number % 2 == 0 {
            let _ = timer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }
    let last = deadline + ms(30);
    within(subject, "a timer resolves after others were dropped", runtime.sleep_until(last)).await?;
    not_late(last, runtime.now(), subject.limits().lateness_max)
}

/// A waker that records that it was woken.
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

pub(super) async fn a_timer_wakes_whoever_polled_it_last<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let deadline = runtime.now() + ms(40);
    let mut timer = Box::pin(runtime.sleep_until(deadline));
    // The timer is polled with one waker and then moves to another task.
    let first = Arc::new(Flag(AtomicBool::new(false)));
    if timer.as_mut().poll(&mut Context::from_waker(&Waker::from(first))).is_ready() {
        // The deadline has already passed on a busy machine, so the check cannot observe anything.
        return Ok(());
    }
    let (fired, firing) = futures::channel::oneshot::channel();
    runtime.spawn(async move {
        timer.await;
        let _ = fired.send(());
    });
    // This ends the check even on a runtime that the watchdog's thread cannot wake.
    let too_late = deadline + subject.limits().lateness_max;
    let overdue = Box::pin(async {
        while runtime.now() <= too_late {
            runtime.sleep_until(runtime.now() + ms(100)).await;
            yield_now().await;
        }
    });
    let expected = "a timer wakes the task that polled it last";
    let Either::Left((fired, _)) = within(subject, expected, select(firing, overdue)).await? else {
        return fail("that task still waits", expected);
    };
    ensure(fired.is_ok(), "the task with the timer was dropped", "it runs to completion")?;
    not_late(deadline, runtime.now(), subject.limits().lateness_max)
}

pub(super) async fn a_timer_need_not_be_watched<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let deadline = runtime.now() + ms(20);
    let unwatched = runtime.sleep_until(deadline);
    let other = async {
        // A timer may resolve early, but not indefinitely.
        for _ in 0..1000 {
            if deadline < runtime.now() {
                return;
            }
            runtime.sleep_until(deadline + ms(10)).await;
            yield_now().await;
        }
    };
    within(subject, "a timer of 30 ms resolves", other).await?;
    // Its deadline has passed before it is polled for the first time.
    let mut unwatched = Box::pin(unwatched);
    let before = runtime.now();
    let wait = async {
        if futures::poll!(&mut unwatched).is_pending() {
            yield_now().await;
            unwatched.await;
        }
    };
    within(subject, "a timer that was not polled resolves", wait).await?;
    not_late(before, runtime.now(), subject.limits().lateness_max)
}
