//! Messages between nodes.
//!
//! Messages, including responses, are one-way and may be lost, duplicated or reordered. Each carries its sender's term.
//! Responses carry their request's id, and stale ones are dropped.

mod compare;
pub(crate) mod host;
mod rest;
mod snapshot;
mod transfer;
mod write;

use crate::entries::Entries;
use crate::entry::{Index, LogId, Term};
use crate::error::ChangeMembershipError;
use crate::identity::{Introduction, Recipient};
use crate::membership::MembershipChange;
use crate::type_config::TypeConfig;

pub use compare::{Compare, DigestStatus};
pub use rest::{Between, Rest};
pub use snapshot::{InstallSnapshot, InstallSnapshotResponse, ReceivedSnapshot, SnapshotMeta, SnapshotPart};
pub use transfer::{TransferAnswer, TransferRefusal};
pub use write::{Condition, WriteAnswer};

/// One message. Its sender and receiver are known to the network that carries it.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::Command: serde::Serialize, C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::Command: serde::Deserialize<'de>, C::NodeId: serde::Deserialize<'de>, \
                       C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct Message<C: TypeConfig> {
    /// The intended cluster and store. Any other rejects the message.
    pub recipient: Recipient,
    /// The sending and receiving nodes, if the network connects [hosts](crate::Host).
    pub between: Option<Between<C>>,
    /// The current term of the sender, also in a pre-vote: there the term that it would campaign in is one higher.
    pub term: Term,
    /// The payload.
    pub body: Body<C>,
}

/// What a message says.
///
/// In the Raft paper the first two are RequestVote and its result, the next three AppendEntries and its result;
/// etcd/raft calls them MsgPreVote/MsgVote, MsgApp and MsgHeartbeat.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::Command: serde::Serialize, C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::Command: serde::Deserialize<'de>, C::NodeId: serde::Deserialize<'de>, \
                       C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum Body<C: TypeConfig> {
    /// A candidate asks for a vote, or whether it would get one (Raft paper 5.2, thesis 9.6).
    VoteRequest {
        /// Pre-vote, vote, or vote in a transfer of leadership.
        kind: VoteKind,
        /// The campaign id, echoed in the response.
        campaign: u64,
        /// The last entry of the candidate's log.
        last: LogId,
    },
    /// The response to a `VoteRequest`.
    VoteResponse {
        /// As in the request.
        kind: VoteKind,
        /// As in the request.
        campaign: u64,
        /// Whether the vote is given.
        granted: bool,
    },
    /// The leader's entries that follow `prev`; with no entries it asks whether `prev` matches.
    Append {
        /// The entry before the first one sent.
        prev: LogId,
        /// Consecutive entries from `prev.index + 1`.
        entries: Entries<C>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The response to an `Append`.
    AppendResponse {
        /// The outcome.
        result: AppendResult,
    },
    /// The leader's heartbeat.
    Heartbeat {
        /// The heartbeat round, echoed in the response. Confirms reads and leadership.
        round: u64,
        /// The last committed entry. The receiver adopts it only if its log contains this entry (Log Matching).
        commit: LogId,
        /// The last entry that the receiver has acknowledged to this leader; [`LogId::ZERO`] where that is none, or is purged
        /// here. A receiver that lacks it has lost data.
        matched: LogId,
    },
    /// The response to a `Heartbeat`.
    HeartbeatResponse {
        /// As in the heartbeat.
        round: u64,
        /// The lease promise: for this long after receiving the heartbeat, the sender helps elect no other node, except
        /// in a transfer by this leader. 0 promises nothing.
        promise_ms: u64,
        /// The sender's election timeout, to which the leader adapts its heartbeats. 0 if unknown.
        election_timeout_ms: u64,
    },
    /// Announces the commit index when there is nothing else to send. Has no response.
    Commit {
        /// As in `Heartbeat`.
        commit: LogId,
    },
    /// A follower's ReadIndex request (thesis 6.4).
    ReadRequest {
        /// The request id, echoed in the response.
        read: u64,
        /// Whether the leader may use its lease instead of a heartbeat round.
        by_lease: bool,
    },
    /// The response to a `ReadRequest`.
    ReadResponse {
        /// As in the request.
        read: u64,
        /// The read may be served once the state machine has applied this index.
        index: Index,
    },
    /// A write forwarded to the leader.
    WriteRequest {
        /// A random id for this run of the sender.
        process: u64,
        /// The request id, increasing within a run and echoed in the response.
        number: u64,
        /// The precondition. Boxed to keep messages small.
        condition: Option<Box<Condition>>,
        /// The commands, with placeholder log ids from index 1 in term 0.
        commands: Entries<C>,
    },
    /// The response to a `WriteRequest`. The requester learns the outcome when it applies those indexes.
    WriteResponse {
        /// As in the request.
        number: u64,
        /// Whether they were appended.
        answer: WriteAnswer,
    },
    /// A membership change forwarded to the leader.
    ChangeRequest {
        /// As in a `WriteRequest`.
        process: u64,
        /// As in a `WriteRequest`. Both kinds are counted together.
        number: u64,
        /// What to change. Boxed, because it is large and rare.
        change: Box<MembershipChange<C>>,
        /// The log id that the effective membership must have.
        expected: Option<LogId>,
    },
    /// The response to a `ChangeRequest`. The requester learns the outcome from its log.
    ChangeResponse {
        /// As in the request. With the top bit set, it names a `WriteRequest`, and `answer` says why its schema version is rejected.
        number: u64,
        /// The first entry of the change, or why it was rejected.
        answer: Result<LogId, Box<ChangeMembershipError<C>>>,
    },
    /// The leader asks the receiver to campaign at once (thesis 3.10, TimeoutNow).
    TimeoutNow,
    /// The target of a transfer cannot campaign now: it does not vote, its disk is stalled, or a snapshot is being installed.
    TimeoutNowDeclined,
    /// A leadership transfer forwarded to the leader.
    TransferRequest {
        /// The request id, echoed in responses. The top bit marks a voter's own request by
        /// [election priority](crate::TypeConfig::election_priority), which the leader may ignore.
        transfer: u64,
        /// The target; with `None` the leader chooses.
        target: Option<C::NodeId>,
    },
    /// A response to a `TransferRequest`. The new leader's messages signal completion.
    TransferResponse {
        /// As in the request.
        transfer: u64,
        /// The transfer's status.
        answer: TransferAnswer<C>,
    },
    /// Requests the identity of a node, which may belong to any cluster or none.
    IdentityRequest {
        /// The request id, echoed in the response.
        question: u64,
    },
    /// The sender's identity, in response to an `IdentityRequest` or a misdirected message.
    IdentityResponse {
        /// As in the request; 0 if unsolicited.
        question: u64,
        /// The identity.
        who: Introduction,
    },
    /// Tells a campaigning node that a committed membership has removed it.
    Removed {
        /// As in the vote request. Ignored once that campaign has ended.
        campaign: u64,
        /// The entry of the membership.
        membership: LogId,
    },
    /// A quiescence message or host heartbeat.
    Rest(Rest),
    /// A message of a replica comparison.
    Compare(Box<Compare>),
}

/// The kind of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum VoteKind {
    /// A pre-vote, which changes nothing on the voter (thesis 9.6).
    Pre,
    /// A vote, rejected while the voter hears from a leader (thesis 4.2.3).
    Normal,
    /// A vote in a leadership transfer, which overrides leader stickiness.
    Transfer,
}

