//! The leader's judgement of its peers. Every choice of a successor compares their [`Fitness`].

use std::cmp::Reverse;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::election::priority::priority_in;
use crate::engine::leader::{Context, Leader};
use crate::engine::log::Log;
use crate::engine::millis;
use crate::engine::progress::{Progress, ProgressState};
use crate::health::{HealthFault, NodeHealth};
use crate::types::TypeConfig;

/// For how many maximum election timeouts a report explains why its sender does not respond.
const REPORT_TIMEOUTS: u64 = 4;

/// How well a peer could lead. Greater is better, and earlier fields weigh more. A peer without a report counts as healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) struct Fitness {
    is_reachable: bool,
    /// It has reported no stalled or slow store.
    is_prompt: bool,
    has_log: bool,
    /// In whole election timeouts, so that noise does not outweigh priorities.
    apply_delay: Reverse<u64>,
}

impl<C: TypeConfig> Leader<C> {
    pub(in crate::engine) fn fitness(&self, cx: &Context<'_, C>, now: Instant, peer: &Progress) -> Fitness {
        let reported = peer.report.map(|report| report.health).unwrap_or_default();
        Fitness {
            is_reachable: peer.wrong_store.is_none() && self.is_reachable(cx.config, now, peer),
            is_prompt: !reported.fault.is_some_and(HealthFault::delays_clients),
            has_log: !self.lags_in_log(cx.config, cx.log, now, peer),
            apply_delay: Reverse(reported.apply_delay_ms / cx.config.election_timeout_ms),
        }
    }

    /// Whether the peer `id` has no fault that would keep it from leading well.
    pub(in crate::engine) fn is_fit(&self, cx: &Context<'_, C>, now: Instant, id: C::NodeId) -> bool {
        let fitness = self.peers.get(&id).map(|peer| self.fitness(cx, now, peer));
        fitness.is_some_and(|fitness| fitness.is_reachable && fitness.is_prompt && fitness.has_log)
    }

    /// Whether the voters could commit without this leader, and without waiting for a snapshot.
    pub(in crate::engine) fn has_quorum_elsewhere(&self, cx: &Context<'_, C>, now: Instant) -> bool {
        cx.log.membership().is_quorum(|id| {
            self.peers.get(&id).is_some_and(|peer| {
                let fitness = self.fitness(cx, now, peer);
                fitness.is_reachable
                    && fitness.is_prompt
                    && !matches!(peer.state(), ProgressState::Snapshot { .. })
            })
        })
    }

    /// The other full voters, from best to worst: by fitness, then priority. Among equals, one that reports its health comes first, and then
    /// the longest log.
    pub(in crate::engine) fn ranked_voters(&self, cx: &Context<'_, C>, now: Instant) -> Vec<C::NodeId> {
        let membership = cx.log.membership();
        let mut voters: Vec<_> = membership
            .voters()
            .iter()
            .rev()
            .copied()
            .filter(|id| *id != cx.id && !membership.is_witness(*id))
            .collect();
        voters.sort_by_key(|id| {
            let priority = priority_in(membership, *id);
            let rank = |peer: &Progress| {
                (self.fitness(cx, now, peer), priority, peer.report.is_some(), peer.matched())
            };
            Reverse(self.peers.get(id).map(rank))
        });
        voters
    }

    /// How many committed entries the peer `id` has not applied, at least 1, if it has reported a stalled or slow store.
    pub(in crate::engine) fn unapplied_by_sick_peer(
        &self,
        cx: &Context<'_, C>,
        id: C::NodeId,
    ) -> Option<u64> {
        let health = self.peers.get(&id)?.report?.health;
        let unapplied = cx.log.committed().saturating_sub(health.applied?).max(1);
        health.fault?.delays_clients().then_some(unapplied)
    }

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
        } else if !self.is_reachable(config, now, peer) {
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

    /// Only a heartbeat response clears the network's report, and a quiesced peer sends none. Its host's heartbeats vouch for it instead.
    fn is_reachable(&self, config: &ValidConfig, now: Instant, peer: &Progress) -> bool {
        (!peer.is_unreachable || peer.is_quiesced()) && self.is_active(config, now, peer)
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
        // The first probe of a term may repeat an earlier leader's append, so it has no round.
        let lacks_term = peer.matched() < self.term_start && self.since + timeout <= now;
        Self::excess_lag(config, log, peer).is_some()
            || lacks_term
            || !peer.is_quiesced() && peer.oldest_inflight_round().is_some_and(is_overdue)
    }
}
