//! What a leader sends its peers of its log, and what their answers tell.

use std::time::Instant;

use crate::engine::membership::identity::address;
use crate::engine::replication::leader::{Context, Leader};
use crate::engine::replication::progress::{Matched, Progress, ProgressState};
use crate::engine::{LogRead, LogReadId, SnapshotEffect, SnapshotId, millis};
use crate::entries::Entries;
use crate::entry::LogId;
use crate::message::{AppendResult, Body};
use crate::type_config::TypeConfig;

impl<C: TypeConfig> Leader<C> {
    /// Makes the peers those of the membership in force. Progress is kept by node, whatever changes around it.
    pub(in crate::engine) fn follow_membership(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        let at = cx.log.membership_at();
        if self.peers_of == at.log_id && !self.peers.is_empty() {
            return;
        }
        self.peers_of = at.log_id;
        for id in at.membership.nodes().keys().filter(|id| **id != cx.id) {
            // One that was removed and is added again may be another machine, or have lost its log: what the one before it
            // had acknowledged says nothing of it.
            let is_back = self.peers.get(id).is_some_and(|progress| progress.leaves_at.is_some());
            if is_back {
                discard_snapshot(cx.effects, self.peers.take(|peer, _| peer == id));
            }
            // Answers to what was sent to the one before it, or by leaders before this one, may still come.
            let last = cx.log.last().index;
            let sent = if is_back { last } else { self.term_start - 1 };
            self.peers.insert_if_new(*id, Progress::new(last, sent));
        }
        // A removed node is served a little longer, so that it learns that it was removed.
        let leaves_at = now + 4 * millis(cx.config.election_timeout_ms_max());
        for (id, progress) in self.peers.iter_mut() {
            if !at.membership.is_member(*id) {
                progress.leaves_at.get_or_insert(leaves_at);
            }
        }
    }

    /// Lets go of removed nodes that have learned it, or that have had their time.
    pub(in crate::engine) fn drop_departed(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        let (committed, removed_at) = (cx.log.committed(), cx.log.membership_at().log_id.index);
        if committed < removed_at {
            return;
        }
        let is_over = |progress: &Progress| {
            let knows = removed_at <= progress.commit_sent.min(progress.matched());
            progress.leaves_at.is_some_and(|leaves_at| knows || leaves_at <= now)
        };
        while let Some(progress) = self.peers.take(|_, progress| is_over(progress)) {
            discard_snapshot(cx.effects, Some(progress));
        }
    }

    /// Sends every peer what it lacks, as far as its window allows.
    pub(in crate::engine) fn replicate(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        for (peer, progress) in self.peers.iter_mut().filter(|(_, peer)| !peer.presence.is_absent()) {
            while cx.send_next(now, self.round, *peer, progress) {}
        }
    }

    /// Asks each peer that has owed an answer since the last heartbeat whether the append has arrived. The question is an append
    /// without entries. The entries are sent again when the peer has answered.
    pub(in crate::engine) fn ask_about_appends(&mut self, cx: &mut Context<'_, C>) {
        for (peer, progress) in self.peers.iter_mut().filter(|(_, peer)| !peer.presence.is_absent()) {
            if progress.is_overdue() {
                match cx.log.log_id_at(progress.next() - 1) {
                    Some(prev) => cx.append_to(self.round, *peer, progress, prev, Entries::empty()),
                    // The entries were purged meanwhile, so they cannot be sent again.
                    None => progress.probe(),
                }
            }
        }
    }

