//! The tests of the snapshot store, in one binary.

mod cluster;
mod conformance;
mod golden;
mod helpers;
mod kill;
mod opening;
mod types;
mod upgrades;
