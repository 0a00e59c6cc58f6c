//! Chooses the next membership change, and checks that it does not lower fault tolerance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::tolerance::{Tolerance, quorum, zone_sizes};
use super::{Autopilot, Decision, Status, View};

impl Autopilot {
    /// The next membership change, if one is due. It always [keeps fault tolerance](Self::keeps_tolerance).
    pub fn decide(&self, view: &View) -> Option<Decision> {
        // A change that cannot commit now would take effect when the quorum returns, by which time its reason
        // may be gone.
        let (voters, live) =
            (view.voters.keys().copied().collect(), view.members(|status| status.down_for().is_none()));
        let has_quorum = quorum(view.voters.len()) <= live.intersection(&voters).count();
        if view.is_changing || !has_quorum || Tolerance::of(view, &voters, &live).nodes_for_rule < 0 {
            return None;
        }
        if !view.goal.is_empty() {
            // Any other change would silently supersede the goal.
            let awaited = self.dead(&view.learners).into_iter().filter(|id| view.goal.contains(id));
            return non_empty(awaited.collect()).map(Decision::CancelGoal);
        }
        // Repairs of the voters come first, since they raise the tolerance.
        self.remove_surplus(view)
            .or_else(|| self.replace(view))
            .or_else(|| self.promote(view))
            .or_else(|| self.remove_learners(view))
    }

    /// Whether changing the voters to `voters`, and removing the other voters, lowers neither of these:
    ///
    /// * The *actual tolerance*: how many more of the healthy members may fail, and whether any one zone may.
    /// * The *nominal tolerance*: the same if all members were healthy. It may fall only as far as that of
    ///   the target.
    ///
    /// Each must hold separately for a quorum that includes a full voter, and for the zones that a commit
    /// requires. A joint membership needs both quorums, so its tolerance is the lesser of the old and the new
    /// one.
    pub fn keeps_tolerance(&self, view: &View, voters: &BTreeSet<u64>) -> bool {
        let removed = view.voters.keys().copied().filter(|id| !voters.contains(id)).collect();
        self.keeps_tolerance_without(view, voters, &removed)
    }

    fn keeps_tolerance_without(&self, view: &View, voters: &BTreeSet<u64>, removed: &BTreeSet<u64>) -> bool {
        let before = view.voters.keys().copied().collect();
        // Or else a dead voter and its replacement would both count towards the zone rule before the change.
        let promoted = voters - &before;
        let keeps = |working: BTreeSet<u64>, enough| {
            let before = Tolerance::of(view, &before, &(&working - &promoted));
            Tolerance::of(view, voters, &(&working - removed)).covers(before, enough)
        };
        keeps(view.members(|status| status.healthy_for().is_some()), isize::MAX)
            && keeps(view.members(|_| true), (self.voters - quorum(self.voters)).cast_signed())
    }

    /// The dead ones among `members`, longest dead first.
    pub(super) fn dead(&self, members: &BTreeMap<u64, Status>) -> Vec<u64> {
        longest_first(members, Status::down_for, self.dead_time)
    }

    /// The stable learners, longest stable first. Of those with the same zone and kind, no change needs more
    /// than the target.
    fn stable(&self, view: &View) -> Vec<u64> {
        let (mut stable, mut counts) =
            (longest_first(&view.learners, Status::healthy_for, self.stable_time), BTreeMap::new());
        stable.retain(|id| {
            let count = counts.entry((view.zones.get(id), view.witnesses.contains(id))).or_insert(0);
            *count += 1;
            *count < self.voters
        });
        stable
    }

    fn remove_surplus(&self, view: &View) -> Option<Decision> {
        let dead = self.dead(&view.voters);
        let mut counts = (1..=view.voters.len().saturating_sub(self.voters)).rev();
        counts.find_map(|count| {
            self.best(view, subsets(&dead, count).into_iter().map(Decision::RemoveVoters), 0)
        })
    }

