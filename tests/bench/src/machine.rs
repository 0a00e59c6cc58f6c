//! Describes the hardware that ran a benchmark.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The machine that ran a benchmark. Detection needs Linux; elsewhere the fields hold placeholders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model.
    pub processor: String,
    /// The number of cores available to this process.
    pub cores: usize,
    /// Total memory in bytes.
    pub memory_bytes: u64,
    /// The kernel version.
    pub kernel: String,
}

impl Machine {
    /// Describes the current machine.
    pub fn this() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self {
            processor: field(&read("/proc/cpuinfo"), "model name").unwrap_or_else(|| "unknown".into()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: field(&read("/proc/meminfo"), "MemTotal")
                .and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok())
                .map_or(0, |kib| kib * 1024),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

/// Returns the first value for `name` in lines of the form `name : value`.
fn field(text: &str, name: &str) -> Option<String> {
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().to_owned())
}

/// The mount that holds a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The file system type.
    pub filesystem: String,
    /// The block device.
    pub device: String,
    /// The mount options, which affect the cost of an fsync.
    pub options: String,
}

impl Disk {
    /// Finds the mount that holds `directory`. Linux only.
    ///
    /// # Errors
    ///
    /// If the directory does not exist, or the mount table is unreadable or has no match.
    pub fn of(directory: &Path) -> io::Result<Self> {
        let directory = directory.canonicalize()?;
        Self::in_mounts(&fs::read_to_string("/proc/self/mounts")?, &directory).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("no mount holds {}", directory.display()))
        })
    }

    /// Parses lines of `device mount_point type options 0 0`. The longest mount point that contains
    /// `directory` wins, and among equal ones the last.
    fn in_mounts(mounts: &str, directory: &Path) -> Option<Self> {
        let lines = mounts.lines().filter_map(|line| {
            let mut words = line.split(' ');
            Some((words.next()?, words.next()?, words.next()?, words.next()?))
        });
        let above = lines.filter(|(_, mount, _, _)| directory.starts_with(mount));
        let (device, _, filesystem, options) = above.max_by_key(|(_, mount, _, _)| mount.len())?;
        Some(Self { filesystem: filesystem.into(), device: device.into(), options: options.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn detects_current_machine() {
        let machine = Machine::this();
        assert!(
            0 < machine.cores && 1 << 20 < machine.memory_bytes && !machine.kernel.is_empty(),
            "{machine:?}"
        );
        assert_eq!(
            field("processor\t: 0\nmodel name\t: A: B\nmodel name\t: C\n", "model name").unwrap(),
            "A: B"
        );
    }

    #[test]
    fn longest_matching_mount_point_wins() {
        let mounts = "/dev/a / ext4 rw 0 0\n/dev/b /data xfs rw,noatime 0 0\n/dev/c /data2 btrfs rw 0 0\n";
        let of = |directory: &str| Disk::in_mounts(mounts, Path::new(directory)).unwrap();
        assert_eq!(of("/data/log").filesystem, "xfs");
        assert_eq!(of("/data/log").options, "rw,noatime");
        assert_eq!(of("/dat").device, "/dev/a");
        assert_eq!(Disk::in_mounts("", Path::new("/")), None);
        assert_eq!(Disk::of(Path::new(env!("CARGO_MANIFEST_DIR"))).is_ok(), cfg!(target_os = "linux"));
    }
}
