//! Timeouts and limits that a node is started with, and that can be changed while it runs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use clap::Args;
use openconsensus::{Config, Raft, Tuning};
use openconsensus_memstore::kv::Kv;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::logging;

/// The values of [`Config`] that are set most often.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ConfigArgs {
    /// A follower campaigns after one to two times this long without a leader
    #[arg(long, default_value_t = 150, value_name = "MS")]
    election_timeout_ms: u64,
    /// The heartbeat interval. Default: a fifth of the election timeout
    #[arg(long, value_name = "MS")]
    heartbeat_interval_ms: Option<u64>,
    /// Build a snapshot after this many entries; 0 disables this trigger
    #[arg(long, default_value_t = 100_000, value_name = "ENTRIES")]
    snapshot_after: u64,
    /// Build a snapshot after this many bytes of entries, and retain at most as many that it covers; 0 for no limit.
    /// Raise it if the state is much larger
    #[arg(long, default_value_t = 256 << 20, value_name = "BYTES")]
    snapshot_after_bytes: u64,
    /// Entries to retain although a snapshot covers them
    #[arg(long, default_value_t = 10_000, value_name = "ENTRIES")]
    log_keep_entries: u64,
    /// Maximum entries to retain for lagging peers that still respond
    #[arg(long, default_value_t = 1_000_000, value_name = "ENTRIES")]
    log_hold_entries: u64,
    /// Maximum size of a command. Use the same value on all nodes
    #[arg(long, default_value_t = 4 << 20, value_name = "BYTES")]
    command_bytes: u64,
    /// Maximum bytes of uncommitted commands on the leader; further writes wait
    #[arg(long, default_value_t = 64 << 20, value_name = "BYTES")]
    uncommitted_bytes: u64,
    /// Maximum lag at which a learner can be promoted
    #[arg(long, default_value_t = 1000, value_name = "ENTRIES")]
    promotion_lag: u64,
    /// How long a read waits for a leader to confirm it
    #[arg(long, default_value_t = 5000, value_name = "MS")]
    read_timeout_ms: u64,
    /// A node is unhealthy if a log write, or the time from commit to apply, takes this long
    #[arg(long, default_value_t = Tuning::default().write_stall_timeout_ms, value_name = "MS")]
    write_stall_timeout_ms: u64,
    /// Enable leader leases for `get --lease`, with this bound on clock drift in parts per million, for example 1000.
    /// Lease reads can be stale if the drift is larger
    #[arg(long, value_name = "PPM")]
    lease_drift_ppm: Option<u64>,
}

impl ConfigArgs {
    /// What they come to, unchecked.
    pub fn config(&self) -> Config {
        let election = self.election_timeout_ms;
        let defaults = Tuning::default();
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
                // Who has a network, or machines, that need long timeouts needs them here too.
                transfer_timeout_ms: defaults
                    .transfer_timeout_ms
                    .max(election.saturating_mul(2))
                    .min(600_000),
                log_hold_entries_max: self.log_hold_entries.max(self.log_keep_entries),
                promotion_lag_entries_max: self.promotion_lag,
                read_timeout_ms: self.read_timeout_ms,
                write_stall_timeout_ms: self.write_stall_timeout_ms,
                ..defaults
            },
        }
    }
}

/// What can be changed of a node that runs: each value under the name that it has as an option of `kv serve`, and `log`.
#[derive(Clone, Debug)]
pub struct Settings {
    args: Arc<Mutex<ConfigArgs>>,
    /// That of the start: what serves clients has been set up for no more.
    command_bytes_max: u64,
}

/// The name of the filter of the log.
const LOG: &str = "log";

impl Settings {
    /// Those of a node that is started with `args`.
    pub fn new(args: ConfigArgs) -> Self {
        Self { command_bytes_max: args.command_bytes, args: Arc::new(Mutex::new(args)) }
    }

    /// As they are now. One that follows from others is empty.
    pub fn values(&self) -> BTreeMap<String, String> {
        let args = self.args.lock().unwrap_or_else(PoisonError::into_inner);
        let mut values = texts(&fields(&args));
        values.insert(LOG.into(), logging::filter());
        values
    }

    /// Changes some of them for `raft`, or none if one is wrong.
    ///
    /// # Errors
    ///
    /// What is wrong, and what would be right.
    pub fn change(&self, raft: &Raft<Kv>, changes: BTreeMap<String, String>) -> Result<(), String> {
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
                .map_err(|_| format!("{name} is empty, but it follows from no other value: name a number"))?;
        }
        if self.command_bytes_max < next.command_bytes {
            return Err(format!(
                "command-bytes is {}: the node was started for commands of {} bytes; restart it for longer ones",
                next.command_bytes, self.command_bytes_max
            ));
        }
        raft.reconfigure(next.config()).map_err(|error| error.to_string())?;
        *args = next;
        log.into_iter().for_each(logging::change);
        Ok(())
    }
}

fn fields(args: &ConfigArgs) -> serde_json::Map<String, Value> {
    match serde_json::json!(args) {
        Value::Object(fields) => fields,
        other => unreachable!("arguments are fields with names, not {other}"),
    }
}

fn texts(fields: &serde_json::Map<String, Value>) -> BTreeMap<String, String> {
    let text = |value: &Value| if value.is_null() { String::new() } else { value.to_string() };
    fields.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}
