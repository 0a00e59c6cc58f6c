//! Segments that stand ready, and those that are not needed any more: housekeeping beside the writes.

use std::collections::VecDeque;
use std::io;
use std::io::IoSlice;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::disk::DiskFile;
use crate::format::{SegmentHeader, segment_name, unfinished_name};
use crate::options::WalOptions;
use crate::queue::lock;
use crate::segment::{AnyDisk, Segment};

/// How many zeros are written at once.
const ZEROS_BYTES: usize = 256 << 10;
/// Zeros are synced when there are so many: a sync of the log must not have to wait for all of them.
const ZEROS_SYNC_BYTES: u64 = 512 << 10;

/// Makes segments, and removes them. A file gets the name of a segment when it is complete and synced, never before.
pub(crate) struct Maker {
    disk: Arc<dyn AnyDisk>,
    /// What every segment of the log says, but for its number.
    header: SegmentHeader,
    /// The number of the next segment.
    next_number: u64,
    /// A file for a new segment, open and empty: one can still be made when the process has no file descriptor left.
    prepared: Option<Arc<dyn DiskFile>>,
}

/// The number in the name of a new segment that is being made: none has it in the end.
const NEW: u64 = 0;

impl Maker {
    pub(crate) fn new(disk: Arc<dyn AnyDisk>, header: SegmentHeader, next_number: u64) -> Self {
        Self { disk, header, next_number, prepared: None }
    }

    /// Opens a file for the segment that is made next, if that can be done. Not having one is no error before it is needed.
    pub(crate) fn prepare(&mut self) {
        if self.prepared.is_none() {
            self.prepared = self.create().ok();
        }
    }

