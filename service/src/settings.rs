//! The timeouts and limits of a node, which can be changed at runtime.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use openconsensus::{Config, ConfigError, Raft, Tuning};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::NodeTypes;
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
    /// Compact the log, by a snapshot or a flush, after this many entries; 0 disables this trigger. If you set it, see `--snapshot-policy`
    #[cfg_attr(feature = "cli", arg(long, default_value_t = Self::default().snapshot_after, value_name = "ENTRIES"))]
    snapshot_after: u64,
    /// Compact the log after this many bytes of entries, and retain at most as many that are compacted; 0 for no limit.
    /// If you set it, see `--snapshot-policy`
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
    /// Enable lease reads, with this bound on clock drift in parts per million, for example 1000. Lease reads can be
    /// stale if the drift is larger
    #[cfg_attr(feature = "cli", arg(long, value_name = "PPM"))]
    lease_drift_ppm: Option<u64>,
}

fn default_apply_entries() -> u64 {
    Tuning::default().apply_entries_max
}

impl Default for ConfigArgs {
    fn default() -> Self {
        let library = Config::default();
        Self {
            election_timeout_ms: 150,
            heartbeat_interval_ms: None,
            snapshot_after: library.snapshot_after_entries.unwrap_or(0),
            snapshot_after_bytes: library.snapshot_after_bytes.unwrap_or(0),
            log_keep_entries: 10_000,
            log_hold_entries: 1_000_000,
            command_bytes: 4 << 20,
            uncommitted_bytes: 64 << 20,
            apply_entries: default_apply_entries(),
            promotion_lag: 1000,
            read_timeout_ms: 5000,
            write_stall_timeout_ms: Tuning::default().write_stall_timeout_ms,
            lease_drift_ppm: None,
        }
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
        self.config_with(Tuning::default())
    }

    fn config_with(&self, defaults: Tuning) -> Config {
        let election = self.election_timeout_ms;

        let snapshot_after_bytes = (0 < self.snapshot_after_bytes).then_some(self.snapshot_after_bytes);
        Config {
            election_timeout_ms: election,
            snapshot_after_entries: (0 < self.snapshot_after).then_some(self.snapshot_after),
            snapshot_after_bytes,
            log_keep_entries: self.log_keep_entries,
            command_bytes_max: self.command_bytes,
            uncommitted_bytes_max: self.uncommitted_bytes,
            lease_clock_drift_ppm_max: self.lease_drift_ppm,
            // Clients find the leader, or ask a follower to proxy the whole call.
            forward_writes: false,
            tuning: Tuning {
                heartbeat_interval_ms: self.heartbeat_interval_ms,
                log_keep_bytes: snapshot_after_bytes.unwrap_or(defaults.log_keep_bytes),
                // A deployment that needs a long election timeout also needs longer for a leadership transfer.
                transfer_timeout_ms: defaults
                    .transfer_timeout_ms
                    .max(election.saturating_mul(2))
                    .min(600_000),
                log_hold_entries_max: self.log_hold_entries.max(self.log_keep_entries),
                apply_entries_max: self.apply_entries,
                promotion_lag_entries_max: self.promotion_lag,
                read_timeout_ms: self.read_timeout_ms,
                write_stall_timeout_ms: self.write_stall_timeout_ms,
                ..defaults
            },
        }
    }
}

/// The settings that can be changed at runtime. Their names are those of the options of `serve`, and `log`.
#[derive(Clone, Debug)]
pub struct Settings {
    args: Arc<Mutex<ConfigArgs>>,
    /// The command limit at startup. The request limits were derived from it, so it cannot be exceeded later.
    command_bytes_max: u64,
    /// The source of the values that have no name here.
    tuning: Tuning,
}

/// The name of the log filter's setting.
const LOG: &str = "log";

impl Settings {
    /// The settings of a node that starts with `args`.
    pub fn new(args: ConfigArgs) -> Self {
        Self {
            command_bytes_max: args.command_bytes,
            args: Arc::new(Mutex::new(args)),
            tuning: Tuning::default(),
        }
    }

    /// The settings of a node that starts with `config`.
    pub(crate) fn of(config: &Config) -> Self {
        Self { tuning: config.tuning, ..Self::new(ConfigArgs::of(config)) }
    }

    /// The current values. One that is derived from others is empty.
    pub fn values(&self) -> BTreeMap<String, String> {
        let args = self.args.lock().unwrap_or_else(PoisonError::into_inner);
        let mut values = texts(&fields(&args));
        values.insert(LOG.into(), logging::filter());
        values
    }

    /// Applies `changes` to `raft`: all of them, or none if one is invalid.
    ///
    /// # Errors
    ///
    /// A name is unknown, or a value is invalid. The message says what is allowed.
    pub fn change<C: NodeTypes>(
        &self,
        raft: &Raft<C>,
        changes: BTreeMap<String, String>,
    ) -> Result<(), String> {
        self.change_with(changes, &|config| raft.reconfigure(config))
    }

    pub(crate) fn change_with(
        &self,
        changes: BTreeMap<String, String>,
        reconfigure: &dyn Fn(Config) -> Result<(), ConfigError>,
    ) -> Result<(), String> {
        let mut args = self.args.lock().unwrap_or_else(PoisonError::into_inner);
        let mut fields = fields(&args);
        let mut next = args.clone();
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
        if self.command_bytes_max < next.command_bytes {
            return Err(format!(
                "command-bytes is {}: the node was started for commands of {} bytes; restart it for longer ones",
                next.command_bytes, self.command_bytes_max
            ));
        }
        reconfigure(next.config_with(self.tuning)).map_err(|error| error.to_string())?;
        *args = next;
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
