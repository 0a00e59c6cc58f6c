//! The events that a driver passes to an engine.

use std::collections::BTreeMap;
use std::time::Instant;

use anyerror::AnyError;

use crate::config::ValidConfig;
use crate::engine::effects::{LogReadId, SnapshotId, WriteId};
use crate::entries::Entries;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message, SnapshotMeta};
use crate::types::{ClusterId, Commands, Index, LogId, LogTime, MembershipChange, TypeConfig};

/// Identifies a client request. The driver chooses it, and gets it back with the [`Reply`](super::Reply).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An event for [`Engine::step`](super::Engine::step). [The book](crate::guide::raft_rs) lists the
/// equivalents in raft-rs and etcd/raft.
#[derive(Debug)]
#[non_exhaustive]
pub enum Input<C: TypeConfig> {
    /// Fire the timers that are due. An early timeout is harmless.
    #[doc(alias = "tick")]
    Timeout,
    /// The wall-clock time, by which [log time](crate::guide::reads#log-time) counts downtime. Step with it
    /// first after a start. The engine must also see each step of the clock before the node stops, so repeat
    /// it before each timeout and each received heartbeat.
    ///
    /// Without this input, timestamps continue from the last entry of the log.
    TimeOfDay {
        /// The time.
        time: LogTime,
    },
    /// Have the leader commit an empty entry, so that a read sees a recent timestamp. It appends at most one
    /// in 200 ms, and none while entries are in flight.
    RequestTimestamp,
    /// Move the leader's log time forward, which ends leases early. Yields
    /// [`Appended`](super::Reply::Appended) for an empty entry with the new time, or
    /// [`NotLeader`](super::Reply::NotLeader).
    AdvanceLogTime {
        /// Identifies the reply.
        request: RequestId,
        /// The new time. An earlier one than the current changes nothing.
        to: LogTime,
    },
    /// A host heartbeat arrived from the leader's host. It replaces the leader's heartbeats while the node is
    /// [quiesced](super::Engine::is_resting); step with it before any other input then.
    #[doc(alias = "HostHeartbeat")]
    LeaderHostHeartbeat {
        /// When the latest one arrived.
        at: Instant,
    },
    /// A host on which this quiesced node [relies](super::Engine::relies_on) is unreachable or has restarted.
    /// Wakes a follower, and a leader that has no quorum without that host.
    HostSilent {
        /// The host.
        host: C::NodeId,
        /// When its last heartbeat arrived.
        heard_at: Instant,
    },
    /// Wake the node if it is quiesced: ahead of a request that may need the leader, or because a peer may no
    /// longer be quiesced.
    Wake,
    /// A message from a peer. It may be delayed, reordered or duplicated. Malformed and misaddressed messages
    /// are rejected.
    ///
    /// The engine panics if a message proves a safety violation, because continuing could lose data: two
    /// leaders in one term, a leader that contradicts a committed entry, or a snapshot that contradicts its
    /// leader's entries.
    Receive {
        /// Its sender.
        from: C::NodeId,
        /// The message.
        message: Message<C>,
    },

