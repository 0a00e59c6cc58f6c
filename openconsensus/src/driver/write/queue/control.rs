//! Applies the window, group commit and the rule for [`Overload`] to the write queue.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::driver::write::load::Load;
use crate::driver::write::load_control::{Calls, Overload, Usage};
use crate::driver::write::window::Limit;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::{Busy, EnqueueError, EnqueueMode, State, WriteQueue};

/// The writes of other nodes leave this node one part in this many of its limit.
const RESERVES: u64 = 8;

impl<C: TypeConfig> WriteQueue<C> {
    /// Fails if a further write would wait long in the queue.
    pub(crate) fn check_load(&self) -> Result<(), Busy> {
        let state = lock(&self.state);
        let is_lasting = state.overload.as_deref().is_some_and(Overload::is_lasting);
        if is_lasting { self.check_length(&state, state.queued.all) } else { Ok(()) }
    }

    /// Sets the window, and returns the new state of the queue.
    ///
    /// When callers begin to time out, this rejects the oldest writes beyond a short queue.
    pub(crate) fn update(&self, now: Instant, limit: Limit) -> Option<Overload> {
        let mut state = lock(&self.state);
        self.set_window(&mut state, limit);
        let calls = Calls {
            waiting: state.queued.calls,
            completed: self.completed_calls.load(Ordering::Relaxed),
            ..state.calls
        };
        let was_shedding = state.overload.as_deref().is_some_and(Overload::loses_callers);
        let overload = Overload::next(state.overload.as_deref().copied(), now, self.usage(&state), calls);
        state.overload = overload.map(Box::new);
        let overload = overload?;
        if overload.loses_callers() && !was_shedding {
            let (busy, mut later, max) =
                (self.busy(&state).into(), state.queued.sheddable, self.queued_max(&state));
            let shed = state.remove(|chunk| {
                later -= chunk.tally().sheddable;
                !later.fits(max) && chunk.mode.may_shed()
            });
            drop(state);
            shed.into_iter().for_each(|mut responder| responder.fail(&busy));
        }
        Some(overload)
    }

    /// Has the signal raised once `count` more calls have queued commands.
    pub(crate) fn expect_calls(&self, count: u64) {
        lock(&self.state).expected_calls = count;
    }

    pub(crate) fn expects_calls(&self) -> bool {
        0 < lock(&self.state).expected_calls
    }

    /// Rejects all queued writes if the first has waited for `limit`.
    pub(crate) fn reject_if_stuck(&self, now: Instant, limit: Duration) {
        let state = lock(&self.state);
        if state.chunks.front().is_some_and(|first| first.since + limit <= now) {
            let busy = self.busy(&state).into();
            drop(state);
            self.take_all().for_each(|mut responder| responder.fail(&busy));
        }
    }

    /// When the oldest command was queued.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        lock(&self.state).chunks.front().map(|first| first.since)
    }

    #[inline]
    pub(super) fn check_shedding(&self, state: &State<C>, mode: EnqueueMode) -> Result<(), EnqueueError> {
        let sheds = state.overload.as_deref().is_some_and(Overload::loses_callers) && mode.may_shed();
        if sheds {
            self.check_length(state, state.queued.sheddable).map_err(EnqueueError::Busy)
        } else {
            Ok(())
        }
    }

    pub(super) fn set_window(&self, state: &mut State<C>, Limit { load, occupied, .. }: Limit) {
        let own = self.load_in_flight(state).commands;
        let commands =
            load.commands.saturating_add(own).saturating_sub(occupied).max(load.commands.div_ceil(RESERVES));
        (state.limit, state.window) = (load, Load { commands, ..load });
    }

    /// How much more may be in flight.
    pub(super) fn room(&self, state: &State<C>) -> Load {
        self.within_share(state.window) - self.load_in_flight(state)
    }

    fn check_length(&self, state: &State<C>, queued: Load) -> Result<(), Busy> {
        if queued.fits(self.queued_max(state)) { Ok(()) } else { Err(self.busy(state)) }
    }

    /// The length of a short queue.
    fn queued_max(&self, state: &State<C>) -> Load {
        self.room(state) + self.half_window(state)
    }

    fn usage(&self, state: &State<C>) -> Usage {
        match self.room(state) {
            _ if state.chunks.is_empty() && self.in_flight() == 0 => Usage::Idle,
            room if (state.queued.all + self.half_window(state)).fits(room) => Usage::Light,
            room if state.queued.all.fits(room) => Usage::Busy,
            _ => Usage::Full,
        }
    }

    fn half_window(&self, state: &State<C>) -> Load {
        self.within_share(state.limit.min(state.window)).map(|amount| amount / 2)
    }

    fn within_share(&self, load: Load) -> Load {
        Load { bytes: load.bytes.min(self.share()), ..load }
    }
}

impl<C: TypeConfig> State<C> {
    /// Counts a call that has waited from `since` until `now`, if it overlaps the previous abandoned one.
    /// Otherwise all may be the attempts of one caller, whose timeout says nothing about the others.
    pub(super) fn count_abandoned(&mut self, since: Instant, now: Instant) {
        if self.abandoned_at.replace(now).is_some_and(|previous| since < previous) {
            self.calls.abandon(1, now.saturating_duration_since(since));
        }
    }
}
