//! Failed writes and fsyncs, lying fsyncs, and full disks.

use std::io::ErrorKind;

use fastrand::Rng;

use crate::disk::{Fault, Operation, SimDisk, Survival};
use crate::explore::{for_seeds, make_calls, segment_bytes};
use crate::helpers::open;
use crate::model::{Call, History};
use crate::workload::Workload;

/// A log after a random workload.
struct Used {
    disk: SimDisk,
    workload: Workload,
    history: History,
}

fn used(seed: u64, calls: usize) -> Result<Used, String> {
    let segment_bytes = segment_bytes(seed);
    let disk = SimDisk::default();
    let mut workload = Workload::new(seed, segment_bytes);
    let opened = open(&disk, segment_bytes).map_err(|error| format!("creating the log: {error}"))?;
    let history = make_calls(&disk, opened, &mut workload, calls)?;
    Ok(Used { disk, workload, history })
}

/// Makes up to `calls` calls, and stops at the first error. Returns that error and the number of acknowledged
/// calls in the history.
fn until_failure(used: &mut Used, calls: usize) -> Result<(Option<std::io::Error>, usize), String> {
    let Used { disk, workload, history } = used;
    let mut opened = match open(disk, workload.setting()) {
        Ok(opened) => opened,
        // The fault may hit recovery.
        Err(error) => return Ok((Some(error.into()), history.len())),
    };
    for _ in 0..calls {
        let call = workload.next(history.last());
        if let Call::Reopen = call {
            continue;
        }
        history.push(call.clone());
        if let Err(error) = opened.call(&call) {
            // A failed log must reject further calls without writing.
            let before = disk.operations();
            let later = workload.next(history.last());
            if !matches!(later, Call::Reopen) && opened.call(&later).is_ok() {
                return Err(format!("{call} failed ({error}), but a later call was acknowledged: {later}"));
            }
            let more = disk.log_from(before);
            if more.iter().any(|(operation, _)| *operation == Operation::Write) {
                return Err(format!("{call} failed ({error}), but {later} wrote to the disk: {more:?}"));
            }
            return Ok((Some(error), history.len() - 1));
        }
    }
    Ok((None, history.len()))
}

/// Checks recovery after an I/O error, for an immediate power loss and for a process restart. What the
/// restart finds must survive a later power loss.
fn check_after_failure(used: &Used, acknowledged: usize, random: &mut Rng) -> Result<(), String> {
    let Used { disk, workload, history } = used;
    let point = disk.point();
    let open =
        |disk: &SimDisk| open(disk, workload.setting()).map_err(|error| format!("recovery failed: {error}"));
    for survival in Survival::sample(&point, 8, random) {
        let opened = open(&point.survive(survival)).map_err(|error| format!("{survival:?}: {error}"))?;
        history
            .check(acknowledged, history.len(), &opened.found)
            .map_err(|error| format!("after a power loss, {survival:?}:\n{error}"))?;
    }
    let restarted = point.killed();
    let opened = open(&restarted)?;
    history
        .check(acknowledged, history.len(), &opened.found)
        .map_err(|error| format!("after a restart:\n{error}"))?;
    let later = restarted.point();
    for survival in Survival::sample(&later, 8, random) {
        let again = open(&later.survive(survival)).map_err(|error| format!("{survival:?}: {error}"))?;
        if let Some(difference) = opened.found.differs(&again.found) {
            return Err(format!(
                "a restart found: {}\nafter a power loss ({survival:?}): {}\n({difference})",
                opened.found, again.found
            ));
        }
    }
    Ok(())
}

/// Fails one operation, completely or halfway, or all operations from some point on.
#[test]
fn io_error_stops_the_log_without_data_loss() {
    let mut failures = 0;
    for_seeds("faults::io_error_stops_the_log", 0..4, |seed| {
        let mut random = Rng::with_seed(seed);
        for further in 0..24 {
            let mut used = used(seed, 12)?;
            let kind = random.u8(0..3);
            match kind {
                0 => used.disk.plan(further, Fault::Fails),
                1 => used.disk.plan(further, Fault::Partial),
                _ => used.disk.break_after(further),
            }
            let about =
                |error: String| format!("operation {further} failed with fault kind {kind}:\n{error}");
            let (error, acknowledged) = until_failure(&mut used, 12).map_err(about)?;
            failures += usize::from(error.is_some());
            check_after_failure(&used, acknowledged, &mut random).map_err(about)?;
        }
        Ok(())
    });
    assert!(4 < failures, "{failures} calls failed");
}

