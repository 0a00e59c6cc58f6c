//! The first judge: the most that a cell should cost, from its surroundings and the manual's guarantees
//! alone.

mod hosts;

use crate::cell::Cell;
use crate::figures::{Figure, Figures};
use crate::operation::{
    DEAD_TIME, DOWNTIME, LONG_DOWNTIME, MAINTENANCE, Operation, PARTITION, RESTARTS, STABLE_TIME,
};
use crate::surroundings::{
    BACKUP_PERIOD, CLIENTS, COSTLY_PERIOD, Load, MIGRATION, PATIENCE, SECOND, SLOW_CALL, Sickness,
    Surroundings,
};

/// The default minimum and maximum election timeouts. A planned operation waits for no timer, so it gets the
/// minimum.
const ELECTION: u64 = 150;
const ELECTION_MAX: u64 = 300;
/// The default stall timeout, and the time within which the manual guarantees commits after a stall.
const STALL: u64 = 5 * SECOND;
const STALL_RECOVERY: u64 = STALL + 10 * ELECTION_MAX;
/// The default time after which a build counts as stalled.
const SNAPSHOT_STALL: u64 = 300 * SECOND;
/// The manual's time to notice a slow leader under a light load, and to wait for the slowness to pass.
const SLOWNESS_RECOVERY: u64 = 10 * STALL + STALL_RECOVERY;
/// No node can tell whether a voter has stopped crashing, so that voter may get one try in this time.
const RETRY: u64 = 30 * SECOND;
/// The pause of autopilot after the leader has rejected a change.
const RETRY_CHANGE: u64 = 2 * SECOND;
/// The round trips and fsyncs of a transfer: drain, catch up, notify, vote, commit the first entry, and
/// write.
const FEW: u64 = 6;
/// The share of the capacity that a saturating or excessive load must get.
const THROUGHPUT_PERCENT: u64 = 70;
/// The time in which the throughput must be back after calls have failed.
const THROUGHPUT_RECOVERY: u64 = 2 * SECOND;
/// What each step of an operation may take besides its work: to reconnect, probe and commit.
const STEP: u64 = SECOND;
/// With default settings: the entries that trigger a compaction, their jitter, and those that it keeps.
const LOG_ENTRIES: u64 = 100_000 + 10_000 + 10_000;

/// What an operation cannot avoid, in each group.
#[derive(Clone, Copy, Default)]
struct Needs {
    joins: u64,
    restarts: u64,
    /// How long nodes are away in all, while the clients write.
    absence: u64,
    leader_changes: u64,
    /// The leaders that stop, or are deposed, with writes in flight.
    leader_losses: u64,
    /// The time to notice that the leader is lost, and to elect another.
    outage: u64,
    /// The time to decide that leadership should move.
    decision: u64,
}

