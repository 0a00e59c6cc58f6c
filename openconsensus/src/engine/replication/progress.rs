//! The leader's view of a peer: probe, replicate, snapshot.

use std::collections::VecDeque;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::effects::{LogReadId, SnapshotId};
use crate::engine::quiesce::Presence;
use crate::engine::{fingerprint, millis};
use crate::entry::Index;
use crate::identity::ClusterId;
use crate::metrics::ProgressName;

/// The longest wait before a snapshot, or entries that were lost, are sent again is this power of two of the shortest.
const DOUBLINGS_MAX: u32 = 4;

/// What the leader knows of a peer, and how it sends to it.
///
/// ```text
///            matched                        no entry before `next`
///  Probe ───────────────▶ Replicate    any ────────────────────────▶ Snapshot
///    ▲                       │                                          │
///    └──── conflict, unreachable                                        │
///    └──────────────────────── failed ─────────────────────────────────┤
///                  Replicate ◀──────────────────── installed ──────────┘
/// ```
///
/// Invariant: `matched < next`, and `matched` never falls.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Progress {
    matched: Index,
    next: Index,
    state: ProgressState,
    /// Appends that were sent and not answered.
    inflight: Inflight,
    /// Entries up to here may have been sent before, by this leader or another. So an acknowledgement of them may be old, and
    /// does not prove that the peer lives.
    sent: Index,
    /// The latest moment at which the peer is known to have lived: when the message was sent that it has answered.
    pub(in crate::engine) contact: Option<Instant>,
    /// The network has reported that it cannot reach the peer, and the peer has not answered since.
    pub(in crate::engine) is_unreachable: bool,
    /// The most appends that may be under way. It falls to 1 when appends were lost or have overtaken each other, and grows by 1
    /// with each answer. So a network that does not keep their order is not flooded with appends that the peer must refuse.
    window: u64,
    /// The oldest append that was unanswered at the last heartbeat, by its last entry.
    oldest: Option<Index>,
    /// The latest round of heartbeats that it has answered.
    pub(in crate::engine) acked_round: u64,
    /// Until then its promises count, by this leader's clock.
    pub(in crate::engine) lease_until: Option<Instant>,
    /// The commit index that it was last sent.
    pub(in crate::engine) commit_sent: Index,
    /// The commit index that it has acknowledged by quiescing.
    pub(in crate::engine) commit_acked: Index,
    /// Commits up to here are sent without delay.
    pub(in crate::engine) commit_awaited: Index,
    /// A read of old entries for it that has not come back.
    pub(in crate::engine) log_read: Option<LogReadId>,
    /// Neither entries nor a snapshot are sent to it before this time, because the last ones did not arrive.
    pub(in crate::engine) not_before: Option<Instant>,
    /// How often in a row they did not arrive.
    failures: u32,
    /// For how long it waits for a leader before it campaigns. `None` while it has not said so.
    pub(in crate::engine) election_timeout_ms: Option<u64>,
    /// Another store than the one that is the member has answered under its id.
    pub(in crate::engine) impostor: Option<Impostor>,
    pub(in crate::engine) presence: Presence,
    /// Until when its host vouched for it, when it was last quiesced.
    pub(in crate::engine) vouched_until: Option<Instant>,
    /// Set when it stopped being a member: until when it is still told so.
    pub(in crate::engine) leaves_at: Option<Instant>,
}

fingerprint! { Progress {
    value: matched, next, sent, state, inflight, window, oldest, log_read, failures;
    value: acked_round, commit_sent, is_unreachable, election_timeout_ms, impostor;
    value: presence, commit_acked, commit_awaited;
    past: contact, vouched_until;
    deadline: lease_until, not_before, leaves_at
} }

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::engine) enum ProgressState {
    /// One append at a time looks for the place where the logs match.
    #[default]
    Probe,
    /// Appends follow each other without waiting for answers.
    Replicate,
    /// Nothing is sent but the snapshot `id`; `pending` is the index below which the log must not be purged meanwhile.
    Snapshot { id: SnapshotId, pending: Index },
}

#[derive(Clone, Debug, Default, Hash)]
struct Inflight {
    appends: VecDeque<Sent>,
    bytes: u64,
}

#[derive(Clone, Debug, Hash)]
struct Sent {
    last: Index,
    bytes: u64,
    /// The round of heartbeats in which `last` was sent for the first time, if this was it.
    first_in: Option<u64>,
}

/// A store that is not the member for which it answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine) struct Impostor {
    /// Its cluster, if that is another one: then the address of the member is wrong. Otherwise the member has lost its data.
    pub(in crate::engine) cluster: Option<ClusterId>,
    /// The latest round of heartbeats when it was noticed.
    pub(in crate::engine) round: u64,
}