    /// Append commands consecutively. Reply: `Appended`, `NotLeader`, `Busy`, `Outdated` or
    /// `WriteUnanswered`.
    ///
    /// The concurrent writes of a follower are appended in the order in which they reach the leader. To keep
    /// an order on a network that reorders, put the commands into one write, or wait for its reply.
    #[doc(alias = "propose")]
    Write {
        /// The request id.
        request: RequestId,
        /// The commands, at least one.
        commands: Commands<C>,
    },
    /// A linearizable read. Reply: `ReadReady` or `ReadFailed`.
    #[doc(alias = "ReadIndex")]
    Read {
        /// The request id.
        request: RequestId,
    },
    /// A lease read: like `Read`, but a leader with a valid [lease](crate::Config::lease_clock_drift_ppm_max)
    /// replies immediately. The time of the step must be taken after the request arrived.
    ReadByLease {
        /// The request id.
        request: RequestId,
    },
    /// Bootstrap a cluster. This node is the first voter; the other `nodes` become voters once they have
    /// caught up. It waits for the end of the [start wait](super::Engine::set_start_wait). Reply:
    /// `Initialized` or `InitializeFailed`.
    #[doc(alias = "bootstrap")]
    Initialize {
        /// The request id.
        request: RequestId,
        /// The id of the new cluster. Draw it at random.
        cluster: ClusterId,
        /// The voters.
        nodes: BTreeMap<C::NodeId, C::Node>,
    },
    /// Change the membership. Reply: `MembershipChanged` or `ChangeMembershipFailed`. A change of members
    /// that already holds succeeds without a new entry, so it is safe to repeat. No other pending request may
    /// have the same id.
    ChangeMembership {
        /// The request id.
        request: RequestId,
        /// What to change.
        change: MembershipChange<C>,
        /// Reject the change unless this is the entry of the effective membership.
        expected: Option<LogId>,
    },
    /// Transfer leadership, to the most up-to-date voter if no target is named. Reply: `Transferred` or
    /// `TransferFailed`.
    TransferLeadership {
        /// The request id.
        request: RequestId,
        /// The next leader.
        target: Option<C::NodeId>,
    },
    /// Before a graceful shutdown, transfer leadership to the most up-to-date voter. Replies as
    /// `TransferLeadership`, but is never forwarded: on a follower it fails with `NotLeader`.
    #[doc(alias = "graceful shutdown")]
    HandOver {
        /// The request id.
        request: RequestId,
    },
    /// Act as if the election timeout had expired. With [`pre_vote`](crate::Tuning::pre_vote), voters in
    /// contact with a leader reject the attempt. Ignored on leaders and non-voters, and while a lease binds
    /// this node, which [`campaigns_refused`](crate::monitoring::Counters::campaigns_refused) counts.
    Campaign,
    /// Like `Campaign`, without a pre-vote. The higher term deposes a healthy leader.
    ForceCampaign,
    /// End the [start wait](super::Engine::set_start_wait) at this time, unless it ends earlier.
    EndStartWait {
        /// The time. That of the step ends the wait at once.
        at: Instant,
    },
    /// The network has rejected a peer's call under this cluster's name, such as one for another node id. A
    /// cluster may have a member at this address, so the node does not bootstrap for ten maximum election
    /// timeouts.
    CallRejected,
    /// The clock was paused or has jumped, so more time has passed than the steps show. Ends a leader's
    /// lease. Step with it before any other input of that time. Leases tolerate unreported pauses that total
    /// a sixteenth of [`election_timeout_ms`](crate::Config::election_timeout_ms) within twice that timeout.
    ClockJumped,
    /// Pause or resume automatic elections. Voting, explicit campaigns and leadership transfers are
    /// unaffected. A paused node still campaigns if other voters do, and none of them wins.
    PauseElections {
        /// Whether to pause.
        paused: bool,
    },
    /// Pause or resume periodic heartbeats. Reads still trigger their own rounds.
    PauseHeartbeats {
        /// Whether to pause.
        paused: bool,
    },
    /// Change timeouts and limits. Pending operations keep their deadlines. Derive the configuration from the
    /// current one with [`ValidConfig::change`]. The engine panics on a change that this method rejects,
    /// which could cause stale lease reads.
    Reconfigure {
        /// All values, not only those that change.
        config: Box<ValidConfig>,
    },
    /// Forget the leader, so that this node can vote immediately. Reply: `LeaderForgotten` or
    /// `ForgetLeaderFailed`.
    ForgetLeader {
        /// The request id.
        request: RequestId,
    },
    /// The network cannot reach this peer.
    Unreachable {
        /// The peer.
        peer: C::NodeId,
    },

