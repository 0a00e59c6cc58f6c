//! Preallocates, recycles and removes segments, off the write path.

use std::collections::VecDeque;
use std::io;
use std::io::IoSlice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use openconsensus::FreeSpace;
use openconsensus_store_common::with_context;

use crate::disk::DiskFile;
use crate::file_cache::FileCache;
use crate::format::{SegmentHeader, segment_name, temporary_name};
use crate::options::WalOptions;
use crate::queue::lock;
use crate::segment::{AnyDisk, OpenSegment, Segment};
use crate::space;

/// The size of each write when zero-filling.
const ZEROS_BYTES: usize = 256 << 10;
/// Zero-filling fsyncs after this many bytes, so that an fsync of the log never waits for a whole segment of
/// dirty pages.
const ZEROS_SYNC_BYTES: u64 = 512 << 10;

/// How a new segment gets its zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fill {
    /// They are written, so that later writes change no file system metadata. That makes small fsyncs faster.
    #[default]
    Write,
    /// Their space is only reserved, by [`DiskFile::allocate`]. Writing them would take half of the bandwidth
    /// that large writes need.
    Reserve,
}

/// Creates, recycles and removes segment files.
///
/// A segment is prepared under a temporary name. Then the file is fsynced, it is renamed, and the directory
/// is fsynced. So a file with a segment's name always has a durable header, and its name is durable before a
/// write to it is acknowledged.
pub(crate) struct SegmentAllocator {
    disk: Arc<dyn AnyDisk>,
    files: Arc<FileCache>,
    /// The template for new segment headers.
    header: SegmentHeader,
    next_number: u64,
    /// The configured size of a segment. The template has less if the disk is small.
    segment_bytes_max: u64,
    /// The size of all segments, also the spare and obsolete ones.
    stored_bytes: u64,
    /// The free space at the latest measurement, if it is known.
    free_bytes: Option<u64>,
    /// An empty file, opened in advance, so that the next allocation works even if the process has run out of
    /// file descriptors.
    prepared: Option<Arc<dyn DiskFile>>,
}

/// The number in the temporary name of a new segment. Real segments start at 1.
const TEMPORARY_NUMBER: u64 = 0;

impl SegmentAllocator {
    pub(crate) fn new(
        files: Arc<FileCache>,
        header: SegmentHeader,
        next_number: u64,
        stored_bytes: u64,
    ) -> Self {
        let (disk, segment_bytes_max) = (files.disk().clone(), header.segment_bytes);
        let mut allocator = Self {
            disk,
            files,
            header,
            next_number,
            segment_bytes_max,
            stored_bytes,
            free_bytes: None,
            prepared: None,
        };
        allocator.measure();
        allocator
    }

    /// Reads the free space, and fits the next segments to it.
    fn measure(&mut self) {
        self.free_bytes = self.disk.free_bytes();
        self.header.segment_bytes = space::segment_bytes(self.segment_bytes_max, self.available_bytes());
    }

    fn available_bytes(&self) -> u64 {
        self.free_bytes.map_or(u64::MAX, |free| free.saturating_add(self.stored_bytes))
    }

    /// Tries to open the file for the next segment. A failure matters only once the file is needed.
    pub(crate) fn prepare(&mut self) {
        if self.prepared.is_none() {
            // Closes no cached file, which a reader may need first.
            self.prepared = self.create(|name| self.disk.create(name)).ok();
        }
    }

