//! MVCC storage: each key's versions, its lock, and the marks of rolled-back transactions.

use std::io;
use std::ops::Bound::{self, Excluded, Included};

use openconsensus::LogTime;
use redb::{ReadableTable, StorageError, Table, TableDefinition};
use serde::{Deserialize, Serialize};

use crate::region::Key;

mod garbage;
mod scan;

pub(crate) use garbage::Garbage;

/// A value. Values are arbitrary bytes.
pub type Value = Vec<u8>;

/// A position in the commit order. The timestamp oracle in the [directory](crate::directory) issues even
/// timestamps, and regions choose odd ones for one-phase writes.
pub type Timestamp = u64;

/// The distance between the oracle's timestamps. Each one opens a new span, and regions choose timestamps
/// only within open spans. A timestamp that is requested after a write completed is therefore greater than
/// the write's, and a read at it sees the write.
///
/// For example, with spans of 100: the oracle issues 300, and a region commits at 301, 303 and 305. The
/// oracle's next timestamp is 400. After 399 the region must ask the oracle too.
pub(crate) const SPAN: u64 = 1 << 14;

/// Converts milliseconds to timestamp units. The oracle's timestamps follow the wall clock, so they reveal a
/// version's age.
pub(crate) const fn from_millis(ms: u64) -> Timestamp {
    ms << 18
}

/// The greatest timestamp. A read at it returns the latest version.
pub const LATEST: Timestamp = Timestamp::MAX;

pub(crate) type VersionTable = (u64, &'static [u8], u64);
pub(crate) type LockTable = (u64, &'static [u8]);
type WritableVersions<'t> = Table<'t, VersionTable, &'static [u8]>;
type WritableLocks<'t> = Table<'t, LockTable, &'static [u8]>;

/// By space, key and inverted commit timestamp, so that the latest version comes first.
pub(crate) const VERSIONS: TableDefinition<'static, VersionTable, &'static [u8]> =
    TableDefinition::new("versions");
/// By space and key.
pub(crate) const LOCKS: TableDefinition<'static, LockTable, &'static [u8]> = TableDefinition::new("locks");
/// Rollback marks, by space, key and start timestamp.
pub(crate) const MARKS: TableDefinition<'static, VersionTable, ()> = TableDefinition::new("marks");

/// A committed version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// The start timestamp of its transaction, or the id of its write.
    pub(crate) writer: u64,
    /// `None` for a deletion.
    pub(crate) value: Option<Value>,
}

/// A transaction's prewrite lock on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// The primary key, whose lock decides the transaction.
    pub primary: Key,
    /// When the lock expires. Other clients may then roll the transaction back.
    pub until: LogTime,
    /// The value to commit.
    #[serde(with = "serde_bytes")]
    pub(crate) value: Option<Value>,
}

/// A lock that blocks a read or write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locked {
    /// The key.
    pub key: Key,
    /// The start timestamp of the transaction that holds the lock.
    pub start: Timestamp,
    /// The primary key, whose lock decides the transaction.
    pub primary: Key,
}

impl Version {
    fn encode(&self) -> Vec<u8> {
        let value = self.value.as_deref().unwrap_or_default();
        let mut bytes = Vec::with_capacity(9 + value.len());
        bytes.extend(self.writer.to_le_bytes());
        bytes.push(self.value.is_some().into());
        bytes.extend(value);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (writer, value) = Self::parse(bytes)?;
        Ok(Self { writer, value: value.map(Value::from) })
    }

    /// The writer and the value, without a copy.
    fn parse(bytes: &[u8]) -> io::Result<(u64, Option<&[u8]>)> {
        let (writer, value) = match bytes.split_first_chunk() {
            Some((writer, [0])) => (writer, None),
            Some((writer, [1, value @ ..])) => (writer, Some(value)),
            _ => return Err(undecodable("an unknown kind of MVCC version")),
        };
        Ok((u64::from_le_bytes(*writer), value))
    }
}

impl Lock {
    pub(crate) fn of(&self, key: &[u8]) -> Locked {
        Locked { key: key.into(), start: self.start, primary: self.primary.clone() }
    }
}

