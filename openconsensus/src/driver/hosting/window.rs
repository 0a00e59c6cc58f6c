//! `Window`: the committed entries that all groups of a host have in flight to one peer host.
//!
//! When a host returns, a thousand groups may catch it up at once. With a window each, their entries would
//! queue on the peer's link and disk, and delay the new writes of every group. So they share one window,
//! which is no larger than the round trip requires.

use std::task::Waker;
use std::time::Duration;

use crate::config::Tuning;
use crate::types::{GroupId, TypeConfig};

use super::turns::{Demand, Limits, Turns};

/// A peer that takes this long to acknowledge entries gets all of `inflight_bytes_max`, and a nearer one a
/// proportional part.
const FAR: Duration = Duration::from_millis(50);

/// The window is at least this fraction (1/4) of `inflight_bytes_max`.
const NEAR_DIVISOR: u32 = 4;

pub(in crate::driver) struct Window<C: TypeConfig> {
    turns: Turns<(GroupId, C::NodeId)>,
    /// The shortest time from a grant to its first acknowledgement.
    latency: Option<Duration>,
    limits: Limits,
}

impl<C: TypeConfig> Default for Window<C> {
    fn default() -> Self {
        Self { turns: Turns::default(), latency: None, limits: Limits::default() }
    }
}

impl<C: TypeConfig> Window<C> {
    pub(in crate::driver) fn is_unused(&self) -> bool {
        self.turns.is_unused()
    }

    /// Sizes the window. `latency` is a new measurement.
    pub(in crate::driver) fn resize(&mut self, tuning: &Tuning, latency: Option<Duration>) {
        self.latency = self.latency.into_iter().chain(latency).min();
        let part = self.latency.unwrap_or_default().clamp(FAR / NEAR_DIVISOR, FAR).div_duration_f64(FAR);
        let total = ((tuning.inflight_bytes_max as f64 * part) as u64).max(1);
        self.limits = Limits { total, turn: tuning.append_bytes_max.min(total.div_ceil(2)) };
    }

    /// See [`Turns::update`]. One group leaves a turn to the others, because its peer may acknowledge
    /// nothing.
    pub(in crate::driver) fn update(
        &mut self,
        key: (GroupId, C::NodeId),
        demand: Demand,
        waker: &Waker,
    ) -> u64 {
        let Limits { total, turn } = self.limits;
        let wanted = demand.wanted.min((total - turn).max(1).saturating_sub(demand.held));
        self.turns.update(key, Demand { wanted, ..demand }, self.limits, waker)
    }
}
