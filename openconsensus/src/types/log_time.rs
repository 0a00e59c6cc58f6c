//! The timestamps that leaders put on entries.

use std::ops::Add;
use std::time::{Duration, SystemTime};

use super::ids::LogId;

/// The leader's timestamp on an entry, in milliseconds since the Unix epoch. It is the same on all nodes, so
/// a state machine may use it.
///
/// It never decreases, and no step of the wall clocks moves it while the cluster runs. See [the
/// guide](crate::guide::reads#log-time) for its accuracy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "Timestamp")]
pub struct LogTime(u64);

impl LogTime {
    /// The Unix epoch.
    pub const ZERO: Self = Self(0);

    /// Clocks that differ by no more count as equal. It covers the delay of a message, and the steps of
    /// routine synchronization.
    pub(crate) const TOLERANCE: Duration = Duration::from_millis(200);

    /// Creates a timestamp from milliseconds since the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the Unix epoch.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// The time since `earlier`, saturating at zero.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub(crate) fn minus_ms(self, other: Self) -> i64 {
        self.0.wrapping_sub(other.0).cast_signed()
    }

    pub(crate) fn is_near(self, other: Self) -> bool {
        Duration::from_millis(self.0.abs_diff(other.0)) <= Self::TOLERANCE
    }
}

/// Converts a wall-clock time. Times before the Unix epoch become [`LogTime::ZERO`].
impl From<SystemTime> for LogTime {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self::ZERO + since
    }
}

/// Adds whole milliseconds, saturating at the maximum.
impl Add<Duration> for LogTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// An entry's log id and timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// The entry's log id.
    pub log_id: LogId,
    /// When the leader appended it.
    pub time: LogTime,
}
