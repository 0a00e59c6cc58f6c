//! The result of comparing the states of a group's replicas.

mod digest;
#[cfg(feature = "serde")]
mod serialized;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::ids::Index;
use super::membership::Membership;
use super::type_config::TypeConfig;

pub use digest::{Layouts, StateDigest};

/// The states of all members at one log index. See [`Raft::compare_replicas`](crate::Raft::compare_replicas).
///
/// `Display` gives a one-line summary that names the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub struct Comparison<C: TypeConfig> {
    /// The last entry that the compared states contain.
    pub index: Index,
    /// The digest of each member other than witnesses, or why there is none.
    pub digests: BTreeMap<C::NodeId, Result<StateDigest, NoDigest>>,
    /// The digest that a majority of the full voters has, if any. Witnesses have no state, and learners often
    /// hold a copy of the leader's.
    pub majority: Option<StateDigest>,
}

impl<C: TypeConfig> Comparison<C> {
    pub(crate) fn new(
        index: Index,
        digests: BTreeMap<C::NodeId, Result<StateDigest, NoDigest>>,
        membership: &Membership<C>,
    ) -> Self {
        let has_quorum = |digest: &&StateDigest| {
            let is_majority = |voters: &BTreeSet<C::NodeId>| {
                let full = || voters.iter().filter(|id| !membership.is_witness(**id));
                full().count() < 2 * full().filter(|id| digests.get(id) == Some(&Ok(**digest))).count()
            };
            is_majority(membership.voters())
                && (!membership.is_joint() || is_majority(membership.outgoing_voters()))
        };
        let majority = digests.values().flatten().find(has_quorum).copied();
        Self { index, digests, majority }
    }

    /// Whether every member has reported a digest, and all are equal.
    pub fn is_consistent(&self) -> bool {
        self.digests.values().all(Result::is_ok) && self.diverged().is_empty()
    }

    /// The nodes that differ from the [`majority`](Self::majority). If digests differ and none has a
    /// majority, no node is known to be right, and these are all nodes that have reported one.
    pub fn diverged(&self) -> BTreeSet<C::NodeId> {
        let differs = |digest: &StateDigest| match &self.majority {
            Some(majority) => digest != majority,
            None => self.digests.values().flatten().any(|other| other != digest),
        };
        self.digests
            .iter()
            .filter(|(_, digest)| digest.as_ref().is_ok_and(differs))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Whether `id` has diverged. `None` if this comparison does not show that either way.
    pub(crate) fn verdict(&self, id: C::NodeId) -> Option<bool> {
        let has_diverged = self.diverged().contains(&id);
        let is_confirmed = self.majority.is_some() && self.digests.get(&id)?.is_ok();
        (has_diverged || is_confirmed).then_some(has_diverged)
    }
}

impl<C: TypeConfig> fmt::Display for Comparison<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (index, diverged) = (self.index, self.diverged());
        let nodes = diverged.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let (reported, members) = (self.digests.values().flatten().count(), self.digests.len());
        match (diverged.len(), self.majority) {
            (0, _) if reported < 2 && 1 < members => write!(f, "no two replicas could be compared")?,
            (0, _) => write!(f, "{reported} of {members} replicas are equal at entry {index}")?,
            (1, _) => write!(f, "node {nodes} differs from the majority at entry {index}")?,
            (_, Some(_)) => write!(f, "nodes {nodes} differ from the majority at entry {index}")?,
            (_, None) => write!(f, "nodes {nodes} disagree at entry {index}, and no state has a majority")?,
        }
        for (id, digest) in &self.digests {
            if let Err(reason) = digest {
                write!(f, "; node {id} was not compared: {reason}")?;
            }
        }
        Ok(())
    }
}

/// Why a member is missing from a [`Comparison`]. It says nothing about that member's state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum NoDigest {
    /// It never responded, or not for [`read_timeout_ms`](crate::Tuning::read_timeout_ms).
    #[error("it does not respond: it is down or unreachable")]
    Unreachable,
    /// It was still applying entries or computing its digest.
    #[error("it did not finish in time; retry with a longer timeout")]
    TimedOut,
    /// In every attempt, it had passed the index when the request arrived, or skipped the index by installing
    /// a snapshot.
    #[error("it had already passed the entry; retry")]
    Missed,
    /// Its state machine does not implement [`state_digest`](crate::RaftStateMachine::state_digest).
    #[error("its state machine does not implement `state_digest`")]
    Unsupported,
    /// Its digest differs from the leader's, but so does its newest [schema](TypeConfig::SCHEMA) version, and
    /// it may represent an equal state differently.
    #[error("it has schema version {newest}, unlike the leader; compare again after the upgrade")]
    OtherSchema {
        /// The newest version that it supports.
        newest: u32,
    },
    /// Its state machine returned this error.
    #[error("it cannot compute its digest: {0}")]
    Failed(String),
    /// Its digest differs from the leader's, but so do the fields of its state's types, or only one of the
    /// two digests decoded values.
    #[error("its state has other types than the leader's; compare again after the upgrade")]
    OtherTypes,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    /// Nodes 1 to 3 vote. A digest of 0 stands for an unreachable node.
    fn comparison(digests: &[u128]) -> Comparison<U64> {
        let nodes = (1..=digests.len() as u64).map(|id| (id, ())).collect();
        let digest =
            |bits| if bits == 0 { Err(NoDigest::Unreachable) } else { Ok(StateDigest::from_bits(bits)) };
        let digests = (1..).zip(digests.iter().copied().map(digest)).collect();
        Comparison::new(9, digests, &Membership::new([1, 2, 3].into(), nodes).unwrap())
    }

    #[test]
    fn only_a_quorum_of_voters_decides_which_state_is_right() {
        let (yes, no) = (Some(true), Some(false));
        for (digests, verdicts, text) in [
            (&[7, 7, 7][..], &[no, no, no][..], "3 of 3 replicas are equal at entry 9"),
            (&[7, 8, 7], &[no, yes, no], "node 2 differs from the majority"),
            (&[8, 7, 7, 8, 8], &[yes, no, no, yes, yes], "nodes 1, 4, 5 differ from the majority"),
            (&[6, 7, 8], &[yes, yes, yes], "nodes 1, 2, 3 disagree at entry 9, and no state has a majority"),
            (&[7, 8, 0, 7], &[yes, yes, None, yes], "nodes 1, 2, 4 disagree"),
            (&[7, 7, 0], &[no, no, None], "2 of 3 replicas are equal at entry 9; node 3 was not compared"),
            (&[7, 0, 0], &[None, None, None], "no two replicas could be compared"),
        ] {
            let comparison = comparison(digests);
            let found: Vec<_> = comparison.digests.keys().map(|id| comparison.verdict(*id)).collect();
            assert_eq!(found, verdicts, "{digests:?}");
            assert_eq!(comparison.is_consistent(), digests == [7, 7, 7]);
            assert!(comparison.to_string().starts_with(text), "{comparison}");
        }
    }
}
