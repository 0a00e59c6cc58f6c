//! In-memory log storage and key-value state machine, for tests, examples and benchmarks.
//!
//! [`MemLog`] is a [`RaftLogStorage`](openconsensus::RaftLogStorage) for any
//! [`TypeConfig`](openconsensus::TypeConfig). [`MemStateMachine`] applies the commands of [`kv`], and
//! [`KvReader`] reads it concurrently. Both stores keep their data in a shared handle, so a test can restart
//! a node from it.

#![forbid(unsafe_code)]

mod groups;
pub mod kv;
mod log;
mod reader;
mod snapshot;
mod state_machine;
mod witness;

pub use groups::MemGroups;
pub use log::{MemLog, MemLogReader};
pub use reader::{KvReader, KvView};
pub use state_machine::{KvDisk, MemStateMachine};
pub use witness::MemWitnessStorage;
