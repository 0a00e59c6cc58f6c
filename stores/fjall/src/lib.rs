//! A durable Raft state machine on the LSM tree [fjall], for write-heavy state that is larger than memory.
//!
//! - [`open`] opens all that a node needs in one directory: the state machine and a write-ahead log.
//! - [`FjallStateMachine`] runs an [`Application`], and provides transactions, sessions, snapshots and
//!   recovery.
//! - [`StateReader`] takes consistent views of the state while `apply` continues.
//! - [`Backup`] reads a snapshot file.
//!
//! The store does its I/O on its own threads, so its futures run on any executor. Opening blocks. `FORMAT.md`
//! in this crate specifies the files. [The guide](openconsensus::guide::supplied_stores#redb-or-fjall)
//! compares the store with redb, and links to a whole program.
//!
//! # Limits
//!
//! * **Snapshots are full copies**, which a node builds for each peer that needs one, and for each backup.
//! * **Memory** is the block cache and two write buffers, or four during a snapshot. [`Options`] sets their
//!   sizes. Add the top-level index of each file, and what the allocator retains. Snapshots are built, sent
//!   and installed as streams.
//! * **A get** that misses the cache reads about 4 KiB each of filter, index and rows from the file that has
//!   the key, and a filter block from each newer run. A large value enlarges its block, and the cache holds
//!   no block above [a limit](Options::cache_bytes): 1.6 MiB with the default cache on 32 cores.
//! * **Writes stall** while compaction lags by 12 flushes, or by as many bytes as the compacted state has.
//! * **A crash** loses up to two write buffers, which the node replays from the log.
//! * A key has at most 65,000 bytes, and a value 1 GiB. There is no range delete and no compression.
//! * Each state machine has its own database and three threads, and a fourth while it flushes. It does not
//!   suit thousands of groups.
//!
//! # Disk space
//!
//! Give the store room for two write buffers, the log (128 MiB or more), and seven copies of the state. The
//! last two are needed only if heavy writes continue during a snapshot or a long view.
//!
//! | use | times the state |
//! | --- | --: |
//! | the database, with overwritten rows that await compaction | 2 |
//! | the output of a running compaction | 1 |
//! | a snapshot that is being built, and an earlier one that you asked for | 2 |
//! | files that compaction has replaced while a snapshot in progress still reads them | 2 |
//!
//! Three cases need more than the table shows:
//!
//! * **Each old view** holds the files that it reads, as a snapshot in progress does.
//! * **An install** adds the new database while the old one still exists.
//! * **Deleted rows keep their space for a while**, so count the state at its earlier size.
//!
//! The store notices deletes only when it measures the state: at a snapshot, or after entries as large as the
//! database. If the state has halved, the store then compacts the whole database; otherwise compaction drops
//! deleted rows as it reaches them. A full compaction reads every file and runs alone, so on a large state it
//! can stall writes, and a shutdown waits for it. To free the space at once, call
//! [`Raft::snapshot`](openconsensus::Raft::snapshot).
//!
//! # Durability
//!
//! `apply` writes to a buffer in memory. The Raft log is the only journal; fjall's own stays empty. The store
//! flushes the buffer when it is [full](Options::write_buffer_bytes), before the node purges its log, for a
//! snapshot, and when dropped. A flush adds rows, sessions and the applied state to the tree in one atomic,
//! fsynced step. So a crash rolls all three back to the same entry, and the node replays the log from there.
//!
//! On Linux, flushes and compactions fsync their files in parts, so that the fsyncs of the log do not wait
//! long.
//!
//! Installing a snapshot streams it into a new database, and then switches to that atomically.
//!
//! # Corruption
//!
//! Opening verifies the header, fjall's manifests, and the table of contents of each file. fjall verifies
//! each block that it reads from disk. So **a read returns the bytes that were written, or an error**.
//!
//! | corruption of | result |
//! | --- | --- |
//! | the header, a manifest, a table of contents, or a block that opening reads | [`OpenError::Damaged`] |
//! | any other block | The read, snapshot or compaction that finds it fails. The node stops, even if the application ignores the error |
//! | a snapshot file | The store sends no corrupt chunk, and the node builds a new snapshot |
//!
//! Opening does not read all rows, and there is no background scrub. Each snapshot reads all of them, and so
//! does the store once the applied entries are as large as the database, to find the space of deleted rows.
//!
//! # Upgrades and rollbacks
//!
//! Intact data that this program cannot read is [`OpenError::UnsupportedFormat`], and stays unchanged. The
//! causes are a newer format or schema version, another codec, an undecodable log entry, or rows in an
//! undeclared table. Installing such a snapshot fails with [`Unsupported`](std::io::ErrorKind::Unsupported)
//! and leaves the state unchanged.

#![forbid(unsafe_code)]

mod application;
mod buffer;
mod database;
mod directory;
mod health;
mod keys;
mod open;
mod options;
mod reader;
mod rows;
mod state_machine;
mod tables;

pub use application::{Application, Transaction};
/// Reference-counted bytes: a key or value that was read.
pub use fjall::Slice;
pub use keys::{KEY_BYTES_MAX, Table, VALUE_BYTES_MAX};
pub use open::{Stores, open, open_with};
pub use openconsensus_store_common::{Identity, OpenError};
pub use openconsensus_store_state::{Backup, BoxError, RowDigest, SendConfig, StoredConfig};
pub use options::Options;
pub use reader::{StateReader, StateView};
pub use rows::Rows;
pub use state_machine::FjallStateMachine;
pub use tables::Tables;
