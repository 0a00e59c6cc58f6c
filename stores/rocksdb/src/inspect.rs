//! Checks a closed database or a checkpoint, without changing a file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use openconsensus::AppliedState;
use openconsensus_store_common::{files, invalid_data};
use openconsensus_store_state::{Codec, SendConfig, unsupported};
use rocksdb::{
    BlockBasedOptions, BlockBasedTablePinningTier, Cache, ColumnFamilyDescriptor, ColumnFamilyRef, DB,
    IteratorMode,
};

use crate::error::{from_status, into_io};
use crate::ffi::verify_tables;
use crate::options::{OPEN_FILES_MIN, open_files_limit};
use crate::scan::{full_scan, prefix_scan};
use crate::schema::{APPLIED, FAMILY_PREFIX, FORMAT, RECORDS, Schema, decode_applied, format_of};

/// An inspection opens tables one at a time, but reads blob files in the order of their keys. So it keeps up
/// to an eighth of the process's limit open, and at most this many.
const OPEN_FILES_MAX: i32 = 1024;
const CACHE_BYTES: usize = 8 << 20;
const MANIFEST_BLOCK_BYTES: u64 = 32 << 10;
const MANIFEST_RECORD_TYPE_MAX: u8 = 4;

pub(crate) struct Inspection<'a> {
    db: DB,
    names: Vec<String>,
    schema: &'a Schema,
}

impl<'a> Inspection<'a> {
    pub(crate) fn open(path: &Path, schema: &'a Schema) -> io::Result<Self> {
        let names = list_families(path, schema)?;
        let mut options = schema.options.clone();
        options.set_max_open_files(
            open_files_limit()
                .map_or(OPEN_FILES_MAX, |limit| (limit / 8).clamp(OPEN_FILES_MIN, OPEN_FILES_MAX)),
        );
        options.set_table_cache_num_shard_bits(0);
        options.set_max_file_opening_threads(1);
        // The application's cache has blocks of the live database, whose tables a checkpoint shares.
        let mut tables = BlockBasedOptions::default();
        tables.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
        // With any policy, RocksDB reads whichever filter a table has.
        tables.set_bloom_filter(10.0, false);
        // It verifies the partitions of a filter only if it must load them.
        tables.set_partition_pinning_tier(BlockBasedTablePinningTier::All);
        let families = names.iter().map(|name| {
            let mut options = schema.family_options(name);
            options.set_block_based_table_factory(&tables);
            ColumnFamilyDescriptor::new(name, options)
        });
        let db = DB::open_cf_descriptors_read_only(&options, path, families, false)
            .map_err(into_io)
            .map_err(|error| {
                let undeclared: Vec<_> = names.iter().filter(|name| schema.lacks(name)).collect();
                if error.kind() != io::ErrorKind::InvalidInput || undeclared.is_empty() {
                    return error;
                }
                unsupported(format!(
                    "the application does not declare the column families {undeclared:?}: {error}"
                ))
            })?;
        Ok(Self { db, names, schema })
    }

    /// Checks the sizes of the tables, the format and the column families, and returns the applied state.
    pub(crate) fn check<C: SendConfig>(&self, codec: &Codec<C>) -> io::Result<AppliedState<C>> {
        // With a bound on open files, RocksDB would notice a lost table only when it reads that.
        for table in self.db.live_files().map_err(into_io)? {
            let name = table.name.trim_start_matches('/');
            if files::len(&self.db.path().join(name))? != Some(table.size as u64) {
                return Err(invalid_data(format!("the table {name} is missing, or has the wrong size")));
            }
        }
        let records = self.family(RECORDS)?;
        let expected = format_of(codec);
        if let Some(found) = self.db.get_cf(&records, FORMAT).map_err(into_io)?
            && found != expected.as_bytes()
        {
            return Err(unsupported(format!("the database has {}, not {expected}", found.escape_ascii())));
        }
        for row in self.db.iterator_cf_opt(&records, prefix_scan(FAMILY_PREFIX), IteratorMode::Start) {
            self.family(&String::from_utf8_lossy(&row.map_err(into_io)?.0[FAMILY_PREFIX.len()..]))?;
        }
        for name in self.names.iter().filter(|name| self.schema.lacks(name)) {
            if self.db.iterator_cf(&self.family(name)?, IteratorMode::Start).next().is_some() {
                return Err(unsupported(format!(
                    "the column family {name:?} has rows, but the application does not declare it"
                )));
            }
        }
        decode_applied(self.db.get_cf(&records, APPLIED).map_err(into_io)?, codec)
    }

    /// Reads all tables and blobs, and verifies RocksDB's checksums.
    pub(crate) fn verify(&self) -> io::Result<()> {
        verify_tables(&self.db).map_err(from_status)?;
        for name in &self.names {
            let family = self.family(name)?;
            // RocksDB verifies a blob only when it reads the value.
            if self.db.property_int_value_cf(&family, "rocksdb.num-blob-files").map_err(into_io)? != Some(0) {
                let mut rows = self.db.iterator_cf_opt(&family, full_scan(), IteratorMode::Start);
                rows.try_for_each(|row| row.map(drop)).map_err(into_io)?;
            }
        }
        Ok(())
    }

    fn family(&self, name: &str) -> io::Result<ColumnFamilyRef<'_>> {
        self.db.cf_handle(name).ok_or_else(|| invalid_data(format!("the column family {name:?} is missing")))
    }
}

pub(crate) fn list_families(path: &Path, schema: &Schema) -> io::Result<Vec<String>> {
    check_record_types(path).map_err(|error| {
        let kind =
            if error.kind() == io::ErrorKind::NotFound { io::ErrorKind::InvalidData } else { error.kind() };
        io::Error::new(kind, format!("cannot read CURRENT or its MANIFEST in {}: {error}", path.display()))
    })?;
    DB::list_cf(&schema.options, path).map_err(into_io)
}

/// RocksDB 11.8 loops for ever if a flipped bit gives a record of the manifest a type that only its WAL has.
fn check_record_types(path: &Path) -> io::Result<()> {
    let manifest = File::open(path.join(fs::read_to_string(path.join("CURRENT"))?.trim_end()))?;
    let mut block = Vec::new();
    while 0 < (&manifest).take(MANIFEST_BLOCK_BYTES).read_to_end(&mut block)? {
        let mut records = &block[..];
        // A header has a checksum, a length and a type. Zeros end the block.
        while let [_, _, _, _, low, high, kind @ 1..=u8::MAX, rest @ ..] = records {
            if MANIFEST_RECORD_TYPE_MAX < *kind {
                return Err(invalid_data(format!("a record has the type {kind}")));
            }
            records = rest.get(u16::from_le_bytes([*low, *high]).into()..).unwrap_or_default();
        }
        block.clear();
    }
    Ok(())
}
