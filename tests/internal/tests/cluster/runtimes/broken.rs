//! Runtimes with one deliberate defect each. The suite must name the check that the defect violates.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake};
use std::time::{Duration, Instant};

use futures::future::{Either, OptionFuture, pending, ready};
use futures::task::AtomicWaker;
use openconsensus::{AsyncRuntime, MaybeSend};
use openconsensus_tests::conformance::{RuntimeLimits, check_runtime_within};
use openconsensus_tests::sim_runtime::{NodeClock, Sim, SimRuntime};

/// The defect of a runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Nothing,
    /// Tasks are dropped and never run.
    DropsTasks,
    /// Every hundredth task is dropped.
    DropsSomeTasks,
    /// A task that wakes itself is polled again before all others, as on monoio.
    Unfair,
    /// The clock occasionally goes back by a millisecond.
    ClockGoesBack,
    /// The clock never advances.
    ClockIsFrozen,
    /// Each clone's clock is ahead of its original's.
    ClonesHaveOtherClocks,
    /// Timers never fire.
    TimersNeverResolve,
    /// Timers fire an hour late.
    TimersAreLate,
    /// Timers fire immediately, whatever their deadline.
    TimersResolveAtOnce,
    /// Timers whose deadline has already passed never fire.
    PastTimersNeverResolve,
    /// Of concurrent timers, only the first fires.
    OneTimerAtATime,
    /// A timer wakes only the waker of its first poll.
    TimersForgetLaterWakers,
    /// All nodes have the same seed.
    SameSeed,
}

/// A simulated runtime with a defect.
struct BrokenRuntime {
    fault: Fault,
    inner: SimRuntime,
    ahead: Duration,
    calls: Arc<AtomicU64>,
    timers: Arc<AtomicU64>,
}

impl Clone for BrokenRuntime {
    fn clone(&self) -> Self {
        let further = match self.fault {
            Fault::ClonesHaveOtherClocks => Duration::from_secs(1),
            _ => Duration::ZERO,
        };
        let Self { fault, inner, ahead, calls, timers } = self;
        let (inner, calls, timers) = (inner.clone(), calls.clone(), timers.clone());
        Self { fault: *fault, inner, ahead: *ahead + further, calls, timers }
    }
}

impl BrokenRuntime {
    fn count(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::SeqCst) + 1
    }
}

impl AsyncRuntime for BrokenRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        match self.fault {
            Fault::DropsTasks => drop(task),
            Fault::DropsSomeTasks if self.count().is_multiple_of(100) => drop(task),
            Fault::Unfair => self.inner.spawn(without_yields(task)),
            _ => self.inner.spawn(task),
        }
    }

    fn now(&self) -> Instant {
        match self.fault {
            Fault::ClockGoesBack if self.count().is_multiple_of(1000) => {
                self.inner.now() - Duration::from_millis(1)
            }
            Fault::ClockIsFrozen => self.inner.now() - self.inner.elapsed(),
            _ => self.inner.now() + self.ahead,
        }
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        let timer = |deadline| Either::Left(self.inner.sleep_until(deadline));
        let never = || Either::Right(Either::Left(pending()));
        let timers = self.timers.clone();
        let later = match self.fault {
            Fault::TimersNeverResolve => never(),
            Fault::TimersAreLate => timer(deadline + Duration::from_hours(1)),
            Fault::TimersResolveAtOnce => Either::Right(Either::Right(ready(()))),
            Fault::PastTimersNeverResolve if deadline <= self.inner.now() => never(),
            Fault::OneTimerAtATime if timers.load(Ordering::SeqCst) != 0 => never(),
            _ => timer(deadline - self.ahead),
        };
        // With these defects, nodes spin until a check times out in real time. Spinning must take some
        // virtual time too, or on a fast machine the simulator would report the livelock before the suite
        // does.
        let spins = matches!(self.fault, Fault::ClockIsFrozen | Fault::TimersResolveAtOnce);
        let pause = (spins && self.count().is_multiple_of(1000))
            .then(|| self.inner.sleep_until(self.inner.now() + Duration::from_micros(1)));
        let forgets = self.fault == Fault::TimersForgetLaterWakers;
        timers.fetch_add(1, Ordering::SeqCst);
        let count = DropGuard::new(timers, |timers| {
            timers.fetch_sub(1, Ordering::SeqCst);
        });
        async move {
            let _count = count;
            OptionFuture::from(pause).await;
            if forgets { first_waker_only(later).await } else { later.await }
        }
    }

    fn seed(&self) -> u64 {
        if self.fault == Fault::SameSeed { 7 } else { self.inner.seed() }
    }
}

