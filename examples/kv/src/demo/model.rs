//! A model of the clients' keys that decides which values a linearizable read may return.
//!
//! Each key has one owner, which writes it sequentially, so its states form a sequence of versions. The highest version
//! that was acknowledged or observed is the floor: a read that starts now must return that version or a later one. Each
//! value encodes its key and version.
//!
//! A write with an unknown outcome leaves several states allowed. A compare-and-set cannot be applied after a later
//! write, because its expected value never returns. A put or a delete can, so its owner does not write that key again
//! until the write has been observed.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use openconsensus_memstore::kv::TOLD_BYTES_MAX;
use serde::Serialize;

/// A version of a key: 0 is "never written", and `n` is the result of the n-th write that was sent.
pub(super) type Version = usize;

/// The number of keys in [`Model::recent`].
const RECENT_KEYS: usize = 8;

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Sets the key unconditionally.
    Put,
    /// Deletes the key unconditionally.
    Delete,
    /// Compare-and-set against the last value that the owner knows.
    Replace,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// Sent, with no response yet.
    InFlight,
    /// Timed out, or reported as unknown.
    Unknown,
    /// Acknowledged, or observed by a read.
    Applied,
    /// Not applied, and never will be.
    Refused,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    change: Change,
    outcome: Outcome,
}

/// Invariant: `floor` is 0 or an applied write, and no earlier write can still be applied.
#[derive(Debug, Default)]
struct Key {
    writes: Vec<Write>,
    floor: Version,
}

/// A write in flight: the command to send, and the versions to check its response against.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) key: String,
    pub(super) change: Change,
    /// The new value, or `None` for a delete.
    pub(super) value: Option<Vec<u8>>,
    /// The value that a [`Change::Replace`] expects, or `None` for an absent key.
    pub(super) expected: Option<Vec<u8>>,
    version: Version,
    floor: Version,
}

/// A read in flight.
#[derive(Clone, Debug)]
pub(super) struct PendingRead {
    pub(super) key: String,
    floor: Version,
}

/// The kind of a consistency violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    /// A state older than one that was already acknowledged or observed.
    Outdated,
    /// A value that no client wrote.
    Foreign,
    /// The effect of a rejected write.
    Refused,
    /// A write was applied twice.
    Twice,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Outdated => "outdated",
            Self::Foreign => "foreign",
            Self::Refused => "refused",
            Self::Twice => "twice",
        })
    }
}

/// A consistency violation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) key: String,
    /// What was expected and what was observed.
    pub(super) detail: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.key, self.detail, self.kind)
    }
}

/// Operation counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Tally {
    /// Acknowledged writes.
    pub(super) acknowledged: u64,
    /// Writes with an unknown outcome.
    pub(super) unknown: u64,
    /// Writes that were definitely not applied.
    pub(super) refused: u64,
    /// Successful reads.
    pub(super) reads: u64,
    /// Failed reads.
    pub(super) reads_failed: u64,
}

/// The write history of all clients' keys.
#[derive(Debug, Default)]
pub(super) struct Model {
    keys: BTreeMap<String, Key>,
    names: Vec<String>,
    recent: VecDeque<String>,
    faults: Vec<Fault>,
    tally: Tally,
}

impl Model {
    /// Whether the owner may write `key` now, that is, no earlier write could overwrite the new one.
    pub(super) fn is_writable(&self, key: &str) -> bool {
        let Some(state) = self.keys.get(key) else { return true };
        state.writes.iter().skip(state.floor).all(|write| match (write.change, write.outcome) {
            (Change::Replace, Outcome::Unknown) | (_, Outcome::Applied | Outcome::Refused) => true,
            (_, Outcome::InFlight) | (Change::Put | Change::Delete, Outcome::Unknown) => false,
        })
    }

