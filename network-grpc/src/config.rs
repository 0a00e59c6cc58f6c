//! `GrpcConfig`: the limits and timeouts of the transport, validated when the network is created.

use std::ops::RangeInclusive;
use std::time::Duration;

use openconsensus::{ConfigError, Tuning};

/// The cluster name, limits and timeouts of the gRPC transport.
///
/// The defaults of [`GrpcConfig::new`] suit one data centre. All nodes must use the same `cluster`, and
/// should use the same limits.
///
/// ```
/// use openconsensus_network_grpc::GrpcConfig;
///
/// let config = GrpcConfig { backoff_ms_max: 500, ..GrpcConfig::new("orders") };
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcConfig {
    /// The cluster name, which must not be empty. Nodes with different names reject each other. This catches
    /// misconfiguration and is not authentication.
    pub cluster: String,
    /// Whether a [`GrpcServer`](crate::GrpcServer) may accept plaintext on an address other than loopback.
    /// Any process that reaches the port can then act as a node, so set it only where the network
    /// authenticates its callers, as a service mesh does. Default `false`.
    pub insecure: bool,

    /// The maximum queued messages per peer and lane. 1 to 1,000,000; default 65,536.
    pub queue_messages_max: u64,
    /// The maximum queued bytes per peer and lane. A larger message is queued alone. Keep it above the core's
    /// `inflight_bytes_max`. 1 KiB to 1 TiB; default 32 MiB.
    pub queue_bytes_max: u64,
    /// The largest request that this node sends or accepts. Larger appends are split, and a command that does
    /// not fit fails with `TooLarge`, so keep it well above the core's `command_bytes_max`. 1 KiB to 1 GiB;
    /// default 16 MiB.
    pub message_bytes_max: u64,
    /// The HTTP/2 flow control window per call, which also caps the bytes in flight from a peer. 64 KiB to 1
    /// GiB; default 16 MiB, like the core's `inflight_bytes_max`. See [`for_tuning`](Self::for_tuning).
    pub stream_window_bytes: u64,
    /// The maximum client connections to the application's services; peers do not count. Calls on further
    /// ones fail with `RESOURCE_EXHAUSTED`. Each takes a file descriptor and up to `stream_window_bytes` plus
    /// 4 MiB of memory. 1 to 1,000,000; default 1000.
    pub client_connections_max: u64,
    /// The maximum snapshot bytes per request. 512 to half of `message_bytes_max`; default 256 KiB.
    pub snapshot_chunk_bytes: u64,

    /// The timeout for connecting to a peer, including the handshake. It doubles after each timeout, up to
    /// `keepalive_timeout_ms`. A DNS lookup that takes longer serves the next attempt. It also bounds inbound
    /// handshakes. 10 to 600,000; default 1000.
    pub connect_timeout_ms: u64,
    /// The upper bound of the first random reconnect delay, which doubles with each failure. 1 to 60,000;
    /// default 20.
    pub backoff_ms_min: u64,
    /// The maximum reconnect delay. A message from the peer ends the delay. At least `backoff_ms_min`, at
    /// most 600,000; default 1000.
    pub backoff_ms_max: u64,
    /// The interval for pinging idle connections and probing unreachable peers. 10 to 3,600,000;
    /// default 2000.
    pub keepalive_interval_ms: u64,
    /// Closes a connection that receives no byte for `keepalive_interval_ms` plus this timeout, or that makes
    /// no first call within this timeout alone. A client gets up to a minute more to receive large responses.
    /// 10 to 3,600,000; default 5000.
    pub keepalive_timeout_ms: u64,
    /// How long [`Serving::shutdown`](crate::Serving::shutdown) waits for calls in flight. 0 to 3,600,000;
    /// default 2000.
    pub shutdown_grace_ms: u64,
}

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

/// An upper bound on the size of a vote, a heartbeat or a response.
const SMALL_MESSAGE_BYTES: u64 = 256;

