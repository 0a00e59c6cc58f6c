//! Deletes local replicas, each with one of these proofs:
//!
//! - Its own log has committed its removal.
//! - The directory has committed a merge of its region, or a membership without it that is later than one
//!   with it.
//! - Its log has never named it, and its region's leader confirms a membership without it.

use std::collections::BTreeMap;

use openconsensus::{AsyncRuntime, GroupId, Index, MembershipAt, RaftMetrics};

use super::{Server, lock};
use crate::Shard;
use crate::protocol::Transport;
use crate::region::Region;
use crate::replicas::Logs;
use crate::store::View;

/// Whether a membership has removed `id`. That it does not name `id` is not enough: it may precede the
/// addition.
pub(super) fn has_removed(at: &MembershipAt<Shard>, id: u64) -> bool {
    !at.membership.is_member(id) && at.membership.store(id).is_some()
}

/// An index by which `id` had been added, and after which it may have been removed. 0 if `at` may precede its
/// addition.
fn added_by(at: &MembershipAt<Shard>, id: u64) -> Index {
    if at.membership.is_member(id) {
        at.log_id.index
    } else if has_removed(at, id) {
        at.log_id.index.saturating_sub(1)
    } else {
        0
    }
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) fn delete(&self, group: GroupId, id: u64) {
        let host = self.inner.host.clone();
        self.inner.runtime.spawn(async move {
            if let Err(error) = host.remove(group, id).await {
                tracing::error!(group, %error, "cannot delete the replica");
            }
        });
    }

    /// A new leader can overwrite an uncommitted removal. In that case the directory decides.
    pub(super) fn delete_if_removed(&self, group: GroupId, metrics: &RaftMetrics<Shard>) {
        if has_removed(&metrics.membership, metrics.id)
            && metrics.membership.log_id.index <= metrics.committed
        {
            self.delete(group, metrics.id);
        }
    }

    /// Replicas that may be obsolete, for the directory to judge, each with its [`added_by`].
    pub(super) fn suspect_replicas(&self, view: &View) -> Vec<(u64, Region, Index)> {
        let leaderless = lock(&self.inner.leaderless).clone();
        let doubtful = view.replicas().unwrap_or_default().into_iter().filter_map(|(group, replica)| {
            let index = match self.inner.host.get(group) {
                // The quiesced followers of a closed region do not notice that their leader was deleted.
                Some(raft) if replica.region.is_closed || leaderless.contains(&group) => {
                    added_by(&raft.metrics().latest().membership, replica.id)
                }
                Some(_) => return None,
                None => added_by(&view.applied(group).ok()?.membership, replica.id),
            };
            Some((replica.id, Region { id: group, ..replica.region }, index))
        });
        doubtful.collect()
    }

    /// Deletes replicas that were removed, or whose addition was truncated, before their logs named them.
    pub(super) fn delete_abandoned(&self) {
        let leaderless = lock(&self.inner.leaderless).clone();
        let unnamed: BTreeMap<_, _> =
            leaderless.into_iter().filter_map(|group| Some((group, self.unnamed(group)?))).collect();
        if unnamed.is_empty() {
            return;
        }
        let server = self.clone();
        self.inner.runtime.spawn(async move {
            // The next call retries a failure.
            let Ok(overview) = server.inner.client.overview().await else { return };
            let survey = server.inner.client.survey(&overview, Some(unnamed.keys().copied().collect())).await;
            for (group, before @ (id, _)) in unnamed {
                let replicas = survey.confirmed.get(&group).and_then(|region| region.replicas.as_ref());
                // A leader may have repeated the addition since the confirmation.
                if replicas.is_some_and(|replicas| !replicas.contains_key(&id))
                    && server.unnamed(group) == Some(before)
                {
                    server.delete(group, id);
                }
            }
        });
    }

    /// The id and last index of a replica that has lost its leader, and whose log has never named it.
    fn unnamed(&self, group: GroupId) -> Option<(u64, Index)> {
        let metrics = self.inner.host.get(group)?.metrics().latest();
        let has_lost_leader = 0 < metrics.term && (metrics.leader.is_none() || metrics.fatal.is_some());
        (has_lost_leader && added_by(&metrics.membership, metrics.id) == 0)
            .then_some((metrics.id, metrics.last.index))
    }
}