    pub(in crate::engine) fn on_append_response(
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
                let Matched { obsolete, heard_in } = progress.on_matched(matched, purged);
                progress.contact =
                    progress.contact.max(heard_in.and_then(|round| self.rounds.begun_at(round)));
                cx.effects.snapshots.extend(obsolete.map(|id| SnapshotEffect::Discard { id }));
            }
            AppendResult::Conflict { rejected, hint } => {
                if progress.on_conflict(now, rejected, cx.config.heartbeat_interval_ms()) {
                    let at = hint.index.min(rejected.saturating_sub(1));
                    // Without a match behind the purged entry only a snapshot helps: `next` at it asks for one.
                    let matching = cx.log.last_not_above(at, hint.term);
                    progress.probe_from(matching.map_or(purged, |id| id.index + 1));
                }
            }
            // Its term is in the message and was looked at.
            AppendResult::StaleTerm => {}
        }
    }

    /// A peer has just started, or has rested. What was sent to it before that may be lost, so it is asked at once, and not with the next heartbeat.
    pub(in crate::engine) fn on_awake(&mut self, peer: C::NodeId) {
        let Some(progress) = self.peers.get_mut(&peer) else { return };
        if 0 < progress.inflight_appends() {
            progress.probe_from(progress.next());
        }
    }

    pub(in crate::engine) fn on_unreachable(&mut self, peer: C::NodeId) {
        let Some(progress) = self.peers.get_mut(&peer) else { return };
        progress.is_unreachable = true;
        match progress.state() {
            // What is in flight is probably lost: do not send more before it answers.
            ProgressState::Replicate => progress.probe(),
            ProgressState::Probe | ProgressState::Snapshot { .. } => {}
        }
    }

    pub(in crate::engine) fn on_log_read(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        read: LogReadId,
        entries: &Entries<C>,
    ) {
        let asked = self.peers.iter_mut().find(|(_, progress)| progress.log_read == Some(read));
        let Some((peer, progress)) = asked else { return };
        progress.log_read = None;
        let next = progress.next();
        // Where they were purged meanwhile a snapshot is sent.
        let Some(prev) = cx.log.log_id_at(next - 1) else { return };
        if entries.is_empty() {
            // They cannot be read, and no snapshot takes their place yet: that will not have changed at once.
            return progress.hold_back(now, cx.config.election_timeout_ms);
        }
        let Some(window_bytes) = progress.window_bytes(now, cx.config) else { return };
        // The peer may have come on, and the log may have been cut since: send what is right now, or nothing.
        let entries = entries.slice(next..cx.log.last().index + 1).limit_bytes(window_bytes);
        let is_right = entries.first().is_some_and(|first| first.index == next)
            && entries.iter().all(|entry| cx.log.contains(entry.log_id));
        if is_right {
            cx.append_to(self.round, *peer, progress, prev, entries);
        }
    }
}

impl<C: TypeConfig> Context<'_, C> {
    /// Sends one append if there is something to send and the window is open. Returns whether another may follow.
    fn send_next(&mut self, now: Instant, round: u64, peer: C::NodeId, progress: &mut Progress) -> bool {
        let next = progress.next();
        let is_probe = *progress.state() == ProgressState::Probe;
        if self.log.last().index < next && !is_probe {
            return false;
        }
        let Some(window_bytes) = progress.window_bytes(now, self.config) else { return false };
        let Some(prev) = self.log.log_id_at(next - 1) else {
            self.send_snapshot(now, peer, progress);
            return false;
        };
        let entries = match self.log.recent(next, window_bytes) {
            Some(entries) => entries,
            // Whether `prev` matches can be asked without them.
            None if is_probe => Entries::empty(),
            None => {
                self.read_for_peer(progress, window_bytes);
                return false;
            }
        };
        self.append_to(round, peer, progress, prev, entries);
        true
    }

    /// The only place where appends are made.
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

    /// Asks for old entries that a peer needs. The answer is looked at like everything that comes late.
    fn read_for_peer(&mut self, progress: &mut Progress, bytes_max: u64) {
        if progress.log_read.is_none() {
            let id = LogReadId(self.number());
            progress.log_read = Some(id);
            self.counters.catch_up_reads += 1;
            let range = progress.next()..self.log.last().index + 1;
            self.effects.reads.push(LogRead { id, range, bytes_max });
        }
    }

    /// The peer lacks entries that have been purged: only a snapshot helps. One that does not answer gets none.
    fn send_snapshot(&mut self, now: Instant, peer: C::NodeId, progress: &mut Progress) {
        let pending = self.snapshots.last.index;
        // Another one is on its way if there is none that can be read.
        let is_there = self.log.purged().index <= pending;
        if is_there && progress.has_heard_within(2 * self.config.election_timeout_ms_max(), now) {
            let id = SnapshotId(self.number());
            progress.snapshot(id, pending);
            let recipient = address(self.log.membership(), peer);
            self.effects.snapshots.push(SnapshotEffect::Send { id, peer, term: self.term, recipient });
        }
    }
}

/// Nobody waits any more for the snapshot that a peer is being sent.
fn discard_snapshot<C: TypeConfig>(effects: &mut crate::engine::Outbox<C>, progress: Option<Progress>) {
    if let Some(ProgressState::Snapshot { id, .. }) = progress.as_ref().map(Progress::state) {
        effects.snapshots.push(SnapshotEffect::Discard { id: *id });
    }
}
