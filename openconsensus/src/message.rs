//! Messages between nodes.
//!
//! Messages, including responses, are one-way and may be lost, duplicated or reordered. Each carries its
//! sender's term. Responses carry their request's id, and stale ones are dropped.

mod clock;
mod compare;
mod health;
pub(crate) mod host;
mod quiesce;
mod redacted;
pub(crate) mod rules;
#[cfg(feature = "serde")]
mod serde_form;
mod snapshot;
mod transfer;
mod write;

use crate::entries::Entries;
use crate::error::ChangeMembershipError;
use crate::types::{
    ClusterId, Condition, DeploymentId, Index, LogId, LogTime, MembershipChange, NodeIdentity, Recipient,
    Term, TypeConfig,
};

pub use clock::VoterClock;
pub use compare::{Compare, DigestStatus};
pub use health::{HealthReport, Speed};
pub use host::HostMessage;
pub use quiesce::Quiesce;
pub(crate) use redacted::Redacted;
pub(crate) use snapshot::LARGE_SNAPSHOT_BYTES;
pub use snapshot::{InstallSnapshot, InstallSnapshotResponse, ReceivedSnapshot, SnapshotMeta, SnapshotPart};
pub use transfer::{TransferRejection, TransferStatus};
pub use write::{WriteRejection, WriteResult};

/// Marks the id of an `IdentityRequest` to a node that is or was a member. The other bits are 0, or the index
/// of a sole voter's membership.
pub(crate) const QUERY: u64 = 1 << 63;

