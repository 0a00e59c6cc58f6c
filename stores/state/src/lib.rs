//! Parts of durable state machines.
//!
//! For your own state machine, [`FileSnapshots`] makes snapshots from a database's copy of itself. For any
//! store of your own, [`sync_and_evict`] makes a restart safe after a failed fsync.
//!
//! The rest is what the supplied stores share: the snapshot protocol, snapshot files, backups, records, and
//! the check that a log belongs to a state. They re-export what applications need of it, and `FORMAT.md` of
//! `openconsensus-redb` specifies its bytes.

#![forbid(unsafe_code)]

mod backup;
pub mod codec;
mod config;
pub mod conversion;
mod error;
mod file_snapshots;
mod kind;
mod opened;
pub mod protocol;
pub mod record;
pub mod snapshot;
pub mod survivors;
pub mod thread;

pub use backup::Backup;
pub use codec::Codec;
pub use config::{SendConfig, StoredConfig};
pub use error::{BoxError, catch_panic, misuse, unsupported};
pub use file_snapshots::{CopySource, CopyTarget, FileSnapshots};
pub use kind::StoreKind;
pub use openconsensus_store_common::sync_and_evict;
pub use opened::Opened;
pub use snapshot::content::RowDigest;