/// If fsyncs lie, acknowledged writes can be lost. The log must still never return a state that it did not
/// have.
#[test]
fn lying_fsyncs_yield_a_past_state_or_an_error() {
    let (mut opens, mut rejections) = (0, 0);
    for_seeds("faults::lying_fsyncs", 0..3, |seed| {
        let mut random = Rng::with_seed(seed);
        let segment_bytes = segment_bytes(seed);
        let disk = SimDisk::default();
        let mut workload = Workload::new(seed, segment_bytes);
        disk.lie_after(random.u64(0..60));
        disk.record();
        let opened = open(&disk, segment_bytes).map_err(|error| format!("creating the log: {error}"))?;
        let history = make_calls(&disk, opened, &mut workload, 25)?;
        let points = disk.take_points();
        for point in points.iter().step_by(3) {
            for survival in Survival::sample(point, 6, &mut random) {
                match open(&point.survive(survival), segment_bytes) {
                    Err(_) => rejections += 1,
                    Ok(opened) => {
                        opens += 1;
                        history.check_any(&opened.found).map_err(|error| {
                            format!(
                                "a crash after {} ({}), {survival:?}:\n{error}",
                                point.operation, point.what
                            )
                        })?;
                    }
                }
            }
        }
        Ok(())
    });
    println!("with lying fsyncs, the log opened {opens} times and was rejected {rejections} times");
    assert!(0 < opens, "{opens}, {rejections}");
}

#[test]
fn full_disk_error_is_reported_and_recoverable() {
    let (mut failures, mut disks) = (0, 0);
    for_seeds("faults::full_disk_error", 0..2, |seed| {
        let mut random = Rng::with_seed(seed);
        for space in [0, 1, 511, 4096, 20_000, 60_000, 66_000] {
            disks += 1;
            let about = |error: String| format!("with {space} bytes free:\n{error}");
            let mut used = used(seed, 6)?;
            used.disk.leave_space(space);
            let (error, acknowledged) = until_failure(&mut used, 60).map_err(about)?;
            if let Some(error) = error {
                failures += 1;
                if error.kind() != ErrorKind::StorageFull {
                    return Err(about(format!("the error is {error} ({:?})", error.kind())));
                }
            }
            used.disk.free_space();
            check_after_failure(&used, acknowledged, &mut random).map_err(about)?;
            // The log works again.
            let again =
                open(&used.disk, used.workload.setting()).map_err(|error| about(error.to_string()))?;
            make_calls(&used.disk, again, &mut used.workload, 10).map_err(about)?;
        }
        Ok(())
    });
    assert!(disks < 2 * failures, "{failures} of {disks} disks became full");
}

#[test]
fn creation_on_a_full_disk_can_be_retried() {
    for space in [0, 1, 100, 4096, 5000, 65_536, 70_000, 131_071] {
        let disk = SimDisk::default();
        disk.leave_space(space);
        let Err(error) = open(&disk, 65_536) else { continue };
        assert!(error.to_string().contains("no space left"), "{space}: {error}");
        disk.free_space();
        let opened = open(&disk, 65_536).unwrap();
        assert_eq!(opened.found.to_string(), crate::model::Model::default().to_string());
    }
}

/// Blocks each fsync, and checks that the call stays pending.
#[test]
fn nothing_is_acknowledged_before_its_fsync() {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use futures::FutureExt;
    use openconsensus::RaftLogStorage;

    for seed in 0..4 {
        let disk = SimDisk::default();
        let mut workload = Workload::new(seed, segment_bytes(seed));
        let mut opened = open(&disk, segment_bytes(seed)).unwrap();
        let mut history = History::new(opened.found.clone());
        for _ in 0..40 {
            let call = workload.next(history.last());
            if let Call::Reopen = call {
                continue;
            }
            history.push(call.clone());
            disk.hold_syncs(true);
            let log = &mut opened.log;
            let future = match call.clone() {
                Call::HardState(state) => log.save_hard_state(state).boxed(),
                Call::Append(entries, commit) => log.append(entries, commit).boxed(),
                Call::Truncate(from) => log.truncate(from).boxed(),
                Call::Purge(upto) => log.purge(upto).boxed(),
                Call::Reopen | Call::Remove => panic!("not a storage call"),
            };
            let mut future = pin!(future);
            let mut context = Context::from_waker(Waker::noop());
            let mut outcome = None;
            let is_held = disk.wait_for_held_sync(|| {
                outcome = match future.as_mut().poll(&mut context) {
                    Poll::Ready(result) => Some(result),
                    Poll::Pending => None,
                };
                outcome.is_some()
            });
            if is_held {
                assert!(
                    future.as_mut().poll(&mut context).is_pending(),
                    "{call} was acknowledged before its fsync"
                );
                disk.hold_syncs(false);
                futures::executor::block_on(future).unwrap();
            } else {
                // Only a no-op may skip the fsync.
                let changes = history.last() != &history_before(&history);
                assert!(!changes, "{call} was acknowledged without an fsync");
                disk.hold_syncs(false);
            }
        }
    }
}

fn history_before(history: &History) -> crate::model::Model {
    history.state(history.len() - 1).clone()
}
