//! Timeouts and limits.

mod check;
mod memory;
mod retained_log;
mod snapshot_policy;
mod table;
mod unstable;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::error::ConfigError;

pub use snapshot_policy::SnapshotPolicy;
use table::settings;
pub use unstable::UnstableSettings;

settings! {
    /// A node's timeouts and limits. Advanced settings are in [`tuning`](Self::tuning).
    ///
    /// The defaults suit one data centre. Use the same values on all nodes; [the guide](crate::guide::sizing)
    /// explains how to choose them. [`Raft::reconfigure`](crate::Raft::reconfigure) changes them at run time.
    ///
    /// Build it with `..Config::default()`, and a [`Tuning`] likewise, because any release may add fields.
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
    #[within(config)]
    pub struct Config {
        /// The minimum election timeout. A follower that hears from no leader campaigns after a random time
        /// between this and [`election_timeout_ms_max`](crate::Tuning::election_timeout_ms_max) (Raft paper,
        /// 5.2). A node that has heard from its leader within this time rejects vote requests (thesis 4.2.3).
        ///
        /// See [how to choose it](crate::guide::sizing#elections-and-timeouts).
        #[default(150)]
        #[allowed(10..=600_000, "shorter is below timer resolution, and longer makes failover slow")]
        pub election_timeout_ms: u64,
        /// Enables [lease reads](crate::guide::reads#lease-reads), and bounds the difference between any two
        /// nodes' clock rates in parts per million. With `None`, every linearizable read needs a heartbeat
        /// round.
        ///
        /// **If clocks drift by more, lease reads may be stale.** Typical clocks drift by less than 200 ppm
        /// and are slewed by at most 500 ppm, so 1000 suits them.
        ///
        /// The leader shortens its lease by that drift, and by a sixteenth of `election_timeout_ms` for
        /// suspensions that are too short to detect. With 150 ms and 1000 ppm, a lease ends about 140 ms
        /// after the heartbeat was sent, unless later heartbeats extend it.
        ///
        /// A restarted node does not vote for `election_timeout_ms`, or for its previous value if that is
        /// longer. It also waits if the restart has disabled leases.
        #[default(None)]
        #[allowed(1..=500_000, "all clocks drift, and a lease must outlast the next heartbeat; use None for no leases")]
        pub lease_clock_drift_ppm_max: Option<u64>,
        /// The maximum bytes of writes in flight on a node, or on all nodes of a [`Host`](crate::Host)
        /// together. Each command counts as its size plus 256 bytes. At the limit,
        /// [`write`](crate::Raft::write) waits and [`try_write`](crate::Raft::try_write) fails. A leader also
        /// admits nothing while this many bytes of its log, from any term, are not yet committed and durable.
        ///
        /// On a host, one group may use half of what the others leave free. Small reserves for the remaining
        /// groups can double the total, and each group may always have one command in flight.
        #[default(64 * MIB)]
        #[allowed(KIB..=TIB, MEMORY)]
        pub uncommitted_bytes_max: u64,
        /// The maximum size of a command. Large commands delay later ones.
        #[default(4 * MIB)]
        #[allowed(1..=config.uncommitted_bytes_max, "a command larger than the write budget could never be admitted")]
        pub command_bytes_max: u64,
        /// Whether followers forward writes and membership changes to the leader. Otherwise they return
        /// `NotLeader` with a leader hint, for clients that track the leader.
        #[default(true)]
        pub forward_writes: bool,
        /// Builds a snapshot after this many applied entries, unless `snapshot_after_bytes` or
        /// `snapshot_after_ms` triggers one first. `None` disables this trigger.
        #[default(Some(100_000))]
        #[allowed(1..=NUMBER_MAX, TRIGGER)]
        pub snapshot_after_entries: Option<u64>,
        /// Builds a snapshot after about this many applied bytes. The size of a recovered log is estimated.
        /// `None` disables this trigger. A [small disk](crate::guide::sizing#disk) lowers it.
        #[default(Some(256 * MIB))]
        #[allowed(1..=NUMBER_MAX, TRIGGER)]
        pub snapshot_after_bytes: Option<u64>,
        /// Whether those two triggers also wait for a log as large as the latest snapshot.
        #[default(SnapshotPolicy::Proportional)]
        pub snapshot_policy: SnapshotPolicy,
        /// How many entries that the snapshot covers are always kept, for lagging peers.
        #[default(10_000)]
        pub log_keep_entries: u64,
        /// How often the leader [compares the replicas](crate::guide::failures#comparing-replicas), and 0
        /// disables that. `None` means an hour on a supplied store that digests values rather than bytes, and
        /// otherwise never. A [`Host`](crate::Host) compares only the groups that have changed.
        #[default(None)]
        #[allowed(0..=NUMBER_MAX, "use 0 to disable it")]
        pub compare_interval_ms: Option<u64>,
        /// Advanced settings.
        #[default(Tuning::default())]
        pub tuning: Tuning,
        /// For the other crates of this project.
        #[doc(hidden)]
        #[default(UnstableSettings::default())]
        pub unstable: UnstableSettings,
    }
}

