//! Opens a log: recovers what is there, or makes a new one.

use std::io;
use std::io::IoSlice;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use openconsensus_store_common::{About, OpenError};

use crate::disk::{Disk, DiskFile};
use crate::format::{SegmentHeader, TEXTS_BYTES_MAX, is_unfinished, segment_name};
use crate::frame::{Head, Kind, begin_body, frame};
use crate::options::WalOptions;
use crate::scan::{End, Owner, Scan, scan};
use crate::segment::{AnyDisk, Blocks};
use crate::shared::{Group, Shared};
use crate::segment_pool::{Maker, Stock, write_zeros};
use crate::writer::Writer;

/// What was found when a log was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// There was no log: a new one was made.
    pub is_new: bool,
    /// The log was closed cleanly.
    pub was_closed: bool,
    /// The unacknowledged, torn write that was dropped, if any.
    pub torn: Option<TornTail>,
    /// Remains of a torn write were overwritten with zeros.
    pub was_erased: bool,
    /// How many segments hold the log.
    pub segments: u64,
    /// How many frames were read.
    pub frames: u64,
    /// How many bytes were read.
    pub read_bytes: u64,
    /// How many bytes went through a checksum.
    pub summed_bytes: u64,
    /// How long it took, until the log could be written.
    pub time: Duration,
}

/// Where a crash tore the last write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TornTail {
    /// The file.
    pub file: std::path::PathBuf,
    /// Frames before this offset are intact; the rest was dropped.
    pub offset: u64,
}

/// A log that is open.
pub(crate) struct Opened {
    pub(crate) writer: Writer,
    pub(crate) stock: Arc<Stock>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) report: OpenReport,
}

/// Opens the log on `disk`, which is locked, or makes a new one.
///
/// A log that is there needs no more room on the disk than it has.
pub(crate) fn open<D: Disk>(
    disk: Arc<D>,
    owner: &Owner<'_>,
    options: &WalOptions,
    accept: impl FnOnce(Option<&Scan>) -> Result<(), OpenError>,
) -> Result<Opened, OpenError> {
    let begun = Instant::now();
    let folder = disk.path("");
    check(owner, options).map_err(|error| About(&folder).io(error))?;
    let found = scan(&*disk, Some(owner))?;
    accept(found.as_ref())?;
    found.as_ref().map_or(Ok(()), |scan| sync_found(&*disk, scan))?;
    remove_leftovers(&*disk)?;
    let is_new = found.is_none();
    let scan = match found {
        Some(scan) => scan,
        None => create(&disk, owner, options)?,
    };
    let last = scan.segments.last().expect("a log has a segment");
    let file = disk.path(&last.name());
    rewrite_end(&scan.end, &*last.file).map_err(|error| About(&file).io(error))?;
    for (segment, remains) in &scan.remains {
        let path = disk.path(&segment.name());
        let erased = write_zeros(&*segment.file, remains.start, remains.end, &|| true);
        erased.and_then(|()| segment.file.sync_data()).map_err(|error| About(&path).io(error))?;
    }
    let report = OpenReport {
        is_new,
        was_closed: scan.end.is_closed(),
        torn: scan.end.is_torn.then_some(TornTail { file, offset: scan.end.offset }),
        was_erased: !scan.remains.is_empty(),
        segments: scan.segments.len() as u64,
        frames: scan.work.frames,
        read_bytes: scan.work.read_bytes,
        summed_bytes: scan.work.summed_bytes,
        time: begun.elapsed(),
    };
    tell(&folder, &report);
    Ok(go_on(disk, folder.display().to_string(), scan, report, options))
}

