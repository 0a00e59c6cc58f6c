//! `HostLog`: one log for many groups.

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use openconsensus::{EntryCodec, FreeSpace, LogState, TypeConfig};
use openconsensus_store_common::worker::Worker;
use openconsensus_store_common::{About, Identity, LockGuard, OpenError, files};

use crate::decodable;
use crate::disk::{Disk, Folder};
use crate::log::WalLog;
use crate::open::{OpenReport, Opened, open};
use crate::options::WalOptions;
use crate::queue::{Completion, Failure, Progress, Queue, lock};
use crate::reader::{ReadWorker, WalReader};
use crate::scan::{Owner, Scan};
use crate::shared::{Call, Group, Request, Shared};
use crate::threads;

/// The group id that a single-group log uses.
pub(crate) const ONLY_GROUP: u64 = 0;

type Accept<'a> = Box<dyn FnOnce(Option<&Scan>) -> Result<(), OpenError> + 'a>;

/// A Multi-Raft log: many groups in one directory, which share each write and fsync.
///
/// Each group is a numbered [`WalLog`] that exists from its first write until [`remove`](Self::remove). A
/// group that violates the [`RaftLogStorage`](openconsensus::RaftLogStorage) contract fails alone. A disk
/// error fails all groups.
///
/// A group that retains old entries does not pin old segments: they are relocated once the log exceeds both
/// three segments and three times its live size.
///
/// Each segment starts with about 100 bytes of state per group. In memory, a group takes under 1 KiB, plus
/// about 8 bytes for each unpurged append that lies 64 KiB or more after the last indexed one.
///
/// Cheap to clone. The log is closed when all clones and all groups have been dropped.
///
/// ```
/// use futures::executor::block_on;
/// use openconsensus::{Entry, LogId, MessagePackCodec, Payload, RaftLogStorage};
/// use openconsensus_memstore::kv::Kv;
/// use openconsensus_wal::{HostLog, Identity, WalOptions};
///
/// let dir = tempfile::tempdir()?;
/// let host = HostLog::<Kv, MessagePackCodec>::open(dir.path(), &Identity::new("example", 1), &WalOptions::default())?;
/// for number in [7, 8] {
///     let mut group = block_on(host.group(number))?;
///     block_on(group.append(vec![Entry::new(LogId::new(1, 1), Payload::Blank)].into(), 0))?;
/// }
/// assert_eq!(host.groups(), [7, 8]);
/// block_on(host.remove(7))?;
/// assert_eq!(host.groups(), [8]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "Multi-Raft")]
pub struct HostLog<C: TypeConfig, K: EntryCodec<C>> {
    open_log: Arc<OpenLog>,
    types: PhantomData<fn() -> (C, K)>,
}

impl<C: TypeConfig, K: EntryCodec<C>> HostLog<C, K> {
    /// Opens or creates the log in the directory `dir`. `identity` names the host.
    ///
    /// Like [`WalLog::open`], it blocks while it reads the whole log.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. A rejected log stays unchanged.
    pub fn open(dir: impl AsRef<Path>, identity: &Identity, options: &WalOptions) -> Result<Self, OpenError> {
        Self::open_dir_if(dir.as_ref(), identity, options, Box::new(|_| Ok(())))
    }

    /// Like [`open`](Self::open), but first decodes every entry and passes the state of each
    /// [group](Self::groups) to `check`. If either fails, no segment is created or changed. Reads the live
    /// entries a second time.
    ///
    /// # Errors
    ///
    /// [`OpenError::UnsupportedFormat`] if `K` cannot decode an entry, the error of `check`, or an error of
    /// `open`.
    pub fn open_checked(
        dir: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
        check: impl FnOnce(&BTreeMap<u64, LogState<C>>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        Self::open_dir_if(
            dir,
            identity,
            options,
            Box::new(|scan| {
                scan.map_or(Ok(()), |scan| decodable::check::<C, K>(&Folder::new(dir), scan))?;
                let mut states = BTreeMap::new();
                for (id, _) in
                    scan.iter().flat_map(|scan| &scan.groups).filter(|(_, group)| !group.is_empty())
                {
                    states.insert(*id, decodable::scanned_state::<C, K>(dir, scan, *id)?);
                }
                check(&states)
            }),
        )
    }

    /// Like [`open`](Self::open), on another [`Disk`], such as a simulated one.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open_on<D: Disk>(disk: D, identity: &Identity, options: &WalOptions) -> Result<Self, OpenError> {
        Self::open_if(disk, identity, options, |_| Ok(()))
    }

