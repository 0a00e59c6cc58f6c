//! RocksDB as the replicated state of an openconsensus node.
//!
//! Implement [`Application`], call [`open`](open()), and pass its log and state machine to
//! [`Raft::start`](openconsensus::Raft::start). [The guide](openconsensus::guide::supplied_stores#rocksdb)
//! links to a whole program. [`Application::options`] and [`Transaction`] have the rules that keep replicas
//! equal. A database serves one Raft group, and there is no file ingestion.
//!
//! Raft's log is the only write-ahead log. RocksDB's own is off, and all column families flush atomically, so
//! a crash leaves the state of one batch, and the node applies the later entries again. Snapshots are
//! checkpoints, which sender and receiver both verify. `FORMAT.md` specifies what the crate stores.
//!
//! # Compaction
//!
//! RocksDB by itself leaves tables with ascending keys unmerged, and removes tombstones only when a level is
//! full. A queue would then collect small tables and tombstones, and its scans would slow down. So the crate
//! starts further compactions:
//!
//! | the crate | under universal compaction |
//! | --- | --- |
//! | merges neighbouring small tables | no |
//! | rewrites a table of the last level that has many tombstones, once no long read needs the old rows | no |
//! | flushes memtables that have many tombstones | no |
//! | compacts a table that has a long run of tombstones | yes |
//!
//! Merges and rewrites wait while the disk lacks the space. Compacting runs of tombstones keeps seeks quick,
//! but costs additional writes if you delete in key order. With `disable_auto_compactions`, the crate does
//! none of this.
//!
//! To compact at a time of your choice, call [`StateReader::compact_range`] on each node. A blob file stays
//! until its last value is deleted, unless `enable_blob_gc` is on. Each compaction then empties the oldest
//! `blob_gc_age_cutoff` of the blob files.
//!
//! # Open files
//!
//! RocksDB keeps each table open by default, and a node stops if its process runs out of descriptors. So if
//! you set no `max_open_files`, and the process's limit is below 16,384, the crate sets it to half of that
//! limit. Reads slow down once there are more tables, so raise `ulimit -n`. If a process runs several nodes,
//! set a lower `max_open_files` yourself.
//!
//! A node needs further descriptors at two times:
//!
//! * **A snapshot build** opens a few more files, or with blobs up to an eighth of the process's limit.
//! * **After an install**, the replaced database stays open until its readers finish. The crate lowers its
//!   bound to a quarter of `max_open_files`.
//!
//! The crate cannot lower that bound if any crate turns on the feature `multi-threaded-cf` of `rocksdb`. It
//! then opens each database with about five eighths of `max_open_files`, in at most 16 shards, so that the
//! old and the new database together need no more descriptors.
//!
//! # Failures
//!
//! * **A file is corrupt.** A read of the corrupt block fails. If `apply` or a compaction reads it, the node
//!   stops: [replace the node](openconsensus::guide::membership#replacing-a-node).
//! * **A checkpoint has a corrupt file.** The build or backup fails. A leader then lets another voter lead
//!   and build.
//! * **The disk is full.** The node postpones flushes and snapshots, and keeps its log. If a write of RocksDB
//!   fails, the node stops: free space, and start it. An install needs space for the old and the new
//!   database.
//! * **A compaction does not fit the disk.** The node stops, also at each restart. Free as much space as the
//!   column family takes. Until then, run the node with `set_disable_auto_compactions(true)`.
//! * **The process runs out of descriptors.** The node stops, and loses nothing. Raise `ulimit -n` or lower
//!   `max_open_files`, and start it.
//! * **A column family with rows or its own comparator is not declared.** `open` or the install fails with
//!   its name, and changes nothing. Upgrade all nodes before a command writes to a new family.
//! * **A column family, the database or the log is missing, or is another node's.** `open` fails, and changes
//!   nothing.
//! * **The quorum is lost for good.** Open a copy of a survivor's directory, and call
//!   [`recover_cluster`](openconsensus::recover_cluster).

mod application;
mod compaction;
mod comparator;
mod database;
mod directory;
mod error;
mod ffi;
mod import;
mod inspect;
mod open;
mod options;
mod reader;
mod scan;
mod schema;
mod scratch;
mod state;
mod state_machine;
mod transaction;

pub use application::{Application, Db};
pub use import::import_database;
pub use open::{Stores, open, open_with};
pub use openconsensus_store_common::{Identity, OpenError};
pub use openconsensus_store_state::{Backup, BoxError, RowDigest, SendConfig, StoredConfig};
pub use openconsensus_wal::WalOptions;
pub use reader::{StateReader, StateView};
pub use rocksdb;
pub use state_machine::RocksStateMachine;
pub use transaction::{Cursor, Rows, Transaction};
