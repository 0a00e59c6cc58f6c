//! Reads, rejects and overrides the application's options.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use openconsensus_store_state::misuse;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, DBCompactionStyle, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, InfoLogger, LogLevel,
    Options, SliceTransform,
};

use crate::comparator::Comparator;
use crate::error::into_io;
use crate::ffi::{can_set_max_open_files, family_values, max_open_files};
use crate::scratch::open_in_memory;

/// RocksDB compacts a table that has that many tombstones among [`TOMBSTONE_WINDOW`] consecutive entries. A
/// seek over them takes about a millisecond.
const TOMBSTONE_TRIGGER: usize = 5000;
const TOMBSTONE_WINDOW: usize = 5500;
/// After a seek over that many tombstones in a memtable, the family's next write flushes.
const SCAN_FLUSH_TRIGGER: u32 = 10_000;
/// The lowest `max_open_files` that RocksDB accepts.
pub(crate) const OPEN_FILES_MIN: i32 = 20;
/// From this limit on open files, a database of full tables would need a terabyte to reach it.
const AMPLE_OPEN_FILES: i32 = 16_384;
/// Under a lower limit, tables get one in that many descriptors.
const DESCRIPTORS_PER_TABLE: i32 = 2;
/// A database that an install has replaced keeps its bound on open files divided by this.
const REPLACED_OPEN_FILES_DIVISOR: i32 = 4;
/// Each shard rounds its share of the open files up, so many shards would exceed the bound.
const TABLE_CACHE_SHARD_BITS: i32 = 4;

/// The options of a column family, and what the crate must know of them.
pub(crate) struct FamilySettings {
    pub(crate) options: Options,
    /// `None` for the default one.
    pub(crate) comparator: Option<Arc<Comparator>>,
    pub(crate) has_merge_operator: bool,
    /// Whether a compaction may copy blobs.
    pub(crate) has_blob_gc: bool,
    /// The application's `memtable_op_scan_flush_trigger`, or else the crate's.
    scan_flush_trigger: u32,
    /// The size of a full table, if the family has automatic, levelled compaction.
    pub(crate) table_bytes: Option<u64>,
}

impl FamilySettings {
    /// Fails for an option with which the family could not be replicated.
    pub(crate) fn of(name: &str, options: Options) -> io::Result<Self> {
        let about = |what: &dyn std::fmt::Display| misuse(format!("the column family {name:?}: {what}"));
        let trial = Trial::run(&options).map_err(|error| about(&into_io(error)))?;
        if let Some(reason) = trial.rejection() {
            return Err(about(&reason));
        }
        let values = family_values(&options);
        let is_levelled =
            values.compaction_style == DBCompactionStyle::Level as i32 && !values.disable_auto_compactions;
        let has_comparator = trial.get("comparator") != "leveldb.BytewiseComparator";
        Ok(Self {
            comparator: has_comparator
                .then(|| Comparator::of(&options).map(Arc::new))
                .transpose()
                .map_err(into_io)?,
            options,
            has_merge_operator: trial.get("merge_operator") != "None",
            has_blob_gc: values.enable_blob_gc,
            scan_flush_trigger: match values.scan_flush_trigger {
                0 if is_levelled => SCAN_FLUSH_TRIGGER,
                given => given,
            },
            table_bytes: is_levelled.then_some(values.target_file_size_base),
        })
    }
}

/// What opening a family in memory has shown. RocksDB has no getters for the callbacks, but it logs their
/// names.
struct Trial {
    log: Vec<String>,
    is_fifo: bool,
    is_block_based: bool,
    has_timestamps: bool,
    has_paths: bool,
}