/// Always polls `timer` with the waker of the first poll.
async fn first_waker_only(timer: impl Future<Output = ()>) {
    let mut timer = std::pin::pin!(timer);
    let mut first = None;
    std::future::poll_fn(|context| {
        let waker = first.get_or_insert_with(|| context.waker().clone());
        timer.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await;
}

/// Polls `task` again at once if it was woken during its poll.
async fn without_yields(task: impl Future<Output = ()>) {
    struct Noting(AtomicBool, AtomicWaker);
    impl Wake for Noting {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
            self.1.wake();
        }
    }
    let mut task = std::pin::pin!(task);
    let noting = Arc::new(Noting(AtomicBool::new(true), AtomicWaker::new()));
    std::future::poll_fn(|context| {
        loop {
            noting.1.register(context.waker());
            if !noting.0.swap(false, Ordering::SeqCst) {
                return Poll::Pending;
            }
            // A wake-up that this loop serves must not cause a further poll by the executor.
            noting.1.take();
            if task.as_mut().poll(&mut Context::from_waker(&noting.clone().into())).is_ready() {
                return Poll::Ready(());
            }
        }
    })
    .await;
}

/// The names of the checks that a runtime with `fault` fails.
fn failed(fault: Fault) -> Vec<&'static str> {
    let sim = Sim::new(1).with_deadlock_timeout(Duration::from_mins(1));
    let world = sim.world();
    let factory = || {
        let inner = world.process("node", NodeClock::exact());
        BrokenRuntime { fault, inner, ahead: Duration::ZERO, calls: Arc::default(), timers: Arc::default() }
    };
    // Short, because a check that hangs waits this long in real time. Nothing else here takes real time.
    let limits = RuntimeLimits { patience: Duration::from_millis(200), ..RuntimeLimits::default() };
    let patient = RuntimeLimits { patience: Duration::from_secs(30), ..limits };
    let limits = if fault == Fault::Nothing { patient } else { limits };
    sim.run(check_runtime_within(factory, limits)).failed()
}

/// Asserts that `check` detects `fault`.
fn assert_detected(fault: Fault, check: &str) {
    let failed = failed(fault);
    assert!(failed.contains(&check), "{fault:?} is not caught by {check}, but by {failed:?}");
}

#[test]
fn correct_runtime_passes() {
    assert_eq!(failed(Fault::Nothing), Vec::<&str>::new());
}

#[test]
fn detects_dropped_tasks() {
    assert_detected(Fault::DropsTasks, "a_task_runs_beside_its_caller");
    assert_detected(Fault::DropsSomeTasks, "every_task_runs_to_its_end");
}

#[test]
fn detects_starvation_without_hanging() {
    assert_detected(Fault::Unfair, "a_task_that_is_never_idle_lets_others_run");
}

#[test]
fn detects_non_monotonic_clock() {
    assert_detected(Fault::ClockGoesBack, "the_clock_never_goes_back");
}

#[test]
fn detects_frozen_clock() {
    assert_detected(Fault::ClockIsFrozen, "the_clock_goes_on");
}

#[test]
fn detects_clones_with_different_clocks() {
    assert_detected(Fault::ClonesHaveOtherClocks, "clones_share_one_clock");
}

#[test]
fn detects_timers_that_never_fire() {
    assert_detected(Fault::TimersNeverResolve, "a_timer_resolves_at_its_deadline");
    assert_detected(Fault::PastTimersNeverResolve, "a_deadline_that_has_passed_is_no_delay");
    assert_detected(Fault::OneTimerAtATime, "many_timers_resolve_each_at_its_own_deadline");
}

#[test]
fn detects_early_and_late_timers() {
    assert_detected(Fault::TimersAreLate, "a_timer_resolves_at_its_deadline");
    assert_detected(Fault::TimersResolveAtOnce, "a_timer_resolves_at_its_deadline");
    assert_detected(Fault::TimersResolveAtOnce, "a_timer_that_is_far_away_waits");
}

#[test]
fn detects_stale_wakers() {
    assert_detected(Fault::TimersForgetLaterWakers, "a_timer_wakes_whoever_polled_it_last");
}

#[test]
fn detects_constant_seed() {
    assert_detected(Fault::SameSeed, "seeds_differ");
}
