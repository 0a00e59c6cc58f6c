//! Derives the [`PeerStatus`] of each peer from the leader's records.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::features::policy::priority_in;
use crate::engine::millis;
use crate::engine::protocol::leader::Leader;
use crate::engine::protocol::log::Log;
use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::monitoring::health::PeerStatus;
use crate::monitoring::health::condition::{Applies, Holds, Lag, Reach};
use crate::types::{Index, Membership, TypeConfig};

/// For how many maximum election timeouts a report explains why its sender does not respond.
const REPORT_TIMEOUTS: u32 = 4;

/// A log this short has little but the memberships of a new cluster, so a node joins it without waiting for a
/// heartbeat.
const NEW_LOG_ENTRIES: u64 = 8;

/// A leader's knowledge of its peers at one time.
#[derive(Clone, Copy)]
pub(in crate::engine) struct View<'a, C: TypeConfig> {
    pub(in crate::engine) id: C::NodeId,
    pub(in crate::engine) leader: &'a Leader<C>,
    pub(in crate::engine) config: &'a ValidConfig,
    pub(in crate::engine) log: &'a Log<C>,
    pub(in crate::engine) now: Instant,
}

impl<C: TypeConfig> View<'_, C> {
    /// `None` for the leader itself, and for a node that is no peer.
    pub(in crate::engine) fn condition(self, id: C::NodeId) -> Option<PeerStatus> {
        let (peer, tuning) = (self.leader.peers.get(&id)?, &self.config.tuning);
        let (report, lag_bytes) =
            (peer.report.map(|received| received.report), self.lag_bytes(peer.matched()));
        let lag_entries = self.log.committed().saturating_sub(peer.matched());
        let holds = match peer.proven() {
            0 => Holds::Unknown,
            matched if matched == self.log.last().index => Holds::All,
            _ if lag_entries == 0 => Holds::Committed,
            _ if tuning.inflight_bytes_max < lag_bytes => Holds::Little,
            // At a distance, a peer that keeps pace always has many entries in flight.
            _ if lag_entries <= tuning.promotion_lag_entries_max || peer.keeps_pace() => Holds::Most,
            _ => Holds::Little,
        };
        Some(PeerStatus {
            reach: self.reach(peer),
            lag: self.lag(peer),
            holds,
            applies: self.applies(peer),
            matched: peer.matched(),
            lag_bytes,
            retention_percent: self.retention_percent(peer.matched()),
            report: report.map(|report| report.health),
            apply_timeouts: report.map_or(0, |it| it.health.apply_delay_ms / self.config.election_timeout_ms),
            is_outpaced: report.is_some_and(|it| it.health.is_only_outpaced(tuning.write_stall_timeout_ms)),
            has_paused_elections: report.is_some_and(|it| it.has_paused_elections),
            priority: priority_in(self.config, self.log.membership(), id),
            priority_wait: None,
            is_witness: self.log.membership().is_witness(id),
            purged: report.and_then(|report| report.purged),
        })
    }

    /// The other voters, except those that a pending change takes out.
    pub(in crate::engine) fn voters(self) -> Vec<(C::NodeId, PeerStatus)> {
        self.log.membership().voters().iter().filter_map(|id| Some((*id, self.condition(*id)?))).collect()
    }

    /// The voters that may succeed this leader. Those that a pending change takes out count only if no other
    /// full voter could catch up from the log: the change may need a leader that can send a snapshot.
    pub(in crate::engine) fn successors(self) -> Vec<(C::NodeId, PeerStatus)> {
        let voters = self.voters();
        if voters.iter().any(|(_, peer)| !peer.is_witness && peer.can_acknowledge()) {
            return voters;
        }
        self.log.membership().all_voters().filter_map(|id| Some((id, self.condition(id)?))).collect()
    }

    /// Whether every other full voter has recently had an apply delay of more than half this `delay`. Equal
    /// nodes finish one backlog at slightly different times, and the first then reports no delay.
    pub(in crate::engine) fn shares_delay(self, delay: Duration) -> bool {
        let had_it = |peer: &Progress| peer.report.is_some_and(|it| self.now + delay / 2 < it.delayed_until);
        let mut others = self.log.membership().full_voters().filter_map(|id| self.leader.peers.get(&id));
        others.next().is_some_and(had_it) && others.all(had_it)
    }

    /// The full members that respond, and need a snapshot.
    pub(in crate::engine) fn snapshot_receivers(self) -> impl Iterator<Item = PeerStatus> {
        let peers = self.log.membership().nodes().keys().filter_map(move |id| self.condition(*id));
        peers.filter(|peer| !peer.is_witness && peer.is_active() && peer.needs_snapshot())
    }

    /// Whether the voters could commit without this leader, and without waiting for a snapshot.
    pub(in crate::engine) fn has_quorum_elsewhere(self) -> bool {
        self.log.membership().is_quorum(|id| self.condition(id).is_some_and(helps_to_commit))
    }

    /// Whether the voters, this leader included, could commit without waiting for a snapshot.
    pub(in crate::engine) fn has_quorum_without_snapshot(self) -> bool {
        self.log.membership().is_quorum(|id| self.condition(id).is_none_or(helps_to_commit))
    }

    /// Whether each witness that votes in `next` has and keeps the committed entries that member `id` lacks.
    pub(in crate::engine) fn is_covered_by_witnesses(self, next: &Membership<C>, id: C::NodeId) -> bool {
        let matched = self.condition(id).map_or_else(|| self.log.stable(), |peer| peer.matched);
        let mut purged = next.voters().iter().filter_map(|voter| self.condition(*voter)?.purged);
        self.retention_percent(matched) < 100 && purged.all(|purged| purged <= matched)
    }

    /// How many committed entries a peer has not applied according to its report, and at least 1.
    pub(in crate::engine) fn unapplied(self, peer: PeerStatus) -> u64 {
        self.log.committed().saturating_sub(peer.health().applied.unwrap_or(0)).max(1)
    }

    fn reach(self, peer: &Progress) -> Reach {
        let (now, timeout) = (self.now, millis(self.config.election_timeout_ms_max()));
        if let Some(wrong_store) = peer.liveness.wrong_store() {
            return wrong_store.cluster.map_or(Reach::DataLost, |_| Reach::WrongAddress);
        }
        // A host gives up on a peer sooner, and its quiesced leader has no later tick at which to publish
        // that.
        if peer.quiescence.is_absent() || peer.silent_since(now, self.leader.since) + timeout <= now {
            // A stall that has ended explains the silence only until the peer has responded again.
            let silent_since = peer.silent_since(now, self.leader.since);
            let stalled_at =
                peer.report.and_then(|it| it.stalled_at.filter(|at| *at == it.at || silent_since <= *at));
            let is_stalled = stalled_at.is_some_and(|at| now < at + timeout * REPORT_TIMEOUTS);
            if is_stalled { Reach::DiskStalled } else { Reach::Silent }
        } else if peer.liveness.is_unreachable && !peer.quiescence.is_quiesced() {
            // Only a heartbeat response clears the error, and a quiesced peer sends none. Its host's
            // heartbeats vouch for it instead.
            Reach::Failing
        } else {
            peer.alive_at(now).map_or(Reach::Presumed, |_| Reach::Alive)
        }
    }

    fn lag(self, peer: &Progress) -> Lag {
        let last = self.log.last().index;
        if matches!(peer.state(), ProgressState::Snapshot { .. })
            || self.log.log_id_at(peer.next() - 1).is_none()
        {
            let is_stuck = peer
                .snapshot_delayed_since
                .is_some_and(|since| since + self.config.stall_timeout() <= self.now);
            if peer.has_failed() || is_stuck { Lag::SnapshotFailing } else { Lag::Snapshot }
        } else if self.config.tuning.promotion_lag_entries_max < peer.unsent(last) {
            Lag::Far
        } else if peer.is_slow(last) {
            Lag::Overdue
        } else {
            Lag::None
        }
    }

    fn applies(self, peer: &Progress) -> Applies {
        // A new member may acknowledge the whole log before its first heartbeat. Its reports may be lost, so
        // the wait ends with its first response.
        let awaits_report =
            peer.liveness.added_at.is_some() && peer.liveness.acked_round() == 0 && peer.report.is_none();
        match peer.catch_up {
            Some(catch_up) if catch_up.is_gaining() => Applies::CatchingUp,
            Some(_) => Applies::Trailing,
            None if awaits_report && NEW_LOG_ENTRIES < self.log.applied().index => Applies::CatchingUp,
            None => Applies::Promptly,
        }
    }

    /// The committed entries after `matched`, in percent of the log that a witness retains.
    fn retention_percent(self, matched: Index) -> u64 {
        let tuning = &self.config.tuning;
        let percent = |part: u64, whole: u64| part.saturating_mul(100) / whole.max(1);
        percent(self.log.committed().saturating_sub(matched), tuning.log_hold_entries_max)
            .max(percent(self.lag_bytes(matched), tuning.log_keep_bytes))
    }

    /// The size of the committed entries after `matched`. Purged ones count with the average size of the
    /// others.
    fn lag_bytes(self, matched: Index) -> u64 {
        let (sizes, purged) = (self.log.sizes(), self.log.purged().index);
        let average = sizes.all() / (self.log.last().index - purged).max(1);
        let purged_bytes = purged.saturating_sub(matched).saturating_mul(average);
        purged_bytes.saturating_add(sizes.between(matched, self.log.committed()))
    }
}

fn helps_to_commit(peer: PeerStatus) -> bool {
    peer.is_reachable() && peer.is_prompt() && !peer.needs_snapshot()
}
