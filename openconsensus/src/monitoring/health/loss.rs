//! What a cluster would survive now, given the members that are down or lag.

use std::collections::BTreeSet;

use crate::types::{TypeConfig, ZoneLoss};

use super::condition::{Holds, Reach};
use super::{Health, PeerStatus};

impl<C: TypeConfig> Health<C> {
    /// What the permanent loss of the members that `is_lost` selects would do now. Unlike
    /// [`Membership::zone_loss`](crate::Membership::zone_loss), it counts the members that are down or lag,
    /// and how far back the log of each witness reaches. A member that has not responded to this leader
    /// counts as empty.
    ///
    /// `None` unless this node leads, and until a new leader knows its peers.
    pub fn loss(&self, is_lost: impl Fn(C::NodeId) -> bool) -> Option<ZoneLoss> {
        let membership = self.membership.as_ref()?;
        let peer_is = |id, test: fn(&PeerStatus) -> bool| self.condition(id).is_none_or(|peer| test(&peer));
        let survives = |id| !is_lost(id) && peer_is(id, |peer| peer.reach != Reach::DataLost);
        let is_up = |id| survives(id) && peer_is(id, |peer| peer.is_active() && !peer.is_stranded());
        let can_lead = |is_present: &dyn Fn(C::NodeId) -> bool| {
            membership.is_quorum(is_present)
                && membership.full_voters().any(|id| self.is_whole(id, is_present))
        };
        let required = membership.commit_zones() as usize;
        // The latest writes may exist only on a quorum, or only in the required number of zones.
        let is_in_other_zone = 1 < required
            && !self.is_changing
            && membership.counted_zones(|id| !survives(id)).len() < required;
        let has_copy = !membership.is_quorum(|id| !survives(id))
            && membership.nodes().keys().any(|id| self.is_whole(*id, &survives));
        Some(if !has_copy && !is_in_other_zone {
            ZoneLoss::MayLoseWrites
        } else if !can_lead(&survives) {
            ZoneLoss::NeedsRecovery
        } else if !membership.spans_commit_zones(survives) {
            ZoneLoss::BlocksWrites
        } else if !can_lead(&is_up) || !membership.spans_commit_zones(is_up) {
            ZoneLoss::AwaitsMember
        } else {
            ZoneLoss::Survives
        })
    }

    /// How much of the log that a witness retains the full voter `id` lacks, by the leader's settings. At 100
    /// no witness has the entries that it lacks, and only another full node can catch it up.
    ///
    /// `None` where [`loss`](Self::loss) is, if no witness votes, and for any peer but a full voter.
    pub fn witness_log_used_percent(&self, id: C::NodeId) -> Option<u64> {
        let membership = self.membership.as_ref()?;
        let has_witness = membership.voters().iter().any(|id| membership.is_witness(*id));
        let peer =
            self.condition(id).filter(|peer| has_witness && !peer.is_witness && membership.is_voter(id))?;
        let is_covered = self.is_whole(id, &|_| true);
        Some(if is_covered { peer.retention_percent.min(99) } else { 100 })
    }

    /// The zones in which no full member can acknowledge entries. Empty where [`loss`](Self::loss) is `None`.
    pub fn zones_down(&self) -> BTreeSet<&str> {
        let Some(membership) = &self.membership else { return BTreeSet::new() };
        let is_up = |id| self.condition(id).is_none_or(|peer| peer.can_acknowledge());
        &membership.counted_zones(|_| true) - &membership.counted_zones(is_up)
    }