/// The error for bytes that cannot be decoded. Checksums find corruption earlier, so another version of the
/// program wrote them.
pub(crate) fn undecodable(cause: impl std::fmt::Display) -> io::Error {
    let message = format!("a record cannot be decoded ({cause}): run the version of shards that wrote it");
    io::Error::new(io::ErrorKind::Unsupported, message)
}

pub(crate) fn io_error(error: StorageError) -> io::Error {
    match error {
        StorageError::Io(error) => error,
        error => io::Error::other(error),
    }
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    match postcard::take_from_bytes(bytes)
        .map_err(openconsensus::unstable::explain_postcard)
        .map_err(undecodable)?
    {
        (value, []) => Ok(value),
        // Writing the value back would drop them.
        _ => Err(undecodable("it has unknown fields")),
    }
}

type Bounds<T> = (Bound<T>, Bound<T>);

/// The versions or marks of the keys `from..to`. An empty `to` is no end.
fn version_range<'a>(space: u64, from: &'a [u8], to: &'a [u8]) -> Bounds<(u64, &'a [u8], u64)> {
    let end = if to.is_empty() {
        Included((space, LAST_KEY, u64::MAX))
    } else {
        Excluded((space, to.max(from), 0))
    };
    (Included((space, from, 0)), end)
}

/// Likewise for locks.
fn lock_range<'a>(space: u64, from: &'a [u8], to: &'a [u8]) -> Bounds<(u64, &'a [u8])> {
    let end = if to.is_empty() { Included((space, LAST_KEY)) } else { Excluded((space, to.max(from))) };
    (Included((space, from)), end)
}

/// Reads the MVCC rows of a space, the key prefix under which a host stores a region.
pub(crate) struct Reader<'a, V, L> {
    pub(crate) space: u64,
    pub(crate) versions: &'a V,
    pub(crate) locks: &'a L,
}

impl<V, L> Reader<'_, V, L>
where
    V: ReadableTable<VersionTable, &'static [u8]>,
    L: ReadableTable<LockTable, &'static [u8]>,
{
    pub(crate) fn lock(&self, key: &[u8]) -> io::Result<Option<Lock>> {
        let lock = self.locks.get((self.space, key)).map_err(io_error)?;
        lock.map(|lock| decode(lock.value())).transpose()
    }

    /// The latest version that was committed at or before `at`, with its commit timestamp.
    pub(crate) fn version(&self, key: &[u8], at: Timestamp) -> io::Result<Option<(Timestamp, Version)>> {
        let mut rows =
            self.versions.range((self.space, key, !at)..=(self.space, key, u64::MAX)).map_err(io_error)?;
        let row = rows.next().transpose().map_err(io_error)?;
        row.map(|(row_key, version)| Ok((!row_key.value().2, Version::decode(version.value())?))).transpose()
    }

    /// The timestamp at which `writer` committed this key, if it did. Searches only the versions later than
    /// `after`.
    pub(crate) fn outcome(&self, key: &[u8], writer: u64, after: Timestamp) -> io::Result<Option<Timestamp>> {
        Ok(self.history(key, writer, after)?.1)
    }

    /// The latest commit to a key, and the [`outcome`](Self::outcome) of `writer`, in one lookup.
    pub(crate) fn history(
        &self,
        key: &[u8],
        writer: u64,
        after: Timestamp,
    ) -> io::Result<(Option<Timestamp>, Option<Timestamp>)> {
        let mut latest = None;
        for row in
            self.versions.range((self.space, key, 0)..=(self.space, key, u64::MAX)).map_err(io_error)?
        {
            let (row_key, version) = row.map_err(io_error)?;
            let (commit, (author, _)) = (!row_key.value().2, Version::parse(version.value())?);
            latest = latest.or(Some(commit));
            if commit <= after {
                break;
            }
            if author == writer {
                return Ok((latest, Some(commit)));
            }
        }
        Ok((latest, None))
    }

    /// The locks on the keys `from..to`.
    pub(crate) fn all_locks(&self, from: &[u8], to: &[u8]) -> io::Result<Vec<Locked>> {
        let mut found = Vec::new();
        for row in self.locks.range((self.space, from)..=(self.space, LAST_KEY)).map_err(io_error)? {
            let (row_key, lock) = row.map_err(io_error)?;
            let (_, key) = row_key.value();
            if !to.is_empty() && to <= key {
                break;
            }
            found.push(decode::<Lock>(lock.value())?.of(key));
        }
        Ok(found)
    }

    /// The value in the snapshot at `at` and its commit timestamp, which is 0 if the key has no version
    /// there.
    pub(crate) fn get(
        &self,
        key: &[u8],
        at: Timestamp,
    ) -> io::Result<Result<(Option<Value>, Timestamp), Locked>> {
        if let Some(lock) = self.lock(key)?.filter(|lock| lock.start <= at) {
            return Ok(Err(lock.of(key)));
        }
        let version = self.version(key, at)?;
        Ok(Ok(version.map_or((None, 0), |(commit, version)| (version.value, commit))))
    }
}

