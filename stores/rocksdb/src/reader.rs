//! Reads the state concurrently with `apply` and installs.

use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock};
use std::{fmt, io};

use openconsensus::{AppliedState, Sessions, StateDigest};
use openconsensus_store_common::invalid_data;
use openconsensus_store_state::snapshot::content::{RowDigest, TableDigest};
use openconsensus_store_state::{BoxError, Codec, SendConfig, misuse};
use rocksdb::{
    AsColumnFamilyRef, ColumnFamily, DEFAULT_COLUMN_FAMILY_NAME, Direction, IteratorMode,
    SnapshotWithThreadMode,
};

use crate::application::Db;
use crate::compaction::{compact, range_bytes};
use crate::comparator::compare;
use crate::database::Database;
use crate::error::{from_application, into_io};
use crate::scan::{Bounds, Row, full_scan, prefix_scan, within};
use crate::schema::{APPLIED, SESSION_PREFIX, decode_applied};

/// Reads the state of a [`RocksStateMachine`](crate::RocksStateMachine). Cheap to clone.
#[derive(Clone)]
pub struct StateReader<C: SendConfig> {
    /// `None` once the state machine is closed.
    current: Arc<RwLock<Option<Arc<Database>>>>,
    pub(crate) codec: &'static Codec<C>,
}

impl<C: SendConfig> StateReader<C> {
    /// Calls `read` with a consistent view of every batch that has been applied. That is linearizable after
    /// [`Raft::read`](openconsensus::Raft::read) has returned on the same node.
    ///
    /// It runs on the calling thread, which RocksDB blocks while it reads the disk. It delays neither `apply`
    /// nor an install, but a shutdown waits for it.
    ///
    /// # Errors
    ///
    /// `read` fails, or the state machine is closed. RocksDB's `Corruption` becomes `InvalidData`.
    pub fn read<T>(&self, read: impl FnOnce(&StateView<'_, C>) -> Result<T, BoxError>) -> io::Result<T> {
        self.view(|view| read(view).map_err(from_application))
    }

    /// Compacts the keys `from..=to` of a column family on this node, which frees the space of deleted rows.
    /// `None` leaves that end open. It blocks until the compaction ends, while `apply` and reads continue. It
    /// takes one of RocksDB's compaction threads, of which there is one by default. If level 0 fills
    /// meanwhile, flushes and then writes wait, so raise `max_background_jobs`, or compact in parts.
    ///
    /// # Errors
    ///
    /// `StorageFull` if the disk lacks the space for a copy of the range, which for an open end is the whole
    /// family. Otherwise the family is not declared, the range is reversed, the compaction fails, or a
    /// shutdown or an install has cancelled it.
    pub fn compact_range(&self, family: &str, from: Option<&[u8]>, to: Option<&[u8]>) -> io::Result<()> {
        let database = self.database()?;
        let handle = database.declared(family)?;
        let comparator = database.schema.families[family].comparator.as_deref();
        if from.zip(to).is_some_and(|(from, to)| compare(comparator, from, to).is_gt()) {
            return Err(misuse("`compact_range` needs `from` to be at or before `to`"));
        }
        let bytes = range_bytes(&database, handle, [from, to]);
        let result = database.compactions.during(|| compact(&database, family, [from, to], bytes));
        if Arc::ptr_eq(&database, &self.database()?) {
            return result;
        }
        Err(io::Error::other("an install has replaced the database"))
    }

    pub(crate) fn new(database: Database, codec: &'static Codec<C>) -> Self {
        Self { current: Arc::new(RwLock::new(Some(Arc::new(database)))), codec }
    }

    pub(crate) fn view<T>(&self, read: impl FnOnce(&StateView<'_, C>) -> io::Result<T>) -> io::Result<T> {
        let database = self.database()?;
        read(&StateView { snapshot: database.db.snapshot(), database: &database, codec: self.codec })
    }

    pub(crate) fn database(&self) -> io::Result<Arc<Database>> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner).clone();
        current.ok_or_else(|| io::Error::other("the state machine is closed"))
    }

