//! The clocks that a vote carries.

use crate::types::LogTime;

/// What a voter knows of the time. The winner of the election starts [log time](crate::guide::reads#log-time) from that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoterClock {
    /// Its wall clock, if it has one.
    pub wall: Option<LogTime>,
    /// The current log time, if it has followed the leader of the candidate's last entry since its start.
    pub log_time: Option<LogTime>,
    /// Its [`HardState::clock_epoch`](crate::HardState::clock_epoch).
    pub forfeited_ms: u64,
}
