//! `Window`: the bytes that a lane may have in flight, learned from its calls.
//!
//! An error does not say whether a call was too large for a proxy or a thin link. So a failure halves the
//! window, and successes double it again, more reluctantly each time that fails.
//!
//! Calls also fail for no lasting reason, as when a proxy sheds load. A failure is *stray* if a call at least
//! as large has succeeded since the previous failure. A size limit or an outage causes at most one of those.

use std::time::Duration;

/// No transport is assumed to reject this size.
pub(super) const BYTES_MIN: u64 = 4 << 10;

/// The range of the number of large calls that must succeed before the window doubles.
const STREAK_MIN: u32 = 4;
const STREAK_MAX: u32 = 4096;

pub(super) struct Window {
    bytes: u64,
    /// The successful calls that have used a good part of the window since it changed.
    streak: u32,
    streak_needed: u32,
    /// Whether the latest change was a doubling.
    has_grown: bool,
    /// The largest call that has succeeded since the latest failure.
    proven_bytes: u64,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { bytes: u64::MAX, streak: 0, streak_needed: STREAK_MIN, has_grown: false, proven_bytes: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes the success of a call of `call_bytes`, during which `bytes` were in flight.
    pub(super) fn on_response(
        &mut self,
        call_bytes: u64,
        bytes: u64,
        elapsed: Duration,
        request_timeout: Duration,
    ) {
        self.proven_bytes = self.proven_bytes.max(call_bytes);
        if request_timeout / 4 < elapsed && BYTES_MIN < bytes {
            // A larger call would risk the timeout.
            (self.bytes, self.streak) = (self.bytes.min(bytes), 0);
        } else if self.bytes / 2 < bytes {
            self.streak += 1;
            if self.streak_needed <= self.streak {
                if std::mem::replace(&mut self.has_grown, true) {
                    self.streak_needed = STREAK_MIN;
                }
                (self.bytes, self.streak) = (self.bytes.saturating_mul(2), 0);
            }
        }
    }

    /// Notes a failure that `suspect_bytes` may have caused, while `bytes` were in flight. Returns whether it
    /// is stray.
    pub(super) fn on_failure(&mut self, suspect_bytes: u64, bytes: u64) -> bool {
        let is_stray = suspect_bytes <= std::mem::take(&mut self.proven_bytes);
        if is_stray {
            // The earlier failures may have had the same cause.
            self.streak_needed = STREAK_MIN;
        } else if BYTES_MIN < bytes {
            if std::mem::take(&mut self.has_grown) && self.bytes / 2 < bytes {
                self.streak_needed = (4 * self.streak_needed).min(STREAK_MAX);
            }
            (self.bytes, self.streak) = ((bytes / 2).clamp(BYTES_MIN, self.bytes), 0);
        }
        is_stray
    }
}
