//! For the tests of a service: a cluster in one process, and checks of its types.
//!
//! The pages `docs/testing.md` and `docs/changing.md` in this crate's directory have examples.

mod cluster;
mod upgrade;

pub use cluster::Cluster;
#[cfg(feature = "snapshot-store")]
pub use openconsensus_snapshot_store::check_round_trip;
pub use upgrade::check_upgrade;