/// The worst acceptable value of each figure.
pub(crate) fn ideal(cell: &Cell) -> Figures {
    let it = cell.surroundings();
    if cell.operation.is_for_hosts() {
        return hosts::ideal(cell.operation, &it);
    }
    let needs = needs(cell.operation, &it);
    let has_errors = 0 < it.costs.failing_calls_percent + it.costs.lost_responses_percent
        || cell.operation == Operation::FailingCalls;
    // A failed call is noticed and repeated within an election timeout, and so is its repetition.
    let retries = if has_errors || it.costs.call_bytes_max.is_some() { 2 * ELECTION } else { 0 };
    let write = write_time(&it) + sick_call(cell.operation, &it);
    let queue = match it.load {
        Load::Paced { .. } => 0,
        Load::Saturating => CLIENTS * SECOND / throughput(&it),
        // The manual admits a second or two of work, and a short queue.
        Load::Excessive => PATIENCE / 10,
    };
    // `current_snapshot` borrows the state machine, so `apply` waits for it. Only for a peer would a
    // successor make the same call.
    let open = if cell.operation == Operation::Backup { 0 } else { it.costs.open };
    // A write may meet the pauses of an old and a new leader.
    let blocked = open
        + it.costs.pauses.map_or(0, |pauses| pauses.length * (1 + needs.leader_changes))
        + match it.sickness {
            Some((Sickness::Migrating, _)) => MIGRATION,
            Some((Sickness::CostlyCommands, _)) => 3 * MIGRATION / 2,
            _ => 0,
        };
    let gap = 2 * ELECTION + needs.outage + retries + FEW * write + 2 * it.costs.connect + queue + blocked;
    let snapshots = if it.is_purged { needs.joins } else { 0 };
    let failed_builds = if matches!(it.sickness, Some((Sickness::FailingBuild, _))) { 2 } else { 0 };
    let regular_backups = if it.has_backups { it.watch.div_ceil(BACKUP_PERIOD) } else { 0 };
    let backups = regular_backups + u64::from(cell.operation == Operation::Backup);
    let failed = match it.load {
        Load::Paced { period } => needs.leader_losses * (2 + (2 * write + needs.outage) / period),
        Load::Saturating => needs.leader_losses * CLIENTS,
        // The throughput limits how many of the offered writes may fail.
        Load::Excessive => 2 * (it.watch + PATIENCE) / it.costs.apply,
    };
    let mut ideal = Figures::default();
    ideal[Figure::Gap] = gap;
    ideal[Figure::Wait] =
        if 0 < needs.leader_changes + blocked { gap } else { FEW * write + retries + queue };
    // Under a paced load, the gap and the failed writes say all.
    if !matches!(it.load, Load::Paced { .. }) {
        ideal[Figure::Throughput] = throughput(&it) * it.watch.saturating_sub(needs.outage) / it.watch;
    }
    ideal[Figure::Failed] = failed;
    ideal[Figure::Leaders] = it.groups * needs.leader_changes;
    ideal[Figure::Builds] = it.groups * (snapshots + failed_builds + backups);
    ideal[Figure::Snapshots] = it.groups * snapshots;
    ideal[Figure::Log] = LOG_ENTRIES + backlog(cell.operation, &it, needs);
    // Slow cannot be told from hung, so by the manual a node names any call that lasts this long.
    ideal[Figure::Faults] = u64::from(STALL < it.costs.open || SNAPSHOT_STALL < it.costs.build);
    ideal[Figure::Time] = match cell.operation {
        Operation::FailingCalls => THROUGHPUT_RECOVERY,
        operation => needs.decision + work(operation, &it, needs) + (1 + needs.restarts) * (gap + STEP),
    };
    ideal
}

