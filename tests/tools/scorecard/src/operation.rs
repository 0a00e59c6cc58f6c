//! The operations, and what each presupposes of its surroundings.

pub(crate) mod hosts;

use clap::ValueEnum;

use crate::surroundings::{KIB, Load, MINUTE, SECOND, Sickness, Surroundings};

/// How long a restarted node is down.
pub(crate) const DOWNTIME: u64 = SECOND;
/// How long a follower is partitioned.
pub(crate) const PARTITION: u64 = 20 * SECOND;
/// How long a follower is down for maintenance.
pub(crate) const MAINTENANCE: u64 = 20 * MINUTE;
/// How often a follower restarts in [`Operation::RestartOften`], for how long it is down, and for how long it
/// then runs.
pub(crate) const RESTARTS: u64 = 8;
pub(crate) const LONG_DOWNTIME: u64 = 1500;
pub(crate) const UPTIME: u64 = 3 * SECOND;
/// After what time autopilot takes a voter for dead, and a learner for stable. The former is short, to save
/// CPU time.
pub(crate) const DEAD_TIME: u64 = 5 * SECOND;
pub(crate) const STABLE_TIME: u64 = 10 * SECOND;
/// How long, and how many of the calls fail in [`Operation::FailingCalls`].
pub(crate) const FAILING_CALLS: u64 = 40 * SECOND;
pub(crate) const FAILING_CALLS_PERCENT: u64 = 5;

/// What happens in a cell. Node 1 leads before, unless it is the one that returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Operation {
    Nothing,
    RestartFollower,
    RestartLeader,
    RollingRestart,
    CrashLeader,
    AddVoter,
    ReplaceFollower,
    ReplaceLeader,
    NewMachines,
    Transfer,
    Partition,
    Backup,
    /// A follower of two groups restarts several times.
    RestartOften,
    /// A standby joins, and a follower dies. It ends when autopilot has replaced that follower.
    AutopilotReplaces,
    /// Two standbys join. It ends when autopilot has promoted both.
    AutopilotGrows,
    /// A follower is down for [`MAINTENANCE`].
    Maintenance,
    /// A follower returns after it has missed so many small commands that the others have compacted their
    /// logs.
    MissEntries,
    /// A follower returns after it has missed a few large commands.
    MissBytes,
    /// The same over 100 Mbit/s, and the operator at once tries to transfer leadership to it.
    TransferToLagging,
    /// Some calls fail for a while. It ends when the throughput is back.
    FailingCalls,
    /// The leader falls sick. It ends when a healthy voter leads, if there is one.
    FallSick,
    /// The same, in an idle group that started on very slow disks a minute ago. The leader also loses one
    /// link, so that commits need its disk.
    FallSickAfterSlowStart,
    /// The leader crashes, and only a paused voter can win. It ends when another voter leads.
    StandIn,
    /// The preferred voter returns. It ends when that voter leads, unless it is sick.
    PreferredReturns,
    /// The same, in a group that is idle at first.
    PreferredReturnsIdle,
    /// It returns, but reaches only the leader, out of five voters.
    PreferredReachesLeader,
    /// It returns, and crashes two seconds after each start.
    PreferredCrashesEarly,
    /// It returns, and crashes six seconds after each start.
    PreferredCrashesLate,
    /// The voters of the two highest of three ranks return together.
    RanksReturn,
    /// The preferred voter returns, and the operator at once transfers leadership to a third voter. It ends
    /// when the preferred one leads.
    TransferDuringProbation,
    /// A neighbour's writes fill the link. This and the following are the operations for hosts.
    HotGroup,
    /// Host 1 was cut off from its neighbours' other hosts. It ends when their replicas have caught up.
    HostReturns,
    /// Host 1 hands the leaderships of its idle groups over. If a host is sick, one group has revealed that.
    HandOver,
    /// The database of all states of host 1 hangs. A neighbour reveals that, while the other groups are idle.
    DatabaseHangs,
    /// Host 2 is down, and the address that only a neighbour has for host 3 goes silent.
    WrongAddress,
    /// The neighbours get writes one after the other, in all twice as much as the disk holds.
    FillDisk,
    /// Host 3 returns, and needs a snapshot in each group. Then host 2 crashes, which the neighbours do not
    /// use. It ends when the other groups have their quorum back.
    NeededSnapshot,
    /// Host 2 has been down for a while. Host 1 is drained without successors, which no group may allow.
    Drain,
    /// Host 2 crashes, and the leaders are at once asked to remove host 3, which none may do.
    RemoveAfterCrash,
    /// The neighbours, whose states have gigabytes, are all due for a snapshot. It ends when they have one.
    LongBuilds,
    /// A host returns, and needs a snapshot of gigabytes in each neighbour. It ends when it has installed
    /// them.
    LongInstalls,
    /// The neighbours get writes one after the other, while one of their five hosts is down and another has a
    /// slow disk.
    SlowHost,
    /// Two hosts return over thin links, and need the neighbours' snapshots. Host 3 follows, and it ends when
    /// that has its own.
    SlowReceivers,
    /// Host 1 hands its leaderships over, while the database of host 3 works off the neighbours' backlog.
    HandOverToBusy,
}

