//! `RaftMetrics`: the observable state of a node.

mod counters;
mod histogram;
mod histograms;
mod queues;
mod recorder;
#[cfg(feature = "serde")]
mod summary;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::error::{Fatal, LeaderHint};
use crate::types::{ClusterId, Index, LogId, MembershipAt, Recipient, StoreId, Term, TypeConfig};

pub use counters::{Counters, MessageCounters};
pub use histogram::Histogram;
pub use histograms::{ApplyTimes, DiskTimes, Histograms, ReadTimes, WriteTimes};
pub use queues::QueueMetrics;
pub(crate) use recorder::{Recorder, record};

/// A node's Raft role. For learners, see [`Standing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum RoleName {
    /// Accepts entries from a leader, and votes.
    Follower,
    /// Runs a pre-vote, to learn whether it could win an election.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Accepts writes and replicates them.
    Leader,
}

impl fmt::Display for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// A node's membership status, as it knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "MemberStatus")]
pub enum Standing {
    /// A voter in the effective membership, or one whose removal is not known to be committed.
    Voter,
    /// A learner in the effective membership, or one whose removal is not known to be committed.
    Learner,
    /// Its removal is committed, according to its log or a peer. It may be stopped, and its stores deleted.
    Removed,
    /// No membership that it knows has included its store, or a leader change has discarded its addition. It
    /// may be a new member that is still catching up.
    Outsider,
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Removed => "removed",
            Self::Outsider => "outsider",
        })
    }
}

/// A peer's replication state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ProgressName {
    /// One append at a time, to find the index at which the logs match.
    Probe,
    /// Pipelined appends.
    Replicate,
    /// It needs a snapshot.
    Snapshot,
}

impl fmt::Display for ProgressName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
        })
    }
}

/// The leader's view of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerMetrics {
    /// Its replication state.
    pub progress: ProgressName,
    /// The match index: its durable log equals the leader's up to here.
    pub matched: Index,
    /// The next entry to be sent.
    pub next: Index,
    /// Entries that it is not known to have.
    pub lag_entries: u64,
    /// The size of those entries. `None` if some of them are no longer in memory.
    pub lag_bytes: Option<u64>,
    /// Unacknowledged appends; limit `inflight_appends_max`.
    pub inflight_appends: u64,
    /// Bytes of the entries in them; limit `inflight_bytes_max`.
    pub inflight_bytes: u64,
    /// Milliseconds since the leader sent the latest message that this peer acknowledged. `None` before its
    /// first response.
    pub contact_ms: Option<u64>,
    /// Whether that was within the maximum election timeout. A quiesced peer is active while its host's
    /// heartbeats vouch for it.
    pub active: bool,
    /// Whether the network reported it unreachable and it has not responded since.
    pub unreachable: bool,
    /// Whether it has lost data and **needs replacing**: it was wiped or started from an old copy. The leader
    /// ignores it, because it may also have forgotten a vote. Replace it with an empty node under a new id,
    /// or [remove it and add it again](crate::guide::membership#reusing-a-node-id).
    #[doc(alias = "data_lost")]
    pub replaced: bool,
    /// Set if a node of another cluster responds at its address. The leader ignores it. Correct the address.
    pub other_cluster: Option<ClusterId>,
}

/// A sender whose messages were rejected as misdirected or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub struct RejectedSender<C: TypeConfig> {
    /// The id that it claims.
    pub id: C::NodeId,
    /// The recipient that it addressed.
    pub recipient: Recipient,
    /// Whether it sent an impossible term or index, which could have deposed the leader permanently. It is
    /// faulty or an impostor: stop it.
    pub is_impossible: bool,
}

