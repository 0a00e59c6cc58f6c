//! `View`: a consistent read-only view of a host's database.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use openconsensus::{AppliedState, GroupId, MembershipAt};
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition};

use super::open::table_error;
use super::{APPLIED, DIRECTORY, HOSTS, REMOVED, REPLICAS, Replica, Row, SINGLE, TIME};
use crate::Shard;
use crate::directory::{Directory, Placed};
use crate::region::{Key, Region};
use crate::versions::{
    LAST_KEY, LOCKS, Lock, LockTable, MARKS, Reader, VERSIONS, Version, VersionTable, decode, io_error,
    row_bytes,
};

/// The state of a store as of one commit.
#[derive(Clone)]
pub(crate) struct View {
    opened: Arc<Opened>,
}

/// The tables that every client read needs, opened once per view.
struct Opened {
    transaction: ReadTransaction,
    versions: Versions,
    locks: Locks,
    marks: ReadOnlyTable<VersionTable, ()>,
    replicas: ReadOnlyTable<u64, &'static [u8]>,
}

/// Reads the MVCC rows of a space in a view.
pub(crate) type KeyReader<'a> = Reader<'a, Versions, Locks>;

type Versions = ReadOnlyTable<(u64, &'static [u8], u64), &'static [u8]>;
type Locks = ReadOnlyTable<(u64, &'static [u8]), &'static [u8]>;

impl View {
    pub(super) fn new(transaction: ReadTransaction) -> Result<Self, redb::TableError> {
        let versions = transaction.open_table(VERSIONS)?;
        let locks = transaction.open_table(LOCKS)?;
        let marks = transaction.open_table(MARKS)?;
        let replicas = transaction.open_table(REPLICAS)?;
        Ok(Self { opened: Arc::new(Opened { transaction, versions, locks, marks, replicas }) })
    }

    pub(crate) fn table<K: redb::Key + 'static, V: redb::Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> io::Result<ReadOnlyTable<K, V>> {
        self.opened.transaction.open_table(table).map_err(table_error)
    }

    /// Fails if this program cannot decode a row of a replica or of the host.
    pub(super) fn decode_all(&self) -> io::Result<()> {
        for group in self.replicas()?.into_keys() {
            self.applied(group)?;
        }
        for row in self.opened.versions.iter().map_err(io_error)? {
            Version::decode(row.map_err(io_error)?.1.value())?;
        }
        for row in self.opened.locks.iter().map_err(io_error)? {
            decode::<Lock>(row.map_err(io_error)?.1.value())?;
        }
        self.table(REMOVED)?;
        self.directory()?;
        self.hosts().map(drop)
    }

    pub(crate) fn replica(&self, group: GroupId) -> io::Result<Option<Replica>> {
        let replica = self.opened.replicas.get(group).map_err(io_error)?;
        replica.map(|replica| decode(replica.value())).transpose()
    }

    /// Whether a restore has begun in the replica's region, and not ended.
    pub(crate) fn is_restoring(&self, replica: &Replica) -> io::Result<bool> {
        Ok(self.opened.marks.get(replica.restoring_mark()).map_err(io_error)?.is_some())
    }

    /// All replicas, by group.
    pub(crate) fn replicas(&self) -> io::Result<BTreeMap<GroupId, Replica>> {
        replicas(&self.opened.replicas)
    }

    pub(crate) fn applied(&self, group: GroupId) -> io::Result<AppliedState<Shard>> {
        let applied = self.table(APPLIED)?.get_owned(group).map_err(io_error)?;
        applied.map_or_else(|| Ok(AppliedState::default()), |applied| decode(applied.value()))
    }

    /// A replica's region and members. They are applied and therefore committed, but may be stale.
    ///
    /// `None` before the replica has applied its first membership, when the region would appear
    /// under-replicated. Also `None` during joint consensus, when a replica and its replacement are both
    /// members and the region would appear over-replicated.
    pub(crate) fn placed(&self, group: GroupId, replica: &Replica) -> io::Result<Option<Placed>> {
        let MembershipAt { log_id, membership } = self.applied(group)?.membership;
        if membership.nodes().is_empty() || membership.is_joint() {
            return Ok(None);
        }
        let votes = |id: &u64| membership.voters().contains(id);
        let replicas = membership.nodes().keys().map(|id| (*id, votes(id))).collect();
        let region = Region { id: group, ..replica.region.clone() };
        Ok(Some(Placed { region, replicas, members_at: log_id.index }))
    }

    pub(crate) fn was_removed(&self, group: GroupId, id: u64) -> io::Result<bool> {
        Ok(self.table(REMOVED)?.get((group, id)).map_err(io_error)?.is_some())
    }

    pub(crate) fn directory(&self) -> io::Result<Directory> {
        let table = self.table(SINGLE)?;
        let directory = table.get(DIRECTORY).map_err(io_error)?;
        let mut directory: Directory =
            directory.map_or_else(|| Ok(Directory::default()), |bytes| decode(bytes.value()))?;
        let time = table.get(TIME).map_err(io_error)?.map_or(Ok(0), |time| decode(time.value()))?;
        directory.time = time;
        Ok(directory)
    }

    /// The current and former hosts of the directory.
    pub(crate) fn hosts(&self) -> io::Result<Vec<String>> {
        let hosts = self.table(SINGLE)?.get_owned(HOSTS).map_err(io_error)?;
        hosts.map_or_else(|| Ok(Vec::new()), |hosts| decode(hosts.value()))
    }

    /// The split key of a region, and the bytes before it: `key` if given, otherwise the key that halves the
    /// data. `None` if all keys would be on one side.
    pub(crate) fn border(&self, replica: &Replica, key: Option<&Key>) -> io::Result<Option<(Key, u64)>> {
        let Some((key, mut bytes)) = self.split_key_of_versions(replica, key)? else { return Ok(None) };
        // A lock holds the value of its transaction.
        let left = (replica.space, replica.region.start.as_slice())..(replica.space, key.as_slice());
        for row in self.opened.locks.range(left).map_err(io_error)? {
            let (row_key, lock) = row.map_err(io_error)?;
            bytes += row_bytes(row_key.value().1, lock.value()) as u64;
        }
        Ok(Some((key, bytes)))
    }

    fn split_key_of_versions(&self, replica: &Replica, key: Option<&Key>) -> io::Result<Option<(Key, u64)>> {
        if let Some(key) = key {
            let bytes = self.for_each_key(replica, |other, _| other < key.as_slice())?;
            return Ok(Some((key.clone(), bytes)));
        }
        // Two passes: one for the total size, and one for the midpoint.
        let half = self.for_each_key(replica, |_, _| true)? / 2;
        let mut border = None;
        self.for_each_key(replica, |key, bytes| {
            if key != replica.region.start {
                border = Some((key.into(), bytes));
            }
            bytes < half || border.is_none()
        })?;
        Ok(border)
    }

    /// Calls `visit` with each key of a region and the bytes before it, until it returns `false`. Returns the
    /// bytes before the stop.
    fn for_each_key(&self, replica: &Replica, mut visit: impl FnMut(&[u8], u64) -> bool) -> io::Result<u64> {
        let (space, region) = (replica.space, &replica.region);
        let range = (space, region.start.as_slice(), 0)..=(space, LAST_KEY, u64::MAX);
        let (mut bytes, mut last): (u64, Option<Key>) = (0, None);
        for row in self.opened.versions.range(range).map_err(io_error)? {
            let (row_key, value) = row.map_err(io_error)?;
            let (_, key, _) = row_key.value();
            if last.as_deref() != Some(key) {
                if !region.is_before_end(key) || !visit(key, bytes) {
                    break;
                }
                last = Some(key.into());
            }
            bytes += row_bytes(key, value.value()) as u64;
        }
        Ok(bytes)
    }

    /// Whether a region has a single key.
    pub(crate) fn has_one_key(&self, replica: &Replica) -> io::Result<bool> {
        let (space, region) = (replica.space, &replica.region);
        let end = if region.end.is_empty() { LAST_KEY } else { region.end.as_slice() };
        let mut rows = self
            .opened
            .versions
            .range((space, region.start.as_slice(), 0)..(space, end, 0))
            .map_err(io_error)?;
        let ends = [rows.next(), rows.next_back()].map(Option::transpose);
        let [Ok(Some((first, _))), Ok(last)] = ends else { return Ok(false) };
        Ok(last.is_none_or(|(last, _)| first.value().1 == last.value().1))
    }

    /// Reads the keys of a space with `read`.
    pub(crate) fn keys<T>(
        &self,
        space: u64,
        read: impl FnOnce(&KeyReader<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let Opened { versions, locks, .. } = &*self.opened;
        read(&Reader { space, versions, locks })
    }

    /// A page of a region's rows; see [`rows`].
    pub(crate) fn rows(
        &self,
        replica: &Replica,
        after: Option<&Row>,
        bytes_max: usize,
    ) -> io::Result<Vec<Row>> {
        let Opened { versions, locks, .. } = &*self.opened;
        rows((versions, locks, &self.table(MARKS)?), replica, after, bytes_max)
    }
}

/// All replicas in a table, by group.
pub(super) fn replicas(
    table: &impl ReadableTable<u64, &'static [u8]>,
) -> io::Result<BTreeMap<GroupId, Replica>> {
    let rows = table.iter().map_err(io_error)?;
    rows.map(|row| {
        let (group, replica) = row.map_err(io_error)?;
        Ok((group.value(), decode(replica.value())?))
    })
    .collect()
}

/// About `bytes_max` bytes of a region's rows, starting after the row `after`, and at least one row if any
/// remain. Versions come first, then locks, then rollback marks.
pub(super) fn rows(
    (versions, locks, marks): (
        &impl ReadableTable<VersionTable, &'static [u8]>,
        &impl ReadableTable<LockTable, &'static [u8]>,
        &impl ReadableTable<VersionTable, ()>,
    ),
    replica: &Replica,
    after: Option<&Row>,
    bytes_max: usize,
) -> io::Result<Vec<Row>> {
    let (space, region, last) = (replica.space, &replica.region, LAST_KEY);
    let (mut rows, mut bytes) = (Vec::new(), 0);
    if matches!(after, None | Some(Row::Version(..))) {
        let from = match after {
            Some(Row::Version(key, inverted, _)) => Excluded((space, key.as_slice(), *inverted)),
            _ => Included((space, region.start.as_slice(), 0)),
        };
        for row in versions.range((from, Included((space, last, u64::MAX)))).map_err(io_error)? {
            let (row_key, value) = row.map_err(io_error)?;
            let (_, key, inverted) = row_key.value();
            if !region.is_before_end(key) {
                break;
            }
            bytes += key.len() + value.value().len();
            rows.push(Row::Version(key.into(), inverted, value.value().into()));
            if bytes_max <= bytes {
                return Ok(rows);
            }
        }
    }
    if matches!(after, None | Some(Row::Version(..) | Row::Lock(..))) {
        let from = match after {
            Some(Row::Lock(key, _)) => Excluded((space, key.as_slice())),
            _ => Included((space, region.start.as_slice())),
        };
        for row in locks.range((from, Included((space, last)))).map_err(io_error)? {
            let (row_key, value) = row.map_err(io_error)?;
            let (_, key) = row_key.value();
            if !region.is_before_end(key) {
                break;
            }
            bytes += key.len() + value.value().len();
            rows.push(Row::Lock(key.into(), value.value().into()));
            if bytes_max <= bytes {
                return Ok(rows);
            }
        }
    }
    let from = match after {
        Some(Row::Mark(key, start)) => Excluded((space, key.as_slice(), *start)),
        _ => Included((space, region.start.as_slice(), 0)),
    };
    for row in marks.range((from, Included((space, last, u64::MAX)))).map_err(io_error)? {
        let (row_key, _) = row.map_err(io_error)?;
        let (_, key, start) = row_key.value();
        if !region.is_before_end(key) || bytes_max <= bytes {
            break;
        }
        bytes += key.len() + 8;
        rows.push(Row::Mark(key.into(), start));
    }
    Ok(rows)
}
