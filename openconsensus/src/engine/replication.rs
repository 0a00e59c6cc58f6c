//! Log replication: the leader, its followers, and the writes that they forward.

pub(super) mod commit;
pub(super) mod follower;
pub(super) mod forward;
pub(super) mod leader;
pub(super) mod peers;
pub(super) mod progress;
pub(super) mod replicate;
pub(super) mod tick;
