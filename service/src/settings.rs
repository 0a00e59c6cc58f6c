//! The timeouts and limits of a node, which can be changed at runtime.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use openconsensus::{Config, ConfigError, Tuning};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::process::logging;

/// The values of [`Config`] that are set most often.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(rename_all = "kebab-case")]
pub struct ConfigArgs {
    /// A follower campaigns after one to two times this long without a leader
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().election_timeout_ms, value_name = "MS"))]
    election_timeout_ms: u64,
    /// The heartbeat interval. Default: a fifth of the election timeout
    #[cfg_attr(feature = "cli", arg(long, value_name = "MS"))]
    heartbeat_interval_ms: Option<u64>,
    /// Compact the log, by a snapshot or a flush, after this many entries; 0 disables this trigger
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().snapshot_after, value_name = "ENTRIES"))]
    snapshot_after: u64,
    /// Compact the log after this many bytes of entries, and retain at most as many that are compacted; 0 for
    /// no limit
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().snapshot_after_bytes, value_name = "BYTES"))]
    snapshot_after_bytes: u64,
    /// Entries to retain although a snapshot covers them
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().log_keep_entries, value_name = "ENTRIES"))]
    log_keep_entries: u64,
    /// Maximum entries to retain for lagging or absent peers
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().log_hold_entries, value_name = "ENTRIES"))]
    log_hold_entries: u64,
    /// Maximum size of a command. Use the same value on all nodes
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().command_bytes, value_name = "BYTES"))]
    command_bytes: u64,
    /// Maximum bytes of uncommitted commands on the leader; further writes wait
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().uncommitted_bytes, value_name = "BYTES"))]
    uncommitted_bytes: u64,
    /// Maximum entries in one call of the state machine. Set it to 1 to find an entry that fails
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().apply_entries, value_name = "ENTRIES"))]
    #[serde(default = "default_apply_entries")]
    apply_entries: u64,
    /// Maximum lag at which a learner can be promoted
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().promotion_lag, value_name = "ENTRIES"))]
    promotion_lag: u64,
    /// How long a read waits for a leader to confirm it
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().read_timeout_ms, value_name = "MS"))]
    read_timeout_ms: u64,
    /// A node is unhealthy if a log write, or the time from commit to apply, takes this long
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().write_stall_timeout_ms, value_name = "MS"))]
    write_stall_timeout_ms: u64,
    /// Enable lease reads, with this bound on clock drift in parts per million, for example 1000. Lease reads
    /// can be stale if the drift is larger
    #[cfg_attr(feature = "cli", arg(long, value_name = "PPM"))]
    lease_drift_ppm: Option<u64>,
}

fn default_apply_entries() -> u64 {
    Tuning::default().apply_entries_max
}

impl Default for ConfigArgs {
    fn default() -> Self {
        Self::of(&Config::default())
    }
}

impl ConfigArgs {
    /// The corresponding values of `config`.
    fn of(config: &Config) -> Self {
        let tuning = &config.tuning;
        Self {
            election_timeout_ms: config.election_timeout_ms,
            heartbeat_interval_ms: tuning.heartbeat_interval_ms,
            snapshot_after: config.snapshot_after_entries.unwrap_or(0),
            snapshot_after_bytes: config.snapshot_after_bytes.unwrap_or(0),
            log_keep_entries: config.log_keep_entries,
            log_hold_entries: tuning.log_hold_entries_max,
            command_bytes: config.command_bytes_max,
            uncommitted_bytes: config.uncommitted_bytes_max,
            apply_entries: tuning.apply_entries_max,
            promotion_lag: tuning.promotion_lag_entries_max,
            read_timeout_ms: tuning.read_timeout_ms,
            write_stall_timeout_ms: tuning.write_stall_timeout_ms,
            lease_drift_ppm: config.lease_clock_drift_ppm_max,
        }
    }

    /// The configuration with these values. It is not validated.
    pub fn config(&self) -> Config {
        // Clients find the leader, or ask a follower to proxy the whole call.
        with_derived(self.set_in(Config { forward_writes: false, ..Config::default() }))
    }