fn needs(operation: Operation, it: &Surroundings) -> Needs {
    let none = Needs::default();
    let restart = Needs { restarts: 1, absence: DOWNTIME, ..none };
    let leader_restart = Needs { leader_changes: 1, leader_losses: 1, ..restart };
    // One timeout to notice, and two for split votes.
    let crash = Needs { outage: 3 * ELECTION_MAX, ..leader_restart };
    // A witness may win, and then transfers leadership.
    let witnesses = u64::from(it.witness.is_some());
    let take_over = Needs { restarts: 1, leader_changes: 1, decision: STALL_RECOVERY, ..none };
    // If node 1 is preferred, leadership returns to it, or goes on to the node that replaces it.
    let returning = |needs: Needs| Needs { leader_changes: 1 + u64::from(0 < it.priority(1)), ..needs };
    let tries = it.watch.div_ceil(RETRY);
    match operation {
        Operation::Backup if STALL < it.costs.open => {
            Needs { leader_changes: 1, leader_losses: 1, outage: STALL_RECOVERY, ..none }
        }
        Operation::Nothing | Operation::Backup | Operation::FailingCalls => none,
        Operation::RestartOften => Needs { restarts: RESTARTS, absence: RESTARTS * LONG_DOWNTIME, ..none },
        Operation::AutopilotReplaces => {
            Needs { joins: 1, decision: DEAD_TIME.max(STABLE_TIME) + RETRY_CHANGE, ..none }
        }
        Operation::AutopilotGrows => Needs { joins: 2, decision: STABLE_TIME + RETRY_CHANGE, ..none },
        Operation::RestartFollower => restart,
        Operation::RestartLeader => returning(leader_restart),
        Operation::RollingRestart => {
            returning(Needs { restarts: 3, absence: 3 * DOWNTIME, ..leader_restart })
        }
        Operation::CrashLeader => {
            Needs { leader_changes: returning(crash).leader_changes + witnesses, ..crash }
        }
        Operation::AddVoter | Operation::ReplaceFollower => Needs { joins: 1, ..sickness_needs(it) },
        Operation::ReplaceLeader => returning(Needs { joins: 1, ..none }),
        Operation::NewMachines => returning(Needs { joins: 3, ..none }),
        Operation::Transfer => returning(none),
        Operation::Partition => Needs { absence: PARTITION, ..none },
        Operation::Maintenance => Needs { absence: MAINTENANCE, ..restart },
        Operation::MissEntries | Operation::MissBytes | Operation::PreferredReachesLeader => restart,
        Operation::TransferToLagging => Needs { leader_changes: 1, ..restart },
        Operation::FallSick | Operation::FallSickAfterSlowStart => sickness_needs(it),
        // The paused voter campaigns three timeouts late.
        Operation::StandIn => Needs { leader_changes: 2, outage: 6 * ELECTION_MAX, decision: RETRY, ..crash },
        Operation::PreferredReturns if it.sickness.is_some() => restart,
        Operation::PreferredReturns | Operation::RanksReturn => take_over,
        Operation::TransferDuringProbation => Needs { leader_changes: 2, ..take_over },
        // Without writes, its sickness may not show until it leads.
        Operation::PreferredReturnsIdle => Needs { leader_changes: 2, ..take_over },
        Operation::PreferredCrashesEarly | Operation::PreferredCrashesLate => {
            Needs { leader_changes: 2 * tries, leader_losses: tries, ..crash }
        }
        Operation::HotGroup
        | Operation::HostReturns
        | Operation::HandOver
        | Operation::DatabaseHangs
        | Operation::WrongAddress
        | Operation::FillDisk
        | Operation::NeededSnapshot
        | Operation::Drain
        | Operation::RemoveAfterCrash
        | Operation::LongBuilds
        | Operation::LongInstalls
        | Operation::SlowHost
        | Operation::SlowReceivers
        | Operation::HandOverToBusy => unreachable!("{operation:?} has its own ideal"),
    }
}

/// What it takes to get rid of a sick leader.
fn sickness_needs(it: &Surroundings) -> Needs {
    let moves = Needs { leader_changes: 1, ..Needs::default() };
    if matches!(it.sickness, Some((Sickness::LosesEntries, _))) && it.is_sick(2) {
        // No leader can know that its successor is as sick. Each voter may try, and waits twice as long each
        // time.
        let outage = it.watch + PATIENCE;
        let tries = it.voters * u64::from((1 + outage / (it.voters * STALL)).ilog2());
        return Needs { leader_changes: tries, leader_losses: 1, outage, ..moves };
    }
    if matches!(it.sickness, Some((Sickness::CostlyCommands, _))) {
        // A voter that has applied such a command in half the leader's time may take over.
        let commands = written(it, it.watch) / COSTLY_PERIOD;
        return Needs { leader_changes: commands, leader_losses: commands, outage: STALL, ..moves };
    }
    match it.sickness.filter(|_| !it.is_sick(2)) {
        None | Some((Sickness::Migrating | Sickness::CostlyCommands | Sickness::PausingApply, _)) => {
            Needs::default()
        }
        // The manual also gives an append a second for each MiB, and lets a leader that commits slowly stay
        // for a while.
        Some((Sickness::CongestedUplink, _)) => {
            Needs { leader_losses: 1, outage: SLOWNESS_RECOVERY, ..moves }
        }
        Some((Sickness::SlowDisk | Sickness::SlowApply, _)) => Needs { decision: SLOWNESS_RECOVERY, ..moves },
        Some((
            Sickness::HungDisk | Sickness::HungApply | Sickness::HungDatabase | Sickness::LosesEntries,
            _,
        )) => Needs { leader_losses: 1, outage: STALL_RECOVERY, ..moves },
        Some((sickness @ (Sickness::ThinDisk | Sickness::ThinDownlink | Sickness::BusyDatabase), _)) => {
            unreachable!("{sickness:?} is only for hosts")
        }
        Some((Sickness::FailingBuild, _)) => Needs { decision: RETRY, ..moves },
    }
}

