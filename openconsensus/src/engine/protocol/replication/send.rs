//! The leader's side of replication: sending entries and snapshots to peers, and handling their responses.

use std::time::{Duration, Instant};

use crate::engine::protocol::leader::{Context, Leader};
use crate::engine::protocol::membership::identity::address;
use crate::engine::protocol::progress::{Matched, PendingLogRead, Progress, ProgressState};
use crate::engine::protocol::snapshot::first::FirstSnapshot;
use crate::engine::{LogRead, LogReadId, SnapshotEffect, SnapshotId};
use crate::entries::Entries;
use crate::message::{AppendResult, Body};
use crate::types::{LogId, TypeConfig};

/// A log read may take this many times as long as the previous one before it is repeated. On a slow disk it
/// waits for the repeats of that one, and each further repeat would delay the next read.
const READ_TIME_FACTOR: u32 = 4;

impl<C: TypeConfig> Leader<C> {
    /// Sends each peer the entries that it lacks, as far as flow control allows.
    pub(in crate::engine::protocol) fn replicate(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        // A learner with a later term in its log than all remaining voters could block elections: it never
        // campaigns, and would deny its vote to a candidate whose uncommitted membership promotes it.
        let serves_learners = self.has_term_on_quorum(cx.id, &cx.log);
        for (peer, progress) in self.peers.iter_mut().filter(|(_, peer)| !peer.quiescence.is_absent()) {
            if serves_learners || cx.log.membership().is_voter(*peer) {
                while cx.send_next(now, self.round, *peer, progress) {}
            }
        }
    }

    /// Sends an empty append to each peer with an overdue append. The response shows whether the entries must
    /// be resent.
    pub(in crate::engine::protocol) fn probe_overdue_appends(&mut self, cx: &mut Context<'_, C>) {
        for (peer, progress) in self.peers.iter_mut().filter(|(_, peer)| !peer.quiescence.is_absent()) {
            if progress.is_overdue() {
                match cx.log.log_id_at(progress.next() - 1) {
                    Some(prev) => cx.append_to(self.round, *peer, progress, prev, Entries::empty()),
                    // The entries have been purged, so they cannot be resent.
                    None => progress.probe(),
                }
            }
        }
    }

    pub(in crate::engine::protocol) fn on_append_response(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        from: C::NodeId,
        result: AppendResult,
    ) {
        let purged = cx.log.purged().index;
        let Some(progress) = self.peers.get_mut(&from) else { return };
        match result {
            AppendResult::Matched { matched } => {
                // `contradicts_role` has dropped acknowledgements beyond the end of the log.
                let Matched { obsolete, has_installed, acked_in_round } =
                    progress.on_matched(matched, purged);
                progress.liveness.contact = progress
                    .liveness
                    .contact
                    .max(acked_in_round.and_then(|round| self.rounds.sent_at(round)));
                if let Some(id) = obsolete {
                    cx.counters.snapshots_sent += u64::from(has_installed);
                    cx.effects.snapshots.push(SnapshotEffect::Discard { id });
                }
            }
            AppendResult::Conflict { rejected, hint } => {
                if progress.on_conflict(now, rejected, cx.config.heartbeat_interval_ms()) {
                    let at = hint.index.min(rejected.saturating_sub(1));
                    // If the logs match only before the purged entry, setting `next` to that entry triggers a
                    // snapshot.
                    let matching = cx.log.last_not_above(at, hint.term);
                    progress.probe_from(matching.map_or(purged, |id| id.index + 1));
                    if hint.index == 0 && progress.first_snapshot == FirstSnapshot::Undecided {
                        progress.first_snapshot = cx.first_snapshot(from);
                    }
                }
            }
            // `on_message` has already handled the term.
            AppendResult::StaleTerm => {}
        }
    }

    /// Handles a peer that has just started or woken. Appends in flight to it may be lost, so the leader
    /// probes now instead of at the next heartbeat.
    pub(in crate::engine::protocol) fn on_awake(&mut self, cx: &mut Context<'_, C>, peer: C::NodeId) {
        let Some(progress) = self.peers.get_mut(&peer).filter(|it| 0 < it.inflight_appends()) else { return };
        match (progress.state(), cx.log.log_id_at(progress.next() - 1)) {
            // It keeps pipelining. Otherwise the first acknowledgement would have all later appends sent
            // again.
            (ProgressState::Replicate, Some(prev)) => {
                cx.append_to(self.round, peer, progress, prev, Entries::empty());
            }
            _ => progress.probe_from(progress.next()),
        }
    }

    pub(in crate::engine::protocol) fn on_unreachable(&mut self, peer: C::NodeId) {
        let Some(progress) = self.peers.get_mut(&peer) else { return };
        progress.liveness.is_unreachable = true;
        match progress.state() {
            // The appends in flight are probably lost. Stop pipelining until the peer responds.
            ProgressState::Replicate => progress.probe(),
            ProgressState::Probe | ProgressState::Snapshot { .. } => {}
        }
    }

