//! Replaces replicas that are missing or stalled although their hosts are alive: after a wiped disk, or a
//! split that the host never applied.

use super::{Condition, Decision, Known, Plan, SILENCE_MAX, next_leader, with_plan};
use crate::directory::{HOSTS_MAX, Placed};

/// A lost voter stays a member until its replacement has caught up, unless the replacement needs its place on
/// the host.
pub(super) fn repair(known: &Known, placed: &Placed, condition: &Condition) -> Option<Decision> {
    let is_lost = |id: &u64| {
        let age = known.ages.silent_replicas.get(&(placed.region.id, *id));
        condition.silent.contains(id)
            && known.silence(id % HOSTS_MAX) < SILENCE_MAX
            && age.is_some_and(|age| known.goals.gone_after <= *age)
    };
    // Every other change of the voters would wait for this learner.
    if let Some(id) =
        placed.learners().find(|id| is_lost(id) || known.eviction_cause(id % HOSTS_MAX).is_some())
    {
        return Some(with_plan(
            Plan::Remove(id),
            format!("host {} cannot keep its new replica", id % HOSTS_MAX),
        ));
    }
    let id = placed.replicas.keys().copied().find(is_lost)?;
    let host = id % HOSTS_MAX;
    let (plan, remedy) = if id == condition.leader {
        (Plan::Lead(next_leader(known, placed, condition)?), "transferring its leadership first".to_owned())
    } else if placed.learners().next().is_some() {
        // The leader promotes the learner in the same membership change.
        (Plan::Remove(id), "its replacement is catching up".to_owned())
    } else if known.goals.replicas < placed.replicas.len() {
        (Plan::Remove(id), "there are enough replicas without it".to_owned())
    } else if known.is_schedulable(host) && known.rebuildable.contains(&(placed.region.id, id)) {
        (Plan::Replace(id, host), "it is rebuilt there".to_owned())
    } else if let Some(target) = known.target(placed, Some(id)) {
        (Plan::Replace(id, target), format!("replacing it on host {target}"))
    } else if known.is_schedulable(host) {
        (
            Plan::Remove(id),
            "no other host is available, so it is removed before its replacement is added".to_owned(),
        )
    } else {
        return None;
    };
    Some(with_plan(plan, format!("replica {id} is missing or stalled, although its host responds: {remedy}")))
}
