//! One open database: its writes, flushes and checkpoints.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus_store_common::watch::Anchor;
use openconsensus_store_state::{Codec, SendConfig, misuse};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{CStrLike, ColumnFamily, FlushOptions, ReadOptions, ReadTier, WriteBatch, properties};

use crate::application::Db;
use crate::compaction::Compactions;
use crate::error::{SPACE_REMEDY, into_io};
use crate::ffi::{max_open_files, set_max_open_files};
use crate::options::replaced_open_files;
use crate::scan::full_scan;
use crate::schema::{APPLIED, FAMILY_PREFIX, FORMAT, RECORDS, Schema, decode_applied};

pub(crate) struct Database {
    /// Before `schema`, which owns its comparators.
    pub(crate) db: Db,
    pub(crate) schema: Arc<Schema>,
    pub(crate) compactions: Compactions,
    lock: Anchor,
}

impl Database {
    /// Opens a database that has passed its inspection, and creates the families that are new to it.
    pub(crate) fn open(path: &Path, schema: Arc<Schema>, format: &str) -> io::Result<Self> {
        let found = Db::list_cf(&schema.options, path).map_err(into_io)?;
        let names: BTreeSet<_> = found.iter().chain(schema.families.keys()).collect();
        let families = names.iter().map(|name| schema.descriptor(name));
        let db = Db::open_cf_descriptors(&schema.options, path, families).map_err(into_io)?;
        let database =
            Self { db, schema, compactions: Compactions::default(), lock: Anchor::new(&path.join("LOCK"))? };
        let names =
            database.schema.families.keys().map(|name| ([FAMILY_PREFIX, name.as_bytes()].concat(), ""));
        let mut batch = WriteBatch::default();
        for (key, value) in names.chain([(FORMAT.to_vec(), format)]) {
            if database.db.get_cf(database.records(), &key).map_err(into_io)?.is_none() {
                batch.put_cf(database.records(), key, value);
            }
        }
        database.write(batch)?;
        database.open_tables().map(|()| database)
    }

    /// With a bound on open files, RocksDB opens a table at its first read. That would stop the node if
    /// sockets had taken the descriptors just then.
    fn open_tables(&self) -> io::Result<()> {
        let Ok(count) = usize::try_from(max_open_files(&self.schema.options)) else { return Ok(()) };
        for table in self.db.live_files().map_err(into_io)?.into_iter().take(count) {
            let Some(family) = self.db.cf_handle(&table.column_family_name) else { continue };
            let mut options = full_scan();
            options.set_max_skippable_internal_keys(1);
            // The read that needs a corrupt row reports it.
            self.db.raw_iterator_cf_opt(family, options).seek(table.start_key.unwrap_or_default());
        }
        Ok(())
    }

    /// Lowers the bound on open files, because the database that replaces this one needs the descriptors.
    pub(crate) fn release_descriptors(&self) {
        let bound = max_open_files(&self.schema.options);
        let kept = replaced_open_files(bound);
        if kept < bound
            && let Err(error) = set_max_open_files(&self.db, kept)
        {
            // RocksDB applies the bound before it writes its options file, which is the step that can fail.
            tracing::debug!(%error, "cannot record the options of a replaced database");
        }
    }

    pub(crate) fn records(&self) -> &ColumnFamily {
        self.db.cf_handle(RECORDS).expect("the inspection has found it")
    }

    pub(crate) fn declared(&self, name: &str) -> io::Result<&ColumnFamily> {
        let family = self.db.cf_handle(name).filter(|_| self.schema.families.contains_key(name));
        family.ok_or_else(|| misuse(format!("`Application::column_families` does not declare {name:?}")))
    }

    pub(crate) fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.db.write_without_wal(batch).map_err(into_io)
    }

    /// About as much as a flush would write.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        let bytes = |family| self.property(family, properties::CUR_SIZE_ALL_MEM_TABLES);
        self.written_families().into_iter().map(bytes).sum()
    }

    /// A numeric property, or 0.
    pub(crate) fn property(&self, family: &ColumnFamily, name: impl CStrLike) -> u64 {
        self.db.property_int_value_cf(family, name).ok().flatten().unwrap_or(0)
    }

    /// Makes the applied batches durable, and returns the index of their last entry.
    pub(crate) fn flush<C: SendConfig>(&self, codec: &Codec<C>) -> io::Result<u64> {
        let applied_in = |tier| {
            let mut options = ReadOptions::default();
            options.set_read_tier(tier);
            let value = self.db.get_cf_opt(self.records(), APPLIED, &options).map_err(into_io)?;
            decode_applied(value, codec).map(|applied| applied.last_applied.index)
        };
        let applied = applied_in(ReadTier::All)?;
        // If another flush is in flight, RocksDB 11.8 may wait for only that one: it mixes up the families'
        // memtable ids.
        while applied_in(ReadTier::Persisted)? < applied {
            self.flush_memtables()?;
        }
        self.check_health().map(|()| applied)
    }

    /// A manual flush is atomic only across the families that it names.
    pub(crate) fn flush_memtables(&self) -> io::Result<()> {
        self.db.flush_cfs_opt(&self.written_families(), &FlushOptions::default()).map_err(into_io)
    }

    /// Flushes all families, and links their files into `path`.
    pub(crate) fn checkpoint(&self, path: &Path) -> io::Result<()> {
        Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(path)).map_err(into_io)
    }

    /// Fails if the directory is gone, or if a flush or compaction has failed.
    pub(crate) fn check_health(&self) -> io::Result<()> {
        self.lock.check()?;
        if self.db.property_int_value(properties::BACKGROUND_ERRORS).map_err(into_io)? == Some(0) {
            return Ok(());
        }
        // Only a write returns the cause, and only if RocksDB has stopped writes for it.
        let mut options = rocksdb::WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        self.db.write_opt(WriteBatch::default(), &options).map_err(into_io)?;
        Err(io::Error::other(format!(
            "a flush or compaction has failed, and RocksDB's file LOG has the cause. Usually the disk is full: {SPACE_REMEDY}"
        )))
    }

    fn written_families(&self) -> Vec<&ColumnFamily> {
        self.schema
            .families
            .keys()
            .filter_map(|name| self.db.cf_handle(name))
            .chain([self.records()])
            .collect()
    }
}
