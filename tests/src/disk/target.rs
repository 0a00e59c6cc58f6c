//! The file that a descriptor or an address refers to.

use std::fs::{self, File};
use std::io::Seek;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::attached::{self, Shared};
use super::mounted::{Inode, inode};

/// The file or directory of a call.
pub(super) struct Target {
    file: ManuallyDrop<File>,
    found: fs::Metadata,
}

impl Target {
    /// For a pipe or a socket, this neither allocates nor locks: signal handlers and forked children write to
    /// those.
    #[expect(unsafe_code, reason = "the C library passes raw file descriptors")]
    pub(super) fn of(argument: i64) -> Option<Self> {
        let fd = Some(argument as i32).filter(|fd| 0 <= *fd)?;
        // SAFETY: the caller of the C function keeps the descriptor open during its call, and this never
        // closes it.
        let file = ManuallyDrop::new(unsafe { File::from_raw_fd(fd) });
        let found = file.metadata().ok().filter(|found| found.is_file() || found.is_dir())?;
        Some(Self { file, found })
    }

    pub(super) fn device(&self) -> Option<Shared> {
        attached::known_device(self.inode()).or_else(|| attached::device_of(&self.path()?))
    }

    pub(super) fn is_above_a_device(&self) -> bool {
        self.path().is_some_and(|path| attached::has_device_below(&path))
    }

    fn path(&self) -> Option<PathBuf> {
        fs::read_link(format!("/proc/self/fd/{}", self.file.as_raw_fd())).ok()
    }

    pub(super) fn inode(&self) -> Inode {
        inode(&self.found)
    }

    pub(super) fn is_directory(&self) -> bool {
        self.found.is_dir()
    }

    pub(super) fn has_name(&self) -> bool {
        0 < self.found.nlink()
    }

    pub(super) fn len(&self) -> u64 {
        self.found.len()
    }

    pub(super) fn position(&self) -> u64 {
        (&*self.file).stream_position().unwrap_or(0)
    }

    /// The flags that the file was opened with.
    pub(super) fn flags(&self) -> i32 {
        rustix::fs::fcntl_getfl(&*self.file).map_or(0, |flags| flags.bits() as i32)
    }
}

/// A part of a file that this process has mapped with `MAP_SHARED`.
pub(super) struct Mapping {
    addresses: Range<u64>,
    offset: u64,
    pub(super) is_writable: bool,
    pub(super) inode: Inode,
    pub(super) path: PathBuf,
}

impl Mapping {
    /// The bytes of the file that it maps at these addresses.
    pub(super) fn file_range(&self, addresses: Range<u64>) -> Range<u64> {
        let Range { start, end } = self.addresses;
        let offset = |address: u64| self.offset + (address.clamp(start, end) - start);
        offset(addresses.start)..offset(addresses.end)
    }

    fn parse(line: &str) -> Option<Self> {
        let number = |text| u64::from_str_radix(text, 16).ok();
        let mut fields = line.splitn(6, ' ');
        let addresses = fields.next()?;
        let mode = fields.next().filter(|mode| mode.ends_with('s'))?;
        let (start, end) = addresses.split_once('-')?;
        let offset = number(fields.next()?)?;
        let path = PathBuf::from(fields.nth(2)?.trim_start());
        // On btrfs and overlayfs, the device in this line differs from that of `stat`.
        let inode = inode(&path.metadata().ok()?);
        Some(Self {
            addresses: number(start)?..number(end)?,
            offset,
            is_writable: mode.contains('w'),
            inode,
            path,
        })
    }
}

pub(super) fn mappings() -> Vec<Mapping> {
    let maps = fs::read("/proc/self/maps").unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().filter_map(Mapping::parse).collect()
}
