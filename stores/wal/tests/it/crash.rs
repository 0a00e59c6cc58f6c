//! A crash at every operation of random workloads.

use crate::explore::{Effort, Seen, explore, for_seeds};

/// In a campaign, seeds beyond the first ones get more.
fn effort(seed: u64) -> Effort {
    if seed < 3 {
        Effort { calls: 24, survivals: 4, again_one_in: 25, calls_again: 2 }
    } else {
        Effort { calls: 40, survivals: 8, again_one_in: 15, calls_again: 4 }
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