    pub(crate) fn replace(&self, database: Option<Database>) -> Option<Arc<Database>> {
        std::mem::replace(
            &mut self.current.write().unwrap_or_else(PoisonError::into_inner),
            database.map(Arc::new),
        )
    }
}

/// The state at one moment. It dereferences to RocksDB's snapshot, whose iterators behave as in RocksDB: a
/// raw one also becomes invalid if a read fails, so check its `status`, and with a prefix extractor they see
/// beyond the first prefix only with `set_total_order_seek`.
pub struct StateView<'a, C: SendConfig> {
    snapshot: SnapshotWithThreadMode<'a, Db>,
    database: &'a Database,
    codec: &'static Codec<C>,
}

impl<'a, C: SendConfig> StateView<'a, C> {
    /// The handle of a column family.
    ///
    /// # Errors
    ///
    /// It is not declared.
    pub fn cf(&self, name: &str) -> io::Result<&'a ColumnFamily> {
        self.database.declared(name)
    }

    /// Seeks to `prefix` in the family `default`, and iterates while the keys start with all of it.
    pub fn prefix_iterator(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Row> {
        self.prefix_iterator_cf(self.cf(DEFAULT_COLUMN_FAMILY_NAME).expect("every schema has it"), prefix)
    }

    /// Seeks to `prefix` in a family, and iterates while the keys start with all of it.
    pub fn prefix_iterator_cf(
        &self,
        cf: &impl AsColumnFamilyRef,
        prefix: impl AsRef<[u8]>,
    ) -> impl Iterator<Item = Row> {
        let mut families = self.database.schema.families.iter();
        let family = families.find(|(name, _)| self.cf(name).is_ok_and(|own| own.inner() == cf.inner()));
        let options = Bounds::of_prefix(prefix.as_ref(), family.map(|(_, settings)| settings)).read_options();
        within(
            self.iterator_cf_opt(cf, options, IteratorMode::From(prefix.as_ref(), Direction::Forward)),
            prefix,
        )
    }

    /// The last entry whose effect is in this view, and the membership at it.
    ///
    /// # Errors
    ///
    /// The record cannot be read.
    pub fn applied_state(&self) -> io::Result<AppliedState<C>> {
        decode_applied(self.get_cf(self.database.records(), APPLIED).map_err(into_io)?, self.codec)
    }

    /// The present value of one of RocksDB's [properties](rocksdb::properties), or `None` for an unknown
    /// name.
    pub fn property(&self, cf: &ColumnFamily, name: &str) -> Option<String> {
        self.database.db.property_value_cf(cf, name).ok()?
    }

    pub(crate) fn sessions(&self) -> io::Result<Sessions<C>> {
        let rows =
            self.iterator_cf_opt(self.database.records(), prefix_scan(SESSION_PREFIX), IteratorMode::Start);
        (self.codec.load_sessions)(&mut rows.map(|row| {
            let (key, value) = row.map_err(into_io)?;
            let key = key[SESSION_PREFIX.len()..].try_into();
            Ok((key.map_err(|_| invalid_data("a session's key has the wrong length"))?, value.into()))
        }))
    }

    pub(crate) fn digest(
        &self,
        row_digest: Option<RowDigest>,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<StateDigest> {
        let mut digest = TableDigest::decoding(row_digest, &is_wanted)?;
        for name in self.database.schema.families.keys() {
            for row in self.iterator_cf_opt(self.cf(name)?, full_scan(), IteratorMode::Start) {
                let (key, value) = row.map_err(into_io)?;
                digest.pair(name, &key, &value)?;
            }
        }
        Ok(digest.finish())
    }
}

impl<'a, C: SendConfig> Deref for StateView<'a, C> {
    type Target = SnapshotWithThreadMode<'a, Db>;

    fn deref(&self) -> &Self::Target {
        &self.snapshot
    }
}

impl<C: SendConfig> fmt::Debug for StateReader<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateReader").finish_non_exhaustive()
    }
}

impl<C: SendConfig> fmt::Debug for StateView<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateView").field("path", &self.database.db.path()).finish_non_exhaustive()
    }
}
