//! The start wait, as callers see it.

use std::time::Duration;

use crate::driver::Event;
use crate::engine::Input;
use crate::monitoring::metrics::RaftMetrics;
use crate::types::TypeConfig;

use super::Raft;

/// For how many maximum election timeouts after the stall timeout a call waits for the first election of a
/// sole voter.
const ELECTION_TIMEOUTS: u64 = 10;

impl<C: TypeConfig> Raft<C> {
    /// Ends the [start wait](crate::guide::membership#the-start-wait), so that a sole voter leads at once,
    /// and [`initialize`](Self::initialize) proceeds at once.
    ///
    /// It is for tests, and for programs whose cluster never gains a node. In any other, a node that has lost
    /// its disk or runs on an old copy would serve a second history.
    ///
    /// With leases, a leader that has just removed or demoted itself may still hold this node's promise.
    /// Unless its stores rule that out, the sole voter still waits for `election_timeout_ms`. It owes no
    /// promise after a bootstrap, restore, recovery or import.
    pub fn skip_start_wait(&self) {
        self.end_start_wait_at(self.shared().clock.now());
    }

    /// See [`Input::CallRejected`].
    pub(crate) fn report_rejected_call(&self) {
        if !self.is_initialized() {
            let _stopped = self.push(Event::input(Input::CallRejected));
        }
    }

    pub(crate) fn end_start_wait_at(&self, at: std::time::Instant) {
        // A stopped node waits for nothing.
        let _ = self.push(Event::input(Input::EndStartWait { at }));
    }

    /// If this node is a sole voter that has not led since its start, waits until it accepts the calls that
    /// need a leader.
    pub(super) async fn await_sole_election(&self) {
        let is_due = |metrics: &RaftMetrics<C>| {
            let membership = &metrics.membership.membership;
            membership.names(metrics.id, metrics.store)
                && membership.is_quorum(|id| id == metrics.id)
                && !metrics.elections_paused
        };
        let start = self.metrics().latest();
        if 0 < start.counters.elections_won || !is_due(&start) {
            return;
        }
        let timeout = {
            let config = self.shared().config();
            config.stall_timeout()
                + Duration::from_millis(ELECTION_TIMEOUTS * config.election_timeout_ms_max())
        };
        let is_over = |metrics: &RaftMetrics<C>| {
            !is_due(metrics) || metrics.leader.is_some() && metrics.last.index <= metrics.committed
        };
        // After a timeout or a stop, the caller's own request fails with the cause.
        let _ = self.wait(timeout).until("the election of the only voter", is_over).await;
    }
}