/// A message between two nodes. The network knows its sender and receiver.
///
/// Its [byte form](crate::ByteForm) and its serde form are versioned. In the byte form, a node ignores the
/// messages and fields that a later release adds.
#[derive(Clone, Debug)]
pub struct Message<C: TypeConfig> {
    /// The intended cluster and store. Any other rejects the message.
    pub recipient: Recipient,
    /// The sending and receiving nodes, if the network connects [hosts](crate::Host).
    pub route: Option<Route<C>>,
    /// The sender's current term. A pre-vote carries it too, and not the next term, in which the sender would
    /// campaign.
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
pub struct Route<C: TypeConfig> {
    /// The node that sends it.
    pub from: C::NodeId,
    /// The node that it is for.
    pub to: C::NodeId,
}

/// The payload of a [`Message`].
///
/// In the Raft paper the first two are RequestVote and its result, the next three AppendEntries and its
/// result; etcd/raft calls them MsgPreVote/MsgVote, MsgApp and MsgHeartbeat.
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
        /// The voter's clock, with a granted vote that is no pre-vote.
        clock: Option<Box<VoterClock>>,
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
        /// The last committed entry. The receiver adopts it only if its log contains this entry (Log
        /// Matching).
        commit: LogId,
        /// The last entry that the receiver has acknowledged to this leader, or [`LogId::ZERO`] if there is
        /// none or the leader no longer knows its term. A receiver that lacks this entry has lost data.
        matched: LogId,
        /// The leader's [`HardState::clock_epoch`](crate::HardState::clock_epoch).
        #[cfg_attr(feature = "serde", serde(rename = "forfeited_ms"))]
        epoch: Term,
    },
    /// The response to a `Heartbeat`.
    HeartbeatResponse {
        /// As in the heartbeat.
        round: u64,
        /// The lease promise: for this long after receiving the heartbeat, the sender helps elect no other
        /// node, except in a transfer by this leader. 0 promises nothing.
        promise_ms: u64,
        /// The sender's election timeout, to which the leader adapts its heartbeats. 0 if unknown.
        election_timeout_ms: u64,
        /// The sender's estimate of log time, if this leader has corrected it.
        #[cfg_attr(feature = "serde", serde(rename = "wall"))]
        log_time: Option<LogTime>,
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
        /// The request id, increasing within a run and echoed in the response. It also tells whether the
        /// request may overtake earlier ones.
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
        answer: WriteResult,
    },
    /// The leader has not appended a `WriteRequest`, for a reason that lasts.
    WriteRejected {
        /// As in the request.
        number: u64,
        /// Why.
        rejection: Box<WriteRejection>,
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
        /// As in the request.
        number: u64,
        /// The first entry of the change, or why it was rejected.
        answer: Result<LogId, Box<ChangeMembershipError<C>>>,
    },
    /// The leader asks the receiver to campaign at once (thesis 3.10, TimeoutNow).
    TimeoutNow,
    /// The target of a transfer cannot campaign now: it does not vote, its disk is stalled, or a snapshot is
    /// being installed.
    TimeoutNowDeclined,
    /// A leadership transfer forwarded to the leader.
    TransferRequest {
        /// The request id, echoed in responses.
        transfer: u64,
        /// The target; with `None` the leader chooses.
        target: Option<C::NodeId>,
    },
    /// A response to a `TransferRequest`. The new leader's messages signal completion.
    TransferResponse {
        /// As in the request.
        transfer: u64,
        /// The transfer's status.
        answer: TransferStatus<C>,
    },
    /// The leader has begun a transfer, so the receiver holds the writes that it would forward.
    TransferBegun {
        /// The target.
        target: C::NodeId,
    },
    /// The response to a `TransferBegun`, once all writes that the sender has forwarded have their responses.
    TransferDrained,
    /// The leader has aborted its transfer, and remains the leader.
    TransferAborted,
    /// The leader invites the receiver to show in a trial election that the others could do without it.
    TrialInvitation {
        /// Whether the receiver should take over. Otherwise it only shows that the others could elect a
        /// successor.
        is_to_lead: bool,
    },
    /// A follower tests its reach. The receiver responds if it accepts entries, and changes nothing.
    TrialRequest {
        /// The trial's id, echoed in the response.
        trial: u64,
    },
    /// The response to a `TrialRequest`.
    TrialResponse {
        /// As in the request.
        trial: u64,
    },
    /// A follower has passed a trial election, and asks the leader to make way. The leader may ignore that.
    LeadershipClaim {
        /// Whether it asks by its [election priority](crate::TypeConfig::election_priority), and not by
        /// invitation.
        is_by_priority: bool,
    },
    /// A new leader that lacks zones asks for the commit index of its predecessor.
    CommitQuery {
        /// The request id, echoed in the response.
        request_id: u64,
    },
    /// An earlier leader's response to a `CommitQuery`.
    CommitQueryResponse {
        /// As in the request.
        request_id: u64,
        /// The highest index that any earlier leader has committed.
        index: Index,
    },
    /// A follower's health, for its leader.
    Health(Box<HealthReport>),
    /// The leader tells a voter which entries a lagging member still needs, in case that voter leads next.
    NeededEntries {
        /// The member needs the entries after this one. `None` withdraws the previous message.
        after: Option<Index>,
    },
    /// A node whose store calls are long asks a peer for its `Speed`.
    SpeedRequest {
        /// Whether the peer must measure the fixed time of a call of `apply`.
        needs_fixed_time: bool,
    },
    /// The response to a `SpeedRequest`.
    Speed(Speed),
    /// Requests the identity of a node, which may belong to any cluster or none. On a host, it is the
    /// invitation that opens the node.
    IdentityRequest {
        /// The request id, echoed in the response. If its highest bit is set, the request invites no node.
        request_id: u64,
        /// The deployment of the sender's host, or [`DeploymentId::NONE`].
        deployment: DeploymentId,
        /// What the application tells the invited host about the group: at most 256 bytes.
        application_data: Vec<u8>,
    },
    /// The sender's identity, in response to an `IdentityRequest` or a misdirected message.
    IdentityResponse {
        /// As in the request. `None` in response to a misdirected message.
        request_id: Option<u64>,
        /// The identity.
        who: Box<NodeIdentity>,
        /// The deployment of the sender's host, or [`DeploymentId::NONE`].
        deployment: DeploymentId,
    },
    /// A member that does not campaign has lost its leader, and asks whether it was removed.
    RemovalQuery,
    /// Tells a node that a committed membership has removed it, in response to its `VoteRequest` or
    /// `RemovalQuery`.
    Removed {
        /// As in the vote request, and ignored once that campaign has ended. `None` in response to a query.
        campaign: Option<u64>,
        /// The entry of the membership.
        membership: LogId,
    },
    /// Follows a `Removed` if the receiver has never been a member: the entry that added it may have been
    /// discarded.
    AdditionDiscarded {
        /// The sender's last committed entry.
        last: LogId,
    },
    /// A message of the quiescence protocol.
    Quiesce(Quiesce),
    /// A message between hosts. It belongs to no group, and so has no recipient, route or term.
    Host(Box<HostMessage>),
    /// A message of a replica comparison.
    Compare(Box<Compare>),
    /// A host has deleted the node to which a `VoteRequest` or `RemovalQuery` was sent, and responds in its
    /// name.
    Deleted,
    /// A message of a later release, decoded from the byte form. A node ignores it.
    Unknown,
    /// The leader corrects the estimate of log time in a `HeartbeatResponse`.
    LogTime {
        /// As in `Heartbeat`.
        epoch: Term,
        /// The current log time.
        time: LogTime,
    },
    /// A follower asks for a committed entry with a recent timestamp, for a [read](crate::Raft::read_time).
    /// Has no response.
    TimestampRequest,
    /// The response to a leader or candidate whose cluster was restored or recovered. The receiver stops.
    Superseded {
        /// The sender's cluster.
        successor: ClusterId,
    },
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
        /// The request's `prev.index` plus its number of entries, or the last entry that the receiver has
        /// purged if that is higher.
        matched: Index,
    },
    /// The receiver has no entry `prev`.
    Conflict {
        /// The request's `prev.index`.
        rejected: Index,
        /// The receiver's last entry at or before `rejected` whose term is at most that of `prev`. No later
        /// entry can match.
        hint: LogId,
    },
    /// The append came from a deposed leader. The response carries the later term.
    StaleTerm,
}

impl<C: TypeConfig> Body<C> {
    /// The entries or commands that it carries.
    #[inline]
    pub(crate) fn entries(&self) -> Option<&Entries<C>> {
        let (Self::Append { entries, .. } | Self::WriteRequest { commands: entries, .. }) = self else {
            return None;
        };
        Some(entries)
    }
}

impl<C: TypeConfig> Message<C> {
    /// Creates a message without a recipient, which the [`Engine`](crate::engine::Engine) fills in.
    #[inline]
    pub fn new(term: Term, body: Body<C>) -> Self {
        Self { recipient: Recipient::default(), route: None, term, body }
    }

    /// Whether this response must return by the route of its request, not to the address in the membership.
    /// An identity request may come from another cluster that uses the same node id. And a log that does not
    /// name this node yet may have only outdated addresses.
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

    /// Whether it may be large. A transport should let other messages overtake it, and preserve order within
    /// each class.
    pub fn is_bulk(&self) -> bool {
        self.body.rules().is_bulk
    }

    /// The size of a message without its entries, for byte limits.
    pub(crate) const OVERHEAD_BYTES: u64 = 64;

    /// The message's size for byte limits.
    pub fn size_bytes(&self) -> u64 {
        let entries = self.body.entries().map_or(0, Entries::size_bytes);
        Self::OVERHEAD_BYTES + entries
    }
}
