//! Rejects a `--data-dir` that names the wrong directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::new_directory::LOST_AND_FOUND;
use super::outcome::{Failure, Result};

/// Checks a directory without a store before a server creates one there. `own` names what an interrupted first start can leave.
///
/// # Errors
///
/// It cannot be read, or has other entries. It may be the parent of the intended directory, and the server would start empty.
pub fn check_unused(dir: &Path, own: &[&str]) -> Result<()> {
    let unreadable = |error| Failure::refused(format!("cannot read {}: {error}", dir.display()));
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(unreadable)?,
    };
    for entry in entries {
        let name = entry.map_err(unreadable)?.file_name();
        if name != LOST_AND_FOUND && own.iter().all(|own| name != *own) {
            return Err(Failure::refused(format!(
                "{} is not empty and is not a data directory: it has {}; name one that is empty or does not exist yet",
                dir.display(),
                name.display()
            )));
        }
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
