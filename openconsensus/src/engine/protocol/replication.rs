//! Log replication: sending entries to followers, appending them there, and advancing the commit index.

mod commit;
mod follower;
mod send;
mod tracking;
