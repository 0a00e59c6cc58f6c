//! `HostLog`: one log for many groups.

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use openconsensus::{EntryCodec, LogState, TypeConfig};
use openconsensus_store_common::worker::Worker;
use openconsensus_store_common::{About, Identity, OpenError, files};

use crate::decodable;
use crate::disk::{Disk, Folder};
use crate::log::WalLog;
use crate::open::{OpenReport, Opened, open};
use crate::options::WalOptions;
use crate::queue::{Done, Failure, Progress, Queue, lock};
use crate::reader::{Reading, WalReader};
use crate::scan::{Owner, Scan};
use crate::shared::{Call, Group, Request, Shared};
use crate::threads;

/// The group of a log that belongs to one node.
pub(crate) const ONLY_GROUP: u64 = 0;

/// A Multi-Raft log: many groups in one directory, which share each write and fsync.
///
/// Each group is a numbered [`WalLog`] that exists from its first write until [`remove`](Self::remove). A group that
/// violates the [`RaftLogStorage`](openconsensus::RaftLogStorage) contract fails alone. A disk error fails all groups.
///
/// A group that retains old entries does not pin old segments: they are relocated once the log exceeds both three
/// segments and three times its live size.
///
/// Each segment starts with about 100 bytes of state per group. In memory, a group takes under 1 KiB, plus about 8 bytes for each
/// unpurged append that lies 64 KiB or more after the last indexed one.
///
/// Cheap to clone. The log is closed when all clones and all groups have been dropped.
///
/// ```
/// use futures::executor::block_on;
/// use openconsensus::{Entry, LogId, Payload, PostcardCodec, RaftLogStorage};
/// use openconsensus_memstore::kv::Kv;
/// use openconsensus_wal::{HostLog, Identity, WalOptions};
///
/// let folder = tempfile::tempdir()?;
/// let host = HostLog::<Kv, PostcardCodec>::open(folder.path(), &Identity::new("example", 1), &WalOptions::default())?;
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
    running: Arc<Running>,
    types: PhantomData<fn() -> (C, K)>,
}

impl<C: TypeConfig, K: EntryCodec<C>> HostLog<C, K> {
    /// Opens or creates the log in the directory `folder`. `identity` names the host.
    ///
    /// As [`WalLog::open`], it reads all of the log, and blocks meanwhile.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. A rejected log stays unchanged.
    pub fn open(
        folder: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
    ) -> Result<Self, OpenError> {
        let folder = folder.as_ref();
        files::create_dir(folder)?;
        Self::open_on(Folder::new(folder), identity, options)
    }

    /// Like [`open`](Self::open), but first decodes every entry and passes the state of each [group](Self::groups) to `check`. If
    /// either fails, no segment is created or changed. Reads the live entries a second time.
    ///
    /// # Errors
    ///
    /// [`OpenError::UnsupportedFormat`] if `K` cannot decode an entry, the error of `check`, or an error of `open`.
    pub fn open_checked(
        folder: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
        check: impl FnOnce(&BTreeMap<u64, LogState<C>>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let dir = folder.as_ref();
        files::create_dir(dir)?;
        Self::open_if(Folder::new(dir), identity, options, |scan| {
            scan.map_or(Ok(()), |scan| decodable::check::<C, K>(dir, scan))?;
            let stored = scan.iter().flat_map(|scan| &scan.groups).filter(|(_, group)| !group.is_empty());
            let states = stored.map(|(id, _)| Ok((*id, decodable::scanned_state::<C, K>(dir, scan, *id)?)));
            check(&states.collect::<Result<_, OpenError>>()?)
        })
    }

    /// Like [`open`](Self::open), on another [`Disk`], such as a simulated one.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open_on<D: Disk>(disk: D, identity: &Identity, options: &WalOptions) -> Result<Self, OpenError> {
        Self::open_if(disk, identity, options, |_| Ok(()))
    }

    /// Opens the log if `accept` succeeds. It runs before the first write.
    pub(crate) fn open_if<D: Disk>(
        disk: D,
        identity: &Identity,
        options: &WalOptions,
        accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let running = Running::start(disk, &Owner { identity, codec: K::NAME }, options, accept)?;
        Ok(Self { running: Arc::new(running), types: PhantomData })
    }

    /// What recovery found.
    pub fn report(&self) -> &OpenReport {
        &self.running.report
    }

    /// The groups that have stored data, in ascending order.
    pub fn groups(&self) -> Vec<u64> {
        let groups = lock(&self.running.shared.groups);
        groups.values().filter(|group| !lock(&group.state).is_empty()).map(|group| group.id).collect()
    }

