//! Reads one page of a key range, with bounded memory and work.

use std::io;

use redb::ReadableTable;

use super::{
    Lock, LockTable, Pair, Reader, Timestamp, Version, VersionTable, decode, io_error, lock_range,
    version_range,
};
use crate::limits::PAGE_BYTES;
use crate::region::Key;

/// A page ends at the next key after this many rows, even if all were deleted or invisible.
const ROWS_MAX: usize = 20_000;

/// The accounted size of a pair, in addition to its key and value.
const PAIR_OVERHEAD: usize = 16;

/// The first pairs of a range.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) pairs: Vec<Pair>,
    /// Where the range continues, unless the page covers all of it.
    pub(crate) next: Option<Key>,
    bytes: usize,
}

impl Page {
    /// Adds a pair, or ends the page before it and returns `false`.
    fn push(&mut self, (key, value): Pair, limit: usize) -> bool {
        let size = value.as_ref().map_or_else(|lock| lock.key.len() + lock.primary.len(), Vec::len);
        self.bytes += PAIR_OVERHEAD + key.len() + size;
        if self.pairs.len() == limit || PAGE_BYTES < self.bytes && !self.pairs.is_empty() {
            self.next = Some(key);
            return false;
        }
        self.pairs.push((key, value));
        true
    }
}

impl<V, L> Reader<'_, V, L>
where
    V: ReadableTable<VersionTable, &'static [u8]>,
    L: ReadableTable<LockTable, &'static [u8]>,
{
    /// At most `limit` pairs of `from..to` in the snapshot at `at`. A locked key is an error of its pair.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], at: Timestamp, limit: usize) -> io::Result<Page> {
        if limit == 0 || !to.is_empty() && to <= from {
            return Ok(Page::default());
        }
        let Page { pairs, next, .. } = self.committed(from, to, at, limit)?;
        let locks = self.locks.range(lock_range(self.space, from, next.as_deref().unwrap_or(to)));
        let (mut values, mut page) = (pairs.into_iter().peekable(), Page::default());
        for row in locks.map_err(io_error)? {
            let (row_key, lock) = row.map_err(io_error)?;
            let (key, lock) = (row_key.value().1, decode::<Lock>(lock.value())?);
            if at < lock.start {
                continue;
            }
            let earlier = std::iter::from_fn(|| values.next_if(|(other, _)| other.as_slice() < key));
            if !earlier.chain([(key.into(), Err(lock.of(key)))]).all(|pair| page.push(pair, limit)) {
                return Ok(page);
            }
            values.next_if(|(other, _)| other == key);
        }
        if values.all(|pair| page.push(pair, limit)) {
            page.next = next;
        }
        Ok(page)
    }

    /// A page that ignores locks.
    fn committed(&self, from: &[u8], to: &[u8], at: Timestamp, limit: usize) -> io::Result<Page> {
        let (mut page, mut current, mut is_found) = (Page::default(), from.to_vec(), false);
        let rows = self.versions.range(version_range(self.space, from, to)).map_err(io_error)?;
        for (count, row) in rows.enumerate() {
            let (row_key, version) = row.map_err(io_error)?;
            let (_, key, inverted) = row_key.value();
            if key != current {
                if ROWS_MAX <= count || page.pairs.len() == limit {
                    page.next = Some(key.into());
                    break;
                }
                key.clone_into(&mut current);
                is_found = false;
            }
            if is_found || at < !inverted {
                continue;
            }
            is_found = true;
            if let (_, Some(value)) = Version::parse(version.value())?
                && !page.push((key.into(), Ok(value.into())), limit)
            {
                break;
            }
        }
        Ok(page)
    }
}
