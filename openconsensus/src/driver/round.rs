//! What a worker lends to each replica that it visits: the time, buffers, histograms and the network.

mod clock_watch;
pub(super) mod environment;
pub(super) mod outbox;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::driver::state::event::Item;
use crate::driver::state::task::guarded;
use crate::engine::Effects;
use crate::metrics::{Histograms, Recorder};
use crate::sync::Latest;
use crate::type_config::TypeConfig;

use clock_watch::ClockWatch;
use environment::Environment;
use outbox::Outbox;

/// Publishing copies every histogram, so it happens once in this many metrics intervals.
const INTERVALS_OF_HISTOGRAMS: u32 = 20;

pub(crate) struct Round<C: TypeConfig> {
    /// The latest reading of the clock.
    pub(crate) now: Instant,
    /// The reading that followed the arrival of this round's messages. Only earlier deadlines expire, so that a leader whose
    /// heartbeat is still queued is not taken for dead.
    pub(crate) started: Instant,
    /// How often the clock has stopped or jumped.
    pub(crate) clock_jumps: u64,
    pub(crate) environment: Box<dyn Environment<C>>,
    pub(crate) outbox: Outbox<C>,
    pub(crate) effects: Effects<C>,
    pub(crate) items: Vec<Item<C>>,
    pub(crate) times: Recorder,
    pub(crate) histograms: Arc<Latest<Histograms>>,
    histograms_due: Instant,
    /// Present if leases are on.
    clock_watch: Option<ClockWatch>,
    /// The host, or the only node.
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
            effects: Effects::default(),
            items: Vec::new(),
            times: Recorder::default(),
            histograms: Latest::new(Histograms::default()),
            histograms_due: now,
            clock_watch: ClockWatch::of(config),
            id,
        }
    }

    /// Leases require a reading between taking a read or a message and passing it to the engine.
    pub(crate) fn read_clock(&mut self) {
        self.now = self.environment.now();
        if let Some(watch) = &mut self.clock_watch
            && watch.has_jumped(self.now, self.environment.wall_clock())
        {
            tracing::warn!(name: "raft.clock_jumped", node = %self.id, "the clock has stopped or jumped: no lease is relied on");
            self.clock_jumps += 1;
        }
    }

    /// Sends the collected messages. A host survives a panic of its network, which one group's message may have caused.
    pub(crate) fn flush(&mut self, is_hosted: bool) {
        self.outbox.flush(|peer, node, messages| {
            let send = || self.environment.send(peer, node, messages);
            if !is_hosted {
                send();
            } else if let Err(reason) = guarded(send) {
                tracing::error!(name: "raft.network.panicked", host = %self.id, %peer, %reason, "a batch of messages is lost");
            }
        });
    }

    pub(crate) fn publish_histograms(&mut self, metrics_interval: Duration, at_once: bool) {
        if at_once || self.histograms_due <= self.now {
            self.histograms.publish(self.times.histograms());
            self.histograms_due = self.now + INTERVALS_OF_HISTOGRAMS * metrics_interval;
        }
    }
}
