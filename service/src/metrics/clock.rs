//! The wall clock, as the status and the metrics report it.

use std::time::UNIX_EPOCH;

use crate::proto::millis;

/// The largest difference between two clocks that is no fault. `alerts.yml` has the same threshold.
pub(crate) const SKEW_MS_MAX: u64 = 3000;

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// For example `8.0 h later than`.
pub(crate) fn describe_offset(ms: i64) -> String {
    let (unit, name) = match ms.unsigned_abs() {
        0..60_000 => (1e3, "s"),
        60_000..3_600_000 => (6e4, "min"),
        _ => (3.6e6, "h"),
    };
    let direction = if ms < 0 { "earlier" } else { "later" };
    format!("{:.1} {name} {direction} than", ms.unsigned_abs() as f64 / unit)
}