impl Trial {
    fn run(options: &Options) -> Result<Self, rocksdb::Error> {
        let log = Arc::new(Mutex::new(Vec::new()));
        let lines = log.clone();
        let mut database = Options::default();
        database.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Header, move |_, line| {
            lines.lock().unwrap_or_else(PoisonError::into_inner).push(line.trim().to_owned());
        }));
        let is_block_based = options.clone().get_options_from_string("block_based_table_factory={}").is_ok();
        let is_fifo = family_values(options).compaction_style == DBCompactionStyle::Fifo as i32;
        // A block cache keeps a pointer to the clock of its first database, and would outlive this one.
        let mut options = options.clone();
        options.set_block_based_table_factory(&BlockBasedOptions::default());
        // The application's callbacks may panic on a key that is not its own.
        let mut writable = options.clone();
        writable.set_comparator("trial", Box::new(<[u8]>::cmp));
        writable.set_prefix_extractor(SliceTransform::create_noop());
        let db = open_in_memory(database, [(DEFAULT_COLUMN_FAMILY_NAME, options), ("writable", writable)])?;
        let log = log.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut trial = Self {
            log,
            is_fifo,
            is_block_based,
            has_timestamps: db.raw_iterator().status().is_err(),
            has_paths: false,
        };
        if trial.rejection().is_none() {
            db.put_cf(db.cf_handle("writable").expect("it was just opened"), "key", "")?;
            let built = Checkpoint::new(&db)?.create_checkpoint("/checkpoint");
            trial.has_paths = built.is_err_and(|error| error.kind() == ErrorKind::NotSupported);
        }
        Ok(trial)
    }

    /// An option of the first family.
    fn get(&self, name: &str) -> &str {
        let start = format!("Options.{name}: ");
        let value = self.log.iter().find_map(|line| line.strip_prefix(&start));
        value.unwrap_or_else(|| panic!("RocksDB does not log the option {name}"))
    }

    fn rejection(&self) -> Option<String> {
        const EXPIRES: &str =
            "changes rows at a different time on each node; remove it, and expire rows in a command";
        let rules = [
            (self.get("compaction_filter") != "None", "`compaction_filter`", EXPIRES),
            (self.get("compaction_filter_factory") != "None", "`compaction_filter_factory`", EXPIRES),
            (self.is_fifo, "the `compaction_style` FIFO", EXPIRES),
            (
                !self.is_block_based,
                "a plain or cuckoo `table_factory`",
                "has no checksums and no total order; use block-based tables",
            ),
            (
                self.has_timestamps,
                "a `comparator` with timestamps",
                "is not supported; put the timestamp into the key",
            ),
            (
                self.has_paths,
                "`cf_paths`",
                "prevents checkpoints; remove it, and move any files from there into the database's directory",
            ),
        ];
        rules.into_iter().find(|(applies, ..)| *applies).map(|(_, option, why)| format!("{option} {why}"))
    }
}

/// The options of the database as a whole. They borrow the callbacks of `given`, which must outlive the
/// database.
pub(crate) fn for_database(given: &Options) -> io::Result<Options> {
    let overrides = [
        // It would open an earlier state if a table is missing.
        "best_efforts_recovery=false",
        // It adds a column family whose rows differ between nodes.
        "persist_stats_to_disk=false",
    ];
    let mut options = given.clone().get_options_from_string(overrides.join(";")).map_err(into_io)?;
    options.create_if_missing(false);
    options.set_error_if_exists(false);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    // Without RocksDB's WAL, only these keep a batch whole for flushes and readers.
    options.set_atomic_flush(true);
    options.set_enable_pipelined_write(false);
    options.set_unordered_write(false);
    // RocksDB would reject writes that bypass its WAL.
    options.set_recycle_log_file_num(0);
    // Several databases can be open at once, and would delete each other's files in a shared directory.
    options.set_wal_dir("");
    options.set_db_paths(&[]);
    // It keeps all tombstones, for files that are never ingested.
    options.set_allow_ingest_behind(false);
    if let Some(limit) =
        open_files_limit().filter(|limit| *limit < AMPLE_OPEN_FILES && max_open_files(&options) < 0)
    {
        options.set_max_open_files(limit / DESCRIPTORS_PER_TABLE);
        options.set_table_cache_num_shard_bits(TABLE_CACHE_SHARD_BITS);
    }
    let bound = max_open_files(&options);
    if 0 < bound && !can_set_max_open_files() {
        // A replaced database will keep its bound, so it and its successor each get half of what the two may
        // use.
        let share = bound.midpoint(replaced_open_files(bound));
        options.set_max_open_files(share);
        // Small shards would evict tables although the cache has room.
        let shards = (share / OPEN_FILES_MIN).max(1);
        options.set_table_cache_num_shard_bits(TABLE_CACHE_SHARD_BITS.min(shards.ilog2() as i32));
    }
    Ok(options)
}

/// The options of a column family, which has no `settings` unless it is declared. They borrow the comparator
/// of `settings`, which must outlive the database.
pub(crate) fn for_family(settings: Option<&FamilySettings>) -> Options {
    let overrides = [
        // Each read releases a snapshot, after which RocksDB would rewrite every bottom table just to clear
        // its sequence numbers.
        format!("bottommost_file_compaction_delay={}", u32::MAX),
        format!("memtable_op_scan_flush_trigger={}", settings.map_or(0, |it| it.scan_flush_trigger)),
        "cf_allow_ingest_behind=false".into(),
    ];
    let mut given = settings.map_or_default(|it| it.options.clone());
    let mut options = given.get_options_from_string(overrides.join(";")).unwrap_or(given);
    // An update in place would change what open views see.
    options.set_inplace_update_support(false);
    // Flushed memtables serve only to detect conflicts, and would count against a `WriteBufferManager` for
    // good.
    options.set_max_write_buffer_size_to_maintain(0);
    options.add_compact_on_deletion_collector_factory(TOMBSTONE_WINDOW, TOMBSTONE_TRIGGER, 0.0);
    options
}

/// The bound on open files of a database that an install has replaced.
pub(crate) fn replaced_open_files(bound: i32) -> i32 {
    (bound / REPLACED_OPEN_FILES_DIVISOR).max(OPEN_FILES_MIN)
}

/// The process's soft limit on open files, if it has one.
pub(crate) fn open_files_limit() -> Option<i32> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current?.try_into().ok();
    #[cfg(not(unix))]
    None
}