/// Commands that a follower misses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Missed {
    pub commands: u64,
    pub command_bytes: u64,
}

impl Operation {
    /// The surroundings to which a cell adds its causes.
    pub(crate) fn surroundings(self) -> Surroundings {
        let mut it = Surroundings::default();
        let watched = Surroundings { load: Load::Paced { period: 100 }, watch: 100 * SECOND, ..it };
        let preferred = Surroundings { priorities: &[1], ..watched };
        match self {
            Self::Nothing
            | Self::RestartFollower
            | Self::RestartLeader
            | Self::RollingRestart
            | Self::CrashLeader
            | Self::AddVoter
            | Self::ReplaceFollower
            | Self::ReplaceLeader
            | Self::NewMachines
            | Self::Transfer
            | Self::Partition
            | Self::Backup
            | Self::AutopilotReplaces
            | Self::AutopilotGrows
            | Self::MissBytes
            | Self::FailingCalls => {}
            // A host keeps fewer entries in memory, so its leaders read the log.
            Self::RestartOften => (it.groups, it.history) = (2, 200),
            // A snapshot must not be the cheaper way.
            Self::MissEntries => (it.costs.build, it.costs.stream) = (10 * SECOND, 5 * SECOND),
            Self::Maintenance => it.load = Load::Paced { period: SECOND },
            Self::TransferToLagging => it.costs.uplink_bytes_per_ms = 12_500,
            Self::FallSick => it = watched,
            Self::FallSickAfterSlowStart => it = Surroundings { warm_up: 0, ..watched },
            Self::StandIn => {
                (it.paused, it.watch) = (Some(2), MINUTE);
                it.sickness = Some((Sickness::SlowDisk, &[3]));
            }
            Self::PreferredReturns
            | Self::TransferDuringProbation
            | Self::PreferredCrashesEarly
            | Self::PreferredCrashesLate => it = preferred,
            Self::PreferredReturnsIdle => it = Surroundings { warm_up: 0, ..preferred },
            Self::PreferredReachesLeader => it = Surroundings { voters: 5, watch: 45 * SECOND, ..preferred },
            Self::RanksReturn => {
                it = Surroundings { voters: 5, priorities: &[2, 1], watch: 45 * SECOND, ..preferred };
            }
            Self::HotGroup
            | Self::HostReturns
            | Self::HandOver
            | Self::DatabaseHangs
            | Self::WrongAddress
            | Self::FillDisk
            | Self::NeededSnapshot
            | Self::Drain
            | Self::RemoveAfterCrash
            | Self::LongBuilds
            | Self::LongInstalls
            | Self::SlowHost
            | Self::SlowReceivers
            | Self::HandOverToBusy => it = hosts::surroundings(self),
        }
        it
    }

    /// Whether it measures what groups suffer from the others on their hosts.
    pub(crate) fn is_for_hosts(self) -> bool {
        Self::HotGroup as usize <= self as usize
    }

    /// What node 3 has missed when the operation begins.
    pub(crate) fn missed(self) -> Option<Missed> {
        let entries = (self == Self::MissEntries).then_some(Missed { commands: 120_000, command_bytes: 100 });
        let has_bytes = matches!(self, Self::MissBytes | Self::TransferToLagging);
        entries.or(has_bytes.then_some(Missed { commands: 810, command_bytes: 64 * KIB }))
    }
}
