//! Messages between nodes.
//!
//! Messages, including responses, are one-way and may be lost, duplicated or reordered. Each carries its sender's term.
//! Responses carry their request's id, and stale ones are dropped.

mod compare;
pub(crate) mod host;
mod quiesce;
mod redacted;
pub(crate) mod signal;
mod snapshot;
mod transfer;
mod write;

use crate::entries::Entries;
use crate::error::ChangeMembershipError;
use crate::types::{Condition, Index, Introduction, LogId, MembershipChange, Recipient, Term, TypeConfig};

pub use compare::{Compare, DigestStatus};
pub use quiesce::Rest;
pub(crate) use redacted::Redacted;
pub use snapshot::{InstallSnapshot, InstallSnapshotResponse, ReceivedSnapshot, SnapshotMeta, SnapshotPart};
pub use transfer::{TransferAnswer, TransferRefusal};
pub use write::WriteAnswer;

/// A message between two nodes. The network knows its sender and receiver.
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
    /// The sender's current term. A pre-vote carries it too, and not the next term, in which the sender would campaign.
    pub term: Term,
    /// The payload.
    pub body: Body<C>,
}

/// The route of a message between hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
#[doc(alias = "Route")]
pub struct Between<C: TypeConfig> {
    /// The node that sends it.
    pub from: C::NodeId,
    /// The node that it is for.
    pub to: C::NodeId,
}

/// The payload of a [`Message`].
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
        /// Pre-vote, vote, or vote in a leadership transfer.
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
        /// Whether the vote is granted.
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
        /// The last entry that the receiver has acknowledged to this leader, or [`LogId::ZERO`] if there is none or the
        /// leader no longer knows its term. A receiver that lacks this entry has lost data.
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
    /// A follower's ReadIndex request (thesis 6.4). A new leader that lacks zones sends it to learn its predecessor's commit index.
    ReadRequest {
        /// The request id, echoed in the response.
        read: u64,
        /// Whether the leader may use its lease instead of a heartbeat round.
        by_lease: bool,
    },
    /// The response to a `ReadRequest`, or a [health report](Self::health_report).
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
        /// As in a `WriteRequest`. Both kinds of request share one sequence.
        number: u64,
        /// What to change. Boxed, because it is large and rare.
        change: Box<MembershipChange<C>>,
        /// The log id that the effective membership must have.
        expected: Option<LogId>,
    },
    /// The response to a `ChangeRequest`. The requester learns the outcome from its log.
    ChangeResponse {
        /// As in the request. With the top bit set, it names a `WriteRequest`, and `answer` says why its schema version is rejected.
        /// With the top 48 bits set, the message is a ping of release 0.1.5, and is ignored.
        number: u64,
        /// The first entry of the change, or why it was rejected.
        answer: Result<LogId, Box<ChangeMembershipError<C>>>,
    },
    /// The leader asks the receiver to campaign at once (thesis 3.10, TimeoutNow).
    TimeoutNow,
    /// The target of a transfer cannot campaign now: it does not vote, its disk is stalled, or a snapshot is being installed.
    TimeoutNowDeclined,
    /// A leadership transfer forwarded to the leader. From the leader, it invites the receiver to show that it could take over.
    TransferRequest {
        /// The request id, echoed in responses. The top bit marks a voter's own claim, by
        /// [election priority](crate::TypeConfig::election_priority) or by invitation, which the leader may ignore.
        transfer: u64,
        /// The target; with `None` the leader chooses.
        target: Option<C::NodeId>,
    },
    /// A response to a `TransferRequest`. The new leader's messages signal completion.
    TransferResponse {
        /// As in the request. 0 marks the leader's notice that a transfer has begun or was aborted, and a follower's acknowledgement of
        /// the former.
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
    /// Tells a node that a committed membership has removed it, in response to its vote request or wake-up message.
    Removed {
        /// As in the vote request, and ignored once that campaign has ended. 0 in response to a wake-up message. `u64::MAX` means that
        /// the node has never been a member, and that `membership` is the sender's last committed entry.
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
    /// A pre-vote, which does not use up the voter's vote or reset its election timer (thesis 9.6).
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
    /// The receiver's log durably matches the leader's up to `matched`.
    Matched {
        /// The request's `prev.index` plus its number of entries, or the last entry that the receiver has purged if
        /// that is higher. Releases before 0.1.5 report their commit index instead.
        matched: Index,
    },
    /// The receiver has no entry `prev`.
    Conflict {
        /// The request's `prev.index`.
        rejected: Index,
        /// The receiver's last entry at or before `rejected` whose term is at most that of `prev`. No later entry can
        /// match.
        hint: LogId,
    },
    /// The append came from a deposed leader. The response carries the later term.
    StaleTerm,
}

/// The highest valid term or index. At a billion per second, reaching it takes almost 300 years. A higher value comes
/// from a faulty peer, and counting on from it could overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// The most terms that a member can have missed: 13 years of elections every 100 ms. A node that adopted a term further
/// ahead would depose its leader, and spread that term through the cluster.
pub(crate) const TERM_LEAP_MAX: u64 = 1 << 32;

/// Whether a node in the term `own` could receive `term` from its own cluster.
fn is_in_reach(own: Term, term: Term) -> bool {
    term <= own.saturating_add(TERM_LEAP_MAX)
}

/// Whether all these terms and indexes are in the valid range.
fn are_possible(numbers: &[u64]) -> bool {
    numbers.iter().all(|number| *number <= NUMBER_MAX)
}

fn is_possible(id: LogId) -> bool {
    are_possible(&[id.term, id.index])
}

impl<C: TypeConfig> Body<C> {
    /// Whether only a leader or a candidate sends this message.
    pub(crate) fn is_from_leader_or_candidate(&self) -> bool {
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
    #[inline]
    pub fn new(term: Term, body: Body<C>) -> Self {
        Self { recipient: Recipient::default(), between: None, term, body }
    }

    /// Whether a correct peer could send this to a node in the term `own`: its terms and indexes are in range, and
    /// consistent with each other.
    #[inline(always)]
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

    /// Whether this response must return by the route of its request, not to the address in the membership. An identity
    /// request may come from another cluster that uses the same node id. And a log that does not name this node yet may
    /// have only outdated addresses.
    pub(crate) fn needs_return_route(&self) -> bool {
        match self.body {
            Body::IdentityResponse { .. } => true,
            Body::IdentityRequest { .. } => false,
            _ => {
                let Recipient { cluster, store, .. } = self.recipient;
                (cluster.is_none() || store.is_none()) && !self.body.is_from_leader_or_candidate()
            }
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

    /// The size of a message without its entries, for byte limits.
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
