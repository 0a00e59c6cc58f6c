//! `Decision`: one membership change, and its reason.

use std::collections::BTreeSet;
use std::fmt;

use openconsensus::MembershipChange;

use super::View;
use crate::NodeTypes;

/// The next membership change. `Display` states it with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// Promotes stable learners, because there are fewer voters than the target.
    Promote(BTreeSet<u64>),
    /// Removes a dead voter and promotes a stable learner, in one joint change.
    Replace {
        /// The dead voter.
        voter: u64,
        /// The stable learner.
        learner: u64,
    },
    /// Removes dead voters, because there are more voters than the target.
    RemoveVoters(BTreeSet<u64>),
    /// Removes dead learners.
    RemoveLearners(BTreeSet<u64>),
    /// Removes the dead learners that the [goal](View::goal) waits for. That cancels it, and leaves the
    /// voters as they are.
    CancelGoal(BTreeSet<u64>),
}

impl Decision {
    /// The voters after this change.
    pub fn voters(&self, view: &View) -> BTreeSet<u64> {
        let before: BTreeSet<u64> = view.voters.keys().copied().collect();
        match self {
            Self::Promote(ids) => &before | ids,
            Self::Replace { voter, learner } => {
                before.into_iter().filter(|id| id != voter).chain([*learner]).collect()
            }
            Self::RemoveVoters(ids) | Self::RemoveLearners(ids) | Self::CancelGoal(ids) => &before - ids,
        }
    }

    /// The members that this change removes, if any.
    pub(super) fn removed(&self) -> Option<BTreeSet<u64>> {
        match self {
            Self::Promote(_) => None,
            Self::Replace { voter, .. } => Some([*voter].into()),
            Self::RemoveVoters(ids) | Self::RemoveLearners(ids) | Self::CancelGoal(ids) => Some(ids.clone()),
        }
    }

    /// The request for this change. It is never `Set`, which the leader defers if a learner has just fallen
    /// behind: it would then complete at any later time, whatever the members' health.
    pub(super) fn change<C: NodeTypes>(&self, view: &View) -> MembershipChange<C> {
        match self {
            Self::Promote(ids) => MembershipChange::Promote(ids.clone()),
            Self::Replace { .. } => MembershipChange::SetVoters(self.voters(view)),
            Self::RemoveVoters(ids) | Self::RemoveLearners(ids) | Self::CancelGoal(ids) => {
                MembershipChange::Remove(ids.clone())
            }
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote(ids) => {
                write!(f, "promote the stable learners {ids:?}: there are fewer voters than the target")
            }
            Self::Replace { voter, learner } => {
                write!(f, "replace the dead voter {voter} with the stable learner {learner}")
            }
            Self::RemoveVoters(ids) => {
                write!(f, "remove the dead voters {ids:?}: there are more voters than the target")
            }
            Self::RemoveLearners(ids) => write!(f, "remove the dead learners {ids:?}"),
            Self::CancelGoal(ids) => {
                write!(
                    f,
                    "cancel the pending change of voters, and remove the dead learners {ids:?} that it waits for"
                )
            }
        }
    }
}
