//! Log replication: sending entries to followers, appending them there, and advancing the commit index.

mod commit;
pub(super) mod follower;
mod send;
