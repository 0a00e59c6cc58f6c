//! The new data directory of a restore or recovery.

pub(super) use cli_common::new_directory::NewDirectory as NewFolder;

/// What a recovery copies. The node creates the other files again.
pub(super) const STATE: [&str; 2] = ["state.redb", "snapshots"];
pub(super) const LOG_AND_STATE: [&str; 4] = ["log", "log.redb", "state.redb", "snapshots"];
