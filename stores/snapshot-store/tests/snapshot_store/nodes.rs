//! Whole nodes on the snapshot store. Each state type compiles a node of its own.

mod cluster;
mod edits;
#[expect(dead_code, reason = "shared with main.rs")]
mod helpers;
mod kill;
mod large;
mod upgrades;
