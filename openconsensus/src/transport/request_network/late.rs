//! `LateCalls`: the calls that a lane keeps open without waiting for them.
//!
//! A late call may be opening its connection, and cancelling it would waste that work and lose its messages. But
//! it may also hang on a dead connection, and hold a mutex or the last slot of a pool, for which all later
//! calls wait. A lane cannot tell which. So while its calls keep timing out, it cancels the oldest at every
//! second timeout. That frees a mutex promptly, and calls that run concurrently still get ever more time.

use std::ops::Range;
use std::task::Context;
use std::time::{Duration, Instant};

use crate::network::NetworkError;
use crate::sync::clock::Clock;
use crate::types::TypeConfig;

use super::call::Call;

/// The limits of a lane's late calls. A larger call has already had time to connect, and would compete with its
/// own retransmission.
pub(super) const LATE_CALLS_MAX: usize = 16;
const LATE_BYTES_MAX: u64 = 64 << 10;

/// At these counts of timeouts a lane cancels nothing, so that a slow connect can end, also under a mutex. Each
/// later pause takes a quarter of the outage so far, and the count wraps so that they recur.
const FIRST_PAUSE: Range<u32> = 3..10;
const LATER_PAUSES: [Range<u32>; 4] = [17..20, 33..40, 65..80, 129..160];
const TIMEOUTS_PER_CYCLE: u32 = 256;

#[derive(Default)]
pub(super) struct LateCalls<C: TypeConfig> {
    /// Oldest first, each with the time at which it became late.
    calls: Vec<(Instant, Call<C>)>,
    /// The number of timeouts since a call last returned.
    timeouts: u32,
    /// Whether that call succeeded. Otherwise the next one probably has to connect.
    is_connected: bool,
}

impl<C: TypeConfig> LateCalls<C> {
    /// Cancels calls beyond the limits. It spares the oldest, which is the nearest to connecting.
    pub(super) fn push(&mut self, now: Instant, mut call: Call<C>, waited: Duration) {
        if call.bytes <= LATE_BYTES_MAX {
            call.waited = Some(waited);
            self.calls.push((now, call));
        }
        while LATE_CALLS_MAX < self.calls.len()
            || LATE_BYTES_MAX < self.calls.iter().map(|(_, call)| call.bytes).sum()
        {
            self.calls.remove(1);
        }
    }

    /// Notes that a call of the lane has returned.
    pub(super) fn on_return(&mut self, is_ok: bool) {
        self.timeouts = 0;
        self.is_connected = is_ok;
    }

    /// Notes the timeout of a call that `began` then. If it is time to cancel late calls, returns the
    /// argument for [`cancel_before`](Self::cancel_before).
    pub(super) fn on_timeout(&mut self, began: Instant) -> Option<Instant> {
        self.timeouts = self.timeouts % TIMEOUTS_PER_CYCLE + 1;
        match self.timeouts {
            2 => Some(began),
            count if !self.is_connected && FIRST_PAUSE.contains(&count) => None,
            count if LATER_PAUSES.iter().any(|pause| pause.contains(&count)) => None,
            // The oldest call, and those that were in flight with it.
            count => self.calls.first().filter(|_| count.is_multiple_of(2)).map(|(late_at, _)| *late_at),
        }
    }

    /// Cancels the calls that began before `time`.
    pub(super) fn cancel_before(&mut self, time: Instant) {
        self.calls.retain(|(_, call)| time <= call.began);
    }

    /// Removes a call that has returned.
    pub(super) fn poll(
        &mut self,
        clock: &dyn Clock,
        cx: &mut Context<'_>,
    ) -> Option<(Call<C>, Result<(), NetworkError>)> {
        let (at, result) = self.calls.iter_mut().enumerate().find_map(|(at, (_, call))| {
            call.poll(clock, cx);
            Some((at, call.take_result()?))
        })?;
        Some((self.calls.remove(at).1, result))
    }

    /// Cancels the calls that have taken `timeout`, and returns when the next one will have.
    pub(super) fn expire(&mut self, now: Instant, timeout: Duration) -> Option<Instant> {
        self.calls.retain(|(_, call)| now - call.began < timeout);
        self.calls.first()?.1.began.checked_add(timeout)
    }
}
