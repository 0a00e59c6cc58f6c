//! Which peers a leader tracks: it starts and ends their progress as the membership changes.

use std::time::Instant;

use crate::engine::protocol::leader::{Context, Leader};
use crate::engine::protocol::membership::former::may_have_forgotten;
use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::engine::{SnapshotEffect, millis};
use crate::types::TypeConfig;

/// Up to this many nodes, a leader also deduplicates the forwarded requests of forgotten ones, whose ids may
/// return.
const FORWARDERS_MAX: usize = 256;

impl<C: TypeConfig> Leader<C> {
    /// Updates `peers` to the effective membership. A node that remains a member keeps its progress.
    pub(in crate::engine::protocol) fn sync_peers(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        let at = cx.log.membership_at();
        if self.peers_membership == at.log_id && !self.peers.is_empty() {
            return;
        }
        self.peers_membership = at.log_id;
        self.track_members(cx, now);
        self.drop_forgotten_peers(cx);
        // Keep replicating to a removed node for a while, so that it learns of its removal.
        let removal_deadline = now + 4 * millis(cx.config.election_timeout_ms_max());
        for (id, progress) in self.peers.iter_mut() {
            if !cx.log.membership().is_member(*id) {
                progress.removal_deadline.get_or_insert(removal_deadline);
            }
        }
    }

    /// Gives each new member a progress, in which no response of an earlier node with its id can count.
    fn track_members(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        let at = cx.log.membership_at();
        let committed = &cx.log.committed_membership().membership;
        let last = cx.log.last().index;
        let is_own_change = self.term_start() <= at.log_id.index;
        for id in at.membership.nodes().keys().filter(|id| **id != cx.id) {
            // A node that was removed and added again may be another machine, or have lost its log. Its
            // earlier acknowledgements are void.
            let is_readded = self.peers.get(id).is_some_and(|progress| progress.removal_deadline.is_some());
            if is_readded {
                discard_snapshot(cx.effects, self.peers.take(|peer, _| peer == id));
            }
            let has_returned =
                committed.store(*id).is_some_and(|store| Some(store) != at.membership.store(*id));
            let may_have_returned = may_have_forgotten(cx.config, committed, *id);
            let mut progress = if is_own_change && (has_returned || may_have_returned) {
                // These were meant for the former member, but would be addressed to the new store.
                cx.effects.messages.retain(|(peer, _)| peer != id);
                Progress::of_returned(at.log_id.index, last, self.round)
            } else {
                // Responses to appends for the node's earlier incarnation, or from earlier leaders, may still
                // arrive.
                let sent = if is_readded { last } else { self.term_start() - 1 };
                Progress::new(last, sent)
            };
            progress.liveness.added_at = is_own_change.then_some(now);
            self.peers.insert_if_new(*id, progress);
        }
    }

    /// A forgotten node must not receive this membership: its own record of its store keeps it from joining
    /// again.
    fn drop_forgotten_peers(&mut self, cx: &mut Context<'_, C>) {
        let is_forgotten = |id: &C::NodeId| may_have_forgotten(cx.config, cx.log.membership(), *id);
        while let Some(progress) = self.peers.take(|id, _| is_forgotten(id)) {
            discard_snapshot(cx.effects, Some(progress));
        }
        if FORWARDERS_MAX < self.arrivals.len() {
            self.arrivals.retain(|id, _| !is_forgotten(id));
        }
        self.rejected_transfers.retain(|id, _| !is_forgotten(id));
    }

    /// Stops tracking removed nodes that have been sent their committed removal, or whose grace period has
    /// expired.
    ///
    /// It also drops one that would need a snapshot. Without heartbeats, that node soon asks whether it was
    /// removed.
    pub(in crate::engine::protocol) fn drop_removed_peers(&mut self, cx: &mut Context<'_, C>, now: Instant) {
        let (committed, removed_at) = (cx.log.committed(), cx.log.membership_at().log_id.index);
        if committed < removed_at {
            return;
        }
        let is_expired = |progress: &Progress| {
            let is_informed = removed_at <= progress.commit_sent.min(progress.matched());
            let needs_snapshot = || {
                !matches!(progress.state(), ProgressState::Snapshot { .. })
                    && (progress.first_snapshot.is_after(0)
                        || cx.log.log_id_at(progress.next() - 1).is_none())
            };
            progress
                .removal_deadline
                .is_some_and(|deadline| is_informed || deadline <= now || needs_snapshot())
        };
        while let Some(progress) = self.peers.take(|_, progress| is_expired(progress)) {
            discard_snapshot(cx.effects, Some(progress));
        }
    }
}

/// Cancels the snapshot transfer to a peer that is no longer tracked.
fn discard_snapshot<C: TypeConfig>(effects: &mut crate::engine::Outbox<C>, progress: Option<Progress>) {
    if let Some(ProgressState::Snapshot { id, .. }) = progress.as_ref().map(Progress::state) {
        effects.snapshots.push(SnapshotEffect::Discard { id: *id });
    }
}
