//! Rejects a `--data-dir` that names the wrong directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::atomic_file::is_temporary;
use super::new_directory::LOST_AND_FOUND;
use super::outcome::{Failure, Result};

/// In the data directories of a restored or recovered cluster: lines `CLUSTER_ID ADDRESS`, at least one for
/// each ancestor.
pub(crate) const FENCE_TARGETS: &str = "fence-targets";
/// In those directories too, unless the node may replace a cluster that still serves.
pub(crate) const FENCE_CHECK: &str = "fence-check";

/// Checks a directory without a store before a server creates one there. `own` names what an interrupted
/// first start can leave.
///
/// # Errors
///
/// It cannot be read, or has other entries. It may be the parent of the intended directory, and the server
/// would start empty.
pub fn check_unused(dir: &Path, own: &[&str]) -> Result<()> {
    let unreadable = |error| Failure::refused(format!("cannot read {}: {error}", dir.display()));
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(unreadable)?,
    };
    for entry in entries {
        let name = entry.map_err(unreadable)?.file_name();
        let is_own = |own: &&str| name == *own || is_temporary(&name.to_string_lossy(), own);
        if name != LOST_AND_FOUND && !own.iter().any(is_own) {
            return Err(Failure::refused(format!(
                "{} is not empty and is not a data directory: it contains {name:?}; name one that is empty or does not exist yet",
                dir.display()
            )));
        }
    }
    Ok(())
}

/// Creates the directory `dir` if it is missing, and checks that it is empty.
///
/// # Errors
///
/// It is not empty, or cannot be created.
pub fn claim_empty(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    if fs::read_dir(dir)?.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            format!("the directory {} is not empty: name a new or an empty one", dir.display()),
        ));
    }
    Ok(())
}

/// Checks the target of a recovery.
///
/// # Errors
///
/// It is inside one of the `survivors`, which must stay unchanged.
pub fn check_outside(target: &Path, survivors: &[PathBuf]) -> Result<()> {
    let real = |dir: &Path| dir.canonicalize().ok();
    let ancestors: Vec<PathBuf> = std::path::absolute(target)?.ancestors().filter_map(real).collect();
    match survivors.iter().find(|dir| real(dir).is_some_and(|dir| ancestors.contains(&dir))) {
        None => Ok(()),
        Some(dir) => Err(Failure::refused(format!(
            "{} is in {}, which stays as it is: name a directory elsewhere",
            target.display(),
            dir.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_directory_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("new").join("inner");
        claim_empty(&inner).unwrap();
        fs::create_dir(inner.join(LOST_AND_FOUND)).unwrap();
        claim_empty(&inner).unwrap();
        let error = claim_empty(dir.path()).unwrap_err();
        assert!(error.to_string().ends_with("is not empty: name a new or an empty one"), "{error}");
    }
}
