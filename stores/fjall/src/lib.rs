//! A durable Raft state machine on the LSM tree [fjall], for write-heavy state that is larger than memory.
//!
//! - [`open`] opens all that a node needs in one directory: the state machine and a write-ahead log.
//! - [`FjallStateMachine`] runs an [`Application`], and provides transactions, sessions, snapshots and recovery.
//! - [`StateReader`] takes consistent views of the state while `apply` continues.
//! - [`Backup`] reads a snapshot file.
//!
//! The store does its I/O on its own threads, so its futures run on any executor. Opening blocks. `FORMAT.md` in this crate specifies
//! the files.
//!
//! # Durability
//!
//! `apply` writes to a buffer in memory. The Raft log is the only journal; fjall's own stays empty. The store flushes the buffer when
//! it is [full](Options::write_buffer_bytes), before the node purges its log, for a snapshot, and when dropped.
//! A flush adds rows, sessions and the applied state to the tree in one atomic, fsynced step. So a crash rolls all
//! three back to the same entry, and the node replays the log from there.
//!
//! On Linux, flushes and compactions fsync their files in parts, so that the fsyncs of the log do not wait long.
//!
//! Installing a snapshot streams it into a new database, and then switches to that atomically.
//!
//! # Corruption
//!
//! Opening verifies the header, fjall's manifests, and the table of contents of each file. fjall verifies each block that it reads from
//! disk. So **a read returns the bytes that were written, or an error**.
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
//! Intact data that this program cannot read is [`OpenError::UnsupportedFormat`], and stays unchanged. The causes are a newer format or
//! schema version, another codec, an undecodable log entry, or rows in an undeclared table. Installing such a snapshot fails with
//! [`Unsupported`](std::io::ErrorKind::Unsupported) and leaves the state unchanged.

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
pub use openconsensus_store_state::{Backup, BoxError, SendConfig, StoredConfig};
pub use options::Options;
pub use reader::{StateReader, StateView};
pub use rows::Rows;
pub use state_machine::FjallStateMachine;
pub use tables::Tables;