settings! {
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
    #[within(config)]
    pub struct Tuning {
        /// The maximum election timeout. `None` means twice
        /// [`election_timeout_ms`](crate::Config::election_timeout_ms).
        #[default(None)]
        #[allowed(
            (3 * config.election_timeout_ms).div_ceil(2)..=1_200_000,
            "too narrow a range of timeouts would split the vote"
        )]
        pub election_timeout_ms_max: Option<u64>,
        /// The interval between heartbeats. `None` means a fifth of
        /// [`election_timeout_ms`](crate::Config::election_timeout_ms).
        #[default(None)]
        #[allowed(
            1..=config.election_timeout_ms / 2,
            "a follower must be able to lose a heartbeat without starting an election"
        )]
        pub heartbeat_interval_ms: Option<u64>,
        /// Whether a node checks that it could win before raising its term (thesis 9.6). Without that, the
        /// election timeout must also cover two fsyncs.
        #[default(true)]
        pub pre_vote: bool,
        /// Whether a leader steps down after `election_timeout_ms_max` without contact with a quorum (thesis
        /// 6.2). Otherwise a partitioned leader keeps its clients waiting, and nodes that still hear it
        /// cannot elect another.
        #[default(true)]
        pub check_quorum: bool,
        /// The stall timeout. A leader steps down when one log write takes longer than this. Until the write
        /// completes, a node neither campaigns nor acknowledges heartbeats.
        ///
        /// A leader also asks another voter to take over when it has uncommitted entries and no quorum has
        /// made progress for this long. It does the same when committed entries wait this long to be applied,
        /// and after six times as long if another voter is much faster. These waits double if that does not
        /// help. See [the rules](crate::guide::health#the-rules).
        ///
        /// It must exceed a round trip, a slow fsync and the time to write `uncommitted_bytes_max` bytes.
        #[default(5000)]
        #[allowed(10..=3_600_000, TIMEOUT)]
        pub write_stall_timeout_ms: u64,
        /// Whether this node, as the leader, makes way for a [faster
        /// voter](crate::guide::health#a-slow-node). Otherwise it still reports its slow store, and still
        /// gives up leadership if it is [stuck](crate::guide::health#the-rules).
        #[default(true)]
        pub slow_leader_transfer: bool,
        /// Whether the measured rates of `apply` and replication limit the writes in flight, in addition to
        /// [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max). Turn it off if the application
        /// has its own admission control. Without any, an overloaded node spends most of its time on writes
        /// whose callers have timed out.
        #[default(true)]
        pub load_control: bool,
        /// Lets followers apply a steady stream of writes in batches, once in this time, which saves CPU
        /// time. `None` means 6 ms, or 80 ms on a [`Host`](crate::Host), and 0 disables it. It is capped at
        /// half the heartbeat interval, and at a quarter of `write_stall_timeout_ms`.
        ///
        /// The leader also waits up to half this time for an append that can carry its commit index. So a
        /// follower's state lags by up to one and a half times this much, and a
        /// [`Freshness::Entry`](crate::Freshness::Entry) read there waits up to half of it. Linearizable
        /// reads and forwarded writes do not wait, nor does a write after a pause.
        #[default(None)]
        pub follower_batching_ms: Option<u64>,
        /// The maximum bytes of entries per append. A larger entry is sent alone.
        #[default(MIB)]
        #[allowed(KIB..=1024 * MIB, MEMORY)]
        pub append_bytes_max: u64,
        /// The maximum unacknowledged appends per peer.
        #[default(256)]
        #[allowed(1..=1_000_000, MEMORY)]
        pub inflight_appends_max: u64,
        /// The maximum unacknowledged bytes per peer. Raise it for a long round trip, together with [the
        /// network's window](crate::guide::sizing#networks). The groups of a [`Host`](crate::Host) share one
        /// such limit for the catch-up of a peer host.
        #[default(16 * MIB)]
        #[allowed(config.tuning.append_bytes_max..=TIB, MEMORY)]
        pub inflight_bytes_max: u64,
        /// The size of the cache of recent durable entries. Entries that are not yet durable are kept in
        /// addition. A node on a [`Host`](crate::Host) caches only what its state machine or a peer still
        /// needs, and the leaders there share one such limit for their peers, beyond 4 KiB each. Raise it if
        /// the counter `catch_up_reads` grows.
        #[default(32 * MIB)]
        #[allowed(0..=TIB, MEMORY)]
        pub tail_bytes_max: u64,
        /// [`Raft::receive`](crate::Raft::receive) applies backpressure while more bytes of messages than
        /// this are unprocessed. A host has one limit for all groups, fixed at its start.
        #[default(32 * MIB)]
        #[allowed(KIB..=TIB, MEMORY)]
        pub receive_bytes_max: u64,
        /// The maximum entries per call of [`apply`](crate::RaftStateMachine::apply).
        #[default(4096)]
        #[allowed(1..=1_000_000, MEMORY)]
        pub apply_entries_max: u64,
        /// The maximum bytes queued for the state machine. Further entries wait in the log.
        #[default(32 * MIB)]
        #[allowed(KIB..=TIB, MEMORY)]
        pub apply_bytes_max: u64,
        /// Builds a snapshot this long after the previous one or the node's start, if anything was applied
        /// since. `None` disables this trigger.
        #[default(None)]
        #[allowed(1..=NUMBER_MAX, TRIGGER)]
        pub snapshot_after_ms: Option<u64>,
        /// Lowers the three snapshot thresholds by a random percentage up to this, so that nodes do not all
        /// build at once.
        #[default(10)]
        #[allowed(0..=50, "jitter must not more than double the snapshot rate")]
        pub snapshot_jitter_percent: u64,
        /// Caps the size of the entries that `log_keep_entries` keeps. The size of a recovered log is
        /// estimated. [`u64::MAX`] means no limit. A [host](crate::guide::groups#what-groups-share) may keep
        /// less, and a [small disk](crate::guide::sizing#disk) lowers any other value.
        #[default(128 * MIB)]
        pub log_keep_bytes: u64,
        /// How many entries that the snapshot covers may be retained for a peer that is slow, absent or
        /// receiving a snapshot.
        #[default(1_000_000)]
        #[allowed(config.log_keep_entries..=u64::MAX, "it cannot be less than the entries that are always retained")]
        pub log_hold_entries_max: u64,
        /// Limits the [log that slow nodes keep on this disk](crate::guide::sizing#the-retained-log), for a
        /// node or for all nodes of a [`Host`](crate::Host) together. [`u64::MAX`] means no limit.
        ///
        /// A voter retains at most this much for lagging or absent peers, in addition to `log_keep_bytes`.
        ///
        /// A follower stops accepting entries while its committed, unapplied entries exceed this limit. So
        /// that a burst does not stop it, a backlog of up to
        /// [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) counts only once it has waited for
        /// an election timeout.
        ///
        /// With `None`, the limit depends on whether the log reports its
        /// [free space](crate::RaftLogStorage::free_space):
        ///
        /// * If it does, the limit is a quarter of the sum of that space and the retained bytes.
        /// * Otherwise it is four times the larger of
        ///   [`snapshot_after_bytes`](crate::Config::snapshot_after_bytes) and `log_keep_bytes`. The node
        ///   then cannot know whether its disk has space to spare. So it uses at most `log_keep_bytes` of the
        ///   limit for entries that only save a peer a snapshot: those that a leader retains for an absent
        ///   member, and those that a follower retains for any peer.
        #[default(None)]
        pub log_hold_bytes_max: Option<u64>,
        /// Aborts a snapshot transfer after this long without progress. The network must move 64 KiB in half
        /// this time. An interrupted transfer resumes if the leader reconnects within it.
        #[default(10_000)]
        #[allowed(100..=3_600_000, TIMEOUT)]
        pub snapshot_progress_timeout_ms: u64,
        /// How long the leader waits for the response to a snapshot after its last byte. It then probes the
        /// peer, and waits again if that is still installing. Otherwise the transfer fails. A node also
        /// reports a fault once a build or flush has taken this long, or an install has read no data for this
        /// long.
        ///
        /// A node cannot tell a slow snapshot call from one that hangs, so raise this if a healthy build,
        /// flush or `current_snapshot` takes longer. On a [`Host`](crate::Host), such a build or install no
        /// longer counts against `snapshots_max`, and a peer whose `apply` stalls for this long counts as
        /// [absent](crate::guide::sizing#the-retained-log).
        #[default(300_000)]
        #[allowed(100..=86_400_000, TIMEOUT)]
        pub snapshot_install_timeout_ms: u64,
        /// The maximum concurrent snapshot sends, and separately installs and the builds that no caller has
        /// asked for, per node or [`Host`](crate::Host). Voters go first, and one may exceed a limit that
        /// learners alone fill. So may one [small snapshot](crate::guide::groups#what-groups-share) beside
        /// large ones, and one build that the log's disk needs. Lower it for slow disks.
        #[default(8)]
        #[allowed(1..=1000, TRANSFERS)]
        pub snapshots_max: u64,
        /// The same limit for each peer or peer host.
        #[default(4)]
        #[allowed(1..=u64::MAX, TRANSFERS)]
        pub snapshots_per_peer_max: u64,
        /// Throttles snapshot traffic in both directions together, per node or [`Host`](crate::Host). It must
        /// allow twice `snapshots_max` transfers 64 KiB each in half of `snapshot_progress_timeout_ms`.
        /// `None` means no limit.
        #[default(None)]
        #[allowed(
            config.tuning.snapshot_rate_min()..=u64::MAX,
            "each transfer must progress before it times out; use None for no limit"
        )]
        pub snapshot_bytes_per_second_max: Option<u64>,
        /// The maximum unsent entries for a learner that is promoted, and for the target of a leadership
        /// transfer. Those in flight count too, until that node has shown that it keeps pace.
        #[default(1000)]
        pub promotion_lag_entries_max: u64,
        /// The timeout of a leadership transfer, during which writes wait.
        #[default(500)]
        #[allowed(10..=600_000, TIMEOUT)]
        pub transfer_timeout_ms: u64,
        /// How long a leader that is deposed, or cannot commit for the stall timeout, waits for the outcome
        /// of its writes before it returns [`Unknown`](crate::WriteError::Unknown).
        #[default(2000)]
        #[allowed(0..=600_000, TIMEOUT)]
        pub write_outcome_timeout_ms: u64,
        /// How long a read waits for the leader's confirmation, and again for the local apply. Forwarded
        /// writes and membership changes wait as long for the leader's response, and again for their entry.
        /// It also bounds a membership change on a deposed leader.
        #[default(5000)]
        #[allowed(10..=600_000, TIMEOUT)]
        pub read_timeout_ms: u64,
        /// The minimum interval between metrics updates. Histograms use twenty times this. On a
        /// [`Host`](crate::Host), 0 counts as 1.
        #[default(5)]
        #[allowed(0..=60_000, TIMEOUT)]
        pub metrics_interval_ms: u64,
    }
}

