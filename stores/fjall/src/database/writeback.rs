//! Fsyncs table files in parts while the tree writes them.
//!
//! The tree fsyncs a file only when it is complete. The fsyncs of the log, and so all writes, would then wait
//! for the disk to take the whole file.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use openconsensus_store_common::Writeback;

/// A flush and a compaction may each write a file at once.
const WRITERS: usize = 2;

/// The directory of the table files. Their names are numbers, in the order of their creation.
#[derive(Clone)]
pub(super) struct TableFiles(pub(super) Arc<Path>);

impl TableFiles {
    pub(super) fn writeback(&self) -> TableWriteback {
        TableWriteback { files: self.clone(), parts: Writeback::default() }
    }

    fn fsync_newest(&self) -> io::Result<()> {
        let names = fs::read_dir(&self.0)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut numbers: Vec<u64> = names.filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        let mut newest = numbers.iter().rev().take(WRITERS);
        newest.try_for_each(|number| File::open(self.0.join(number.to_string()))?.sync_data())
    }
}

/// Paces one flush or compaction.
pub(super) struct TableWriteback {
    files: TableFiles,
    parts: Writeback,
}

impl TableWriteback {
    /// Counts a written row, and may wait for the fsync of an earlier part.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        // Linux reports a failed write to every open file, and so to the tree's own fsync too. Other systems
        // may report it only once.
        if cfg!(target_os = "linux") {
            let fsync = || {
                let files = self.files.clone();
                move || files.fsync_newest()
            };
            drop(self.parts.add((key.len() + value.len()) as u64, fsync));
        }
    }
}

/// A filter is the tree's only hook into a compaction. This one keeps every row.
impl CompactionFilter for TableWriteback {
    fn filter_item(&mut self, row: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.add(row.key(), &row.value()?);
        Ok(Verdict::Keep)
    }
}

impl Factory for TableFiles {
    fn name(&self) -> &str {
        "writeback"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.writeback())
    }
}
