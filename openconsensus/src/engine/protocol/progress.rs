//! Progress tracking: the leader's record of each peer's log, and the flow control that follows from it.

pub(in crate::engine) mod liveness;
pub(in crate::engine) mod peers;
pub(in crate::engine) mod quiescence;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::effects::{LogReadId, SnapshotId};
use crate::engine::features::catch_up::CatchUp;
use crate::engine::features::pace::Pace;
use crate::engine::features::policy::ReceivedReport;
use crate::engine::protocol::leader::Context;
use crate::engine::protocol::replication::credit::Credit;
use crate::engine::protocol::snapshot::first::FirstSnapshot;
use crate::engine::{fingerprint, millis};
use crate::monitoring::metrics::ProgressName;
use crate::types::prefetch::prefetch_ends;
use crate::types::{Index, LogId, TypeConfig};

use liveness::Liveness;
use quiescence::PeerQuiescence;

/// The back-off before resending a snapshot or lost entries doubles at most this many times.
pub(super) const DOUBLINGS_MAX: u32 = 4;

/// The entries of a probe are often sent twice, because an earlier acknowledgement can end it.
const PROBE_BYTES_MAX: u64 = 64 << 10;

/// The leader's view of one peer, for one term. Its own fields track replication.
///
/// ```text
///            matched                        no entry before `next`
///  Probe ───────────────▶ Replicate    any ────────────────────────▶ Snapshot
///    ▲                       │                                          │
///    └──── conflict, unreachable                                        │
///    └──────────────────────── failed ─────────────────────────────────┤
///                  Replicate ◀──────────────────── installed ──────────┘
/// ```
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Progress {
    /// The peer's log durably matches the leader's up to this index. This is the evidence for commits, and
    /// grows only in [`on_matched`](Self::on_matched). It returns to 0 only from below `returned_at`, so
    /// [`proven`](Self::proven) never decreases.
    matched: Index,
    /// The first entry of the next append. `matched < next`. The entries in between are in flight or, during
    /// a probe, presumed to match.
    next: Index,
    /// If this leader has added the peer under a former member's id: that entry. Otherwise 0. It never
    /// changes. The former member was sent only earlier entries, so an acknowledgement of less may be its
    /// own, and only guides flow control.
    returned_at: Index,
    /// Entries up to this index may have been sent before, by this leader or another. It never decreases. An
    /// acknowledgement of them may be old, so it does not prove that the peer is alive.
    sent: Index,

    /// Each change of state empties `inflight`.
    state: ProgressState,
    /// The appends that await a response, oldest first. There are none during a snapshot transfer.
    inflight: Inflight,
    /// The congestion window, in appends, and at least 1. It drops to 1 when an append is lost or reordered,
    /// and grows by 1 with each acknowledgement. That keeps a reordering network from being flooded with
    /// appends that the peer must reject.
    window: u64,
    /// The last index of the oldest append that was in flight at the previous heartbeat.
    oldest: Option<Index>,
    /// The number of losses since `matched` last grew, and at most [`DOUBLINGS_MAX`].
    failures: u32,
    /// The end of the back-off after a loss. No entries or snapshots are sent before then.
    pub(super) not_before: Option<Instant>,

    /// The latest commit index sent to the peer. It never exceeds the leader's.
    pub(super) commit_sent: Index,
    /// Commits up to here are sent without delay. It never decreases.
    pub(super) commit_awaited: Index,
    /// The log read in flight for this peer, if it needs entries that are no longer in memory. A snapshot
    /// transfer ends it.
    pub(in crate::engine) log_read: Option<Box<PendingLogRead>>,
    /// How long the previous log read took.
    pub(super) log_read_time: Duration,
    /// Since when the latest snapshot transfer has waited for the local state machine. Each transfer starts
    /// with `None`.
    pub(in crate::engine) snapshot_delayed_since: Option<Instant>,
    /// Settled once `matched` has grown.
    pub(super) first_snapshot: FirstSnapshot,
    /// Set once the peer is removed, and never unset: until when the leader keeps replicating to it, so that
    /// it learns of its removal.
    pub(in crate::engine) removal_deadline: Option<Instant>,

    pub(in crate::engine) liveness: Liveness,
    pub(in crate::engine) quiescence: PeerQuiescence,

    // The rest serves preferences, and is no evidence for a commit, read or lease.
    /// The peer's latest health report.
    pub(in crate::engine) report: Option<ReceivedReport>,
    /// Set while its reports show a backlog of its state machine.
    pub(in crate::engine) catch_up: Option<CatchUp>,
    /// How promptly the peer acknowledges entries.
    pace: Pace,
    pub(super) credit: Credit,
}

