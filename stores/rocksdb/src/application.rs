//! `Application`: what a user writes to replicate a database.

use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_store_state::{BoxError, RowDigest, SendConfig};
use rocksdb::{DBWithThreadMode, Options, SingleThreaded};

use crate::reader::StateView;
use crate::transaction::Transaction;

/// The kind of database, as it appears in the types of RocksDB's snapshots and iterators.
pub type Db = DBWithThreadMode<SingleThreaded>;

/// The application's part of a state machine: its options, its column families, and the effect of its
/// commands.
pub trait Application<C: TypeConfig>: Send + 'static {
    /// The options of the database, and those of the family `default` unless it is declared. Shared caches,
    /// write buffer managers, blobs, direct I/O and `ttl`, which only schedules compactions, work as in
    /// RocksDB. The rules below also apply to the options of each family.
    ///
    /// # Your duties
    ///
    /// The crate cannot see these, so you must ensure them:
    ///
    /// * **Comparators, merge operators and prefix extractors are deterministic, and the same on all nodes.**
    ///   A merge must give one result however RocksDB groups its operands. Under a comparator that calls
    ///   different bytes equal, scans return either spelling, digests can differ, and Bloom filters lose
    ///   rows.
    /// * **An operand that the merge operator rejects must not be stored**: it stops every node that flushes
    ///   or reads it. Validate it first.
    /// * **Tables have checksums**, so no `NoChecksum`, and the `Env` stores files on the node's disk.
    /// * **A write buffer manager that may stall** blocks `apply` while a long scan or a digest holds flushed
    ///   memtables, or while another, idle database has filled it.
    ///
    /// # Rejected options
    ///
    /// | `open` rejects | why |
    /// | --- | --- |
    /// | `compaction_filter`, `compaction_filter_factory`, FIFO compaction | They change rows at a different time on each node. Expire rows in a command, by log time |
    /// | `cf_paths` | RocksDB cannot checkpoint such a family. If it has files there, move them into the highest directory in `state.rocksdb` |
    /// | Plain and cuckoo tables, comparators with timestamps | The crate needs checksums, a total order, and writes without timestamps |
    ///
    /// # Overridden options
    ///
    /// * Readers and restarts must see whole batches, or an error. So `atomic_flush` and `paranoid_checks`
    ///   are on, while pipelined, unordered and in-place writes, and `best_efforts_recovery`, are off.
    /// * RocksDB's WAL is unused, and a database must be one directory that a checkpoint can replace. So
    ///   there are no `wal_dir`, `db_paths`, `recycle_log_file_num`, `allow_ingest_behind` or
    ///   `persist_stats_to_disk`, and RocksDB keeps no flushed memtables.
    /// * Tables must not use up the descriptors, so the crate may set [`max_open_files`](crate#open-files).
    /// * Reads must cause no compaction, and [tombstones must](crate#compaction). So the crate sets
    ///   `bottommost_file_compaction_delay`, a trigger on deletions, and `memtable_op_scan_flush_trigger` if
    ///   you set none.
    fn options(&self) -> Options {
        Options::default()
    }

    /// Declares the column families, with their options, which inherit nothing from
    /// [`options`](Self::options). To use the same options, return `vec![("events".into(), self.options())]`.
    /// The name `openconsensus` is reserved.
    ///
    /// A later version may add families. They start empty, and prevent a rollback only if they have rows or a
    /// comparator of their own. A family with rows must stay declared.
    fn column_families(&self) -> Vec<(String, Options)> {
        Vec::new()
    }

    /// Called with the rows at `open`, and again whenever an install has replaced them, before the next
    /// `apply`. Rebuild here what you derive from the rows, such as a cache that you share with readers
    /// through an `Arc<RwLock<_>>`. It may block.
    ///
    /// # Errors
    ///
    /// An error fails `open`, or stops the node.
    fn on_load(&self, _state: &StateView<'_, C>) -> Result<(), BoxError>
    where
        C: SendConfig,
    {
        Ok(())
    }

    /// Applies the commands of a batch in order, and returns one response for each. Runs on the state
    /// machine's thread, and may block. The result must depend only on the database and the commands.
    ///
    /// # Errors
    ///
    /// An error stops the node, and discards the whole batch. Return every error of RocksDB, and report an
    /// invalid command in its response.
    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<C>,
    ) -> Result<Vec<C::Response>, BoxError>;

    /// Has [comparisons](openconsensus::guide::failures#what-is-compared) digest decoded rows rather than
    /// their bytes.
    fn row_digest(&self) -> Option<RowDigest> {
        None
    }
}
