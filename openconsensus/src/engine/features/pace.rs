//! Whether a peer acknowledges entries as fast as the leader appends them.
//!
//! Under load, a distant peer always lacks the entries that are in flight to it. By its lag alone, it might
//! never count as caught up, and so never be promoted. So the leader times its acknowledgements instead.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::millis;
use crate::types::Index;

#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Pace {
    timed: Option<Timed>,
    /// The last entry that was timed had few unsent ones after it, or the peer has had the whole log since.
    keeps_pace: bool,
    /// For how many more timed entries the peer counts as slow.
    slow_for: u8,
}

/// The entry whose acknowledgement is being timed.
#[derive(Clone, Copy, Debug)]
struct Timed {
    index: Index,
    since: Instant,
    /// At most `promotion_lag_entries_max` entries followed it then.
    was_recent: bool,
}

impl Pace {
    /// Times one entry after another, at each tick. After one has taken the maximum election timeout, the
    /// peer counts as slow until the next takes less.
    pub(in crate::engine) fn on_tick(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        matched: Index,
        next: Index,
        last: Index,
    ) {
        match self.timed.filter(|timed| matched < timed.index) {
            Some(timed) if timed.since + millis(config.election_timeout_ms_max()) <= now => self.slow_for = 2,
            Some(_) => {}
            None if last <= matched => (self.timed, self.keeps_pace, self.slow_for) = (None, true, 0),
            None => {
                self.keeps_pace = self.timed.map_or(self.keeps_pace, |timed| timed.was_recent);
                let index = (next - 1).max(matched + 1);
                let was_recent = last.saturating_sub(index) <= config.tuning.promotion_lag_entries_max;
                self.timed = Some(Timed { index, since: now, was_recent });
                self.slow_for = self.slow_for.saturating_sub(1);
            }
        }
    }

    pub(in crate::engine) fn keeps_pace(&self) -> bool {
        self.keeps_pace
    }

    pub(in crate::engine) fn is_slow(&self) -> bool {
        0 < self.slow_for
    }
}
