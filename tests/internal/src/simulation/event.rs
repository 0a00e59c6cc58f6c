//! The events of a run.

use std::collections::BTreeSet;
use std::fmt;

use openconsensus::MembershipChange;

use super::layout::Zones;
use super::messages::MessageRef;
use crate::engines::{Test, nodes};

/// One event of a run, with its time.
///
/// An event never refers to an earlier event, and does nothing if its target does not exist. A list of events
/// can therefore be replayed with any of them removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// Simulated microseconds since the start of the run.
    pub(super) at_us: u64,
    pub(super) kind: EventKind,
    /// Whether the node's effects are left for later, so that further inputs are batched with this one.
    pub(super) defers_effects: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventKind {
    /// A timer of `node` fires, possibly spuriously.
    Timeout { node: u64 },
    /// A message arrives. With `keep`, a duplicate stays in flight.
    Deliver { message: MessageRef, keep: bool },
    /// A message is lost.
    Lose { message: MessageRef },
    /// The oldest `count` writes become durable. The engine is notified of the last one only.
    FinishWrites { node: u64, count: usize },
    /// A write fails and the node goes down. `writes` pending writes reach the disk, and `parts` parts of the
    /// next one.
    FailDisk { node: u64, writes: usize, parts: usize },
    /// The state machine runs its next job, and applies at most `entries` entries.
    Work { node: u64, entries: u64 },
    /// A snapshot build completes or fails.
    FinishBuilding { node: u64, succeeds: bool },
    /// The node's stored snapshot becomes corrupt, or readable again.
    CorruptSnapshot { node: u64, is_corrupt: bool },
    /// A snapshot installation completes or fails.
    FinishInstalling { node: u64, succeeds: bool },
    /// A catch-up read from the log completes.
    FinishReading { node: u64 },
    /// The node starts to send its current snapshot.
    SendSnapshot { node: u64 },
    /// The node executes the effects of its batched inputs.
    TakeEffects { node: u64 },
    /// The node crashes. `writes` pending writes reach the disk, and `parts` parts of the next one. With
    /// `loses_state`, the state machine falls back to its snapshot.
    Crash { node: u64, writes: usize, parts: usize, loses_state: bool },
    /// The node restarts from its disk.
    Restart { node: u64 },
    /// The node crashes, and will restart with an empty disk.
    Wipe { node: u64 },
    /// The node crashes, and will restart with a copy of another node's store.
    CopyStore { node: u64, from: u64 },
    /// The link drops all messages, in this direction.
    Cut { from: u64, to: u64 },
    /// The link drops appends, but delivers all other messages.
    CutAppends { from: u64, to: u64 },
    /// The link works again.
    Heal { from: u64, to: u64 },
    /// All links work again.
    HealAll,
    /// The node's clock changes its rate (1,000,000 is exact) and jumps forward.
    SetClock { node: u64, rate_ppm: u64, jump_us: u64 },
    /// The node's wall clock is set to the simulated time plus an offset.
    SetWallClock { node: u64, offset_ms: i64 },
    /// The node's disk fills up, or has free space again. Its application rejects writes while it is full.
    FillDisk { node: u64, is_full: bool },
    /// The node's machine is suspended, including its clock.
    Suspend { node: u64, for_us: u64 },
    /// An operator bootstraps the cluster on this node.
    Initialize { node: u64, voters: Ids },
    /// A client writes a batch of `count` commands.
    Write { node: u64, count: u64 },
    /// A client reads, by lease or by ReadIndex.
    Read { node: u64, by_lease: bool },
    /// An operator requests a membership change.
    Change { node: u64, change: Change, ids: Ids },
    /// An operator requests a leadership transfer.
    Transfer { node: u64, target: Option<u64> },
    /// An operator requests a snapshot.
    BuildSnapshot { node: u64 },
    /// An operator requests a log purge.
    PurgeLog { node: u64, upto: u64 },
    /// An operator forces a campaign.
    Campaign { node: u64 },
    /// An operator pauses or resumes the node's elections.
    PauseElections { node: u64, paused: bool },
    /// An operator pauses or resumes the node's heartbeats.
    PauseHeartbeats { node: u64, paused: bool },
    /// An operator makes the node forget its leader.
    ForgetLeader { node: u64 },
    /// The network reports a peer as unreachable.
    Unreachable { node: u64, peer: u64 },
}

