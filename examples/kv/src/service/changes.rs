//! The latest changes of the state, in memory, and what is sent to those who watch keys.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{Freshness, Index, Raft, Standing};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KeyChanges;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use crate::proto::{ChangedEntry, ChangedKey, Failure, WatchAnswer, WatchRequest};
use openconsensus_service::server::failures::{IntoFailure, not_ready, refused};
use openconsensus_service::server::outgoing::{Answers, Outgoing, Stopped, UNREAD_MAX};
use openconsensus_service::server::stopped;

/// Changes of so many bytes are remembered.
const REMEMBERED_BYTES_MAX: usize = 32 << 20;

/// One answer has changes of about so many bytes.
const ANSWER_BYTES: usize = 256 << 10;

/// An upper bound on the protobuf framing of one change.
const FRAMING_BYTES: usize = 32;

/// The interval of progress responses, and of the check that the node is current.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// What the latest entries have changed. Every node remembers it for itself, from its start on.
#[derive(Debug, Default)]
pub struct Changes {
    remembered: Mutex<Remembered>,
    /// The last entry that was applied.
    last: watch::Sender<Index>,
}

#[derive(Debug, Default)]
struct Remembered {
    /// All changes behind this entry are here.
    after: Index,
    /// Those of some entries each, and none without any.
    batches: VecDeque<KeyChanges>,
    bytes: usize,
}

impl Changes {
    /// The state machine has applied everything up to `last`, and nothing of that is remembered here.
    pub fn begin_behind(&self, last: Index) {
        self.reset(&mut self.remembered(), last);
    }

    /// `last` changes only under the lock, so a reader sees it together with the matching changes.
    fn reset(&self, remembered: &mut Remembered, last: Index) {
        *remembered = Remembered { after: last, ..Remembered::default() };
        self.last.send_replace(last);
    }

    /// Records that the state includes `applied`. Entries that were not added came in a snapshot.
    fn observe_applied(&self, applied: Index) {
        let mut remembered = self.remembered();
        if *self.last.borrow() < applied {
            self.reset(&mut remembered, applied);
        }
    }

    /// Confirms with a quorum that this node is current, and returns its applied index.
    async fn confirm(&self, raft: &Raft<Kv>, freshness: Freshness) -> Result<Index, Failure> {
        let applied = raft.read_with(freshness).await.map_err(IntoFailure::into_failure)?;
        self.observe_applied(applied);
        Ok(applied)
    }

    /// Resolves when the node is partitioned or lags. Watchers share confirmations.
    async fn stale(&self, raft: &Raft<Kv>) -> Failure {
        loop {
            tokio::time::sleep(SILENCE_MAX).await;
            if let Err(failure) = self.confirm(raft, Freshness::Within(SILENCE_MAX)).await {
                return failure;
            }
        }
    }

    /// The index after which a new watch starts.
    pub(super) async fn start_index(&self, raft: &Raft<Kv>, after: Option<Index>) -> Result<Index, Failure> {
        let oldest = self.remembered().after;
        if let Some(after) = after.filter(|after| *after < oldest) {
            return Err(forgotten(after, oldest));
        }
        let latest = self.confirm(raft, Freshness::Latest).await?;
        if raft.metrics().latest().standing == Standing::Outsider {
            // The response would carry no cluster id.
            return Err(not_ready("this node is not a member yet"));
        }
        match after {
            Some(after) if latest < after => Err(refused(format!(
                "entry {after} is beyond the last committed entry, {latest}: the cluster may have been restored; \
                 read the keys, and watch from there on"
            ))),
            Some(_) | None => Ok(after.unwrap_or(latest)),
        }
    }

    fn remembered(&self) -> MutexGuard<'_, Remembered> {
        self.remembered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// These entries were applied, and this is what they have changed.
    pub fn add(&self, entries: &Range<Index>, changed: KeyChanges) {
        let mut remembered = self.remembered();
        if entries.start != *self.last.borrow() + 1 {
            // A snapshot has taken the place of the entries between.
            self.reset(&mut remembered, entries.start - 1);
        }
        if changed.last().is_some() {
            remembered.bytes += changed.size_bytes();
            remembered.batches.push_back(changed);
            while REMEMBERED_BYTES_MAX < remembered.bytes
                && let Some(oldest) = remembered.batches.pop_front()
            {
                remembered.bytes -= oldest.size_bytes();
                remembered.after = oldest.last().unwrap_or(remembered.after);
            }
        }
        self.last.send_replace(entries.end - 1);
    }

    /// Changes of the keys that `request` names, behind the entry `after`, and up to which entry these are all. An error is the entry
    /// behind which changes are remembered.
    fn since(&self, after: Index, request: &WatchRequest) -> Result<WatchAnswer, Index> {
        let is_wanted = |key: &str| {
            request.start.as_str() <= key && request.end.as_ref().is_none_or(|end| key < end.as_str())
        };
        let remembered = self.remembered();
        if after < remembered.after {
            return Err(remembered.after);
        }
        let mut answer =
            WatchAnswer { failure: None, upto: after.max(*self.last.borrow()), entries: Vec::new() };
        let mut bytes = 0;
        let first = remembered.batches.partition_point(|batch| batch.last() <= Some(after));
        let changes = remembered.batches.range(first..).flat_map(KeyChanges::iter);
        for (index, key, value) in changes.filter(|(index, key, _)| after < *index && is_wanted(key)) {
            let last = answer.entries.last_mut().filter(|last| last.index == index);
            // An entry is never cut.
            if ANSWER_BYTES <= bytes && last.is_none() {
                answer.upto = index - 1;
                break;
            }
            bytes += FRAMING_BYTES + key.len() + value.map_or(0, <[u8]>::len);
            let changed = ChangedKey { key: key.to_owned(), value: value.map(<[u8]>::to_vec) };
            match last {
                Some(last) => last.keys.push(changed),
                None => answer.entries.push(ChangedEntry { index, keys: vec![changed] }),
            }
        }
        // A large entry goes alone, so that the response fits gRPC's default limit.
        if 2 * ANSWER_BYTES < bytes
            && 1 < answer.entries.len()
            && let Some(large) = answer.entries.pop()
        {
            answer.upto = large.index - 1;
        }
        Ok(answer)
    }

