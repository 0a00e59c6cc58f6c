//! A simulated host, which runs the failure detector of [`Host`](openconsensus::Host).

use std::time::{Duration, Instant};

use openconsensus::Message;
use openconsensus::engine::{Engine, Input, ValidConfig};
use openconsensus::unstable::Detector;

use crate::engines::Test;

/// A host with one node, which may quiesce.
#[derive(Debug)]
pub(super) struct MonitoredHost {
    id: u64,
    pub(super) detector: Detector<Test>,
    interval: Duration,
    pub(super) ticks_at: Instant,
    /// The inputs that start a failover. A host delays them by one interval, until its peers have noticed the
    /// failure too.
    failover: Vec<Input<Test>>,
    was_quiesced: bool,
}

impl MonitoredHost {
    pub(super) fn new(id: u64, config: &ValidConfig, incarnation: u64, now: Instant) -> Self {
        Self {
            id,
            detector: Detector::new(id, incarnation, Duration::from_millis(config.election_timeout_ms), now),
            interval: Duration::from_millis(config.heartbeat_interval_ms()),
            ticks_at: now,
            failover: Vec::new(),
            was_quiesced: false,
        }
    }

    /// Call after taking the engine's effects. Returns whether it has just quiesced.
    pub(super) fn after_effects(&mut self, now: Instant, engine: &Engine<Test>) -> bool {
        self.detector.after_effects(now, engine);
        !std::mem::replace(&mut self.was_quiesced, engine.is_resting()) && self.was_quiesced
    }

    /// Runs a heartbeat interval, and returns the inputs for the node.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        engine: &Engine<Test>,
        send: impl FnMut(u64, Message<Test>),
    ) -> Vec<Input<Test>> {
        self.ticks_at = now + self.interval;
        let mut inputs = std::mem::take(&mut self.failover);
        if let Some(Input::HostSilent { host, .. }) = inputs.first()
            && engine.leader().is_some_and(|leader| leader != *host)
        {
            inputs.clear();
        }
        for input in self.detector.tick(now, send) {
            match input {
                Input::HostSilent { host, .. } if engine.leader() == Some(host) => {
                    let first_survivor = engine.membership().full_voters().find(|id| *id != host);
                    self.failover.push(input);
                    self.failover.extend((first_survivor == Some(self.id)).then_some(Input::Campaign));
                }
                input => inputs.push(input),
            }
        }
        inputs
    }
}