    /// Opens the log if `accept` approves the scan. Nothing is written before `accept` returns.
    pub(crate) fn open_if<D: Disk>(
        disk: D,
        identity: &Identity,
        options: &WalOptions,
        accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let open_log = OpenLog::start(disk, &Owner { identity, codec: K::NAME }, options, accept)?;
        Ok(Self { open_log: Arc::new(open_log), types: PhantomData })
    }

    /// As [`open_if`](Self::open_if), in a directory that it creates if necessary.
    pub(crate) fn open_dir_if(
        dir: &Path,
        identity: &Identity,
        options: &WalOptions,
        accept: Accept<'_>,
    ) -> Result<Self, OpenError> {
        let open_log = OpenLog::start_in(dir, &Owner { identity, codec: K::NAME }, options, accept)?;
        Ok(Self { open_log: Arc::new(open_log), types: PhantomData })
    }

    /// What recovery found.
    pub fn report(&self) -> &OpenReport {
        &self.open_log.report
    }

    /// Calls `callback` once the log notices that a segment file was deleted, moved or replaced: before it
    /// completes another write, or within about a second if it is idle. All later writes fail in any case;
    /// the callback lets an idle node stop too.
    ///
    /// It runs on the writer's thread, so it must neither block nor own the log.
    pub fn on_lost_files(&self, callback: impl FnOnce(io::Error) + Send + 'static) {
        self.open_log.shared.on_loss(Box::new(callback));
    }

    /// The groups that have stored data, in ascending order.
    pub fn groups(&self) -> Vec<u64> {
        let groups = lock(&self.open_log.shared.groups);
        groups.values().filter(|group| !lock(&group.state).is_empty()).map(|group| group.id).collect()
    }

    /// Whether a group has stored data.
    pub fn contains(&self, number: u64) -> bool {
        lock(&self.open_log.shared.groups).get(&number).is_some_and(|group| !lock(&group.state).is_empty())
    }

