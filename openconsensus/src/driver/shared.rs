//! What the handle and the loops of one node share.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::task::Poll;
use std::time::Instant;

use crate::config::{Config, ValidConfig};
use crate::engine::Input;
use crate::entry::Index;
use crate::error::{ConfigError, Fatal, WriteError};
use crate::metrics::RaftMetrics;
use crate::raft::{Latest, Leadership};
use crate::runtime::{AsyncRuntime, BoxTimer, MaybeSend, MaybeSync};
use crate::type_config::TypeConfig;

use super::admission::Admission;
use super::backlog::Backlog;
use super::inbox::Inbox;
use super::incoming::Incoming;
use super::item::Item;
use super::place::Place;
use super::sync::{TaskGuard, Tasks};
use super::turns::Traffic;
use super::write_queue::WriteQueue;

/// Shared by the handle and the loops. It does not keep the node alive: the loops end when `fatal` is set.
pub(crate) struct Shared<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    /// On a host with many nodes.
    pub(super) place: Option<Place<C>>,
    /// The node rests.
    pub(crate) is_resting: AtomicBool,
    /// The state machine stores sessions.
    pub(crate) keeps_sessions: bool,
    pub(crate) admission: Admission<C>,
    config: RwLock<ValidConfig>,
    /// From `config`. Every write looks at it, and a lock would cost one in twenty of them.
    command_bytes_max: AtomicU64,
    /// To the core loop.
    pub(crate) inbox: Inbox<Item<C>>,
    /// Writes that the core loop has not taken.
    pub(crate) writes: Arc<WriteQueue<C>>,
    /// Messages that the core loop has not seen.
    pub(crate) received: Arc<Backlog>,
    pub(crate) watch: Arc<Latest<RaftMetrics<C>>>,
    pub(crate) leadership: Arc<Latest<Leadership>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// The snapshot that is being installed, so that its transfer can go on after a break.
    pub(crate) incoming: Mutex<Option<Arc<Incoming<C>>>>,
    /// Of all nodes of the host, where this is one of many.
    pub(super) traffic: Arc<Traffic<C>>,
    /// When the latest read was asked for that was confirmed for others who take a state of some age, and its index.
    pub(crate) confirmed: Mutex<Option<(Instant, Index)>>,
    pub(crate) tasks: Tasks,
    /// Around all tasks of the node. It is entered with every poll, which costs two hundredths of the throughput: not at
    /// the level at which nodes are usually traced.
    pub(crate) span: tracing::Span,
    fatal: OnceLock<Fatal>,
}

impl<C: TypeConfig> Shared<C> {
    /// Comes with a guard for as long as no task runs.
    pub(crate) fn new(
        id: C::NodeId,
        place: Option<Place<C>>,
        keeps_sessions: bool,
        admission: Admission<C>,
        config: ValidConfig,
        metrics: RaftMetrics<C>,
        clock: Arc<dyn Clock>,
    ) -> (Arc<Self>, TaskGuard) {
        let inbox = Inbox::new();
        let (tasks, guard) = Tasks::new();
        let watch = match &place {
            None => Latest::new(metrics),
            Some(_) => Latest::on_demand(metrics, inbox.consumer().clone()),
        };
        let common = place.as_ref().map(|place| place.common.clone());
        let received = match &common {
            None => Backlog::new(config.tuning.receive_bytes_max),
            Some(common) => Backlog::on_host(&common.received, config.tuning.receive_bytes_max),
        };
        let under_way = common.as_ref().map_or_else(Arc::default, |common| common.under_way.clone());
        let shared = Self {
            id,
            incoming: Mutex::default(),
            traffic: common.map_or_else(Arc::default, |common| common.traffic.clone()),
            place,
            is_resting: AtomicBool::new(false),
            keeps_sessions,
            admission,
            writes: WriteQueue::new(
                config.uncommitted_bytes_max,
                under_way,
                inbox.consumer().clone(),
                clock.clone(),
            ),
            inbox,
            received: Arc::new(received),
            command_bytes_max: config.command_bytes_max.into(),
            config: RwLock::new(config),
            watch,
            leadership: Latest::new(Leadership::default()),
            clock,
            confirmed: Mutex::new(None),
            tasks,
            span: tracing::debug_span!("raft.node", node = %id),
            fatal: OnceLock::new(),
        };
        (Arc::new(shared), guard)
    }

