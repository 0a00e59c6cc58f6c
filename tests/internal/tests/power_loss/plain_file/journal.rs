//! A log in one file of checksummed records, with a choice of system calls and of bugs.

#![expect(unsafe_code, reason = "the standard library lacks some of these calls")]

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::ptr::{null, null_mut};

use openconsensus::{CommandGuard, Entries, Entry, HardState, Index, LogId, LogState, RaftLogStorage};
use openconsensus_memstore::MemLog;
use openconsensus_memstore::kv::Kv;
use openconsensus_store_state::sync_and_evict;
use serde::{Deserialize, Serialize};

use super::Variant;

/// A checksum and a length.
const HEADER_BYTES: usize = 8;

pub(crate) struct Journal {
    variant: Variant,
    path: PathBuf,
    file: File,
    end: u64,
    memory: MemLog<Kv>,
}

#[derive(Serialize, Deserialize)]
enum Record {
    HardState(HardState<Kv>),
    Append(Vec<Entry<Kv>>),
    Truncate(Index),
    Purge(LogId),
}

impl Journal {
    pub(super) async fn open(dir: &Path, variant: Variant) -> io::Result<Self> {
        let path = dir.join("journal");
        if !matches!(variant, Variant::Rewrites | Variant::TrustsPageCache) {
            sync_and_evict(dir)?;
        }
        let flags = if variant == Variant::SynchronousWrites { libc::O_DSYNC } else { 0 };
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags(flags)
            .open(&path)?;
        let bytes = fs::read(&path)?;
        let mut journal = Self { variant, path, file, end: 0, memory: MemLog::new() };
        journal.memory.load().await?;
        while let Some(body) = journal.next_body(&bytes) {
            journal.replay(body).await?;
        }
        if journal.end < bytes.len() as u64 {
            journal.cut_torn_write()?;
        }
        if variant == Variant::Rewrites {
            journal.file.write_all_at(&bytes[..journal.end as usize], 0)?;
        }
        journal.file.sync_all()?;
        File::open(dir)?.sync_all().map(|()| journal)
    }

    fn next_body<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (checksum, rest) = bytes[self.end as usize..].split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_le_bytes(*len) as usize).filter(|body| !body.is_empty())?;
        (self.variant == Variant::NoChecksum || crc32fast::hash(body).to_le_bytes() == *checksum)
            .then_some(body)
    }

    fn cut_torn_write(&self) -> io::Result<()> {
        match self.variant {
            Variant::Aborts => std::process::abort(),
            Variant::OverflowsItsStack => std::hint::black_box(self.cut_torn_write()),
            Variant::Exits => std::process::exit(1),
            // SAFETY: none. It reads a mapped page beyond the end of the file, and the process dies.
            Variant::ReadsBeyondItsFile => unsafe {
                let map = libc::mmap(
                    null_mut(),
                    1,
                    libc::PROT_READ,
                    libc::MAP_SHARED,
                    self.file.as_raw_fd(),
                    1 << 30,
                );
                Err(io::Error::other(map.cast::<u8>().read_volatile().to_string()))
            },
            _ => self.file.set_len(self.end),
        }
    }

    async fn replay(&mut self, body: &[u8]) -> io::Result<()> {
        self.end += (HEADER_BYTES + body.len()) as u64;
        match postcard::from_bytes(body).map_err(io::Error::other)? {
            Record::HardState(state) => self.memory.save_hard_state(state).await,
            Record::Append(entries) => {
                self.memory.append(Entries::try_new(entries).map_err(io::Error::other)?, 0).await
            }
            Record::Truncate(from) => self.memory.truncate(from).await,
            Record::Purge(upto) => self.memory.purge(upto).await,
        }
    }

    async fn store(&mut self, record: Record) -> io::Result<()> {
        let body = postcard::to_vec(&record).unwrap();
        let header = [crc32fast::hash(&body), body.len() as u32].map(u32::to_le_bytes);
        self.file.write_all_at(header.as_flattened(), self.end)?;
        self.write_body(&body, self.end + HEADER_BYTES as u64)?;
        self.sync()?;
        self.replay(&body).await
    }

    fn write_body(&self, body: &[u8], at: u64) -> io::Result<()> {
        match self.variant {
            Variant::IgnoresSecondWrite => self.file.write_all_at(body, at).or(Ok(())),
            Variant::IgnoresShortWrite => self.file.write_at(body, at).map(drop),
            Variant::Stdio | Variant::StdioWithoutFsync => self.write_by_stdio(body, at),
            Variant::StdioIgnoringErrors => self.write_by_stdio(body, at).or(Ok(())),
            _ => self.file.write_all_at(body, at),
        }
    }

    fn write_by_stdio(&self, body: &[u8], at: u64) -> io::Result<()> {
        // SAFETY: the stream owns its descriptor, and the pointer and the length are those of `body`.
        unsafe {
            let stream = libc::fdopen(self.file.try_clone()?.into_raw_fd(), c"r+".as_ptr());
            libc::fseek(stream, at as i64, libc::SEEK_SET);
            let written = libc::fwrite(body.as_ptr().cast(), 1, body.len(), stream);
            check(libc::fclose(stream) == 0 && written == body.len())
        }
    }

    fn sync(&self) -> io::Result<()> {
        match self.variant {
            Variant::SynchronousWrites | Variant::StdioWithoutFsync => Ok(()),
            // SAFETY: the call submits nothing, as when an executor polls its ring.
            Variant::PollsWithoutFsync => {
                check(unsafe { libc::syscall(libc::SYS_io_uring_enter, -1, 0, 0, 0, 0, 0) } == -1)
            }
            // SAFETY: the descriptor is open.
            Variant::RawCalls => {
                check(unsafe { libc::syscall(libc::SYS_fdatasync, self.file.as_raw_fd()) } == 0)
            }
            Variant::OtherProcess => check(Command::new("sync").arg(&self.path).status()?.success()),
            Variant::Asynchronous => self.sync_by_aio(),
            _ => self.file.sync_data(),
        }
    }

    fn sync_by_aio(&self) -> io::Result<()> {
        const IOCB_CMD_FSYNC: u16 = 2;
        let mut context = 0_u64;
        let mut event = [0_i64; 4];
        // SAFETY: the request and the event outlive the context.
        unsafe {
            let mut request: libc::iocb = std::mem::zeroed();
            request.aio_lio_opcode = IOCB_CMD_FSYNC;
            request.aio_fildes = self.file.as_raw_fd() as u32;
            check(libc::syscall(libc::SYS_io_setup, 1_i64, &raw mut context) == 0)?;
            check(libc::syscall(libc::SYS_io_submit, context, 1_i64, &&request) == 1)?;
            libc::syscall(libc::SYS_io_getevents, context, 1_i64, 1_i64, &raw mut event, null::<u8>());
            libc::syscall(libc::SYS_io_destroy, context);
        }
        check(event[2] == 0)
    }
}

fn check(has_succeeded: bool) -> io::Result<()> {
    crate::ensure(has_succeeded, "a system call has failed")
}

impl RaftLogStorage<Kv> for Journal {
    type Reader = <MemLog<Kv> as RaftLogStorage<Kv>>::Reader;

    fn reader(&self) -> Self::Reader {
        self.memory.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        self.memory.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        self.store(Record::HardState(state)).await
    }

    async fn append(&mut self, entries: Entries<Kv>, _commit: Index) -> io::Result<()> {
        self.store(Record::Append(entries.iter().cloned().collect())).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.store(Record::Truncate(from)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.store(Record::Purge(upto)).await
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}
