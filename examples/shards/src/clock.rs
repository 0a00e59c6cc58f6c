//! `Clock`: chooses the commit timestamps of one-phase writes.
//!
//! Snapshot reads must be repeatable: a second read of a key at timestamp 70 must return the same value. The
//! region's leader therefore tracks the greatest read timestamp, and commits each write after it. A read in
//! turn waits for the in-flight writes to its keys that may commit at or before its timestamp.
//!
//! A new leader does not know the earlier read timestamps, so it gets an upper bound from the timestamp
//! oracle. The first leader of a split-off region can usually skip that, because its host led the parent
//! region.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use openconsensus::Term;

use crate::region::Key;
use crate::versions::{LATEST, SPAN, Timestamp};

/// A region's timestamp state on its leader's host.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The term in which this host is known to lead.
    term: Option<Term>,
    /// The term in which this host is the first leader of a split-off region, and the parent's greatest
    /// timestamp at the split.
    inherited: Option<(Term, Timestamp)>,
    /// An upper bound on the timestamps of all reads and writes.
    latest: Timestamp,
    /// The keys of in-flight writes, each with its minimum commit timestamp.
    writes: BTreeSet<(Key, Timestamp)>,
    /// Reads that wait for an in-flight write.
    waiting: Vec<oneshot::Sender<()>>,
}

/// A write that is in flight. Hold it until the write has a response.
#[derive(Debug)]
pub(crate) struct InFlightWrite {
    clock: Arc<Clock>,
    keys: Vec<Key>,
    pub(crate) term: Term,
    pub(crate) commit: Timestamp,
}

impl Clock {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a write that commits later than `after`. `None` if this host is not known to lead, or needs
    /// a new timestamp from the oracle.
    pub(crate) fn write(
        self: &Arc<Self>,
        after: Timestamp,
        keys: impl Iterator<Item = Key>,
    ) -> Option<InFlightWrite> {
        let mut state = self.lock();
        let term = state.term?;
        let latest = state.latest.max(after);
        // Odd, because the oracle issues the even timestamps.
        let commit = (latest + 1) | 1;
        if latest / SPAN != commit / SPAN {
            return None;
        }
        state.latest = commit;
        let keys: Vec<Key> = keys.collect();
        state.writes.extend(keys.iter().map(|key| (key.clone(), commit)));
        Some(InFlightWrite { clock: self.clone(), keys, term, commit })
    }

    /// Records that this host leads in `term`. `now` is an upper bound on all earlier reads.
    pub(crate) fn begin(&self, term: Term, now: Timestamp) {
        // Set both under one lock: a write that sees the term relies on the timestamp.
        let mut state = self.lock();
        state.term = Some(term);
        state.latest = state.latest.max(now);
    }

    /// Inherits the timestamp of the parent region `old`, which an entry of `term` has split. If this host
    /// led `old` in that term, that timestamp bounds all past and future reads of these keys in `old`: a
    /// later leader of `old` serves no request before it has applied the split. Keys that `old` gained by a
    /// merge may have been read later in their former region; [`Replica::since`](crate::store::Replica)
    /// covers those.
    pub(crate) fn inherit(&self, old: &Self, term: Term) {
        let latest = {
            let old = old.lock();
            (old.term == Some(term)).then_some(old.latest)
        };
        self.lock().inherited = latest.map(|latest| (term + 1, latest));
    }

    /// The inherited bound on reads before `term`, if there is one. Returns it only once, because a second
    /// call means that the leader needs a later timestamp.
    pub(crate) fn inherited(&self, term: Term) -> Option<Timestamp> {
        self.lock().inherited.take().filter(|(first_term, _)| *first_term == term).map(|(_, latest)| latest)
    }

    /// Observes a commit timestamp. Writes that start from now on commit later.
    pub(crate) fn hear(&self, time: Timestamp) {
        let mut state = self.lock();
        state.latest = state.latest.max(time);
    }

    /// The term in which this host is known to lead.
    pub(crate) fn term(&self) -> Option<Term> {
        self.lock().term
    }

