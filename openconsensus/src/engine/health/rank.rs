//! The leader's judgement of its peers. Every choice of a successor uses [`Leader::ranked_voters`].

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::leader::Leader;
use crate::engine::log::Log;
use crate::engine::millis;
use crate::engine::progress::{Progress, ProgressState};
use crate::health::{HealthFault, NodeHealth};
use crate::types::TypeConfig;

/// For how many maximum election timeouts a report explains why its sender does not respond.
const REPORT_TIMEOUTS: u64 = 4;

impl<C: TypeConfig> Leader<C> {
    /// What `peer` has reported, with the most serious of its own fault and those that only the leader can see.
    pub(in crate::engine) fn peer_health(
        &self,
        config: &ValidConfig,
        log: &Log<C>,
        now: Instant,
        peer: &Progress,
    ) -> NodeHealth {
        let reported = peer.report.map(|report| report.health).unwrap_or_default();
        let fault = if let Some(wrong_store) = peer.wrong_store {
            Some(wrong_store.cluster.map_or(HealthFault::DataLost, |_| HealthFault::WrongAddress))
        } else if peer.is_unreachable || !self.is_active(config, now, peer) {
            // A node with a stalled disk sends reports, but no heartbeat responses.
            let age_max = millis(REPORT_TIMEOUTS * config.election_timeout_ms_max());
            let is_recent = peer.report.is_some_and(|report| now < report.at + age_max);
            let stall = reported.fault.filter(|fault| is_recent && *fault == HealthFault::DiskStalled);
            stall.or(Some(HealthFault::Unreachable))
        } else if !reported.fault.is_some_and(HealthFault::delays_clients)
            && self.lags_in_log(config, log, now, peer)
        {
            Some(HealthFault::LogLagging)
        } else {
            reported.fault
        };
        NodeHealth { fault, ..reported }
    }

    /// Whether `peer` was alive within the maximum election timeout. A new leader assumes so until that has passed.
    pub(in crate::engine) fn is_active(&self, config: &ValidConfig, now: Instant, peer: &Progress) -> bool {
        now < peer.alive_at(now).unwrap_or(self.since) + millis(config.election_timeout_ms_max())
    }

    /// The number of entries that have yet to be sent to `peer`, if they are too many for a quick catch-up or it needs a snapshot.
    pub(in crate::engine) fn excess_lag(config: &ValidConfig, log: &Log<C>, peer: &Progress) -> Option<u64> {
        let unsent = (log.last().index + 1).saturating_sub(peer.next());
        let needs_snapshot = matches!(peer.state(), ProgressState::Snapshot { .. })
            || log.log_id_at(peer.next() - 1).is_none();
        (needs_snapshot || config.tuning.promotion_lag_entries_max < unsent).then_some(unsent)
    }

    /// Entries in flight count as lag only once they are overdue, as on a thin link.
    fn lags_in_log(&self, config: &ValidConfig, log: &Log<C>, now: Instant, peer: &Progress) -> bool {
        let timeout = millis(config.election_timeout_ms_max());
        // A quiesced leader starts no rounds, so their times say nothing of its appends. It wakes if one is overdue.
        let is_overdue = |round| {
            self.woken_in < round && self.rounds.sent_at(round).is_none_or(|sent| sent + timeout <= now)
        };
        Self::excess_lag(config, log, peer).is_some()
            || !peer.is_quiesced() && peer.oldest_inflight_round().is_some_and(is_overdue)
    }
}
