//! Free disk space.

use std::io;
use std::path::Path;

/// The available bytes on the file system of `path`; `u64::MAX` on platforms other than Unix.
///
/// # Errors
///
/// `path` is missing or inaccessible.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    cfg_select! {
        unix => {
            let stats = rustix::fs::statvfs(path)?;
            Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
        }
        _ => path.metadata().map(|_| u64::MAX),
    }
}

/// The size of the file system of `path`; `u64::MAX` on platforms other than Unix.
///
/// # Errors
///
/// `path` is missing or inaccessible.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    cfg_select! {
        unix => {
            let stats = rustix::fs::statvfs(path)?;
            Ok(stats.f_blocks.saturating_mul(stats.f_frsize))
        }
        _ => path.metadata().map(|_| u64::MAX),
    }
}

/// The unallocated bytes of the sparse file `path`; its whole length on platforms other than Unix.
///
/// # Errors
///
/// `path` is missing or inaccessible.
pub fn hole_bytes(path: &Path) -> io::Result<u64> {
    let file = path.metadata()?;
    let allocated = cfg_select! {
        unix => std::os::unix::fs::MetadataExt::blocks(&file).saturating_mul(512),
        _ => 0,
    };
    Ok(file.len().saturating_sub(allocated))
}

/// Checks that writing `bytes` leaves at least `bytes_min` free on the file system of `dir`.
///
/// # Errors
///
/// [`StorageFull`](io::ErrorKind::StorageFull), or the error of [`free_bytes`].
#[doc(alias = "check_free_space")]
pub fn check_room(dir: &Path, bytes: u64, bytes_min: u64) -> io::Result<()> {
    let free = free_bytes(dir)?;
    if bytes.saturating_add(bytes_min) <= free {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::StorageFull,
        format!(
            "{} has {free} bytes free: {bytes} are needed, and {bytes_min} must stay free",
            dir.display()
        ),
    ))
}