/// What an acknowledgement has brought.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) struct Matched {
    /// A snapshot that the peer no longer needs.
    pub(in crate::engine) obsolete: Option<SnapshotId>,
    /// The peer has heard this leader in this round of heartbeats or later.
    pub(in crate::engine) heard_in: Option<u64>,
}

impl Progress {
    /// A peer of which nothing is known: `matched` is 0 in each new term, and the search begins at the log's end. Entries up
    /// to `sent` it may have been sent before.
    pub(in crate::engine) fn new(last: Index, sent: Index) -> Self {
        Self { next: last + 1, sent, window: u64::MAX, ..Self::default() }
    }

    pub(in crate::engine) fn matched(&self) -> Index {
        self.matched
    }

    pub(in crate::engine) fn next(&self) -> Index {
        self.next
    }

    pub(in crate::engine) fn state(&self) -> &ProgressState {
        &self.state
    }

    /// Whether it is being sent a snapshot, and the last one did not fail.
    pub(in crate::engine) fn awaits_snapshot(&self) -> bool {
        self.failures == 0 && matches!(self.state, ProgressState::Snapshot { .. })
    }

    /// The time of the latest evidence that it is alive: its own response, or its host's heartbeat while it was quiesced.
    pub(in crate::engine) fn alive_at(&self, now: Instant) -> Option<Instant> {
        if self.presence == Presence::Quiesced { Some(now) } else { self.contact.max(self.vouched_until) }
    }

    /// Whether there is evidence that it was alive within the last `ms`.
    pub(in crate::engine) fn has_heard_within(&self, ms: u64, now: Instant) -> bool {
        self.alive_at(now).is_some_and(|at| now < at + millis(ms))
    }

    pub(in crate::engine) fn shrink_to_fit(&mut self) {
        self.inflight.appends.shrink_to_fit();
    }

    /// Whether it has responded to a message of the last `ms`.
    pub(in crate::engine) fn has_responded_within(&self, ms: u64, now: Instant) -> bool {
        self.contact.is_some_and(|contact| now < contact + millis(ms))
    }

    pub(in crate::engine) fn name(&self) -> ProgressName {
        match self.state {
            ProgressState::Probe => ProgressName::Probe,
            ProgressState::Replicate => ProgressName::Replicate,
            ProgressState::Snapshot { .. } => ProgressName::Snapshot,
        }
    }

    pub(in crate::engine) fn inflight_appends(&self) -> u64 {
        self.inflight.appends.len() as u64
    }

    pub(in crate::engine) fn inflight_bytes(&self) -> u64 {
        self.inflight.bytes
    }

    /// How many bytes of entries may be sent now; `None` when nothing may.
    #[inline]
    pub(in crate::engine) fn window_bytes(&self, now: Instant, config: &ValidConfig) -> Option<u64> {
        let appends_max = match self.state {
            ProgressState::Probe => 1,
            ProgressState::Replicate => config.tuning.inflight_appends_max.min(self.window),
            ProgressState::Snapshot { .. } => 0,
        };
        let is_open = self.not_before.is_none_or(|time| time <= now)
            && self.inflight_appends() < appends_max
            && self.inflight.bytes < config.tuning.inflight_bytes_max;
        is_open.then(|| {
            config.tuning.append_bytes_max.min(config.tuning.inflight_bytes_max - self.inflight.bytes)
        })
    }

    /// An append up to `last` has been sent in `round`. One without entries does not count if others are under way.
    #[inline]
    pub(in crate::engine) fn on_sent(&mut self, last: Index, bytes: u64, round: u64) {
        assert!(
            !matches!(self.state, ProgressState::Snapshot { .. }),
            "an append during a snapshot transfer"
        );
        if self.next <= last || self.inflight.appends.is_empty() {
            let first_in = (self.sent < last && 0 < bytes).then_some(round);
            self.inflight.appends.push_back(Sent { last, bytes, first_in });
            self.inflight.bytes += bytes;
        }
        if self.state == ProgressState::Replicate {
            self.next = self.next.max(last + 1);
        }
        if 0 < bytes {
            self.sent = self.sent.max(last);
        }
    }

    /// Whether an append may be lost: it was unanswered at the last heartbeat, and still is. To be asked once for each heartbeat.
    /// An append without entries then finds out. While the match is looked for, every heartbeat repeats the question.
    pub(in crate::engine) fn is_overdue(&mut self) -> bool {
        let oldest = self.inflight.appends.front().map(|sent| sent.last);
        let is_old = std::mem::replace(&mut self.oldest, oldest) == oldest;
        oldest.is_some() && (is_old || self.state == ProgressState::Probe)
    }

