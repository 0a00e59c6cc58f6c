//! The id of a node that was given none: generated with its stores, and kept in the file `node-id`.

use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::time::SystemTime;

use openconsensus_store_common::{LockGuard, files};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect::{self, Item};

use super::{retired, witness};
use crate::process::number_file::{Content, NumberFile, unusable};
use crate::process::outcome::{Failure, Result};

pub(crate) const FILE: &str = "node-id";
pub(crate) const TEMPORARY: &str = "node-id.new";
pub(crate) const LOCK: &str = "node-id.lock";

const FORMAT: NumberFile = NumberFile {
    name: FILE,
    temporary: TEMPORARY,
    header: "openconsensus node id, version ",
    version: 1,
    key: "id ",
};
/// Exact in JSON, and far from the ids that operators choose.
const GENERATED: Range<u64> = 100_000_000_000..1_000_000_000_000;

/// The id to open the stores with. Keep it until they are open: it excludes a concurrent start until they do.
pub(super) struct Claim {
    pub(super) id: u64,
    /// Whether the stores have yet to be created.
    pub(super) is_new: bool,
    _lock: LockGuard<Option<File>>,
}

/// Finishes a pending retirement in the existing directory `dir`, and determines the node's id, unless it has
/// a `fixed` one.
pub(super) fn claim(
    dir: &Path,
    fixed: Option<u64>,
    store_files: Option<&'static [&'static str]>,
    has_store: &dyn Fn(&Path) -> Result<bool>,
) -> Result<Claim> {
    let lock = LockGuard(if fixed.is_none() || retired::is_pending(dir)? { Some(lock(dir)?) } else { None });
    if lock.0.is_some() {
        retired::finish(dir, store_files)?;
    }
    let is_new = !has_store(dir)?;
    let path = dir.join(FILE);
    let id = match fixed {
        Some(id) if is_new && path.exists() => {
            fs::remove_file(&path).map(|()| id).map_err(unusable(&path))?
        }
        Some(id) => id,
        // An id in the file may have been a member's, whose votes are lost with its stores.
        None if is_new => write(dir, generate())?,
        None => existing(dir)?,
    };
    Ok(Claim { id, is_new, _lock: lock })
}

fn lock(dir: &Path) -> Result<File> {
    let path = dir.join(LOCK);
    let file = files::private().create(true).truncate(false).open(&path).map_err(unusable(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::refused(format!("{} is in use: another node is starting in it", dir.display())))
        }
        Err(TryLockError::Error(error)) => Err(unusable(&path)(error)),
    }
}

/// `RandomState` has its seed from the operating system, so nodes that start from one image at one time
/// differ.
pub(crate) fn generate() -> u64 {
    GENERATED.start + RandomState::new().hash_one(SystemTime::now()) % (GENERATED.end - GENERATED.start)
}

/// The id of the stores in `dir`. Their own record takes precedence.
fn existing(dir: &Path) -> Result<u64> {
    let path = dir.join(FILE);
    let no_id = |fault| {
        Failure::refused(format!(
            "{} {fault}, and the stores do not reveal their node id: start with --id; `status` on another node lists it",
            path.display()
        ))
    };
    match (FORMAT.read(dir)?, recorded_id(dir)) {
        (Content::Number(id), recorded) if recorded.is_none_or(|recorded| recorded == id) => Ok(id),
        (Content::Missing, Some(id)) => Ok(id),
        (Content::Corrupt | Content::Number(_), Some(id)) => {
            tracing::warn!(
                "{} is corrupt or another node's; rewriting it with the log's id {id}",
                path.display()
            );
            write(dir, id)
        }
        (Content::Missing, None) => Err(no_id("is missing")),
        (Content::Corrupt | Content::Number(_), None) => Err(no_id("is corrupt")),
    }
}

/// The id in the write-ahead log, if the stores have a readable one.
fn recorded_id(dir: &Path) -> Option<u64> {
    let mut id = None;
    let walked = inspect::walk(&ReadOnly::new(witness::wal_dir(dir)), |item| {
        let Item::Segment { header, .. } = item else { return ControlFlow::Continue(()) };
        id = header.identity.node.parse().ok();
        ControlFlow::Break(())
    });
    walked.ok().and(id)
}

pub(crate) fn write(dir: &Path, id: u64) -> Result<u64> {
    FORMAT.write(dir, id).map(|()| id)
}
