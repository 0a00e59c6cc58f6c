//! Chooses the most recent surviving replica for every key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openconsensus::GroupId;

use super::survivor::{Candidate, Survivor};
use crate::directory::HOSTS_MAX;
use crate::region::Key;

/// A key range and where its data comes from.
pub(super) struct Piece<'a> {
    pub(super) start: Key,
    /// Exclusive; empty for no end.
    pub(super) end: Key,
    pub(super) source: Option<&'a Candidate>,
    has_quorum: bool,
}

impl fmt::Display for Piece<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {}): ", self.start.escape_ascii(), self.end.escape_ascii())?;
        let Some(Candidate { replica, .. }) = self.source else { return f.write_str("no surviving replica") };
        let risk = if self.has_quorum { "a quorum survived" } else { "acknowledged writes may be missing" };
        write!(f, "region {} from host {}; {risk}", replica.region.id, replica.id % HOSTS_MAX)
    }
}

/// Divides the whole key space. Within a group the most up-to-date log wins, and among overlapping regions
/// the highest version.
pub(super) fn pieces(survivors: &[Survivor]) -> Result<Vec<Piece<'_>>, String> {
    check_related(survivors)?;
    let mut best: BTreeMap<GroupId, &Candidate> = BTreeMap::new();
    for survivor in survivors {
        for (group, candidate) in &survivor.replicas {
            let is_better = best
                .get(group)
                .is_none_or(|other| other.applied.last_applied < candidate.applied.last_applied);
            if is_better && !is_refuted(candidate, survivors) {
                best.insert(*group, candidate);
            }
        }
    }
    if best.is_empty() {
        return Err("these directories hold no region".into());
    }
    let regions = best.values().map(|candidate| &candidate.replica.region);
    let starts: BTreeSet<Key> =
        regions.flat_map(|region| [region.start.clone(), region.end.clone()]).chain([Key::new()]).collect();
    let ends = starts.iter().skip(1).cloned().chain([Key::new()]);
    let piece = |(start, end): (&Key, Key)| {
        let covering = best.values().copied().filter(|candidate| candidate.replica.region.has(start));
        let source = covering.max_by_key(|candidate| candidate.replica.region.version);
        let has_quorum = source.is_some_and(|source| {
            let complete = survivors.iter().filter(|survivor| survivor.has_log);
            let survives = |id| {
                complete
                    .clone()
                    .filter_map(|survivor| survivor.replicas.get(&source.replica.region.id))
                    .any(|other| other.replica.id == id)
            };
            source.applied.membership.membership.is_quorum(survives)
        });
        Piece { start: start.clone(), end, source, has_quorum }
    };
    Ok(starts.iter().zip(ends).map(piece).collect())
}

fn replicas_of(group: GroupId, survivors: &[Survivor]) -> impl Iterator<Item = &Candidate> {
    survivors.iter().filter_map(move |survivor| survivor.replicas.get(&group))
}

/// Whether a replica comes from a split that a later leader of its parent may have overwritten, while other
/// replicas hold its keys.
fn is_refuted(child: &Candidate, survivors: &[Survivor]) -> bool {
    let Some(parent) = child.split_from else { return false };
    let later = |other: &&Candidate| child.applied.last_applied.term < other.applied.last_applied.term;
    let mut others = survivors.iter().flat_map(|survivor| survivor.replicas.values()).filter(later);
    replicas_of(parent, survivors).any(|other| later(&other))
        && others.any(|other| other.replica.region.overlaps(&child.replica.region))
}

/// Hosts that predate deployment ids are compared by the cluster ids of the groups that they share.
fn check_related(survivors: &[Survivor]) -> Result<(), String> {
    let cluster = |candidate: &Candidate| candidate.applied.membership.membership.cluster();
    for (one, other) in survivors.iter().flat_map(|one| survivors.iter().map(move |other| (one, other))) {
        let (first, second) = (one.dir.display(), other.dir.display());
        if let Some((a, b)) = one.deployment.zip(other.deployment).filter(|(a, b)| a != b) {
            return Err(format!("{first} belongs to deployment {a}, and {second} to {b}"));
        }
        let mut shared = one.replicas.iter().filter_map(|(group, a)| Some((a, other.replicas.get(group)?)));
        if shared.any(|(a, b)| a.split_from.or(b.split_from).is_none() && cluster(a) != cluster(b)) {
            return Err(format!("{first} and {second} belong to different deployments"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use openconsensus::{AppliedState, LogId};

    use super::*;
    use crate::region::Region;
    use crate::store::{Replica, Store};

    /// Each replica is a region, its last entry, and the parent from whose replayed log it comes.
    fn host(id: u64, replicas: &[(&Region, (u64, u64), Option<GroupId>)]) -> Survivor {
        let store = Store::in_memory().unwrap();
        let replicas = replicas.iter().map(|&(region, (term, index), split_from)| {
            let replica = Replica { id, region: region.clone(), ..Replica::default() };
            let applied = AppliedState { last_applied: LogId::new(term, index), ..AppliedState::default() };
            (region.id, Candidate { store: store.clone(), replica, applied, split_from })
        });
        Survivor {
            dir: "dir".into(),
            deployment: None,
            has_log: true,
            issued: 0,
            replicas: replicas.collect(),
        }
    }

    fn sources(survivors: &[Survivor]) -> Vec<Option<u64>> {
        pieces(survivors).unwrap().iter().map(|piece| piece.source.map(|source| source.replica.id)).collect()
    }

    #[test]
    fn every_key_comes_from_its_most_recent_replica() {
        let whole = Region::of_all_keys(1);
        let (left, right) = whole.split(b"m", 2).unwrap();
        let merged = left.joined(&right.closed().unwrap()).unwrap();
        let split = || host(1, &[(&left, (1, 9), None), (&right, (1, 9), Some(1))]);
        let only_right = || host(3, &[(&right, (2, 12), None)]);
        assert_eq!(sources(&[split(), host(2, &[(&whole, (1, 8), None)])]), [Some(1), Some(1)]);
        assert_eq!(
            sources(&[split(), host(2, &[(&whole, (2, 9), None)])]),
            [Some(2)],
            "an overwritten split"
        );
        assert_eq!(sources(&[split(), host(2, &[(&left, (2, 10), None)])]), [Some(2), Some(1)]);
        assert_eq!(sources(&[only_right(), host(2, &[(&whole, (1, 8), None)])]), [Some(2), Some(3)]);
        assert_eq!(sources(&[only_right(), host(2, &[(&merged, (1, 11), None)])]), [Some(2), Some(2)]);
        assert_eq!(sources(&[only_right()]), [None, Some(3)]);
    }
}
