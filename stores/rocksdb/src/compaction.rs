//! The compactions that RocksDB does not start by itself.
//!
//! RocksDB moves a table that overlaps no other to the last level unmerged, and leaves it there. With
//! ascending keys, as in a queue, each flush would add a table for good, even one that has only tombstones.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use openconsensus_store_common::room::check_room;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, LiveFile, Range, properties};

use crate::database::Database;
use crate::error::into_io;

/// A table is small if that many make a full one. That many small neighbours are merged.
const SMALL_TABLES: usize = 16;
/// Bounds the disk space and the time of one merge.
const RUN_TABLES_MAX: usize = 256;
/// A merge is not worth rewriting more than that many full tables of other levels.
const OVERLAP_TABLES_MAX: u64 = 4;
/// A table of the last level is worth rewriting by itself if it has that many tombstones, and one in that
/// many entries.
const TOMBSTONES_MIN: u64 = 1000;
const ENTRIES_PER_TOMBSTONE_MAX: u64 = 8;
/// RocksDB compacts tombstones only after a flush, which is of all families. So this is no less than what a
/// node's own flushes leave by default, if each command deletes a row.
const UNFLUSHED_TOMBSTONES_MAX: u64 = 100_000;
/// What a compaction leaves free for the log and for flushes.
const MARGIN_BYTES: u64 = 64 << 20;

/// Compacts `from..=to` of a family down to the last level, if the disk has space for a copy of those tables,
/// which have `bytes`, and of their share of the blobs.
pub(crate) fn compact(
    database: &Database,
    name: &str,
    [from, to]: [Option<&[u8]>; 2],
    bytes: u64,
) -> io::Result<()> {
    let family = database.declared(name)?;
    let has_blob_gc = database.schema.families[name].has_blob_gc;
    let blob_bytes = if has_blob_gc { database.property(family, "rocksdb.live-blob-file-size") } else { 0 };
    let share = bytes as f64 / database.property(family, properties::LIVE_SST_FILES_SIZE).max(1) as f64;
    let needed = bytes + (share * blob_bytes as f64) as u64 + database.unflushed_bytes();
    check_room(database.db.path(), needed, MARGIN_BYTES)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    // It returns no status, but a failure is a background error.
    database.db.compact_range_cf_opt(family, from, to, &options);
    database.check_health()
}

/// About the size of the tables in `from..=to`. For a range with an open end, that of the whole family.
pub(crate) fn range_bytes(database: &Database, family: &ColumnFamily, range: [Option<&[u8]>; 2]) -> u64 {
    match range {
        [Some(from), Some(to)] => database.db.get_approximate_sizes_cf(family, &[Range::new(from, to)])[0],
        _ => database.property(family, properties::LIVE_SST_FILES_SIZE),
    }
}

/// Counts the threads that use a database only to compact it. Closing cancels their work instead of waiting
/// for it.
#[derive(Default)]
pub(crate) struct Compactions(AtomicUsize);

impl Compactions {
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::SeqCst);
        let result = work();
        self.0.fetch_sub(1, Ordering::SeqCst);
        result
    }

    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

/// Keeps the tables of a database in proportion to its rows.
#[derive(Default)]
pub(crate) struct Maintenance {
    /// What the last complete round has seen: the database, the version of its files, and whether a long read
    /// ran.
    seen: Option<(PathBuf, u64, bool)>,
}

impl Maintenance {
    /// Runs one round. After an error, as without space, the next one tries again.
    pub(crate) fn run(&mut self, database: &Database) -> io::Result<()> {
        let families = database.schema.families.iter();
        let families: Vec<_> = families
            .filter_map(|(name, settings)| Some((name, database.db.cf_handle(name)?, settings.table_bytes?)))
            .collect();
        let sum = |name| families.iter().map(|(_, family, _)| database.property(family, name)).sum::<u64>();
        if UNFLUSHED_TOMBSTONES_MAX <= sum(properties::NUM_DELETES_ACTIVE_MEM_TABLE) {
            check_room(database.db.path(), database.unflushed_bytes(), MARGIN_BYTES)?;
            database.flush_memtables()?;
        }
        let keeps_tombstones = has_long_read(database)?;
        let version = sum(properties::CURRENT_SUPER_VERSION_NUMBER);
        let now = Some((database.db.path().to_owned(), version, keeps_tombstones));
        // Listing many tables takes long, and blocks flushes.
        if now == self.seen {
            return Ok(());
        }
        let tables = database.db.live_files().map_err(into_io)?;
        for (name, family, full_bytes) in families {
            let tables: Vec<_> = tables.iter().filter(|table| table.column_family_name == *name).collect();
            for run in wasteful_runs(&tables, full_bytes, keeps_tombstones) {
                let range = [&run[0].start_key, &run[run.len() - 1].end_key]
                    .map(|key| Some(key.as_deref().unwrap_or_default()));
                let own_bytes: u64 = run.iter().map(|table| table.size as u64).sum();
                let bytes = range_bytes(database, family, range).max(own_bytes);
                if bytes - own_bytes <= full_bytes.saturating_mul(OVERLAP_TABLES_MAX) {
                    compact(database, name, range, bytes)?;
                }
            }
        }
        self.seen = now;
        Ok(())
    }
}

type Run<'a> = &'a [&'a LiveFile];

/// The runs of neighbours in one level that are many small tables, or have tombstones that nothing else will
/// remove. RocksDB lists the levels from the top, each in key order, and bounds level 0 itself.
fn wasteful_runs(tables: Run<'_>, full_bytes: u64, keeps_tombstones: bool) -> Vec<Run<'_>> {
    let last_level = tables.last().map(|table| table.level).filter(|_| !keeps_tombstones);
    let has_tombstones = |table: &&LiveFile| {
        let count_min = TOMBSTONES_MIN.max(table.num_entries / ENTRIES_PER_TOMBSTONE_MAX);
        Some(table.level) == last_level && count_min <= table.num_deletions
    };
    let is_full =
        |table: &&LiveFile| full_bytes / SMALL_TABLES as u64 <= table.size as u64 && !has_tombstones(table);
    let levels = tables.chunk_by(|left, right| left.level == right.level).filter(|level| 0 < level[0].level);
    let runs = levels.flat_map(|level| level.split(is_full)).flat_map(|run| run.chunks(RUN_TABLES_MAX));
    let mut runs: Vec<_> = runs.collect();
    let mut wasteful = Vec::new();
    while let Some(run) = runs.pop() {
        if run.iter().any(has_tombstones) {
            wasteful.push(run);
        } else if SMALL_TABLES <= run.len() {
            // A merge must double the largest table, or it would copy the same rows again and again.
            let half = run.iter().map(|table| table.num_entries).sum::<u64>() / 2;
            match run.iter().position(|table| half < table.num_entries) {
                Some(largest) => runs.extend([&run[..largest], &run[largest + 1..]]),
                None => wasteful.push(run),
            }
        }
    }
    wasteful
}

/// Whether a view has been open for seconds. No compaction can drop the tombstones that are newer than that.
fn has_long_read(database: &Database) -> io::Result<bool> {
    let oldest = database.db.property_int_value(properties::OLDEST_SNAPSHOT_TIME).map_err(into_io)?;
    let began = oldest
        .filter(|seconds| 0 < *seconds)
        .map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
    Ok(began.and_then(|began| began.elapsed().ok()).is_some_and(|age| Duration::from_secs(2) < age))
}
