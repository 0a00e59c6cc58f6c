//! The commands that make one call.

mod admin;
mod control;
mod data;
mod scan;
mod watch;

pub use admin::{MemberArgs, TransferArgs, member, transfer};
pub use control::{
    CampaignArgs, ConfigArgs, ForgetLeaderArgs, NodeArgs, PauseArgs, PurgeArgs, SnapshotArgs, campaign,
    config, elections, forget_leader, heartbeats, purge, snapshot,
};
pub use data::{CasArgs, DeleteArgs, GetArgs, PutArgs, cas, delete, get, put};
pub use scan::{RangeArgs, ScanArgs, scan};
pub use watch::{WatchArgs, watch};
