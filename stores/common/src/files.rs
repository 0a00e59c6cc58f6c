//! Crash-safe file operations.
//!
//! A killed process leaves its unsynced changes in the page cache, where they look durable to its successor.
//! Recovery therefore fsyncs what it finds before it relies on it. The `sync_` functions do nothing outside
//! Unix, where a directory cannot be opened as a file.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use crate::error::{About, OpenError, with_context};

/// The length of the file, or `None` if it definitely does not exist. Any other failure is an error.
pub fn len(path: &Path) -> Result<Option<u64>, OpenError> {
    match fs::symlink_metadata(path) {
        // A dangling symlink is an error, not an absent file.
        Ok(_) => Ok(Some(fs::metadata(path).map_err(|error| About(path).io(error))?.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(About(path).io(error)),
    }
}

/// Whether `path` is known to be a mount point. Only Linux 5.8 and later tell; device numbers would miss a
/// bind mount.
#[doc(hidden)]
pub fn is_mount_point(path: &Path) -> bool {
    cfg_select! {
        target_os = "linux" => {
            use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
            statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
                .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        }
        _ => {
            let _ = path;
            false
        }
    }
}

/// Options to read and write a data file. On Unix, a new file gets mode 0600.
pub fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Creates `dir` and its missing ancestors, on Unix with mode 0700, and makes its [path durable](sync_path)
/// even if it existed. Existing directories keep their mode.
pub fn create_dir(dir: &Path) -> Result<(), OpenError> {
    if dir.is_dir() {
        return sync_path(dir).map_err(|error| About(dir).io(error));
    }
    create_parent(dir)?;
    create_subdir(dir)
}

/// As [`create_dir`] with one fsync, for a directory whose parent's path the caller has already made durable.
pub fn create_subdir(dir: &Path) -> Result<(), OpenError> {
    if !parent(dir).is_dir() {
        create_parent(dir)?;
    }
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    let created = match builder.create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        created => created,
    };
    created.and_then(|()| sync_dir(parent(dir))).map_err(|error| About(dir).io(error))
}

/// Creates the parent directory of `path`, as [`create_dir`] does.
pub fn create_parent(path: &Path) -> Result<(), OpenError> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => create_dir(parent),
        _ => sync_path(Path::new(".")).map_err(|error| About(path).io(error)),
    }
}

/// Renames a file, and fsyncs its new directory. The caller fsyncs the file first.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent(to))
}

/// Atomically and durably replaces the content of `path`, or creates it, by way of the file `temporary` in
/// the same directory.
pub fn replace(path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = private().create(true).truncate(true).open(temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(temporary, path)
}

/// Durably removes a file, or a directory and everything below it. It succeeds if `path` is absent, so it can
/// be repeated after a crash.
pub fn remove(path: &Path) -> io::Result<()> {
    let skip_absent = |done: io::Result<()>| match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    };
    skip_absent(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })?;
    skip_absent(sync_dir(parent(path)))
}

/// Fsyncs a directory, which makes the creations, renames and removals in it durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

/// Makes the name of `path` and those of its ancestors durable: it fsyncs each directory above it, up to its
/// mount point.
///
/// It skips a directory that this process may not read or that is read-only. The stores cannot have created
/// anything there.
pub fn sync_path(path: &Path) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        let device = path.metadata()?.dev();
        // A relative path resolves even below a directory that the process may not search.
        let path = path.canonicalize().unwrap_or_else(|_| path.into());
        for dir in path.ancestors().skip(1) {
            let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            if dir.metadata().is_ok_and(|found| found.dev() != device) {
                break;
            }
            skip_foreign(dir, sync_dir(dir))?;
        }
    }
    #[cfg(not(unix))]
    let _ = path;
    Ok(())
}

/// Fsyncs a file, or a directory and everything below it. It follows no link below `path`, and skips what
/// [`sync_path`] skips and what is removed meanwhile.
pub fn sync_tree(path: &Path) -> io::Result<()> {
    if !cfg!(unix) {
        return Ok(());
    }
    walk(path, &|path| File::open(path)?.sync_all())
}

/// Calls `sync` on everything below `path`, and then on `path`.
pub(crate) fn walk(path: &Path, sync: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let sync_all = || {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_file()) {
                    match walk(&entry.path(), sync) {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                        synced => synced?,
                    }
                }
            }
        }
        sync(path)
    };
    skip_foreign(path, sync_all())
}

/// Ignores the errors that mean that this process cannot fsync `path` at all, and adds the path to other
/// errors.
pub(crate) fn skip_foreign(path: &Path, synced: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    synced.or_else(|error| match error.kind() {
        // File systems without an fsync, such as squashfs, return EINVAL.
        PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported => Ok(()),
        _ if error.get_ref().is_some() => Err(error),
        _ => Err(with_context(format_args!("cannot fsync {}", path.display()), error)),
    })
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn creates_directory_below_an_unreadable_one() {
        let root = tempfile::tempdir().unwrap();
        let (home, dir) = (root.path().join("home"), root.path().join("home/user/data"));
        create_dir(&home.join("user")).unwrap();
        fs::set_permissions(&home, fs::Permissions::from_mode(0o100)).unwrap();
        let results = [create_dir(&dir), create_dir(&dir)];
        let synced = sync_tree(root.path());
        fs::set_permissions(&home, fs::Permissions::from_mode(0o700)).unwrap();
        assert!(
            results.iter().all(Result::is_ok) && synced.is_ok() && dir.is_dir(),
            "{results:?} {synced:?}"
        );
    }

    #[test]
    fn sync_tree_skips_links_and_reports_a_missing_root() {
        let root = tempfile::tempdir().unwrap();
        symlink(root.path(), root.path().join("loop")).unwrap();
        symlink("nowhere", root.path().join("dangling")).unwrap();
        sync_tree(root.path()).unwrap();
        assert_eq!(sync_tree(&root.path().join("missing")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn fsync_error_names_the_directory() {
        let failed = Err(rustix::io::Errno::IO.into());
        assert!(skip_foreign(Path::new("/data"), failed).unwrap_err().to_string().contains("/data"));
    }
}
