//! The file that marks a directory as a snapshot store, gives its version, has the initial state, and locks
//! it.

use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::path::Path;

use openconsensus_store_common::watch::Anchor;
use openconsensus_store_common::{About, LockGuard, OpenError, files};

const MAGIC: &[u8] = b"openconsensus snapshot store";
const VERSION: u32 = 2;
/// It has no initial state.
const FIRST_VERSION: u32 = 1;

/// The open and locked file.
pub(crate) struct FormatFile {
    file: LockGuard<File>,
    anchor: Anchor,
    /// The state before the first entry, encoded as the contents of a snapshot. Empty in version 1.
    pub(crate) initial: Vec<u8>,
}

impl FormatFile {
    /// Creates or replaces the file, atomically and durably.
    pub(crate) fn create(path: &Path, initial: &[u8]) -> Result<Self, OpenError> {
        let body = [MAGIC, &VERSION.to_le_bytes(), initial].concat();
        let bytes = [&body[..], &crc32fast::hash(&body).to_le_bytes()].concat();
        files::replace(path, &path.with_extension("new"), &bytes).map_err(|error| About(path).io(error))?;
        Self::open(path)
    }

    /// Fails if the file, or the whole directory, was deleted, moved or replaced.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.anchor.check()
    }

    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let about = About(path);
        let file = files::private().open(path).map_err(|error| about.io(error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => OpenError::Locked { file: path.into() },
            TryLockError::Error(error) => about.io(error),
        })?;
        let anchor = Anchor::new(path).map_err(|error| about.io(error))?;
        let (mut locked, mut bytes) =
            (Self { file: LockGuard(file), anchor, initial: Vec::new() }, Vec::new());
        locked.file.0.read_to_end(&mut bytes).map_err(|error| about.io(error))?;
        let body = match bytes.split_last_chunk() {
            Some((body, sum)) if crc32fast::hash(body) == u32::from_le_bytes(*sum) => body,
            Some(_) | None => return Err(about.damaged("its checksum is wrong")),
        };
        let versioned = body.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk);
        match versioned.map(|(version, initial)| (u32::from_le_bytes(*version), initial)) {
            Some((FIRST_VERSION..=VERSION, initial)) => Ok(Self { initial: initial.into(), ..locked }),
            Some((version, _)) => Err(about.unsupported(
                format!("version {version} of the snapshot store"),
                format!("versions {FIRST_VERSION} to {VERSION}"),
            )),
            None => Err(about.foreign("it does not belong to a snapshot store")),
        }
    }
}
