//! What a worker lends to each replica that it visits: the time, buffers, histograms and the network.

mod clock_watch;
pub(super) mod environment;
pub(super) mod outbox;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::driver::shared::event::Event;
use crate::driver::shared::panic_streak::PanicStreak;
use crate::driver::shared::task::guarded;
use crate::driver::stores::offload::Yields;
use crate::engine::Effects;
use crate::error::Fatal;
use crate::monitoring::metrics::{Histograms, Recorder};
use crate::sync::Latest;
use crate::types::prefetch::Gradual;
use crate::types::{LogTime, TypeConfig};

use clock_watch::ClockWatch;
use environment::Environment;
use outbox::Outbox;

/// Publishing copies every histogram, so it happens only once in this many metrics intervals.
const HISTOGRAM_INTERVALS: u32 = 20;

/// A worker publishes the metrics of one node in this time for readers that follow all changes. That bounds
/// their share of its CPU time to about a twentieth, unless it would delay a publication by more than
/// [`STEADY_DELAY_MAX`].
const STEADY_SPACING: Duration = Duration::from_micros(80);
const STEADY_DELAY_MAX: Duration = Duration::from_millis(80);

pub(crate) struct Round<C: TypeConfig> {
    /// The latest reading of the clock.
    pub(crate) now: Instant,
    /// The clock reading taken just after this round's messages were collected. Only deadlines up to it
    /// expire, so that a leader whose heartbeat is still queued is not presumed dead.
    pub(crate) started: Instant,
    /// How many times the clock has stopped or jumped.
    pub(crate) clock_jumps: u64,
    pub(crate) environment: Box<dyn Environment<C>>,
    pub(crate) outbox: Outbox<C>,
    pub(crate) panics: PanicStreak,
    pub(crate) effects: Effects<C>,
    pub(crate) events: Vec<Event<C>>,
    pub(crate) times: Recorder,
    pub(crate) histograms: Arc<Latest<Histograms>>,
    /// The replica of a later visit. The current visit prefetches a part of it after each of its stages.
    pub(crate) upcoming: Gradual,
    /// Reset at each poll of the worker.
    pub(crate) yields: Yields,
    histograms_due: Instant,
    /// The latest time that [`reserve_publication`](Self::reserve_publication) has returned.
    last_publication: Instant,
    /// The wall-clock time at `now`, once a replica has asked for it.
    time_of_day: Option<LogTime>,
    /// Present if leases are on.
    clock_watch: Option<ClockWatch>,
    /// The id of the host or standalone node, for logging.
    id: C::NodeId,
}

impl<C: TypeConfig> Round<C> {
    pub(crate) fn new(id: C::NodeId, config: &ValidConfig, environment: Box<dyn Environment<C>>) -> Self {
        let now = environment.now();
        Self {
            now,
            started: now,
            clock_jumps: 0,
            environment,
            outbox: Outbox::default(),
            panics: PanicStreak::default(),
            effects: Effects::default(),
            events: Vec::new(),
            times: Recorder::default(),
            histograms: Latest::new(Histograms::default()),
            upcoming: Gradual::default(),
            yields: Yields::default(),
            histograms_due: now,
            last_publication: now,
            time_of_day: None,
            clock_watch: ClockWatch::of(config),
            id,
        }
    }

    /// Updates `now`. Leases are safe only if this is called between dequeuing a read or message and passing
    /// it to the engine.
    pub(crate) fn read_clock(&mut self) {
        self.now = self.environment.now();
        self.time_of_day = None;
        if let Some(watch) = &mut self.clock_watch
            && watch.has_jumped(self.now, self.environment.wall_clock())
        {
            tracing::warn!(name: "raft.clock_jumped", node = %self.id, "the clock has stopped or jumped: leases are invalidated");
            self.clock_jumps += 1;
        }
    }

    /// The wall-clock time at `now`. A pause between the readings makes it too late, which can only lose log
    /// time.
    pub(crate) fn time_of_day(&mut self) -> LogTime {
        *self.time_of_day.get_or_insert_with(|| {
            let since_now = self.environment.now().saturating_duration_since(self.now);
            let wall = self.environment.wall_clock();
            wall.checked_sub(since_now).unwrap_or(wall).into()
        })
    }

    /// Sends the collected messages. A panic of the network loses one batch. Returns the last panic.
    pub(crate) fn flush(&mut self) -> Option<Box<Fatal>> {
        let mut panic = None;
        self.outbox.flush(|peer, node, messages| match guarded(|| self.environment.send(peer, node, messages)) {
            Ok(()) => self.panics.end(),
            Err(reason) => {
                tracing::error!(name: "raft.network.panicked", host = %self.id, %peer, %reason, "dropped a batch of messages");
                panic = Some(reason);
            }
        });
        panic
    }

    /// Returns when a node may publish its metrics again for a steady demand.
    pub(crate) fn reserve_publication(&mut self) -> Instant {
        let next = (self.last_publication + STEADY_SPACING).clamp(self.now, self.now + STEADY_DELAY_MAX);
        self.last_publication = next;
        next
    }

    pub(crate) fn publish_histograms(&mut self, metrics_interval: Duration, force: bool) {
        if force || self.histograms_due <= self.now {
            self.histograms.publish(self.times.histograms());
            self.histograms_due = self.now + HISTOGRAM_INTERVALS * metrics_interval;
        }
    }
}
