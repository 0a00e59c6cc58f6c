//! Log replication: sending entries to followers, appending them there, and advancing the commit index.

mod commit;
pub(super) mod credit;
mod follower;
mod send;
mod tracking;
