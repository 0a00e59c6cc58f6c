//! Runs a random workload on the simulated disk, and checks recovery from a crash at each of its operations.

use std::ops::Range;

use fastrand::Rng;

use crate::disk::{CrashPoint, Operation, SimDisk, Survival};
use crate::helpers::{Opened, Setting, open};
use crate::model::{Call, History, Model};
use crate::workload::Workload;

/// How thoroughly to explore.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// The number of calls per run.
    pub(crate) calls: usize,
    /// The maximum number of outcomes tried per crash point.
    pub(crate) survivals: usize,
    /// One in this many recovered disks is used further and crashed again.
    pub(crate) again_one_in: usize,
    /// The number of calls made on such a disk.
    pub(crate) calls_again: usize,
    /// Whether the process is also killed, restarts on the unsynced changes, and loses power later.
    pub(crate) is_killed: bool,
}

/// Coverage counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) crashes: usize,
    pub(crate) recoveries: usize,
    pub(crate) later_crashes: usize,
    pub(crate) kills: usize,
    /// The number of successful renames.
    pub(crate) segments: usize,
}

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.recoveries += other.recoveries;
        self.later_crashes += other.later_crashes;
        self.kills += other.kills;
        self.segments += other.segments;
    }
}

/// The seeds in `WAL_SEEDS`, such as `7` or `0..1000`, or else `default`.
pub(crate) fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("WAL_SEEDS") else { return default };
    let number = |text: &str| text.parse().expect("WAL_SEEDS is a number, or a range as in 0..1000");
    match text.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// Runs `check` for each seed. On failure, prints the command that reproduces it.
pub(crate) fn for_seeds(test: &str, default: Range<u64>, mut check: impl FnMut(u64) -> Result<(), String>) {
    for seed in seeds(default) {
        if let Err(error) = check(seed) {
            panic!(
                "seed {seed}:\n{error}\n\nRepeat it with:\n  WAL_SEEDS={seed} cargo test -p openconsensus-wal --test it -- --include-ignored \
                 {test}\n"
            );
        }
    }
}

/// A small segment size, so that a run uses many segments.
pub(crate) fn segment_bytes(seed: u64) -> usize {
    [65_536, 65_536, 98_304, 131_072][(seed % 4) as usize]
}

/// Explores one seed. The run is deterministic unless `housekeeping_aside` is set.
pub(crate) fn explore(seed: u64, housekeeping_aside: bool, effort: Effort) -> Result<Coverage, String> {
    let setting = Setting { segment_bytes: segment_bytes(seed), housekeeping_aside };
    let mut random = Rng::with_seed(seed ^ 0x5eed);
    let disk = SimDisk::default();
    if seed.is_multiple_of(3) {
        disk.read_short(seed);
    }
    let mut workload = Workload::new(seed, setting);
    disk.record();
    let opened = open(&disk, setting).map_err(|error| format!("creating the log: {error}"))?;
    let mut coverage = Coverage::default();
    let history = make_calls(&disk, opened, &mut workload, effort.calls)?;
    let points = disk.take_points();
    coverage.segments = disk.log_from(0).iter().filter(|done| **done == (Operation::Rename, true)).count();
    for (number, point) in points.iter().enumerate() {
        let about = |error: String| format!("a crash after operation {number} ({}):\n{error}", point.what);
        coverage += crash_at(point, &history, &workload, effort, &mut random).map_err(about)?;
    }
    Ok(coverage)
}

/// Makes `calls` random calls, and checks the log against the model after each reopen.
pub(crate) fn make_calls(
    disk: &SimDisk,
    opened: Opened,
    workload: &mut Workload,
    calls: usize,
) -> Result<History, String> {
    make_calls_and_keep(disk, opened, workload, calls).map(|(history, _)| history)
}

