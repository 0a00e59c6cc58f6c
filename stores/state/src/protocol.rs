//! The snapshot protocol that all state stores follow, over a [`Backend`]. Every function here blocks.
//!
//! A snapshot becomes the current one in four steps:
//!
//! 1. It is written or received into a temporary file, which is fsynced. A received snapshot is also verified
//!    and staged: loaded into storage that no reader sees.
//! 2. The file is renamed to its numbered name, and the directory is fsynced.
//! 3. The backend durably commits a record that names the file. The same commit swaps in the staged state.
//! 4. Older files are removed.
//!
//! A crash before step 3 leaves a file that no record names, and opening the store removes it. A backend that
//! sets [`Backend::RENAME_COMMITS`] stores no record, so its commit point is step 2.

use std::io::{self, Read, Write};

use openconsensus::{AppliedState, Index, LogId, SnapshotMeta};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::error::misuse;
use crate::snapshot::{Built, Current, Folder, Header, Received, SnapshotFrames, Unfinished};

/// Why a step failed. `?` converts an [`io::Error`] to [`Rejected`](Self::Rejected).
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure {
    /// The state and the current snapshot are unchanged, and the store keeps working. After an install, the
    /// node still stops unless the kind is `InvalidData` or `StorageFull`.
    Rejected(io::Error),
    /// The state is unknown, so the store must stop.
    Fatal(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Rejected(error)
    }
}

impl From<Failure> for io::Error {
    fn from((Failure::Rejected(error) | Failure::Fatal(error)): Failure) -> Self {
        error
    }
}

/// The snapshot directory of one state, and the settings of its files.
#[derive(Clone, Debug)]
pub struct SnapshotDir<C: SendConfig> {
    folder: Folder,
    cluster: String,
    codec: &'static Codec<C>,
    kept: usize,
}

impl<C: SendConfig> SnapshotDir<C> {
    /// The snapshots of `cluster` in `folder`. The latest `kept` files are retained.
    pub fn new(folder: Folder, cluster: String, codec: &'static Codec<C>, kept: usize) -> Self {
        Self { folder, cluster, codec, kept }
    }

    /// The directory.
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Writes and fsyncs a snapshot of the state at `applied`. Pass the result to [`publish`].
    pub fn write(
        &self,
        file: Unfinished,
        applied: AppliedState<C>,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Built<C>> {
        let header = Header { cluster: self.cluster.clone(), applied };
        Built::write(file, header, self.codec, |output| content(output))
    }
}

/// The storage of one state: where it loads a snapshot, and where it records the current one.
pub trait Backend<C: SendConfig> {
    /// The state of a snapshot, loaded but not yet visible. Dropping it discards it.
    type Staged;

    /// Whether recovery takes the latest file for the current snapshot, without a record. A failed rename is
    /// then fatal, because it may have taken effect.
    const RENAME_COMMITS: bool = false;

    /// The snapshot directory.
    fn dir(&self) -> &SnapshotDir<C>;

    /// The record of the current snapshot.
    fn current(&self) -> io::Result<Option<Current<C>>>;

    /// The number of the latest snapshot, and the lowest index at which the next one may end. Zeros if there
    /// is none.
    fn latest(&self) -> io::Result<(u64, Index)> {
        Ok(self.current()?.map_or((0, 0), |current| (current.number, current.last().index)))
    }

    /// The disk space needed to stage and commit a snapshot of `size_bytes`, excluding its file.
    fn install_bytes(&self, size_bytes: u64) -> u64;

    /// Loads `content`, and checks that its sessions decode. It must read to the end, which verifies the
    /// checksums.
    fn stage(&mut self, applied: &AppliedState<C>, content: impl Read) -> Result<Self::Staged, Failure>;

    /// Runs before the rename of a snapshot of the backend's own state, which ends at `last`.
    fn before_publish(&mut self, _last: LogId) -> Result<(), Failure> {
        Ok(())
    }

    /// Atomically and durably records `current`, and replaces the state with `staged`, if any. On success a
    /// crash must not lose an entry that the snapshot covers, because the node purges its log up to it.
    fn commit(&mut self, current: Current<C>, staged: Option<Self::Staged>) -> Result<(), Failure>;

    /// Returns the fault that has made the storage unusable, such as a corrupt page.
    fn check_health(&self) -> io::Result<()> {
        Ok(())
    }

    /// Creates a temporary file in the snapshot directory.
    fn create_file(&self) -> io::Result<Unfinished> {
        self.dir().folder.unfinished()
    }