    /// Sends the changes that `request` wants, as they happen, until the client goes or `raft` stops.
    pub(super) fn watch(
        self: &Arc<Self>,
        request: WatchRequest,
        after: Index,
        raft: Raft<Kv>,
    ) -> Answers<WatchAnswer> {
        let (outgoing, answers) = Outgoing::new(1);
        let changes = self.clone();
        tokio::spawn(async move {
            let end = tokio::select! {
                end = changes.send_all(&request, after, raft.clone(), &outgoing) => end,
                failure = changes.stale(&raft) => Some(Ok(failed(failure))),
            };
            if let Some(last) = end {
                outgoing.end_with(last);
            }
        });
        answers
    }

    async fn send_all(
        &self,
        request: &WatchRequest,
        mut after: Index,
        raft: Raft<Kv>,
        outgoing: &Outgoing<WatchAnswer>,
    ) -> Option<Result<WatchAnswer, Status>> {
        let mut last = self.last.subscribe();
        let mut stopped = pin!(stopped(raft));
        // When something must be said again, also if nothing that is wanted has happened.
        let mut due = Instant::now();
        loop {
            last.borrow_and_update();
            let answer = match self.since(after, request) {
                Ok(answer) => answer,
                Err(oldest) => return Some(Ok(failed(forgotten(after, oldest)))),
            };
            after = answer.upto;
            if answer.entries.is_empty() && Instant::now() < due {
                tokio::select! {
                    _ = &mut stopped => return None,
                    () = tokio::time::sleep_until(due) => {}
                    _ = last.changed() => {}
                }
                continue;
            }
            match outgoing.send(Ok(answer)).await {
                Ok(()) => {}
                Err(Stopped::Gone) => return None,
                Err(Stopped::Unread) => {
                    let text =
                        format!("no change was read for {} s: read as they come", UNREAD_MAX.as_secs());
                    return Some(Err(Status::aborted(text)));
                }
            }
            due = Instant::now() + SILENCE_MAX;
        }
    }
}

fn forgotten(after: Index, oldest: Index) -> Failure {
    not_ready(format!(
        "this node remembers the changes after entry {oldest}, and those after entry {after} are wanted: read the keys, and \
         watch from there on"
    ))
}

fn failed(failure: Failure) -> WatchAnswer {
    WatchAnswer { failure: Some(failure), ..WatchAnswer::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(changes: &[(Index, &str, Option<&str>)]) -> KeyChanges {
        let mut changed = KeyChanges::default();
        for (index, key, value) in changes {
            changed.push(*index, key, value.map(str::as_bytes));
        }
        changed
    }

    fn seen(
        changes: &Changes,
        after: Index,
        start: &str,
        end: Option<&str>,
    ) -> Result<(Vec<(Index, usize)>, Index), Index> {
        let request = WatchRequest { start: start.into(), end: end.map(Into::into), after: None };
        let answer = changes.since(after, &request)?;
        Ok((answer.entries.iter().map(|entry| (entry.index, entry.keys.len())).collect(), answer.upto))
    }

    #[test]
    fn changes_behind_an_entry_are_told_in_order_for_the_keys_that_are_wanted() {
        let changes = Changes::default();
        changes.begin_behind(10);
        let three = changed(&[(11, "a", Some("1")), (11, "b", Some("1")), (13, "a", None)]);
        changes.add(&(11..14), three);
        changes.add(&(14..15), changed(&[]));
        assert_eq!(seen(&changes, 10, "", None), Ok((vec![(11, 2), (13, 1)], 14)));
        assert_eq!(seen(&changes, 11, "a", Some("b")), Ok((vec![(13, 1)], 14)));
        assert_eq!(seen(&changes, 10, "b", None), Ok((vec![(11, 1)], 14)));
        assert_eq!(seen(&changes, 20, "", None), Ok((vec![], 20)), "this node has not come so far");
        assert_eq!(seen(&changes, 9, "", None), Err(10));
    }

    #[test]
    fn a_snapshot_ends_a_watch_even_if_no_entry_follows() {
        let changes = Changes::default();
        changes.add(&(1..3), changed(&[(2, "a", Some("1"))]));
        changes.observe_applied(2);
        assert_eq!(seen(&changes, 0, "", None), Ok((vec![(2, 1)], 2)));
        changes.observe_applied(9);
        assert_eq!(seen(&changes, 2, "", None), Err(9));
    }

    #[test]
    fn what_is_forgotten_is_said_and_not_left_out() {
        let changes = Changes::default();
        let large = "x".repeat(REMEMBERED_BYTES_MAX / 2);
        for index in 1..=4 {
            changes.add(&(index..index + 1), changed(&[(index, "a", Some(&large))]));
        }
        assert_eq!(seen(&changes, 2, "", None), Err(3));
        assert_eq!(seen(&changes, 3, "", None), Ok((vec![(4, 1)], 4)));
        // A snapshot has brought the state up to entry 9.
        changes.add(&(10..11), changed(&[(10, "a", Some("1"))]));
        assert_eq!(seen(&changes, 4, "", None), Err(9));
        assert_eq!(seen(&changes, 9, "", None), Ok((vec![(10, 1)], 10)));
    }
}
