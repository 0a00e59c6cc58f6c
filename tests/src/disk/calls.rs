//! Routes a system call to the device of its file, if it has one.

#![expect(unsafe_code, reason = "system calls take raw pointers, and report errors in `errno`")]

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

pub use libc;
use libc::{c_long, iovec};

use super::attached::{self, Shared};
use super::content::{PAGE_BYTES, WHOLE_FILE};
use super::faults::{Call, Failure};
use super::target::{Target, mappings};

/// The number of `posix_fadvise`. The crate `libc` lacks it for some architectures with the generic numbers.
pub const SYS_FADVISE: c_long = cfg_select! {
    any(target_arch = "x86_64", target_arch = "s390x") => libc::SYS_fadvise64,
    target_arch = "powerpc64" => 233,
    _ => 223,
};

/// A copy proceeds in steps of this size, so that it can pause or fail halfway.
const COPY_BYTES_MAX: u64 = 1 << 20;

pub(super) static IS_INTERCEPTING: AtomicBool = AtomicBool::new(false);

/// A count, or an `errno`.
pub(super) type Returned = Result<u64, i32>;

/// Makes a system call.
///
/// # Safety
///
/// The arguments must be valid for that call.
pub unsafe fn call(number: c_long, given: &[i64]) -> Returned {
    IS_INTERCEPTING.store(true, SeqCst);
    let mut call = SystemCall { number, arguments: [0; 6] };
    call.arguments[..given.len()].copy_from_slice(given);
    // Rust reports a stack overflow from a signal handler, which has little stack.
    if number == libc::SYS_write && given[0] as i32 == libc::STDERR_FILENO {
        return call.execute();
    }
    call.simulate().unwrap_or_else(|| call.execute())
}

pub fn to_c(result: Returned) -> i64 {
    match result {
        Ok(value) => value as i64,
        Err(errno) => {
            // SAFETY: the pointer is to this thread's `errno`.
            unsafe { *libc::__errno_location() = errno };
            -1
        }
    }
}

/// A call with valid arguments.
#[derive(Clone, Copy)]
struct SystemCall {
    number: c_long,
    arguments: [i64; 6],
}

impl SystemCall {
    /// Returns `None` if the kernel has yet to execute the call.
    fn simulate(self) -> Option<Returned> {
        if attached::is_inside() {
            return None;
        }
        let [first, second, third, fourth, ..] = self.arguments;
        match self.number {
            libc::SYS_read | libc::SYS_pread64 => self.read(),
            libc::SYS_fsync | libc::SYS_fdatasync => fsync(&Target::of(first)?),
            libc::SYS_syncfs => Some(sync_all(&Target::of(first)?.device()?)),
            libc::SYS_sync => {
                // `sync` reports no errors, so no fault is injected into it.
                attached::all().iter().for_each(|device| device.with(|device| device.write_back()));
                None
            }
            libc::SYS_msync if third as i32 & libc::MS_SYNC != 0 => {
                Some(self.execute().and_then(|_| msync(first as u64, second as u64)))
            }
            SYS_FADVISE if fourth as i32 == libc::POSIX_FADV_DONTNEED => {
                let target = Target::of(first)?;
                let end = if third == 0 { u64::MAX } else { second.saturating_add(third) as u64 };
                target.device()?.with(|device| device.evict(target.inode(), second as u64..end));
                None
            }
            libc::SYS_msync | SYS_FADVISE => None,
            libc::SYS_ftruncate => {
                let target = Target::of(first)?;
                Some(target.device()?.with(|device| {
                    device.inject(Call::Resize, target.inode()).map_err(errno).and_then(|()| self.execute())
                }))
            }
            libc::SYS_copy_file_range => self.write(&Target::of(third)?),
            _ => self.write(&Target::of(first)?),
        }
    }