/// A set of node ids below 32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ids(u32);

impl Ids {
    pub(super) fn iter(self) -> impl Iterator<Item = u64> {
        (0..32).filter(move |id| self.contains(*id))
    }

    pub(super) fn contains(self, id: u64) -> bool {
        self.0 >> id & 1 == 1
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl FromIterator<u64> for Ids {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        Self(ids.into_iter().fold(0, |set, id| set | 1 << id))
    }
}

/// The kind of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Add learners.
    Add,
    /// Promote learners to voters.
    Promote,
    /// Demote voters to learners.
    Demote,
    /// Remove members.
    Remove,
    /// Make exactly these members the voters.
    SetVoters,
    /// Update the addresses of members.
    Update,
    /// Replace the membership: these nodes are the voters, and the rest of nodes 1 to 3 are learners.
    Set,
    /// Assign the members to these zones.
    SetZones(Zones),
    /// Require this many zones, whatever the ids.
    SetCommitZones(u32),
}

impl Change {
    pub(super) fn of(self, ids: Ids) -> MembershipChange<Test> {
        let set: BTreeSet<u64> = ids.iter().collect();
        match self {
            Self::Add => MembershipChange::AddLearners(nodes(ids.iter())),
            Self::Promote => MembershipChange::Promote(set),
            Self::Demote => MembershipChange::Demote(set),
            Self::Remove => MembershipChange::Remove(set),
            Self::SetVoters => MembershipChange::SetVoters(set),
            Self::Update => MembershipChange::UpdateNodes(nodes(ids.iter())),
            Self::Set => MembershipChange::Set { voters: set, nodes: nodes(ids.iter().chain(1..=3)) },
            Self::SetZones(zones) => MembershipChange::SetZones(zones.names(ids.iter())),
            Self::SetCommitZones(zones) => MembershipChange::SetCommitZones(zones),
        }
    }
}

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.iter().map(|id| id.to_string()).collect();
        write!(f, "{{{}}}", ids.join(","))
    }
}

impl EventKind {
    /// The node on which the event happens, if any.
    pub(super) fn node(&self) -> Option<u64> {
        match *self {
            Self::Timeout { node }
            | Self::FinishWrites { node, .. }
            | Self::FailDisk { node, .. }
            | Self::Work { node, .. }
            | Self::FinishBuilding { node, .. }
            | Self::CorruptSnapshot { node, .. }
            | Self::FinishInstalling { node, .. }
            | Self::FinishReading { node }
            | Self::SendSnapshot { node }
            | Self::TakeEffects { node }
            | Self::Crash { node, .. }
            | Self::Restart { node }
            | Self::Wipe { node }
            | Self::CopyStore { node, .. }
            | Self::SetClock { node, .. }
            | Self::SetWallClock { node, .. }
            | Self::Suspend { node, .. }
            | Self::FillDisk { node, .. }
            | Self::Initialize { node, .. }
            | Self::Write { node, .. }
            | Self::Read { node, .. }
            | Self::Change { node, .. }
            | Self::Transfer { node, .. }
            | Self::BuildSnapshot { node }
            | Self::PurgeLog { node, .. }
            | Self::Campaign { node }
            | Self::PauseElections { node, .. }
            | Self::PauseHeartbeats { node, .. }
            | Self::ForgetLeader { node }
            | Self::Unreachable { node, .. } => Some(node),
            Self::Deliver { message, .. } => Some(message.to),
            Self::Lose { .. }
            | Self::Cut { .. }
            | Self::CutAppends { .. }
            | Self::Heal { .. }
            | Self::HealAll => None,
        }
    }
}

