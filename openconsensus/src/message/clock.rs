//! The clock that a vote carries.

use crate::types::{LogTime, Term};

/// What a voter knows of the time. The winner of the election starts [log time](crate::guide::reads#log-time)
/// from that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoterClock {
    /// Its estimate of log time, which may come from its wall clock.
    #[cfg_attr(feature = "serde", serde(rename = "wall"))]
    pub estimate: Option<LogTime>,
    /// The same, if the leader of the candidate's last entry has corrected it since the voter's start.
    pub log_time: Option<LogTime>,
    /// Its [`HardState::clock_epoch`](crate::HardState::clock_epoch).
    #[cfg_attr(feature = "serde", serde(rename = "forfeited_ms"))]
    pub epoch: Term,
}
