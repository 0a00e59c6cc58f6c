//! The engine's timers, and the random number generator that spreads election timeouts.

use std::time::Instant;

use super::fingerprint;

/// The purpose of a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// End the start wait.
    Start,
    /// Start or restart an election.
    Election,
    /// Run the periodic work of a leader, or of a follower that is quiesced or waking.
    Tick,
    /// Resend or expire reads.
    Read,
    /// Stop waiting for a forwarded request, for its response, or for the outcome of a membership change.
    Write,
    /// Build a snapshot because the last one is old, retry a failed build or flush, remove an unused
    /// snapshot, or review the retained log.
    Snapshot,
    /// Resend or expire requests for a leadership transfer. On a leader: stop waiting for forwarded writes.
    Transfer,
    /// Resend identity requests, or abort the handshake.
    Join,
    /// Announce a commit index that no append has carried.
    Commit,
    /// On a quiesced leader: probe absent members, and confirm the commit index.
    Settle,
    /// On a former leader that has yet to campaign: call the voters.
    Call,
}

/// The order in which timers fire when several are due.
const TIMERS: [Timer; 11] = [
    Timer::Start,
    Timer::Election,
    Timer::Tick,
    Timer::Read,
    Timer::Write,
    Timer::Snapshot,
    Timer::Transfer,
    Timer::Join,
    Timer::Commit,
    Timer::Settle,
    Timer::Call,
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

    #[inline]
    pub(super) fn deadline(&self, timer: Timer) -> Option<Instant> {
        self.deadlines[timer as usize]
    }

    #[inline]
    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.set & (1 << timer as u16) != 0
    }

    /// The timers that are set, in order.
    #[inline]
    fn running(&self) -> impl Iterator<Item = (Timer, Instant)> {
        let mut left = self.set;
        std::iter::from_fn(move || {
            let slot = left.trailing_zeros() as usize;
            left &= left.checked_sub(1)?;
            Some((TIMERS[slot], self.deadlines[slot]?))
        })
    }

    /// The earliest deadline.
    #[inline]
    pub(super) fn next(&self) -> Option<Instant> {
        self.running().map(|(_, at)| at).reduce(|next, at| if at < next { at } else { next })
    }

    /// Stops and returns one expired timer.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Timer> {
        let (due, _) = self.running().find(|(_, at)| *at <= now)?;
        self.stop(due);
        Some(due)
    }
}

/// The engine's only source of randomness. SplitMix64 is small, fast, and good enough to spread election
/// timeouts.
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

    /// A number in `low..high`, or `low` if that range is empty.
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
    fn timer_fires_once_at_its_deadline() {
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
    fn rng_stays_in_range_and_depends_on_seed() {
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