/// A key with its value, or with the lock that blocks reading it.
pub type Pair = (Key, Result<Value, Locked>);

/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = 4096;
pub(crate) const LAST_KEY: &[u8] = &[255; KEY_BYTES_MAX];

/// Writes the MVCC rows of a space.
pub(crate) struct Rows<'a, 't> {
    pub(crate) space: u64,
    pub(crate) versions: &'a mut WritableVersions<'t>,
    pub(crate) locks: &'a mut WritableLocks<'t>,
    pub(crate) marks: &'a mut Table<'t, VersionTable, ()>,
    /// The net change in stored bytes.
    pub(crate) bytes_delta: i64,
}

/// The accounted size of a row: its key, its value and an eight-byte timestamp.
pub(crate) fn row_bytes(key: &[u8], value: &[u8]) -> i64 {
    (key.len() + value.len() + 8) as i64
}

impl<'t> Rows<'_, 't> {
    pub(crate) fn reader(&self) -> Reader<'_, WritableVersions<'t>, WritableLocks<'t>> {
        Reader { space: self.space, versions: self.versions, locks: self.locks }
    }

    pub(crate) fn put_version(&mut self, key: &[u8], commit: Timestamp, version: &Version) -> io::Result<()> {
        let version = version.encode();
        let before =
            self.versions.insert((self.space, key, !commit), version.as_slice()).map_err(io_error)?;
        self.bytes_delta +=
            row_bytes(key, &version) - before.map_or(0, |before| row_bytes(key, before.value()));
        Ok(())
    }

    pub(crate) fn put_lock(&mut self, key: &[u8], lock: &Lock) -> io::Result<()> {
        let lock = encode(lock)?;
        let before = self.locks.insert((self.space, key), lock.as_slice()).map_err(io_error)?;
        self.bytes_delta += row_bytes(key, &lock) - before.map_or(0, |before| row_bytes(key, before.value()));
        Ok(())
    }

    pub(crate) fn remove_lock(&mut self, key: &[u8]) -> io::Result<()> {
        let removed = self.locks.remove((self.space, key)).map_err(io_error)?;
        self.bytes_delta -= removed.map_or(0, |removed| row_bytes(key, removed.value()));
        Ok(())
    }

    /// Writes a rollback mark, which stops a delayed prewrite of that transaction from locking the key.
    pub(crate) fn mark(&mut self, key: &[u8], start: Timestamp) -> io::Result<()> {
        let before = self.marks.insert((self.space, key, start), ()).map_err(io_error)?;
        self.bytes_delta += if before.is_some() { 0 } else { row_bytes(key, &[]) };
        Ok(())
    }

    pub(crate) fn is_marked(&self, key: &[u8], start: Timestamp) -> io::Result<bool> {
        Ok(self.marks.get((self.space, key, start)).map_err(io_error)?.is_some())
    }

    /// Removes all rows of the keys `from..to`.
    pub(crate) fn clear(&mut self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let range = version_range(self.space, from, to);
        self.versions.retain_in(range, |_, _| false).map_err(io_error)?;
        self.marks.retain_in(range, |_, ()| false).map_err(io_error)?;
        self.locks.retain_in(lock_range(self.space, from, to), |_, _| false).map_err(io_error)
    }
}
