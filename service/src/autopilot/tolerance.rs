//! `Tolerance`: the failures that a set of members survives.

use std::collections::{BTreeMap, BTreeSet};

use super::View;

/// How many more failures of each kind leave the cluster able to commit. Negative if it cannot commit now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    /// Failures of nodes that leave a quorum with a full voter.
    nodes: isize,
    /// Failures of nodes that leave as many zones as a commit requires.
    pub(super) nodes_for_rule: isize,
    /// The same two for zones, of which at most one counts.
    zones: isize,
    zones_for_rule: isize,
}

impl Tolerance {
    /// That of the members which are `working`, if `voters` vote.
    pub(super) fn of(view: &View, voters: &BTreeSet<u64>, working: &BTreeSet<u64>) -> Self {
        let is_full = |id: &&u64| !view.witnesses.contains(id);
        let spare_without = |zone: Option<&String>| {
            let left =
                || voters.intersection(working).filter(|id| zone.is_none() || view.zones.get(id) != zone);
            spare(left().count(), quorum(voters.len())).min(spare(left().filter(is_full).count(), 1))
        };
        // A member without a zone is a zone of its own.
        let nodes = spare_without(None);
        let survives_zones = 0 < nodes && view.zones.values().all(|zone| 0 <= spare_without(Some(zone)));

        let mut sizes = zone_sizes(view, working.iter().filter(is_full));
        sizes.sort_unstable();
        let (nodes_for_rule, zones_for_rule) = match view.commit_zones as usize {
            0 | 1 => (isize::MAX, 1),
            // The fewest failures that leave one zone too few are those of the smallest zones.
            required => (
                spare(sizes.iter().take((sizes.len() + 1).saturating_sub(required)).sum(), 1),
                (required < sizes.len()).into(),
            ),
        };
        Self { nodes, nodes_for_rule, zones: survives_zones.into(), zones_for_rule }
    }

    /// Whether it survives all that `other` does, up to `enough` failures.
    pub(super) fn covers(self, other: Self, enough: isize) -> bool {
        let parts = |one: Self| [one.nodes, one.nodes_for_rule, one.zones, one.zones_for_rule];
        parts(self).into_iter().zip(parts(other)).all(|(own, other)| other.min(enough) <= own)
    }
}

pub(super) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// How many of `members` each of their zones has.
pub(super) fn zone_sizes<'a>(view: &View, members: impl Iterator<Item = &'a u64>) -> Vec<usize> {
    let mut sizes = BTreeMap::new();
    members.filter_map(|id| view.zones.get(id)).for_each(|zone| *sizes.entry(zone).or_default() += 1);
    sizes.into_values().collect()
}

fn spare(present: usize, needed: usize) -> isize {
    present.cast_signed() - needed.cast_signed()
}