    /// Begins a write.
    ///
    /// # Panics
    ///
    /// If the key is not writable.
    pub(super) fn begin_write(&mut self, key: &str, change: Change) -> Attempt {
        assert!(self.is_writable(key), "an earlier write of {key} may still arrive");
        if !self.keys.contains_key(key) {
            self.names.push(key.to_owned());
        }
        let state = self.keys.entry(key.to_owned()).or_default();
        state.writes.push(Write { change, outcome: Outcome::InFlight });
        let version = state.writes.len();
        let floor = state.floor;
        Attempt {
            key: key.to_owned(),
            change,
            value: state.value(key, version),
            expected: state.value(key, floor),
            version,
            floor,
        }
    }

    /// Records an acknowledged write. `previous` is the previous value in its response.
    pub(super) fn acknowledged(&mut self, attempt: &Attempt, previous: Option<&[u8]>) {
        self.tally.acknowledged += 1;
        if self.recent.len() == RECENT_KEYS {
            self.recent.pop_front();
        }
        self.recent.push_back(attempt.key.clone());
        let Some(state) = self.keys.get_mut(&attempt.key) else { return };
        match state.match_version(&attempt.key, attempt.floor, previous) {
            Ok(found) if found == attempt.version => self.faults.push(Fault {
                kind: FaultKind::Twice,
                key: attempt.key.clone(),
                detail: format!("version {found} was its own previous value"),
            }),
            Ok(found) => state.observe(found),
            Err(fault) => self.faults.push(fault),
        }
        state.observe(attempt.version);
    }

    /// Records that the write was definitely not applied.
    pub(super) fn refused(&mut self, attempt: &Attempt) {
        self.tally.refused += 1;
        let Some(state) = self.keys.get_mut(&attempt.key) else { return };
        let write = &mut state.writes[attempt.version - 1];
        match write.outcome {
            Outcome::InFlight | Outcome::Unknown | Outcome::Refused => write.outcome = Outcome::Refused,
            Outcome::Applied => self.faults.push(Fault {
                kind: FaultKind::Refused,
                key: attempt.key.clone(),
                detail: format!("version {} was rejected, but has been observed", attempt.version),
            }),
        }
    }

    /// Records that a compare-and-set failed because the value was `actual`.
    pub(super) fn not_replaced(&mut self, attempt: &Attempt, actual: Option<&[u8]>) {
        self.refused(attempt);
        self.check(&attempt.key, attempt.floor, actual);
    }

    /// Records that the outcome of the write is unknown.
    pub(super) fn unknown(&mut self, attempt: &Attempt) {
        self.tally.unknown += 1;
        let Some(state) = self.keys.get_mut(&attempt.key) else { return };
        let write = &mut state.writes[attempt.version - 1];
        match write.outcome {
            Outcome::InFlight if attempt.change == Change::Replace && state.floor != attempt.floor => {
                // Another write has replaced the expected value, so this one cannot succeed.
                write.outcome = Outcome::Refused;
            }
            Outcome::InFlight => write.outcome = Outcome::Unknown,
            Outcome::Unknown | Outcome::Applied | Outcome::Refused => {}
        }
    }

    /// Begins a linearizable read.
    pub(super) fn begin_read(&self, key: &str) -> PendingRead {
        PendingRead { key: key.to_owned(), floor: self.keys.get(key).map_or(0, |state| state.floor) }
    }

    /// Records and checks the result of a read.
    pub(super) fn finish_read(&mut self, read: &PendingRead, value: Option<&[u8]>) {
        self.tally.reads += 1;
        self.check(&read.key, read.floor, value);
    }

    /// Records a failed read.
    pub(super) fn read_failed(&mut self) {
        self.tally.reads_failed += 1;
    }

    fn check(&mut self, key: &str, floor: Version, value: Option<&[u8]>) {
        let state = self.keys.entry(key.to_owned()).or_default();
        match state.match_version(key, floor, value) {
            Ok(found) => state.observe(found),
            Err(fault) => self.faults.push(fault),
        }
    }

