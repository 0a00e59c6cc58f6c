//! `Transaction`: many keys at once or not at all, in many regions.
//!
//! A transaction gets a time at its start, and reads all keys as they were then. At the end it locks each key that it writes, gets a second
//! time, and commits: first its *primary* key, which decides, then the others (Percolator, OSDI 2010).
//!
//! Whoever meets a lock asks the region of the primary key what has become of the transaction, and commits or gives up its other keys in its
//! place. Example: a client locks `a` and `b`, commits `a`, and dies. The next reader of `b` finds the lock, learns that `a` was committed at 70, and
//! commits `b` at 70 too.
//!
//! All this is decided while commands are applied. So every replica decides the same, and two commands never work on the same key at a
//! time. This file has the rules. What a client does is in [`client`](crate::client).

use std::io;

use openconsensus::LogTime;
use serde::{Deserialize, Serialize};

use crate::region::Key;
use crate::versions::{LATEST, Lock, Locked, Rows, Timestamp, Value, Version};

/// A transaction may lock keys for so long, in milliseconds. Then others may give it up.
pub const LOCK_MS: u64 = 3000;

/// What a key is to become.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: Key,
    /// `None` deletes it.
    #[serde(with = "serde_bytes")]
    pub value: Option<Value>,
}

impl Write {
    /// What it counts with in the size of a command.
    pub(crate) fn bytes(&self) -> usize {
        32 + self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Why a transaction, or a part of it, was refused. Nothing of it has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Another transaction is about to write a key. Find out what became of it, and try again.
    #[error("the key {} is locked by transaction {}", .0.key.escape_ascii(), .0.start)]
    Locked(Locked),
    /// Somebody has written a key since the transaction began. Begin it again.
    #[error("the key {} was written at {commit}, after the transaction started", key.escape_ascii())]
    Conflict {
        /// The key.
        key: Key,
        /// When that was committed.
        commit: Timestamp,
    },
    /// The transaction was given up, because it has taken too long. Begin it again.
    #[error("the transaction was rolled back")]
    GivenUp,
    /// The transaction was committed, so it cannot be given up.
    #[error("the transaction was committed at {0}")]
    Committed(Timestamp),
    /// A key is to be committed that was never locked: there is nothing to commit.
    #[error("the key {} was never locked by the transaction", .0.escape_ascii())]
    NotLocked(Key),
}

/// What has become of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It has taken effect at this time.
    Committed(Timestamp),
    /// It never will.
    GivenUp,
    /// Nobody knows yet. Its client has so many milliseconds left.
    Open {
        /// Milliseconds.
        left_ms: u64,
    },
}

/// What was decided, or an error of the store.
type Decided<T = ()> = io::Result<Result<T, Refusal>>;

impl Rows<'_, '_> {
    /// Writes keys of one region atomically, as `writer`, at `commit` or later. A transaction is rejected if a key has a version newer than `after`.
    ///
    /// If `writer` has written the first key since `after`, the command is a retry and changes nothing. That rule is part of the log format: replay
    /// and replicas of other releases must skip the same entries. A skipped batch with an unwritten key is reported as a conflict.
    pub(crate) fn write(
        &mut self,
        (writer, is_transaction): (u64, bool),
        after: Timestamp,
        commit: Timestamp,
        writes: &[Write],
    ) -> Decided<Timestamp> {
        let Some(first) = writes.first() else { return Ok(Ok(commit)) };
        let (latest_of_first, earlier) = self.reader().history(&first.key, writer, after)?;
        if let Some(commit) = earlier {
            // The primary key alone decides a transaction.
            let others = if is_transaction { &[] } else { &writes[1..] };
            for Write { key, .. } in others {
                if self.reader().outcome(key, writer, after)?.is_none() {
                    return Ok(Err(Refusal::Conflict { key: first.key.clone(), commit }));
                }
            }
            return Ok(Ok(commit));
        }
        let mut commit = commit;
        for Write { key, .. } in writes {
            if is_transaction && self.is_marked(key, writer)? {
                return Ok(Err(Refusal::GivenUp));
            }
            if let Some(lock) = self.reader().lock(key)? {
                return Ok(Err(Refusal::Locked(lock.of(key))));
            }
            let latest = if *key == first.key {
                latest_of_first
            } else {
                self.reader().history(key, writer, LATEST)?.0
            };
            let Some(latest) = latest else { continue };
            if is_transaction && after < latest {
                return Ok(Err(Refusal::Conflict { key: key.clone(), commit: latest }));
            }
            // Odd, as all times that regions choose.
            commit = commit.max((latest + 1) | 1);
        }
        for Write { key, value } in writes {
            self.put_version(key, commit, &Version { writer, value: value.clone() })?;
        }
        Ok(Ok(commit))
    }