    /// This write and all before it are durable.
    Persisted {
        /// The write.
        write: WriteId,
    },
    /// A write failed. The engine steps down, asks a successor to campaign if it was the leader, and then
    /// sends nothing more.
    StorageFailed,
    /// A [`LogRead`](super::LogRead) has completed.
    LogRead {
        /// The read id.
        read: LogReadId,
        /// A prefix of the requested range, possibly empty.
        entries: Entries<C>,
    },
    /// The state machine has applied everything up to this entry.
    Applied {
        /// The entry.
        last: LogId,
    },

    /// Build a snapshot now, unless nothing has been applied since the last one. Reply: `SnapshotBuilt` or
    /// `SnapshotFailed`.
    BuildSnapshot {
        /// The request id.
        request: RequestId,
    },
    /// The snapshot that [`SnapshotEffect::Build`](super::SnapshotEffect::Build) asked for has been built.
    SnapshotBuilt {
        /// The effect id.
        id: SnapshotId,
        /// What it covers: any applied entry, with the membership of that entry.
        meta: SnapshotMeta<C>,
    },
    /// Building a snapshot failed. The previous snapshot is intact.
    SnapshotBuildFailed {
        /// The effect id.
        id: SnapshotId,
        /// The cause.
        error: AnyError,
    },
    /// The snapshot for a [`SnapshotEffect::Send`](super::SnapshotEffect::Send) is corrupt or missing. Ends
    /// the transfer.
    SnapshotUnreadable {
        /// The effect id.
        id: SnapshotId,
        /// The last entry of the unreadable snapshot, if known.
        last: Option<LogId>,
    },
    /// A transfer that [`SnapshotEffect::Send`](super::SnapshotEffect::Send) asked for has ended.
    SnapshotSent {
        /// The effect id.
        id: SnapshotId,
        /// The peer's response; `None` if it was lost or timed out.
        response: Option<InstallSnapshotResponse>,
    },
    /// Purge the log up to this entry, even if lagging peers still need it. Reply: `LogPurged` once durable,
    /// or `PurgeFailed`.
    #[doc(alias = "compaction")]
    PurgeLog {
        /// The request id.
        request: RequestId,
        /// The last entry to be purged.
        upto: Index,
    },
    /// A leader has started to send a snapshot. Reply: `InstallFinished`.
    InstallSnapshot {
        /// The request id.
        request: RequestId,
        /// What it covers, and who sends it.
        snapshot: InstallSnapshot<C>,
    },
    /// An installation that [`SnapshotEffect::Install`](super::SnapshotEffect::Install) asked for has ended.
    SnapshotInstalled {
        /// The effect id.
        id: SnapshotId,
        /// Whether the state machine has the state of the snapshot now. If not, its state is as before.
        installed: bool,
    },

    /// Stop probing the [absent peers](super::Engine::absent_peers) on this host. The driver must step with
    /// `HostUp` when the host returns. The node forgets this input when it wakes.
    HostDown {
        /// The host.
        host: C::NodeId,
    },
    /// A host has returned. Wakes a leader that has absent peers there.
    HostUp {
        /// The host.
        host: C::NodeId,
    },
    /// The disk is so full that the application rejects writes, or no longer is. See
    /// [`Raft::set_disk_full`](crate::Raft::set_disk_full).
    DiskFull {
        /// Whether it is full.
        is_full: bool,
    },
    /// Clients cannot reach this node at its address in the membership, or can again. See `Raft::set_moved`.
    #[doc(hidden)]
    Moved { has_moved: bool },
    /// A transfer that [`SnapshotEffect::Send`](super::SnapshotEffect::Send) asked for waits for a busy or
    /// hung state machine to open the snapshot, or no longer does. A leader that needs the transfer for a
    /// quorum does not count that wait as progress.
    SnapshotDelayed {
        /// The effect id.
        id: SnapshotId,
        /// Whether it waits.
        is_delayed: bool,
    },
}