    /// The inverse of [`of`](Self::of). All other values of `config` stay.
    fn set_in(&self, config: Config) -> Config {
        Config {
            election_timeout_ms: self.election_timeout_ms,
            snapshot_after_entries: (0 < self.snapshot_after).then_some(self.snapshot_after),
            snapshot_after_bytes: (0 < self.snapshot_after_bytes).then_some(self.snapshot_after_bytes),
            log_keep_entries: self.log_keep_entries,
            command_bytes_max: self.command_bytes,
            uncommitted_bytes_max: self.uncommitted_bytes,
            lease_clock_drift_ppm_max: self.lease_drift_ppm,
            tuning: Tuning {
                heartbeat_interval_ms: self.heartbeat_interval_ms,
                log_hold_entries_max: self.log_hold_entries,
                apply_entries_max: self.apply_entries,
                promotion_lag_entries_max: self.promotion_lag,
                read_timeout_ms: self.read_timeout_ms,
                write_stall_timeout_ms: self.write_stall_timeout_ms,
                ..config.tuning
            },
            ..config
        }
    }
}

/// Sets the values that the flags imply.
fn with_derived(mut config: Config) -> Config {
    let (tuning, defaults) = (&mut config.tuning, Tuning::default());
    tuning.log_keep_bytes = config.snapshot_after_bytes.unwrap_or(defaults.log_keep_bytes);
    // A deployment that needs a long election timeout also needs longer for a leadership transfer.
    tuning.transfer_timeout_ms =
        defaults.transfer_timeout_ms.max(config.election_timeout_ms.saturating_mul(2)).min(600_000);
    tuning.log_hold_entries_max = tuning.log_hold_entries_max.max(config.log_keep_entries);
    config
}

/// The settings that can be changed at runtime. Their names are those of the options of `serve`, and `log`.
///
/// It keeps no copy of their values, because the application may reconfigure its node too.
pub(crate) struct Settings {
    /// The command limit at startup. The request limits were derived from it, so it cannot be exceeded later.
    command_bytes_max: u64,
    /// Whether the configuration is from flags, some of which imply further values.
    is_from_flags: bool,
    /// Held during a change.
    changing: Mutex<()>,
}

/// The name of the log filter's setting.
const LOG: &str = "log";

impl Settings {
    /// The settings of a node that starts with `config`.
    pub(crate) fn new(config: &Config, is_from_flags: bool) -> Self {
        Self { command_bytes_max: config.command_bytes_max, is_from_flags, changing: Mutex::default() }
    }

    /// The current values. One that is derived from others is empty.
    pub(crate) fn values(&self, config: &Config) -> BTreeMap<String, String> {
        let mut values = texts(&fields(&ConfigArgs::of(config)));
        values.insert(LOG.into(), logging::filter());
        values
    }

    /// Applies `changes` to the current `config`: all of them, or none if one is invalid. An error says what
    /// is allowed.
    pub(crate) fn change(
        &self,
        changes: BTreeMap<String, String>,
        config: &dyn Fn() -> Config,
        reconfigure: &dyn Fn(Config) -> Result<(), ConfigError>,
    ) -> Result<(), String> {
        let _alone = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let (current, names_value) = (config(), changes.keys().any(|name| name != LOG));
        let mut next = ConfigArgs::of(&current);
        let mut fields = fields(&next);
        let mut log = None;
        for (name, value) in changes {
            if name == LOG {
                log = Some(logging::parse(&value)?);
                continue;
            }
            let Some(field) = fields.get_mut(&name) else {
                let names: Vec<&str> = fields.keys().map(String::as_str).chain([LOG]).collect();
                return Err(format!("there is no {name} to be changed, only {}", names.join(", ")));
            };
            *field = match value.as_str() {
                "" => Value::Null,
                number => number
                    .parse::<u64>()
                    .map_err(|_| format!("{name} is {number:?}: a whole number is expected"))?
                    .into(),
            };
            next = serde_json::from_value(fields.clone().into())
                .map_err(|_| format!("{name} is empty, but has no derived default: give a number"))?;
        }
        if names_value && self.command_bytes_max < next.command_bytes {
            return Err(format!(
                "command-bytes is {}: the node was started for commands of {} bytes; restart it for longer ones",
                next.command_bytes, self.command_bytes_max
            ));
        }
        if names_value {
            // A value that the application has chosen is implied by no flag.
            let derives = self.is_from_flags && with_derived(current.clone()).tuning == current.tuning;
            let next = next.set_in(current);
            reconfigure(if derives { with_derived(next) } else { next })
                .map_err(|error| error.to_string())?;
        }
        log.into_iter().for_each(logging::change);
        Ok(())
    }
}

fn fields(args: &ConfigArgs) -> serde_json::Map<String, Value> {
    match serde_json::json!(args) {
        Value::Object(fields) => fields,
        other => unreachable!("a struct serializes as an object, not as {other}"),
    }
}

fn texts(fields: &serde_json::Map<String, Value>) -> BTreeMap<String, String> {
    let text = |value: &Value| if value.is_null() { String::new() } else { value.to_string() };
    fields.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}
