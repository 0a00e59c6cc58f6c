//! Opens a log: creates a new one, or recovers an existing one and makes it durable.

use std::io;
use std::io::IoSlice;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use openconsensus_store_common::{About, OpenError};

use crate::disk::{Disk, DiskFile};
use crate::file_cache::FileCache;
use crate::format::{NAMES_BYTES_MAX, SegmentHeader, is_temporary, segment_name};
use crate::frame::{FrameHeader, Kind, begin_body, frame};
use crate::options::WalOptions;
use crate::scan::{End, Owner, Scan, open_file, scan};
use crate::seal;
use crate::segment::{BlockReader, OpenSegment, Segment};
use crate::segment_pool::{Fill, SegmentAllocator, SegmentPool, write_zeros};
use crate::shared::{Group, Shared};
use crate::space;
use crate::writer::Writer;

/// What recovery found when a log was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// The log did not exist and was created.
    pub is_new: bool,
    /// The log was closed cleanly.
    pub was_closed: bool,
    /// The unacknowledged, torn write that was dropped, if any.
    pub torn: Option<TornTail>,
    /// Remains of a torn write were overwritten with zeros.
    pub was_erased: bool,
    /// The number of segments in use.
    pub segments: u64,
    /// The number of frames read.
    pub frames: u64,
    /// The number of bytes read.
    pub read_bytes: u64,
    /// The number of bytes checksummed.
    pub summed_bytes: u64,
    /// The duration of recovery.
    pub time: Duration,
}

/// Where a crash tore the last write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TornTail {
    /// The path of the segment.
    pub file: std::path::PathBuf,
    /// Frames before this offset are intact; the rest was dropped.
    pub offset: u64,
}

/// The parts of a recovered log.
pub(crate) struct Opened {
    pub(crate) writer: Writer,
    pub(crate) pool: Arc<SegmentPool>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) report: OpenReport,
}

/// Opens or creates the log on `disk`, whose lock the caller holds.
///
/// An existing log opens on a full disk, because recovery only overwrites allocated bytes. The order of the
/// steps matters:
///
/// 1. Scan the log and call `accept`. Both only read, so a rejected log stays unchanged.
/// 2. Fsync the older segments, the spares and the directory, before any file is removed.
/// 3. Rewrite and fsync the last write, so that all that the scan found is durable before it is reported.
/// 4. Zero and fsync the remains of a torn write in zero-filled segments, which the next torn-tail check
///    relies on.
/// 5. Seal the older segments, now that the first frame of the last one is durable.
pub(crate) fn open<D: Disk>(
    disk: Arc<D>,
    owner: &Owner<'_>,
    options: &WalOptions,
    accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
) -> Result<Opened, OpenError> {
    let started = Instant::now();
    let dir = disk.path("");
    check_options(owner, options).map_err(|error| About(&dir).io(error))?;
    let found = scan(&*disk, Some(owner))?;
    accept(found.as_ref())?;
    found.as_ref().map_or(Ok(()), |scan| sync_existing(&*disk, scan))?;
    remove_leftovers(&*disk)?;
    let is_new = found.is_none();
    let scan = match found {
        Some(scan) => scan,
        None => create(&disk, owner, options)?,
    };
    let last = scan.segments.last().expect("a log has a segment");
    let file = disk.path(&last.name());
    rewrite_end(&scan.end, &open_file(&*disk, last)?).map_err(|error| About(&file).io(error))?;
    for (segment, remains) in &scan.remains {
        let path = disk.path(&segment.name());
        let file = open_file(&*disk, segment)?;
        let erased = write_zeros(&file, remains.start, remains.end, &|| true);
        erased.and_then(|()| file.sync_data()).map_err(|error| About(&path).io(error))?;
    }
    seal_older(&*disk, &scan)?;
    let report = OpenReport {
        is_new,
        was_closed: scan.end.is_closed(),
        torn: scan.end.is_torn.then_some(TornTail { file, offset: scan.end.offset }),
        was_erased: !scan.remains.is_empty(),
        segments: scan.segments.len() as u64,
        frames: scan.stats.frames,
        read_bytes: scan.stats.read_bytes,
        summed_bytes: scan.stats.summed_bytes,
        time: started.elapsed(),
    };
    log_report(&dir, &report);
    resume(disk, scan, report, options)
}

