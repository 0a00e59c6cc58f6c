//! Campaigns against clusters of real `kv` and `shards` processes: real sockets, real disks, real signals.
//!
//! Clients write, read and compare-and-set while the campaign kills, pauses and restarts processes and cuts, slows and
//! resets the connections between them. Every operation is recorded with its outcome by this one process, so that no
//! clock but its own matters. In the end the history must be linearizable, and after each healing there must have been service
//! again within a deadline. All nodes of `kv` must hold the same. In `shards`, regions split and move all the while, and money moves
//! between them: there must never be more or less of it, and in the end each region must have all of its replicas.
//!
//! - [`Campaign`] says how long, with which seed, and against what; [`Campaign::run`] returns a [`Summary`].
//! - [`Fault`] is what can be done to the nodes, whatever they are. [`Link`] is one direction between two nodes: a proxy that each message
//!   passes.
//!
//! The processes are this program itself, started with `kv` or `shards` as its first argument, so that nothing else need be built.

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

/// An error in words: what went wrong in the world around the campaign, or what the campaign has found.
pub type Error = String;