    /// Records that this host may no longer lead in `term`.
    pub(crate) fn end(&self, term: Term) {
        let mut state = self.lock();
        if state.term == Some(term) {
            state.term = None;
        }
    }

    /// Registers a read at `at`. Returns when no in-flight write to the wanted keys can commit at or before
    /// that timestamp.
    pub(crate) async fn read(&self, at: Timestamp, from: &[u8], is_wanted: impl Fn(&[u8]) -> bool) {
        loop {
            let waiting = {
                let mut state = self.lock();
                if at != LATEST {
                    state.latest = state.latest.max(at);
                }
                let mut writes =
                    state.writes.range((from.to_vec(), 0)..).take_while(|(key, _)| is_wanted(key));
                if at == LATEST || !writes.any(|(_, commit)| *commit <= at) {
                    return;
                }
                let (waiting, done) = oneshot::channel();
                state.waiting.push(waiting);
                done
            };
            // Every completed write wakes all waiting reads.
            let _ = waiting.await;
        }
    }
}

impl Drop for InFlightWrite {
    fn drop(&mut self) {
        let mut state = self.clock.lock();
        for key in std::mem::take(&mut self.keys) {
            state.writes.remove(&(key, self.commit));
        }
        state.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openconsensus::LogTime;

    use super::*;
    use crate::directory::{Answer, Command, Directory};

    /// A scan that starts in the same millisecond as an acknowledged write must see it, however many
    /// timestamps the region has used.
    #[test]
    fn oracle_timestamp_exceeds_earlier_commits_while_log_time_is_constant() {
        let mut directory = Directory::default();
        let mut time = || match directory.apply(LogTime::ZERO, &Command::Times(1)) {
            Answer::Times(first) => first,
            other => panic!("{other:?}"),
        };
        let clock = Arc::new(Clock::default());
        clock.begin(1, time());
        for _ in 0..100 {
            for _ in 0..SPAN {
                let written = clock.write(0, std::iter::empty());
                match written {
                    Some(writing) => assert_eq!(writing.commit % 2, 1),
                    None => clock.begin(1, time()),
                }
            }
            let latest = clock.lock().latest;
            assert!(latest < time());
        }
    }

    /// A leader that reused the inherited timestamp after exhausting its span would accept no more writes.
    #[test]
    fn split_off_region_inherits_timestamp_once() {
        let old = Clock::default();
        old.begin(3, 100);
        let clock = |term| {
            let clock = Arc::new(Clock::default());
            clock.inherit(&old, term);
            clock
        };
        assert_eq!(clock(2).inherited(3), None, "another host led the parent in that term");
        assert_eq!(clock(3).inherited(5), None, "another host has led the new region since");
        let new = clock(3);
        new.begin(4, new.inherited(4).unwrap());
        assert_eq!(new.write(0, std::iter::empty()).unwrap().commit, 101);
        while new.write(0, std::iter::empty()).is_some() {}
        assert_eq!(new.inherited(4), None, "the next timestamp must come from the oracle");
    }

    #[test]
    fn writes_commit_after_reads_and_reads_wait_for_in_flight_writes() {
        let clock = Arc::new(Clock::default());
        assert!(clock.write(0, [b"a".into()].into_iter()).is_none(), "the host is not known to lead");
        clock.begin(3, 100);
        let write = clock.write(0, [b"a".into(), b"b".into()].into_iter()).unwrap();
        assert_eq!((write.term, write.commit), (3, 101));
        let read = |at, key: &'static [u8]| clock.read(at, key, move |other| other == key);
        assert!(read(200, b"c").now_or_never().is_some());
        assert!(read(LATEST, b"a").now_or_never().is_some(), "a read at LATEST does not wait");
        let mut waiting = Box::pin(read(200, b"a"));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(write);
        assert!(waiting.now_or_never().is_some());
        assert_eq!(clock.write(0, std::iter::empty()).unwrap().commit, 201);
        clock.end(2);
        assert!(clock.write(0, std::iter::empty()).is_some());
        clock.end(3);
        assert!(clock.write(0, std::iter::empty()).is_none());
    }
}
