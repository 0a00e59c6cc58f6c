//! Tests of the experiments with long delays, on synthetic batches.

use super::*;

const FULL_BATCH: u64 = 16;

/// The time between two batches without long delays.
const CYCLE: Duration = Duration::from_millis(1);

/// A leader whose callers are all in each batch.
struct Leader {
    experiments: Experiments,
    now: Instant,
}

impl Leader {
    fn in_first_experiment() -> Self {
        let now = crate::testing::start();
        let mut leader = Self { experiments: Experiments::new(now), now };
        while !leader.experiments.delays_long() {
            leader.submit_after(CYCLE);
        }
        leader
    }

    fn submit_after(&mut self, gap: Duration) {
        self.now += gap;
        self.experiments.on_submitted(self.now, FULL_BATCH, true);
    }

    /// Submits batches, which long delays make `speed` times as fast. Returns how many had a long delay.
    fn submit(&mut self, batches: u32, speed: f64) -> u32 {
        let mut held = 0;
        for _ in 0..batches {
            let is_delayed = self.experiments.delays_long();
            held += u32::from(is_delayed);
            self.submit_after(if is_delayed { CYCLE.div_f64(speed) } else { CYCLE });
        }
        held
    }
}

#[test]
fn faster_load_keeps_long_holds() {
    assert!(9500 < Leader::in_first_experiment().submit(10_000, 1.1));
}

#[test]
fn slower_load_has_long_holds_in_less_than_a_hundredth_of_its_batches() {
    for (speed, batches) in [(0.3, 1000), (0.75, 2000), (0.85, 10_000), (0.95, 30_000)] {
        let held = Leader::in_first_experiment().submit(batches, speed);
        assert!(held < batches / 100, "{held} of {batches} at {speed}");
    }
}

#[test]
fn idle_time_does_not_shorten_the_wait() {
    let mut leader = Leader::in_first_experiment();
    leader.submit(300, 0.5);
    for _ in 0..20 {
        leader.submit_after(Duration::from_mins(10));
        assert_eq!(leader.submit(300, 0.5), 0);
    }
}

#[test]
fn experiment_outlasts_its_first_delays_and_a_stall() {
    let mut leader = Leader::in_first_experiment();
    for cycles in [2, 2, 20] {
        leader.submit_after(cycles * CYCLE);
    }
    assert_eq!(leader.submit(1000, 1.2), 1000);
}

#[test]
fn narrow_failure_is_retried_soon() {
    let mut leader = Leader::in_first_experiment();
    leader.submit(100, 0.95);
    assert!(!leader.experiments.delays_long());
    leader.submit(300, 1.2);
    assert!(leader.experiments.delays_long());
}

#[test]
fn earlier_gains_do_not_prolong_an_experiment_after_the_load_has_changed() {
    let mut leader = Leader::in_first_experiment();
    leader.submit(1000, 1.5);
    assert!(leader.submit(200, 0.7) < 100);
}

#[test]
fn frequent_expiries_end_an_experiment_that_is_faster() {
    let mut leader = Leader::in_first_experiment();
    for _ in 0..4 {
        leader.submit(30, 1.2);
        leader.experiments.on_expired();
    }
    assert_eq!(leader.submit(30, 1.2), 0);
}
