//! Progress tracking: the leader's record of each peer, and the flow control that follows from it.

pub(in crate::engine) mod peers;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::catch_up::CatchUp;
use crate::engine::effects::{LogReadId, SnapshotId};
use crate::engine::pace::Pace;
use crate::engine::policy::ReceivedReport;
use crate::engine::protocol::leader::Context;
use crate::engine::{fingerprint, millis};
use crate::monitoring::metrics::ProgressName;
use crate::types::prefetch::prefetch_ends;
use crate::types::{ClusterId, Index, LogId, TypeConfig};

/// The back-off before resending a snapshot or lost entries doubles at most this many times.
pub(super) const DOUBLINGS_MAX: u32 = 4;

/// The entries of a probe are often sent twice, because an earlier acknowledgement can end it.
const PROBE_BYTES_MAX: u64 = 64 << 10;

/// The leader's view of one peer's log and liveness.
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
/// Invariant: `matched < next`, and [`proven`](Self::proven) never decreases.
///
/// `matched`, `acked_round` and `lease_until` are the evidence for commits, reads and leases. They grow only in
/// [`on_matched`](Self::on_matched) and [`on_heartbeat_response`](Self::on_heartbeat_response).
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Progress {
    matched: Index,
    next: Index,
    /// If this leader has added the peer under a former member's id: that entry. Otherwise 0. The former member
    /// was sent only earlier entries, so an acknowledgement of less may be its own, and only guides flow control.
    returned_at: Index,
    /// Likewise, the last heartbeat round that the former member may have received.
    returned_in: u64,
    state: ProgressState,
    /// Appends that await a response.
    inflight: Inflight,
    /// Entries up to this index may have been sent before, by this leader or another. An acknowledgement of them may be
    /// old, so it does not prove that the peer is alive.
    sent: Index,
    /// When this leader added the peer to the membership, if it did.
    pub(in crate::engine) added_at: Option<Instant>,
    /// The latest time at which the peer was certainly alive: the send time of a message to which it has responded.
    pub(in crate::engine) contact: Option<Instant>,
    /// The network has reported the peer as unreachable, and it has not responded to a heartbeat since.
    pub(in crate::engine) is_unreachable: bool,
    /// The congestion window, in appends. It drops to 1 when an append is lost or reordered, and grows by 1 with each
    /// acknowledgement. That keeps a reordering network from being flooded with appends that the peer must reject.
    window: u64,
    /// The last index of the oldest append that was in flight at the previous heartbeat.
    oldest: Option<Index>,
    /// The latest heartbeat round that the peer has acknowledged.
    acked_round: u64,
    /// When the peer's lease promise expires, on the leader's clock.
    lease_until: Option<Instant>,
    /// The latest commit index sent to the peer.
    pub(super) commit_sent: Index,
    /// The commit index that the peer has acknowledged by quiescing.
    pub(in crate::engine) commit_acked: Index,
    /// Commits up to here are sent without delay.
    pub(super) commit_awaited: Index,
    /// The log read in flight for this peer, if it needs entries that are no longer in memory.
    pub(in crate::engine) log_read: Option<Box<PendingLogRead>>,
    /// How long the previous one took.
    pub(super) log_read_time: Duration,
    /// The end of the back-off after a loss. No entries or snapshots are sent before then.
    pub(super) not_before: Option<Instant>,
    /// Since when the latest snapshot transfer has waited for the local state machine.
    pub(in crate::engine) snapshot_delayed_since: Option<Instant>,
    /// The number of consecutive losses.
    failures: u32,
    /// The peer's election timeout, once it has reported it.
    pub(super) election_timeout_ms: Option<u64>,
    /// Set while a store other than the member's responds under this node id.
    wrong_store: Option<WrongStore>,
    pub(in crate::engine) presence: Presence,
    /// The last time at which host heartbeats showed the peer alive. Set when the leader stops relying on them.
    pub(super) host_alive_until: Option<Instant>,
    /// Set once the peer is removed: until when the leader keeps replicating to it, so that it learns of its removal.
    pub(in crate::engine) removal_deadline: Option<Instant>,
    pub(in crate::engine) report: Option<ReceivedReport>,
    /// Set while its reports show a backlog of its state machine.
    pub(in crate::engine) catch_up: Option<CatchUp>,
    pace: Pace,
}

