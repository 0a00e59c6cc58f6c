//! What only the library's own tests use. `openconsensus-tests` has the parts that applications use too.
//!
//! - [`engines`] is a cluster of bare engines, with the oracles of Raft's safety.
//! - [`scenario`] runs scripts on such a cluster, and [`simulation`] random faults.
//! - [`snapshot_isolation`] checks histories of transactions.

pub mod engines;
#[cfg(doctest)]
mod guide;
// Both simulators use this file, and it is no part of the published API.
#[path = "../../src/lost_stores.rs"]
mod lost_stores;
pub mod scenario;
pub mod simulation;
pub mod snapshot_isolation;
