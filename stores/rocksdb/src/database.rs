//! One open database: its writes, flushes and checkpoints.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus_store_common::watch::Anchor;
use openconsensus_store_state::{Codec, SendConfig, misuse};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    ColumnFamily, FlushOptions, PrefixRange, ReadOptions, ReadTier, WriteBatchWithTransaction, properties,
};

use crate::application::Db;
use crate::error::into_io;
use crate::schema::{APPLIED, FAMILY_PREFIX, FORMAT, RECORDS, Schema, decode_applied};

type Batch = WriteBatchWithTransaction<true>;

pub(crate) struct Database {
    /// Before `schema`, which owns its comparators.
    pub(crate) db: Db,
    pub(crate) schema: Arc<Schema>,
    lock: Anchor,
}

impl Database {
    /// Opens a database that has passed its inspection, and creates the families that are new to it.
    pub(crate) fn open(path: &Path, schema: Arc<Schema>, format: &str) -> io::Result<Self> {
        let found = Db::list_cf(&schema.options, path).map_err(into_io)?;
        let names: BTreeSet<_> = found.iter().chain(schema.families.keys()).collect();
        let families = names.iter().map(|name| schema.descriptor(name));
        let db = Db::open_cf_descriptors(&schema.options, path, families).map_err(into_io)?;
        let database = Self { db, schema, lock: Anchor::new(&path.join("LOCK"))? };
        let names =
            database.schema.families.keys().map(|name| ([FAMILY_PREFIX, name.as_bytes()].concat(), ""));
        let mut batch = Batch::default();
        for (key, value) in names.chain([(FORMAT.to_vec(), format)]) {
            if database.db.get_cf(database.records(), &key).map_err(into_io)?.is_none() {
                batch.put_cf(database.records(), key, value);
            }
        }
        database.write(batch).map(|()| database)
    }

    pub(crate) fn records(&self) -> &ColumnFamily {
        self.db.cf_handle(RECORDS).expect("the inspection has found it")
    }

    pub(crate) fn declared(&self, name: &str) -> io::Result<&ColumnFamily> {
        let family = self.db.cf_handle(name).filter(|_| self.schema.families.contains_key(name));
        family.ok_or_else(|| misuse(format!("`Application::column_families` does not declare {name:?}")))
    }

    pub(crate) fn write(&self, batch: Batch) -> io::Result<()> {
        self.db.write_without_wal(batch).map_err(into_io)
    }

    /// About as much as a flush would write.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        let bytes =
            |family| self.db.property_int_value_cf(family, properties::CUR_SIZE_ALL_MEM_TABLES).ok()?;
        self.written_families().into_iter().filter_map(bytes).sum()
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
        // If another flush is in flight, RocksDB 11.8 may wait for only that one: it mixes up the families' memtable ids.
        while applied_in(ReadTier::Persisted)? < applied {
            // A manual flush is atomic only across the families that it names.
            self.db.flush_cfs_opt(&self.written_families(), &FlushOptions::default()).map_err(into_io)?;
        }
        self.check_health().map(|()| applied)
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
        self.db.write_opt(Batch::default(), &options).map_err(into_io)?;
        Err(io::Error::other(
            "a flush or compaction has failed, as on a full disk; RocksDB's file LOG has the cause",
        ))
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

/// Sees every key despite a prefix extractor, and evicts nothing from the cache.
pub(crate) fn full_scan() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    options.fill_cache(false);
    options
}

pub(crate) fn prefix_scan(prefix: &[u8]) -> ReadOptions {
    let mut options = full_scan();
    options.set_iterate_range(PrefixRange(prefix));
    options
}