    /// Runs `step` while no other thread reads or replaces the current snapshot. The default suits a backend
    /// that one thread owns.
    fn exclusively<R>(&mut self, step: impl FnOnce(&mut Self) -> Result<R, Failure>) -> Result<R, Failure> {
        step(self)
    }
}

/// Opens the current snapshot for sending.
pub fn open_current<C: SendConfig>(
    backend: &mut impl Backend<C>,
) -> io::Result<Option<(SnapshotMeta<C>, SnapshotFrames)>> {
    Ok(backend.exclusively(|backend| {
        let SnapshotDir { folder, codec, .. } = backend.dir();
        Ok(backend.current()?.map(|current| current.open_to_send(folder, codec)).transpose()?)
    })?)
}

/// Makes `built` the current snapshot, and `staged`, if any, the state. If the current snapshot is later, a
/// build is discarded without an error, and a staged state is rejected.
pub fn publish<C: SendConfig, B: Backend<C>>(
    backend: &mut B,
    built: Built<C>,
    staged: Option<B::Staged>,
) -> Result<SnapshotMeta<C>, Failure> {
    let meta = built.meta();
    backend.exclusively(|backend| {
        let (previous, covered) = backend.latest()?;
        match (meta.last.index < covered, &staged) {
            (true, None) => return Ok(()),
            (true, Some(_)) => return Err(outdated(meta.last, covered).into()),
            (false, None) => backend.before_publish(meta.last)?,
            (false, Some(_)) => {}
        }
        let current = Current::numbered(previous + 1, &built);
        // A failed attempt may have left a file with the same number, which the cleanup below could keep
        // instead of this one.
        backend.dir().folder.remove_numbered(current.number)?;
        let failure = if B::RENAME_COMMITS { Failure::Fatal } else { Failure::Rejected };
        built.unfinished.finish(&current.name).map_err(failure)?;
        let committed = backend.commit(current, staged).map_err(|failure| escalate(backend, failure));
        let number = match committed {
            Ok(()) => previous + 1,
            Err(Failure::Rejected(_)) => previous,
            // Either record may be the durable one, so both files stay.
            Err(Failure::Fatal(_)) => return committed,
        };
        let SnapshotDir { folder, kept, .. } = backend.dir();
        if let Err(error) = folder.remove_old(Some(number), *kept) {
            let dir = folder.path("");
            tracing::warn!(%error, dir = %dir.display(), "cannot remove old snapshots; the next snapshot or start retries");
        }
        committed
    })?;
    Ok(meta)
}

/// Removes the current snapshot of a durable state. `forget` durably removes its record.
///
/// The file goes last: a crash then leaves one that no record names, and opening the store removes it. It
/// also goes if `forget` is rejected, as on a full disk. The record then names a missing file, which is
/// harmless.
pub fn remove_current<C: SendConfig, B: Backend<C>>(
    backend: &mut B,
    forget: impl FnOnce(&mut B) -> Result<(), Failure>,
) -> Result<(), Failure> {
    backend.exclusively(|backend| {
        if backend.current()?.is_none() {
            return Ok(());
        }
        let forgotten = forget(backend).map_err(|failure| escalate(backend, failure));
        if !matches!(forgotten, Err(Failure::Fatal(_))) {
            backend.dir().folder.remove_old(None, 0)?;
        }
        forgotten
    })
}

/// Creates the file for an incoming snapshot. Rejects one that is older than the `applied` entry, or that
/// would not fit on the disk together with its staged state.
pub fn begin_receiving<C: SendConfig>(
    backend: &impl Backend<C>,
    applied: LogId,
    meta: &SnapshotMeta<C>,
) -> Result<Received, Failure> {
    backend.check_health().map_err(|fault| for_install(Failure::Fatal(fault)))?;
    if meta.last.index < applied.index {
        return Err(outdated(meta.last, applied).into());
    }
    // The file comes first, because creating it may create the directory.
    let unfinished = backend.create_file()?;
    let size_bytes = meta.size_bytes.unwrap_or(0);
    backend.dir().folder.check_room(size_bytes.saturating_add(backend.install_bytes(size_bytes)))?;
    Ok(Received { unfinished })
}

/// Verifies a received snapshot, and replaces the state with it.
pub fn install<C: SendConfig>(
    backend: &mut impl Backend<C>,
    mut received: Received,
    meta: &SnapshotMeta<C>,
) -> Result<(), Failure> {
    let steps = || {
        let SnapshotDir { folder, cluster, codec, .. } = backend.dir();
        let size_bytes = received.unfinished.file().metadata()?.len();
        // The size may not have been announced, and free space may have shrunk during the transfer.
        folder.check_room(backend.install_bytes(size_bytes))?;
        received.unfinished.file().sync_all()?;
        let (header, content) = received.open(codec, cluster, meta)?;
        let staged = backend.stage(&header.applied, content)?;
        backend.check_health()?;
        publish(backend, Built { unfinished: received.unfinished, header, size_bytes }, Some(staged))
    };
    steps().map(drop).map_err(|failure| for_install(escalate(backend, failure)))
}

fn outdated(last: LogId, applied: impl std::fmt::Display) -> io::Error {
    misuse(format!("a snapshot of {last} cannot replace the later state of {applied}"))
}

/// Attributes a failure to the backend's fault, if it has one. A corrupt page of the store must not look like
/// a corrupt snapshot.
fn escalate<C: SendConfig>(backend: &impl Backend<C>, failure: Failure) -> Failure {
    backend.check_health().map_or_else(Failure::Fatal, |()| failure)
}

/// Erases the kind of a fatal error. From an install, the node takes `InvalidData` and `StorageFull` to mean
/// that the state is unchanged, and would keep running.
fn for_install(failure: Failure) -> Failure {
    match failure {
        Failure::Fatal(error) => {
            Failure::Fatal(io::Error::other(format!("while the state was replaced: {error}")))
        }
        rejected @ Failure::Rejected(_) => rejected,
    }
}

#[cfg(test)]
mod tests;
