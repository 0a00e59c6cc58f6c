//! The timestamps that leaders put on entries.

use std::ops::Add;
use std::time::{Duration, SystemTime};

use super::ids::LogId;

/// The leader's timestamp on an entry, in milliseconds since the Unix epoch. It is the same on all nodes, so a state
/// machine may use it.
///
/// It never decreases, and setting the leader's wall clock alone does not affect it. See [the guide](crate::guide::reads#log-time) for
/// its accuracy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "Timestamp")]
pub struct LogTime(u64);

impl LogTime {
    /// The Unix epoch.
    pub const ZERO: Self = Self(0);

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