fingerprint! { Progress {
    value: matched, next, sent, state, inflight, window, oldest, failures;
    value: acked_round, commit_sent, is_unreachable, election_timeout_ms, wrong_store;
    value: presence, commit_acked, commit_awaited, returned_at, returned_in;
    past: added_at, contact, host_alive_until, snapshot_delayed_since;
    deadline: lease_until, not_before, removal_deadline;
    parts: report, log_read;
    // These only choose among successors, and postpone membership changes or a repeated read.
    nothing: catch_up, pace, log_read_time
} }

#[derive(Clone, Debug)]
pub(in crate::engine) struct PendingLogRead {
    pub(super) id: LogReadId,
    pub(in crate::engine) since: Instant,
    /// When the leader requests it once more.
    pub(super) repeat_at: Instant,
}

fingerprint!(PendingLogRead { value: id; past: since; deadline: repeat_at });

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::engine) enum ProgressState {
    /// The leader searches for the index where the logs match, with one append in flight at a time.
    #[default]
    Probe,
    /// Appends are pipelined.
    Replicate,
    /// Only the snapshot `id` is being sent. Meanwhile the log must keep the entries after `pending`.
    Snapshot { id: SnapshotId, pending: Index },
}

/// A peer's quiescence state. The peers of an awake leader are in the first two states, those of a quiesced leader in
/// the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::engine) enum Presence {
    #[default]
    Awake,
    /// The peer has accepted a quiesce request, and the leader awaits other peers.
    Accepted,
    /// The peer is quiesced. Its host's heartbeats count as evidence that it is alive.
    Quiesced,
    /// The peer is unresponsive. It gets probes instead of entries.
    Absent,
    /// Absent, and not probed: the driver will report the return of its host.
    HostDown,
}

impl Presence {
    pub(in crate::engine) fn is_absent(self) -> bool {
        matches!(self, Self::Absent | Self::HostDown)
    }
}

#[derive(Clone, Debug, Default, Hash)]
struct Inflight {
    appends: VecDeque<InflightAppend>,
    bytes: u64,
}

#[derive(Clone, Debug, Hash)]
struct InflightAppend {
    last: Index,
    bytes: u64,
    /// The current heartbeat round when the append was sent. `None` if the entry `last` may have been sent before.
    first_sent_in: Option<u64>,
}

/// A store that responds under a member's node id, but is not the store that the membership names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine) struct WrongStore {
    /// Its cluster, if that differs: then the member's address is wrong. Otherwise the member has lost its data.
    pub(in crate::engine) cluster: Option<ClusterId>,
    /// The current heartbeat round when the mismatch was detected.
    pub(super) round: u64,
}

/// What the leader learns from an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Matched {
    /// A snapshot that the peer no longer needs.
    pub(super) obsolete: Option<SnapshotId>,
    /// The peer has received a message that was sent in this heartbeat round or later.
    pub(super) acked_in_round: Option<u64>,
}

impl Progress {
    /// The progress of a peer about which nothing is known, as at the start of each term. Probing starts at `last`, the
    /// end of the log. Entries up to `sent` may have been sent to the peer before.
    pub(super) fn new(last: Index, sent: Index) -> Self {
        Self { next: last + 1, sent, window: u64::MAX, ..Self::default() }
    }

    /// The progress of a peer that `entry` adds under a former member's id, after the heartbeat `round`.
    pub(super) fn of_returned(entry: Index, last: Index, round: u64) -> Self {
        Self { returned_at: entry, returned_in: round, ..Self::new(last, last) }
    }

    pub(in crate::engine) fn matched(&self) -> Index {
        self.matched
    }

    /// Like [`matched`](Self::matched), but 0 while that may stem from a former member with the peer's id. The
    /// two are equal for every voter.
    pub(in crate::engine) fn proven(&self) -> Index {
        if self.matched < self.returned_at { 0 } else { self.matched }
    }

    /// The entry at [`proven`](Self::proven), which the peer must have. The term of a purged entry is known only from
    /// the leader's `term_start` on. An acknowledgement of less has counted towards no commit.
    pub(super) fn proven_entry<C: TypeConfig>(&self, cx: &Context<'_, C>, term_start: Index) -> LogId {
        let index = self.proven();
        if term_start <= index {
            LogId::new(cx.term, index)
        } else {
            cx.log.log_id_at(index).unwrap_or_default()
        }
    }

    pub(in crate::engine) fn acked_round(&self) -> u64 {
        self.acked_round
    }

    pub(super) fn lease_until(&self) -> Option<Instant> {
        self.lease_until
    }

    pub(in crate::engine) fn wrong_store(&self) -> Option<WrongStore> {
        self.wrong_store
    }

