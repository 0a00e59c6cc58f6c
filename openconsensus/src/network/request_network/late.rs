//! `LateCalls`: the calls that a lane keeps open without waiting for them.
//!
//! A late call may be opening its connection, and cancelling it would waste that work and lose its messages.
//! But it may also hang on a dead connection, and hold a mutex or the last slot of a pool, for which all
//! later calls wait. A lane cannot tell which. So while its calls keep timing out, it cancels the oldest at
//! every second timeout. That frees a mutex promptly, and calls that run concurrently still get ever more
//! time.
//!
//! Under a mutex only the oldest call advances, so a slow connect needs a pause in which nothing is
//! cancelled. Its length is unknown, and a pause delays the end of an outage. So each time the outage has
//! doubled, the lane pauses for a quarter of it. Such a pause prolongs an outage by at most a quarter, and
//! one that fits a connect has ended within ten times the connect's length. Only a lane that expects to
//! connect pauses sooner.
//!
//! Intervals that simply double would hold a dead connection for as long again as the outage has lasted.
//! Those of the Luby sequence ignore whether the lane has to connect, and reach the length of a slow connect
//! much later.

use std::task::Context;
use std::time::{Duration, Instant};

use crate::network::NetworkError;
use crate::sync::clock::Clock;
use crate::types::TypeConfig;

use super::call::Call;

/// The limits of a lane's late calls. A larger call has already had time to connect, and would compete with
/// its own retransmission.
pub(super) const LATE_CALLS_MAX: usize = 16;
const LATE_BYTES_MAX: u64 = 64 << 10;

/// Calls are cancelled more slowly than they begin.
const TIMEOUTS_PER_CANCELLATION: u32 = 2;

/// A pause takes one part in this many of the outage so far.
const OUTAGE_PER_PAUSE: u32 = 4;

/// A lane that has to connect takes a pause of this many timeouts at once. By default that outlasts the
/// second after which TCP repeats a lost SYN.
const CONNECT_TIMEOUTS: u32 = 8;

/// By default, a pause of this many timeouts lasts about as long as any call may. The pauses then start over.
const PAUSE_TIMEOUTS_MAX: u32 = 32;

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
        self.timeouts = self.timeouts % (2 * OUTAGE_PER_PAUSE * PAUSE_TIMEOUTS_MAX) + 1;
        match self.timeouts {
            TIMEOUTS_PER_CANCELLATION => Some(began),
            count if self.is_paused() || !count.is_multiple_of(TIMEOUTS_PER_CANCELLATION) => None,
            // The oldest call, and those that were in flight with it.
            _ => self.calls.first().map(|(late_at, _)| *late_at),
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

    /// Each pause follows a cancellation, so that it does not go to a call on a dead connection.
    fn is_paused(&self) -> bool {
        let is_within = |start, length| start < self.timeouts && self.timeouts < start + length;
        let doubled_at = 1 << self.timeouts.ilog2();
        is_within(doubled_at, doubled_at / OUTAGE_PER_PAUSE)
            || !self.is_connected && is_within(TIMEOUTS_PER_CANCELLATION, CONNECT_TIMEOUTS)
    }
}
