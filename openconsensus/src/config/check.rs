//! Validation of a configuration, and of its change at run time.

use std::sync::Arc;

use crate::error::ConfigError;

use super::{Config, ValidConfig};

impl Config {
    /// Checks every value, and the relations between them.
    ///
    /// # Errors
    ///
    /// The first invalid value, with the reason and the allowed range.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        self.check(&self)?;
        self.tuning.check(&self)?;
        Ok(ValidConfig(Arc::new(self)))
    }
}

impl ValidConfig {
    /// Validates `next` as a run-time replacement for this configuration.
    ///
    /// # Errors
    ///
    /// As for [`Config::validate`]. Also if
    /// [`lease_clock_drift_ppm_max`](crate::Config::lease_clock_drift_ppm_max) changes, or if
    /// `election_timeout_ms` changes with leases enabled.
    pub fn change(&self, next: Config) -> Result<Self, ConfigError> {
        // A voter promises to elect no other leader for `election_timeout_ms`, and the leader's lease relies
        // on that promise. If the timeout could shrink at run time, the next heartbeat would replace a
        // promise with a shorter one while the leader still relies on the first. The leader also watches its
        // clock for pauses only over the timeout that it has started with, and has shortened the current
        // promises by the drift that it allowed then.
        let next = Config { unstable: self.unstable.clone(), ..next }.validate()?;
        let (new_drift, old_drift) = (next.lease_clock_drift_ppm_max, self.lease_clock_drift_ppm_max);
        let fixed = |name, value, allowed| ConfigError { name, value, reason: FIXED, allowed };
        if new_drift != old_drift {
            let allowed = old_drift.map_or("None".into(), |drift| drift.to_string());
            return Err(fixed("lease_clock_drift_ppm_max", new_drift.unwrap_or(0), allowed));
        }
        if new_drift.is_some() && next.election_timeout_ms != self.election_timeout_ms {
            let allowed = self.election_timeout_ms.to_string();
            return Err(fixed("election_timeout_ms", next.election_timeout_ms, allowed));
        }
        Ok(next)
    }
}