    fn create(&self) -> io::Result<Arc<dyn DiskFile>> {
        let name = unfinished_name(NEW);
        match self.disk.create(&name) {
            // Left by an attempt that failed.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.disk.remove(&name)?;
                self.disk.create(&name)
            }
            created => created,
        }
    }

    /// A new segment that holds `front` behind its header, and zeros. An error when it is not wanted any more.
    pub(crate) fn fresh(&mut self, front: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<Segment> {
        let made = self.fill(front, is_wanted);
        if made.is_err() {
            // What is left of it counts for nothing, and takes space where there may be none.
            let _ = self.disk.remove(&unfinished_name(NEW));
        }
        made
    }

    fn fill(&mut self, front: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<Segment> {
        let file = match self.prepared.take() {
            Some(file) => file,
            None => self.create()?,
        };
        let header = SegmentHeader { number: self.next_number, is_blank: true, ..self.header.clone() };
        let bytes = [&header.encode(), front].concat();
        file.write_at(0, &[IoSlice::new(&bytes)])?;
        write_zeros(&*file, bytes.len() as u64, header.segment_bytes, is_wanted)?;
        self.name(&unfinished_name(NEW), file, &header)
    }

    /// An old segment goes for good, or becomes the next one if that `is_wanted` and it is as long as others are.
    fn put_away(&mut self, old: &Arc<Segment>, is_wanted: bool) -> io::Result<Option<Segment>> {
        // A reader may hold it, too, and must not find the file changed.
        let is_free = Arc::strong_count(old) == 1;
        let is_regular = old.bytes == self.header.segment_bytes
            && old.file.len_bytes().is_ok_and(|bytes| bytes == old.bytes);
        if is_wanted && is_free && is_regular {
            match self.recycled(old) {
                Ok(segment) => return Ok(Some(segment)),
                // It is removed then, whichever of its names it has.
                Err(error) => {
                    tracing::warn!(
                        name: "wal.segment.recycle.failed", segment = old.id.number, %error,
                        "an old segment cannot be used again"
                    );
                    let _ = self.disk.remove(&unfinished_name(self.next_number));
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

    /// An old segment under a new number. What it holds does not fit the checksums of its new number.
    fn recycled(&mut self, old: &Segment) -> io::Result<Segment> {
        let unfinished = unfinished_name(self.next_number);
        self.disk.rename(&old.name(), &unfinished)?;
        // Its name must be gone for good before the next older one can go.
        self.disk.sync_folder()?;
        let header = SegmentHeader { number: self.next_number, is_blank: false, ..self.header.clone() };
        old.file.write_at(0, &[IoSlice::new(&header.encode())])?;
        self.name(&unfinished, old.file.clone(), &header)
    }

    fn name(
        &mut self,
        unfinished: &str,
        file: Arc<dyn DiskFile>,
        header: &SegmentHeader,
    ) -> io::Result<Segment> {
        file.sync_data()?;
        self.disk.rename(unfinished, &segment_name(header.number))?;
        self.disk.sync_folder()?;
        self.next_number = header.number + 1;
        let SegmentHeader { segment_bytes: bytes, is_blank, .. } = *header;
        Ok(Segment { id: header.id(), file, bytes, is_blank })
    }
}

/// Writes zeros from `from` to `to`, and syncs now and then, not at the end. An error when they are not wanted any more.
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

/// Segments that stand ready, and those that are to go.
///
/// The thread that holds the lock of `maker` makes the segments. Most often this is a thread that works [ahead of
/// need](Self::work). A writer that finds no segment ready makes one itself. So a writer may wait for a segment that is
/// being made, but never for a thread that has not begun.
pub(crate) struct Stock {
    /// Locked before `state` where both are.
    maker: Mutex<Maker>,
    state: Mutex<State>,
    changed: Condvar,
    ready_min: usize,
    ready_max: usize,
}

#[derive(Default)]
struct State {
    /// In the order of their numbers.
    ready: VecDeque<Arc<Segment>>,
    /// Not needed any more, from the oldest on. Each goes for good before the next: a log never has a gap.
    dropped: VecDeque<Arc<Segment>>,
    /// None could be made ahead of need. It is tried again when one is taken.
    cannot_make: bool,
    /// The oldest could not be removed. It is tried again when a segment is taken, or more are dropped.
    cannot_remove: bool,
    is_stopped: bool,
}

impl State {
    fn has_work(&self, ready_min: usize) -> bool {
        let can_remove = !self.cannot_remove && !self.dropped.is_empty();
        can_remove || !self.cannot_make && self.ready.len() < ready_min
    }
}

impl Stock {
    pub(crate) fn new(maker: Maker, ready: Vec<Arc<Segment>>, options: &WalOptions) -> Self {
        Self {
            maker: Mutex::new(maker),
            state: Mutex::new(State { ready: ready.into(), ..State::default() }),
            changed: Condvar::new(),
            ready_min: options.segments_ready_min,
            ready_max: options.segments_ready_max,
        }
    }

    /// Works ahead of need until it is [stopped](Self::stop).
    pub(crate) fn work(&self) {
        loop {
            let rests = |state: &mut State| !state.is_stopped && !state.has_work(self.ready_min);
            let state = self.changed.wait_while(lock(&self.state), rests);
            if state.unwrap_or_else(PoisonError::into_inner).is_stopped {
                return;
            }
            self.work_once();
        }
    }

    /// Does one piece of the work that there is ahead of need, if there is any.
    pub(crate) fn work_once(&self) -> bool {
        let mut maker = lock(&self.maker);
        if !lock(&self.state).has_work(self.ready_min) {
            return false;
        }
        if let Err(error) = self.step(&mut maker) {
            let mut state = lock(&self.state);
            state.cannot_make = true;
            if !state.is_stopped {
                tracing::warn!(name: "wal.segment.failed", %error, "no segment can be made ahead of need");
            }
        }
        true
    }

    /// An old segment goes, or becomes a new one; where there is none, a new one is made.
    fn step(&self, maker: &mut Maker) -> io::Result<()> {
        let mut state = lock(&self.state);
        let old = if state.cannot_remove { None } else { state.dropped.pop_front() };
        let is_wanted = state.ready.len() < self.ready_max;
        drop(state);
        maker.prepare();
        let Some(old) = old else {
            let number = maker.next_number;
            let made = maker.fresh(&[], &|| !lock(&self.state).is_stopped).map_err(|error| {
                let what = format!("cannot allocate log segment {number}: {error}");
                io::Error::new(error.kind(), what)
            });
            lock(&self.state).ready.push_back(Arc::new(made?));
            maker.prepare();
            return Ok(());
        };
        let put_away = maker.put_away(&old, is_wanted);
        let mut state = lock(&self.state);
        match put_away {
            Ok(recycled) => state.ready.extend(recycled.map(Arc::new)),
            Err(error) => {
                tracing::warn!(name: "wal.segment.stuck", segment = old.id.number, %error, "an old segment cannot be removed yet");
                state.dropped.push_front(old);
                state.cannot_remove = true;
            }
        }
        Ok(())
    }

    /// The next segment. It is made now if none is ready, with a second attempt if the first one fails.
    pub(crate) fn take(&self) -> io::Result<Arc<Segment>> {
        if let Some(segment) = self.take_ready() {
            return Ok(segment);
        }
        // Somebody may be at work on one.
        let mut maker = lock(&self.maker);
        let mut has_failed = false;
        loop {
            if let Some(segment) = self.take_ready() {
                return Ok(segment);
            }
            match self.step(&mut maker) {
                Err(error) if has_failed => return Err(error),
                done => has_failed |= done.is_err(),
            }
        }
    }

    /// Whether the next segment can be had at once.
    pub(crate) fn has_ready(&self) -> bool {
        !lock(&self.state).ready.is_empty()
    }

    fn take_ready(&self) -> Option<Arc<Segment>> {
        let mut state = lock(&self.state);
        let segment = state.ready.pop_front()?;
        (state.cannot_make, state.cannot_remove) = (false, false);
        self.changed.notify_all();
        Some(segment)
    }

    /// These segments are not needed any more: all older ones are not either.
    pub(crate) fn drop_segments(&self, segments: impl IntoIterator<Item = Arc<Segment>>) {
        let mut state = lock(&self.state);
        state.dropped.extend(segments);
        state.cannot_remove = false;
        self.changed.notify_all();
    }

    /// Ends [`work`](Self::work) soon.
    pub(crate) fn stop(&self) {
        lock(&self.state).is_stopped = true;
        self.changed.notify_all();
    }
}
