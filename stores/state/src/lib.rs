//! What the durable state machines share: the snapshot protocol, snapshot files, backups, records, and the check that a log belongs to a
//! state.
//!
//! The stores re-export what applications need. `FORMAT.md` of `openconsensus-redb` specifies the bytes.

#![forbid(unsafe_code)]

mod backup;
pub mod codec;
mod config;
pub mod conversion;
mod error;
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
pub use kind::StoreKind;
pub use opened::Opened;
