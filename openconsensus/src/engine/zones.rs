//! Zone-aware commit: an entry commits once it is durable on a quorum, and in [`commit_zones`](Membership::commit_zones) zones.
//!
//! The rule only delays commits, so Raft's safety argument is unchanged. Elections and reads need only a quorum.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::error::ChangeMembershipError;
use crate::types::{Index, Membership, TypeConfig};

use super::leader::{Context, Leader, Requester};
use super::progress::{Progress, ProgressState};
use super::{Engine, Reply};

impl<C: TypeConfig> Leader<C> {
    /// The highest index that is durable in enough zones, given the durable index of each member.
    ///
    /// A request for fewer zones counts before it is appended. It must wait for earlier entries to commit, which they never would.
    #[inline(never)]
    pub(super) fn durable_in_zones(
        &self,
        cx: &Context<'_, C>,
        durable: &dyn Fn(C::NodeId) -> Index,
    ) -> Index {
        let requested = self.deferred_changes.iter().filter_map(|change| change.relaxed_zones(cx.log)).min();
        match requested.unwrap_or(cx.log.membership().commit_zones()) {
            0 | 1 => Index::MAX,
            zones => cx.log.membership().zone_value(zones, durable),
        }
    }

    /// Why no entry can commit now, if too few zones are up. Another leader would do no better, so that is no commit stall.
    #[inline]
    pub(super) fn zone_shortage(&self, cx: &Context<'_, C>, now: Instant) -> Option<String> {
        let membership = cx.log.membership();
        if membership.commit_zones() <= 1 {
            None
        } else {
            self.check_zones_are_up(cx, now, membership, &BTreeSet::new()).err()
        }
    }

    /// The zones of `membership` with a member, other than those that are `leaving`, that responds and needs no snapshot.
    pub(super) fn zones_up<'a>(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        membership: &'a Membership<C>,
        leaving: &BTreeSet<C::NodeId>,
    ) -> BTreeSet<&'a str> {
        let is_up = |peer: &Progress| {
            peer.wrong_store.is_none()
                && self.is_active(cx.config, now, peer)
                && !matches!(peer.state(), ProgressState::Snapshot { .. })
        };
        membership.counted_zones(|id| {
            !leaving.contains(&id) && (id == cx.id || self.peers.get(&id).is_some_and(is_up))
        })
    }

    /// Checks that `membership` has as many [zones up](Self::zones_up) as it requires.
    #[inline(never)]
    pub(super) fn check_zones_are_up(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        membership: &Membership<C>,
        leaving: &BTreeSet<C::NodeId>,
    ) -> Result<(), String> {
        let up = self.zones_up(cx, now, membership, leaving);
        let required = membership.commit_zones();
        if required <= 1 || required as usize <= up.len() {
            return Ok(());
        }
        let down = &membership.counted_zones(|_| true) - &up;
        Err(format!(
            "a commit requires {required} zones, but the members in {down:?} are down or receiving a snapshot; restore them, or require \
             fewer zones"
        ))
    }
}

impl<C: TypeConfig> Engine<C> {
    #[cold]
    pub(super) fn reject_for_zones(&mut self, requester: Requester<C>, reason: String) {
        match requester {
            Requester::Local(request) => self.reply(request, Reply::ZonesUnavailable { reason }),
            Requester::Peer { peer, id } => {
                self.reject_forwarded_write(peer, id, ChangeMembershipError::Placement { reason })
            }
        }
    }
}
