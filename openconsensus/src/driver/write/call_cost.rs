//! Measures the fixed time of a call of `apply`, such as that of a database commit.
//!
//! Large calls do not show it, because the costs of their commands vary. Calls with one entry do.

use std::time::{Duration, Instant};

use crate::driver::write::load_control::HORIZON;

/// Calls that are cut short for a measurement take at most one part in this many of the time.
const TIME_PER_MEASUREMENT: f64 = 100.0;

/// Times are in seconds.
#[derive(Debug, Default)]
pub(crate) struct CallCost {
    /// The latest two calls with one entry. One alone may have had a costly command, or a stall.
    singles: [f64; 2],
    /// The latest larger call: its entries after the first, and its time.
    pub(super) batch: Option<(f64, f64)>,
    measured_at: Option<Instant>,
    /// An overload has lasted since the previous call began. It may end with that call, and return with the
    /// next.
    pub(crate) is_needed: bool,
}

impl CallCost {
    pub(crate) fn fixed(&self) -> f64 {
        let single = self.single();
        // Only a larger call shows that the time is shared. A much faster one is out of date.
        let Some((more, time)) = self.batch.filter(|(_, time)| single < 2.0 * time) else { return 0.0 };
        (single - (time - single).max(0.0) / more).max(0.0)
    }

    /// The time of a call with one entry.
    pub(super) fn single(&self) -> f64 {
        self.singles[0].min(self.singles[1])
    }

    #[inline]
    pub(super) fn observe(&mut self, entries: u64, time: f64) {
        if entries <= 1 {
            self.singles = [time, self.singles[0]];
        } else {
            self.singles = self.singles.map(|single| single.min(time));
            self.batch = Some(((entries - 1) as f64, time));
        }
    }

    /// Whether the call that begins now should have only one entry.
    pub(crate) fn begin_measurement(&mut self, now: Instant) -> bool {
        // It counts from the end of the previous measurement. Two long ones in a row would make `apply` look
        // stuck.
        let interval =
            HORIZON + Duration::from_secs_f64(self.singles[0] + TIME_PER_MEASUREMENT * self.single());
        let is_due = self.measured_at.is_none_or(|at| at + interval <= now);
        if is_due {
            self.measured_at = Some(now);
        }
        is_due
    }
}