    /// Whether a group has stored data.
    pub fn contains(&self, number: u64) -> bool {
        lock(&self.running.shared.groups).get(&number).is_some_and(|group| !lock(&group.state).is_empty())
    }

    /// Opens a group, which is empty if it has no stored data.
    ///
    /// # Errors
    ///
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) while it is open already. After an error of the disk, that one.
    pub async fn group(&self, number: u64) -> io::Result<WalLog<C, K>> {
        let view = View::new(&self.running, number)?;
        // Whoever had it open before may have left something in the queue.
        view.call(Call::Settle).await?;
        WalLog::of(view)
    }

    /// Durably deletes a group, if it exists. Opening its number again yields an empty group.
    ///
    /// # Errors
    ///
    /// [`ResourceBusy`](io::ErrorKind::ResourceBusy) while it is open: drop its [`WalLog`] first. After an error of the disk, that one.
    pub async fn remove(&self, number: u64) -> io::Result<()> {
        View::new(&self.running, number)?.call(Call::Remove).await
    }

    /// The log of a node that has the folder for itself.
    pub(crate) fn only_group(&self) -> Result<WalLog<C, K>, OpenError> {
        let path = Path::new(&self.running.shared.name);
        View::new(&self.running, ONLY_GROUP).and_then(WalLog::of).map_err(|error| About(path).io(error))
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Clone for HostLog<C, K> {
    fn clone(&self) -> Self {
        Self { running: self.running.clone(), types: PhantomData }
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> std::fmt::Debug for HostLog<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostLog").field("folder", &self.running.shared.name).finish_non_exhaustive()
    }
}

/// A log that is open, with its threads. Dropping it carries out what is queued, and waits for the threads to end.
struct Running {
    queue: Arc<Queue<Request>>,
    shared: Arc<Shared>,
    report: OpenReport,
    identity: Identity,
    reading: Worker<Reading>,
    writing: Option<JoinHandle<()>>,
}

impl Running {
    fn start<D: Disk>(
        disk: D,
        owner: &Owner<'_>,
        options: &WalOptions,
        accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let path = disk.path("");
        let about = About(&path);
        let disk_lock = disk.lock().map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => OpenError::Locked { file: path.clone() },
            _ => about.io(error),
        })?;
        let Opened { writer, stock, shared, report } = open(Arc::new(disk), owner, options, accept)?;
        let reading = Reading::new(shared.clone());
        let reading =
            Worker::spawn("wal reader", shared.name.as_str(), reading).map_err(|error| about.io(error))?;
        let queue = Arc::new(Queue::new());
        let writing = threads::start(queue.clone(), writer, stock, shared.clone(), options, disk_lock);
        let writing = Some(writing.map_err(|error| about.io(error))?);
        Ok(Self { queue, shared, report, identity: owner.identity.clone(), reading, writing })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(writing) = self.writing.take() {
            // A panic of the thread has been reported to whoever waited for an answer.
            let _ = writing.join();
        }
    }
}

/// A group that somebody has open: there is one at a time.
pub(crate) struct View {
    running: Arc<Running>,
    group: Arc<Group>,
    progress: Arc<Progress>,
}

impl View {
    fn new(running: &Arc<Running>, number: u64) -> io::Result<Self> {
        let progress = Arc::new(Progress::default());
        let group = {
            let mut groups = lock(&running.shared.groups);
            let group =
                groups.entry(number).or_insert_with(|| Arc::new(Group { id: number, ..Group::default() }));
            let mut view = lock(&group.view);
            if view.is_some() {
                let what = format!("{}: group {number} is open already", running.shared.name);
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
            }
            *view = Some(progress.clone());
            group.clone()
        };
        let view = Self { running: running.clone(), group, progress };
        // Either the thread that ends sees this view, or it is seen here that it ends.
        running.shared.end.get().map_or(Ok(view), |failure: &Failure| Err(failure.error()))
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.running.report
    }

    pub(crate) fn owner(&self) -> openconsensus::Owner {
        openconsensus::Owner::new(&self.running.identity.cluster, &self.running.identity.node)
    }

    pub(crate) fn reader<C: TypeConfig, K: EntryCodec<C>>(&self) -> WalReader<C, K> {
        WalReader::new(self.running.reading.handle().clone(), self.group.clone())
    }

    /// Queues a call at once; the future is the answer.
    pub(crate) fn call(&self, what: Call) -> Done<'_> {
        let (group, progress) = (self.group.clone(), self.progress.clone());
        let call = progress.issue();
        self.running.queue.push(Request { group, progress, call, what });
        Done::new(&self.progress, call)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        *lock(&self.group.view) = None;
    }
}
