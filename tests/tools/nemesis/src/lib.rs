//! Fault injection against clusters of `kv`, `shards` and `lease` processes, with real sockets, disks and
//! signals.
//!
//! Clients write, read and compare-and-set while the nemesis kills, pauses and restarts the processes, and
//! cuts, slows and resets their connections. This one process records every operation and its outcome, so
//! only its clock matters.
//!
//! The history must be linearizable, and writes must resume within a deadline after each fault is healed. All
//! `kv` nodes must converge to the same state. In `shards`, regions split and move throughout while a bank
//! workload transfers money between them: the total must never change, and every region must end with all its
//! replicas. Clients of `lease` acquire, release and read leases: each has one holder at a time, and its
//! fencing tokens grow.
//!
//! - [`Campaign`] holds the settings of a run, and [`Campaign::run`] returns a [`Summary`].
//! - [`Rollout`] replaces the faults with an orchestrator that obeys the readiness route, and starts nodes
//!   with mistakes, with stray processes that start beside the cluster, or with another cluster on machines
//!   that it lists.
//! - [`Fault`] lists the faults that apply to all programs.
//!
//! Nodes of `kv` and `shards` run this same executable, with their name as the first argument. Only `lease`
//! must be built separately.

#![forbid(unsafe_code)]

mod campaign;
mod cluster;
mod fault;
mod load;
mod processes;
mod rollout;
mod seen;
mod sharded;
mod summary;
mod target;

pub use campaign::{Against, Campaign, Failed, recheck};
pub use fault::Fault;
pub use load::{KvHistory, Reads};
pub use rollout::{Rollout, RolloutKind};
pub use seen::Seen;
pub use summary::Summary;

/// The description of a violation, or of a failure of the harness.
pub type Error = String;