/// Like [`make_calls`], but also returns the open log.
pub(crate) fn make_calls_and_keep(
    disk: &SimDisk,
    opened: Opened,
    workload: &mut Workload,
    calls: usize,
) -> Result<(History, Opened), String> {
    let mut history = History::new(opened.found.clone());
    let setting = opened.setting;
    let mut log = Some(opened);
    for number in 0..calls {
        let call = workload.next(history.last());
        history.push(call.clone());
        disk.mark(number, number + 1);
        if let Call::Reopen = call {
            drop(log.take());
            let opened = open(disk, setting).map_err(|error| format!("reopening: {error}"))?;
            history
                .check(number + 1, number + 1, &opened.found)
                .map_err(|error| format!("after reopening:\n{error}"))?;
            log = Some(opened);
        } else {
            let opened = log.as_mut().expect("the log is open");
            opened.call(&call).map_err(|error| format!("call {number}, {call}: {error}"))?;
        }
        disk.mark(number + 1, number + 1);
    }
    Ok((history, log.expect("the log is open")))
}

fn crash_at(
    point: &CrashPoint,
    history: &History,
    workload: &Workload,
    effort: Effort,
    random: &mut Rng,
) -> Result<Coverage, String> {
    let mut coverage = Coverage::default();
    // Few points have unsynced names, and there a kill differs most from a power loss.
    if effort.is_killed && (point.has_unsynced_segment_name() || random.usize(0..effort.again_one_in) == 0) {
        coverage.kills += 1;
        coverage += crash_again(point, point.killed(), history, workload, effort, random)
            .map_err(|error| format!("the process was killed, and restarted:\n{error}"))?;
    }
    for survival in Survival::sample(point, effort.survivals, random) {
        let about = |error: String| format!("surviving unsynced changes: {survival:?}\n{error}");
        coverage.crashes += 1;
        if random.usize(0..effort.again_one_in) == 0 {
            coverage += crash_again(point, point.survive(survival), history, workload, effort, random)
                .map_err(about)?;
        } else {
            let disk = point.survive(survival);
            recover_and_check(&disk, point, history, workload).map_err(about)?;
        }
    }
    Ok(coverage)
}

/// Recovers the log, and checks it against the model.
fn recover_and_check(
    disk: &SimDisk,
    point: &CrashPoint,
    history: &History,
    workload: &Workload,
) -> Result<Model, String> {
    let opened = open(disk, workload.setting()).map_err(|error| format!("recovery failed: {error}"))?;
    history.check(point.acknowledged, point.issued, &opened.found)?;
    Ok(opened.found.clone())
}

/// Like [`recover_and_check`], but also crashes during recovery, right after it, and during further calls.
fn crash_again(
    point: &CrashPoint,
    disk: SimDisk,
    history: &History,
    workload: &Workload,
    effort: Effort,
    random: &mut Rng,
) -> Result<Coverage, String> {
    let mut coverage = Coverage::default();
    disk.record();
    let found = recover_and_check(&disk, point, history, workload)?;
    for (number, during) in disk.take_points().iter().enumerate() {
        for survival in Survival::sample(during, 3, random) {
            coverage.recoveries += 1;
            let what = &during.what;
            recover_and_check(&during.survive(survival), point, history, workload).map_err(|error| {
                format!("crashed during recovery, after operation {number} ({what}), {survival:?}:\n{error}")
            })?;
        }
    }
    // The state that recovery reported must be durable, because the node may have acted on it.
    let base = disk.point();
    for survival in Survival::sample(&base, 4, random) {
        let again = recover_and_check(&base.survive(survival), point, history, workload)?;
        if let Some(difference) = found.differs(&again) {
            return Err(format!(
                "recovery found:      {found}\nafter another crash: {again}\n({difference})"
            ));
        }
    }
    let seed = random.u64(..);
    let mut workload = Workload::resume(seed, workload.setting(), workload.term());
    let opened = open(&disk, workload.setting()).map_err(|error| format!("reopening: {error}"))?;
    let later = make_calls(&disk, opened, &mut workload, effort.calls_again)
        .map_err(|error| format!("after recovery:\n{error}"))?;
    for (number, point) in disk.take_points().iter().enumerate() {
        for survival in Survival::sample(point, 2, random) {
            coverage.later_crashes += 1;
            let what = &point.what;
            recover_and_check(&point.survive(survival), point, &later, &workload).map_err(|error| {
                format!("recovered, then crashed after operation {number} ({what}), {survival:?}:\n{error}")
            })?;
        }
    }
    Ok(coverage)
}