    fn execute(self) -> Returned {
        let [a, b, c, d, e, f] = self.arguments;
        // SAFETY: the arguments are valid.
        let result = unsafe { libc::syscall(self.number, a, b, c, d, e, f) };
        result.try_into().map_err(|_| io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO))
    }

    fn read(self) -> Option<Returned> {
        let target = attached::is_watching_reads().then(|| Target::of(self.arguments[0]))??;
        Some(target.device()?.transfer(|device| {
            if target.flags() & libc::O_DIRECT != 0 {
                device.evict(target.inode(), WHOLE_FILE);
            }
            device.inject(Call::Read, target.inode()).map_err(errno).and_then(|()| self.execute())
        }))
    }

    fn write(self, target: &Target) -> Option<Returned> {
        let device = target.device()?;
        let (inode, flags) = (target.inode(), target.flags() | self.own_flags());
        Some(device.transfer(|device| {
            let file_len = target.len();
            let start = match flags & libc::O_APPEND {
                0 => self.offset().unwrap_or_else(|| target.position()),
                _ => file_len,
            };
            let may_split_page = flags & libc::O_DIRECT == 0 && file_len <= start;
            let short = short_len(start, self.len(), may_split_page);
            device.before_write(inode, file_len == 0);
            let bytes = match device.inject(Call::Write { file: inode, can_be_short: short.is_some() }, inode)
            {
                Ok(()) => self.write_prefix(self.len())?,
                Err(Failure::Short | Failure::ShortThenFull) => {
                    self.write_prefix(short.unwrap_or(self.len()))?
                }
                Err(failure) => return Err(errno(failure)),
            };
            if target.has_name() {
                device.after_write(inode, start..start + bytes, file_len);
            }
            // `O_SYNC` includes this bit.
            if flags & libc::O_DSYNC != 0 {
                device.sync(Call::SyncFile, inode, start..start + bytes).map_err(errno)?;
            }
            Ok(bytes)
        }))
    }

    /// The flags of a `pwritev2`, as those of a descriptor.
    fn own_flags(self) -> i32 {
        use rustix::io::ReadWriteFlags as Flags;
        let has =
            |flags: Flags| self.number == libc::SYS_pwritev2 && self.arguments[5] as u32 & flags.bits() != 0;
        let sync = if has(Flags::DSYNC | Flags::SYNC) { libc::O_DSYNC } else { 0 };
        sync | if has(Flags::APPEND) { libc::O_APPEND } else { 0 }
    }

    /// `None` for a write at the file's position.
    fn offset(self) -> Option<u64> {
        match self.number {
            libc::SYS_write | libc::SYS_writev => None,
            // SAFETY: the argument is null, or points to an offset.
            libc::SYS_copy_file_range => unsafe { (self.arguments[3] as *const u64).as_ref() }.copied(),
            _ => self.arguments[3].try_into().ok(),
        }
    }

    fn len(self) -> u64 {
        match self.parts() {
            Some(parts) => parts.iter().map(|part| part.iov_len as u64).sum(),
            None if self.number == libc::SYS_copy_file_range => COPY_BYTES_MAX.min(self.arguments[4] as u64),
            None => self.arguments[2] as u64,
        }
    }

    fn parts(self) -> Option<Vec<iovec>> {
        let parts = self.arguments[1] as *const iovec;
        matches!(self.number, libc::SYS_writev | libc::SYS_pwritev | libc::SYS_pwritev2).then(|| {
            // SAFETY: a vectored write points to that many parts.
            (0..self.arguments[2] as i32).map(|at| unsafe { *parts.add(at as usize) }).collect()
        })
    }

    fn write_prefix(mut self, mut len: u64) -> Returned {
        let Some(mut parts) = self.parts() else {
            self.arguments[if self.number == libc::SYS_copy_file_range { 4 } else { 2 }] = len as i64;
            return self.execute();
        };
        for part in &mut parts {
            part.iov_len = part.iov_len.min(len as usize);
            len -= part.iov_len as u64;
        }
        self.arguments[1] = parts.as_ptr() as i64;
        self.execute()
    }
}

/// About half of a write. Linux copies whole pages, so only the limit on a file's size ends a write inside
/// one.
fn short_len(start: u64, len: u64, may_split_page: bool) -> Option<u64> {
    let unit = if may_split_page { 1 } else { PAGE_BYTES as u64 };
    let end = ((start + len / 2) / unit * unit).max((start + 1).next_multiple_of(unit));
    Some(end - start).filter(|short| *short < len)
}

fn fsync(target: &Target) -> Option<Returned> {
    let Some(device) = target.device() else {
        // Stores fsync the ancestors of their directory, which would wait for the real disk.
        return target.is_above_a_device().then_some(Ok(0));
    };
    let call = if target.is_directory() { Call::SyncDirectory } else { Call::SyncFile };
    Some(device.with(|device| device.sync(call, target.inode(), WHOLE_FILE)).map(|()| 0).map_err(errno))
}

fn sync_all(device: &Shared) -> Returned {
    device.with(|device| device.sync_all()).map(|()| 0).map_err(errno)
}

fn msync(address: u64, len: u64) -> Returned {
    for mapping in mappings() {
        let bytes = mapping.file_range(address..address + len);
        if !bytes.is_empty()
            && let Some(device) = attached::device_of(&mapping.path)
        {
            device.with(|device| device.sync(Call::SyncFile, mapping.inode, bytes)).map_err(errno)?;
        }
    }
    Ok(0)
}

fn errno(failure: Failure) -> i32 {
    if matches!(failure, Failure::Full | Failure::FullOnce) { libc::ENOSPC } else { libc::EIO }
}