fn check_options(owner: &Owner<'_>, options: &WalOptions) -> io::Result<()> {
    options.check()?;
    let names_bytes = owner.identity.cluster.len() + owner.identity.node.len() + owner.codec.len();
    if NAMES_BYTES_MAX < names_bytes {
        let what = format!(
            "cluster, node and codec names total {names_bytes} bytes; the limit is {NAMES_BYTES_MAX}"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    }
    Ok(())
}

/// Creates an empty log of one segment.
fn create<D: Disk>(disk: &Arc<D>, owner: &Owner<'_>, options: &WalOptions) -> Result<Scan, OpenError> {
    let checked = disk.size_bytes().map_or(Ok(()), |bytes| space::check_disk(bytes, options.segment_bytes));
    checked.map_err(|error| About(&disk.path("")).io(error))?;
    let header = SegmentHeader {
        log: disk.unique_number(),
        number: 1,
        segment_bytes: options.segment_bytes,
        is_blank: true,
        identity: owner.identity.clone(),
        codec: owner.codec.into(),
    };
    let frame_header =
        FrameHeader { body_crc: 0, body_bytes: 0, sequence: 1, synced: 0, group: 0, kind: Kind::Begin };
    let begin = frame(header.id(), frame_header, &begin_body(0, &[]));
    let path = disk.path(&segment_name(1));
    let files = Arc::new(FileCache::new(disk.clone()));
    let created = SegmentAllocator::new(files, header, 1, 0).allocate(&begin, Fill::Write, &|| true);
    created.map_err(|error| About(&path).io(error))?;
    scan(&**disk, Some(owner))?.ok_or_else(|| About(&path).damaged("it disappeared after its creation"))
}

/// Fsyncs the directory, and all segments but the last, which [`rewrite_end`] covers. A killed process may
/// have left a rename or a removal unsynced, and a copy of the log may be unsynced altogether.
fn sync_existing<D: Disk>(disk: &D, scan: &Scan) -> Result<(), OpenError> {
    for segment in scan.segments.iter().rev().skip(1).chain(&scan.spares) {
        open_file(disk, segment)?
            .sync_data()
            .map_err(|error| About(&disk.path(&segment.name())).io(error))?;
    }
    Disk::sync_folder(disk).map_err(|error| About(&disk.path("")).io(error))
}

/// Writes the seals that are missing, as after a crash. Also rewrites the latest, whose fsync may have
/// failed.
fn seal_older<D: Disk>(disk: &D, scan: &Scan) -> Result<(), OpenError> {
    let older = scan.segments.iter().zip(&scan.segment_ends).rev().skip(1);
    for (age, (segment, end)) in older.enumerate() {
        if age == 0 || !end.is_sealed {
            match seal::write(&open_file(disk, segment)?, segment.id, end.offset) {
                // Marks have used up the end of the file. The log must open on a full disk, and the next
                // start tries again.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    tracing::warn!(segment = segment.id.number, %error, "cannot seal a segment");
                }
                sealed => sealed.map_err(|error| About(&disk.path(&segment.name())).io(error))?,
            }
        }
    }
    Ok(())
}

/// Removes the temporary files of interrupted segment allocations.
fn remove_leftovers<D: Disk>(disk: &D) -> Result<(), OpenError> {
    let dir = disk.path("");
    let names = disk.list().map_err(|error| About(&dir).io(error))?;
    for name in names.iter().filter(|name| is_temporary(name)) {
        Disk::remove(disk, name).map_err(|error| About(&disk.path(name)).io(error))?;
    }
    Ok(())
}

/// Rewrites the last write in place and fsyncs it, since no later frame proves that it is durable.
///
/// An fsync alone is not enough. After a failed fsync the kernel may mark the pages clean, and keep serving
/// data that never reached the disk. Writing the same bytes dirties them again, and is harmless if a crash
/// tears it.
fn rewrite_end(end: &End, file: &dyn DiskFile) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let mut reader = BlockReader::new(file, CHUNK_BYTES as usize)?;
    let mut at = end.unsynced_from;
    while at < end.offset {
        let count = (end.offset - at).min(CHUNK_BYTES);
        let bytes = reader.at(at, count as usize)?;
        file.write_at(at, &[IoSlice::new(bytes)])?;
        at += count;
    }
    file.sync_data()
}

/// Builds the writer and the segment pool, which continue where `scan` ends.
fn resume<D: Disk>(
    disk: Arc<D>,
    scan: Scan,
    report: OpenReport,
    options: &WalOptions,
) -> Result<Opened, OpenError> {
    let Scan { header, segments, spares, groups, live_bytes, end, .. } = scan;
    let next_number = spares.last().or(segments.last()).map_or(1, |segment| segment.id.number + 1);
    let stored_bytes = segments.iter().chain(&spares).map(|segment| segment.bytes).sum();
    // New segments use the current `segment_bytes`, which may differ from that of existing ones.
    let header = SegmentHeader { segment_bytes: options.segment_bytes, ..header };
    let open =
        |segment: Arc<Segment>| Ok(OpenSegment { file: Arc::new(open_file(&*disk, &segment)?), segment });
    let spares = spares.into_iter().map(open).collect::<Result<_, OpenError>>()?;
    let files = Arc::new(FileCache::new(disk.clone()));
    let (last, older) = segments.split_last().expect("a log has a segment");
    let active: Arc<dyn DiskFile> = Arc::new(open_file(&*disk, last)?);
    files.preload(older);
    files.insert(last, active.clone());
    let mut allocator = SegmentAllocator::new(files.clone(), header, next_number, stored_bytes);
    allocator.prepare();
    let pool = Arc::new(SegmentPool::new(allocator, spares, options));
    let group = |(id, state)| (id, Arc::new(Group { id, state: Mutex::new(state), ..Group::default() }));
    let groups = Mutex::new(groups.into_iter().map(group).collect());
    let (name, segments) = (disk.path("").display().to_string(), Mutex::new(segments.into()));
    let shared =
        Arc::new(Shared { name, segments, files, groups, failure: OnceLock::new(), loss: Mutex::default() });
    let writer = Writer::new(shared.clone(), pool.clone(), active, live_bytes, &end, options);
    Ok(Opened { writer, pool, shared, report })
}

fn log_report(dir: &Path, report: &OpenReport) {
    let dir = dir.display();
    if let Some(TornTail { file, offset }) = &report.torn {
        tracing::warn!(
            name: "wal.torn", file = %file.display(), offset,
            "a torn write was dropped from the end of the log"
        );
    }
    let OpenReport {
        is_new,
        was_closed,
        was_erased,
        segments,
        frames,
        read_bytes,
        summed_bytes,
        time,
        torn: _,
    } = report;
    let time_ms = time.as_millis() as u64;
    tracing::info!(
        name: "wal.open", folder = %dir, is_new, was_closed, was_erased, segments, frames, read_bytes, summed_bytes, time_ms,
        "opened the log"
    );
}