impl GrpcConfig {
    /// The default settings for the named cluster.
    pub fn new(cluster: impl Into<String>) -> Self {
        Self {
            cluster: cluster.into(),
            insecure: false,
            queue_messages_max: 65_536,
            queue_bytes_max: 32 * MIB,
            message_bytes_max: 16 * MIB,
            stream_window_bytes: 16 * MIB,
            client_connections_max: 1000,
            snapshot_chunk_bytes: 256 * KIB,
            connect_timeout_ms: 1000,
            backoff_ms_min: 20,
            backoff_ms_max: 1000,
            keepalive_interval_ms: 2000,
            keepalive_timeout_ms: 5000,
            shutdown_grace_ms: 2000,
        }
    }

    /// Raises the window and the queue limit, so that they admit `tuning.inflight_bytes_max`. The defaults
    /// already fit each other.
    #[must_use]
    pub fn for_tuning(mut self, tuning: &Tuning) -> Self {
        self.stream_window_bytes = self.stream_window_bytes.max(tuning.inflight_bytes_max.min(GIB));
        self.queue_bytes_max = self.queue_bytes_max.max(tuning.inflight_bytes_max.saturating_mul(2).min(TIB));
        self
    }

    /// Checks every setting. [`GrpcNetwork::new`](crate::GrpcNetwork::new) also calls this.
    ///
    /// # Errors
    ///
    /// The first invalid setting, with the reason and the allowed range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.cluster.is_empty() {
            return Err(ConfigError {
                name: "cluster (length)",
                value: 0,
                reason: "nodes need the name to reject peers from other clusters",
                allowed: "1 or more characters".into(),
            });
        }
        self.check_limits()?;
        self.check_timeouts()
    }

    /// An upper bound on the send and receive buffers for `peers` peers. Each snapshot transfer adds a few
    /// chunks.
    pub fn memory_bytes_max(&self, peers: u64) -> u64 {
        let urgent = self.queue_bytes_max.min(self.queue_messages_max.saturating_mul(SMALL_MESSAGE_BYTES));
        let bulk = self.queue_bytes_max.max(self.message_bytes_max);
        // Each lane holds one batch being sent, one request being reassembled, and a flow control window in
        // each direction.
        let lane = self
            .message_bytes_max
            .saturating_mul(2)
            .saturating_add(self.stream_window_bytes.saturating_mul(2));
        urgent.saturating_add(bulk).saturating_add(lane.saturating_mul(2)).saturating_mul(peers)
    }

    fn check_limits(&self) -> Result<(), ConfigError> {
        let memory = "the limit must admit one message and fit in memory";
        check("queue_messages_max", self.queue_messages_max, 1..=1_000_000, memory)?;
        check("queue_bytes_max", self.queue_bytes_max, KIB..=TIB, memory)?;
        check("message_bytes_max", self.message_bytes_max, KIB..=GIB, memory)?;
        check(
            "stream_window_bytes",
            self.stream_window_bytes,
            64 * KIB..=GIB,
            "the initial HTTP/2 window is 64 KiB, and the bytes in flight must fit in memory",
        )?;
        check(
            "client_connections_max",
            self.client_connections_max,
            1..=1_000_000,
            "each connection takes a file descriptor",
        )?;
        check(
            "snapshot_chunk_bytes",
            self.snapshot_chunk_bytes,
            // A request holds one chunk and a few bytes of framing.
            512..=self.message_bytes_max / 2,
            "a chunk must fit into a request",
        )
    }

    fn check_timeouts(&self) -> Result<(), ConfigError> {
        let attempts = "frequent attempts burden the peer, and rare ones delay reconnection";
        check("connect_timeout_ms", self.connect_timeout_ms, 10..=600_000, attempts)?;
        check("backoff_ms_min", self.backoff_ms_min, 1..=60_000, attempts)?;
        check("backoff_ms_max", self.backoff_ms_max, self.backoff_ms_min..=600_000, attempts)?;
        let pings = "frequent pings burden the peer, and rare ones detect a dead connection late";
        check("keepalive_interval_ms", self.keepalive_interval_ms, 10..=3_600_000, pings)?;
        check("keepalive_timeout_ms", self.keepalive_timeout_ms, 10..=3_600_000, pings)?;
        check(
            "shutdown_grace_ms",
            self.shutdown_grace_ms,
            0..=3_600_000,
            "a longer shutdown would appear to hang",
        )
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    /// The cap on the connect timeout, which doubles after each timeout.
    pub(crate) fn connect_timeout_max(&self) -> Duration {
        self.connect_timeout().max(self.keepalive_timeout())
    }

    pub(crate) fn keepalive_interval(&self) -> Duration {
        Duration::from_millis(self.keepalive_interval_ms)
    }

    pub(crate) fn keepalive_timeout(&self) -> Duration {
        Duration::from_millis(self.keepalive_timeout_ms)
    }

    /// [`message_bytes_max`](Self::message_bytes_max) as a `usize`.
    pub(crate) fn message_bytes_max_usize(&self) -> usize {
        usize::try_from(self.message_bytes_max).unwrap_or(usize::MAX)
    }

    /// [`stream_window_bytes`](Self::stream_window_bytes) as a `u32`. It is at most 1 GiB, so it fits.
    pub(crate) fn stream_window_u32(&self) -> u32 {
        u32::try_from(self.stream_window_bytes).unwrap_or(u32::MAX / 4)
    }
}

