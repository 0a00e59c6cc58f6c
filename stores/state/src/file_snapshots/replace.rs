//! Puts a copy in the place of the application's state, also on another file system.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use openconsensus_store_common::{files, room};

use super::directory::Location;
use super::receive::PART_BYTES;
use super::sparse;
use crate::error::misuse;

/// Rejects a state that [`replace`] could not replace, cleans up after a crash, and returns its real path.
pub(super) fn prepare(state: &Path, location: &Location) -> io::Result<PathBuf> {
    let state = check(state, location)?;
    // This also shows that the parent is writable. A node must be able to start on a full disk.
    match create_staging(&state) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
        staging => fs::remove_dir(staging?)?,
    }
    files::sync_dir(parent(&state))?;
    files::sync_path(parent(&state))?;
    Ok(state)
}

pub(super) fn replace(copy: &Path, state: &Path, location: &Location) -> io::Result<()> {
    let state = check(state, location)?;
    match rename(copy, &state) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let staging = create_staging(&state)?;
            let staged = staging.join("data");
            copy_tree(copy, &staged, location.free_bytes_min)
                .inspect_err(|_| drop(fs::remove_dir_all(&staging)))?;
            rename(&staged, &state)?;
            fs::remove_dir_all(staging)
        }
        renamed => renamed,
    }
}

fn check(state: &Path, location: &Location) -> io::Result<PathBuf> {
    let state = resolve(&std::path::absolute(state)?)?;
    if location.dir.canonicalize()?.starts_with(&state) {
        return Err(misuse("it contains the directory of the snapshots, which must be next to it"));
    }
    if files::is_mount_point(&state) {
        return Err(misuse(
            "it is a mount point, which cannot be renamed: keep the state in a directory below one",
        ));
    }
    Ok(state)
}

/// Follows symbolic links, even a dangling one. A rename would replace the link, and so change the state's
/// volume.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match path.canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let path = parent(path).canonicalize()?.join(path.file_name().ok_or(error)?);
            if path.is_symlink() { resolve(&parent(&path).join(path.read_link()?)) } else { Ok(path) }
        }
        resolved => resolved,
    }
}

/// May leave the old state next to where `copy` was. After `CrossesDevices`, nothing has changed.
fn rename(copy: &Path, state: &Path) -> io::Result<()> {
    // The application may have changed the copy.
    files::sync_tree(copy)?;
    // A rename replaces only a file, and only with a file.
    if state.try_exists()? && (state.is_dir() || copy.is_dir()) {
        fs::rename(state, copy.with_file_name("replaced"))?;
    }
    // A journal that the old database deleted when it closed must not reappear next to the new one.
    files::sync_dir(parent(state))?;
    files::rename(copy, state)
}

/// Creates an empty directory next to `state`, in place of one that a crash has left.
fn create_staging(state: &Path) -> io::Result<PathBuf> {
    let mut staging = state.to_path_buf();
    staging.as_mut_os_string().push(".snapshot-install");
    if staging.try_exists()? {
        // It may hold the old state, which a power loss must not bring back half deleted.
        files::sync_dir(parent(state))?;
        fs::remove_dir_all(&staging)?;
    }
    fs::create_dir(&staging).map(|()| staging)
}

pub(super) fn copy_tree(from: &Path, to: &Path, free_bytes_min: u64) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name), free_bytes_min)?;
        }
    } else {
        let mut input = BufReader::with_capacity(PART_BYTES as usize, File::open(from)?);
        let mut output = files::private().create_new(true).open(to)?;
        while !input.fill_buf()?.is_empty() {
            room::check_room(parent(to), input.buffer().len() as u64, free_bytes_min)?;
            sparse::append(&mut output, input.buffer())?;
            output.sync_data()?;
            input.consume(input.buffer().len());
        }
    }
    fs::set_permissions(to, from.metadata()?.permissions())
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}