/// The outcome of an `Append`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum AppendResult {
    /// The receiver's log equals the leader's up to `matched`, and is durable up to there.
    Matched {
        /// The request's `prev.index` plus its number of entries.
        matched: Index,
    },
    /// The receiver has no entry `prev`.
    Conflict {
        /// The request's `prev.index`.
        rejected: Index,
        /// The last entry of the receiver at or before `rejected` whose term is not above that of `prev`: nothing
        /// between it and `rejected` can match.
        hint: LogId,
    },
    /// The sender of the append is not the leader any more: the term of this message says so.
    StaleTerm,
}

/// No term and no index of any cluster comes so far: a thousand million of them in a second take almost three hundred
/// years. Whoever says so is broken, and counting on from there could overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// No member of a cluster misses so many terms: with an election every 100 ms that takes 13 years. Whoever took over such a term
/// would depose its leader, and spread the term to everybody else.
pub(crate) const TERM_LEAP_MAX: u64 = 1 << 32;

/// Whether a node that has come to the term `own` can hear of `term` from a cluster that it belongs to.
fn is_in_reach(own: Term, term: Term) -> bool {
    term <= own.saturating_add(TERM_LEAP_MAX)
}

/// Whether some cluster can have come as far as all of these terms and indexes.
fn are_possible(numbers: &[u64]) -> bool {
    numbers.iter().all(|number| *number <= NUMBER_MAX)
}

fn is_possible(id: LogId) -> bool {
    are_possible(&[id.term, id.index])
}