    /// Locks keys for a transaction, all or none.
    pub(crate) fn lock_all(
        &mut self,
        now: LogTime,
        start: Timestamp,
        primary: &Key,
        writes: &[Write],
    ) -> Decided {
        let mut is_done = Vec::new();
        for Write { key, .. } in writes {
            if self.is_marked(key, start)? {
                return Ok(Err(Refusal::GivenUp));
            }
            is_done.push(self.reader().outcome(key, start, start)?.is_some());
            if let Some(lock) = self.reader().lock(key)?.filter(|lock| lock.start != start) {
                return Ok(Err(Refusal::Locked(lock.of(key))));
            }
            let latest = self.reader().version(key, LATEST)?.map(|(commit, _)| commit);
            if let Some(commit) = latest.filter(|commit| start < *commit && is_done.last() == Some(&false)) {
                return Ok(Err(Refusal::Conflict { key: key.clone(), commit }));
            }
        }
        let until = now + std::time::Duration::from_millis(LOCK_MS);
        // A copy of the message that comes late must not lock again what was committed.
        for (Write { key, value }, _) in writes.iter().zip(is_done).filter(|(_, is_done)| !is_done) {
            self.put_lock(key, &Lock { start, primary: primary.clone(), until, value: value.clone() })?;
        }
        Ok(Ok(()))
    }

    /// Commits locked keys, all or none. Those that are committed already stay as they are.
    pub(crate) fn commit(&mut self, start: Timestamp, commit: Timestamp, keys: &[Key]) -> Decided {
        let mut locks = Vec::new();
        for key in keys {
            match self.reader().lock(key)? {
                Some(lock) if lock.start == start => locks.push((key, lock)),
                other => {
                    if self.reader().outcome(key, start, start)?.is_some() {
                        continue;
                    }
                    if self.is_marked(key, start)? {
                        return Ok(Err(Refusal::GivenUp));
                    }
                    let refusal = other.map_or_else(
                        || Refusal::NotLocked(key.clone()),
                        |lock| Refusal::Locked(lock.of(key)),
                    );
                    return Ok(Err(refusal));
                }
            }
        }
        for (key, lock) in locks {
            self.put_version(key, commit, &Version { writer: start, value: lock.value })?;
            self.remove_lock(key)?;
        }
        Ok(Ok(()))
    }

    /// Gives up a transaction for these keys, for good.
    pub(crate) fn give_up(&mut self, start: Timestamp, keys: &[Key]) -> Decided {
        for key in keys {
            if let Some(commit) = self.reader().outcome(key, start, start)? {
                return Ok(Err(Refusal::Committed(commit)));
            }
        }
        for key in keys {
            if self.reader().lock(key)?.is_some_and(|lock| lock.start == start) {
                self.remove_lock(key)?;
            }
            self.mark(key, start)?;
        }
        Ok(Ok(()))
    }

    /// What has become of a transaction, by its primary key. One whose client has taken too long is given up.
    pub(crate) fn look_at(&mut self, now: LogTime, start: Timestamp, primary: &Key) -> io::Result<Outcome> {
        if let Some(lock) =
            self.reader().lock(primary)?.filter(|lock| lock.start == start && now <= lock.until)
        {
            return Ok(Outcome::Open { left_ms: lock.until.since(now).as_millis() as u64 });
        }
        match self.give_up(start, std::slice::from_ref(primary))? {
            Err(Refusal::Committed(commit)) => Ok(Outcome::Committed(commit)),
            Ok(()) | Err(_) => Ok(Outcome::GivenUp),
        }
    }
}

#[cfg(test)]
mod tests;
