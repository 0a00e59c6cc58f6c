//! Building blocks for durable stores: file ownership, open errors, crash-safe file operations, free-space
//! checks and an I/O thread.
//!
//! The stores re-export what applications need, except for [`Reserve`](reserve::Reserve), which keeps a node
//! running on a nearly full disk.

#![forbid(unsafe_code)]

mod error;
pub mod files;
mod identity;
mod lock_guard;
mod page_cache;
pub mod reserve;
pub mod room;
pub mod watch;
pub mod worker;
mod writeback;

pub use error::{About, OpenError, invalid_data, with_context};
pub use identity::Identity;
pub use lock_guard::LockGuard;
pub use page_cache::{sync_and_evict, sync_and_evict_file};
#[doc(hidden)]
pub use writeback::Writeback;
