//! What a node tells its peers of its health and speed.

use crate::monitoring::health::NodeHealth;
use crate::types::Index;

use super::rules::{Check, check_index, require};

/// A follower's report to its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HealthReport {
    /// Its applied index, apply delay and fault.
    pub health: NodeHealth,
    /// On a witness: its log has all entries after this one.
    pub purged: Option<Index>,
    /// Whether the operator has paused its elections.
    pub has_paused_elections: bool,
}

/// How many seconds a node's stores take.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Speed {
    /// For a log write.
    pub fsync: f32,
    /// For each call of `apply`.
    pub call: f32,
    /// For each entry in that call.
    pub entry: f32,
    /// Whether the operator does not want it to lead, however fast it is.
    pub has_paused_elections: bool,
}

impl HealthReport {
    pub(super) fn check(&self) -> Check {
        check_index(self.health.applied.unwrap_or(0)).and(check_index(self.purged.unwrap_or(0)))?;
        require(self.health.apply_delay_ms <= u32::MAX.into(), "its apply delay is out of range")
    }
}

impl Speed {
    pub(super) fn check(&self) -> Check {
        let is_time = |seconds: &f32| seconds.is_finite() && 0.0 <= *seconds;
        require([self.fsync, self.call, self.entry].iter().all(is_time), "a time is negative or not finite")
    }
}
