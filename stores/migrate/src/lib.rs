//! Migration from storage format 1.
//!
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod directory;
mod error;
mod ids;
mod log;
mod single_store;
mod snapshot;
mod state;
mod swap;
#[cfg(test)]
mod tests;
mod v1;

pub use directory::{Options, Report, is_interrupted, migrate, undo};
pub use error::MigrateError;
pub use ids::store_id;
pub use single_store::{migrate_log, migrate_state, migrate_wal_with_codec};
pub use v1::{AppliedStateV1, MembershipV1};