fn check(
    name: &'static str,
    value: u64,
    allowed: RangeInclusive<u64>,
    reason: &'static str,
) -> Result<(), ConfigError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let allowed = format!("{} to {}", allowed.start(), allowed.end());
    Err(ConfigError { name, value, reason, allowed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_valid() {
        assert_eq!(GrpcConfig::new("c").validate(), Ok(()));
    }

    #[test]
    fn window_covers_inflight_limit() {
        assert_eq!(GrpcConfig::new("c").for_tuning(&Tuning::default()), GrpcConfig::new("c"));
        for (inflight_bytes_max, window) in [(64 * MIB, 64 * MIB), (u64::MAX, GIB)] {
            let config = GrpcConfig::new("c").for_tuning(&Tuning { inflight_bytes_max, ..Tuning::default() });
            assert_eq!((config.stream_window_bytes, config.validate()), (window, Ok(())));
        }
    }

    #[test]
    fn invalid_setting_reports_reason_and_range() {
        let invalid = GrpcConfig { backoff_ms_max: 1, ..GrpcConfig::new("c") };
        assert_eq!(
            invalid.validate().unwrap_err().to_string(),
            "backoff_ms_max is 1: frequent attempts burden the peer, and rare ones delay reconnection; \
             allowed: 20 to 600000"
        );
        type Mutation = fn(&mut GrpcConfig);
        let invalid: [(&str, Mutation); 13] = [
            ("cluster (length)", |c| c.cluster.clear()),
            ("queue_messages_max", |c| c.queue_messages_max = 0),
            ("queue_bytes_max", |c| c.queue_bytes_max = 0),
            ("message_bytes_max", |c| c.message_bytes_max = u64::MAX),
            ("stream_window_bytes", |c| c.stream_window_bytes = 1),
            ("client_connections_max", |c| c.client_connections_max = 0),
            ("snapshot_chunk_bytes", |c| c.snapshot_chunk_bytes = c.message_bytes_max),
            ("connect_timeout_ms", |c| c.connect_timeout_ms = 0),
            ("backoff_ms_min", |c| c.backoff_ms_min = 0),
            ("backoff_ms_max", |c| c.backoff_ms_max = u64::MAX),
            ("keepalive_interval_ms", |c| c.keepalive_interval_ms = 0),
            ("keepalive_timeout_ms", |c| c.keepalive_timeout_ms = 0),
            ("shutdown_grace_ms", |c| c.shutdown_grace_ms = u64::MAX),
        ];
        for (name, mutate) in invalid {
            let mut config = GrpcConfig::new("c");
            mutate(&mut config);
            assert_eq!(config.validate().unwrap_err().name, name);
        }
    }
}
