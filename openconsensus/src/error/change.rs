//! Errors of membership changes and leadership transfers.

use std::collections::BTreeSet;

use crate::types::{Index, LogId, Membership, TypeConfig};

use super::{Fatal, JoinError, LeaderHint, entry_or, hint};

/// A rejected or unfinished membership change. Nothing changed, except with `StillCatchingUp` and possibly
/// with `Unknown` and `Fatal`.
///
/// Treat a variant that you do not recognize as an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum ChangeMembershipError<C: TypeConfig> {
    /// Rejected: no leader is known, forwarding is off, or the call works only on the leader. Retry on
    /// `leader`, or shortly.
    #[error(
        "only the leader can do this, and this node does not lead; {}; retry there, or in a moment",
        hint(leader)
    )]
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// Rejected: another change is not finished yet (one change at a time, Raft thesis 4.1). Wait until it
    /// commits, then check the membership and retry.
    #[error("the membership change at {pending} is not finished yet; one change at a time, retry when it is")]
    InProgress {
        /// The pending membership entry.
        pending: LogId,
    },
    /// Rejected: the leader has not committed an entry of its own term yet, and might not know the latest
    /// membership. To add a node of an older schema, it must also have applied that entry. Retry in a moment.
    #[error(
        "a leader must commit an entry of its own term before it changes the membership; retry in a moment"
    )]
    NotReady,
    /// Rejected: leadership is being transferred. Retry on the next leader.
    #[error("the membership cannot change while leadership is being transferred; retry on the next leader")]
    Transferring,
    /// Rejected: the membership is not the one that the caller expected. Read it again.
    #[error(
        "the effective membership is at entry {actual}, but the change expected {expected}; read it again"
    )]
    Mismatch {
        /// The log id that the caller expected.
        expected: LogId,
        /// The log id of the effective membership.
        actual: LogId,
    },
    /// Rejected: a node that is named is not a member.
    #[error("node {id} is not a member; members are {members:?}; name one of them")]
    UnknownNode {
        /// The node.
        id: C::NodeId,
        /// The current members.
        members: BTreeSet<C::NodeId>,
    },
    /// Rejected: a node that is to be added is a member at another address, or only some of the nodes are
    /// new. To change an address, use [`UpdateNodes`](crate::MembershipChange::UpdateNodes).
    #[error("node {id} is a member already; use another id, or update its address")]
    AlreadyMember {
        /// The node.
        id: C::NodeId,
    },
    /// Rejected: the change promotes a voter or demotes a learner. Only some of the nodes have the new role
    /// already, or a pending change will undo it. Name only the others, or wait for that change.
    #[error("node {id} is {}; this change needs {}", role(*is_voter), role(!is_voter))]
    WrongRole {
        /// The node.
        id: C::NodeId,
        /// Whether the node is currently a voter.
        is_voter: bool,
    },
    /// Rejected: several replacements are pending, so this node's successor is ambiguous. Name the successor
    /// as the node to replace.
    #[error("node {id} is being replaced already; name its successor instead")]
    BeingReplaced {
        /// The node.
        id: C::NodeId,
    },
    /// Rejected: a learner is too far behind to vote (thesis 4.2.1), or its state machine is stalled.
    /// [Wait](crate::Raft::wait_for_learner) until it has caught up.
    #[error("learner {id} {}", learner_lag(*behind, *limit))]
    NotCaughtUp {
        /// The learner.
        id: C::NodeId,
        /// How many entries it lacks or, if only its state machine lags, has not applied.
        behind: u64,
        /// [`Tuning::promotion_lag_entries_max`](crate::Tuning::promotion_lag_entries_max), or 0 if only its
        /// state machine lags.
        limit: u64,
    },
    /// Rejected: the learner is unreachable, and could stall commits as a voter. Start it, or check its
    /// address.
    #[error("learner {id} is unreachable; a node must be up before it can vote")]
    NotActive {
        /// The learner.
        id: C::NodeId,
    },
    /// Rejected: a new member or voter is unreachable or cannot join.
    #[error(transparent)]
    Join(JoinError<C>),
    /// Rejected: no voter would remain.
    #[error("the change would leave no voter; keep at least one")]
    NoVoters,
    /// Rejected: a voter has no address. List every voter in the `nodes` of
    /// [`Set`](crate::MembershipChange::Set).
    #[error("voter {id} has no address in `nodes`; name every voter there")]
    NoNode {
        /// The voter.
        id: C::NodeId,
    },
    /// Rejected: no quorum of the new voters has responded since the request, and the others have been silent
    /// for twice the maximum election timeout. Start the unreachable voters, or remove those first.
    #[error(
        "the new voters {voters:?} would have no quorum: {silent:?} are unreachable; start or remove them first"
    )]
    #[doc(alias = "QuorumUnreachable")]
    QuorumSilent {
        /// The unreachable voters.
        silent: BTreeSet<C::NodeId>,
        /// The proposed voters.
        voters: BTreeSet<C::NodeId>,
    },
    /// Rejected: the change names no node, or leaves the zones as they are.
    #[error("the request would change nothing; the membership already matches it")]
    Empty,
    /// The next leader truncated the change. Nothing changed, and it is safe to retry.
    #[error("undone by the next leader: nothing was changed; retry")]
    Dropped,
    /// The change may or may not commit: the leader was lost or did not respond. Wait for a leader, check its
    /// membership, and retry if needed.
    #[error(
        "outcome unknown: {} may or may not be committed; check the membership",
        entry_or(log_id, "the change")
    )]
    Unknown {
        /// The first entry of the change. [`LogId::ZERO`] if the leader has not said which one that is.
        log_id: LogId,
    },
    /// The learner was added but has not caught up yet. Replication continues, so wait again. If `matched`
    /// does not advance, check the learner.
    #[error(
        "learner {id} was added and has {matched} of {last} entries; it is still catching up, wait longer"
    )]
    StillCatchingUp {
        /// The learner.
        id: C::NodeId,
        /// Its match index.
        matched: Index,
        /// The last index of the log.
        last: Index,
    },
    /// The node has stopped. The outcome of a change in flight is unknown.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Rejected: the change breaks a rule for [witnesses or zones](crate::guide::zones), or a member is not
    /// known to support them. Or a [codec](crate::CommandGuard::of) of the leader would lose a field of the
    /// new membership.
    #[error("{reason}")]
    Placement {
        /// The rule, and the remedy.
        reason: String,
    },
}