// The reasons that several ranges share.
const TIMEOUT: &str = "too short to succeed, or too long to detect a failure";
const MEMORY: &str = "a limit must let one batch through and fit into memory";
const TRIGGER: &str = "use None to disable this trigger";
const TRANSFERS: &str = "at least one transfer must run, and each takes memory and a connection";

/// Leaves enough headroom that adding the value to an index or a timestamp cannot overflow.
const NUMBER_MAX: u64 = u64::MAX >> 16;

/// Larger snapshot chunks are split into pieces of this size, so that progress is visible.
pub(crate) const PIECE_BYTES_MAX: usize = 64 << 10;

/// How many sent snapshot bytes are retained for a resume. This exceeds what a connection buffers. A peer
/// that lacks more must get the whole snapshot again.
pub(crate) const RESUME_BUFFER_BYTES_MAX: usize = 24 << 20;

/// The memory that a write needs in addition to its command: its entry, its place in the queue and its
/// response slot. A million empty commands thus count as 256 MB instead of zero.
pub(crate) const WRITE_OVERHEAD_BYTES: u64 = 256;

/// The longest pause between attempts to connect, in a network that does not state its own.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(1);

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;

impl Tuning {
    /// Up to `snapshots_max` sends and as many installs share the bandwidth, and each may wait for all others
    /// to move one piece.
    fn snapshot_rate_min(&self) -> u64 {
        (2 * self.snapshots_max * PIECE_BYTES_MAX as u64 * 2000).div_ceil(self.snapshot_progress_timeout_ms)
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

    /// The [start wait](crate::guide::membership#the-start-wait) of a standalone node whose network has this
    /// [`reconnect_delay`](crate::RaftNetwork::reconnect_delay).
    ///
    /// It is the longer of that delay and the maximum election timeout, plus one such timeout and a heartbeat
    /// interval. With an election timeout of 1 s, that makes 4.2 s.
    ///
    /// On a [`Host`](crate::Host), a maximum election timeout is added to the network's delay, and the wait
    /// counts from the return of `Host::start`. A group that is opened later waits only if a leader has just
    /// called it there.
    pub fn start_wait(&self, reconnect_delay: Duration) -> Duration {
        // A cluster without a leader calls once per timeout, and the first call may be lost while the network
        // connects.
        let silence = reconnect_delay.max(Duration::from_millis(self.election_timeout_ms_max()));
        silence + Duration::from_millis(self.election_timeout_ms_max() + self.heartbeat_interval_ms())
    }
}

/// A validated configuration, from [`Config::validate`] or [`change`](Self::change). Cheap to clone.
///
/// Only a program that drives the [`engine`](crate::engine) itself needs to create one. A node takes a
/// [`Config`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidConfig(Arc<Config>);

impl Deref for ValidConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

impl From<ValidConfig> for Config {
    /// Returns the settings, to modify them for [`ValidConfig::change`].
    fn from(valid: ValidConfig) -> Self {
        Arc::unwrap_or_clone(valid.0)
    }
}

impl ValidConfig {
    #[inline]
    pub(crate) fn stall_timeout(&self) -> Duration {
        Duration::from_millis(self.tuning.write_stall_timeout_ms)
    }

    /// The longest pause of this node's monotonic clock that may go undetected. Leases are shortened by this
    /// much.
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