    /// Whether `id` is present, and has the current state or can get it from the log of a voting witness that
    /// is present.
    fn is_whole(&self, id: C::NodeId, is_present: &dyn Fn(C::NodeId) -> bool) -> bool {
        let Some(membership) = self.membership.as_ref().filter(|it| is_present(id) && !it.is_witness(id))
        else {
            return false;
        };
        let Some(peer) = self.condition(id) else { return true };
        let has_log = |peer: &PeerStatus| peer.is_log_current() || Holds::Committed <= peer.holds;
        let covers = |(id, witness): &(C::NodeId, PeerStatus)| {
            let is_usable = is_present(*id) && membership.is_voter(*id) && witness.reach != Reach::DataLost;
            is_usable && has_log(witness) && witness.has_entries_for(&peer)
        };
        peer.reach != Reach::DataLost && (has_log(&peer) || self.peers.iter().any(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{U64, placed};
    use ZoneLoss::{AwaitsMember, BlocksWrites, MayLoseWrites, NeedsRecovery, Survives};

    /// The view of node 1, which leads.
    fn health(letters: &str, zones: u32, peers: &[&str]) -> Health<U64> {
        let peers = (2..).zip(peers.iter().copied().map(PeerStatus::of)).collect();
        Health { peers, membership: Some(placed(letters, zones)), ..Health::default() }
    }

    #[test]
    fn loss_of_each_zone_follows_from_the_conditions() {
        for (letters, zones, peers, expected) in [
            ("abc", 1, ["ok", "trailing"], &[Survives, Survives, Survives][..]),
            ("abc", 1, ["ok", "snapshot"], &[Survives, Survives, Survives]),
            ("abc", 1, ["ok", "snapshot retrying"], &[AwaitsMember, AwaitsMember, Survives]),
            ("abc", 1, ["ok", "far silent"], &[AwaitsMember, AwaitsMember, Survives]),
            ("abc", 1, ["ok", "wiped"], &[MayLoseWrites, MayLoseWrites, Survives]),
            ("abC", 1, ["ok", "witness purged"], &[Survives, Survives, Survives]),
            ("abC", 1, ["far", "witness"], &[Survives, Survives, Survives]),
            ("abC", 1, ["far silent", "witness"], &[AwaitsMember, Survives, AwaitsMember]),
            ("abC", 1, ["far", "witness purged"], &[MayLoseWrites, Survives, Survives]),
            ("abC", 1, ["far", "witness mute"], &[MayLoseWrites, Survives, Survives]),
            ("abC", 1, ["silent", "witness purged"], &[AwaitsMember, Survives, AwaitsMember]),
            ("aab", 1, ["ok", "ok"], &[MayLoseWrites, Survives]),
            ("aab", 2, ["ok", "new silent"], &[NeedsRecovery, BlocksWrites]),
            ("abc", 2, ["ok", "silent"], &[AwaitsMember, AwaitsMember, Survives]),
        ] {
            let (health, membership) = (health(letters, zones, &peers), placed(letters, zones));
            let loss = |zone| health.loss(|id| membership.zone(id) == Some(zone)).unwrap();
            let losses: Vec<_> = membership.zones().into_iter().map(loss).collect();
            assert_eq!(losses, expected, "{letters} with {zones}: {peers:?}");
        }
    }

    #[test]
    fn zone_rule_protects_nothing_until_it_is_committed() {
        let health = Health { is_changing: true, ..health("aab", 2, &["ok", "trailing silent"]) };
        assert_eq!(health.loss(|id| id != 3), Some(MayLoseWrites));
    }

    #[test]
    fn witness_log_is_used_up_only_once_it_no_longer_covers_the_voter() {
        let used = |retention_percent, witness| {
            let mut health = health("abC", 1, &["far silent", witness]);
            health.peers[0].1.retention_percent = retention_percent;
            [2, 3].map(|id| health.witness_log_used_percent(id))
        };
        assert_eq!(used(60, "witness"), [Some(60), None]);
        assert_eq!(used(150, "witness"), [Some(99), None]);
        assert_eq!(used(60, "witness purged"), [Some(100), None]);
        assert_eq!(health("abc", 1, &["far", "ok"]).witness_log_used_percent(2), None);
    }

    #[test]
    fn zone_is_down_without_a_member_that_can_acknowledge() {
        assert_eq!(
            health("abbcD", 2, &["silent", "far", "snapshot", "witness silent"]).zones_down(),
            ["c"].into()
        );
    }
}