    /// The timeouts and limits at this moment. Do not keep the guard: nobody can change them meanwhile.
    pub(crate) fn config(&self) -> RwLockReadGuard<'_, ValidConfig> {
        self.config.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The most bytes of one command.
    pub(crate) fn command_bytes_max(&self) -> u64 {
        self.command_bytes_max.load(Ordering::Relaxed)
    }

    /// Changes them for the handle and all loops, if they may be changed so.
    pub(crate) fn reconfigure(&self, next: Config) -> Result<(), ConfigError> {
        let mut config = self.config.write().unwrap_or_else(PoisonError::into_inner);
        let next = config.change(next)?;
        self.writes.set_under_way_max(next.uncommitted_bytes_max);
        self.received.set_bytes_max(next.tuning.receive_bytes_max);
        self.command_bytes_max.store(next.command_bytes_max, Ordering::Relaxed);
        config.clone_from(&next);
        // While the lock is held: of two who change it, the engine hears the later one last. A node that has stopped needs no
        // configuration.
        let _ = self.inbox.push(Item::input(Input::Reconfigure { config: Box::new(next) }));
        Ok(())
    }

    /// Stops the node for good. The first reason stays; later ones are ignored.
    pub(crate) fn stop(&self, reason: Fatal) {
        if self.fatal.set(reason.clone()).is_ok() {
            match reason {
                Fatal::Stopped => tracing::info!(name: "raft.stopped", node = %self.id, "node stops"),
                Fatal::LogStorage(_) | Fatal::StateMachine(_) | Fatal::Panicked(_) => {
                    tracing::error!(name: "raft.fatal", node = %self.id, %reason, "node stops for good");
                }
            }
        }
        self.inbox.consumer().wake();
    }

    /// Says the last that there is to say: the node has stopped, and leads no more. Answers everybody in both queues. They are
    /// closed first, so that nobody can come in afterwards and be forgotten.
    pub(super) fn end(&self) {
        self.stop(Fatal::Stopped);
        drop(self.inbox.close());
        let reason = self.reason();
        let error = WriteError::Fatal(reason.clone());
        self.writes.close().for_each(|mut waiting| waiting.fail(&error));
        self.leadership.close();
        if self.watch.latest().fatal.is_none() {
            self.watch.stop(reason);
        }
    }

    /// Why the node has stopped, if it has.
    pub(crate) fn fatal(&self) -> Option<&Fatal> {
        self.fatal.get()
    }

    /// Why the node has stopped, for a caller that was just sent away.
    pub(crate) fn reason(&self) -> Fatal {
        self.fatal.get().cloned().unwrap_or(Fatal::Stopped)
    }
}

/// The clock and timer of some runtime, as a trait object: the handle has no type parameter for the runtime.
pub(crate) trait Clock: MaybeSend + MaybeSync {
    fn now(&self) -> Instant;
    fn sleep_until(&self, deadline: Instant) -> BoxTimer;
    /// For an id that nothing else has.
    fn random_bits(&self) -> u128;
}

impl<R: AsyncRuntime> Clock for R {
    fn now(&self) -> Instant {
        AsyncRuntime::now(self)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxTimer {
        Box::pin(AsyncRuntime::sleep_until(self, deadline))
    }

    fn random_bits(&self) -> u128 {
        let [high, low] = [self.seed(), self.seed()];
        u128::from(high) << 64 | u128::from(low)
    }
}

/// Resolves when it is time, and not before: a timer may go off too early. Then others run before it is set again.
pub(crate) async fn reached(clock: &dyn Clock, deadline: Instant) {
    loop {
        clock.sleep_until(deadline).await;
        if deadline <= clock.now() {
            return;
        }
        let mut have_run = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut have_run, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

/// What a panic said, for [`Fatal::Panicked`].
pub(crate) fn panic_text(panic: &dyn std::any::Any) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "a panic without a message".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// A timer never waited, and whoever waited for it kept its thread until the time had come. No other task ran meanwhile.
    #[test]
    fn a_timer_that_goes_off_at_once_lets_others_run() {
        struct Hasty(Instant);
        impl Clock for Hasty {
            fn now(&self) -> Instant {
                self.0
            }
            fn sleep_until(&self, _deadline: Instant) -> BoxTimer {
                Box::pin(std::future::ready(()))
            }
            fn random_bits(&self) -> u128 {
                1
            }
        }
        let now = crate::testing::start();
        let later = now + std::time::Duration::from_millis(1);
        assert_eq!(reached(&Hasty(now), later).now_or_never(), None);
        assert_eq!(reached(&Hasty(later), later).now_or_never(), Some(()));
    }
}
