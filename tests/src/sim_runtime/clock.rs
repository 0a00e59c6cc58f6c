//! `NodeClock`: the offset, drift and timer errors of one process's clock.

use std::time::Duration;

/// The clock of one process, relative to the true time of the simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NodeClock {
    /// How far the clock is ahead at the start.
    pub offset: Duration,
    /// The microseconds that it gains per second, or loses if negative. From -900,000 to 1,000,000.
    pub drift_ppm: i64,
    /// The maximum random delay of a timer.
    pub lateness_max: Duration,
    /// The fraction of timers, from 0 to 1, that fire at a random time before their deadline.
    pub early_share: f64,
}

impl NodeClock {
    /// A clock without offset, drift or timer errors.
    pub fn exact() -> Self {
        Self::default()
    }

    /// A random bad clock: minutes off, up to 5% fast or slow, with timers up to 5 ms late and one in fifty
    /// early.
    pub fn skewed(random: &mut fastrand::Rng) -> Self {
        Self {
            offset: Duration::from_millis(random.u64(0..600_000)),
            drift_ppm: random.i64(-50_000..=50_000),
            lateness_max: Duration::from_micros(random.u64(0..5000)),
            early_share: 0.02,
        }
    }

    /// The local time at true time `elapsed`.
    pub(super) fn local_at(&self, elapsed: Duration) -> Duration {
        self.offset + scale(elapsed, self.rate(), MILLION)
    }

    /// The first true time at which the local time is at least `shown`.
    pub(super) fn true_time_of(&self, shown: Duration) -> Duration {
        scale_up(shown.saturating_sub(self.offset), MILLION, self.rate())
    }

    fn rate(&self) -> u128 {
        let rate = MILLION as i128 + i128::from(self.drift_ppm);
        assert!((100_000..=2_000_000).contains(&rate), "a drift of {} ppm is out of range", self.drift_ppm);
        rate.unsigned_abs()
    }
}

const MILLION: u128 = 1_000_000;

fn scale(duration: Duration, by: u128, of: u128) -> Duration {
    nanos(duration.as_nanos() * by / of)
}

fn scale_up(duration: Duration, by: u128, of: u128) -> Duration {
    nanos((duration.as_nanos() * by).div_ceil(of))
}

/// Saturates at about 584 years.
fn nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_maps_to_earliest_true_time() {
        for drift_ppm in [-500_000, -50_000, -1, 0, 1, 333, 50_000, 1_000_000] {
            let clock = NodeClock { offset: Duration::from_millis(7), drift_ppm, ..NodeClock::exact() };
            for micros in [0, 1, 2, 999, 1_000_003, 86_400_000_000] {
                let deadline = clock.offset + Duration::from_micros(micros);
                let at = clock.true_time_of(deadline);
                assert!(deadline <= clock.local_at(at), "{drift_ppm} ppm, {micros} us");
                if let Some(before) = at.checked_sub(Duration::from_nanos(1)) {
                    assert!(clock.local_at(before) < deadline, "{drift_ppm} ppm, {micros} us");
                }
            }
        }
    }

    #[test]
    fn past_deadline_maps_to_zero() {
        let clock = NodeClock { offset: Duration::from_secs(5), ..NodeClock::exact() };
        assert_eq!(clock.true_time_of(Duration::from_secs(3)), Duration::ZERO);
    }
}
