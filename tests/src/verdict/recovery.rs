//! Judges the recovery of one run from lasting faults: in time, late, or an outage.
//!
//! The oracles check the *bound* for one fault, 8 s by default, and report each *miss* of it here. The run
//! then continues until the misses have ended.

use std::time::Duration;

/// Several faults get this many times the bound: a minute by default.
const SEVERAL_FAULTS_BOUNDS: f64 = 7.5;
/// Misses that continue for this many times the bound are an outage: two minutes by default.
const OUTAGE_BOUNDS: u32 = 15;
/// A cluster has recovered after this many times the bound without a miss.
const RECOVERED_BOUNDS: u32 = 3;

/// A recovery that took longer than the bound for one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delay {
    /// What was overdue.
    pub what: String,
    /// Whether it broke the liveness guarantee, which gives several faults more time.
    pub is_late: bool,
}

impl Delay {
    /// A delay that broke the liveness guarantee.
    pub fn late(what: impl Into<String>) -> Self {
        Self { what: what.into(), is_late: true }
    }

    /// The first of `delays` that is late, or else the first.
    pub fn worst(delays: [Option<Self>; 2]) -> Option<Self> {
        delays.into_iter().flatten().min_by_key(|delay| !delay.is_late)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FaultCount {
    #[default]
    One,
    Several,
}

#[derive(Debug)]
pub struct Recovery {
    bound: Duration,
    /// The times of the first and the latest miss.
    misses: Option<(Duration, Duration)>,
    pub delay: Option<Delay>,
}

impl Recovery {
    pub fn new(bound: Duration) -> Self {
        Self { bound, misses: None, delay: None }
    }

    /// Records that `what` is overdue `now`, under `faults` that began at `onset`. Fails if that is an
    /// outage.
    pub fn miss(
        &mut self,
        faults: FaultCount,
        onset: Duration,
        now: Duration,
        what: String,
    ) -> Result<(), String> {
        let first = self.misses.map_or(now, |(first, _)| first);
        if first + self.bound * OUTAGE_BOUNDS < now {
            return Err(format!("no recovery: {what}"));
        }
        self.misses = Some((first, now));
        let is_late = faults == FaultCount::One || onset + self.bound.mul_f64(SEVERAL_FAULTS_BOUNDS) < now;
        self.delay = Delay::worst([self.delay.take(), Some(Delay { what, is_late })]);
        Ok(())
    }

    pub fn missed_at(&self) -> Option<Duration> {
        self.misses.map(|(_, latest)| latest)
    }

    /// Whether the run must continue, to show that the cluster has recovered.
    pub fn is_pending(&self, now: Duration) -> bool {
        self.missed_at().is_some_and(|at| now < at + self.bound * RECOVERED_BOUNDS)
    }
}

#[cfg(test)]
mod tests {
    use super::FaultCount::{One, Several};
    use super::*;

    /// Runs for 14 s, and then while the recovery is pending. Returns whether a delay is late.
    fn judge(faults: FaultCount, misses: impl Fn(u64) -> bool) -> Result<Option<bool>, String> {
        let (mut recovery, mut now) = (Recovery::new(Duration::from_secs(8)), Duration::from_secs(8));
        while now.as_secs() < 14 || recovery.is_pending(now) {
            now += Duration::from_secs(1);
            if misses(now.as_secs()) {
                recovery.miss(faults, Duration::ZERO, now, "writes".into())?;
            }
        }
        Ok(recovery.delay.map(|delay| delay.is_late))
    }

    #[test]
    fn one_fault_gets_the_bound_and_several_get_a_minute() {
        assert_eq!(judge(One, |_| false), Ok(None));
        assert_eq!(judge(One, |second| second <= 9), Ok(Some(true)));
        assert_eq!(judge(Several, |second| second <= 60), Ok(Some(false)));
        assert_eq!(judge(Several, |second| second <= 61), Ok(Some(true)));
    }

    #[test]
    fn misses_that_last_or_keep_returning_are_an_outage() {
        for faults in [One, Several] {
            assert!(judge(faults, |_| true).is_err());
            assert!(judge(faults, |second| second % 20 == 10).is_err());
        }
    }
}
