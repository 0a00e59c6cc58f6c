//! The rules of each message: its sender, how its term counts, and what a correct peer can put into it.
//!
//! No match here has a wildcard, so a new message does not compile until it has its rules.

use crate::entries::Entries;
use crate::types::{Index, LogId, Term, TypeConfig};

use super::{AppendResult, Body, Compare, Message, Quiesce, WriteResult};

/// The highest valid term or index. At a billion per second, reaching it takes almost 300 years. A higher
/// value comes from a faulty peer, and counting on from it could overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// The most terms that a member can have missed: 13 years of elections every 100 ms. A node that adopted a
/// term further ahead would depose its leader, and spread that term through the cluster.
pub(crate) const TERM_LEAP_MAX: u64 = 1 << 32;

/// The limit of a group's [application data](crate::Host::open_with_data), which each invitation carries.
pub const APPLICATION_DATA_BYTES_MAX: usize = 256;

/// Why no correct peer could have sent a message.
pub(crate) type Check = Result<(), &'static str>;

/// What a message's term does to its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TermRule {
    /// The sender has won an election, so the receiver adopts a later term. It drops a message of an earlier
    /// one.
    Leader,
    /// The same, and it tells a deposed leader of the later term, or that might never step down (Raft paper,
    /// 5.1).
    Asserting,
    /// It adopts a later term only from a member, so that a removed node cannot depose the leader. It drops a
    /// message of an earlier one.
    Member,
    /// The handler gets the message in any term, and has its own rules.
    Handler,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) term: TermRule,
    /// Its sender leads or seeks votes, so it must name the receiver's store and cluster exactly.
    pub(crate) is_from_leader_or_candidate: bool,
    /// It brings work, so it keeps a group from quiescing.
    pub(crate) is_request: bool,
    pub(crate) is_bulk: bool,
}

impl Rules {
    pub(crate) fn is_from_leader(self) -> bool {
        matches!(self.term, TermRule::Leader | TermRule::Asserting)
    }
}

const LEADER: Rules =
    Rules { term: TermRule::Leader, is_from_leader_or_candidate: true, is_request: true, is_bulk: false };
const ASSERTING: Rules = Rules { term: TermRule::Asserting, ..LEADER };
const CANDIDATE: Rules = Rules { term: TermRule::Handler, ..LEADER };
const REQUEST: Rules = Rules { term: TermRule::Member, is_from_leader_or_candidate: false, ..LEADER };
/// A response or a report.
const PASSIVE: Rules = Rules { is_request: false, ..REQUEST };
const REQUEST_IN_ANY_TERM: Rules = Rules { term: TermRule::Handler, ..REQUEST };
const PASSIVE_IN_ANY_TERM: Rules = Rules { term: TermRule::Handler, ..PASSIVE };

impl<C: TypeConfig> Body<C> {
    #[inline(always)]
    pub(crate) fn rules(&self) -> Rules {
        match self {
            Self::Append { .. } => Rules { is_bulk: true, ..ASSERTING },
            Self::Heartbeat { .. } | Self::Quiesce(Quiesce::Request { .. }) => ASSERTING,
            Self::Commit { .. } | Self::TimeoutNow => LEADER,
            Self::LogTime { .. } => Rules { is_request: false, ..LEADER },
            // A node that cannot reach a healthy leader must not depose it.
            Self::VoteRequest { .. } | Self::TrialRequest { .. } => CANDIDATE,
            Self::WriteRequest { .. } | Self::ChangeRequest { .. } => Rules { is_bulk: true, ..REQUEST },
            Self::ReadRequest { .. }
            | Self::TimestampRequest
            | Self::WriteResponse { .. }
            | Self::WriteRejected { .. }
            | Self::ChangeResponse { .. }
            | Self::TimeoutNowDeclined
            | Self::TransferRequest { .. }
            | Self::TransferResponse { .. }
            | Self::TransferBegun { .. }
            | Self::TransferDrained
            | Self::TransferAborted
            | Self::TrialInvitation { .. }
            | Self::LeadershipClaim { .. }
            | Self::CommitQuery { .. }
            | Self::Quiesce(Quiesce::Wake) => REQUEST,
            Self::VoteResponse { .. }
            | Self::AppendResponse { .. }
            | Self::HeartbeatResponse { .. }
            | Self::ReadResponse { .. }
            | Self::CommitQueryResponse { .. }
            | Self::Health(_)
            | Self::NeededEntries { .. }
            | Self::SpeedRequest { .. }
            | Self::Speed(_)
            | Self::Quiesce(Quiesce::Ack { .. }) => PASSIVE,
            // The sender may belong to another cluster, or be a removed node whose term is far ahead.
            Self::IdentityRequest { .. }
            | Self::RemovalQuery
            | Self::Removed { .. }
            | Self::AdditionDiscarded { .. } => REQUEST_IN_ANY_TERM,
            // A later term in a trial's response must not depose a working leader.
            Self::IdentityResponse { .. }
            | Self::TrialResponse { .. }
            | Self::Deleted
            | Self::Superseded { .. }
            | Self::Host(_)
            | Self::Unknown => PASSIVE_IN_ANY_TERM,
            // A request is small, but the appends that follow it must not overtake it.
            Self::Compare(message) => {
                Rules { is_bulk: matches!(**message, Compare::Request { .. }), ..PASSIVE_IN_ANY_TERM }
            }
        }
    }

