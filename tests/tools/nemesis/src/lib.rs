//! Fault injection against clusters of `kv` and `shards` processes, with real sockets, disks and signals.
//!
//! Clients write, read and compare-and-set while the nemesis kills, pauses and restarts the processes, and cuts, slows
//! and resets their connections. This one process records every operation and its outcome, so only its clock matters.
//!
//! The history must be linearizable, and writes must resume within a deadline after each fault is healed. All `kv`
//! nodes must converge to the same state. In `shards`, regions split and move throughout while a bank workload
//! transfers money between them: the total must never change, and every region must end with all its replicas.
//!
//! - [`Campaign`] holds the settings of a run, and [`Campaign::run`] returns a [`Summary`].
//! - [`Fault`] lists the faults that apply to both programs.
//! - [`Link`] is the proxy that carries the messages from one node to another.
//!
//! The nodes run this same executable, with `kv` or `shards` as the first argument, so nothing else needs to be built.

#![forbid(unsafe_code)]

mod campaign;
mod cluster;
mod fault;
mod link;
mod load;
mod processes;
mod seen;
mod sharded;
mod summary;
mod target;

pub use campaign::{Against, Campaign, Failed, recheck};
pub use fault::Fault;
pub use link::{Link, LinkState};
pub use load::{KvHistory, Reads};
pub use seen::Seen;
pub use summary::Summary;

/// The description of a violation, or of a failure of the harness.
pub type Error = String;
