//! Crashes random workloads at every disk operation.

use openconsensus::{Entry, LogId};

use crate::disk::{SimDisk, Survival};
use crate::explore::{Coverage, Effort, explore, for_seeds};
use crate::helpers::open;
use crate::model::{Call, command};

/// Seeds beyond the default range, as in a soak test, get more effort.
fn effort(seed: u64) -> Effort {
    if seed < 3 {
        Effort { calls: 24, survivals: 4, again_one_in: 25, calls_again: 2, is_killed: seed == 0 }
    } else {
        Effort { calls: 40, survivals: 8, again_one_in: 15, calls_again: 4, is_killed: true }
    }
}

fn crash_at_any_operation(test: &str, housekeeping_aside: bool) {
    let (mut coverage, mut runs) = (Coverage::default(), 0);
    for_seeds(test, 0..3, |seed| {
        coverage += explore(seed, housekeeping_aside, effort(seed))?;
        runs += 1;
        Ok(())
    });
    println!("{runs} runs: {coverage:?}");
    // A single run may write too little to fill a segment.
    assert!(runs < 3 || runs < coverage.segments, "the workloads filled too few segments: {coverage:?}");
}

#[test]
fn any_crash_keeps_acknowledged_writes() {
    crash_at_any_operation("crash::any_crash_keeps_acknowledged_writes", false);
}

/// Also exercises the housekeeping thread, to detect a deadlock between it and the writer.
#[test]
#[ignore = "needs a long run"]
fn background_housekeeping_is_crash_safe() {
    crash_at_any_operation("crash::background_housekeeping", true);
}

#[test]
fn unsynced_segment_rename_survives_kill_then_power_loss() {
    const SEGMENT_BYTES: usize = 64 << 10;
    let disk = SimDisk::default();
    disk.record();
    let mut first = open(&disk, SEGMENT_BYTES).unwrap();
    let append = |index| {
        let log_id = LogId::new(1, index);
        Call::Append(vec![Entry::new(log_id, command(log_id, SEGMENT_BYTES / 2))].into(), 0)
    };
    (1..=2).for_each(|index| first.call(&append(index)).unwrap());
    let mut points = disk.take_points();
    points.retain(|point| point.has_unsynced_segment_name());
    assert!(2 <= points.len(), "expected at least two unsynced segment renames");
    for point in points {
        let disk = point.killed();
        let mut restarted = open(&disk, SEGMENT_BYTES).unwrap();
        let found = restarted.found.last().index;
        disk.record();
        for index in 1..=2 {
            restarted.call(&append(found + index)).unwrap();
            disk.mark(index as usize, index as usize);
        }
        for later in disk.take_points() {
            let last = open(&later.survive(Survival::Nothing), SEGMENT_BYTES).unwrap().found.last().index;
            assert!(found + later.acknowledged as u64 <= last, "killed after {}: ends at {last}", point.what);
        }
    }
}
