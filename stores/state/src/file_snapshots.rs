//! `FileSnapshots`: the snapshots of a state that can copy itself to a file or a directory.

mod backup;
mod copy;
mod directory;
mod links;
mod manifest;
mod receive;
mod replace;
mod send;
mod sparse;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use futures::{TryStreamExt, stream};
use openconsensus::{AppliedState, BoxFuture, ByteForm, EntryCodec, Snapshot, SnapshotMeta, snapshot_stream};
use openconsensus_store_common::worker::{Worker, run_aside};

use crate::config::SendConfig;
use crate::error::{catch_panic, invalid_data};

pub(crate) use backup::{is_backup, read_backup, verify_backup};
pub use copy::{CopySource, CopyTarget};
use directory::{Directory, Location, Stored};
use manifest::Manifest;
use receive::Receiver;
use send::Reader;

const FREE_BYTES_MIN: u64 = 64 << 20;

type Verify = dyn Fn(&Path) -> io::Result<()> + Send + Sync;

/// The four snapshot methods of a [`RaftStateMachine`](openconsensus::RaftStateMachine), for a database that
/// can copy itself to a file or a directory.
///
/// The application copies its state to a path in [`build`](Self::build), and takes it from a path in
/// [`install`](Self::install). This type checksums, fsyncs, streams and removes the files. It does so on
/// threads of its own, so it works on any runtime. It handles one file at a time, and keeps only their names
/// in memory.
///
/// A stream that is saved to a file is a backup, which [`Backup`](crate::Backup) opens.
///
/// Clones share the snapshots. Dropping the last one unlocks the directory, and fails the open streams.
///
/// `FORMAT.md` specifies the bytes. [The tutorial](openconsensus::guide::own_state_machine) has an example.
///
/// # Use
///
/// 1. [Open](Self::open) it on a directory next to your database, and open the database at the path that
///    [`prepare_state`](Self::prepare_state) returns.
/// 2. In `build_snapshot`, call [`build`](Self::build) with a function that copies the database to
///    [`CopyTarget::path`]. If the copy takes space, call [`CopyTarget::check_space`] first. If it has steps,
///    call [`CopyTarget::flush`] between them.
/// 3. In `install_snapshot`, call [`install`](Self::install) with a function that replaces the database,
///    usually with [`CopySource::move_to`]. If you cannot close every handle of the database, load the copy
///    in a transaction instead.
/// 4. Forward `current_snapshot` to [`current`](Self::current), and `remove_snapshot` to
///    [`remove`](Self::remove).
/// 5. Verify the database's own checksums in [`verify_with`](Self::verify_with). Otherwise a file that was
///    corrupt before the copy replaces a peer's healthy state.
///
/// Programs with and without `FileSnapshots` cannot read each other's snapshots or backups. If you move a
/// running cluster to it, upgrade all nodes while none needs a snapshot, and then take a new backup.
///
/// # Failures
///
/// | failure | result |
/// | --- | --- |
/// | A transfer is interrupted, truncated or corrupt, or has an unsafe file name | The state and its snapshot are unchanged, and the leader resends |
/// | The disk is too small, or fills meanwhile | The same. The error is `StorageFull`, with the size |
/// | A stored file is corrupt or missing | The stream fails with its name, and the node builds another snapshot |
/// | A crash during an install | The node starts with the old state, or finishes the install from its own disk |
#[derive(Clone)]
#[doc(alias("checkpoint", "directory"))]
pub struct FileSnapshots<C: SendConfig> {
    worker: Arc<Worker<Directory>>,
    location: Location,
    /// Held while a function of the application runs.
    application: Arc<Mutex<()>>,
    verify: Arc<Verify>,
    encode: fn(&AppliedState<C>) -> io::Result<Vec<u8>>,
    decode: fn(Vec<u8>) -> io::Result<AppliedState<C>>,
}

