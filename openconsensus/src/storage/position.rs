//! Tracks which command of a batch the state machine is applying, so that an error or a panic can name its
//! entry.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::types::{Index, Stamp};

/// The index of the command that the state machine took last. It is 0 before the first command, and once the
/// iterator has ended.
///
/// Relaxed ordering suffices: the driver reads it only after `apply` has ended.
pub(super) type Cursor = Arc<AtomicU64>;

/// An iterator over commands that updates a cursor.
pub(super) struct Tracked<'a, I> {
    pub(super) commands: I,
    pub(super) cursor: Option<&'a AtomicU64>,
}

impl<T, I: Iterator<Item = (Stamp, T)>> Iterator for Tracked<'_, I> {
    type Item = (Stamp, T);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let next = self.commands.next();
        if let Some(cursor) = self.cursor {
            cursor.store(next.as_ref().map_or(0, |(stamp, _)| stamp.log_id.index), Ordering::Relaxed);
        }
        next
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.commands.size_hint()
    }
}

impl<T, I: ExactSizeIterator<Item = (Stamp, T)>> ExactSizeIterator for Tracked<'_, I> {}

/// How far a call of `apply` has come. It displays as the context of a failure.
pub(crate) struct ApplyPosition {
    pub(super) entries: Range<Index>,
    /// `None` for a single entry.
    pub(super) cursor: Option<Cursor>,
}

impl fmt::Display for ApplyPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.entries.start, self.entries.end - 1);
        match self.cursor.as_ref().map(|cursor| cursor.load(Ordering::Relaxed)) {
            None => write!(f, "applying entry {first}"),
            Some(0) => write!(
                f,
                "applying entries {first} to {last} (if this recurs, restart with `apply_entries_max` = 1 to find the entry)"
            ),
            Some(index) => write!(f, "applying entry {index} (of entries {first} to {last})"),
        }
    }
}
