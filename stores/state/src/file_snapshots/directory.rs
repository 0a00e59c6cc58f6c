//! The directory of the snapshots: which one is current, and when the others are deleted.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use openconsensus_store_common::worker::Work;
use openconsensus_store_common::{LockGuard, files, room};

use super::cannot;
use super::links::Links;
use super::manifest::{self, Manifest};
use crate::error::{OpenError, invalid_data};

const CURRENT: &str = "current";

/// One counter for the process, because a cancelled build may outlive the instance that began it.
static NEXT_SLOT: AtomicU64 = AtomicU64::new(1);

pub(super) struct Directory {
    dir: PathBuf,
    /// The error says why the file `current` is unreadable.
    current: Result<Option<Arc<Stored>>, String>,
    /// The slots that the file `current` may name after a crash.
    kept: Vec<Arc<Slot>>,
    /// Those of the latest snapshot, even if it was removed.
    links: Links,
    _lock: LockGuard<File>,
}

impl Work for Directory {}

impl Directory {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        files::create_dir(dir)?;
        let lock = lock(&dir.join("lock"))?;
        let current = match read_current(dir).map_err(|error| cannot("read", &dir.join(CURRENT), &error)) {
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(error.to_string()),
            current => Ok(current?),
        };
        // A killed process may have replaced `current` without an fsync.
        files::sync_dir(dir)?;
        let mut kept: Vec<_> = current.iter().flatten().map(|stored| stored.slot.clone()).collect();
        for entry in fs::read_dir(dir)? {
            let Some(number) = entry?.file_name().to_str().and_then(slot_number) else { continue };
            let slot = Slot::existing(dir, number);
            if current.is_err() {
                kept.push(slot);
            } else if kept.iter().all(|kept| kept.number != number) {
                delete(&slot.path);
            }
        }
        // The directory may be a copy that nothing has fsynced.
        files::sync_tree(dir)?;
        let links = current.iter().flatten().next().map_or_default(|stored| Links::of(stored));
        Ok(Self { dir: dir.into(), current, kept, links, _lock: lock })
    }

    pub(super) fn current(&self) -> io::Result<Option<Arc<Stored>>> {
        self.current.clone().map_err(invalid_data)
    }

    /// Makes a built snapshot the current one, unless that is later.
    pub(super) fn publish(&mut self, built: Arc<Stored>) -> io::Result<()> {
        if self.current.iter().flatten().all(|current| current.manifest.index <= built.manifest.index) {
            self.links.check(&built)?;
            self.set_current(Some(built))?;
            self.release_others();
        }
        Ok(())
    }

    /// The snapshot is current before the state changes, so that a restart can finish the install.
    pub(super) fn install(
        &mut self,
        received: Arc<Stored>,
        take: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        use ErrorKind::{InvalidData, StorageFull, Unsupported};
        let previous = self.current().ok().flatten();
        let links = self.links.clone();
        self.set_current(Some(received))?;
        let taken = take();
        if taken.as_ref().is_err_and(|error| matches!(error.kind(), InvalidData | StorageFull | Unsupported))
        {
            self.set_current(previous).map_err(io::Error::other)?;
            self.links = links;
        }
        self.release_others();
        taken
    }

    pub(super) fn remove(&mut self) -> io::Result<()> {
        self.set_current(None)?;
        self.release_others();
        Ok(())
    }

    fn set_current(&mut self, stored: Option<Arc<Stored>>) -> io::Result<()> {
        let path = self.dir.join(CURRENT);
        if let Some(Stored { slot, manifest, .. }) = stored.as_deref() {
            let (record, temporary) =
                (manifest::encode(&(slot.number, manifest))?, path.with_extension("new"));
            let write = || {
                let mut file = files::private().create(true).truncate(true).open(&temporary)?;
                file.write_all(&record)?;
                file.sync_all()?;
                fs::rename(&temporary, &path)
            };
            write().map_err(|error| cannot("write", &path, &error))?;
            slot.is_kept.store(true, Ordering::Relaxed);
            self.kept.push(slot.clone());
        } else if path.try_exists()? {
            fs::remove_file(&path).map_err(|error| cannot("remove", &path, &error))?;
        }
        // After this error a restart may find either snapshot, so its kind must not say that nothing has
        // changed.
        files::sync_dir(&self.dir).map_err(|error| io::Error::other(cannot("fsync", &self.dir, &error)))?;
        match &stored {
            Some(stored) => self.links = Links::of(stored),
            None => self.links.outlive_snapshot(),
        }
        self.current = Ok(stored);
        Ok(())
    }

    fn release_others(&mut self) {
        let current = self.current.iter().flatten().next().map(|stored| stored.slot.number);
        for slot in self.kept.extract_if(.., |slot| Some(slot.number) != current) {
            slot.is_kept.store(false, Ordering::Relaxed);
        }
    }
}