impl<C: TypeConfig> Body<C> {
    /// Whether only a leader or a candidate says this.
    pub(crate) fn is_led(&self) -> bool {
        match self {
            Self::VoteRequest { .. }
            | Self::Append { .. }
            | Self::Heartbeat { .. }
            | Self::Commit { .. }
            | Self::TimeoutNow
            | Self::Rest(Rest::Offered { .. }) => true,
            Self::VoteResponse { .. }
            | Self::AppendResponse { .. }
            | Self::HeartbeatResponse { .. }
            | Self::ReadRequest { .. }
            | Self::ReadResponse { .. }
            | Self::WriteRequest { .. }
            | Self::WriteResponse { .. }
            | Self::ChangeRequest { .. }
            | Self::ChangeResponse { .. }
            | Self::TimeoutNowDeclined
            | Self::TransferRequest { .. }
            | Self::TransferResponse { .. }
            | Self::IdentityRequest { .. }
            | Self::IdentityResponse { .. }
            | Self::Removed { .. }
            | Self::Rest(_)
            | Self::Compare(_) => false,
        }
    }
}

impl<C: TypeConfig> Message<C> {
    /// Creates a message without a recipient, which the [`Engine`](crate::engine::Engine) fills in.
    pub fn new(term: Term, body: Body<C>) -> Self {
        Self { recipient: Recipient::default(), between: None, term, body }
    }

    /// Whether the cluster of a node in the term `own` can have come as far as the terms and indexes in it, and whether these fit each
    /// other.
    pub(crate) fn is_possible(&self, own: Term) -> bool {
        let is_body_possible = match &self.body {
            Body::VoteRequest { last, .. } => is_possible(*last),
            Body::Append { prev, entries, commit } => {
                let first_fits = entries.first().is_none_or(|first| {
                    first.index.checked_sub(1) == Some(prev.index) && prev.term <= first.term
                });
                let last = entries.last().unwrap_or(*prev);
                first_fits && last.term <= self.term && is_possible(last) && are_possible(&[*commit])
            }
            Body::AppendResponse { result: AppendResult::Matched { matched } } => are_possible(&[*matched]),
            Body::AppendResponse { result: AppendResult::Conflict { rejected, hint } } => {
                are_possible(&[*rejected]) && is_possible(*hint)
            }
            Body::Heartbeat { commit, matched, .. } => is_possible(*commit) && is_possible(*matched),
            Body::Commit { commit } => is_possible(*commit),
            Body::ReadResponse { index, .. } => are_possible(&[*index]),
            Body::WriteResponse { answer: WriteAnswer::Appended { first }, .. }
            | Body::ChangeResponse { answer: Ok(first), .. } => {
                first.term == self.term && is_possible(*first)
            }
            Body::Removed { membership, .. } => is_possible(*membership),
            Body::Rest(Rest::Offered { last, .. } | Rest::Begun { last, .. }) => is_possible(*last),
            Body::VoteResponse { .. }
            | Body::AppendResponse { result: AppendResult::StaleTerm }
            | Body::HeartbeatResponse { .. }
            | Body::ReadRequest { .. }
            | Body::WriteRequest { .. }
            | Body::WriteResponse { .. }
            | Body::ChangeRequest { .. }
            | Body::ChangeResponse { .. }
            | Body::TimeoutNow
            | Body::TimeoutNowDeclined
            | Body::TransferRequest { .. }
            | Body::TransferResponse { .. }
            | Body::IdentityRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::Rest(Rest::Over | Rest::Beat { .. })
            | Body::Compare(_) => true,
        };
        are_possible(&[self.term]) && is_in_reach(own, self.term) && is_body_possible
    }

    /// Whether it must go back the way the question came. Whoever asks who this node is may be of another cluster and have the id of
    /// a member. And as long as the log here does not name this node, it may begin with addresses of former times.
    pub(crate) fn goes_back(&self) -> bool {
        match self.body {
            Body::IdentityResponse { .. } => true,
            Body::IdentityRequest { .. } => false,
            _ => self.recipient.cluster.is_none() && !self.body.is_led(),
        }
    }

    /// Whether it may be large. A transport should let other messages overtake it, and preserve order within each
    /// class.
    pub fn is_bulk(&self) -> bool {
        match &self.body {
            Body::Append { .. } | Body::WriteRequest { .. } | Body::ChangeRequest { .. } => true,
            // It is small, but the appends that follow it must not overtake it.
            Body::Compare(message) => matches!(**message, Compare::Request { .. }),
            _ => false,
        }
    }

    /// What limits in bytes count for a message besides its entries.
    pub(crate) const OVERHEAD_BYTES: u64 = 64;

    /// The message's size for byte limits.
    pub fn size_bytes(&self) -> u64 {
        let entries = match &self.body {
            Body::Append { entries, .. } | Body::WriteRequest { commands: entries, .. } => {
                entries.size_bytes()
            }
            _ => 0,
        };
        Self::OVERHEAD_BYTES + entries
    }
}