impl<C: SendConfig> FileSnapshots<C> {
    /// Opens or creates the directory `dir`, locks it, and removes what a crash has left there. `K` encodes
    /// the node ids and nodes of memberships. This call blocks.
    ///
    /// Give `dir` the same parent as the state's own file or directory. Files can then be linked and moved
    /// between the two, and this call makes durable what a killed process has moved. For other layouts, see
    /// [`prepare_state`](Self::prepare_state).
    ///
    /// # Errors
    ///
    /// `ResourceBusy` if the directory is in use, `Unsupported` if it has a newer format, or an I/O error. A
    /// corrupt snapshot fails only [`current`](Self::current), so that the node can build another.
    pub fn open<K: EntryCodec<C>>(dir: impl AsRef<Path>) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let worker = Worker::spawn("snapshot files", dir.display().to_string(), Directory::open(&dir)?)?;
        Ok(Self {
            worker: Arc::new(worker),
            location: Location { dir, free_bytes_min: FREE_BYTES_MIN, is_immutable: |_| false },
            verify: Arc::new(|_| Ok(())),
            application: Arc::default(),
            encode: |applied| applied.to_bytes::<K>(),
            decode: |bytes| AppliedState::from_bytes::<K>(bytes),
        })
    }

    /// Sets the disk space that snapshots leave free for the log and the state. The default is 64 MiB.
    #[must_use]
    pub fn free_bytes_min(mut self, bytes: u64) -> Self {
        self.location.free_bytes_min = bytes;
        self
    }

    /// Selects the files that the database never changes, such as the tables of an LSM tree. An install
    /// writes them once, and hard-links them into the application's copy. By default it writes every file
    /// twice.
    ///
    /// `is_immutable` gets the path below the copy, with slashes. The database may rename and delete these
    /// files.
    #[must_use]
    pub fn immutable_files(mut self, is_immutable: fn(&str) -> bool) -> Self {
        self.location.is_immutable = is_immutable;
        self
    }

    /// Lets the database verify its own checksums in each built or received copy, before that becomes the
    /// current snapshot. Those of this type cannot show that a file was corrupt before it was copied.
    ///
    /// `verify` gets the path of the copy, and must not change it. It runs on another thread, and may block.
    /// Its error fails the build or the install: return `InvalidData` for a corrupt copy.
    #[must_use]
    pub fn verify_with(mut self, verify: impl Fn(&Path) -> io::Result<()> + Send + Sync + 'static) -> Self {
        self.verify = Arc::new(verify);
        self
    }

    /// Checks that [`CopySource::move_to`] can replace the file or directory `state`, which need not exist
    /// yet. It also fsyncs what a killed process has moved there, and deletes what that has left. This call
    /// blocks.
    ///
    /// Call it before you open the database, and open that at the returned path. It has no symbolic links: a
    /// crash can leave one dangling.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if `state` contains the snapshots or is a mount point, which only Linux 5.8 and later
    /// report. An I/O error if its parent is missing or not writable.
    pub fn prepare_state(&self, state: impl AsRef<Path>) -> io::Result<PathBuf> {
        let state = state.as_ref();
        exclusively(&self.application, || replace::prepare(state, &self.location))
            .map_err(|error| cannot("install snapshots at", state, &error))
    }

    /// Implements [`build_snapshot`](openconsensus::RaftStateMachine::build_snapshot).
    ///
    /// `copy` creates a file or a directory at [`CopyTarget::path`], with a consistent copy of the state and
    /// its session rows. It need not fsync. It may hard-link files that never change again.
    ///
    /// It returns **the applied state of that copy**. `apply` continues meanwhile, so read it from the copy,
    /// or in the read transaction that is copied, and never from the live state.
    ///
    /// `copy` runs on another thread once the future is polled, and may block. It never runs concurrently
    /// with another `copy`, or with the `take` of an install.
    ///
    /// # Errors
    ///
    /// `copy` fails or panics, or an I/O operation fails. `InvalidInput` if the copy has a symbolic link, a
    /// special file, or a name that is not portable. `InvalidData`, on Unix, if a hard-linked file has
    /// changed since the previous snapshot. That snapshot then stays.
    pub fn build(
        &self,
        copy: impl FnOnce(&CopyTarget<'_>) -> io::Result<AppliedState<C>> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let (location, application, encode) = (self.location.clone(), self.application.clone(), self.encode);
        let (worker, name) = (self.worker.handle().clone(), location.dir.display().to_string());
        let verify = self.verify.clone();
        let write = move |is_wanted: &dyn Fn() -> bool| {
            let slot = location.create_slot()?;
            let target = CopyTarget::new(slot.data(), &location, is_wanted);
            let applied = exclusively(&application, || target.check_wanted().and_then(|()| copy(&target)))?;
            let (index, entries) = (applied.last_applied.index, target.finish()?);
            // After the checksums, so that no change can escape both.
            exclusively(&application, || verify(&slot.data()))?;
            let stored = Stored::new(slot, Manifest { index, applied: encode(&applied)?, entries })?;
            stored.slot.sync()?;
            Ok((SnapshotMeta::of(&applied, Some(stored.size_bytes())), stored))
        };
        Box::pin(async move {
            let (meta, stored) = run_aside("snapshot copy", name, write)?.await?;
            worker.call_if_wanted(move |directory| Ok(directory.publish(stored))).await??;
            Ok(meta)
        })
    }

    /// Implements [`current_snapshot`](openconsensus::RaftStateMachine::current_snapshot).
    ///
    /// # Errors
    ///
    /// `InvalidData` if the list of files is corrupt. A corrupt or missing file fails the stream.
    pub async fn current(&self) -> io::Result<Option<Snapshot<C>>> {
        let worker = self.worker.handle().clone();
        let Some(stored) = worker.read(|directory| directory.current()).await? else { return Ok(None) };
        let applied = (self.decode)(stored.manifest.applied.clone())?;
        let meta = SnapshotMeta::of(&applied, Some(stored.size_bytes()));
        let next = move |mut reader: Reader| {
            worker.read(move |_| Ok(reader.next_chunk()?.map(|chunk| (chunk, reader))))
        };
        Ok(Some(Snapshot { meta, data: snapshot_stream(stream::try_unfold(Reader::new(stored), next)) }))
    }

    /// Implements [`install_snapshot`](openconsensus::RaftStateMachine::install_snapshot).
    ///
    /// It receives and verifies the whole snapshot, and durably makes it the current one. Then it calls
    /// `take` on another thread, with a second copy that the application may change or move. So it needs free
    /// space of twice the snapshot's size, less the [immutable files](Self::immutable_files).
    ///
    /// `take` replaces the state with that copy, usually by [`CopySource::move_to`]. If it uses other means,
    /// a crash must leave the old state, the new one or an empty one. The node then finishes the install at
    /// its next start.
    ///
    /// # Errors
    ///
    /// These leave the state and the current snapshot unchanged: an error of the stream, `InvalidData` for a
    /// corrupt or truncated snapshot or an unsafe name, `StorageFull`, and `Unsupported` for a newer format.
    /// `take` may reject the copy with one of these three kinds, but only before it changes the state. Any
    /// other error stops the node, as does every error after a call of `move_to`.
    pub async fn install(
        &self,
        snapshot: Snapshot<C>,
        take: impl FnOnce(CopySource) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let Snapshot { meta, mut data } = snapshot;
        let (worker, mut receiver) = (self.worker.handle(), Receiver::new(self.location.clone()));
        while let Some(chunk) = data.try_next().await? {
            receiver =
                worker.read(move |directory| receiver.push(&chunk, directory).map(|()| receiver)).await?;
        }
        let (application, decode) = (self.application.clone(), self.decode);
        let location = self.location.clone();
        let verify = self.verify.clone();
        let install = move |directory: &mut Directory| {
            let (stored, copy) = receiver.finish()?;
            let applied = decode(stored.manifest.applied.clone())?;
            if applied != meta.applied_state() {
                return Err(invalid_data(format!(
                    "the snapshot of entry {} does not match the metadata that announced entry {}",
                    applied.last_applied, meta.last
                )));
            }
            // Before it is current, because a restart would insist on installing it.
            exclusively(&application, || verify(&copy.data()))?;
            directory.install(stored, || {
                CopySource::lend(copy, location, |copy| exclusively(&application, || take(copy)))
            })
        };
        worker.read(install).await
    }

    /// Implements [`remove_snapshot`](openconsensus::RaftStateMachine::remove_snapshot). Another thread
    /// deletes the files, once no stream reads them.
    ///
    /// # Errors
    ///
    /// An I/O operation fails.
    pub async fn remove(&self) -> io::Result<()> {
        self.worker.handle().read(Directory::remove).await
    }
}

impl<C: SendConfig> fmt::Debug for FileSnapshots<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSnapshots").field("dir", &self.location.dir).finish_non_exhaustive()
    }
}

fn exclusively<T>(application: &Mutex<()>, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let _guard = application.lock().unwrap_or_else(PoisonError::into_inner);
    catch_panic(call).map_err(io::Error::other)?
}

/// Adds what has failed to an error. An exceeded quota counts as a full disk.
fn cannot(action: &str, path: &Path, error: &io::Error) -> io::Error {
    let is_quota = error.kind() == io::ErrorKind::QuotaExceeded;
    let kind = if is_quota { io::ErrorKind::StorageFull } else { error.kind() };
    io::Error::new(kind, format!("cannot {action} {}: {error}", path.display()))
}
