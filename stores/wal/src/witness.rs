//! `WitnessFiles`: the records of witnesses, one small file for each group.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use bytes::{Buf, BufMut, Bytes};
use openconsensus::{
    BoxFuture, EntryCodec, GroupId, LogId, LogTime, MembershipAt, SnapshotMeta, TypeConfig, Witness,
    WitnessStorage,
};
use openconsensus_store_common::watch::{self, Watcher};
use openconsensus_store_common::worker::{Work, Worker};
use openconsensus_store_common::{About, OpenError, files, invalid_data, with_context};

const MAGIC: &[u8; 8] = b"OCWITNES";
const VERSION: u32 = 1;

/// The magic, the version and five numbers.
const HEADER_BYTES: usize = 8 + 4 + 5 * 8;

/// Keeps the records of [`Witness`]es in a directory, with one I/O thread for all of them. Clones share the
/// thread.
///
/// Keep the directory with the log of the same node or host, which checks the owner and holds the lock.
#[derive(Clone)]
pub struct WitnessFiles {
    worker: Arc<Worker<Directory>>,
    _watcher: Arc<Watcher>,
}

impl WitnessFiles {
    /// Opens `dir`, or creates it. This blocks.
    ///
    /// # Errors
    ///
    /// The directory or the thread cannot be created.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        files::create_dir(dir)?;
        // A killed process may have renamed a record without making that durable.
        let io = |error| About(dir).io(error);
        files::sync_dir(dir).map_err(io)?;
        let directory = Directory { path: dir.into(), groups: BTreeSet::new() };
        let worker = Worker::spawn("witness", dir.display().to_string(), directory).map_err(io)?;
        let watcher = worker.handle().watch(|directory| directory.check()).map_err(io)?;
        Ok(Self { worker: Arc::new(worker), _watcher: Arc::new(watcher) })
    }

    /// Resolves within about a second of the loss of a record that was loaded or saved, or when all clones
    /// and witnesses are dropped. A witness cannot restart without its record, so stop its node then. All
    /// later calls fail.
    pub fn failed(&self) -> BoxFuture<'static, io::Error> {
        Box::pin(self.worker.handle().failed())
    }

    /// The witness of `group`, which is 0 for a standalone node. `K` encodes its membership.
    pub fn witness<C: TypeConfig, K: EntryCodec<C>>(&self, group: GroupId) -> Witness<C> {
        Witness::new(Record::<K> { files: self.clone(), group, codec: PhantomData })
    }

    /// Durably deletes the record of `group`, if there is one.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn remove(&self, group: GroupId) -> impl Future<Output = io::Result<()>> + Send + use<> {
        self.worker.handle().read(move |dir| {
            dir.groups.remove(&group);
            unless_missing(fs::remove_file(dir.path(group)))?;
            files::sync_dir(&dir.path)
        })
    }
}

impl fmt::Debug for WitnessFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WitnessFiles").finish_non_exhaustive()
    }
}

struct Directory {
    path: PathBuf,
    /// The groups that are known to have a record.
    groups: BTreeSet<GroupId>,
}

impl Work for Directory {}

impl Directory {
    fn path(&self, group: GroupId) -> PathBuf {
        self.path.join(file_name(group))
    }

    fn check(&self) -> io::Result<()> {
        self.groups.iter().try_for_each(|group| watch::check_exists(&self.path(*group)))
    }

    fn load(&mut self, group: GroupId) -> io::Result<Option<Vec<u8>>> {
        if self.groups.contains(&group) {
            watch::check_exists(&self.path(group))?;
        }
        let bytes = unless_missing(fs::read(self.path(group)))?;
        self.groups.extend(bytes.is_some().then_some(group));
        Ok(bytes)
    }

    /// A failure leaves the old record or the new one, so it need not fail later calls.
    fn replace(&mut self, group: GroupId, bytes: &[u8]) -> io::Result<()> {
        files::replace(&self.path(group), &self.path.join("witness.new"), bytes)?;
        self.groups.insert(group);
        Ok(())
    }
}

fn file_name(group: GroupId) -> String {
    format!("{group}.witness")
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

struct Record<K> {
    files: WitnessFiles,
    group: GroupId,
    codec: PhantomData<fn() -> K>,
}

impl<C: TypeConfig, K: EntryCodec<C>> WitnessStorage<C> for Record<K> {
    fn load(&self) -> BoxFuture<'static, io::Result<Option<SnapshotMeta<C>>>> {
        let group = self.group;
        let reading = self.files.worker.handle().read(move |dir| dir.load(group));
        Box::pin(async move {
            let meta = reading.await?.map(|bytes| decode::<C, K>(bytes.into())).transpose();
            meta.map_err(|error| with_context(file_name(group), error))
        })
    }

    fn save(&self, meta: &SnapshotMeta<C>) -> BoxFuture<'static, io::Result<()>> {
        let (group, bytes) = (self.group, encode::<C, K>(meta));
        Box::pin(self.files.worker.handle().read(move |dir| dir.replace(group, &bytes?)))
    }
}

fn encode<C: TypeConfig, K: EntryCodec<C>>(meta: &SnapshotMeta<C>) -> io::Result<Vec<u8>> {
    let SnapshotMeta { last, time, membership: MembershipAt { log_id, membership }, size_bytes: _ } = meta;
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32_le(VERSION);
    for number in [last.term, last.index, time.as_millis(), log_id.term, log_id.index] {
        bytes.put_u64_le(number);
    }
    K::encode_membership(membership, &mut bytes).map_err(io::Error::other)?;
    bytes.put_u32_le(crc32fast::hash(&bytes));
    Ok(bytes)
}

fn decode<C: TypeConfig, K: EntryCodec<C>>(mut bytes: Bytes) -> io::Result<SnapshotMeta<C>> {
    let mut checksum = bytes.split_off(bytes.len().saturating_sub(4));
    if bytes.len() < HEADER_BYTES
        || !bytes.starts_with(MAGIC)
        || checksum.get_u32_le() != crc32fast::hash(&bytes)
    {
        return Err(invalid_data("the record of the witness is corrupt"));
    }
    bytes.advance(MAGIC.len());
    let unsupported = |text: String| io::Error::new(io::ErrorKind::Unsupported, text);
    let version = bytes.get_u32_le();
    if version != VERSION {
        return Err(unsupported(format!(
            "it has format version {version}, but this program knows {VERSION}"
        )));
    }
    let [term, index, time, membership_term, membership_index] = std::array::from_fn(|_| bytes.get_u64_le());
    let membership = K::decode_membership(bytes).map_err(|error| unsupported(error.to_string()))?;
    let membership = MembershipAt { log_id: LogId::new(membership_term, membership_index), membership };
    Ok(SnapshotMeta {
        last: LogId::new(term, index),
        time: LogTime::from_millis(time),
        membership,
        size_bytes: Some(0),
    })
}