    fn replace(&self, view: &View) -> Option<Decision> {
        let stable = self.stable(view);
        let replacements = self.dead(&view.voters).into_iter().flat_map(|voter| {
            // In place of a full voter, a witness would leave fewer copies of the state.
            let fits =
                move |learner: &&u64| view.witnesses.contains(&voter) || !view.witnesses.contains(learner);
            stable.iter().filter(fits).map(move |learner| Decision::Replace { voter, learner: *learner })
        });
        self.best(view, replacements, view.witnesses.iter().filter(|id| view.voters.contains_key(id)).count())
    }

    fn promote(&self, view: &View) -> Option<Decision> {
        let (stable, before) = (self.stable(view), view.voters.len());
        // An even number of voters has a larger quorum than the odd number below it, and tolerates no more
        // failures.
        let mut sizes =
            (before + 1..=self.voters.min(before + stable.len())).rev().filter(|size| size % 2 == 1);
        sizes.find_map(|size| {
            // Every quorum must include a full voter, or a write could commit on witnesses alone.
            let fits = |ids: &BTreeSet<u64>| {
                let witnesses =
                    view.witnesses.iter().filter(|id| ids.contains(id) || view.voters.contains_key(id));
                ids.is_disjoint(&view.witnesses) || witnesses.count() < quorum(size)
            };
            self.best(
                view,
                subsets(&stable, size - before).into_iter().filter(fits).map(Decision::Promote),
                0,
            )
        })
    }

    /// A dead learner stays while the zone rule would tolerate less without it, because it may return.
    fn remove_learners(&self, view: &View) -> Option<Decision> {
        let (voters, mut removed) = (view.voters.keys().copied().collect(), BTreeSet::new());
        for id in self.dead(&view.learners) {
            removed.insert(id);
            if !self.keeps_tolerance_without(view, &voters, &removed) {
                removed.remove(&id);
            }
        }
        non_empty(removed).map(Decision::RemoveLearners)
    }

    /// Of the `decisions` that keep the tolerance, the first one that spreads the voters most evenly over
    /// known zones, and then comes closest to this number of `witnesses`.
    fn best(
        &self,
        view: &View,
        decisions: impl Iterator<Item = Decision>,
        witnesses: usize,
    ) -> Option<Decision> {
        decisions.filter(|decision| self.keeps_tolerance(view, &decision.voters(view))).min_by_key(
            |decision| {
                let voters = decision.voters(view);
                let sizes = zone_sizes(view, voters.iter());
                let (assigned, crowding): (usize, usize) =
                    (sizes.iter().sum(), sizes.iter().map(|size| size * size).sum());
                (
                    Reverse(assigned),
                    crowding,
                    voters.intersection(&view.witnesses).count().abs_diff(witnesses),
                )
            },
        )
    }
}

/// All sets of `count` of the `ids`. Those with earlier ids come first.
fn subsets(ids: &[u64], count: usize) -> Vec<BTreeSet<u64>> {
    match ids {
        _ if count == 0 => vec![BTreeSet::new()],
        [first, rest @ ..] if count <= ids.len() => {
            let with_first = subsets(rest, count - 1).into_iter().map(|set| &set | &[*first].into());
            with_first.chain(subsets(rest, count)).collect()
        }
        _ => Vec::new(),
    }
}

/// The members whose `time` is at least `min`, by descending time and then by id.
fn longest_first(
    members: &BTreeMap<u64, Status>,
    time: fn(Status) -> Option<Duration>,
    min: Duration,
) -> Vec<u64> {
    let mut ids: Vec<u64> = members.keys().copied().filter(|id| Some(min) <= time(members[id])).collect();
    ids.sort_by_key(|id| Reverse(time(members[id])));
    ids
}

fn non_empty(ids: BTreeSet<u64>) -> Option<BTreeSet<u64>> {
    Some(ids).filter(|ids| !ids.is_empty())
}
