//! Durable Raft stores on [redb]: a state machine for any [`Application`], and a log.
//!
//! Implement [`Application`], and open a node's stores with
//! `StoresBuilder::with_codec(dir, &identity, MessagePackCodec).open(application)`.
//!
//! - [`StoresBuilder`] opens all that a node needs in one directory: the state machine and a write-ahead log.
//!   It takes any [`EntryCodec`](openconsensus::EntryCodec).
//! - [`RedbStateMachine`] runs an [`Application`], and provides transactions, sessions, snapshots and
//!   recovery.
//! - [`RedbGroups`] runs it for thousands of Raft groups on one log and one database. [`group_commit`] is its
//!   writer.
//! - [`RedbLog`] is a slower log in a single file. [`StoresBuilder::open_in_redb`] opens it together with the
//!   state machine.
//! - [`Survivor`] inspects a stopped node after quorum loss. [`Backup`] reads a snapshot file.
//! - [`VerifiedDatabase`] gives a redb file that you manage yourself the same protection from corruption.
//! - [`compact()`] shrinks the database files of a stopped node.
//! - `kv` is a ready-made key-value application. It needs the default feature `kv`, which adds
//!   `openconsensus-memstore`.
//!
//! The stores do their I/O on their own threads, so their futures run on any executor. Opening blocks.
//! `FORMAT.md` in this crate specifies the files.
//!
//! # Durability
//!
//! Each write to a [`RedbLog`] is one transaction, fsynced before it is acknowledged.
//!
//! `apply` does not fsync. A crash rolls the tables and the applied state back together to an earlier entry,
//! and the node replays the log from there. That is safe because the store fsyncs the state before the node
//! purges its log. It also fsyncs after [enough entries or bytes](Options), when idle, and when dropped.
//! Installing a snapshot is atomic.
//!
//! So that no fsync is long, a [`RedbStateMachine`] commits whenever about 16 MiB of pages are dirty. `apply`
//! waits while those are written to the page cache, and another thread waits for the disk.
//!
//! # Corruption
//!
//! Opening verifies every database page in use. Afterwards the store verifies each page that it reads from
//! disk against a CRC-32 kept in memory. So **a read through a [`StateView`] or a [`Transaction`] returns the
//! bytes that were written, or an error**. Snapshots, backups and copy-on-write read the same way, so they do
//! not spread a corrupt page.
//!
//! | corruption of | result |
//! | --- | --- |
//! | a stopped node's log or state | [`OpenError::Damaged`]. No file changes |
//! | a running node's database | The read that finds it fails and the node stops, even if the application ignores the error |
//! | a snapshot file | The store sends no corrupt chunk, and the node builds a new snapshot |
//!
//! The limits of this guarantee:
//!
//! - There is no background scrub. A page is verified when it is next read from disk; until then the cache
//!   serves its correct content.
//! - It does not cover bits that flip in memory. A CRC-32 detects any one flipped bit in a page, and misses
//!   one in 2³² random changes.
//! - If [`check_state_at_open`](Options::check_state_at_open) is off, the first read of each existing page is
//!   trusted.
//! - Corruption of a [`RedbLog`]'s last write before a crash looks like a torn write: the log opens without
//!   it, and logs an error. The log closes this window with an extra fsync after one idle second.
//!
//! # Upgrades and rollbacks
//!
//! Intact data that this program cannot read is [`OpenError::UnsupportedFormat`], and no file changes. The
//! causes are a newer format or schema version, another codec, an undecodable log entry, a table of other
//! types, or rows in an undeclared table. Installing such a snapshot fails with
//! [`Unsupported`](std::io::ErrorKind::Unsupported) and leaves the state unchanged.
//!
//! A table that redb 4 wrote may need [`Legacy`](redb::Legacy) or [`StateTable::with_legacy_encoding`]. The
//! error then says so.
//!
//! A new version of an application may declare more tables. While they are empty, the older version still
//! opens the state and installs its snapshots.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

mod application;
mod compact;
mod database;
mod error;
pub mod group_commit;
mod groups;
#[cfg(feature = "kv")]
pub mod kv;
mod log;
mod open;
mod options;
mod reader;
mod scope;
mod state_machine;
mod survivor;
mod verified;

pub use application::{Application, StateTable, Transaction};
pub use compact::{Compaction, compact};
pub use groups::{GroupStateMachine, GroupsOptions, RedbGroups};
pub use log::{RedbLog, RedbLogReader};
pub use open::{Stores, StoresBuilder};
pub use openconsensus_store_common::{Identity, OpenError};
pub use openconsensus_store_state::{Backup, BoxError, RowDigest, SendConfig, StoredConfig};
pub use options::Options;
pub use reader::{StateReader, StateView};
/// The database below, whose table types applications use.
pub use redb;
pub use state_machine::RedbStateMachine;
pub use survivor::Survivor;
pub use verified::{Integrity, VerifiedDatabase};
