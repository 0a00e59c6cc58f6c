//! Chooses the next membership change, and checks that it does not lower fault tolerance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Autopilot, Decision, Status, View};

impl Autopilot {
    /// The next membership change, if one is due. It always [keeps fault tolerance](Self::keeps_tolerance).
    pub fn decide(&self, view: &View) -> Option<Decision> {
        // A change that cannot commit now would take effect when the quorum returns, by which time its reason may be gone.
        let live = view.voters.values().filter(|status| status.down_for().is_none()).count();
        if view.is_changing || live < quorum(view.voters.len()) {
            return None;
        }
        self.propose(view).filter(|decision| self.keeps_tolerance(view, &decision.voters(view)))
    }

    /// Whether changing the voters to `voters` lowers neither of these:
    ///
    /// * The *actual tolerance*: the number of healthy voters minus the quorum, which is how many more may fail.
    /// * The *nominal tolerance*: the same if all voters were healthy. It may fall only as far as that of the target.
    ///
    /// A joint membership needs both quorums, so its tolerance is the lesser of the old and the new one.
    pub fn keeps_tolerance(&self, view: &View, voters: &BTreeSet<u64>) -> bool {
        let spare = |healthy: usize, all: usize| healthy.cast_signed() - quorum(all).cast_signed();
        let nominal = |all: usize| spare(all, all);
        let actual = |voters: &BTreeSet<u64>| {
            let healthy = voters.iter().filter_map(|id| view.status(*id)?.healthy_for());
            spare(healthy.count(), voters.len())
        };
        let before = view.voters.keys().copied().collect();
        actual(&before) <= actual(voters) && nominal(before.len().min(self.voters)) <= nominal(voters.len())
    }

    /// The dead ones among `members`, longest dead first.
    pub(super) fn dead(&self, members: &BTreeMap<u64, Status>) -> Vec<u64> {
        longest_first(members, Status::down_for, self.dead_time)
    }

    /// Repairs of the voters come first, since they raise the tolerance.
    fn propose(&self, view: &View) -> Option<Decision> {
        let dead_learners = self.dead(&view.learners).into_iter();
        if !view.goal.is_empty() {
            // Any other change would silently supersede the goal.
            return non_empty(dead_learners.filter(|id| view.goal.contains(id))).map(Decision::CancelGoal);
        }
        let (count, dead_voters) = (view.voters.len(), self.dead(&view.voters));
        if let Some(surplus) = non_empty(dead_voters.iter().copied().take(count.saturating_sub(self.voters)))
        {
            return Some(Decision::RemoveVoters(surplus));
        }
        let stable = longest_first(&view.learners, Status::healthy_for, self.stable_time);
        if let (Some(&voter), Some(&learner)) = (dead_voters.first(), stable.first()) {
            return Some(Decision::Replace { voter, learner });
        }
        // An even number of voters has a larger quorum than the odd number below it, and tolerates no more failures.
        let reachable = self.voters.min(count + stable.len());
        let odd = if reachable.is_multiple_of(2) { reachable.saturating_sub(1) } else { reachable };
        let promoted = non_empty(stable.into_iter().take(odd.saturating_sub(count)));
        promoted.map(Decision::Promote).or_else(|| non_empty(dead_learners).map(Decision::RemoveLearners))
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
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

fn non_empty(ids: impl Iterator<Item = u64>) -> Option<BTreeSet<u64>> {
    Some(ids.collect::<BTreeSet<_>>()).filter(|ids| !ids.is_empty())
}
