//! The limit of the retained log, where the free space is unknown.

use super::Config;

/// Without a report of the free space, a node may retain this many snapshot intervals.
const HELD_INTERVALS: u64 = 4;

impl Config {
    pub(crate) fn log_hold_bytes_max(&self) -> u64 {
        self.tuning.log_hold_bytes_max.unwrap_or_else(|| self.default_log_hold_bytes())
    }

    /// Whether a setting depends on the size of the log in bytes. The default limit of the retained log is
    /// ignored if nothing else does: it is then 1 GiB, which no model checker reaches.
    pub(crate) fn limits_log_bytes(&self) -> bool {
        self.snapshot_after_bytes.is_some()
            || self.tuning.log_keep_bytes < u64::MAX
            || self.tuning.log_hold_bytes_max.is_some()
    }

    /// A disk must fit these two sizes anyway, so they indicate its scale.
    fn default_log_hold_bytes(&self) -> u64 {
        let kept = if self.tuning.log_keep_bytes == u64::MAX { 0 } else { self.tuning.log_keep_bytes };
        let interval = self.snapshot_after_bytes.or_else(|| Self::default().snapshot_after_bytes);
        interval.unwrap_or(0).max(kept).saturating_mul(HELD_INTERVALS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Tuning;

    #[test]
    fn default_hold_limit_scales_with_the_log_and_is_never_unlimited() {
        for (snapshot_after_bytes, log_keep_bytes, expected) in [
            (Some(256 << 20), 128 << 20, 1 << 30),
            (Some(1000), 0, 4000),
            (Some(1000), 2000, 8000),
            (None, u64::MAX, 1 << 30),
        ] {
            let tuning = Tuning { log_keep_bytes, ..Tuning::default() };
            let config = Config { snapshot_after_bytes, tuning, ..Config::default() };
            assert_eq!(config.validate().unwrap().log_hold_bytes_max(), expected);
        }
    }
}