    /// Records a response to the heartbeat `round`, which began no earlier than `sent`. The leader may rely on the peer's
    /// promise for `lease` from then.
    pub(super) fn on_heartbeat_response(
        &mut self,
        round: u64,
        sent: Option<Instant>,
        lease: Option<Duration>,
        election_timeout_ms: u64,
    ) {
        if round <= self.returned_in {
            return;
        }
        self.is_unreachable = false;
        self.election_timeout_ms = (0 < election_timeout_ms).then_some(election_timeout_ms);
        // The member's own store responds again, so its address was only wrong for a while. That takes a round after
        // the mismatch was detected: a response to an earlier one may be the last that a lost store sent.
        self.wrong_store = self.wrong_store.filter(|wrong_store| round <= wrong_store.round);
        self.acked_round = self.acked_round.max(round);
        self.contact = self.contact.max(sent);
        self.lease_until = self.lease_until.max(sent.zip(lease).map(|(sent, lease)| sent + lease));
    }

    /// Stops counting the peer towards commits. Returns the previous mismatch, if any.
    pub(super) fn on_wrong_store(&mut self, wrong_store: WrongStore) -> Option<WrongStore> {
        self.wrong_store.replace(wrong_store)
    }

    pub(super) fn forget_promise(&mut self) {
        self.lease_until = None;
    }

    pub(in crate::engine) fn next(&self) -> Index {
        self.next
    }

    pub(in crate::engine) fn state(&self) -> &ProgressState {
        &self.state
    }

    /// Whether a snapshot is being sent, and the previous attempt did not fail.
    pub(in crate::engine) fn awaits_snapshot(&self) -> bool {
        !self.has_failed()
            && self.snapshot_delayed_since.is_none()
            && matches!(self.state, ProgressState::Snapshot { .. })
    }

    pub(super) fn is_sent(&self, snapshot: SnapshotId) -> bool {
        matches!(self.state, ProgressState::Snapshot { id, .. } if id == snapshot)
    }

    /// Whether a snapshot or repeated entries were lost, and the peer has acknowledged nothing new since.
    pub(in crate::engine) fn has_failed(&self) -> bool {
        0 < self.failures
    }

    /// How many entries up to `last` have yet to be sent.
    pub(in crate::engine) fn unsent(&self, last: Index) -> u64 {
        (last + 1).saturating_sub(self.next)
    }

    pub(super) fn time_acknowledgements(&mut self, now: Instant, last: Index, config: &ValidConfig) {
        self.pace.on_tick(now, config, self.matched, self.next, last);
    }

    pub(in crate::engine) fn keeps_pace(&self) -> bool {
        self.pace.keeps_pace()
    }

    pub(in crate::engine) fn is_slow(&self, last: Index) -> bool {
        self.pace.is_slow() && self.matched < last
    }

    /// The time of the latest evidence that the peer is alive: its own response, or its host's heartbeat while it was
    /// quiesced.
    pub(in crate::engine) fn alive_at(&self, now: Instant) -> Option<Instant> {
        if self.presence == Presence::Quiesced { Some(now) } else { self.contact.max(self.host_alive_until) }
    }

    /// Since when nothing has shown the peer alive. It could not respond before the `election`, or before it was added.
    pub(in crate::engine) fn silent_since(&self, now: Instant, election: Instant) -> Instant {
        self.alive_at(now).or(self.added_at).unwrap_or(election)
    }

    /// Whether there is evidence that the peer was alive within the last `ms`.
    pub(in crate::engine) fn is_alive_within(&self, ms: u64, now: Instant) -> bool {
        self.alive_at(now).is_some_and(|at| now < at + millis(ms))
    }

    #[inline(always)]
    pub(super) fn prefetch(&self) {
        prefetch_ends(&self.inflight.appends);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.inflight.appends.shrink_to_fit();
    }

    /// Whether the peer itself has responded to a message sent within the last `ms`.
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

    pub(in crate::engine) fn is_quiesced(&self) -> bool {
        self.presence == Presence::Quiesced
    }

    pub(in crate::engine) fn inflight_bytes(&self) -> u64 {
        self.inflight.bytes
    }

