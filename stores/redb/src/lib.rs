//! Durable stores on [redb]: a state machine for any [`Application`], and a log storage.
//!
//! - [`open`] opens what a node needs, in one folder: this state machine, and a write-ahead log. Most need nothing else.
//! - [`RedbLog`] is another log, in a database. It writes more slowly, and needs one file. [`open_in_redb`] opens it with the state
//!   machine. What it acknowledges has been synced.
//! - [`RedbStateMachine`] runs an [`Application`]: a few lines that say which tables there are and what a command does
//!   to them. It stores how far it has come in the same transaction, and makes and installs snapshots of all tables.
//! - [`Survivor`] looks at what is left of a node, when a majority is lost, and [`Backup`] at a snapshot in a file.
//! - [`kv`] is an application that is ready: the key-value store of `openconsensus-memstore`, on disk.
//!
//! Everything that the core's traits call I/O happens on threads of the stores, so the futures work on any executor
//! and never block the thread that polls them. Opening does block.
//!
//! Commands, node ids and nodes are stored with [serde](https://serde.rs) as [postcard](https://postcard.jamesmunns.com/wire-format):
//! every [`TypeConfig`](openconsensus::TypeConfig) whose types can be serialized is a [`StoredConfig`].
//!
//! # What is on the disk
//!
//! A node has this folder:
//!
//! ```text
//! log/                                a write-ahead log; see `FORMAT.md` of `openconsensus-wal`
//! log.redb                            or a redb database: format "openconsensus log", version 3
//! state.redb                          a redb database: format "openconsensus state", version 3
//! snapshots/00000007-at-70000.snapshot    the current snapshot: the 7th of this file, of entry 70000
//! snapshots/4711-3.tmp                a snapshot that is being written or received; a leftover if nobody does
//! *.redb.new                          a database that is being made; a leftover if nobody does
//! ```
//!
//! A program of this version refuses any other version of a format, and anything that it cannot read as what it was.
//! Numbers in fixed places are little-endian. *Postcard* means the value as postcard writes it: fields of a struct one
//! after the other, numbers as varints, texts and lists behind their length as a varint, `Option` as 0, or 1 and the
//! value, and an enum as the number of its variant and the value.
//!
//! ## Records
//!
//! Both databases have the table `openconsensus.meta`: from text (redb's `&str`) to bytes (`&[u8]`).
//!
//! | key | in | value |
//! | --- | --- | --- |
//! | `format` | both | the name of the format as ASCII, then its version as 4 bytes |
//! | `identity` | both | *sealed*: cluster (text), node (text): see [`Identity`] |
//! | `hard_state` | log | *sealed*: term (number), voted for (option of a node id), commit (number), id of the store (number of 128 bits) |
//! | `cursors` | log | *sealed*: latest commit hint (number), purged (term, index), last (term, index) |
//! | `applied_state` | state | *sealed*: last applied (term, index), its time (number, milliseconds since 1970), then a membership with its entry |
//! | `snapshot` | state | *sealed*: number of the snapshot, name of its file, what it covers as in `applied_state`, bytes of the file (number) |
//!
//! A *sealed* value is 4 bytes of CRC-32 (ISO-HDLC, as in zip) and then postcard. The checksum covers the bytes of the
//! key, then the postcard. A *membership with its entry* is term, index, then four lists: incoming voters, outgoing
//! voters, retiring nodes (of node ids), and all nodes (of pairs of node id and node); then the voters to be (a list of node ids),
//! the id of the cluster (a number of 128 bits), and a list of pairs of node id and id of its store.
//!
//! ## Entries
//!
//! The log has the table `openconsensus.entries`: from the index of an entry (redb's `u64`) to bytes:
//!
//! ```text
//!  0..4   CRC-32 of the index as 8 bytes, then of all that follows
//!  4..12  term
//! 12..20  time, in milliseconds since 1970
//! 20      kind: 0 blank, 1 command, 2 membership, 3 command in a session
//! 21..    nothing, the command as postcard, or the four lists of a membership as postcard; a command in a session stands behind the
//!         four numbers of its name
//! ```
//!
//! There is an entry for each index from `purged.index + 1` to `last.index`, and their terms do not fall. There may be
//! entries at or below `purged.index`, which count as absent: a purge records the new start first and removes entries
//! in pieces afterwards.
//!
//! ## State
//!
//! The state has one table for each that the application declares, under its name and with its types. Names that begin
//! with `openconsensus.` are ours. `openconsensus.sessions` is one more, from 24 bytes (`[u8;24]`) to bytes (`&[u8]`): what
//! [`ApplyBatch::session_rows`](openconsensus::ApplyBatch::session_rows) says. It is in snapshots too.
//!
//! ## Snapshots
//!
//! A snapshot file is also what is sent to other nodes. It does not depend on redb's format.
//!
//! ```text
//! header   8 bytes   "OCSNAP\r\n"
//!          4 bytes   version of this format: 3
//!          4 bytes   N
//!          N bytes   postcard: cluster (text), then as in `applied_state`
//!          4 bytes   CRC-32 of all before it
//! chunk    4 bytes   L, from 1 to 1 MiB
//!          4 bytes   CRC-32 of the L bytes
//!          L bytes   content
//! …                  more chunks
//! end      4 bytes   0
//!          8 bytes   the number of bytes of content
//!          4 bytes   CRC-32 of all before it
//! ```
//!
//! The content of all chunks, one after the other:
//!
//! ```text
//! table    1 byte    1
//!          3 times   4 bytes of length and a text: name of the table, type of its keys, type of its values, as redb
//!                    names them
//! pair     1 byte    2
//!          2 times   4 bytes of length and bytes: a key and its value, as redb encodes their types
//! …                  more pairs in the order of their keys, more tables in the order of their names
//! end      1 byte    0
//! ```
//!
//! # After a crash
//!
//! *The log.* Each write is one transaction of redb, synced before it is acknowledged: it is there or it is not.
//!
//! *The state.* Transactions of `apply` are committed without a sync (redb's
//! [`Durability::None`](redb::Durability::None)): a crash takes back the state to that of an earlier entry, never to a
//! mixture, and the applied state with it. The log still has what was taken back, because it is purged only behind a
//! snapshot that was built or installed, and the transaction that makes a snapshot the current one is synced and makes
//! all before it durable. The state is also synced after [some entries or bytes](Options), when nothing comes to be
//! applied, and when it is dropped.
//!
//! *Snapshots.* A file is written under a temporary name, synced, renamed, and the folder synced; then a transaction
//! that names it in the record `snapshot` is synced; then old files are removed, down to
//! [`snapshots_kept`](Options::snapshots_kept). The record decides: a crash before the transaction leaves a file that
//! nothing names, one after it may leave the old file; [`open`] removes both. Installing a snapshot does the same, and
//! its one transaction also replaces all tables and the applied state: all of it has happened, or nothing. If it has,
//! and the log does not know of it yet, the core purges the log up to the snapshot when it starts.
//!
//! # Damage
//!
//! Everything above is checksummed, and what is damaged is an error that names the file: never wrong data, and never
//! an empty store. A log or a state that is damaged does not open. A *snapshot* that is damaged or gone is another
//! matter, because the state has all that it covers: the store opens and says so in its log, such a file is never sent,
//! and the core has another one built in its place.
//!
//! There is one exception: the last write of a log before a crash. If it is not complete, the log opens without it,
//! because it may have been under way and never acknowledged. An event of the level *error* says so. But it may also have
//! been acknowledged and damaged afterwards. To tell the two apart, the log syncs once more when nothing was written for
//! a second. From then on damage of the last write is an error too.
//!
//! *Making a database.* It is made under a temporary name, and renamed when owner and format are in it and synced.

#![forbid(unsafe_code)]

mod application;
mod backup;
mod codec;
mod config;
mod database;
mod error;
pub mod kv;
mod log;
mod open;
mod options;
mod reader;
mod record;
mod snapshot;
mod state_machine;
mod survivor;
mod verified;

pub use application::{Application, StateTable, Transaction};
pub use backup::Backup;
pub use config::{SendConfig, StoredConfig};
pub use error::BoxError;
pub use log::{RedbLog, RedbLogReader};
pub use open::{
    Stores, open, open_in_redb, open_in_redb_with_codec, open_with, open_with_codec,
    open_with_codec_and_options,
};
pub use openconsensus_store_common::{Identity, OpenError};
pub use options::Options;
pub use reader::{StateReader, StateView};
/// The database below, whose table types applications use.
pub use redb;
pub use state_machine::RedbStateMachine;
pub use survivor::Survivor;
pub use verified::{Integrity, VerifiedDatabase};
