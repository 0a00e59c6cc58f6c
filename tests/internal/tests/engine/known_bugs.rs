//! Engine regression tests for published bugs of other Raft implementations.
//!
//! Each test cites the reports, describes the bug, and states the rule that prevents it in this library.

mod clients;
mod commit;
pub(crate) mod common;
mod elections;
mod liveness;
mod membership;
mod network;
mod reads;
mod replication;
mod snapshots;
mod standalone;
mod storage;
mod transfer;
mod variations;
