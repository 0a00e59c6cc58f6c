//! The client commands.

mod data;
mod scan;
mod watch;

pub use data::{CasArgs, DeleteArgs, GetArgs, PutArgs, cas, delete, get, put};
pub use scan::{RangeArgs, ScanArgs, scan};
pub use watch::{WatchArgs, watch};

use openconsensus_service::cli;
pub use openconsensus_service::cli::{
    campaign, config, elections, forget_leader, heartbeats, member, purge, snapshot, transfer,
};

use crate::KvProgram;

/// The flags of `kv campaign`.
pub type CampaignArgs = cli::CampaignArgs<KvProgram>;

/// The flags of `kv config`.
pub type ConfigArgs = cli::ConfigArgs<KvProgram>;

/// The flags of `kv forget-leader`.
pub type ForgetLeaderArgs = cli::ForgetLeaderArgs<KvProgram>;

/// The flags of `kv member`.
pub type MemberArgs = cli::MemberArgs<KvProgram>;

/// The flags of a command for one node.
pub type NodeArgs = cli::NodeArgs<KvProgram>;

/// The flags of `kv elections` and `kv heartbeats`.
pub type PauseArgs = cli::PauseArgs<KvProgram>;

/// The flags of `kv purge`.
pub type PurgeArgs = cli::PurgeArgs<KvProgram>;

/// The flags of `kv snapshot`.
pub type SnapshotArgs = cli::SnapshotArgs<KvProgram>;

/// The flags of `kv transfer`.
pub type TransferArgs = cli::TransferArgs<KvProgram>;
