//! The tests of the snapshot store's files and state machine. Those of whole nodes are in `nodes.rs`.

mod conformance;
mod golden;
mod helpers;
mod opening;
mod types;
