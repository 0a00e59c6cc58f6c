//! The timeouts of one call's attempts. They start short, so that a call skips a dead node, and grow while all nodes are slow.

use std::collections::BTreeSet;
use std::time::Duration;

use super::call::Safety;

/// A connection keeps its timeout for reconnects, so that must stay moderate.
const FACTOR_MAX: u32 = 8;

#[derive(Debug)]
pub(super) struct Timeouts {
    connect: Duration,
    attempt: Duration,
    factor: u32,
    /// The nodes that have timed out since the last response or doubling.
    silent: BTreeSet<String>,
}

impl Timeouts {
    pub(super) fn new(connect: Duration, attempt: Duration) -> Self {
        Self { connect, attempt, factor: 1, silent: BTreeSet::new() }
    }

    /// Doubles the timeouts if the call returns to a node that timed out, and no node has responded since.
    pub(super) fn begin_attempt(&mut self, address: &str) {
        if self.silent.contains(address) {
            self.factor = FACTOR_MAX.min(self.factor * 2);
            self.silent.clear();
        }
    }

    pub(super) fn connect(&self) -> Duration {
        self.connect.saturating_mul(self.factor)
    }

    /// For a request that a node serves without a leader or its disk.
    pub(super) fn ping(&self) -> Duration {
        self.attempt.saturating_mul(self.factor)
    }

    /// `None` if the attempt may take until the deadline of the call.
    pub(super) fn attempt(&self, safety: Safety) -> Option<Duration> {
        match safety {
            Safety::Write | Safety::LongRead => None,
            Safety::Read | Safety::IdempotentWrite => Some(self.ping()),
        }
    }

    pub(super) fn on_timeout(&mut self, address: &str) {
        self.silent.insert(address.to_owned());
    }

    pub(super) fn on_response(&mut self) {
        self.silent.clear();
    }

    /// The node may only have been slow, and then retrying at the same pace would not help.
    pub(super) fn on_unknown_outcome(&mut self) {
        self.attempt = self.attempt.saturating_mul(2);
        self.silent.clear();
    }
}
