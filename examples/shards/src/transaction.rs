//! The rules of transactions: Percolator's two-phase commit (OSDI 2010), which writes keys of many regions
//! atomically.
//!
//! A transaction gets a start timestamp, and reads a snapshot at it. To commit, it prewrites (locks) each key
//! that it writes and gets a commit timestamp. It then commits its *primary* key, which decides the outcome,
//! and finally the secondary keys.
//!
//! A client that finds a lock asks the primary key's region for the transaction's status, and commits or
//! rolls back the locked key accordingly. For example, a client prewrites `a` and `b`, commits `a`, and
//! crashes. The next reader of `b` finds the lock, learns that `a` was committed at 70, and commits `b` at 70
//! too.
//!
//! Regions evaluate these rules while they apply commands. All replicas therefore decide alike, and commands
//! on the same key never run concurrently. The client side is in [`client`](crate::client).

use std::io;

use openconsensus::LogTime;
use serde::{Deserialize, Serialize};

use crate::region::Key;
use crate::versions::{LATEST, Lock, Locked, Rows, Timestamp, Value, Version};

/// The time to live of a lock, in milliseconds. After it, other clients may roll the transaction back.
pub const LOCK_MS: u64 = 3000;

/// A put or delete of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: Key,
    /// The new value. `None` deletes the key.
    #[serde(with = "serde_bytes")]
    pub value: Option<Value>,
}

impl Write {
    /// Its contribution to the size of a command.
    pub(crate) fn bytes(&self) -> usize {
        32 + self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Why a transaction's command was rejected. The command had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Another transaction has locked a key. Resolve the lock and retry.
    #[error("the key {} is locked by transaction {}", .0.key.escape_ascii(), .0.start)]
    Locked(Locked),
    /// A key was written after the transaction's start timestamp. Restart the transaction.
    #[error("the key {} was written at {commit}, after the transaction started", key.escape_ascii())]
    Conflict {
        /// The key.
        key: Key,
        /// The commit timestamp of the conflicting write.
        commit: Timestamp,
    },
    /// The transaction was rolled back, because it took too long. Restart it.
    #[error("the transaction was rolled back")]
    GivenUp,
    /// The transaction was committed at this timestamp, so it cannot be rolled back.
    #[error("the transaction was committed at {0}")]
    Committed(Timestamp),
    /// The transaction cannot commit this key, because it never prewrote it.
    #[error("the key {} was never locked by the transaction", .0.escape_ascii())]
    NotLocked(Key),
}

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It committed at this timestamp.
    Committed(Timestamp),
    /// It was rolled back, and can never commit.
    GivenUp,
    /// It is undecided, and its primary lock has not expired.
    Open {
        /// The milliseconds until the lock expires.
        left_ms: u64,
    },
}

/// A command's result, or an I/O error of the store.
type Decided<T = ()> = io::Result<Result<T, Refusal>>;

impl Rows<'_, '_> {
    /// Writes keys of one region atomically, as `writer`, at `commit` or later. A transaction is rejected if
    /// a key has a version newer than `after`.
    ///
    /// If `writer` has written the first key since `after`, the command is a retry and changes nothing. That
    /// rule is part of the log format: replay and replicas of other releases must skip the same entries. A
    /// skipped batch with an unwritten key is reported as a conflict.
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
            // Regions choose only odd timestamps.
            commit = commit.max((latest + 1) | 1);
        }
        for Write { key, value } in writes {
            self.put_version(key, commit, &Version { writer, value: value.clone() })?;
        }
        Ok(Ok(commit))
    }

    /// Locks keys for a transaction, atomically.
    pub(crate) fn prewrite(
        &mut self,
        now: LogTime,
        start: Timestamp,
        primary: &Key,
        writes: &[Write],
    ) -> Decided {
        let mut is_committed = Vec::new();
        for Write { key, .. } in writes {
            if self.is_marked(key, start)? {
                return Ok(Err(Refusal::GivenUp));
            }
            is_committed.push(self.reader().outcome(key, start, start)?.is_some());
            if let Some(lock) = self.reader().lock(key)?.filter(|lock| lock.start != start) {
                return Ok(Err(Refusal::Locked(lock.of(key))));
            }
            let latest = self.reader().version(key, LATEST)?.map(|(commit, _)| commit);
            if let Some(commit) =
                latest.filter(|commit| start < *commit && is_committed.last() == Some(&false))
            {
                return Ok(Err(Refusal::Conflict { key: key.clone(), commit }));
            }
        }
        let until = now + std::time::Duration::from_millis(LOCK_MS);
        // A delayed duplicate must not lock a committed key again.
        for (Write { key, value }, _) in
            writes.iter().zip(is_committed).filter(|(_, is_committed)| !is_committed)
        {
            self.put_lock(key, &Lock { start, primary: primary.clone(), until, value: value.clone() })?;
        }
        Ok(Ok(()))
    }

    /// Commits prewritten keys, atomically. Skips those that are already committed.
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

    /// Rolls back a transaction on these keys, and leaves marks that reject a delayed prewrite.
    pub(crate) fn roll_back(&mut self, start: Timestamp, keys: &[Key]) -> Decided {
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

    /// The status of a transaction, from its primary key. Rolls it back unless it is committed or has an
    /// unexpired primary lock.
    pub(crate) fn check_status(
        &mut self,
        now: LogTime,
        start: Timestamp,
        primary: &Key,
    ) -> io::Result<Outcome> {
        if let Some(lock) =
            self.reader().lock(primary)?.filter(|lock| lock.start == start && now <= lock.until)
        {
            return Ok(Outcome::Open { left_ms: lock.until.since(now).as_millis() as u64 });
        }
        match self.roll_back(start, std::slice::from_ref(primary))? {
            Err(Refusal::Committed(commit)) => Ok(Outcome::Committed(commit)),
            Ok(()) | Err(_) => Ok(Outcome::GivenUp),
        }
    }
}

#[cfg(test)]
mod tests;