    /// Checks that `value` is allowed for `key`. No write may be in flight.
    pub(super) fn check_value(&self, key: &str, value: Option<&[u8]>) -> Result<(), Fault> {
        match self.keys.get(key) {
            Some(state) => state.match_version(key, state.floor, value).map(|_| ()),
            None => Key::default().match_version(key, 0, value).map(|_| ()),
        }
    }

    /// All keys, sorted.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// All keys, in the order of their first write.
    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// The most recently written keys, which are the likeliest to expose a stale read.
    pub(super) fn recent(&self) -> &VecDeque<String> {
        &self.recent
    }

    /// The violations observed under load.
    pub(super) fn faults(&self) -> &[Fault] {
        &self.faults
    }

    pub(super) fn tally(&self) -> Tally {
        self.tally
    }
}

impl Key {
    /// The value of the key at `version`.
    fn value(&self, key: &str, version: Version) -> Option<Vec<u8>> {
        let write = self.writes.get(version.checked_sub(1)?)?;
        match write.change {
            Change::Put | Change::Replace => Some(value_of(key, version)),
            Change::Delete => None,
        }
    }

    /// The earliest version at or after `floor` that matches `value`.
    fn match_version(&self, key: &str, floor: Version, value: Option<&[u8]>) -> Result<Version, Fault> {
        let fault = |kind, detail| Err(Fault { kind, key: key.to_owned(), detail });
        let Some(bytes) = value else {
            let absent = (floor..=self.writes.len()).find(|version| match version.checked_sub(1) {
                None => true,
                Some(at) => {
                    self.writes[at].change == Change::Delete && self.writes[at].outcome != Outcome::Refused
                }
            });
            return match absent {
                Some(version) => Ok(version),
                None => fault(FaultKind::Outdated, format!("absent, but version {floor} was applied")),
            };
        };
        let known = version_of(key, bytes).filter(|version| self.value(key, *version).is_some());
        let Some(version) = known else {
            let found = String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).into_owned();
            return fault(FaultKind::Foreign, format!("has a value that no client wrote: {found:?}"));
        };
        if self.writes[version - 1].outcome == Outcome::Refused {
            return fault(FaultKind::Refused, format!("is at version {version}, which was rejected"));
        }
        if version < floor {
            return fault(
                FaultKind::Outdated,
                format!("is at version {version}, but version {floor} was applied"),
            );
        }
        Ok(version)
    }

    /// Records that `version` was applied. A read that starts later must not return an older one.
    fn observe(&mut self, version: Version) {
        if version <= self.floor {
            return;
        }
        for (write, at) in self.writes.iter_mut().zip(1..).skip(self.floor) {
            // A compare-and-set with an unknown outcome can no longer succeed: its expected value is gone.
            let too_late = write.change == Change::Replace && write.outcome == Outcome::Unknown;
            if at == version {
                write.outcome = Outcome::Applied;
            } else if too_late {
                write.outcome = Outcome::Refused;
            }
        }
        self.floor = version;
    }
}

/// The value of `key` at `version`.
fn value_of(key: &str, version: Version) -> Vec<u8> {
    let mut value = format!("{key}@{version};").into_bytes();
    // The padding depends on the version, so that a mix of two values is detected.
    let padding = b'a' + (version % 26) as u8;
    // Short enough for a response to carry the previous value in full.
    let bytes = TOLD_BYTES_MAX - (version * 7) % 32;
    value.resize(value.len().max(bytes), padding);
    value
}

/// The inverse of [`value_of`].
fn version_of(key: &str, value: &[u8]) -> Option<Version> {
    let text = str::from_utf8(value).ok()?;
    let (number, _) = text.strip_prefix(key)?.strip_prefix('@')?.split_once(';')?;
    let version = number.parse().ok()?;
    (value_of(key, version) == value).then_some(version)
}

#[cfg(test)]
mod tests;