fingerprint! { Progress {
    value: matched, next, returned_at, sent, state, inflight, window, oldest, failures, commit_sent, commit_awaited;
    past: snapshot_delayed_since;
    deadline: not_before, removal_deadline;
    part: liveness, quiescence;
    parts: report, log_read;
    // These only choose among successors, and postpone membership changes or a repeated read. Only the driver
    // asks for first snapshots and credit.
    nothing: catch_up, pace, log_read_time, first_snapshot, credit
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

#[derive(Clone, Debug, Default, Hash)]
struct Inflight {
    appends: VecDeque<InflightAppend>,
    bytes: u64,
}

#[derive(Clone, Debug, Hash)]
struct InflightAppend {
    last: Index,
    bytes: u64,
    /// See [`Credit::spend`].
    charged_bytes: u64,
    /// The current heartbeat round when the append was sent. `None` if the entry `last` may have been sent
    /// before.
    first_sent_in: Option<u64>,
}

/// What the leader learns from an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Matched {
    /// A snapshot that the peer no longer needs.
    pub(super) obsolete: Option<SnapshotId>,
    /// The peer has all entries of that snapshot, so this acknowledgement has overtaken the response to the
    /// transfer.
    pub(super) has_installed: bool,
    /// The peer has received a message that was sent in this heartbeat round or later.
    pub(super) acked_in_round: Option<u64>,
}

impl Progress {
    /// The progress of a peer about which nothing is known, as at the start of each term. Probing starts at
    /// `last`, the end of the log. Entries up to `sent` may have been sent to the peer before.
    pub(super) fn new(last: Index, sent: Index) -> Self {
        Self { next: last + 1, sent, window: u64::MAX, ..Self::default() }
    }

    /// The progress of a peer that `entry` adds under a former member's id, after the heartbeat `round`.
    pub(super) fn of_returned(entry: Index, last: Index, round: u64) -> Self {
        Self { returned_at: entry, liveness: Liveness::of_returned(round), ..Self::new(last, last) }
    }

    pub(in crate::engine) fn matched(&self) -> Index {
        self.matched
    }

    /// Like [`matched`](Self::matched), but 0 while that may stem from a former member with the peer's id.
    /// The two are equal for every voter.
    pub(in crate::engine) fn proven(&self) -> Index {
        if self.matched < self.returned_at { 0 } else { self.matched }
    }

    /// The entry at [`proven`](Self::proven), which the peer must have. The term of a purged entry is known
    /// only from the leader's `term_start` on. An acknowledgement of less has counted towards no commit.
    pub(super) fn proven_entry<C: TypeConfig>(&self, cx: &Context<'_, C>, term_start: Index) -> LogId {
        let index = self.proven();
        if term_start <= index {
            LogId::new(cx.term, index)
        } else {
            cx.log.log_id_at(index).unwrap_or_default()
        }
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

    #[inline(always)]
    pub(super) fn prefetch(&self) {
        prefetch_ends(&self.inflight.appends);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.inflight.appends.shrink_to_fit();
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

    /// The bytes in flight that count against the window of a host.
    pub(super) fn charged_bytes(&self) -> u64 {
        self.inflight.appends.iter().map(|sent| sent.charged_bytes).sum()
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

    /// Records an append up to `last`, sent in `round`. An empty one is not tracked while others are in
    /// flight.
    #[inline]
    pub(super) fn on_sent(&mut self, last: Index, bytes: u64, round: u64) {
        assert!(
            !matches!(self.state, ProgressState::Snapshot { .. }),
            "append sent during a snapshot transfer"
        );
        if self.next <= last || self.inflight.appends.is_empty() {
            let first_sent_in = (self.sent < last && 0 < bytes).then_some(round);
            let charged_bytes = self.credit.spend(bytes);
            self.inflight.appends.push_back(InflightAppend { last, bytes, charged_bytes, first_sent_in });
            self.inflight.bytes += bytes;
        }
        if self.state == ProgressState::Replicate {
            self.next = self.next.max(last + 1);
        }
        if 0 < bytes {
            self.sent = self.sent.max(last);
        }
    }

    /// Whether an append may be lost: it was in flight at the previous heartbeat, and still is. A probe is
    /// overdue at every heartbeat. Call this once per heartbeat, and send an empty append if it returns
    /// `true`.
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
            self.first_snapshot = FirstSnapshot::Settled;
        }
        let mut result = Matched::default();
        while let Some(sent) = self.inflight.appends.pop_front_if(|sent| sent.last <= matched) {
            self.inflight.bytes -= sent.bytes;
            // A peer that drops entries still acknowledges probes.
            self.window = self.window.saturating_add((0 < sent.bytes).into());
            result.acked_in_round = result.acked_in_round.max(sent.first_sent_in);
        }
        match self.state {
            ProgressState::Replicate => {}
            ProgressState::Probe => self.replicate(),
            ProgressState::Snapshot { id, pending } => {
                // The log still has all entries that the peer lacks, so it needs no snapshot.
                if purged <= self.matched {
                    result.obsolete = Some(id);
                    result.has_installed = pending <= self.matched;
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

    /// Handles the rejection of an append whose previous index was `rejected`. Returns whether the leader
    /// must probe further back, which it need not for a stale rejection.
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
            // An earlier append was lost or reordered. Resend at once the first time, and back off if it
            // recurs. Each append starts where another ends, so a rejection at any other index predates the
            // latest resend. If a transport has split the append instead, the next heartbeat finds it
            // overdue.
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
mod tests;