fn role(is_voter: bool) -> &'static str {
    if is_voter { "a voter" } else { "a learner" }
}

/// Fails with `UnknownNode` unless `id` is a member.
pub(crate) fn check_member<C: TypeConfig>(
    membership: &Membership<C>,
    id: C::NodeId,
) -> Result<(), ChangeMembershipError<C>> {
    if membership.is_member(id) {
        return Ok(());
    }
    Err(ChangeMembershipError::UnknownNode { id, members: membership.nodes().keys().copied().collect() })
}

/// A failed leadership transfer. The leader is unchanged, except possibly with `TimedOut`, `Failed`,
/// `NotAnswered` and `Fatal`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum TransferError<C: TypeConfig> {
    /// Rejected: this node found no leader. Retry later, or on another node.
    #[error("transfer not started: this node is not the leader and found no leader to ask; {}", hint(leader))]
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// Rejected: the same transfer is in progress, or a removed leader is leaving. Wait for it.
    #[error(
        "leadership is being transferred to node {target} already; one transfer at a time, retry when it has ended"
    )]
    InProgress {
        /// Its target.
        target: C::NodeId,
    },
    /// Rejected: the target is a witness or no voter, or a pending change takes its vote away. Choose one of
    /// `voters`.
    #[error(
        "node {target} does not vote, or is about to lose its vote, or is a witness; only voters can lead, name one of {voters:?}"
    )]
    NotAVoter {
        /// The target.
        target: C::NodeId,
        /// The eligible voters.
        voters: BTreeSet<C::NodeId>,
    },
    /// Rejected: there is no other voter. Add one first.
    #[error("there is no other voter that could lead; add a learner and promote it first")]
    NoTarget,
    /// Rejected: the target has not responded for the maximum election timeout. Start it, or choose another.
    #[error("node {target} has not responded for an election timeout; bring it up or name another voter")]
    NotActive {
        /// The target.
        target: C::NodeId,
    },
    /// Rejected: the target needs a snapshot or many entries, or its state machine is stalled or slow, which
    /// would stall writes. Wait, or choose another.
    #[error("node {target} {} or name another voter", target_lag(*behind, *limit))]
    TooFarBehind {
        /// The target.
        target: C::NodeId,
        /// The entries that it lacks, excluding those in a snapshot. For a target that is stalled, slow or
        /// still applying them, the unapplied ones.
        behind: u64,
        /// [`Tuning::promotion_lag_entries_max`](crate::Tuning::promotion_lag_entries_max), or 0 for such a
        /// target.
        limit: u64,
    },
    /// `transfer_timeout_ms` passed, the target stopped responding, or another call changed the target. A
    /// target that the leader has already told to campaign may still take over. Check which node leads, and
    /// the target's lag and connectivity.
    #[error(
        "node {target} did not take over in time, or another request replaced the transfer; it may still take over, so check \
         which node leads, then retry, or name another voter"
    )]
    TimedOut {
        /// The target.
        target: C::NodeId,
    },
    /// The target's disk is stalled, it is installing a snapshot, or it has diverged. The leader is
    /// unchanged. Choose another target.
    #[error(
        "node {target} cannot campaign now, because a store is stalled, it is installing a snapshot or its state has \
         diverged, so the leader is unchanged; name another voter"
    )]
    Declined {
        /// The target.
        target: C::NodeId,
    },
    /// The leader stepped down, but the target did not take over in time. Wait for a leader, and retry if
    /// needed.
    #[error("leadership ended, but node {target} did not take over; {}; retry there if needed", hint(leader))]
    Failed {
        /// The target.
        target: C::NodeId,
        /// The current leader.
        leader: Option<LeaderHint<C>>,
    },
    /// The leader did not report the outcome in time. Check which node leads.
    #[error("outcome unknown: the leader did not respond in time; {}", hint(leader))]
    NotAnswered {
        /// The last known leader.
        leader: Option<LeaderHint<C>>,
    },
    /// The node has stopped. Ask another node for the outcome.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// A limit of 0 also marks a sick node, because the wire format has no other way to say so.