    /// How many bytes of entries the next append may carry, or `None` if replication is paused.
    #[inline]
    pub(super) fn window_bytes(&self, now: Instant, config: &ValidConfig) -> Option<u64> {
        let bytes_max = config.tuning.append_bytes_max;
        let (appends_max, bytes_max) = match self.state {
            ProgressState::Probe => (1, bytes_max.min(PROBE_BYTES_MAX)),
            ProgressState::Replicate => (config.tuning.inflight_appends_max.min(self.window), bytes_max),
            ProgressState::Snapshot { .. } => return None,
        };
        let is_open = self.not_before.is_none_or(|time| time <= now)
            && self.inflight_appends() < appends_max
            && self.inflight.bytes < config.tuning.inflight_bytes_max;
        is_open.then(|| bytes_max.min(config.tuning.inflight_bytes_max - self.inflight.bytes))
    }

    /// Records an append up to `last`, sent in `round`. An empty one is not tracked while others are in flight.
    #[inline]
    pub(super) fn on_sent(&mut self, last: Index, bytes: u64, round: u64) {
        assert!(
            !matches!(self.state, ProgressState::Snapshot { .. }),
            "append sent during a snapshot transfer"
        );
        if self.next <= last || self.inflight.appends.is_empty() {
            let first_sent_in = (self.sent < last && 0 < bytes).then_some(round);
            self.inflight.appends.push_back(InflightAppend { last, bytes, first_sent_in });
            self.inflight.bytes += bytes;
        }
        if self.state == ProgressState::Replicate {
            self.next = self.next.max(last + 1);
        }
        if 0 < bytes {
            self.sent = self.sent.max(last);
        }
    }

    /// Whether an append may be lost: it was in flight at the previous heartbeat, and still is. A probe is overdue at
    /// every heartbeat. Call this once per heartbeat, and send an empty append if it returns `true`.
    pub(super) fn is_overdue(&mut self) -> bool {
        let oldest = self.inflight.appends.front().map(|sent| sent.last);
        let is_old = std::mem::replace(&mut self.oldest, oldest) == oldest;
        oldest.is_some() && (is_old || self.state == ProgressState::Probe)
    }

    /// Records that the peer's log durably matches the leader's up to `matched`.
    #[inline]
    pub(super) fn on_matched(&mut self, matched: Index, purged: Index) -> Matched {
        if self.matched < matched {
            self.matched = matched;
            self.failures = 0;
        }
        let mut result = Matched::default();
        while self.inflight.appends.front().is_some_and(|sent| sent.last <= matched)
            && let Some(sent) = self.inflight.appends.pop_front()
        {
            self.inflight.bytes -= sent.bytes;
            // A peer that drops entries still acknowledges probes.
            self.window = self.window.saturating_add((0 < sent.bytes).into());
            result.acked_in_round = result.acked_in_round.max(sent.first_sent_in);
        }
        match self.state {
            ProgressState::Replicate => {}
            ProgressState::Probe => self.replicate(),
            ProgressState::Snapshot { id, .. } => {
                // The log still has all entries that the peer lacks, so it needs no snapshot.
                if purged <= self.matched {
                    result.obsolete = Some(id);
                    self.replicate();
                }
            }
        }
        self.next = self.next.max(self.matched + 1);
        result
    }

    /// Returns to probing after a snapshot was lost or rejected, and backs off.
    pub(super) fn snapshot_failed(&mut self, now: Instant, retry_ms: u64) {
        self.back_off(now, retry_ms);
        self.probe();
    }

    /// Pauses replication for `retry_ms`, doubled with each consecutive failure.
    pub(super) fn back_off(&mut self, now: Instant, retry_ms: u64) {
        self.not_before = Some(now + millis(retry_ms << self.failures));
        self.failures = (self.failures + 1).min(DOUBLINGS_MAX);
    }

    /// Starts pipelining, from the first entry that the peer is not known to have.
    fn replicate(&mut self) {
        self.state = ProgressState::Replicate;
        self.inflight = Inflight::default();
        self.next = self.matched + 1;
    }

    /// Handles the rejection of an append whose previous index was `rejected`. Returns whether the leader must probe
    /// further back, which it need not for a stale rejection.
    pub(super) fn on_conflict(&mut self, now: Instant, rejected: Index, retry_ms: u64) -> bool {
        // The rejection is stale, or the peer has lost data. The next heartbeat detects the latter.
        if rejected <= self.proven() {
            return false;
        }
        match self.state {
            // The acknowledgement may have been the former member's.
            ProgressState::Replicate | ProgressState::Probe if rejected <= self.matched => {
                self.matched = 0;
                true
            }
            // An earlier append was lost or reordered. Resend at once the first time, and back off if it recurs.
            // Each append starts where another ends, so a rejection at any other index predates the latest resend.
            // If a transport has split the append instead, the next heartbeat finds it overdue.
            ProgressState::Replicate if self.inflight.appends.iter().any(|sent| sent.last == rejected) => {
                if self.window == 1 {
                    self.back_off(now, retry_ms);
                }
                self.window = 1;
                true
            }
            ProgressState::Probe => rejected + 1 == self.next,
            ProgressState::Replicate | ProgressState::Snapshot { .. } => false,
        }
    }