    /// Opens a group, which is empty if it has no stored data.
    ///
    /// # Errors
    ///
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) if the group is already open, or the disk error that
    /// stopped the log.
    pub async fn group(&self, number: u64) -> io::Result<WalLog<C, K>> {
        let handle = GroupHandle::new(&self.open_log, number)?;
        // The previous handle of this group may have left requests in the queue.
        handle.call(Call::Barrier).await?;
        WalLog::new(handle)
    }

    /// Durably deletes a group, if it exists. Opening its number again yields an empty group.
    ///
    /// # Errors
    ///
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) if the group is open: drop its [`WalLog`] first. Or the
    /// disk error that stopped the log.
    pub async fn remove(&self, number: u64) -> io::Result<()> {
        GroupHandle::new(&self.open_log, number)?.call(Call::Remove).await
    }

    /// Opens the only group of a single-group log.
    pub(crate) fn only_group(&self) -> Result<WalLog<C, K>, OpenError> {
        let path = Path::new(&self.open_log.shared.name);
        GroupHandle::new(&self.open_log, ONLY_GROUP)
            .and_then(WalLog::new)
            .map_err(|error| About(path).io(error))
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Clone for HostLog<C, K> {
    fn clone(&self) -> Self {
        Self { open_log: self.open_log.clone(), types: PhantomData }
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> std::fmt::Debug for HostLog<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostLog").field("folder", &self.open_log.shared.name).finish_non_exhaustive()
    }
}

/// An open log and its threads. Dropping it completes the queued requests and joins the threads.
struct OpenLog {
    queue: Arc<Queue<Request>>,
    shared: Arc<Shared>,
    report: OpenReport,
    identity: Identity,
    free_space: Option<FreeSpace>,
    read_worker: Worker<ReadWorker>,
    writer_thread: Option<JoinHandle<()>>,
}

impl OpenLog {
    /// Not generic, so that recovery on real files is compiled once.
    fn start_in(
        dir: &Path,
        owner: &Owner<'_>,
        options: &WalOptions,
        accept: Accept<'_>,
    ) -> Result<Self, OpenError> {
        files::create_dir(dir)?;
        Self::start(Folder::new(dir), owner, options, accept)
    }

    fn start<D: Disk>(
        disk: D,
        owner: &Owner<'_>,
        options: &WalOptions,
        accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let path = disk.path("");
        let about = About(&path);
        let disk_lock = disk.lock().map(LockGuard).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => OpenError::Locked { file: path.clone() },
            _ => about.io(error),
        })?;
        let Opened { writer, pool, shared, report } = open(Arc::new(disk), owner, options, accept)?;
        let read_worker = ReadWorker::new(shared.clone());
        let read_worker = Worker::spawn("wal reader", shared.name.as_str(), read_worker)
            .map_err(|error| about.io(error))?;
        let (queue, free_space) = (Arc::new(Queue::new()), pool.free_space.clone());
        let writer_thread = threads::start(queue.clone(), writer, pool, shared.clone(), options, disk_lock);
        let writer_thread = Some(writer_thread.map_err(|error| about.io(error))?);
        Ok(Self {
            queue,
            shared,
            report,
            identity: owner.identity.clone(),
            free_space,
            read_worker,
            writer_thread,
        })
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(writer_thread) = self.writer_thread.take() {
            // If the thread panicked, its `FailureGuard` has already failed the waiting callers.
            let _ = writer_thread.join();
        }
    }
}

/// The exclusive handle of an open group.
pub(crate) struct GroupHandle {
    open_log: Arc<OpenLog>,
    group: Arc<Group>,
    progress: Arc<Progress>,
}

impl GroupHandle {
    fn new(open_log: &Arc<OpenLog>, number: u64) -> io::Result<Self> {
        let progress = Arc::new(Progress::default());
        let group = {
            let mut groups = lock(&open_log.shared.groups);
            let group =
                groups.entry(number).or_insert_with(|| Arc::new(Group { id: number, ..Group::default() }));
            let mut handle = lock(&group.handle);
            if handle.is_some() {
                let what = format!("{}: group {number} is open already", open_log.shared.name);
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
            }
            *handle = Some(progress.clone());
            group.clone()
        };
        let handle = Self { open_log: open_log.clone(), group, progress };
        // Checked after registering `progress`, so that a writer that is stopping either fails it or is seen
        // here.
        open_log.shared.failure.get().map_or(Ok(handle), |failure: &Failure| Err(failure.error()))
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.open_log.report
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.open_log.shared
    }

    pub(crate) fn owner(&self) -> openconsensus::Owner {
        openconsensus::Owner::new(&self.open_log.identity.cluster, &self.open_log.identity.node)
    }

    pub(crate) fn free_space(&self) -> Option<FreeSpace> {
        self.open_log.free_space.clone()
    }

    pub(crate) fn reader<C: TypeConfig, K: EntryCodec<C>>(&self) -> WalReader<C, K> {
        WalReader::new(self.open_log.read_worker.handle().clone(), self.group.clone())
    }

    /// Queues the call immediately. The future only waits for its result.
    pub(crate) fn call(&self, what: Call) -> Completion<'_> {
        let (group, progress) = (self.group.clone(), self.progress.clone());
        let call = progress.issue();
        self.open_log.queue.push(Request { group, progress, call, what });
        Completion::new(&self.progress, call)
    }
}

impl Drop for GroupHandle {
    fn drop(&mut self) {
        *lock(&self.group.handle) = None;
    }
}