impl EventKind {
    /// Whether the event involves `node`, also as one end of a link.
    pub(super) fn concerns(&self, node: u64) -> bool {
        match *self {
            Self::Deliver { message, .. } | Self::Lose { message } => {
                message.from == node || message.to == node
            }
            Self::Cut { from, to } | Self::CutAppends { from, to } | Self::Heal { from, to } => {
                from == node || to == node
            }
            kind => kind.node() == Some(node),
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout { node } => write!(f, "n{node}: a timer runs out"),
            Self::Deliver { message, keep: false } => write!(f, "deliver {message}"),
            Self::Deliver { message, keep: true } => write!(f, "deliver {message}, and keep a copy"),
            Self::Lose { message } => write!(f, "lose {message}"),
            Self::FinishWrites { node, count } => write!(f, "n{node}: up to {count} writes are durable"),
            Self::FailDisk { node, writes, parts } => {
                write!(f, "n{node}: the disk fails; {writes} writes and {parts} parts of the next are on it")
            }
            Self::Work { node, entries } => {
                write!(f, "n{node}: the state machine works (up to {entries} entries)")
            }
            Self::FinishBuilding { node, succeeds: true } => write!(f, "n{node}: a snapshot is built"),
            Self::FinishBuilding { node, succeeds: false } => {
                write!(f, "n{node}: a snapshot cannot be built")
            }
            Self::CorruptSnapshot { node, is_corrupt } => {
                write!(f, "n{node}: the snapshot on its disk is damaged: {is_corrupt}")
            }
            Self::FinishInstalling { node, succeeds: true } => write!(f, "n{node}: a snapshot is installed"),
            Self::FinishInstalling { node, succeeds: false } => {
                write!(f, "n{node}: the stream of a snapshot breaks off")
            }
            Self::FinishReading { node } => write!(f, "n{node}: old entries are read"),
            Self::SendSnapshot { node } => write!(f, "n{node}: the current snapshot begins to leave"),
            Self::TakeEffects { node } => write!(f, "n{node}: effects are taken"),
            Self::Crash { node, writes, parts, loses_state } => {
                let state = if *loses_state { ", the state machine forgets" } else { "" };
                write!(f, "n{node}: crash; {writes} writes and {parts} parts of the next are on disk{state}")
            }
            Self::Restart { node } => write!(f, "n{node}: restart"),
            Self::Wipe { node } => write!(f, "n{node}: crash; the disk is replaced by an empty one"),
            Self::CopyStore { node, from } => {
                write!(f, "n{node}: crash; it gets a copy of the folder of n{from}")
            }
            Self::Cut { from, to } => write!(f, "cut n{from} -> n{to}"),
            Self::CutAppends { from, to } => write!(f, "cut appends n{from} -> n{to}"),
            Self::Heal { from, to } => write!(f, "mend n{from} -> n{to}"),
            Self::HealAll => f.write_str("mend all links"),
            Self::SetClock { node, rate_ppm, jump_us } => {
                write!(f, "n{node}: the clock goes at {rate_ppm} ppm and jumps by {jump_us} us")
            }
            Self::SetWallClock { node, offset_ms } => {
                write!(f, "n{node}: the wall clock is set to {offset_ms:+} ms")
            }
            Self::FillDisk { node, is_full } => write!(f, "n{node}: the disk is full: {is_full}"),
            Self::Suspend { node, for_us } => write!(f, "n{node}: the machine is suspended for {for_us} us"),
            Self::Initialize { node, voters } => write!(f, "n{node}: initialize with {voters}"),
            Self::Write { node, count } => write!(f, "n{node}: a client writes {count} commands"),
            Self::Read { node, by_lease: false } => write!(f, "n{node}: a client reads"),
            Self::Read { node, by_lease: true } => write!(f, "n{node}: a client reads by lease"),
            Self::Change { node, change, ids } => {
                write!(f, "n{node}: change the membership: {change:?} {ids}")
            }
            Self::Transfer { node, target: Some(target) } => write!(f, "n{node}: transfer to n{target}"),
            Self::Transfer { node, target: None } => write!(f, "n{node}: transfer to anybody"),
            Self::BuildSnapshot { node } => write!(f, "n{node}: build a snapshot"),
            Self::PurgeLog { node, upto } => write!(f, "n{node}: purge the log to {upto}"),
            Self::Campaign { node } => write!(f, "n{node}: campaign"),
            Self::PauseElections { node, paused } => write!(f, "n{node}: elections paused: {paused}"),
            Self::PauseHeartbeats { node, paused } => write!(f, "n{node}: heartbeats paused: {paused}"),
            Self::ForgetLeader { node } => write!(f, "n{node}: forget the leader"),
            Self::Unreachable { node, peer } => write!(f, "n{node}: n{peer} is said to be unreachable"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let defers_effects = if self.defers_effects { " (more inputs follow)" } else { "" };
        write!(f, "{:>9.3} ms  {}{defers_effects}", self.at_us as f64 / 1000.0, self.kind)
    }
}
