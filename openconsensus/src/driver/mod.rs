//! Carries out what the engine decides: tasks and queues, no Raft rules.
//!
//! A node is three tasks. The *core* task owns the engine and, joined into it, the single writer of the log. The *apply*
//! task owns the state machine. The *catch-up* task reads old entries for peers that lag behind. Each snapshot that is
//! built or sent is one more. They talk through queues that are taken whole:
//!
//! ```text
//! handle ──command───────▶ write queue
//!                            ▼
//! handle, network ──Item──▶ core loop ──LogWrite──▶ log loop        (one task)
//!                            ▲  │  │◀───────────────done┘
//!                            │  │  └────LogRead──▶ catch-up loop    (one task)
//!                            │  └───────Work──────▶ apply loop      (one task) ──responses──▶ clients
//!                            └──────Item◀──────────────┘
//! ```
//!
//! On a host with many nodes all loops of a node are one task: to wake another one costs more than what there is to do.
//!
//! An error of a storage or a panic in any of them stops all of them, with a reason that every later call returns.

mod admission;
mod alarm;
mod answers;
mod apply_loop;
mod backlog;
mod catch_up;
mod clock_watch;
mod core_loop;
#[cfg(test)]
pub(crate) mod fakes;
mod inbox;
mod incoming;
mod item;
mod log_loop;
pub(crate) mod monitor;
mod outbox;
mod outgoing;
mod place;
mod presence;
mod publish;
mod recover;
pub(crate) mod repair;
mod requests;
mod shared;
mod snapshot;
mod stages;
mod streams;
mod sync;
mod turns;
pub(crate) mod watchers;
mod write_queue;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{join, poll_fn};
use tracing::Instrument;

pub(crate) use answers::{Answer, ManyResponses};
pub(crate) use item::{Item, Reader, Request, SchemaQuery, Schemas};
pub(crate) use outgoing::{KEPT_BYTES_MAX, PIECE_BYTES_MAX};
pub(crate) use place::{Common, Place};
pub(crate) use shared::{Clock, Shared, panic_text, reached};
pub(crate) use sync::lock;
pub(crate) use write_queue::{Asked, Refused, WRITE_OVERHEAD_BYTES, write_bytes};

use crate::config::ValidConfig;
use crate::engine::{Engine, Recovered};
use crate::error::{Fatal, StartError};
use crate::network::RaftNetwork;
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend};
use crate::session::Sessions;
use crate::storage::{RaftLogStorage, RaftStateMachine};
use crate::type_config::TypeConfig;

use admission::Admission;
use apply_loop::ApplyLoop;
use core_loop::{Core, Queues};
use inbox::Inbox;
use log_loop::{LogQueue, log_loop};
use recover::{damaged, load, recover, state_machine_error};
use sync::TaskGuard;

/// How often core loop and log loop are polled in turn before other tasks of the thread get their turn.
const ROUNDS_PER_POLL_MAX: usize = 16;

/// Recovers a node from its stores, wires the loops and spawns them.
///
/// `place` says where on a host it is, if it is on one with many nodes.
pub(crate) async fn start<C, R, N, L, S>(
    id: C::NodeId,
    place: Option<Place<C>>,
    config: ValidConfig,
    runtime: R,
    network: Arc<N>,
    mut log: L,
    mut state_machine: S,
) -> Result<Arc<Shared<C>>, StartError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let state = load(&mut log).await?;
    let read_bytes_max = config.tuning.append_bytes_max;
    let (recovered, reader) =
        recover(id, &runtime, read_bytes_max, state, &mut log, &mut state_machine).await?;
    let recovered = Recovered { is_watched: place.is_some(), ..recovered };
    let applied = recovered.applied.clone();
    let sessions = state_machine.sessions().await.map_err(state_machine_error("reading its sessions"))?;
    tracing::info!(
        name: "raft.started", node = %id, term = recovered.hard_state.term, purged = %recovered.purged,
        last = %recovered.last, applied = %applied.last_applied, snapshot = %recovered.snapshot, "node starts"
    );
    let now = runtime.now();
    let engine = Engine::new(config.clone(), recovered, now).map_err(damaged)?;

    let clock: Arc<dyn Clock> = Arc::new(runtime.clone());
    let is_on_host = place.is_some();
    let admission = Admission::new(&log, &*network);
    admission.applied(sessions.as_ref().map_or(1, Sessions::schema_version));
    let (shared, _guard) =
        Shared::new(id, place, sessions.is_some(), admission, config, engine.metrics(now), clock);
    let queues = if is_on_host {
        Queues { log: LogQueue::new(), apply: Arc::new(Inbox::joined()), catch_up: Arc::new(Inbox::joined()) }
    } else {
        Queues { log: LogQueue::new(), apply: Arc::new(Inbox::new()), catch_up: Arc::new(Inbox::new()) }
    };
    let catch_up = catch_up::catch_up_loop(reader.clone(), queues.catch_up.clone(), shared.clone());
    let apply = ApplyLoop {
        state_machine,
        reader,
        applied,
        sessions,
        queue: queues.apply.clone(),
        runtime: runtime.clone(),
        shared: shared.clone(),
    };
    let beside: Option<BoxFuture<'static, ()>> = if is_on_host {
        Some(Box::pin(
            join(joined(shared.clone(), apply.run()), joined(shared.clone(), catch_up)).map(|_| ()),
        ))
    } else {
        spawn(&runtime, &shared, catch_up);
        spawn(&runtime, &shared, apply.run());
        None
    };
    let log_queue = queues.log.clone();
    // Boxed, because each future that a task passes through would have room for all of it.
    let core = Box::new(Core::new(engine, runtime.clone(), network, shared.clone(), queues));
    spawn(&runtime, &shared, core_task(core, log, log_queue, beside));
    Ok(shared)
}