    pub(in crate::engine::protocol) fn on_log_read(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        read: LogReadId,
        entries: &Entries<C>,
    ) {
        let is_waiting = |progress: &Progress| progress.log_read.as_ref().is_some_and(|it| it.id == read);
        let waiting = self.peers.iter_mut().find(|(_, progress)| is_waiting(progress));
        let Some((peer, progress)) = waiting else { return };
        progress.log_read_time = progress.log_read.take().map_or(Duration::ZERO, |read| now - read.since);
        let next = progress.next();
        // If the entries have been purged meanwhile, the peer gets a snapshot instead.
        let Some(prev) = cx.log.log_id_at(next - 1) else { return };
        if entries.is_empty() {
            // The entries are unreadable, and no snapshot covers them yet. An immediate retry would fail too.
            return progress.back_off(now, cx.config.election_timeout_ms);
        }
        let window_bytes = progress.window_bytes(now, cx.config);
        let Some(window_bytes) = window_bytes.and_then(|bytes| cx.ration(progress, bytes)) else { return };
        // The peer may have advanced and the log may have been truncated since the read began. Send only
        // entries that are still current.
        let entries = entries.slice(next..cx.log.last().index + 1).limit_bytes(window_bytes);
        let is_current = entries.first().is_some_and(|first| first.index == next)
            && entries.iter().all(|entry| cx.log.contains(entry.log_id));
        if is_current {
            cx.append_to(self.round, *peer, progress, prev, entries);
        }
    }
}

impl<C: TypeConfig> Context<'_, C> {
    /// Sends one append, if there is one to send and flow control allows it. Returns whether another may
    /// follow.
    fn send_next(&mut self, now: Instant, round: u64, peer: C::NodeId, progress: &mut Progress) -> bool {
        let next = progress.next();
        let is_probe = *progress.state() == ProgressState::Probe;
        if self.log.last().index < next && !is_probe {
            return false;
        }
        let Some(window_bytes) = progress.window_bytes(now, self.config) else { return false };
        let is_empty = progress.first_snapshot.is_after(0);
        let Some(prev) = self.log.log_id_at(next - 1).filter(|_| !is_empty) else {
            self.send_snapshot(now, peer, progress);
            return false;
        };
        let bytes_max = self.ration(progress, window_bytes);
        let entries = match bytes_max.and_then(|bytes_max| self.log.recent(next, bytes_max)) {
            Some(entries) => entries,
            // A probe needs no entries to find out whether `prev` matches.
            None if is_probe => Entries::empty(),
            None => {
                if let Some(bytes_max) = bytes_max {
                    self.read_for_peer(now, peer, progress, bytes_max);
                }
                return false;
            }
        };
        self.append_to(round, peer, progress, prev, entries);
        true
    }

    /// How much of `window_bytes` the next append may use, or `None` if it waits for [credit](super::credit).
    #[inline]
    fn ration(&self, progress: &Progress, window_bytes: u64) -> Option<u64> {
        let needs_credit = self.rations_catch_up && progress.next() <= self.log.committed();
        if needs_credit { progress.credit.limit(window_bytes) } else { Some(window_bytes) }
    }

    /// Sends an append and records it in `progress`. All appends go through here.
    fn append_to(
        &mut self,
        round: u64,
        peer: C::NodeId,
        progress: &mut Progress,
        prev: LogId,
        entries: Entries<C>,
    ) {
        let (commit, bytes) = (self.log.committed(), entries.size_bytes());
        progress.on_sent(prev.index + entries.len() as u64, bytes, round);
        progress.commit_sent = progress.commit_sent.max(commit);
        self.counters.sent.bytes += bytes;
        self.send(peer, Body::Append { prev, entries, commit });
    }

    /// Requests entries that are no longer in memory. `on_log_read` validates the result, which may be stale.
    ///
    /// A read may hang, so the leader repeats it after the stall timeout, and whenever the wait has doubled.
    /// It may also be only slow, so all attempts share an id, and the first result counts.
    fn read_for_peer(&mut self, now: Instant, peer: C::NodeId, progress: &mut Progress, bytes_max: u64) {
        let id = match &mut progress.log_read {
            Some(read) if now < read.repeat_at => return,
            Some(read) => {
                let waited = now - read.since;
                tracing::warn!(
                    name: "raft.log.read_stalled", node = %self.id, %peer, waited_ms = waited.as_millis() as u64,
                    "a read of the log for a lagging peer has not returned; repeating it"
                );
                read.repeat_at = now + waited;
                read.id
            }
            None => {
                let id = LogReadId(self.next_id());
                let repeat_at =
                    now + self.config.stall_timeout().max(progress.log_read_time * READ_TIME_FACTOR);
                progress.log_read = Some(Box::new(PendingLogRead { id, since: now, repeat_at }));
                id
            }
        };
        self.counters.catch_up_reads += 1;
        let range = progress.next()..self.log.last().index + 1;
        self.effects.reads.push(LogRead { id, range, bytes_max });
    }

    /// Sends a snapshot to a peer that needs purged entries or a first snapshot, unless the peer is
    /// unresponsive or removed. A witness or a diverged leader has no state for a full peer.
    fn send_snapshot(&mut self, now: Instant, peer: C::NodeId, progress: &mut Progress) {
        if progress.removal_deadline.is_some()
            || progress.first_snapshot.is_after(self.snapshots.stored().index)
        {
            return;
        }
        // If there is no readable snapshot, a new one is being built.
        let (membership, purged) = (self.log.membership(), self.log.purged().index);
        let Some(pending) = self.snapshots.sendable(purged, membership.is_witness(peer), now) else { return };
        let is_available =
            membership.is_witness(peer) || !membership.is_witness(self.id) && !self.has_diverged;
        if is_available && progress.is_alive_within(2 * self.config.election_timeout_ms_max(), now) {
            let id = SnapshotId(self.next_id());
            progress.snapshot(id, pending);
            let recipient = address(self.log.membership(), peer);
            self.effects.snapshots.push(SnapshotEffect::Send { id, peer, term: self.term, recipient });
        }
    }
}
