//! The conformance suite for `AsyncRuntime`.

mod clock;
mod nodes;
mod tasks;
mod timers;

use std::future::Future;
use std::time::Duration;

use futures::future::{Either, select};
use openconsensus::AsyncRuntime;

use super::report::{Report, checks};
use super::timer::timer;
use super::verdict::{CheckError, fail};

/// Time limits for [`check_runtime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeLimits {
    /// How late a timer may fire, by the runtime's clock. Default 3 seconds.
    pub lateness_max: Duration,
    /// The timeout for each expected event, in real time so that it catches timers that never fire. Default
    /// 30 seconds.
    pub patience: Duration,
}

impl Default for RuntimeLimits {
    fn default() -> Self {
        Self { lateness_max: Duration::from_secs(3), patience: Duration::from_secs(30) }
    }
}

/// The runtime under test, and the limits of the checks.
trait Subject<R> {
    /// A runtime for one node start.
    fn runtime(&self) -> R;

    fn limits(&self) -> RuntimeLimits;
}

struct Limited<F> {
    factory: F,
    limits: RuntimeLimits,
}

impl<R: AsyncRuntime, F: Fn() -> R> Subject<R> for Limited<F> {
    fn runtime(&self) -> R {
        (self.factory)()
    }

    fn limits(&self) -> RuntimeLimits {
        self.limits
    }
}

/// Awaits `future`, and fails the check if that times out.
async fn within<R, S, T>(subject: &S, what: &str, future: impl Future<Output = T>) -> Result<T, CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let patience = subject.limits().patience;
    let (too_late, _running) = timer(patience);
    match select(std::pin::pin!(future), too_late).await {
        Either::Left((result, _)) => Ok(result),
        Either::Right(_) => fail(format!("not after {patience:?} of real time"), what),
    }
}

/// Checks a runtime against its contract. See [`Report::assert_passed`].
///
/// `factory` returns the runtime for one node start. Call this on the matching executor:
/// `tokio_runtime.block_on(check_runtime(|| TokioRuntime))`.
pub async fn check_runtime<R: AsyncRuntime>(factory: impl Fn() -> R) -> Report {
    check_runtime_within(factory, RuntimeLimits::default()).await
}

/// As [`check_runtime`], with other limits.
pub async fn check_runtime_within<R: AsyncRuntime>(factory: impl Fn() -> R, limits: RuntimeLimits) -> Report {
    let mut report = Report::new("runtime");
    run_checks(&mut report, &Limited { factory, limits }).await;
    report.finish()
}

checks! {
    run_checks where [C: AsyncRuntime, F: Subject<C>];
    tasks::a_task_runs_beside_its_caller: [
        "`spawn` runs a task to completion, concurrently with the caller.",
    ];
    tasks::every_task_runs_to_its_end: [
        "`spawn` runs a task to completion, concurrently with the caller.",
        "A node spawns tasks at start and for background work.",
    ];
    tasks::a_task_that_is_never_idle_lets_others_run: [
        "`spawn` runs a task to completion, concurrently with the caller.",
    ];
    tasks::a_task_is_woken_by_another_thread: [
        "`spawn` runs a task to completion, concurrently with the caller.",
    ];
    clock::the_clock_never_goes_back: [
        "`now` is monotonic.",
    ];
    clock::the_clock_goes_on: [
        "`now` is monotonic.",
    ];
    clock::clones_share_one_clock: [
        "All clones share one clock.",
    ];
    clock::seeds_differ: [
        "`seed` differs between nodes and between starts.",
    ];
    timers::a_deadline_that_has_passed_is_no_delay: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::a_timer_resolves_at_its_deadline: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::many_timers_resolve_each_at_its_own_deadline: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::a_timer_that_is_far_away_waits: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::a_timer_that_is_dropped_is_gone: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::a_timer_wakes_whoever_polled_it_last: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    timers::a_timer_need_not_be_watched: [
        "`sleep_until` resolves at or soon after its deadline, or at once if that has passed.",
    ];
    nodes::three_nodes_elect_write_and_survive_a_stop: [
        "The runtime provides all that a node needs: tasks, a clock, timers and a seed.",
    ];
    nodes::nodes_live_with_timers_that_are_early: [
        "Waking early is harmless.",
    ];
    nodes::a_node_whose_tasks_are_dropped_stops: [
        "Dropping a node's tasks stops the node.",
    ];
}
