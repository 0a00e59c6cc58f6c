//! Cold reads: evicts files from the page cache, and reads them sequentially.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

#[cfg(target_os = "linux")]
use rustix::fs::{Advice, fadvise};

/// The size of one read.
const READ_BYTES: usize = 1 << 20;

/// All files under `directory`, with their lengths.
pub(crate) fn files(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let meta = entry.metadata()?;
        if meta.is_dir() {
            found.extend(files(&entry.path())?);
        } else {
            found.push((entry.path(), meta.len()));
        }
    }
    found.sort();
    Ok(found)
}

/// Fsyncs the files under `directory` and drops their cached pages with `POSIX_FADV_DONTNEED`. Other files
/// stay cached. [`device_bytes`] shows whether later reads reached the device.
pub(crate) fn evict(directory: &Path) -> io::Result<()> {
    if !cfg!(target_os = "linux") {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "evicting the page cache needs Linux"));
    }
    for (path, _) in files(directory)? {
        let file = File::open(path)?;
        file.sync_all()?;
        #[cfg(target_os = "linux")]
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Reads all files sequentially, and returns their total size.
pub(crate) fn read_all(directory: &Path) -> io::Result<u64> {
    let mut buffer = vec![0; READ_BYTES];
    let mut bytes = 0;
    for (path, _) in files(directory)? {
        let mut file = File::open(path)?;
        #[cfg(target_os = "linux")]
        fadvise(&file, 0, None, Advice::Sequential)?;
        loop {
            let count = file.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            bytes += count as u64;
        }
    }
    Ok(bytes)
}

/// The bytes that this process has read from block devices.
pub(crate) fn device_bytes() -> io::Result<u64> {
    let text = std::fs::read_to_string("/proc/self/io")?;
    let found = text.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok());
    found.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no read_bytes in {text:?}")))
}

/// The peak resident memory of this process.
pub(crate) fn resident_peak_bytes() -> io::Result<u64> {
    let text = std::fs::read_to_string("/proc/self/status")?;
    let kib = text
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.map(|kib| kib << 10)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no VmHWM in {text:?}")))
}
