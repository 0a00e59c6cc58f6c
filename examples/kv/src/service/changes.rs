//! The history of recent key changes, which serves watches.

use std::iter;
use std::ops::Range;
use std::sync::Arc;

use openconsensus::{Index, Raft};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KeyChanges;
use openconsensus_service::proto::data::Gap;
use openconsensus_service::unstable::failures::{not_ready, refused};
use openconsensus_service::unstable::history::{Format, History, Pages};

use crate::proto::{ChangedEntry, ChangedKey, Failure, WatchAnswer, WatchRequest};

/// The key changes of the most recent entries. Each node records its own history, from the time it starts.
#[derive(Debug)]
pub struct Changes(Arc<History<KeyChanges>>);

impl Default for Changes {
    fn default() -> Self {
        let history = History::<KeyChanges>::default();
        Self(
            history
                .with_keys(|batch, visit| batch.iter().for_each(|(_, key, _)| visit(key.as_bytes())))
                .into(),
        )
    }
}

impl Changes {
    /// Starts the history after `last`, which the state machine has already applied.
    #[doc(alias = "reset")]
    pub fn begin_behind(&self, last: Index) {
        self.0.reset(last);
    }

    /// Records that `entries` were applied, and what they changed.
    pub fn add(&self, entries: &Range<Index>, changed: KeyChanges) {
        let (last, bytes) = (changed.last(), changed.size_bytes());
        self.0.add(entries, changed, last, bytes);
    }

    /// The index after which a new watch starts.
    pub(super) async fn start_index(&self, raft: &Raft<Kv>, after: Option<Index>) -> Result<Index, Failure> {
        // Clients retry this failure until their deadline, so it should not cost a quorum round.
        let oldest = self.0.oldest();
        if let Some(after) = after.filter(|after| *after < oldest) {
            return Err(explain(Gap { after, oldest, last: self.0.last() }));
        }
        self.0.start(raft, after).await?.map_err(explain)
    }

    /// Streams the changes after `after` to the keys in `request`.
    pub(super) fn watch(&self, request: WatchRequest, after: Index, raft: Raft<Kv>) -> Pages {
        self.0.stream(raft, Watched(request), after)
    }
}

/// The keys of one watch.
struct Watched(WatchRequest);

impl Format for Watched {
    type Batch = KeyChanges;
    type Entry = ChangedEntry;
    type Response = WatchAnswer;

    fn entries(&self, batch: &KeyChanges, after: Index) -> impl Iterator<Item = (Index, ChangedEntry)> {
        let WatchRequest { start, end, .. } = &self.0;
        let is_wanted = move |key: &str| start.as_str() <= key && end.as_deref().is_none_or(|end| key < end);
        let mut changes =
            batch.iter().filter(move |(index, key, _)| after < *index && is_wanted(key)).peekable();
        iter::from_fn(move || {
            let index = changes.peek()?.0;
            let keys = iter::from_fn(|| changes.next_if(|change| change.0 == index))
                .map(|(_, key, value)| ChangedKey { key: key.to_owned(), value: value.map(<[u8]>::to_vec) });
            Some((index, ChangedEntry { index, keys: keys.collect() }))
        })
    }

    fn key_range(&self) -> Option<(&[u8], Option<&[u8]>)> {
        Some((self.0.start.as_bytes(), self.0.end.as_deref().map(str::as_bytes)))
    }

    fn page(entries: Vec<ChangedEntry>, upto: Index) -> WatchAnswer {
        WatchAnswer { failure: None, upto, entries }
    }

    fn gap(gap: Gap) -> WatchAnswer {
        Self::failure(explain(gap))
    }

    fn failure(failure: Failure) -> WatchAnswer {
        WatchAnswer { failure: Some(failure), ..WatchAnswer::default() }
    }
}

fn explain(Gap { after, oldest, last }: Gap) -> Failure {
    if after < oldest {
        not_ready(format!(
            "this node retains only the changes after entry {oldest}, but the watch starts after entry {after}: read the keys, and \
             watch from there on"
        ))
    } else {
        refused(format!(
            "entry {after} is beyond the last committed entry, {last}: the cluster may have been restored; \
             read the keys, and watch from there on"
        ))
    }
}

#[cfg(test)]
mod tests {
    use openconsensus_service::unstable::history::HISTORY_BYTES;

    use super::*;

    fn changed(changes: &[(Index, &str, Option<&str>)]) -> KeyChanges {
        let mut changed = KeyChanges::default();
        for (index, key, value) in changes {
            changed.push(*index, key, value.map(str::as_bytes));
        }
        changed
    }

    fn page(
        changes: &Changes,
        after: Index,
        start: &str,
        end: Option<&str>,
    ) -> Result<(Vec<(Index, usize)>, Index), Index> {
        let request = WatchRequest { start: start.into(), end: end.map(Into::into), ..Default::default() };
        let (entries, upto) = changes.0.page(&Watched(request), after).map_err(|gap| gap.oldest)?;
        Ok((entries.iter().map(|entry| (entry.index, entry.keys.len())).collect(), upto))
    }

    #[test]
    fn returns_later_changes_of_watched_keys_in_order() {
        let changes = Changes::default();
        changes.begin_behind(10);
        let three = changed(&[(11, "a", Some("1")), (11, "b", Some("1")), (13, "a", None)]);
        changes.add(&(11..14), three);
        changes.add(&(14..15), changed(&[]));
        assert_eq!(page(&changes, 10, "", None), Ok((vec![(11, 2), (13, 1)], 14)));
        assert_eq!(page(&changes, 11, "a", Some("b")), Ok((vec![(13, 1)], 14)));
        assert_eq!(page(&changes, 10, "b", None), Ok((vec![(11, 1)], 14)));
        assert_eq!(page(&changes, 20, "", None), Ok((vec![], 20)), "this node lags behind the watcher");
        assert_eq!(page(&changes, 9, "", None), Err(10));
    }

    #[test]
    fn snapshot_ends_watch_without_a_later_entry() {
        let changes = Changes::default();
        changes.add(&(1..3), changed(&[(2, "a", Some("1"))]));
        changes.0.observe_applied(2);
        assert_eq!(page(&changes, 0, "", None), Ok((vec![(2, 1)], 2)));
        changes.0.observe_applied(9);
        assert_eq!(page(&changes, 2, "", None), Err(9));
    }

    #[test]
    fn evicted_changes_are_reported_as_a_gap() {
        let changes = Changes::default();
        let large = "x".repeat(HISTORY_BYTES / 2);
        for index in 1..=4 {
            changes.add(&(index..index + 1), changed(&[(index, "a", Some(&large))]));
        }
        assert_eq!(page(&changes, 2, "", None), Err(3));
        assert_eq!(page(&changes, 3, "", None), Ok((vec![(4, 1)], 4)));
        // An installed snapshot has advanced the state to entry 9.
        changes.add(&(10..11), changed(&[(10, "a", Some("1"))]));
        assert_eq!(page(&changes, 4, "", None), Err(9));
        assert_eq!(page(&changes, 9, "", None), Ok((vec![(10, 1)], 10)));
    }
}
