//! Timeouts and limits.

mod check;
mod memory;
mod options;
mod snapshot_policy;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

pub use options::NodeOptions;
pub use snapshot_policy::SnapshotPolicy;

/// A node's timeouts and limits. Advanced settings are in [`tuning`](Self::tuning) and [`NodeOptions`].
///
/// The defaults suit one data centre. Use the same values on all nodes; [the guide](crate::guide::settings) explains how
/// to choose them. [`Raft::reconfigure`](crate::Raft::reconfigure) changes them at run time.
///
/// ```
/// use openconsensus::Config;
///
/// // Between data centres: ten times the slowest round trip.
/// let config = Config { election_timeout_ms: 1000, ..Config::default() };
/// assert!(config.validate().is_ok());
/// let wrong = Config { election_timeout_ms: 5, ..Config::default() };
/// println!("{}", wrong.validate().unwrap_err());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The minimum election timeout. A follower that hears from no leader campaigns after a random time between this
    /// and [`election_timeout_ms_max`](crate::Tuning::election_timeout_ms_max) (Raft paper, 5.2). A node that has heard
    /// from its leader within this time rejects vote requests (thesis 4.2.3). 10 to 600,000; default 150.
    pub election_timeout_ms: u64,
    /// Enables [lease reads](crate::guide::reads#lease-reads), and bounds the difference between any two nodes' clock
    /// rates in parts per million. With `None`, every linearizable read needs a heartbeat round. 1 to 500,000; default
    /// `None`.
    ///
    /// **If clocks drift by more, lease reads may be stale.** Typical clocks drift by less than 200 ppm and are slewed
    /// by at most 500 ppm.
    ///
    /// A restarted node does not vote for `election_timeout_ms`, or for its previous value if that is longer. It also waits if the
    /// restart has disabled leases.
    pub lease_clock_drift_ppm_max: Option<u64>,
    /// The maximum size of a command. At most `uncommitted_bytes_max`; default 4 MiB.
    pub command_bytes_max: u64,
    /// The maximum bytes of writes in flight on a node, or on all nodes of a [`Host`](crate::Host) together. Each
    /// command counts as its size plus 256 bytes. At the limit, [`write`](crate::Raft::write) waits and
    /// [`try_write`](crate::Raft::try_write) fails. A leader also admits nothing while this many bytes of its log, from
    /// any term, are not yet committed and durable. 1 KiB to 1 TiB; default 64 MiB.
    ///
    /// On a host, one group may use half of what the others leave free. Small reserves for the remaining groups can double
    /// the total, and each group may always have one command in flight.
    pub uncommitted_bytes_max: u64,
    /// Whether followers forward writes and membership changes to the leader. Otherwise they return `NotLeader` with a
    /// leader hint, for clients that track the leader. Default true.
    pub forward_writes: bool,
    /// Builds a snapshot after this many applied entries, unless `snapshot_after_bytes` or `snapshot_after_ms` triggers
    /// one first. `None` disables this trigger. At least 1; default 100,001.
    ///
    /// If you change it, also choose a [`snapshot_policy`](NodeOptions::snapshot_policy).
    pub snapshot_after_entries: Option<u64>,
    /// Builds a snapshot after about this many applied bytes. The size of a recovered log is estimated. `None`
    /// disables this trigger. At least 1; default 256 MiB and one byte. The same policy applies.
    pub snapshot_after_bytes: Option<u64>,
    /// How many entries that the snapshot covers are retained for lagging peers. Any number; default 10,000.
    pub log_keep_entries: u64,
    /// Advanced settings.
    pub tuning: Tuning,
}

