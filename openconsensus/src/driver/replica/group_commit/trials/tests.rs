//! Tests of the experiments with long delays, on synthetic batches.

use super::*;

const CROWD: u64 = 16;

/// The time between two batches without long delays.
const CYCLE: Duration = Duration::from_millis(1);

/// A leader whose callers are all in each batch.
struct Leader {
    trials: Trials,
    now: Instant,
}

impl Leader {
    fn in_first_trial() -> Self {
        let now = crate::testing::start();
        let mut leader = Self { trials: Trials::new(now), now };
        while !leader.trials.holds_long() {
            leader.submit_after(CYCLE);
        }
        leader
    }

    fn submit_after(&mut self, gap: Duration) {
        self.now += gap;
        self.trials.on_submitted(self.now, CROWD, true);
    }

    /// Submits batches, which long delays make `speed` times as fast. Returns how many had a long delay.
    fn submit(&mut self, batches: u32, speed: f64) -> u32 {
        let mut held = 0;
        for _ in 0..batches {
            let is_held = self.trials.holds_long();
            held += u32::from(is_held);
            self.submit_after(if is_held { CYCLE.div_f64(speed) } else { CYCLE });
        }
        held
    }
}

#[test]
fn faster_load_keeps_long_holds() {
    assert!(9500 < Leader::in_first_trial().submit(10_000, 1.1));
}

#[test]
fn slower_load_has_long_holds_in_less_than_a_hundredth_of_its_batches() {
    for (speed, batches) in [(0.3, 1000), (0.75, 2000), (0.85, 10_000), (0.95, 30_000)] {
        let held = Leader::in_first_trial().submit(batches, speed);
        assert!(held < batches / 100, "{held} of {batches} at {speed}");
    }
}

#[test]
fn idle_time_does_not_shorten_the_wait() {
    let mut leader = Leader::in_first_trial();
    leader.submit(300, 0.5);
    for _ in 0..20 {
        leader.submit_after(Duration::from_mins(10));
        assert_eq!(leader.submit(300, 0.5), 0);
    }
}

#[test]
fn trial_outlasts_its_first_holds_and_a_stall() {
    let mut leader = Leader::in_first_trial();
    for cycles in [2, 2, 20] {
        leader.submit_after(cycles * CYCLE);
    }
    assert_eq!(leader.submit(1000, 1.2), 1000);
}

#[test]
fn narrow_failure_is_retried_soon() {
    let mut leader = Leader::in_first_trial();
    leader.submit(100, 0.95);
    assert!(!leader.trials.holds_long());
    leader.submit(300, 1.2);
    assert!(leader.trials.holds_long());
}

#[test]
fn earlier_gains_do_not_prolong_a_trial_after_the_load_has_changed() {
    let mut leader = Leader::in_first_trial();
    leader.submit(1000, 1.5);
    assert!(leader.submit(200, 0.7) < 100);
}

#[test]
fn frequent_expiries_end_a_trial_that_is_faster() {
    let mut leader = Leader::in_first_trial();
    for _ in 0..4 {
        leader.submit(30, 1.2);
        leader.trials.on_expired();
    }
    assert_eq!(leader.submit(30, 1.2), 0);
}