/// Where new copies go, and how they are written.
#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) dir: PathBuf,
    pub(super) free_bytes_min: u64,
    pub(super) is_immutable: fn(&str) -> bool,
}

impl Location {
    pub(super) fn check_space(&self, bytes: u64) -> io::Result<()> {
        room::check_room(&self.dir, bytes, self.free_bytes_min)
    }

    pub(super) fn create_slot(&self) -> io::Result<Arc<Slot>> {
        let number = NEXT_SLOT.fetch_add(1, Ordering::Relaxed);
        let slot = Slot { path: self.dir.join(slot_name(number)), number, is_kept: false.into() };
        files::create_subdir(&slot.path)?;
        Ok(Arc::new(slot))
    }
}

/// A subdirectory for one copy of the state. Unless it is kept, dropping it deletes it.
#[derive(Debug)]
pub(super) struct Slot {
    path: PathBuf,
    number: u64,
    is_kept: AtomicBool,
}

impl Slot {
    fn existing(dir: &Path, number: u64) -> Arc<Self> {
        NEXT_SLOT.fetch_max(number.saturating_add(1), Ordering::Relaxed);
        Arc::new(Self { path: dir.join(slot_name(number)), number, is_kept: true.into() })
    }

    /// The path of the copy.
    pub(super) fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Makes the name of the copy durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        files::sync_dir(&self.path)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            let path = std::mem::take(&mut self.path);
            // This may be an executor's thread. If no other can start, the next `open` deletes the files.
            let _ = std::thread::Builder::new().name("snapshot removal".into()).spawn(move || delete(&path));
        }
    }
}

/// A snapshot and its files.
pub(super) struct Stored {
    pub(super) slot: Arc<Slot>,
    pub(super) manifest: Manifest,
    /// The encoded manifest, with which a stream begins.
    pub(super) header: Bytes,
}

impl Stored {
    pub(super) fn new(slot: Arc<Slot>, manifest: Manifest) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { slot, header: manifest::encode(&manifest)?.into(), manifest }))
    }

    /// The length of its stream.
    pub(super) fn size_bytes(&self) -> u64 {
        self.manifest.content_bytes().saturating_add(self.header.len() as u64)
    }
}

fn lock(path: &Path) -> io::Result<LockGuard<File>> {
    let file = files::private().create(true).open(path).map_err(|error| cannot("open", path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(LockGuard(file)),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked { file: path.into() }.into()),
        Err(TryLockError::Error(error)) => Err(cannot("lock", path, &error)),
    }
}

fn read_current(dir: &Path) -> io::Result<Option<Arc<Stored>>> {
    let record = match fs::read(dir.join(CURRENT)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        record => record?,
    };
    let Some(((number, manifest), [])) = manifest::decode::<(u64, Manifest)>(&record)? else {
        return Err(invalid_data("the file has the wrong length"));
    };
    manifest.check()?;
    Stored::new(Slot::existing(dir, number), manifest).map(Some)
}

fn slot_name(number: u64) -> String {
    format!("{number:08}.copy")
}

fn slot_number(name: &str) -> Option<u64> {
    name.split_once('.')?.0.parse().ok().filter(|number| slot_name(*number) == name)
}

fn delete(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "cannot delete an unused snapshot; the next start tries again");
    }
}
