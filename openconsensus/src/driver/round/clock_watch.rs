//! Detects that the monotonic clock has stopped, for example in a suspended machine, by comparing it with the
//! wall clock.

use std::time::{Duration, Instant, SystemTime};

use crate::config::ValidConfig;

/// Compares the time elapsed on both clocks over a window of about one to two maximum lease durations. The
/// window is long enough for many short stops to add up, and short enough that slewing of the wall clock does
/// not count as a stop.
pub(super) struct ClockWatch {
    lease: Duration,
    allowance: Duration,
    /// The start of the window, and the sample that replaces it once that is a lease old.
    samples: Option<[Sample; 2]>,
}

/// A reading of both clocks.
#[derive(Clone, Copy)]
struct Sample {
    now: Instant,
    wall: SystemTime,
}

impl ClockWatch {
    /// Returns `None` if leases are disabled.
    pub(super) fn of(config: &ValidConfig) -> Option<Self> {
        config.lease_clock_drift_ppm_max?;
        let lease = Duration::from_millis(config.election_timeout_ms);
        Some(Self { lease, allowance: config.clock_stop_allowance(), samples: None })
    }

    /// Whether the clocks disagree by more than the allowance. Read `wall` after `now`, so that it includes a
    /// stop between the two readings.
    pub(super) fn has_jumped(&mut self, now: Instant, wall: SystemTime) -> bool {
        let sample = Sample { now, wall };
        let Some([first, second]) = self.samples else {
            self.samples = Some([sample; 2]);
            return false;
        };
        if self.allowance < skew(first, sample) {
            self.samples = Some([sample; 2]);
            return true;
        }
        if self.lease <= now.saturating_duration_since(second.now) {
            self.samples = Some([second, sample]);
        }
        false
    }
}

/// The absolute difference between the times elapsed on the two clocks.
fn skew(from: Sample, to: Sample) -> Duration {
    let passed = to.now.saturating_duration_since(from.now);
    match to.wall.duration_since(from.wall) {
        Ok(wall) => wall.abs_diff(passed),
        Err(back) => back.duration() + passed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::testing::start;

    /// Leases last 160 ms, so a stop of up to 10 ms is tolerated.
    fn watch() -> ClockWatch {
        let config =
            Config { election_timeout_ms: 160, lease_clock_drift_ppm_max: Some(1000), ..Config::default() };
        ClockWatch::of(&config.validate().unwrap()).unwrap()
    }

    /// Feeds in one reading of each clock, in milliseconds since the start.
    fn jumped(watch: &mut ClockWatch, start: Instant, now_ms: u64, wall_ms: u64) -> bool {
        let wall = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000) + Duration::from_millis(wall_ms);
        watch.has_jumped(start + Duration::from_millis(now_ms), wall)
    }

    #[test]
    fn disabled_without_leases() {
        assert!(ClockWatch::of(&ValidConfig::default()).is_none());
    }

    #[test]
    fn each_stop_or_step_is_reported_once() {
        let (mut watch, start) = (watch(), start());
        assert!(!jumped(&mut watch, start, 0, 0));
        assert!(!jumped(&mut watch, start, 1000, 1010), "10 ms is within the allowance");
        assert!(jumped(&mut watch, start, 1030, 1241), "the machine was suspended for 200 ms");
        assert!(!jumped(&mut watch, start, 1060, 1271));
        assert!(jumped(&mut watch, start, 1061, 272), "the wall clock was set back");
        assert!(!jumped(&mut watch, start, 1062, 273));
        assert!(jumped(&mut watch, start, 1073, 273), "the monotonic clock ran ahead");
    }

    /// Comparing only consecutive samples would miss a machine that stops briefly between each two.
    #[test]
    fn short_stops_add_up() {
        let (mut watch, start) = (watch(), start());
        let mut stopped_ms = 0;
        for step in 0_u64..10 {
            let has_jumped = jumped(&mut watch, start, 20 * step, 23 * step);
            stopped_ms = 3 * step;
            if has_jumped {
                break;
            }
        }
        assert_eq!(stopped_ms, 12, "detected as soon as the total exceeds 10 ms");
    }

    /// The kernel slews the wall clock by up to 500 ppm, which adds up to seconds within hours.
    #[test]
    fn wall_clock_slew_is_not_a_stop() {
        let (mut watch, start) = (watch(), start());
        for step in 0_u64..100_000 {
            assert!(!jumped(&mut watch, start, 50 * step, 50 * step + step / 40), "step {step}");
        }
    }
}
