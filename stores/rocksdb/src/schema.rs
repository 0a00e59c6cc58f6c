//! The application's options and column families, and the crate's own family.

use std::collections::BTreeMap;
use std::io;

use openconsensus::{AppliedState, LogId};
use openconsensus_store_state::{Codec, SendConfig, misuse};
use rocksdb::{ColumnFamilyDescriptor, DBCompressionType, DEFAULT_COLUMN_FAMILY_NAME, Options};

use crate::application::Application;

/// The crate's column family, and its keys.
pub(crate) const RECORDS: &str = "openconsensus";
pub(crate) const APPLIED: &[u8] = b"applied";
pub(crate) const FORMAT: &[u8] = b"format";
pub(crate) const FAMILY_PREFIX: &[u8] = b"family/";
pub(crate) const SESSION_PREFIX: &[u8] = b"session/";

/// The entry that stands for imported rows. No log has it, so no node starts on them before `import_cluster`.
pub(crate) const IMPORTED: LogId = LogId { term: 1, index: 1 };

const RECORDS_BUFFER_BYTES: usize = 16 << 20;

pub(crate) struct Schema {
    pub(crate) options: Options,
    /// The application's families, including `default`.
    pub(crate) families: BTreeMap<String, Options>,
}

impl Schema {
    pub(crate) fn of<C: SendConfig>(application: &impl Application<C>) -> io::Result<Self> {
        let mut options = application.options();
        let mut families = BTreeMap::new();
        for (name, options) in application.column_families() {
            if name == RECORDS || name.contains('\0') || families.insert(name.clone(), options).is_some() {
                return Err(misuse(format!(
                    "the column family {name:?} is reserved, has a NUL, or is declared twice"
                )));
            }
        }
        families.entry(DEFAULT_COLUMN_FAMILY_NAME.into()).or_insert_with(|| options.clone());
        options.create_if_missing(false);
        options.set_error_if_exists(false);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        // Without RocksDB's WAL, only these keep a batch whole for flushes and readers.
        options.set_atomic_flush(true);
        options.set_enable_pipelined_write(false);
        options.set_unordered_write(false);
        // Several databases can be open at once, and would delete each other's files in a shared directory.
        options.set_wal_dir("");
        options.set_db_paths(&[]);
        Ok(Self { options, families })
    }

    pub(crate) fn lacks(&self, name: &str) -> bool {
        name != RECORDS && !self.families.contains_key(name)
    }

    pub(crate) fn descriptor(&self, name: &str) -> ColumnFamilyDescriptor {
        let mut options = self.families.get(name).cloned().unwrap_or_default();
        if name == RECORDS {
            options.set_write_buffer_size(RECORDS_BUFFER_BYTES);
            options.set_compression_type(DBCompressionType::None);
            // It flushes with every other family, and must not be the first to stall writes.
            options.set_max_write_buffer_number(8);
        }
        // An update in place would change what open views see.
        options.set_inplace_update_support(false);
        // With 0, a transaction database keeps flushed memtables to detect conflicts, which one writer cannot have.
        options.set_max_write_buffer_size_to_maintain(1);
        // Each read releases a snapshot, after which RocksDB would rewrite every bottom table just to clear its sequence
        // numbers. The new options borrow the comparator of `self`, which must outlive the database.
        let delayed =
            options.get_options_from_string(format!("bottommost_file_compaction_delay={}", u32::MAX));
        ColumnFamilyDescriptor::new(name, delayed.unwrap_or(options))
    }
}

/// The value of [`FORMAT`].
pub(crate) fn format_of<C: SendConfig>(codec: &Codec<C>) -> String {
    format!("version 1, codec {}", codec.name)
}

/// Decodes the value of [`APPLIED`].
pub(crate) fn decode_applied<C: SendConfig>(
    value: Option<Vec<u8>>,
    codec: &Codec<C>,
) -> io::Result<AppliedState<C>> {
    match value.as_deref() {
        None => Ok(AppliedState::default()),
        Some([]) => Ok(AppliedState { last_applied: IMPORTED, ..AppliedState::default() }),
        Some(bytes) => codec.decode_applied(bytes),
    }
}