/// The advanced settings of a [`Config`]. Change them in response to a measurement or a log event.
///
/// ```
/// use openconsensus::{Config, Tuning};
///
/// // A link with a long round trip holds more than 16 MiB.
/// let tuning = Tuning { inflight_bytes_max: 64 << 20, ..Tuning::default() };
/// assert!(Config { tuning, ..Config::default() }.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The maximum election timeout. At least one and a half times
    /// [`election_timeout_ms`](crate::Config::election_timeout_ms), to avoid split votes; at most 1,200,000. `None`
    /// means twice `election_timeout_ms`. Default `None`.
    pub election_timeout_ms_max: Option<u64>,
    /// The interval between heartbeats. 1 to half of [`election_timeout_ms`](crate::Config::election_timeout_ms).
    /// `None` means a fifth of it. Default `None`.
    pub heartbeat_interval_ms: Option<u64>,
    /// Whether a node checks that it could win before raising its term (thesis 9.6). Default true.
    pub pre_vote: bool,
    /// Whether a leader steps down after `election_timeout_ms_max` without contact with a quorum (thesis 6.2).
    /// Otherwise a partitioned leader keeps its clients waiting, and nodes that still hear it cannot elect another.
    /// Default true.
    pub check_quorum: bool,
    /// A leader steps down when one log write takes longer than this. Until the write completes, a node neither
    /// campaigns nor acknowledges heartbeats.
    ///
    /// A leader also asks another voter to take over when it has uncommitted entries and no quorum has made progress
    /// for this long. It does the same when committed entries wait this long to be applied, and after six times
    /// as long if another voter is much faster. These waits double if that does not help. See
    /// [the rules](crate::guide::health#the-rules).
    ///
    /// It must exceed a round trip, a slow fsync and the time to write `uncommitted_bytes_max` bytes. 10 to 3,600,000;
    /// default 5000.
    pub write_stall_timeout_ms: u64,
    /// The maximum bytes of entries per append. A larger entry is sent alone. 1 KiB to 1 GiB; default 1 MiB.
    pub append_bytes_max: u64,
    /// The maximum unacknowledged appends per peer. 1 to 1,000,000; default 256.
    pub inflight_appends_max: u64,
    /// The maximum unacknowledged bytes per peer. At least `append_bytes_max`; default 16 MiB.
    pub inflight_bytes_max: u64,
    /// The size of the cache of recent durable entries. Entries that are not yet durable are kept in addition. A node on a
    /// [`Host`](crate::Host) caches only what its state machine or a peer still needs. 0 to 1 TiB; default 32 MiB.
    pub tail_bytes_max: u64,
    /// [`Raft::receive`](crate::Raft::receive) applies backpressure while more bytes of messages than this are
    /// unprocessed. A host has one limit for all groups, fixed at its start. 1 KiB to 1 TiB; default 32 MiB.
    pub receive_bytes_max: u64,
    /// The maximum entries per call of [`apply`](crate::RaftStateMachine::apply). 1 to 1,000,000; default 4096.
    pub apply_entries_max: u64,
    /// The maximum bytes queued for the state machine. Further entries wait in the log. 1 KiB to 1 TiB; default 32 MiB.
    pub apply_bytes_max: u64,
    /// Builds a snapshot this long after the previous one or the node's start, if anything was applied since. `None`
    /// disables this trigger. At least 1; default `None`.
    pub snapshot_after_ms: Option<u64>,
    /// Lowers the three snapshot thresholds by a random percentage up to this, so that nodes do not all build at once.
    /// 0 to 50; default 10.
    pub snapshot_jitter_percent: u64,
    /// Caps the size of the entries that `log_keep_entries` retains. The size of a recovered log is estimated.
    /// [`u64::MAX`] means no limit. Default 128 MiB.
    pub log_keep_bytes: u64,
    /// How many entries that the snapshot covers may be retained for a peer that is slow, absent or receiving a
    /// snapshot. [`NodeOptions::log_hold_bytes_max`] limits their size. At least `log_keep_entries`; default 1,000,000.
    pub log_hold_entries_max: u64,
    /// Aborts a snapshot transfer after this long without progress. The network must move 64 KiB in half this time. An
    /// interrupted transfer resumes if the leader reconnects within it. 100 to 3,600,000; default 10,000.
    pub snapshot_progress_timeout_ms: u64,
    /// How long the leader waits for the response to a snapshot after its last byte. It then probes the peer, and waits again if
    /// that is still installing. Otherwise the transfer fails. A node also reports a fault once a build or flush has taken
    /// this long, or an install has read no data for this long. 100 to 86,400,000; default 300,000.
    pub snapshot_install_timeout_ms: u64,
    /// The maximum concurrent snapshot sends, and separately installs, per node or [`Host`](crate::Host). Voters go first, and
    /// one may exceed a limit that learners alone fill. 1 to 1000; default 8.
    pub snapshots_max: u64,
    /// The same limit for each peer or peer host. At least 1; default 4.
    pub snapshots_per_peer_max: u64,
    /// Throttles snapshot traffic in both directions together, per node or [`Host`](crate::Host). It must allow twice
    /// `snapshots_max` transfers 64 KiB each in half of `snapshot_progress_timeout_ms`, which is 209,716 by default.
    /// `None` means no limit. Default `None`.
    pub snapshot_bytes_per_second_max: Option<u64>,
    /// The maximum unsent entries for a learner that is promoted, and for the target of a leadership transfer. Those in
    /// flight count too, until that node has shown that it keeps pace. Any number; default 1000.
    pub promotion_lag_entries_max: u64,
    /// The timeout of a leadership transfer, during which writes wait. 10 to 600,000; default 500.
    pub transfer_timeout_ms: u64,
    /// How long a leader that is deposed, or cannot commit for the stall timeout, waits for the outcome of its writes before it returns
    /// [`Unknown`](crate::WriteError::Unknown). 0 to 600,000; default 2000.
    pub write_outcome_timeout_ms: u64,
    /// How long a read waits for the leader's confirmation, and again for the local apply. Forwarded writes and
    /// membership changes wait as long for the leader's response, and again for their entry. It also bounds a
    /// membership change on a deposed leader. 10 to 600,000; default 5000.
    pub read_timeout_ms: u64,
    /// The minimum interval between metrics updates. Histograms use twenty times this. 0 to 60,000; default 5.
    ///
    /// On a [`Host`](crate::Host), 0 counts as 1.
    pub metrics_interval_ms: u64,
}

