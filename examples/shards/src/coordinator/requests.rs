//! `Requests`: what operators have asked for. A request outlives its orders, which any change of the region
//! ends.

use std::collections::BTreeMap;

use openconsensus::GroupId;

use crate::directory::{Directory, HOSTS_MAX, Placed};
use crate::region::Key;
use crate::scheduler::{Condition, Known, MERGED_BYTES_MAX, Plan};

/// How many orders a request gets. Together they outlast a copy to a new replica, which blocks the region.
const ORDERS_MAX: u32 = 10;

/// The requests that have not taken effect, oldest first, each with the number of its orders.
#[derive(Debug, Default)]
pub(super) struct Requests(Vec<(Change, u32)>);

/// A validated request. `id` is a replica, and `to` a host.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    Split(Key),
    Merge { region: GroupId, next: GroupId },
    Lead { region: GroupId, id: u64 },
    Move { region: GroupId, id: u64, to: u64 },
}

type Conditions = BTreeMap<GroupId, Condition>;

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, change: Change) {
        self.0.retain(|(earlier, _)| !change.replaces(earlier));
        self.0.push((change, 0));
    }

    /// The plan for the next order of a region. If the scheduler has a plan too, only a first attempt
    /// precedes it, so that a failing request does not hold up repairs.
    pub(super) fn next(&mut self, known: &Known, placed: &Placed, has_other_plan: bool) -> Option<Plan> {
        let due = self.0.iter_mut().filter(|(_, orders)| *orders == 0 || !has_other_plan);
        let ready = due.filter_map(|(change, orders)| Some((change.plan(known, placed)?, orders)));
        let (plan, orders) = ready.min_by_key(|(_, orders)| **orders)?;
        *orders += 1;
        Some(plan)
    }

    pub(super) fn remove_finished(&mut self, directory: &Directory, conditions: &Conditions) {
        self.0.retain(|(change, orders)| {
            let reason = match change.is_done(directory, conditions) {
                Ok(true) => return false,
                Ok(false) if *orders < ORDERS_MAX => return true,
                Ok(false) => "its orders have had no effect",
                Err(_) if has_gap(directory) => return true,
                Err(reason) => reason,
            };
            match change {
                // Its key is the user's data.
                Change::Split(_) => tracing::warn!("giving up the request for a split: {reason}"),
                Change::Merge { .. } | Change::Lead { .. } | Change::Move { .. } => {
                    tracing::warn!("giving up the request {change:?}: {reason}");
                }
            }
            false
        });
    }
}

impl Change {
    fn replaces(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Lead { region, .. }, Self::Lead { region: other, .. }) => region == other,
            (Self::Move { region, id, .. }, Self::Move { region: other, id: moved, .. }) => {
                (region, id) == (other, moved)
            }
            _ => self == earlier,
        }
    }

    /// `None` if it concerns another region, or must wait.
    fn plan(&self, known: &Known, placed: &Placed) -> Option<Plan> {
        let (here, is_open) = (placed.region.id, !placed.region.is_closed);
        match *self {
            Self::Split(ref key) => {
                let is_ready = placed.region.contains(key) && placed.learners().next().is_none();
                is_ready.then(|| Plan::Split(Some(key.clone())))
            }
            Self::Merge { region, next } => {
                (region == here && placed.region.next == Some(next) && is_open).then_some(Plan::Merge)
            }
            Self::Lead { region, id } => {
                let votes = region == here && placed.replicas.get(&id) == Some(&true);
                let is_ready = votes && known.is_up(id % HOSTS_MAX) && known.fault(region, id).is_none();
                is_ready.then_some(Plan::Lead(id))
            }
            Self::Move { region, id, to } => {
                (region == here && known.is_up(to)).then_some(Plan::Replace(id, to))
            }
        }
    }

    /// Whether it has taken effect, or why it no longer can. The scheduler completes a move once the new
    /// replica is a member, and a merge once the next region is closed.
    fn is_done(&self, directory: &Directory, conditions: &Conditions) -> Result<bool, &'static str> {
        let placed = |region| directory.regions.get(&region).ok_or("the region has been merged");
        let still_possible = |region, id, target| {
            if !placed(region)?.replicas.contains_key(&id) {
                Err("the replica has been removed")
            } else if directory.hosts.get(&target).is_none_or(|host| host.leaves) {
                Err("the target is drained")
            } else {
                Ok(false)
            }
        };
        match *self {
            Self::Split(ref key) => Ok(directory.find(key).is_some_and(|placed| placed.region.start == *key)),
            Self::Merge { region, next } => {
                if directory
                    .regions
                    .get(&next)
                    .map_or_else(|| !has_gap(directory), |next| next.region.is_closed)
                {
                    Ok(true)
                } else if placed(region)?.region.next != Some(next) {
                    Err("the region has split")
                } else if conditions.get(&next).is_some_and(|next| MERGED_BYTES_MAX <= next.bytes) {
                    Err("the next region is too large")
                } else {
                    Ok(false)
                }
            }
            Self::Lead { region, id } => {
                let leads = conditions.get(&region).is_some_and(|condition| condition.leader == id);
                Ok(leads || still_possible(region, id, id % HOSTS_MAX)?)
            }
            Self::Move { region, id, to } => {
                Ok(placed(region)?.hosts().any(|host| host == to) || still_possible(region, id, to)?)
            }
        }
    }
}

/// Whether only one half of a split has reported, so that a missing region may still exist.
fn has_gap(directory: &Directory) -> bool {
    let mut successors = directory.regions.values().filter_map(|placed| placed.region.next);
    directory.find(b"").is_none() || successors.any(|next| !directory.regions.contains_key(&next))
}
