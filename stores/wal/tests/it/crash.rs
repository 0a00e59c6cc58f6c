//! A crash at every operation of random workloads.

use openconsensus::{Entry, LogId};

use crate::disk::{SimDisk, Survival};
use crate::explore::{Effort, Seen, explore, for_seeds};
use crate::helpers::open;
use crate::model::{Call, command};

/// In a campaign, seeds beyond the first ones get more.
fn effort(seed: u64) -> Effort {
    if seed < 3 {
        Effort { calls: 24, survivals: 4, again_one_in: 25, calls_again: 2, is_killed: seed == 0 }
    } else {
        Effort { calls: 40, survivals: 8, again_one_in: 15, calls_again: 4, is_killed: true }
    }
}

fn crash_at_any_operation(test: &str, housekeeping_aside: bool) {
    let (mut seen, mut runs) = (Seen::default(), 0);
    for_seeds(test, 0..3, |seed| {
        seen += explore(seed, housekeeping_aside, effort(seed))?;
        runs += 1;
        Ok(())
    });
    println!("{runs} runs: {seen:?}");
    // A single run may be one of few entries.
    assert!(runs < 3 || runs < seen.segments, "the log hardly went on to other segments: {seen:?}");
}

#[test]
fn a_crash_at_any_operation_leaves_what_was_acknowledged_and_no_more_than_was_asked_for() {
    crash_at_any_operation("a_crash_at_any_operation_leaves", false);
}

/// The same with a thread that makes segments beside the writes: what works without it may wait for it for ever.
#[test]
#[ignore = "needs a long run"]
fn a_crash_at_any_operation_of_all_threads_leaves_the_same() {
    crash_at_any_operation("a_crash_at_any_operation_of_all_threads", true);
}

#[test]
fn entries_in_a_segment_that_a_killed_process_named_survive_a_power_loss() {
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
    assert!(2 <= points.len(), "the log named fewer than two segments");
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
