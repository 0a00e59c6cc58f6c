//! A segmented write-ahead log (WAL) for one Raft group or many.
//!
//! [`WalLog`] is a durable [`RaftLogStorage`](openconsensus::RaftLogStorage) with group commit: all pending
//! calls share one write and one fsync. Segments are preallocated and recycled, and entries are stored in
//! their wire encoding. For Multi-Raft, [`HostLog`] lets all groups share segments and fsyncs, and
//! [`WalGroups`] adds all that a host stores besides their state machines. The futures run on any executor
//! and never block; opening does.
//!
//! ```
//! use futures::executor::block_on;
//! use openconsensus::{Entry, LogId, MessagePackCodec, Payload, RaftLogStorage};
//! use openconsensus_memstore::kv::Kv;
//! use openconsensus_wal::{Identity, WalLog, WalOptions};
//!
//! let dir = tempfile::tempdir()?;
//! let identity = Identity::new("example", 1);
//! let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
//! let mut log = WalLog::<Kv, MessagePackCodec>::open(dir.path(), &identity, &options)?;
//! let first = Entry::new(LogId::new(1, 1), Payload::Blank);
//! block_on(log.append(vec![first].into(), 0))?;
//! drop(log);
//! let log = WalLog::<Kv, MessagePackCodec>::open(dir.path(), &identity, &options)?;
//! assert_eq!(log.opened_state().last, LogId::new(1, 1));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # In memory
//!
//! A sparse index holds one position per 64 KiB, the terms, and the indexes of membership entries: under 1
//! MiB for ten million entries of 256 bytes. The core caches recent entries; older ones are read from the
//! files.
//!
#![doc = include_str!("../FORMAT.md")]
#![forbid(unsafe_code)]

mod decodable;
pub mod disk;
mod file_cache;
mod format;
mod frame;
mod groups;
mod host;
mod index;
pub mod inspect;
mod log;
mod open;
mod options;
mod queue;
mod reader;
mod records;
mod replay;
mod scan;
mod seal;
mod segment;
mod segment_pool;
mod shared;
mod space;
mod threads;
mod torn_tail;
mod witness;
mod write_buffer;
mod writer;

pub use format::SegmentHeader;
#[doc(hidden)]
pub use groups::lifecycle;
pub use groups::{HostedNode, StateMachines, WalGroups};
pub use host::HostLog;
pub use log::WalLog;
pub use open::{OpenReport, TornTail};
pub use openconsensus_store_common::{Identity, OpenError};
pub use options::WalOptions;
pub use reader::WalReader;
pub use seal::accept_lost_segments;
pub use witness::WitnessFiles;