    /// The peer has said that it matches, durably, up to `matched`.
    #[inline]
    pub(in crate::engine) fn on_matched(&mut self, matched: Index, purged: Index) -> Matched {
        if self.matched < matched {
            self.matched = matched;
            self.failures = 0;
        }
        let mut result = Matched::default();
        while self.inflight.appends.front().is_some_and(|sent| sent.last <= matched)
            && let Some(sent) = self.inflight.appends.pop_front()
        {
            self.inflight.bytes -= sent.bytes;
            self.window = self.window.saturating_add(1);
            result.heard_in = result.heard_in.max(sent.first_in);
        }
        match self.state {
            ProgressState::Replicate => {}
            ProgressState::Probe => self.replicate(),
            ProgressState::Snapshot { id, .. } => {
                // What it lacks is in the log after all.
                if purged <= self.matched {
                    result.obsolete = Some(id);
                    self.replicate();
                }
            }
        }
        self.next = self.next.max(self.matched + 1);
        result
    }

    /// A snapshot did not arrive, or was refused: the next one waits for `retry_ms`, doubled with each further failure.
    pub(in crate::engine) fn snapshot_failed(&mut self, now: Instant, retry_ms: u64) {
        self.hold_back(now, retry_ms);
        self.probe();
    }

    /// Nothing is sent for `retry_ms`, doubled with each further failure.
    pub(in crate::engine) fn hold_back(&mut self, now: Instant, retry_ms: u64) {
        self.not_before = Some(now + millis(retry_ms << self.failures));
        self.failures = (self.failures + 1).min(DOUBLINGS_MAX);
    }

    /// Sends without waiting from now on, from the first entry that the peer is not known to have.
    fn replicate(&mut self) {
        self.state = ProgressState::Replicate;
        self.inflight = Inflight::default();
        self.next = self.matched + 1;
    }

    /// The peer lacks the entry `rejected`, and so refuses the entries behind it. Returns whether the match must be looked for
    /// further back. Late answers to earlier questions do not count.
    pub(in crate::engine) fn on_conflict(&mut self, now: Instant, rejected: Index, retry_ms: u64) -> bool {
        // Such an answer is old, or the peer has lost data: the next heartbeat tells it.
        if rejected <= self.matched {
            return false;
        }
        match self.state {
            // An append before it was lost, or was overtaken. The entries are sent again: at once the first time, later the next.
            ProgressState::Replicate if rejected < self.next => {
                if self.window == 1 {
                    self.hold_back(now, retry_ms);
                }
                self.window = 1;
                true
            }
            ProgressState::Probe => rejected + 1 == self.next,
            ProgressState::Replicate | ProgressState::Snapshot { .. } => false,
        }
    }

    /// Looks for the match from `next` on.
    pub(in crate::engine) fn probe_from(&mut self, next: Index) {
        self.state = ProgressState::Probe;
        self.inflight = Inflight::default();
        self.next = next.max(self.matched + 1);
    }

    /// Starts over from what is known for certain.
    pub(in crate::engine) fn probe(&mut self) {
        self.probe_from(self.matched + 1);
    }