    fn create(
        &self,
        create: impl Fn(&str) -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let name = temporary_name(TEMPORARY_NUMBER);
        match create(&name) {
            // Left by a failed attempt.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.disk.remove(&name)?;
                create(&name)
            }
            created => created,
        }
    }

    /// Allocates a zero-filled segment with `first_frame` after its header. Aborts with an error once
    /// `is_wanted` returns false.
    pub(crate) fn allocate(
        &mut self,
        first_frame: &[u8],
        fill: Fill,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<OpenSegment> {
        let allocated = self.create_blank(first_frame, fill, is_wanted);
        match &allocated {
            Ok(new) => self.stored_bytes += new.segment.bytes,
            // Free the space of the partial file, since the disk may be full.
            Err(_) => drop(self.disk.remove(&temporary_name(TEMPORARY_NUMBER))),
        }
        allocated
    }

    fn create_blank(
        &mut self,
        first_frame: &[u8],
        fill: Fill,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<OpenSegment> {
        let file = match self.prepared.take() {
            Some(file) => file,
            None => self.create(|name| self.files.create(name))?,
        };
        let header = SegmentHeader { number: self.next_number, is_blank: true, ..self.header.clone() };
        let bytes = [&header.encode(), first_frame].concat();
        file.write_at(0, &[IoSlice::new(&bytes)])?;
        // Not every file system can reserve space. If the disk is full or broken, writing fails too.
        if fill == Fill::Write || file.allocate(header.segment_bytes).is_err() {
            write_zeros(&*file, bytes.len() as u64, header.segment_bytes, is_wanted)?;
        }
        self.publish(&temporary_name(TEMPORARY_NUMBER), file, &header)
    }

    /// Recycles `old` if a spare `is_wanted` and it has the standard size, and otherwise deletes it. On
    /// success, the removal of its old name is durable.
    fn retire(&mut self, old: &Arc<Segment>, is_wanted: bool) -> io::Result<Option<OpenSegment>> {
        // A reader that still holds the segment must not see it overwritten.
        let is_unshared = Arc::strong_count(old) == 1;
        if is_wanted
            && is_unshared
            && old.bytes == self.header.segment_bytes
            && let Ok(file) = self.files.open(old)
            && file.len_bytes().is_ok_and(|bytes| bytes == old.bytes)
        {
            match self.recycle(old, file) {
                Ok(segment) => return Ok(Some(segment)),
                // Fall back to deleting the file, under whichever name it has now.
                Err(error) => {
                    tracing::warn!(
                        name: "wal.segment.recycle.failed", segment = old.id.number, %error,
                        "cannot recycle an old segment"
                    );
                    let _ = self.disk.remove(&temporary_name(self.next_number));
                }
            }
        }
        match self.disk.remove(&old.name()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.disk.sync_folder()?;
        Ok(None)
    }

    /// Gives `old` the next segment number. Its stale frames remain, but fail their checksums, which cover
    /// that number.
    fn recycle(&mut self, old: &Segment, file: Arc<dyn DiskFile>) -> io::Result<OpenSegment> {
        let temporary = temporary_name(self.next_number);
        self.disk.rename(&old.name(), &temporary)?;
        // The old name must be durably gone before the header changes, and before the next segment is
        // removed. Otherwise a crash could leave a mismatched header or a gap.
        self.disk.sync_folder()?;
        let header = SegmentHeader { number: self.next_number, is_blank: false, ..self.header.clone() };
        file.write_at(0, &[IoSlice::new(&header.encode())])?;
        self.publish(&temporary, file, &header)
    }

    fn publish(
        &mut self,
        temporary: &str,
        file: Arc<dyn DiskFile>,
        header: &SegmentHeader,
    ) -> io::Result<OpenSegment> {
        file.sync_data()?;
        self.disk.rename(temporary, &segment_name(header.number))?;
        self.disk.sync_folder()?;
        self.next_number = header.number + 1;
        let SegmentHeader { segment_bytes: bytes, is_blank, .. } = *header;
        Ok(OpenSegment { segment: Arc::new(Segment { id: header.id(), bytes, is_blank }), file })
    }
}

/// Zero-fills `from..to`, with periodic fsyncs but no final one. Aborts with an error once `is_wanted`
/// returns false.
pub(crate) fn write_zeros(
    file: &dyn DiskFile,
    from: u64,
    to: u64,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let zeros = vec![0; ZEROS_BYTES.min(to.saturating_sub(from) as usize)];
    let (mut at, mut unsynced) = (from, 0);
    while at < to {
        if !is_wanted() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the log is being closed"));
        }
        let count = (to - at).min(ZEROS_BYTES as u64);
        file.write_at(at, &[IoSlice::new(&zeros[..count as usize])])?;
        at += count;
        unsynced += count;
        if ZEROS_SYNC_BYTES <= unsynced && at < to {
            file.sync_data()?;
            unsynced = 0;
        }
    }
    Ok(())
}

/// The spare segments, and the obsolete segments that await recycling or removal.
///
/// Normally a [background thread](Self::run) does the work. If the writer finds no spare, it locks
/// `allocator` and allocates one itself. So the writer may wait for an allocation in progress, but never for
/// a thread that has not started.
pub(crate) struct SegmentPool {
    /// Lock order: `allocator`, then `state`.
    allocator: Mutex<SegmentAllocator>,
    state: Mutex<State>,
    changed: Condvar,
    spares_min: usize,
    spares_max: usize,
    /// Measured after each step.
    pub(crate) free_space: Option<FreeSpace>,
    /// The free space plus the size of all segments, as of the same time.
    available_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    /// Sorted by segment number.
    spares: VecDeque<OpenSegment>,
    /// Oldest first. Each is durably removed before the next, so that a crash leaves no gap in the segment
    /// numbers.
    obsolete: VecDeque<Arc<Segment>>,
    /// What suits the writes of the last full segment.
    fill: Fill,
    /// Preallocation failed. It is retried when a spare is taken.
    allocation_failed: bool,
    /// Removing the oldest segment failed. It is retried when a spare is taken or more segments are released.
    removal_failed: bool,
    is_stopped: bool,
}

impl State {
    fn has_work(&self, spares_min: usize) -> bool {
        let can_remove = !self.removal_failed && !self.obsolete.is_empty();
        can_remove || !self.allocation_failed && self.spares.len() < spares_min
    }
}

impl SegmentPool {
    pub(crate) fn new(allocator: SegmentAllocator, spares: Vec<OpenSegment>, options: &WalOptions) -> Self {
        Self {
            free_space: allocator.free_bytes.map(FreeSpace::new),
            available_bytes: allocator.available_bytes().into(),
            allocator: Mutex::new(allocator),
            state: Mutex::new(State { spares: spares.into(), ..State::default() }),
            changed: Condvar::new(),
            spares_min: options.segments_ready_min,
            spares_max: options.segments_ready_max,
        }
    }

    /// The loop of the background thread. Runs until [`stop`](Self::stop).
    pub(crate) fn run(&self) {
        loop {
            let is_idle = |state: &mut State| !state.is_stopped && !state.has_work(self.spares_min);
            let state = self.changed.wait_while(lock(&self.state), is_idle);
            if state.unwrap_or_else(PoisonError::into_inner).is_stopped {
                return;
            }
            self.run_once();
        }
    }

    /// Performs one pending allocation or removal. Returns `false` if there was none.
    pub(crate) fn run_once(&self) -> bool {
        let mut allocator = lock(&self.allocator);
        if !lock(&self.state).has_work(self.spares_min) {
            return false;
        }
        if let Err(error) = self.step(&mut allocator) {
            let mut state = lock(&self.state);
            state.allocation_failed = true;
            if !state.is_stopped {
                tracing::warn!(name: "wal.segment.failed", %error, "cannot preallocate a segment");
            }
        }
        true
    }

    fn step(&self, allocator: &mut SegmentAllocator) -> io::Result<()> {
        let result = self.retire_or_allocate(allocator);
        allocator.measure();
        self.available_bytes.store(allocator.available_bytes(), Ordering::Relaxed);
        if let Some((gauge, bytes)) = self.free_space.as_ref().zip(allocator.free_bytes) {
            gauge.set(bytes);
        }
        result
    }

    /// Recycles or removes the oldest obsolete segment. If there is none, allocates a new one.
    fn retire_or_allocate(&self, allocator: &mut SegmentAllocator) -> io::Result<()> {
        let mut state = lock(&self.state);
        let old = if state.removal_failed { None } else { state.obsolete.pop_front() };
        let (is_wanted, fill) = (state.spares.len() < self.spares_max, state.fill);
        drop(state);
        allocator.prepare();
        let Some(old) = old else {
            let number = allocator.next_number;
            let allocated = allocator
                .allocate(&[], fill, &|| !lock(&self.state).is_stopped)
                .map_err(|error| with_context(format_args!("cannot allocate log segment {number}"), error));
            lock(&self.state).spares.push_back(allocated?);
            allocator.prepare();
            return Ok(());
        };
        let retire = allocator.retire(&old, is_wanted);
        allocator.files.close(&old);
        let mut state = lock(&self.state);
        match retire {
            Ok(Some(recycled)) => state.spares.push_back(recycled),
            Ok(None) => allocator.stored_bytes -= old.bytes,
            Err(error) => {
                tracing::warn!(name: "wal.segment.stuck", segment = old.id.number, %error, "cannot remove an old segment; will retry");
                state.obsolete.push_front(old);
                state.removal_failed = true;
            }
        }
        Ok(())
    }

    /// Takes the next segment. If there is no spare, allocates one, and retries once on failure. `fill`
    /// applies to new segments from now on.
    pub(crate) fn take(&self, fill: Fill) -> io::Result<OpenSegment> {
        lock(&self.state).fill = fill;
        if let Some(segment) = self.take_spare() {
            return Ok(segment);
        }
        // Waits for an allocation in progress, which may yield a spare.
        let mut allocator = lock(&self.allocator);
        let mut has_failed = false;
        loop {
            if let Some(segment) = self.take_spare() {
                return Ok(segment);
            }
            match self.step(&mut allocator) {
                Err(error) if has_failed => return Err(error),
                done => has_failed |= done.is_err(),
            }
        }
    }

    pub(crate) fn available_bytes(&self) -> u64 {
        self.available_bytes.load(Ordering::Relaxed)
    }

    /// Whether [`take`](Self::take) would return without I/O.
    pub(crate) fn has_spare(&self) -> bool {
        !lock(&self.state).spares.is_empty()
    }

    pub(crate) fn spares(&self) -> Vec<OpenSegment> {
        lock(&self.state).spares.iter().cloned().collect()
    }

    fn take_spare(&self) -> Option<OpenSegment> {
        let mut state = lock(&self.state);
        let segment = state.spares.pop_front()?;
        (state.allocation_failed, state.removal_failed) = (false, false);
        self.changed.notify_all();
        Some(segment)
    }

    /// Queues segments for recycling or removal. They must be the oldest of the log, in order.
    pub(crate) fn release_segments(&self, segments: impl IntoIterator<Item = Arc<Segment>>) {
        let mut state = lock(&self.state);
        state.obsolete.extend(segments);
        state.removal_failed = false;
        self.changed.notify_all();
    }

    /// Makes [`run`](Self::run) return, aborting any zero-filling.
    pub(crate) fn stop(&self) {
        lock(&self.state).is_stopped = true;
        self.changed.notify_all();
    }
}
