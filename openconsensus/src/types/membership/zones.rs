//! The zones of the members, and the rule that an entry must be durable in several of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::super::collect::inserted;
use super::{Membership, TypeConfig};

const NAME_BYTES_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Zones<I> {
    pub(super) members: BTreeMap<I, String>,
    /// See [`Membership::commit_zones`].
    pub(super) commit: u32,
}

impl<I> Default for Zones<I> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), commit: 1 }
    }
}

impl<I: Copy + Ord> Zones<I> {
    pub(super) fn renamed(&self, names: &BTreeMap<I, I>) -> Self {
        Self {
            members: self.members.iter().map(|(id, zone)| (names[id], zone.clone())).collect(),
            commit: self.commit,
        }
    }
}

/// What the permanent loss of a zone or a node does to a cluster. See [`Membership::zone_loss`] and
/// [`Health::loss`](crate::Health::loss).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ZoneLoss {
    /// No write is lost, and the cluster stays available.
    Survives,
    /// No write is lost, but writes fail until an operator lowers [`Membership::commit_zones`].
    BlocksWrites,
    /// No write is lost, but the quorum is. The cluster must be [recovered](crate::recover_cluster) from a
    /// survivor.
    NeedsRecovery,
    /// Acknowledged writes may exist in that zone only.
    MayLoseWrites,
    /// No write is lost, but writes fail until another member, which is down or stranded now, returns.
    AwaitsMember,
}

impl ZoneLoss {
    /// A stable identifier, such as `blocks_writes`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Survives => "survives",
            Self::BlocksWrites => "blocks_writes",
            Self::NeedsRecovery => "needs_recovery",
            Self::MayLoseWrites => "may_lose_writes",
            Self::AwaitsMember => "awaits_member",
        }
    }
}

impl fmt::Display for ZoneLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Survives => "the cluster survives",
            Self::BlocksWrites => "no write is lost, but writes fail until fewer zones are required",
            Self::NeedsRecovery => "no write is lost, but the quorum is, and the cluster must be recovered",
            Self::MayLoseWrites => "acknowledged writes may be lost",
            Self::AwaitsMember => "no write is lost, but writes fail until a member that is down returns, or one that lags catches up",
        })
    }
}

impl<C: TypeConfig> Membership<C> {
    /// The zone of member `id`, if it has one.
    pub fn zone(&self, id: C::NodeId) -> Option<&str> {
        self.parts.zones.as_ref()?.members.get(&id).map(String::as_str)
    }

    /// The zones of all members.
    pub fn zones(&self) -> BTreeSet<&str> {
        inserted(self.nodes().keys().filter_map(|id| self.zone(*id)))
    }

    /// In how many zones an entry must be durable to commit, in addition to a quorum. Voters and learners
    /// count, and witnesses do not. The default, 1, requires only the quorum.
    #[inline]
    pub fn commit_zones(&self) -> u32 {
        self.parts.zones.as_ref().map_or(1, |zones| zones.commit)
    }

    /// What losing all members in `zone` would do if the others were healthy. Members without a zone count as
    /// survivors.
    pub fn zone_loss(&self, zone: &str) -> ZoneLoss {
        let is_lost = |id| self.zone(id) == Some(zone);
        let required = self.commit_zones() as usize;
        if self.is_quorum(|id| !is_lost(id)) && !self.full_voters().all(is_lost) {
            if self.spans_commit_zones(|id| !is_lost(id)) {
                ZoneLoss::Survives
            } else {
                ZoneLoss::BlocksWrites
            }
        } else if 1 < required || !self.is_quorum(|id| is_lost(id) || self.is_witness(id)) {
            ZoneLoss::NeedsRecovery
        } else {
            ZoneLoss::MayLoseWrites
        }
    }

    /// The members that count towards [`commit_zones`](Self::commit_zones). A cluster cannot be recovered
    /// from a witness.
    fn counted_members(&self) -> impl Iterator<Item = (C::NodeId, &str)> {
        self.nodes().keys().filter(|id| !self.is_witness(**id)).filter_map(|id| Some((*id, self.zone(*id)?)))
    }

    /// The zones that have a counted member which satisfies `counts`.
    pub(crate) fn counted_zones(&self, counts: impl Fn(C::NodeId) -> bool) -> BTreeSet<&str> {
        inserted(self.counted_members().filter(|(id, _)| counts(*id)).map(|(_, zone)| zone))
    }

