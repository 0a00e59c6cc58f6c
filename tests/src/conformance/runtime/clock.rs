//! The clock and the seed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use openconsensus::AsyncRuntime;

use super::super::verdict::{CheckError, ensure, ensure_eq, fail, yield_now};
use super::{Subject, within};

pub(super) async fn the_clock_never_goes_back<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let latest = Arc::new(Mutex::new(runtime.now()));
    let mut ends = Vec::new();
    for _ in 0..4 {
        let (task_runtime, latest, (end, ended)) = (runtime.clone(), latest.clone(), oneshot::channel());
        runtime.spawn(async move {
            let _ = end.send(watch_clock(&task_runtime, &latest).await);
        });
        ends.push(ended);
    }
    for ended in ends {
        match within(subject, "a task that reads the clock completes", ended).await? {
            Ok(None) => {}
            Ok(Some(back)) => {
                return fail(format!("the clock has gone back by {back:?}"), "it never goes back");
            }
            Err(oneshot::Canceled) => return fail("a task was dropped", "it runs to completion"),
        }
    }
    Ok(())
}

/// Reads the clock repeatedly, concurrently with other tasks. Returns how far it went back, if it did.
async fn watch_clock(runtime: &impl AsyncRuntime, latest: &Mutex<Instant>) -> Option<Duration> {
    for round in 0..500 {
        {
            // The lock orders the readings of different tasks.
            let mut latest = latest.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            let now = runtime.now();
            if now < *latest {
                return Some(*latest - now);
            }
            *latest = now;
        }
        if round % 100 == 99 {
            runtime.sleep_until(runtime.now() + Duration::from_millis(2)).await;
        } else {
            yield_now().await;
        }
    }
    None
}

pub(super) async fn the_clock_goes_on<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    let begin = runtime.now();
    let goal = begin + Duration::from_millis(50);
    let wait = async {
        let mut timers = 0;
        // A timer may resolve early, but not indefinitely.
        while runtime.now() < goal && timers < 1000 {
            runtime.sleep_until(goal).await;
            timers += 1;
        }
        timers
    };
    let timers = within(subject, "the clock advances by 50 ms", wait).await?;
    let passed = runtime.now() - begin;
    ensure(
        Duration::from_millis(50) <= passed,
        format!("{timers} timers with a deadline of 50 ms resolved, but only {passed:?} passed"),
        "time passes",
    )
}

pub(super) async fn clones_share_one_clock<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let runtime = subject.runtime();
    // Cloning must be cheap enough to do for every message.
    let mut clones: Vec<R> = (0..10_000).map(|_| runtime.clone()).collect();
    clones.truncate(4);
    for round in 0..50 {
        let mut before = runtime.now();
        for (index, clone) in clones.iter().enumerate() {
            let (now, after) = (clone.now(), runtime.now());
            if now < before || after < now {
                let (early, late) =
                    (before.saturating_duration_since(now), now.saturating_duration_since(after));
                return fail(
                    format!("clone {index} is {:?} off in round {round}", early.max(late)),
                    "all clones show the same time",
                );
            }
            before = after;
        }
        let pause = runtime.sleep_until(runtime.now() + Duration::from_millis(1));
        within(subject, "a timer of 1 ms resolves", pause).await?;
    }
    Ok(())
}

pub(super) async fn seeds_differ<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    const STARTS: usize = 16;
    let seeds: BTreeSet<u64> = (0..STARTS).map(|_| subject.runtime().seed()).collect();
    ensure_eq("different seeds of 16 starts", seeds.len(), STARTS)
}