    /// Starts probing, with `next` as the first entry to send.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.state = ProgressState::Probe;
        self.inflight = Inflight::default();
        self.next = next.max(self.matched + 1);
    }

    /// Starts probing from the last acknowledged entry.
    pub(super) fn probe(&mut self) {
        self.probe_from(self.matched + 1);
    }

    pub(super) fn snapshot(&mut self, id: SnapshotId, pending: Index) {
        self.state = ProgressState::Snapshot { id, pending };
        self.snapshot_delayed_since = None;
        self.log_read = None;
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
    fn probe_allows_one_append_and_is_always_overdue() {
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
    fn stale_responses_do_not_regress_progress() {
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
        assert!(!progress.on_conflict(now, 10, RETRY_MS), "the probe was for another index");
    }

    #[test]
    fn one_loss_causes_one_resend_after_a_small_probe() {
        let (now, mut progress) = (start(), replicating(5));
        (6..=9).for_each(|last| progress.on_sent(last, 100, 1));
        assert!(progress.on_conflict(now, 7, RETRY_MS));
        progress.probe_from(7);
        assert_eq!(progress.window_bytes(now, &ValidConfig::default()), Some(PROBE_BYTES_MAX));
        progress.on_matched(6, 0);
        progress.on_sent(9, 300, 1);
        assert!(!progress.on_conflict(now, 8, RETRY_MS), "that append followed the lost one");
        assert!(progress.on_conflict(now, 9, RETRY_MS), "the resend may be lost too");
    }

    #[test]
    fn window_limits_appends_and_bytes() {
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
    fn window_reopens_gradually_after_rejection() {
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

    /// If the same entries are lost each time, say because they are too large, the first retry is immediate. Later ones
    /// back off, up to half a second.
    #[test]
    fn repeated_loss_backs_off() {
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
                progress.on_sent(0, 0, 1);
                progress.on_matched(0, 0);
            }
        }
        assert_eq!(sent, [0, 10, 40, 100, 220, 460, 940, 1420, 1900]);
    }

    #[test]
    fn append_is_overdue_after_a_full_heartbeat_interval() {
        let mut progress = replicating(0);
        assert!(!progress.is_overdue());
        progress.on_sent(3, 10, 4);
        assert!(!progress.is_overdue() && progress.is_overdue());
        progress.on_sent(4, 10, 5);
        progress.on_matched(3, 0);
        assert!(!progress.is_overdue());
    }

    #[test]
    fn only_first_transmissions_prove_liveness() {
        let mut progress = replicating(5);
        progress.on_sent(6, 10, 3);
        progress.on_sent(7, 10, 4);
        assert_eq!([6, 6].map(|last| progress.on_matched(last, 0).acked_in_round), [Some(3), None]);
        // The entry is resent after the peer was reported unreachable, so the acknowledgement may be for the first
        // copy.
        progress.probe();
        progress.on_sent(7, 10, 9);
        assert_eq!(progress.on_matched(7, 0).acked_in_round, None);
        // An acknowledgement of inherited entries may predate this leader. A probe proves as much as any other append.
        let mut inherited = Progress::new(10, 10);
        inherited.on_sent(12, 10, 3);
        assert_eq!([10, 12].map(|last| inherited.on_matched(last, 0).acked_in_round), [None, None]);
        let mut added = Progress::new(20, 10);
        added.on_sent(20, 10, 5);
        assert_eq!(added.on_matched(20, 0).acked_in_round, Some(5));
    }

    #[test]
    fn ack_within_the_log_cancels_snapshot() {
        let mut progress = Progress::new(50, 50);
        progress.snapshot(SnapshotId(7), 40);
        assert_eq!(progress.on_matched(10, 30).obsolete, None);
        assert_eq!(progress.name(), ProgressName::Snapshot);
        assert_eq!(progress.on_matched(31, 30).obsolete, Some(SnapshotId(7)));
        assert_eq!((progress.name(), progress.next()), (ProgressName::Replicate, 32));
    }
}
