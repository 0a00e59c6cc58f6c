//! The status of a whole cluster, from the status of each member.

mod clocks;
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod non_members;
mod priorities;
// `status` and the dashboard each use a part of these two.
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod remarks;
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod report;
mod survey;
#[cfg(feature = "dashboard")]
mod writes;

#[cfg(feature = "dashboard")]
pub(crate) use remarks::Topic;
pub use report::{ClusterStatus, MemberStatus};
pub use survey::cluster_status;
#[cfg(feature = "cli")]
pub(crate) use survey::wrong_pin;
#[cfg(feature = "dashboard")]
pub(crate) use {survey::cluster_status_at, writes::Writes};