/// A point-in-time view of a node, from [`Raft::metrics`](crate::Raft::metrics).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub struct RaftMetrics<C: TypeConfig> {
    /// This node.
    pub id: C::NodeId,
    /// Its store id, which changes if the disk is wiped.
    pub store: StoreId,
    /// The latest rejected sender in the past minute. [`Counters::messages_refused`] counts the messages.
    pub stranger: Option<RejectedSender<C>>,
    /// Its role.
    pub role: RoleName,
    /// Whether it is quiesced, on a [`Host`](crate::Host). Its contact times are then meaningless.
    #[doc(alias = "is_quiesced")]
    pub is_resting: bool,
    /// Its term.
    pub term: Term,
    /// Its vote in `term`.
    pub voted_for: Option<C::NodeId>,
    /// The leader of `term`, if known.
    pub leader: Option<C::NodeId>,
    /// The last entry of its log.
    pub last: LogId,
    /// Entries up to here are durable.
    pub stable: Index,
    /// Entries up to here are known to be committed.
    pub committed: Index,
    /// Entries up to here have been applied.
    pub applied: LogId,
    /// The entry that the latest snapshot ends with; [`LogId::ZERO`] when there is none. For a state that is
    /// [stored once](crate::guide::sizing#a-state-that-is-stored-once), a flush counts as a snapshot without
    /// a size.
    pub snapshot: LogId,
    /// Its size. Unknown after a restart, until the next snapshot.
    pub snapshot_bytes: Option<u64>,
    /// Its age when these metrics were published, counted at most from the node's start. `None` without a
    /// snapshot.
    pub snapshot_age_ms: Option<u64>,
    /// Whether a snapshot is being built.
    pub is_building_snapshot: bool,
    /// Whether the snapshot of a leader is being installed.
    pub is_installing_snapshot: bool,
    /// The entry up to which the log has been purged.
    pub purged: LogId,
    /// The approximate log size. That of entries from before the node's start is estimated from samples.
    pub log_bytes: u64,
    /// The part of `log_bytes` after the latest snapshot.
    pub log_bytes_since_snapshot: u64,
    /// The effective membership, committed or not.
    pub membership: MembershipAt<C>,
    /// This node's membership status.
    pub standing: Standing,
    /// The target of this leader's transfer. Writes wait meanwhile.
    pub transfer_to: Option<C::NodeId>,
    /// The leader's view of the other members; empty on other nodes. The metrics of a bare
    /// [`Engine`](crate::engine::Engine) also list the removed nodes that it is still notifying.
    pub peers: BTreeMap<C::NodeId, PeerMetrics>,
    /// On a leader, milliseconds since its last contact with a quorum, or since its election; 0 for a sole
    /// voter. More than an election timeout means that writes cannot commit.
    pub quorum_contact_ms: Option<u64>,
    /// On a follower that has heard from its leader, milliseconds since it last did.
    pub leader_contact_ms: Option<u64>,
    /// On a leader with a lease, its remaining milliseconds; at most
    /// [`election_timeout_ms`](crate::Config::election_timeout_ms).
    pub lease_ms: Option<u64>,
    /// Whether this node starts no elections on its own, see
    /// [`Raft::pause_elections`](crate::Raft::pause_elections).
    pub elections_paused: bool,
    /// Whether this node sends no periodic heartbeats, see
    /// [`Raft::pause_heartbeats`](crate::Raft::pause_heartbeats).
    pub heartbeats_paused: bool,
    /// Whether a log write has been in flight for longer than
    /// [`write_stall_timeout_ms`](crate::Tuning::write_stall_timeout_ms). The node neither leads nor
    /// campaigns until it completes.
    pub disk_stalled: bool,
    /// Bytes of entries in memory: up to `tail_bytes_max` of durable ones, and all that are not yet durable.
    pub tail_bytes: u64,
    /// Queue sizes.
    pub queues: QueueMetrics,
    /// Event counts since the start.
    pub counters: Counters,
    /// Latencies since the start. [`Raft`](crate::Raft) measures them, so they are empty for a bare engine.
    pub histograms: Arc<Histograms>,
    /// Why the node has stopped, if it has. It is not serialized.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub fatal: Option<Fatal>,
}

impl<C: TypeConfig> RaftMetrics<C> {
    pub(crate) fn is_initialized(&self) -> bool {
        self.last != LogId::ZERO || !self.membership.membership.is_empty() || self.leader.is_some()
    }

    pub(crate) fn leader_hint(&self) -> Option<LeaderHint<C>> {
        self.leader.map(|id| LeaderHint { id, node: self.membership.membership.node(id).cloned() })
    }

    /// Whether this node is a voter in the effective membership.
    pub fn is_voter(&self) -> bool {
        // An outsider may be replaying a membership in which a former member had its id.
        self.standing != Standing::Outsider && self.membership.membership.is_voter(self.id)
    }

    /// Whether this node knows that the removal of node `id`, which may be itself, is committed. Only then
    /// may the stores of `id` be [deleted](crate::guide::membership#removing-a-node). `false` proves nothing:
    /// this node may lag, or have [forgotten](crate::guide::membership#former-members) an old removal. On a
    /// node that lags, `true` may concern the former member of an id that has
    /// [returned](crate::guide::membership#reusing-a-node-id).
    pub fn is_removed(&self, id: C::NodeId) -> bool {
        if id == self.id {
            return self.standing == Standing::Removed;
        }
        let MembershipAt { log_id, membership } = &self.membership;
        // A node that is catching up may see a membership from before a disaster recovery, which frees all
        // ids.
        let is_committed = self.standing != Standing::Outsider && log_id.index <= self.committed;
        is_committed && membership.store(id).is_some() && !membership.is_member(id)
    }
}
