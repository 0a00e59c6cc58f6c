//! When a follower reports its health, and how the leader records that.
//!
//! An awake follower reports along with its heartbeat responses. A quiesced one gets no heartbeats, so it
//! reports on a timer, and only while it may have a change to report. A report does not wake the group: one
//! stalled host would otherwise wake all its groups on the healthy hosts.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::features::catch_up::FEW_ENTRIES;
use crate::engine::features::policy::priority::{backoff_period, probation_period};
use crate::engine::features::policy::{Action, NodeView, Policy, PolicySignal};
use crate::engine::protocol::log::Log;
use crate::engine::{fingerprint, millis};
use crate::message::HealthReport;
use crate::monitoring::health::HealthFault;
use crate::types::{Term, TypeConfig};

/// How many times a quiesced follower reports its recovery, since reports are not acknowledged.
const RECOVERY_REPORTS: u8 = 3;

/// A leader that applies late stays if its followers have just been as late. Their past delays count for at
/// most this many stall timeouts.
const EXCUSE_TIMEOUTS: u32 = 2;

/// A follower's latest report.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine::features::policy) struct SentReport {
    report: HealthReport,
    term: Term,
    /// The earliest time for the next report with the same fault.
    not_before: Instant,
    /// When a quiesced follower that still gets entries looks for a change again.
    refresh_at: Instant,
    /// How many more reports follow even without a change.
    repeats: u8,
}

impl SentReport {
    pub(in crate::engine::features::policy) fn none(now: Instant) -> Self {
        Self { report: HealthReport::default(), term: 0, not_before: now, refresh_at: now, repeats: 0 }
    }
}

/// A peer's latest report, on the leader.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct ReceivedReport {
    pub(in crate::engine) report: HealthReport,
    pub(in crate::engine) at: Instant,
    /// When it last reported a stalled disk. The report of its recovery may arrive before its first heartbeat
    /// response.
    pub(in crate::engine) stalled_at: Option<Instant>,
    /// The latest time of a report plus its apply delay. The time left until then counts as the peer's recent
    /// delay.
    pub(in crate::engine) delayed_until: Instant,
    /// Since when its reports have had this applied index.
    pub(in crate::engine) applied_since: Instant,
    /// Until then, a late apply keeps it from leading by priority.
    pub(in crate::engine) late_until: Instant,
}

fingerprint!(ReceivedReport { value: report; past: at, stalled_at; nothing: delayed_until, applied_since, late_until });

impl ReceivedReport {
    /// An apply delay of `delay_max` or more is late.
    pub(in crate::engine) fn new(
        now: Instant,
        config: &ValidConfig,
        previous: Option<Self>,
        report: HealthReport,
        delay_max: Duration,
    ) -> Self {
        let until = now + millis(report.health.apply_delay_ms).min(EXCUSE_TIMEOUTS * config.stall_timeout());
        let delayed_until = previous.map_or(until, |it| it.delayed_until.max(until));
        let unchanged = previous.filter(|it| it.report.health.applied == report.health.applied);
        let applied_since = unchanged.map_or(now, |it| it.applied_since);
        // After a late apply, a preferred voter must apply in time for a whole probation. An idle voter
        // cannot show that it has recovered, so without writes it waits for one back-off instead.
        let late_until = if delay_max <= millis(report.health.apply_delay_ms) {
            applied_since + backoff_period(config, 0)
        } else {
            previous.map_or(now, |it| it.late_until.min(it.applied_since + probation_period(config)))
        };
        let is_stalled = report.health.fault == Some(HealthFault::DiskStalled);
        let stalled_at = if is_stalled { Some(now) } else { previous.and_then(|it| it.stalled_at) };
        Self { report, at: now, stalled_at, delayed_until, applied_since, late_until }
    }
}

impl<C: TypeConfig> Policy<C> {
    /// Reports to `leader` at once if more than the progress of `apply` has changed, and otherwise at most
    /// once per election timeout. While it lags it has no such limit, because the leader may be waiting for
    /// it to catch up.
    pub(in crate::engine) fn report_health(
        &mut self,
        node: &NodeView<'_, C>,
        leader: C::NodeId,
    ) -> Option<Action<C>> {
        let (health, sent) = (self.own_health(node), self.sent_report);
        let purged = node.is_witness.then(|| node.log.purged().index);
        let report = HealthReport { health, purged, has_paused_elections: node.has_paused_elections };
        let timeout = millis(node.config.election_timeout_ms);
        let has_backlog =
            self.catch_up.is_some_and(|it| !it.has_reached_end(node.log.applied().index + FEW_ENTRIES));
        let lags = has_backlog || timeout <= self.apply_delay.current(node.now);
        let is_unwell = health.fault.is_some() || lags;
        let has_news = !node.is_quiesced || report != sent.report || 0 < sent.repeats;
        let is_urgent = health.fault != sent.report.health.fault
            || report.purged != sent.report.purged
            || report.has_paused_elections != sent.report.has_paused_elections
            || node.term != sent.term;
        self.sent_report.refresh_at = node.now + node.config.stall_timeout();
        if is_urgent || has_news && sent.not_before <= node.now {
            let repeats = if is_unwell { RECOVERY_REPORTS } else { sent.repeats.saturating_sub(1) };
            let (term, not_before) = (node.term, if lags { node.now } else { node.now + timeout });
            self.sent_report = SentReport { report, term, not_before, repeats, ..self.sent_report };
            return Some(Action::Signal(leader, PolicySignal::Report(report)));
        }
        if has_news {
            self.sent_report.refresh_at = node.now;
        }
        None
    }

    /// Whether a quiesced follower may have a change to report, and so needs a timer. It has no change if it
    /// has applied its entries before the next message arrives.
    #[inline]
    pub(in crate::engine) fn may_have_news(&self, now: Instant, log: &Log<C>) -> bool {
        let SentReport { refresh_at, repeats, .. } = self.sent_report;
        log.applied().index < log.committed() || 0 < repeats || refresh_at <= now
    }

    pub(in crate::engine) fn lift_report_rate_limit(&mut self, now: Instant) {
        self.sent_report.not_before = now;
    }

    /// Has a quiesced follower send its next reports even without a change.
    pub(in crate::engine) fn repeat_reports(&mut self) {
        self.sent_report.repeats = RECOVERY_REPORTS;
    }
}