/// Larger snapshot chunks are split into pieces of this size, so that progress is visible.
pub(crate) const PIECE_BYTES_MAX: usize = 64 << 10;

/// How many sent snapshot bytes are retained for a resume. This exceeds what a connection buffers. A peer that lacks more must
/// get the whole snapshot again.
pub(crate) const RESUME_BUFFER_BYTES_MAX: usize = 24 << 20;

/// The memory that a write needs in addition to its command: its entry, its place in the queue and its response slot. A
/// million empty commands thus count as 256 MB instead of zero.
pub(crate) const WRITE_OVERHEAD_BYTES: u64 = 256;

/// The longest pause between attempts to connect, in a network that does not state its own.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(1);

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;

const SNAPSHOT_AFTER_BYTES: u64 = 256 * MIB;

impl Default for Config {
    fn default() -> Self {
        Self {
            election_timeout_ms: 150,
            lease_clock_drift_ppm_max: None,
            command_bytes_max: 4 * MIB,
            uncommitted_bytes_max: 64 * MIB,
            forward_writes: true,
            snapshot_after_entries: Some(snapshot_policy::DEFAULT_ENTRIES),
            snapshot_after_bytes: Some(snapshot_policy::DEFAULT_BYTES),
            log_keep_entries: 10_000,
            tuning: Tuning::default(),
        }
    }
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            election_timeout_ms_max: None,
            heartbeat_interval_ms: None,
            pre_vote: true,
            check_quorum: true,
            write_stall_timeout_ms: 5000,
            append_bytes_max: MIB,
            inflight_appends_max: 256,
            inflight_bytes_max: 16 * MIB,
            tail_bytes_max: 32 * MIB,
            receive_bytes_max: 32 * MIB,
            apply_entries_max: 4096,
            apply_bytes_max: 32 * MIB,
            snapshot_after_ms: None,
            snapshot_jitter_percent: 10,
            log_keep_bytes: 128 * MIB,
            log_hold_entries_max: 1_000_000,
            snapshot_progress_timeout_ms: 10_000,
            snapshot_install_timeout_ms: 300_000,
            snapshots_max: 8,
            snapshots_per_peer_max: 4,
            snapshot_bytes_per_second_max: None,
            promotion_lag_entries_max: 1000,
            transfer_timeout_ms: 500,
            write_outcome_timeout_ms: 2000,
            read_timeout_ms: 5000,
            metrics_interval_ms: 5,
        }
    }
}

impl Config {
    /// The effective maximum election timeout.
    pub fn election_timeout_ms_max(&self) -> u64 {
        self.tuning.election_timeout_ms_max.unwrap_or(self.election_timeout_ms.saturating_mul(2))
    }

    /// The effective heartbeat interval.
    pub fn heartbeat_interval_ms(&self) -> u64 {
        self.tuning.heartbeat_interval_ms.unwrap_or(self.election_timeout_ms / 5)
    }

    /// The [start wait](crate::guide::identity#the-start-wait) of a standalone node whose network has this
    /// [`reconnect_delay`](crate::RaftNetwork::reconnect_delay).
    pub fn start_wait(&self, reconnect_delay: Duration) -> Duration {
        // A leader that has lost its quorum with this node is silent until it campaigns, after two timeouts more than others.
        let silence = reconnect_delay.max(Duration::from_millis(3 * self.election_timeout_ms_max()));
        // It may step down one timeout after this node's start. And a candidate repeats a lost request once per timeout.
        silence + Duration::from_millis(self.election_timeout_ms_max() + self.heartbeat_interval_ms())
    }
}

/// A validated configuration, from [`Config::validate`] or [`change`](Self::change). Cheap to clone.
///
/// Only a program that drives the [`engine`](crate::engine) itself needs to create one. A node takes a
/// [`Config`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidConfig(Arc<Settings>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Settings {
    config: Config,
    options: NodeOptions,
}

impl Deref for ValidConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0.config
    }
}

impl From<ValidConfig> for Config {
    /// Returns the settings, to modify them for [`ValidConfig::change`].
    fn from(valid: ValidConfig) -> Self {
        Arc::unwrap_or_clone(valid.0).config
    }
}

impl ValidConfig {
    #[inline]
    pub(crate) fn stall_timeout(&self) -> Duration {
        Duration::from_millis(self.tuning.write_stall_timeout_ms)
    }

    /// The longest pause of this node's monotonic clock that may go undetected. Leases are shortened by this much.
    pub(crate) fn clock_stop_allowance(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms) / 16
    }
}

impl Default for ValidConfig {
    /// [`Config::default`], which is valid.
    fn default() -> Self {
        Self(Arc::default())
    }
}
