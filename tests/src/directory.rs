//! Images of data directories, for tests that compare, corrupt or copy the files of a store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// How long [`copy`] waits for the files to stop changing.
const COPY_TIMEOUT: Duration = Duration::from_mins(1);

/// The files in and below a directory, by relative path.
pub type Image = BTreeMap<PathBuf, Vec<u8>>;

/// Reads all files in and below `dir`, and skips those that are removed meanwhile. Files with one of the
/// `blank` extensions are recorded as empty, which suits large preallocated files.
///
/// # Errors
///
/// `dir` is missing, or a file cannot be read.
pub fn read(dir: &Path, blank: &[&str]) -> io::Result<Image> {
    let mut image = Image::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, name) = (entry.path(), PathBuf::from(entry.file_name()));
        let files = if path.is_dir() {
            read(&path, blank)
                .map(|below| below.into_iter().map(|(path, bytes)| (name.join(path), bytes)).collect())
        } else if path.extension().is_some_and(|found| blank.iter().any(|blank| found == *blank)) {
            Ok(vec![(name, Vec::new())])
        } else {
            fs::read(&path).map(|bytes| vec![(name, bytes)])
        };
        match files {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            files => image.extend(files?),
        }
    }
    Ok(image)
}

/// Writes the files of `image` into `dir`, and creates missing directories.
///
/// # Errors
///
/// A file cannot be written.
pub fn write(image: &Image, dir: &Path) -> io::Result<()> {
    for (path, bytes) in image {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, bytes)?;
    }
    Ok(())
}

/// Copies the files and directories of `from` into `to`, at a moment when none changes. For an open store,
/// the copy is what a killed process leaves. See [`read`] for `blank`.
///
/// # Errors
///
/// As for [`read`] and [`write()`], or `TimedOut` if the files keep changing for a minute.
pub fn copy(from: &Path, to: &Path, blank: &[&str]) -> io::Result<()> {
    let start = Instant::now();
    let mut previous = (read(from, blank)?, directories(from));
    // Two equal reads rule out a concurrent background write.
    while start.elapsed() < COPY_TIMEOUT {
        let image = (read(from, blank)?, directories(from));
        if image == previous {
            image.1.iter().try_for_each(|dir| fs::create_dir_all(to.join(dir)))?;
            return write(&image.0, to);
        }
        previous = image;
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("the files in {} keep changing", from.display())))
}

/// The relative paths of the directories below `dir`. An [`Image`] omits the empty ones.
fn directories(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir()) {
        let name = PathBuf::from(entry.file_name());
        found.extend(directories(&entry.path()).iter().map(|below| name.join(below)));
        found.insert(name);
    }
    found
}
