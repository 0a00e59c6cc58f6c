//! The memory limits under test.

use clap::ValueEnum;
use openconsensus::{Config, SnapshotPolicy, Tuning};
use openconsensus_network_grpc::GrpcConfig;

/// A set of memory limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Limits {
    /// The limits of `Config::default()`.
    Default,
    /// A fraction of the defaults, which exposes unbounded growth sooner.
    Small,
}

const MIB: u64 = 1 << 20;

/// The node configuration. The election timeout is long so that CPU saturation causes no elections. Log
/// retention is short because this benchmark measures memory, not disks.
pub(crate) fn node(limits: Limits) -> Config {
    let config = Config {
        election_timeout_ms: 2000,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(5000),
        log_keep_entries: 2000,
        tuning: Tuning {
            heartbeat_interval_ms: Some(100),
            write_stall_timeout_ms: 60_000,
            log_hold_entries_max: 50_000,
            ..Tuning::default()
        },
        ..Config::default()
    };
    match limits {
        Limits::Default => config,
        Limits::Small => Config {
            command_bytes_max: MIB / 4,
            uncommitted_bytes_max: 16 * MIB,
            tuning: Tuning {
                append_bytes_max: MIB / 4,
                inflight_bytes_max: 4 * MIB,
                tail_bytes_max: 8 * MIB,
                apply_bytes_max: 8 * MIB,
                receive_bytes_max: 8 * MIB,
                ..config.tuning
            },
            ..config
        },
    }
}

/// The network configuration.
pub(crate) fn network(limits: Limits) -> GrpcConfig {
    let config = GrpcConfig::new("memory");
    match limits {
        Limits::Default => config,
        Limits::Small => GrpcConfig {
            queue_bytes_max: 5 * MIB,
            message_bytes_max: 2 * MIB,
            stream_window_bytes: MIB,
            snapshot_chunk_bytes: 65_536,
            ..config
        },
    }
}