    pub(in crate::engine) fn snapshot(&mut self, id: SnapshotId, pending: Index) {
        self.state = ProgressState::Snapshot { id, pending };
        self.inflight = Inflight::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    const RETRY_MS: u64 = 30;

    fn replicating(matched: Index) -> Progress {
        let mut progress = Progress::new(matched, matched);
        progress.on_matched(matched, 0);
        progress
    }

    #[test]
    fn a_probe_sends_one_append_and_asks_again_without_entries() {
        let (now, config) = (start(), ValidConfig::default());
        let mut progress = Progress::new(10, 10);
        assert_eq!((progress.matched(), progress.next()), (0, 11));
        assert!(progress.window_bytes(now, &config).is_some());
        progress.on_sent(10, 0, 1);
        assert!(progress.window_bytes(now, &config).is_none());
        assert!(progress.is_overdue() && progress.is_overdue());
        assert!(progress.window_bytes(now, &config).is_none());
    }

    #[test]
    fn late_answers_move_nothing_back() {
        let now = start();
        let mut progress = replicating(5);
        progress.on_sent(8, 100, 1);
        progress.on_matched(8, 0);
        progress.on_matched(5, 0);
        assert_eq!((progress.matched(), progress.next()), (8, 9));
        assert!(!progress.on_conflict(now, 8, RETRY_MS) && !progress.on_conflict(now, 3, RETRY_MS));
        progress.probe_from(2);
        assert_eq!(progress.next(), 9);
        progress.probe_from(12);
        assert!(progress.on_conflict(now, 11, RETRY_MS));
        assert!(!progress.on_conflict(now, 10, RETRY_MS), "another place was asked about");
    }

    #[test]
    fn the_window_is_limited_in_appends_and_in_bytes() {
        let tuning = crate::Tuning {
            inflight_appends_max: 2,
            append_bytes_max: 1024,
            inflight_bytes_max: 3000,
            ..crate::Tuning::default()
        };
        let limits = crate::Config { tuning, ..crate::Config::default() };
        let (now, config) = (start(), limits.validate().unwrap());
        let mut progress = replicating(0);
        progress.on_sent(1, 1000, 1);
        assert_eq!(progress.window_bytes(now, &config), Some(1024));
        progress.on_sent(2, 1000, 1);
        assert_eq!(progress.window_bytes(now, &config), None);
        progress.on_matched(1, 0);
        assert_eq!(progress.window_bytes(now, &config), Some(1024));
        progress.on_sent(3, 2500, 1);
        progress.on_matched(2, 0);
        assert_eq!(progress.window_bytes(now, &config), Some(500));
    }

    #[test]
    fn the_window_opens_step_by_step_after_appends_were_refused() {
        let (now, config) = (start(), ValidConfig::default());
        let mut progress = replicating(0);
        (1..=5).for_each(|last| progress.on_sent(last, 10, 1));
        assert!(progress.on_conflict(now, 3, RETRY_MS));
        progress.probe();
        let (mut sizes, mut last) = (Vec::new(), 0);
        for _ in 0..4 {
            while progress.window_bytes(now, &config).is_some() {
                last += 1;
                progress.on_sent(last, 10, 1);
            }
            sizes.push(progress.inflight_appends());
            progress.on_matched(last, 0);
        }
        assert_eq!(sizes, [1, 2, 4, 8]);
    }

    /// The same entries are lost each time, because they are too large, say: they are sent at once the second time, and then
    /// more and more rarely, up to half a second.
    #[test]
    fn entries_that_are_lost_again_and_again_are_sent_more_rarely() {
        let (start, config) = (start(), ValidConfig::default());
        let at = |ms| start + millis(ms);
        let mut progress = replicating(0);
        let mut sent = Vec::new();
        for ms in (0..2_000).step_by(10) {
            if progress.window_bytes(at(ms), &config).is_some() {
                sent.push(ms);
                progress.on_sent(7, 10, 1);
                assert!(progress.on_conflict(at(ms), 7, RETRY_MS));
                progress.probe();
                progress.on_matched(0, 0);
            }
        }
        assert_eq!(sent, [0, 10, 40, 100, 220, 460, 940, 1420, 1900]);
    }

    #[test]
    fn what_is_unanswered_from_one_heartbeat_to_the_next_may_be_lost() {
        let mut progress = replicating(0);
        assert!(!progress.is_overdue());
        progress.on_sent(3, 10, 4);
        assert!(!progress.is_overdue() && progress.is_overdue());
        progress.on_sent(4, 10, 5);
        progress.on_matched(3, 0);
        assert!(!progress.is_overdue());
    }

    #[test]
    fn only_what_was_sent_for_the_first_time_is_proved_to_have_arrived() {
        let mut progress = replicating(5);
        progress.on_sent(6, 10, 3);
        progress.on_sent(7, 10, 4);
        assert_eq!([6, 6].map(|last| progress.on_matched(last, 0).heard_in), [Some(3), None]);
        // Sent again after a report: the answer may be to the first time.
        progress.probe();
        progress.on_sent(7, 10, 9);
        assert_eq!(progress.on_matched(7, 0).heard_in, None);
        // What it had before this leader was elected it may have told long ago. A probe proves as much as any other append.
        let mut inherited = Progress::new(10, 10);
        inherited.on_sent(12, 10, 3);
        assert_eq!([10, 12].map(|last| inherited.on_matched(last, 0).heard_in), [None, None]);
        let mut added = Progress::new(20, 10);
        added.on_sent(20, 10, 5);
        assert_eq!(added.on_matched(20, 0).heard_in, Some(5));
    }

    #[test]
    fn an_acknowledgement_that_reaches_the_log_ends_the_snapshot() {
        let mut progress = Progress::new(50, 50);
        progress.snapshot(SnapshotId(7), 40);
        assert_eq!(progress.on_matched(10, 30).obsolete, None);
        assert_eq!(progress.name(), ProgressName::Snapshot);
        assert_eq!(progress.on_matched(31, 30).obsolete, Some(SnapshotId(7)));
        assert_eq!((progress.name(), progress.next()), (ProgressName::Replicate, 32));
    }
}
