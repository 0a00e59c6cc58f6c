//! Prepares the GC commands of a region outside the database's writer, which all regions share.

use std::io;

use openconsensus::{Entries, Entry, GroupId};

use crate::Shard;
use crate::command::Command;
use crate::region::Key;
use crate::store::Store;
use crate::versions::{Garbage, Timestamp};

/// About the most versions that one command removes.
const COLLECTED_MAX: usize = 1000;

/// The keys before `next` have no garbage at `before`, so the next GC command can start there.
///
/// It only saves work. A replica that has restarted scans from the start and removes the same rows.
#[derive(Debug, Default)]
pub(super) struct Swept {
    before: Timestamp,
    next: Key,
}

impl Swept {
    /// Starts over if the command may turn a version of a swept key into garbage.
    pub(super) fn prepare_for(&mut self, command: &Command) {
        match command {
            Command::Write { commit, .. } | Command::Commit { commit, .. } if *commit <= self.before => {
                self.next.clear()
            }
            Command::Begin(_) | Command::Join { .. } => self.next.clear(),
            _ => {}
        }
    }

    /// Finds what `entry` removes, if it is a GC command. All earlier entries must be applied.
    pub(super) async fn find_garbage(
        &mut self,
        store: &Store,
        group: GroupId,
        entry: &Entry<Shard>,
    ) -> io::Result<Option<Garbage>> {
        let Some(&Command::Collect { before }) = entry.payload.command() else { return Ok(None) };
        let mut next = if before == self.before { std::mem::take(&mut self.next) } else { Key::new() };
        let search = store.read_in_background(move |view| {
            let replica = view.replica(group)?.ok_or_else(super::removed)?;
            let range = (&replica.region.start[..], &replica.region.end[..]);
            let garbage =
                view.keys(replica.space, |keys| keys.find_garbage(range, &mut next, before, COLLECTED_MAX))?;
            Ok((garbage, next))
        });
        let (garbage, next) = search.await?;
        *self = Self { before, next };
        Ok(Some(garbage))
    }
}

/// Splits `entries` before the first GC command that follows another entry.
pub(super) fn split_at_next_gc(entries: &Entries<Shard>) -> Option<(Entries<Shard>, Entries<Shard>)> {
    let is_gc = |entry: &&Entry<Shard>| matches!(entry.payload.command(), Some(Command::Collect { .. }));
    let (index, range) = (entries.iter().skip(1).find(is_gc)?.log_id.index, entries.range());
    Some((entries.slice(range.start..index), entries.slice(index..range.end)))
}