/// Spawns a loop or a snapshot. An error or a panic in it stops the node, and so does an executor that drops it.
fn spawn<C, R>(
    runtime: &R,
    shared: &Arc<Shared<C>>,
    task: impl Future<Output = Result<(), Fatal>> + MaybeSend + 'static,
) where
    C: TypeConfig,
    R: AsyncRuntime,
{
    let running = Running { shared: shared.clone(), end: Err(Fatal::Stopped), _guard: shared.tasks.begin() };
    // All that the task has owned is dropped by then.
    let task = without_panic(task).map(|end| running.come_to(end));
    runtime.spawn(task.instrument(shared.span.clone()));
}

/// A loop that is polled by the core task. An error or a panic in it stops the node.
fn joined<C: TypeConfig>(
    shared: Arc<Shared<C>>,
    task: impl Future<Output = Result<(), Fatal>>,
) -> impl Future<Output = ()> {
    without_panic(task).map(move |end| end.unwrap_or_else(|reason| shared.stop(reason)))
}

/// A task that runs. The node stops unless it comes to a good end.
struct Running<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    end: Result<(), Fatal>,
    _guard: TaskGuard,
}

impl<C: TypeConfig> Running<C> {
    fn come_to(mut self, end: Result<(), Fatal>) {
        self.end = end;
    }
}

impl<C: TypeConfig> Drop for Running<C> {
    fn drop(&mut self) {
        if let Err(reason) = &self.end {
            self.shared.stop(reason.clone());
        }
    }
}

/// Makes an error of a panic. An `async fn` would have room for the task twice.
fn without_panic(task: impl Future<Output = Result<(), Fatal>>) -> impl Future<Output = Result<(), Fatal>> {
    let end = AssertUnwindSafe(task).catch_unwind();
    end.map(|end| end.unwrap_or_else(|panic| Err(Fatal::Panicked(panic_text(&*panic)))))
}

/// The core task: the core loop, and the log loop joined into it. On a host all other loops are `beside` it.
async fn core_task<C, R, N, L>(
    mut core: Box<Core<C, R, N>>,
    log: L,
    log_queue: Arc<LogQueue<C>>,
    mut beside: Option<BoxFuture<'static, ()>>,
) -> Result<(), Fatal>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
    L: RaftLogStorage<C>,
{
    let clock = core.shared().clock.clone();
    let mut log = pin!(without_panic(log_loop(log, log_queue.clone(), clock)));
    let end = poll_fn(|cx| poll_joined(&mut core, log.as_mut(), &log_queue, &mut beside, cx)).await;
    if matches!(end, End::LogFailed) {
        core.storage_failed();
    }
    core.finish(matches!(end, End::CorePanicked));
    log_queue.close();
    if !matches!(end, End::LogFailed) {
        // A write is never cancelled half-way. What it returns is of no use to anybody any more.
        let _ = log.await;
    }
    if let Some(beside) = beside {
        beside.await;
    }
    Ok(())
}

/// Why the core task ends; the reason for others is in [`Shared`].
enum End {
    Stopped,
    CorePanicked,
    LogFailed,
}

/// Polls all loops until none has anything for another one: a write that was handed over begins in the same poll, and
/// its completion is seen in the same poll.
fn poll_joined<C, R, N>(
    core: &mut Core<C, R, N>,
    mut log: Pin<&mut impl Future<Output = Result<(), Fatal>>>,
    log_queue: &LogQueue<C>,
    beside: &mut Option<BoxFuture<'static, ()>>,
    cx: &mut Context<'_>,
) -> Poll<End>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    for _ in 0..ROUNDS_PER_POLL_MAX {
        match catch_unwind(AssertUnwindSafe(|| core.poll(cx))) {
            Ok(Poll::Ready(())) => return Poll::Ready(End::Stopped),
            Ok(Poll::Pending) => {}
            Err(panic) => {
                core.shared().stop(Fatal::Panicked(panic_text(&*panic)));
                return Poll::Ready(End::CorePanicked);
            }
        }
        if log_queue.is_busy()
            && let Poll::Ready(end) = log.as_mut().poll(cx)
        {
            core.shared().stop(end.err().unwrap_or(Fatal::Stopped));
            return Poll::Ready(End::LogFailed);
        }
        if beside.as_mut().is_some_and(|beside| beside.as_mut().poll(cx).is_ready()) {
            *beside = None;
        }
        let has_news = beside.is_some() && !core.shared().inbox.is_empty();
        if !log_queue.has_done() && !has_news {
            return Poll::Pending;
        }
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}

#[cfg(test)]
mod tests;
