//! An in-memory database, whose callbacks carry bytes out of and into the opaque types of the `rocksdb`
//! crate.

use std::cell::Cell;

use rocksdb::{
    ColumnFamilyDescriptor, DBPinnableSlice, DEFAULT_COLUMN_FAMILY_NAME, Env, Error, MergeOperands, Options,
    ReadOptions, ReadTier,
};

use crate::application::Db;
use crate::scan::Bounds;

/// The family whose only row, under the empty key, merges to whatever is in [`BYTES`].
const ECHO: &str = "echo";

thread_local! {
    /// RocksDB runs the callbacks of a read on the reader's thread.
    static BYTES: Cell<Option<Vec<u8>>> = const { Cell::new(None) };
}

pub(crate) struct Scratch(Db);

impl Scratch {
    pub(crate) fn open() -> Result<Self, Error> {
        let mut recording = Options::default();
        let record = |left: &[u8], right: &[u8]| {
            BYTES.set(Some([left, right].concat()));
            left.cmp(right)
        };
        recording.set_comparator("recording", Box::new(record));
        let mut echoing = Options::default();
        echoing.set_merge_operator_associative(ECHO, |_: &[u8], _: Option<&[u8]>, _: &MergeOperands| {
            BYTES.take()
        });
        let db =
            open_in_memory(Options::default(), [(DEFAULT_COLUMN_FAMILY_NAME, recording), (ECHO, echoing)])?;
        db.merge_cf(db.cf_handle(ECHO).expect("it was just opened"), [], [])?;
        Ok(Self(db))
    }

    /// `ReadOptions` has no getters. But a seek must compare its target with the bound on its side, and in an
    /// empty family it has nothing else to compare.
    pub(crate) fn bounds(&self, mut options: ReadOptions) -> Result<Bounds, Error> {
        options.set_tailing(false);
        options.set_read_tier(ReadTier::All);
        // This replaces any snapshot in `options`, which may have been released.
        let snapshot = self.0.snapshot();
        let mut cursor = snapshot.raw_iterator_opt(options);
        BYTES.set(None);
        cursor.seek([]);
        let lower = BYTES.take();
        cursor.seek_for_prev([]);
        cursor.status().map(|()| Bounds { lower, upper: BYTES.take() })
    }

    /// Only a read can create a `DBPinnableSlice`.
    pub(crate) fn pin(&self, value: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, Error> {
        BYTES.set(Some(value.into()));
        self.0.get_pinned_cf(self.0.cf_handle(ECHO).expect("`open` has created it"), [])
    }
}

/// Creates a database that touches no file.
pub(crate) fn open_in_memory(mut options: Options, families: [(&str, Options); 2]) -> Result<Db, Error> {
    options.set_env(&Env::mem_env()?);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_file_opening_threads(1);
    // Periodic statistics would grow its log in memory for ever.
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // Only the default memtable supports that.
    options.set_allow_concurrent_memtable_write(false);
    // The `rocksdb` crate creates the directory on the real disk, and RocksDB mishandles a bare "/" in
    // memory.
    Db::open_cf_descriptors(
        &options,
        "/.",
        families.map(|(name, options)| ColumnFamilyDescriptor::new(name, options)),
    )
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use rocksdb::{InfoLogger, LogLevel};

    use super::*;

    #[test]
    fn a_database_in_memory_records_no_periodic_statistics() {
        let (sender, lines) = mpsc::channel();
        let mut options = Options::default();
        options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Header, move |_, line| {
            drop(sender.send(line.trim().to_owned()));
        }));
        open_in_memory(options, [DEFAULT_COLUMN_FAMILY_NAME, ECHO].map(|name| (name, Options::default())))
            .unwrap();
        let periods: Vec<_> = lines
            .try_iter()
            .filter(|line| line.starts_with("Options.stats_") && line.contains("_period_"))
            .collect();
        assert_eq!(periods, ["Options.stats_dump_period_sec: 0", "Options.stats_persist_period_sec: 0"]);
    }
}