    /// Whether the members that satisfy `counts` are in as many zones as a commit requires.
    pub(crate) fn spans_commit_zones(&self, counts: impl Fn(C::NodeId) -> bool) -> bool {
        self.commit_zones() <= 1 || self.commit_zones() as usize <= self.counted_zones(counts).len()
    }

    /// The greatest value that members in `zones` different zones have reached, or 0 if there are fewer
    /// zones.
    pub(crate) fn zone_value(&self, zones: u32, value: impl Fn(C::NodeId) -> u64) -> u64 {
        let reached = |at_least| zones as usize <= self.counted_zones(|id| at_least <= value(id)).len();
        self.counted_members().map(|(id, _)| value(id)).filter(|value| reached(*value)).max().unwrap_or(0)
    }

    /// Assigns `members` to their zones, or to none for an empty name.
    pub(crate) fn with_zones(&self, members: &BTreeMap<C::NodeId, String>) -> Self {
        self.edit_zones(|zones| {
            zones.members.extend(members.clone());
            zones.members.retain(|_, zone| !zone.is_empty());
        })
    }

    pub(crate) fn with_commit_zones(&self, commit: u32) -> Self {
        self.edit_zones(|zones| zones.commit = commit)
    }

    fn edit_zones(&self, edit: impl FnOnce(&mut Zones<C::NodeId>)) -> Self {
        let mut parts = (*self.parts).clone();
        edit(parts.zones.get_or_insert_default());
        parts.zones.take_if(|zones| self.parts.zones.is_none() && **zones == Zones::default());
        parts.into()
    }

    pub(super) fn check_zones(&self) -> Result<(), String> {
        self.zones().into_iter().try_for_each(check_zone_name)?;
        let (required, zones) =
            (self.commit_zones(), self.counted_zones(|id| !self.retiring().contains(&id)));
        match required {
            0 => Err("a commit cannot require 0 zones; 1 requires only a quorum".into()),
            2.. if zones.len() < required as usize => Err(format!(
                "a commit would require {required} zones, but the members other than witnesses would be in {zones:?}; assign members to \
                 more zones, or require fewer"
            )),
            _ => Ok(()),
        }
    }
}

/// Checks the name of a zone: 1 to 64 ASCII letters, digits, `-`, `_`, `.`, `:` and `/`.
///
/// # Errors
///
/// A description of the rule.
pub fn check_zone_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a zone name: use 1 to {NAME_BYTES_MAX} ASCII letters, digits and the characters - _ . : /"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::placed;
    use ZoneLoss::{BlocksWrites, MayLoseWrites, NeedsRecovery, Survives};

    #[test]
    fn the_loss_of_each_zone_is_classified() {
        for (letters, commit, expected) in [
            ("abc", 1, &[Survives, Survives, Survives][..]),
            ("abc", 3, &[BlocksWrites, BlocksWrites, BlocksWrites]),
            ("aab", 1, &[MayLoseWrites, Survives]),
            ("aab", 2, &[NeedsRecovery, BlocksWrites]),
            ("aabb", 1, &[NeedsRecovery, NeedsRecovery]),
            ("abC", 1, &[Survives, Survives, Survives]),
            ("abC", 2, &[BlocksWrites, BlocksWrites, Survives]),
            ("aaB", 1, &[MayLoseWrites, Survives]),
            ("aBC", 1, &[MayLoseWrites, Survives, Survives]),
        ] {
            let membership = placed(letters, commit);
            let losses: Vec<_> =
                membership.zones().into_iter().map(|zone| membership.zone_loss(zone)).collect();
            assert_eq!(losses, expected, "{letters} with {commit}");
        }
    }

    #[test]
    fn each_zone_counts_once_and_no_witness_counts() {
        let values = [1, 2, 3, 4]
            .map(|zones| placed("aabcD", 1).zone_value(zones, |id| [0, 9, 8, 5, 7, 10][id as usize]));
        assert_eq!(values, [9, 7, 5, 0]);
    }

    #[test]
    fn impossible_placements_are_rejected() {
        for (letters, commit, phrase) in [
            ("ABC", 1, "full voter"),
            ("aaB", 2, "more zones"),
            ("abc", 0, "0 zones"),
            ("a b", 1, "zone name"),
        ] {
            assert!(placed(letters, commit).check_placement().unwrap_err().contains(phrase), "{letters}");
        }
        assert_eq!(placed("abC", 2).check_placement(), Ok(()));
    }
}
