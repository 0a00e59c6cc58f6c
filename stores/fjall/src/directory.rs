//! The directory of a state: its lock, its header, and its generations of databases.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

pub(crate) use openconsensus_store_common::files::sync_dir as sync_directory;
use openconsensus_store_common::watch::{self, Anchor};
use openconsensus_store_common::{About, Identity, LockGuard, OpenError, files};
use openconsensus_store_state::record::{encode, seal, take, unseal};
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::{Codec, SendConfig};

const FORMAT: &[u8] = b"openconsensus fjall state";
const VERSION: u32 = 1;
const HEADER: &str = "header";

/// The record that says whose state this is, and which database and snapshot are current.
#[derive(Clone)]
pub(crate) struct Header<C: SendConfig> {
    pub(crate) identity: Identity,
    /// The number of the database. 0 until the first one is complete.
    pub(crate) generation: u64,
    pub(crate) current: Option<Current<C>>,
}

/// The locked directory.
pub(crate) struct Directory {
    path: PathBuf,
    _lock: LockGuard<File>,
    lock_anchor: Anchor,
}

impl Directory {
    /// Whether `path` has a state. Databases without a header are an error.
    pub(crate) fn has_state(path: &Path) -> Result<bool, OpenError> {
        let header = path.join(HEADER);
        let has_databases =
            path.is_dir() && !generations(path).map_err(|error| About(path).io(error))?.is_empty();
        match files::len(&header)? {
            None if has_databases => {
                Err(About(&header).damaged("the file is missing, though the database is there"))
            }
            found => Ok(found.is_some()),
        }
    }

    /// Creates the directory if it is missing, locks it, and makes all that is in it durable. A killed
    /// process may have left the header or a manifest unsynced, and opening deletes the files that their
    /// predecessors name.
    pub(crate) fn lock(path: &Path) -> Result<Self, OpenError> {
        files::create_dir(path)?;
        let file = path.join("lock");
        let lock = files::private()
            .create(true)
            .truncate(false)
            .open(&file)
            .map_err(|error| About(&file).io(error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(OpenError::Locked { file: path.into() }),
            Err(TryLockError::Error(error)) => return Err(About(&file).io(error)),
        }
        let lock = LockGuard(lock);
        let lock_anchor = Anchor::new(&file).map_err(|error| About(&file).io(error))?;
        let directory = Self { path: path.into(), _lock: lock, lock_anchor };
        files::sync_tree(path).map_err(|error| About(path).io(error))?;
        Ok(directory)
    }

    /// Fails if the lock file, or the whole directory, was deleted, moved or replaced.
    pub(crate) fn check_lock(&self) -> io::Result<()> {
        self.lock_anchor.check()
    }

    pub(crate) fn check_header(&self) -> io::Result<()> {
        watch::check_exists(&self.path.join(HEADER))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn database(&self, generation: u64) -> PathBuf {
        self.path.join(generation.to_string())
    }

    /// Reads the header, and checks its format, codec and owner.
    pub(crate) fn read_header<C: SendConfig>(
        &self,
        expected: &Identity,
        codec: &Codec<C>,
    ) -> Result<Header<C>, OpenError> {
        let file = self.path.join(HEADER);
        let about = About(&file);
        let io = |error| about.io(error);
        let record = fs::read(&file).map_err(io)?;
        // All versions are sealed alike, so the checksum tells a newer version from corruption.
        let body = unseal(&record, &[]).map_err(io)?.strip_prefix(FORMAT);
        let (version, mut body) = body
            .and_then(<[u8]>::split_first_chunk)
            .ok_or_else(|| about.foreign("it is not the header of a fjall state"))?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            return Err(
                about.unsupported(format!("version {version} of its format"), format!("version {VERSION}"))
            );
        }
        let (name, identity, generation): (&str, Identity, u64) = take(&mut body).map_err(io)?;
        if name != codec.name {
            return Err(about.other_codec(name, codec.name));
        }
        if identity != *expected {
            return Err(OpenError::WrongIdentity { file, found: identity, expected: expected.clone() });
        }
        let current = (!body.is_empty()).then(|| Current::decode(body, codec)).transpose().map_err(io)?;
        Ok(Header { identity, generation, current })
    }

    /// Replaces the header atomically and durably. After an error, either header may be the current one.
    pub(crate) fn write_header<C: SendConfig>(&self, header: &Header<C>, codec: &Codec<C>) -> io::Result<()> {
        let mut record = Vec::new();
        seal(&mut record, &[], |out| {
            out.extend_from_slice(FORMAT);
            out.extend_from_slice(&VERSION.to_le_bytes());
            encode(out, &(codec.name, &header.identity, header.generation))?;
            header.current.as_ref().map_or(Ok(()), |current| current.encode(out, codec))
        })?;
        files::replace(&self.path.join(HEADER), &self.path.join("header.new"), &record)
    }

    /// Removes all databases but `generation`.
    pub(crate) fn clean(&self, generation: u64) -> io::Result<()> {
        let mut others = generations(&self.path)?.into_iter().filter(|other| *other != generation);
        others.try_for_each(|other| fs::remove_dir_all(self.database(other)))
    }
}

fn generations(path: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        found.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    Ok(found)
}
