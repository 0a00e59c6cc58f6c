//! Zone-aware commit: an entry commits once it is durable on a quorum, and in
//! [`commit_zones`](Membership::commit_zones) zones.
//!
//! The rule only delays commits, so Raft's safety argument is unchanged. Elections and
//! [reads](super::read::inherited) need only a quorum.

use std::time::Instant;

use crate::engine::features::condition::View;
use crate::engine::{Engine, Reply};
use crate::message::WriteRejection;
use crate::types::{Index, Membership, TypeConfig};

use super::leader::{Context, Leader, Requester};

impl<C: TypeConfig> Leader<C> {
    /// The highest index that is durable in enough zones, given the durable index of each member.
    ///
    /// A request for fewer zones counts before it is appended. It must wait for earlier entries to commit,
    /// which they never would.
    #[inline(never)]
    pub(super) fn durable_in_zones(
        &self,
        cx: &Context<'_, C>,
        durable: &dyn Fn(C::NodeId) -> Index,
    ) -> Index {
        let requested = self.deferred_changes.iter().filter_map(|change| change.relaxed_zones(&cx.log)).min();
        match requested.unwrap_or(cx.log.membership().commit_zones()) {
            0 | 1 => Index::MAX,
            zones => cx.log.membership().zone_value(zones, durable),
        }
    }
}

impl<C: TypeConfig> View<'_, C> {
    /// Why no entry can commit now, if too few zones are up.
    #[inline]
    pub(in crate::engine) fn zone_shortage(self) -> Option<String> {
        let membership = self.log.membership();
        if membership.commit_zones() <= 1 {
            return None;
        }
        self.check_zones(membership, &|id| self.is_up(id), "are down or receiving a snapshot; restore them")
            .err()
    }

    /// Whether member `id` counts for its zone. The leader always does.
    pub(super) fn is_up(self, id: C::NodeId) -> bool {
        self.condition(id).is_none_or(|peer| peer.can_acknowledge())
    }

    /// Whether member `id` is up and accepts entries. If it reports a delay, it must have acknowledged an
    /// entry after `matched`, the index at which commits wait, unless it is a learner to which this leader
    /// sends none yet.
    pub(in crate::engine) fn serves_zone(self, id: C::NodeId, matched: Index) -> bool {
        let is_advanced = self.leader.peers.get(&id).is_none_or(|peer| matched < peer.matched());
        let is_held_back =
            !self.log.membership().is_voter(id) && !self.leader.has_term_on_quorum(self.id, self.log);
        self.condition(id)
            .is_none_or(|peer| peer.can_acknowledge() && (is_advanced || is_held_back || peer.is_prompt()))
    }

    /// Whether this leader reaches too few zones, but another might reach enough. Once commits have stalled
    /// at an index, only members that [serve their zone](Self::serves_zone) count.
    pub(in crate::engine) fn may_be_cut_off_from_zones(self, stalled_at: Option<Index>) -> bool {
        let membership = self.log.membership();
        let serves = |id| stalled_at.map_or_else(|| self.is_up(id), |matched| self.serves_zone(id, matched));
        let may_serve = |id| serves(id) || self.condition(id).is_some_and(|peer| peer.may_be_cut_off());
        !membership.spans_commit_zones(serves) && membership.spans_commit_zones(may_serve)
    }

    /// Checks that `next` could commit at once. Otherwise it would stop writes until a zone has caught up.
    pub(super) fn check_zones_are_current(self, next: &Membership<C>) -> Result<(), String> {
        // Fewer zones are the way out of an outage, so a lagging member does not hold that up.
        let is_relaxed = next.commit_zones() < self.log.membership().commit_zones();
        let is_current = |id| self.condition(id).is_none_or(|peer| peer.is_log_current());
        let counts =
            |id| !next.retiring().contains(&id) && if is_relaxed { self.is_up(id) } else { is_current(id) };
        self.check_zones(next, &counts, "are down or lagging; wait until they have caught up")
    }

    #[inline(never)]
    fn check_zones(
        self,
        membership: &Membership<C>,
        is_up: &dyn Fn(C::NodeId) -> bool,
        problem: &str,
    ) -> Result<(), String> {
        if membership.spans_commit_zones(is_up) {
            return Ok(());
        }
        let (required, down) = (
            membership.commit_zones(),
            &membership.counted_zones(|_| true) - &membership.counted_zones(is_up),
        );
        Err(format!(
            "a commit requires {required} zones, but the members in {down:?} {problem}, or require fewer zones"
        ))
    }
}

impl<C: TypeConfig> Engine<C> {
    #[cold]
    pub(super) fn reject_for_zones(&mut self, now: Instant, requester: Requester<C>, reason: String) {
        // A quiesced leader has no tick, and would never find out that only its own links are cut.
        self.wake(now, true);
        match requester {
            Requester::Local(request) => self.reply(request, Reply::ZonesUnavailable { reason }),
            Requester::Peer { peer, id } => {
                self.reject_forwarded_write(peer, id, WriteRejection::ZonesUnavailable { reason })
            }
        }
    }
}