fn learner_lag(behind: u64, limit: u64) -> String {
    if limit == 0 {
        format!("has not applied {behind} entries; {LATE_APPLY_REMEDY}")
    } else if behind <= limit {
        format!(
            "lacks {behind} entries, which are large, purged or slow to arrive; wait until it has caught up"
        )
    } else {
        format!("is {behind} entries behind, at most {limit} are allowed; wait until it has caught up")
    }
}

fn target_lag(behind: u64, limit: u64) -> String {
    if limit == 0 {
        format!("is stalled, slow or still applying its log; {LATE_APPLY_REMEDY}")
    } else if behind <= limit {
        format!(
            "is too far behind: it needs a snapshot, or its {behind} missing entries are large or slow to arrive; wait until it has caught up"
        )
    } else {
        format!(
            "is too far behind: it needs a snapshot or lags by {behind} entries, at most {limit} are allowed; wait until it \
             has caught up"
        )
    }
}

const LATE_APPLY_REMEDY: &str =
    "if the leader's health metrics name a fault, repair it; otherwise wait until it has caught up";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterId;
    use crate::error::InitializeError;
    use crate::testing::U64;

    /// The rule that each error must name, and the remedy. The match has no wildcard, so that a new variant
    /// must state both.
    fn change_phrases(error: &ChangeMembershipError<U64>) -> (&'static str, &'static str) {
        type E = ChangeMembershipError<U64>;
        match error {
            E::NotLeader { .. } => ("only the leader can do this", "retry there"),
            E::InProgress { .. } => ("one change at a time", "retry when it is"),
            E::NotReady => ("must commit an entry of its own term", "retry in a moment"),
            E::Transferring => ("while leadership is being transferred", "retry on the next leader"),
            E::Mismatch { .. } => ("the change expected", "read it again"),
            E::UnknownNode { .. } => ("not a member; members are", "name one of them"),
            E::AlreadyMember { .. } => ("is a member already", "update its address"),
            E::WrongRole { .. } => ("this change needs", "a learner"),
            E::BeingReplaced { .. } => ("is being replaced already", "name its successor"),
            E::NotCaughtUp { .. } => ("at most 10 are allowed", "wait until it has caught up"),
            E::NotActive { .. } => ("before it can vote", "must be up"),
            E::Join(error) => join_phrases(error),
            E::NoVoters => ("would leave no voter", "keep at least one"),
            E::NoNode { .. } => ("has no address", "name every voter"),
            E::QuorumSilent { .. } => ("would have no quorum", "start or remove them first"),
            E::Empty => ("would change nothing", "already matches"),
            E::Dropped => ("nothing was changed", "retry"),
            E::Unknown { .. } => ("may or may not be committed", "check the membership"),
            E::Placement { .. } => ("all voters would be witnesses", "keep at least one full voter"),
            E::StillCatchingUp { .. } => ("still catching up", "wait longer"),
            E::Fatal(_) => ("the node", "has been shut down"),
        }
    }

    fn transfer_phrases(error: &TransferError<U64>) -> (&'static str, &'static str) {
        type E = TransferError<U64>;
        match error {
            E::NotLeader { .. } => ("found no leader to ask", "node 7"),
            E::InProgress { .. } => ("one transfer at a time", "retry when it has ended"),
            E::NotAVoter { .. } => ("only voters can lead", "name one of {1}"),
            E::NoTarget => ("no other voter", "add a learner and promote it first"),
            E::NotActive { .. } => ("has not responded for an election timeout", "name another voter"),
            E::TooFarBehind { .. } => ("at most 10 are allowed", "wait until it has caught up"),
            E::TimedOut { .. } => ("did not take over in time", "retry, or name another voter"),
            E::Declined { .. } => ("cannot campaign now", "name another voter"),
            E::Failed { .. } => ("did not take over", "retry there"),
            E::NotAnswered { .. } => ("did not respond in time", "node 7"),
            E::Fatal(_) => ("the node", "has been shut down"),
        }
    }

    fn initialize_phrases(error: &InitializeError<U64>) -> (&'static str, &'static str) {
        type E = InitializeError<U64>;
        match error {
            E::AlreadyInitialized { .. } => ("already initialized", "add nodes to that"),
            E::Empty => ("the membership is empty", "name at least one voter"),
            E::NotAMember { .. } => ("not in the membership", "initialize on one of its voters"),
            E::Join(error) => join_phrases(error),
            E::Incomplete { .. } => ("do not vote yet", "start any that are down"),
            E::Fatal(_) => ("the node", "has been shut down"),
        }
    }

    fn join_phrases(error: &JoinError<U64>) -> (&'static str, &'static str) {
        match error {
            JoinError::Silent { .. } => {
                ("must run before it can become a member", "start it, check its address")
            }
            JoinError::Refused { .. } => ("cannot become a member before", "its address is wrong"),
            JoinError::NotEmpty { ours, .. } if ours.is_none() => {
                ("cannot bootstrap another", "replace it, under a new id")
            }
            JoinError::NotEmpty { .. } => ("A node that joins must be empty", "check its address"),
            JoinError::Founding { .. } => ("is bootstrapping a cluster itself", "have the same list"),
            JoinError::IdUsed { .. } => ("was used before", "start the node under an id that was never used"),
        }
    }

    fn check(text: &str, (rule, remedy): (&str, &str)) {
        assert!(text.contains(rule), "`{text}` does not name the rule `{rule}`");
        assert!(text.contains(remedy), "`{text}` does not give the remedy `{remedy}`");
    }

    #[test]
    fn every_error_names_its_rule_and_remedy() {
        let (id, log_id, one) = (2, LogId::new(3, 9), BTreeSet::from([1]));
        let leader = Some(LeaderHint { id: 7, node: None });
        type Change = ChangeMembershipError<U64>;
        for error in [
            Change::NotLeader { leader: leader.clone() },
            Change::InProgress { pending: log_id },
            Change::NotReady,
            Change::Transferring,
            Change::Mismatch { expected: log_id, actual: LogId::ZERO },
            Change::UnknownNode { id, members: one.clone() },
            Change::AlreadyMember { id },
            Change::WrongRole { id, is_voter: true },
            Change::BeingReplaced { id },
            Change::NotCaughtUp { id, behind: 90, limit: 10 },
            Change::NotActive { id },
            Change::Join(JoinError::IdUsed { id }),
            Change::Join(JoinError::NotEmpty { id, cluster: ClusterId::new(1), ours: ClusterId::new(2) }),
            Change::NoVoters,
            Change::NoNode { id },
            Change::QuorumSilent { silent: one.clone(), voters: one.clone() },
            Change::Empty,
            Change::Dropped,
            Change::Unknown { log_id },
            Change::Unknown { log_id: LogId::ZERO },
            Change::StillCatchingUp { id, matched: 3, last: 90 },
            Change::Fatal(Fatal::Stopped),
        ] {
            check(&error.to_string(), change_phrases(&error));
        }
        type Transfer = TransferError<U64>;
        for error in [
            Transfer::NotLeader { leader: leader.clone() },
            Transfer::InProgress { target: id },
            Transfer::NotAVoter { target: id, voters: one },
            Transfer::NoTarget,
            Transfer::NotActive { target: id },
            Transfer::TooFarBehind { target: id, behind: 90, limit: 10 },
            Transfer::TimedOut { target: id },
            Transfer::Declined { target: id },
            Transfer::Failed { target: id, leader: leader.clone() },
            Transfer::NotAnswered { leader },
            Transfer::Fatal(Fatal::Stopped),
        ] {
            check(&error.to_string(), transfer_phrases(&error));
        }
        type Initialize = InitializeError<U64>;
        for error in [
            Initialize::AlreadyInitialized { last: log_id },
            Initialize::Empty,
            Initialize::NotAMember { id },
            Initialize::Join(JoinError::Silent { nodes: [2].into(), reason: None }),
            Initialize::Join(JoinError::Refused { id, reason: "its address is wrong".into() }),
            Initialize::Join(JoinError::NotEmpty {
                id,
                cluster: ClusterId::new(1 << 100),
                ours: ClusterId::NONE,
            }),
            Initialize::Join(JoinError::Founding { id }),
            Initialize::Incomplete { missing: [2].into() },
            Initialize::Fatal(Fatal::Stopped),
        ] {
            check(&error.to_string(), initialize_phrases(&error));
        }
    }
}
