//! The table of deadlines, and the chance that keeps those of different nodes apart.

use std::time::Instant;

use super::fingerprint;

/// What a deadline is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// Start an election, or start it again.
    Election,
    /// Do what a leader does from time to time.
    Tick,
    /// Ask the leader again about reads, or give them up.
    Read,
    /// Give up waiting for what the leader says, or for the end of a change of the membership.
    Write,
    /// Build a snapshot because of its age, or try again to build one.
    Snapshot,
    /// Ask the leader again to transfer its leadership, or give up waiting for who leads next.
    Transfer,
    /// Ask nodes again who they are, or give up.
    Join,
    /// Announce a commit index that no append has carried.
    Commit,
    /// On a quiesced leader: probe absent members, and confirm the commit index.
    Settle,
}

/// In the order in which they are looked at when several are due.
const TIMERS: [Timer; 9] = [
    Timer::Election,
    Timer::Tick,
    Timer::Read,
    Timer::Write,
    Timer::Snapshot,
    Timer::Transfer,
    Timer::Join,
    Timer::Commit,
    Timer::Settle,
];

/// One deadline for each timer, or none.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    deadlines: [Option<Instant>; TIMERS.len()],
    /// One bit for each deadline that is set. Most are not.
    set: u16,
}

fingerprint!(Timers { deadlines: deadlines; nothing: set });

impl Timers {
    #[inline]
    pub(super) fn set(&mut self, timer: Timer, deadline: Instant) {
        self.set_or_stop(timer, Some(deadline));
    }

    /// Sets a deadline unless an earlier one is set.
    pub(super) fn set_earlier(&mut self, timer: Timer, deadline: Instant) {
        self.set(timer, self.deadlines[timer as usize].map_or(deadline, |set| set.min(deadline)));
    }

    #[inline]
    pub(super) fn set_or_stop(&mut self, timer: Timer, deadline: Option<Instant>) {
        self.deadlines[timer as usize] = deadline;
        let bit = 1 << timer as u16;
        self.set = if deadline.is_some() { self.set | bit } else { self.set & !bit };
    }

    #[inline]
    pub(super) fn stop(&mut self, timer: Timer) {
        self.set_or_stop(timer, None);
    }

    pub(super) fn stop_all(&mut self) {
        *self = Self::default();
    }

    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.deadlines[timer as usize].is_some()
    }

    /// The timers that are set, in order.
    #[inline]
    fn running(&self) -> impl Iterator<Item = (Timer, Instant)> {
        let mut left = self.set;
        std::iter::from_fn(move || {
            let place = left.trailing_zeros() as usize;
            left &= left.checked_sub(1)?;
            Some((TIMERS[place], self.deadlines[place]?))
        })
    }

    /// The earliest deadline.
    #[inline]
    pub(super) fn next(&self) -> Option<Instant> {
        self.running().map(|(_, at)| at).reduce(|next, at| if at < next { at } else { next })
    }

    /// Takes one timer whose deadline has come.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Timer> {
        let (due, _) = self.running().find(|(_, at)| *at <= now)?;
        self.stop(due);
        Some(due)
    }
}

/// The only source of chance in the engine. SplitMix64: small, fast, and good enough to keep election timeouts apart.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Rng {
    state: u64,
}

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number from `low` to below `high`; `low` when that range is empty.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        let width = high.saturating_sub(low).max(1);
        low + self.next_u64() % width
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_timer_is_due_once_and_not_before_its_deadline() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        timers.set(Timer::Election, at(20));
        timers.set(Timer::Tick, at(10));
        timers.set_earlier(Timer::Tick, at(15));
        assert_eq!(timers.next(), Some(at(10)));
        assert_eq!(timers.take_due(at(9)), None);
        assert_eq!(timers.take_due(at(10)), Some(Timer::Tick));
        assert_eq!(timers.take_due(at(10)), None);
        assert_eq!(timers.next(), Some(at(20)));
    }

    #[test]
    fn numbers_stay_in_their_range_and_differ_between_seeds() {
        let draw = |seed| {
            let mut rng = Rng::new(seed);
            (0..100).map(|_| rng.between(150, 300)).collect::<Vec<_>>()
        };
        assert!(draw(1).iter().all(|n| (150..300).contains(n)));
        assert_ne!(draw(1), draw(2));
        assert_eq!(draw(3), draw(3));
        assert_eq!(Rng::new(1).between(5, 5), 5);
    }
}