fn check(owner: &Owner<'_>, options: &WalOptions) -> io::Result<()> {
    options.check()?;
    let texts = owner.identity.cluster.len() + owner.identity.node.len() + owner.codec.len();
    if TEXTS_BYTES_MAX < texts {
        let what =
            format!("the names of cluster, node and codec have {texts} bytes, at most {TEXTS_BYTES_MAX}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    }
    Ok(())
}

/// Makes a log of one segment that holds nothing.
fn create<D: Disk>(disk: &Arc<D>, owner: &Owner<'_>, options: &WalOptions) -> Result<Scan, OpenError> {
    let header = SegmentHeader {
        log: disk.unique_number(),
        number: 1,
        segment_bytes: options.segment_bytes,
        is_blank: true,
        identity: owner.identity.clone(),
        codec: owner.codec.into(),
    };
    let head = Head { body_sum: 0, body_bytes: 0, sequence: 1, synced: 0, group: 0, kind: Kind::Begin };
    let begin = frame(header.id(), head, &begin_body(0, &[]));
    let path = disk.path(&segment_name(1));
    let made = Maker::new(disk.clone(), header, 1).fresh(&begin, &|| true);
    made.map_err(|error| About(&path).io(error))?;
    scan(&**disk, Some(owner))?.ok_or_else(|| About(&path).damaged("it was made just now, and is gone"))
}

/// Fsyncs the directory, and all segments but the last, which [`rewrite_end`] covers. A killed process may have left a rename or a
/// removal unsynced, and a copy of the log may be unsynced altogether.
fn sync_found<D: Disk>(disk: &D, scan: &Scan) -> Result<(), OpenError> {
    for segment in scan.segments.iter().rev().skip(1).chain(&scan.spares) {
        segment.file.sync_data().map_err(|error| About(&disk.path(&segment.name())).io(error))?;
    }
    Disk::sync_folder(disk).map_err(|error| About(&disk.path("")).io(error))
}

/// Removes segments that were being made when the log was left.
fn remove_leftovers<D: Disk>(disk: &D) -> Result<(), OpenError> {
    let folder = disk.path("");
    let names = disk.list().map_err(|error| About(&folder).io(error))?;
    for name in names.iter().filter(|name| is_unfinished(name)) {
        Disk::remove(disk, name).map_err(|error| About(&disk.path(name)).io(error))?;
    }
    Ok(())
}

/// Writes once more what nobody has seen synced, the same bytes in the same place, and syncs it: a sync of it may have
/// failed, and then the operating system may show what the disk does not have.
fn rewrite_end(end: &End, file: &dyn DiskFile) -> io::Result<()> {
    const PIECE_BYTES: u64 = 1 << 20;
    let mut blocks = Blocks::new(file, PIECE_BYTES as usize)?;
    let mut at = end.unsynced_from;
    while at < end.offset {
        let count = (end.offset - at).min(PIECE_BYTES);
        let bytes = blocks.at(at, count as usize)?;
        file.write_at(at, &[IoSlice::new(bytes)])?;
        at += count;
    }
    file.sync_data()
}

/// A log that goes on where `scan` ends.
fn go_on(
    disk: Arc<dyn AnyDisk>,
    name: String,
    scan: Scan,
    report: OpenReport,
    options: &WalOptions,
) -> Opened {
    let Scan { header, segments, spares, groups, needed, end, .. } = scan;
    let next_number = spares.last().or(segments.last()).map_or(1, |segment| segment.id.number + 1);
    // Segments that are made from now on are as long as this opening wants them.
    let header = SegmentHeader { segment_bytes: options.segment_bytes, ..header };
    let mut maker = Maker::new(disk, header, next_number);
    maker.prepare();
    let stock = Arc::new(Stock::new(maker, spares, options));
    let group = |(id, state)| (id, Arc::new(Group { id, state: Mutex::new(state), ..Group::default() }));
    let groups = Mutex::new(groups.into_iter().map(group).collect());
    let shared = Shared { name, segments: Mutex::new(segments.into()), groups, ..Shared::default() };
    let shared = Arc::new(shared);
    let writer = Writer::new(shared.clone(), stock.clone(), needed, &end, options);
    Opened { writer, stock, shared, report }
}

fn tell(folder: &Path, report: &OpenReport) {
    let folder = folder.display();
    if let Some(TornTail { file, offset }) = &report.torn {
        tracing::warn!(
            name: "wal.torn", file = %file.display(), offset,
            "a torn, unacknowledged write was dropped from the offset on"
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
        name: "wal.open", %folder, is_new, was_closed, was_erased, segments, frames, read_bytes, summed_bytes, time_ms,
        "opened the log"
    );
}