/// What a slow store adds to a write, if the leader or every quorum has one.
fn sick_call(operation: Operation, it: &Surroundings) -> u64 {
    let is_slow = matches!(it.sickness, Some((Sickness::SlowDisk | Sickness::SlowApply, _)));
    if is_slow && operation != Operation::PreferredReturns { SLOW_CALL } else { 0 }
}

/// A lone write, whose command shares the uplink with its copies for all other nodes.
fn write_time(it: &Surroundings) -> u64 {
    let hops = 1 + u64::from(it.is_forwarded);
    hops * it.costs.round_trip + it.costs.fsync + it.costs.apply + wire_time(it, 5 * it.command_bytes)
}

fn wire_time(it: &Surroundings, bytes: u64) -> u64 {
    // Under a limit that it must guess, a sender gets half of it into a call, and may wait for each.
    let calls = it.costs.call_bytes_max.map_or(0, |limit| bytes / (limit / 2));
    bytes / it.costs.uplink_bytes_per_ms + calls * it.costs.round_trip
}

/// The least writes per second of a load that is not paced. A write may wait for the fsync in flight, besides
/// its own.
fn throughput(it: &Surroundings) -> u64 {
    let by_latency = CLIENTS * SECOND / (write_time(it) + it.costs.fsync);
    let capacity = SECOND.checked_div(it.costs.apply).map_or(by_latency, |by_apply| by_apply.min(by_latency));
    capacity * THROUGHPUT_PERCENT / 100
}

/// The commands that the clients write in `time`, at most.
fn written(it: &Surroundings, time: u64) -> u64 {
    match it.load {
        Load::Paced { period } => time / period,
        Load::Saturating | Load::Excessive => time * CLIENTS / write_time(it),
    }
}

/// The commands that a returning or new node must get from a log.
fn backlog(operation: Operation, it: &Surroundings, needs: Needs) -> u64 {
    let history = it.groups * it.history + written(it, it.warm_up);
    let joined = if it.is_purged { written(it, snapshot_time(it)) } else { history };
    written(it, needs.absence) + needs.joins.min(1) * joined + operation.missed().map_or(0, |it| it.commands)
}

fn snapshot_time(it: &Surroundings) -> u64 {
    it.costs.build + it.costs.open + 2 * it.costs.stream
}

/// The time to move and apply the data, with half as much again for imperfect pipelining.
fn work(operation: Operation, it: &Surroundings, needs: Needs) -> u64 {
    let commands = backlog(operation, it, needs);
    let command_bytes = operation.missed().map_or(it.command_bytes, |missed| missed.command_bytes);
    let catch_up = commands * it.costs.apply + wire_time(it, needs.joins.max(1) * commands * command_bytes);
    let snapshots = u64::from(operation == Operation::Backup || it.is_purged && 0 < needs.joins);
    // Catching up gets only what the load leaves of the state machine and of the uplink.
    let load = written(it, SECOND);
    let busy = (load * it.costs.apply).max(wire_time(it, (2 + needs.joins) * load * it.command_bytes));
    let spare = SECOND.saturating_sub(busy).max(SECOND / 10);
    let mut time = snapshots * snapshot_time(it) + catch_up * SECOND / spare;
    if it.is_in_memory {
        // Each restart also replays what was written during the earlier ones.
        for _ in 0..needs.restarts {
            time += (it.history + written(it, it.warm_up + time)) * it.costs.apply * SECOND / spare;
        }
    }
    3 * time / 2
}
