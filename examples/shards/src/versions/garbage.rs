//! Finds the versions that no snapshot needs, and removes them.
//!
//! The search may read a whole region, so it is separate from the removal, which occupies the database's only
//! writer.

use std::io;

use redb::ReadableTable;

use super::{LockTable, Reader, Rows, Timestamp, Version, VersionTable, io_error, row_bytes, version_range};
use crate::region::Key;

/// Versions to remove, each by its key and inverted commit timestamp.
pub(crate) type Garbage = Vec<(Key, u64)>;

impl<V, L> Reader<'_, V, L>
where
    V: ReadableTable<VersionTable, &'static [u8]>,
    L: ReadableTable<LockTable, &'static [u8]>,
{
    /// Finds about `limit` versions that no snapshot at `before` or later needs. Skips the keys before
    /// `next`, which must have no such versions, and advances it.
    pub(crate) fn find_garbage(
        &self,
        (from, to): (&[u8], &[u8]),
        next: &mut Key,
        before: Timestamp,
        limit: usize,
    ) -> io::Result<Garbage> {
        let mut garbage = Garbage::new();
        let mut seen: Option<Key> = None;
        // A deletion is removed only after all versions that it hides.
        let mut deletion: Option<(Key, u64)> = None;
        let range = version_range(self.space, from.max(next.as_slice()), to);
        for row in self.versions.range(range).map_err(io_error)? {
            let (row_key, version) = row.map_err(io_error)?;
            let (_, key, inverted) = row_key.value();
            if limit <= garbage.len() {
                break;
            }
            if before < !inverted {
                continue;
            }
            // A key's first such version is the one that a snapshot at `before` reads. It stays, unless it is
            // a deletion.
            if seen.as_deref() == Some(key) {
                garbage.push((key.into(), inverted));
                continue;
            }
            seen = Some(key.into());
            garbage.extend(deletion.take());
            if Version::parse(version.value())?.1.is_none() {
                deletion = Some((key.into(), inverted));
            }
        }
        if let Some(last) = seen {
            *next = last;
        }
        if garbage.len() < limit {
            garbage.extend(deletion);
        }
        Ok(garbage)
    }
}

impl Rows<'_, '_> {
    /// Removes `garbage`, and the range's marks of transactions that started earlier than `before`.
    pub(crate) fn remove_garbage(
        &mut self,
        (from, to): (&[u8], &[u8]),
        garbage: &Garbage,
        before: Timestamp,
    ) -> io::Result<()> {
        for (key, inverted) in garbage {
            let removed = self.versions.remove((self.space, key.as_slice(), *inverted)).map_err(io_error)?;
            self.bytes_delta -= removed.map_or(0, |version| row_bytes(key, version.value()));
        }
        let stays = |(_, key, start): (u64, &[u8], u64), ()| {
            let stays = before <= start;
            self.bytes_delta -= if stays { 0 } else { row_bytes(key, &[]) };
            stays
        };
        self.marks.retain_in(version_range(self.space, from, to), stays).map_err(io_error)
    }
}
