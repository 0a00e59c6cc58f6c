//! When a follower reports its health, and how the leader records that.
//!
//! An awake follower reports along with its heartbeat responses. A quiesced one gets no heartbeats, so it reports on a timer, and
//! only while it has news. A report does not wake the group: one stalled host would otherwise wake all its groups on the healthy
//! hosts.

use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::message::signal::{Report, Signal};
use crate::types::{Term, TypeConfig};

/// How many times a quiesced follower reports its recovery, since reports are not acknowledged.
const RECOVERY_REPORTS: u8 = 3;

/// For at most how many stall timeouts a follower's past apply delay excuses that of its leader.
const EXCUSE_TIMEOUTS: u32 = 2;

/// A follower's latest report.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct SentReport {
    report: Report,
    term: Term,
    /// The earliest time for the next report with the same fault.
    not_before: Instant,
    /// When a quiesced follower that still gets entries looks for news again.
    refresh_at: Instant,
    /// How many more reports follow even without news.
    repeats: u8,
}

impl SentReport {
    pub(in crate::engine) fn none(now: Instant) -> Self {
        Self { report: Report::default(), term: 0, not_before: now, refresh_at: now, repeats: 0 }
    }

    pub(in crate::engine) fn lift_rate_limit(&mut self, now: Instant) {
        self.not_before = now;
    }
}

/// A peer's latest report, on the leader.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct ReceivedReport {
    pub(in crate::engine) report: Report,
    pub(super) at: Instant,
    /// Each reported apply delay fades until then, in as much time as it took.
    pub(super) delayed_until: Instant,
}

fingerprint!(ReceivedReport { value: report; past: at; nothing: delayed_until });

impl<C: TypeConfig> Engine<C> {
    /// Reports to `leader` at once if the fault, the term or the log start of a witness has changed, and otherwise at most once per election timeout.
    pub(in crate::engine) fn report_health(&mut self, now: Instant, leader: C::NodeId) {
        let (health, sent) = (self.own_health(now), self.sent_report);
        let purged = self.is_witness().then(|| self.log.purged().index);
        let report =
            Report { health, purged, is_clock_ahead: health.fault.is_none() && self.clock.is_skewed };
        let timeout = millis(self.config.election_timeout_ms);
        let is_unwell = health.fault.is_some() || timeout <= self.apply_delay.current(now);
        let has_news = !self.is_resting() || report != sent.report || 0 < sent.repeats;
        let is_urgent = health.fault != sent.report.health.fault
            || report.purged != sent.report.purged
            || report.is_clock_ahead != sent.report.is_clock_ahead
            || self.term != sent.term;
        self.sent_report.refresh_at = now + self.config.stall_timeout();
        if is_urgent || has_news && sent.not_before <= now {
            let repeats = if is_unwell { RECOVERY_REPORTS } else { sent.repeats.saturating_sub(1) };
            let (term, not_before) = (self.term, now + timeout);
            self.sent_report = SentReport { report, term, not_before, repeats, ..self.sent_report };
            self.send(leader, Signal::Report(report).into());
        } else if has_news {
            self.sent_report.refresh_at = now;
        }
        if self.is_resting() {
            self.schedule_report(now);
        }
    }

    /// Sets the timer of a quiesced follower that may have news. It has none if it has applied its entries before the next
    /// message arrives.
    #[inline]
    pub(in crate::engine) fn schedule_report(&mut self, now: Instant) {
        let SentReport { refresh_at, repeats, .. } = self.sent_report;
        if !self.timers.is_set(Timer::Tick)
            && (self.log.applied().index < self.log.committed() || 0 < repeats || refresh_at <= now)
        {
            self.timers.set(Timer::Tick, now + millis(self.config.election_timeout_ms_max()));
        }
    }

    /// Has a quiesced witness tell its leader of a purge, which may leave a lagging voter without the entries that it needs.
    pub(in crate::engine) fn report_purge(&mut self, now: Instant) {
        if self.is_witness() && self.is_resting() {
            self.sent_report.repeats = RECOVERY_REPORTS;
            self.schedule_report(now);
        }
    }

    pub(in crate::engine) fn on_health_report(&mut self, now: Instant, from: C::NodeId, report: Report) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        let until =
            now + millis(report.health.apply_delay_ms).min(EXCUSE_TIMEOUTS * self.config.stall_timeout());
        let delayed_until = peer.report.map_or(until, |previous| previous.delayed_until.max(until));
        if peer.report.replace(ReceivedReport { report, at: now, delayed_until }).is_none() {
            leader.succession.on_first_report(from, report.health, self.config.tuning.write_stall_timeout_ms);
        }
    }
}