const FIXED: &str = "leases depend on it, so it cannot change while the node runs; restart the node with it";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NUMBER_MAX, Tuning};

    #[test]
    fn the_default_is_valid() {
        assert!(Config::default().validate().is_ok());
    }

    #[test]
    fn change_keeps_the_unstable_settings() {
        let mut config = Config::default();
        config.unstable.former_members_max = 7;
        let changed =
            config.validate().unwrap().change(Config { log_keep_entries: 1, ..Config::default() }).unwrap();
        assert_eq!((changed.log_keep_entries, changed.unstable.former_members_max), (1, 7));
    }

    #[test]
    fn lease_settings_cannot_change_at_run_time() {
        let with = |election_timeout_ms, lease_clock_drift_ppm_max| Config {
            election_timeout_ms,
            lease_clock_drift_ppm_max,
            ..Config::default()
        };
        let change =
            |from: Config, to| from.validate().unwrap().change(to).map_err(|error| error.to_string());
        assert!(change(with(150, None), with(1000, None)).is_ok(), "no lease depends on the timeout");
        for (from, to, expected) in [
            (with(150, Some(10)), with(149, Some(10)), "election_timeout_ms is 149"),
            (with(150, Some(10)), with(151, Some(10)), "allowed: 150"),
            (with(150, Some(10)), with(150, Some(9)), "allowed: 10"),
            (with(150, Some(10)), with(150, None), "lease_clock_drift_ppm_max is 0"),
            (with(150, None), with(150, Some(10)), "allowed: None"),
            (with(150, None), with(5, None), "allowed: 10 to 600000"),
        ] {
            let error = change(from, to).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn invalid_value_is_rejected_with_reason_and_range() {
        let error = Config {
            tuning: Tuning { heartbeat_interval_ms: Some(100), ..Tuning::default() },
            ..Config::default()
        }
        .validate()
        .unwrap_err();
        assert_eq!(
            error.to_string(),
            "heartbeat_interval_ms is 100: a follower must be able to lose a heartbeat without starting an election; \
             allowed: 1 to 75"
        );
        type Mutation = fn(&mut Config);
        let wrong: &[(&str, Mutation)] = &[
            ("write_stall_timeout_ms", |c| c.tuning.write_stall_timeout_ms = 0),
            ("election_timeout_ms", |c| c.election_timeout_ms = 0),
            ("election_timeout_ms_max", |c| c.tuning.election_timeout_ms_max = Some(160)),
            ("heartbeat_interval_ms", |c| c.tuning.heartbeat_interval_ms = Some(0)),
            ("lease_clock_drift_ppm_max", |c| c.lease_clock_drift_ppm_max = Some(0)),
            ("lease_clock_drift_ppm_max", |c| c.lease_clock_drift_ppm_max = Some(500_001)),
            ("append_bytes_max", |c| c.tuning.append_bytes_max = 0),
            ("inflight_appends_max", |c| c.tuning.inflight_appends_max = 0),
            ("inflight_bytes_max", |c| c.tuning.inflight_bytes_max = 1),
            ("command_bytes_max", |c| c.command_bytes_max = u64::MAX),
            ("uncommitted_bytes_max", |c| c.uncommitted_bytes_max = 0),
            ("snapshot_after_entries", |c| c.snapshot_after_entries = Some(0)),
            ("snapshot_after_bytes", |c| c.snapshot_after_bytes = Some(0)),
            ("snapshot_after_ms", |c| c.tuning.snapshot_after_ms = Some(0)),
            ("snapshot_jitter_percent", |c| c.tuning.snapshot_jitter_percent = 51),
            ("log_hold_entries_max", |c| c.tuning.log_hold_entries_max = 1),
            ("transfer_timeout_ms", |c| c.tuning.transfer_timeout_ms = 0),
            ("snapshots_max", |c| c.tuning.snapshots_max = 0),
            ("snapshots_per_peer_max", |c| c.tuning.snapshots_per_peer_max = 0),
            ("snapshot_bytes_per_second_max", |c| c.tuning.snapshot_bytes_per_second_max = Some(209_715)),
        ];
        for (name, mutate) in wrong {
            let mut config = Config::default();
            mutate(&mut config);
            assert_eq!(config.validate().unwrap_err().name, *name);
        }
    }

    #[test]
    fn each_setting_accepts_exactly_its_range() {
        type Set = fn(&mut Config, u64);
        let ranges: &[(&str, u64, u64, Set)] = &[
            ("election_timeout_ms", 10, 600_000, |c, n| c.election_timeout_ms = n),
            ("lease_clock_drift_ppm_max", 1, 500_000, |c, n| c.lease_clock_drift_ppm_max = Some(n)),
            ("uncommitted_bytes_max", 1 << 10, 1 << 40, |c, n| c.uncommitted_bytes_max = n),
            ("snapshot_after_entries", 1, NUMBER_MAX, |c, n| c.snapshot_after_entries = Some(n)),
            ("snapshot_after_bytes", 1, NUMBER_MAX, |c, n| c.snapshot_after_bytes = Some(n)),
            ("heartbeat_interval_ms", 1, 75, |c, n| c.tuning.heartbeat_interval_ms = Some(n)),
            ("write_stall_timeout_ms", 10, 3_600_000, |c, n| c.tuning.write_stall_timeout_ms = n),
            ("append_bytes_max", 1 << 10, 1 << 30, |c, n| c.tuning.append_bytes_max = n),
            ("inflight_appends_max", 1, 1_000_000, |c, n| c.tuning.inflight_appends_max = n),
            ("tail_bytes_max", 0, 1 << 40, |c, n| c.tuning.tail_bytes_max = n),
            ("receive_bytes_max", 1 << 10, 1 << 40, |c, n| c.tuning.receive_bytes_max = n),
            ("apply_entries_max", 1, 1_000_000, |c, n| c.tuning.apply_entries_max = n),
            ("apply_bytes_max", 1 << 10, 1 << 40, |c, n| c.tuning.apply_bytes_max = n),
            ("snapshot_after_ms", 1, NUMBER_MAX, |c, n| c.tuning.snapshot_after_ms = Some(n)),
            ("snapshot_jitter_percent", 0, 50, |c, n| c.tuning.snapshot_jitter_percent = n),
            ("snapshot_progress_timeout_ms", 100, 3_600_000, |c, n| {
                c.tuning.snapshot_progress_timeout_ms = n
            }),
            ("snapshot_install_timeout_ms", 100, 86_400_000, |c, n| c.tuning.snapshot_install_timeout_ms = n),
            ("snapshots_max", 1, 1000, |c, n| c.tuning.snapshots_max = n),
            ("snapshots_per_peer_max", 1, u64::MAX, |c, n| c.tuning.snapshots_per_peer_max = n),
            ("transfer_timeout_ms", 10, 600_000, |c, n| c.tuning.transfer_timeout_ms = n),
            ("write_outcome_timeout_ms", 0, 600_000, |c, n| c.tuning.write_outcome_timeout_ms = n),
            ("read_timeout_ms", 10, 600_000, |c, n| c.tuning.read_timeout_ms = n),
            ("metrics_interval_ms", 0, 60_000, |c, n| c.tuning.metrics_interval_ms = n),
        ];
        for &(name, min, max, set) in ranges {
            let rejects = |value| {
                let mut config = Config::default();
                set(&mut config, value);
                config.validate().is_err_and(|error| error.name == name)
            };
            assert!(!rejects(min) && !rejects(max), "{name} rejects a bound");
            assert!(min.checked_sub(1).is_none_or(rejects), "{name} accepts less than {min}");
            assert!(max.checked_add(1).is_none_or(rejects), "{name} accepts more than {max}");
        }
    }
}
