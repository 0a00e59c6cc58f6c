//! Reads one version of the tree: the table files that it had at one moment.
//!
//! A snapshot of fjall holds every later version too, and keeps compaction from dropping the rows that were
//! overwritten since.

use std::sync::Arc;

use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, Slice, Tree};

use crate::keys::Span;

type Find = dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type Scan = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;

/// Holds its files. A compacted file is deleted with the last version or scan that has it.
///
/// The tree does not export the types of its versions, so closures own them.
pub(super) struct Version {
    find: Box<Find>,
    scan: Box<dyn Fn(&Span) -> Scan + Send + Sync>,
}

impl Version {
    /// The current version. No ingestion may finish meanwhile.
    pub(super) fn of(tree: &AnyTree) -> Arc<Self> {
        let levels = tree.current_version();
        let whole = tree.get_version_history_lock().latest_version();
        let find = move |key: &[u8]| {
            let hash = Filter::get_hash(key);
            // Newest first.
            let runs = levels.iter_levels().flat_map(|level| level.iter());
            let mut tables = runs.filter_map(|run| run.get_for_key(key));
            tables.find_map(|table| table.get(key, SeqNo::MAX, hash).transpose()).transpose()
        };
        let scan = move |span: &Span| -> Scan {
            Box::new(Tree::create_internal_range::<Slice, _>(whole.clone(), span, SeqNo::MAX, None))
        };
        Arc::new(Self { find: Box::new(find), scan: Box::new(scan) })
    }

    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        Ok((self.find)(key)?.filter(|row| !row.is_tombstone()).map(|row| row.value))
    }

    pub(super) fn scan(
        &self,
        span: &Span,
    ) -> impl DoubleEndedIterator<Item = lsm_tree::Result<(Slice, Slice)>> + use<> {
        (self.scan)(span).map(|row| row.map(|row| (row.key.user_key, row.value)))
    }
}