    #[inline(always)]
    pub(crate) fn is_from_leader_or_candidate(&self) -> bool {
        self.rules().is_from_leader_or_candidate
    }
}

impl<C: TypeConfig> Message<C> {
    /// Checks that a correct peer could send this to a node in the term `own`.
    #[inline(always)]
    pub(crate) fn check(&self, own: Term) -> Check {
        check_term(own, self.term)?;
        match &self.body {
            Body::Append { prev, entries, commit } => check_append(self.term, *prev, entries, *commit),
            Body::AppendResponse { result: AppendResult::Matched { matched: index } }
            | Body::ReadResponse { index, .. }
            | Body::CommitQueryResponse { index, .. } => check_index(*index),
            Body::AppendResponse { result: AppendResult::Conflict { rejected, hint } } => {
                check_index(*rejected).and(check_id(*hint))
            }
            Body::Heartbeat { commit, matched, .. } => check_id(*commit).and(check_id(*matched)),
            Body::VoteRequest { last: id, .. }
            | Body::Commit { commit: id }
            | Body::Removed { membership: id, .. }
            | Body::AdditionDiscarded { last: id }
            | Body::Quiesce(Quiesce::Request { last: id, .. } | Quiesce::Ack { last: id, .. }) => {
                check_id(*id)
            }
            Body::WriteResponse { answer: WriteResult::Appended { first }, .. }
            | Body::ChangeResponse { answer: Ok(first), .. } => {
                require(first.term == self.term, "it has appended an entry of another term")
                    .and(check_id(*first))
            }
            Body::Health(report) => report.check(),
            Body::NeededEntries { after } => check_index(after.unwrap_or(0)),
            Body::Speed(speed) => speed.check(),
            Body::IdentityRequest { application_data, .. } => require(
                application_data.len() <= APPLICATION_DATA_BYTES_MAX,
                "its application data exceeds 256 bytes",
            ),
            Body::Host(message) => message.check(),
            Body::Superseded { successor } => require(
                !successor.is_none() && *successor != self.recipient.cluster,
                "it names no other cluster",
            ),
            Body::VoteResponse { .. }
            | Body::AppendResponse { result: AppendResult::StaleTerm }
            | Body::HeartbeatResponse { .. }
            | Body::LogTime { .. }
            | Body::TimestampRequest
            | Body::ReadRequest { .. }
            | Body::WriteRequest { .. }
            | Body::WriteResponse { .. }
            | Body::WriteRejected { .. }
            | Body::ChangeRequest { .. }
            | Body::ChangeResponse { .. }
            | Body::TimeoutNow
            | Body::TimeoutNowDeclined
            | Body::TransferRequest { .. }
            | Body::TransferResponse { .. }
            | Body::TransferBegun { .. }
            | Body::TransferDrained
            | Body::TransferAborted
            | Body::TrialInvitation { .. }
            | Body::TrialRequest { .. }
            | Body::TrialResponse { .. }
            | Body::LeadershipClaim { .. }
            | Body::CommitQuery { .. }
            | Body::SpeedRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::RemovalQuery
            | Body::Deleted
            | Body::Quiesce(Quiesce::Wake)
            | Body::Compare(_)
            | Body::Unknown => Ok(()),
        }
    }
}

#[inline(always)]
fn check_append<C: TypeConfig>(term: Term, prev: LogId, entries: &Entries<C>, commit: Index) -> Check {
    let follows = |first: LogId| first.index.checked_sub(1) == Some(prev.index) && prev.term <= first.term;
    require(entries.first().is_none_or(follows), "its entries do not follow the entry that it names")?;
    let last = entries.last().unwrap_or(prev);
    require(last.term <= term, "it has an entry of a later term than its own")?;
    check_id(last).and(check_index(commit))
}

#[inline(always)]
pub(super) fn require(holds: bool, reason: &'static str) -> Check {
    holds.ok_or(reason)
}

/// Checks that a node in the term `own` could receive `term` from its own cluster.
#[inline(always)]
pub(super) fn check_term(own: Term, term: Term) -> Check {
    require(term <= NUMBER_MAX.min(own.saturating_add(TERM_LEAP_MAX)), "its term is too far ahead")
}

#[inline(always)]
pub(super) fn check_index(index: Index) -> Check {
    require(index <= NUMBER_MAX, "an index is out of range")
}

#[inline(always)]
pub(super) fn check_id(id: LogId) -> Check {
    require(id.term <= NUMBER_MAX, "the term of an entry is out of range").and(check_index(id.index))
}
