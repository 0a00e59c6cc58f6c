//! Read-only inspection of a log.
//!
//! [`verify`] reports what opening would find. [`walk`] visits every readable frame, even in a corrupt log.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use openconsensus::{EntryCodec, Index, LogId, StoreId, Term, TypeConfig};
use openconsensus_store_common::{About, Identity, LockGuard, OpenError};

use crate::decodable;
use crate::disk::{Disk, LOCK};
use crate::format::{SEGMENT_HEADER_BYTES, SegmentHeader, is_temporary, segment_name, segment_number};
use crate::frame::{ALIGN, FrameBody, FrameHeader, GroupMeta, PAGE_BYTES, RawHardState, SegmentId};
use crate::records::summarize;
use crate::scan::{Owner, Scan, check_codec, read_header, scan};
use crate::segment::{BlockReader, is_zero};

/// The read size.
const BLOCK_BYTES: usize = 1 << 20;

/// The summary of an intact log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// The header of the last segment in use.
    pub header: SegmentHeader,
    /// The state of each group, sorted by group id.
    pub groups: Vec<GroupContent>,
    /// The number of segments in use.
    pub segments: u64,
    /// The number of spare segments.
    pub segments_ready: u64,
    /// The number of frames read.
    pub frames: u64,
    /// The number of bytes read.
    pub read_bytes: u64,
    /// The path of the last segment in use.
    pub file: PathBuf,
    /// The offset in that file at which the frames end.
    pub end: u64,
    /// Whether the log was closed cleanly and not written since.
    pub is_closed: bool,
    /// Whether a torn write follows the end. Opening the log drops it.
    pub is_torn: bool,
}

/// The stored state of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupContent {
    /// The group id, which is 0 in a single-group log.
    pub group: u64,
    /// The last purged entry.
    pub purged: LogId,
    /// The last entry, or `purged` if the log is empty.
    pub last: LogId,
    /// The current term.
    pub term: Term,
    /// The vote in that term, as an encoded node id.
    pub vote: Option<Vec<u8>>,
    /// The commit index of the hard state, or the highest one passed to an append if that is greater.
    pub commit: Index,
    /// The store id.
    pub store: StoreId,
    /// As in the [`HardState`](openconsensus::HardState).
    pub diverged_at: Option<Index>,
    /// As in the [`HardState`](openconsensus::HardState).
    pub disputed_at: Option<Index>,
}

impl GroupContent {
    fn new(group: u64, meta: GroupMeta) -> Self {
        let GroupMeta {
            purged,
            last,
            commit_hint,
            hard_state: RawHardState { term, commit, vote, store, later },
        } = meta;
        let (commit, store) = (commit.max(commit_hint), StoreId::new(store));
        let (diverged_at, disputed_at) = later.map_or((None, None), |it| (it.diverged_at, it.disputed_at));
        Self { group, purged, last, term, vote, commit, store, diverged_at, disputed_at }
    }
}

/// Whether `dir` contains a segment. A lock file alone does not count.
///
/// # Errors
///
/// The directory exists but cannot be read.
pub fn exists(dir: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    for entry in entries {
        if entry?.file_name().to_str().and_then(segment_number).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a log gives this name to a file in its directory.
pub fn is_log_file(name: &str) -> bool {
    name == LOCK || segment_number(name).is_some() || is_temporary(name)
}

/// Runs the checks of recovery without changing any file. Returns `None` if there is no log. The log must not
/// be open.
///
/// # Errors
///
/// Those of opening the log. Corruption is reported with file and offset.
pub fn verify<D: Disk>(disk: &D) -> Result<Option<Verified>, OpenError> {
    verify_with(disk, None, |_| Ok(()))
}

/// Like [`verify`], and also rejects a log that belongs to another node or whose [`EntryCodec`] is not named
/// `codec`.
///
/// # Errors
///
/// As [`verify`].
pub fn verify_owned<D: Disk>(
    disk: &D,
    identity: &Identity,
    codec: &str,
) -> Result<Option<Verified>, OpenError> {
    verify_with(disk, Some(&Owner { identity, codec }), |_| Ok(()))
}

/// Like [`verify`], and also decodes every vote and every live entry with `K`.
///
/// # Errors
///
/// Those of [`verify`], and [`OpenError::UnsupportedFormat`] for an intact log that `K` cannot decode.
pub fn verify_decodable<C: TypeConfig, K: EntryCodec<C>>(
    disk: &impl Disk,
) -> Result<Option<Verified>, OpenError> {
    let dir = disk.path("");
    verify_with(disk, None, |scan| {
        check_codec(&dir, &scan.header, K::NAME)?;
        decodable::check::<C, K>(disk, scan)
    })
}

fn verify_with<D: Disk>(
    disk: &D,
    owner: Option<&Owner<'_>>,
    check: impl FnOnce(&Scan) -> Result<(), OpenError>,
) -> Result<Option<Verified>, OpenError> {
    let dir = disk.path("");
    let _lock = disk.lock().map(LockGuard).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => OpenError::Locked { file: dir.clone() },
        _ => About(&dir).io(error),
    })?;
    let Some(scan) = scan(disk, owner)? else { return Ok(None) };
    check(&scan)?;
    let last = scan.segments.last().expect("a log has a segment");
    let groups = scan.groups.iter().map(|(id, group)| GroupContent::new(*id, group.meta().clone()));
    Ok(Some(Verified {
        groups: groups.collect(),
        segments: scan.segments.len() as u64,
        segments_ready: scan.spares.len() as u64,
        frames: scan.stats.frames,
        read_bytes: scan.stats.read_bytes,
        file: disk.path(&last.name()),
        end: scan.end.offset,
        is_closed: scan.end.is_closed(),
        is_torn: scan.end.is_torn,
        header: scan.header,
    }))
}

/// An item that [`walk`] visits.
#[derive(Debug)]
#[non_exhaustive]
pub enum Item<'a> {
    /// The start of a segment.
    Segment {
        /// The path of the segment.
        file: PathBuf,
        /// The decoded header.
        header: SegmentHeader,
    },
    /// A segment whose header is corrupt or unsupported. Its frames are skipped, because their checksums
    /// depend on the header.
    Unreadable {
        /// The path of the segment.
        file: PathBuf,
        /// Why the header cannot be decoded.
        error: OpenError,
    },
    /// A frame with valid checksums.
    Frame(Frame<'a>),
    /// Bytes without a frame: unused space, a seal, stale content of a recycled segment, or corruption.
    Gap {
        /// The start offset.
        offset: u64,
        /// The length.
        bytes: u64,
        /// Whether all bytes are zero.
        is_zero: bool,
    },
}

/// An intact frame.
#[derive(Debug)]
#[non_exhaustive]
pub struct Frame<'a> {
    /// The offset in the segment.
    pub offset: u64,
    /// The size, including header and padding.
    pub bytes: u64,
    /// The sequence number, which increases across the whole log.
    pub sequence: u64,
    /// All frames up to this sequence number were fsynced before this frame was written.
    pub synced: u64,
    /// The group id, which is 0 in a single-group log.
    pub group: u64,
    /// The decoded body, or `None` if this version cannot decode it.
    pub content: Option<Content<'a>>,
}

/// The decoded body of a frame.
#[derive(Debug)]
#[non_exhaustive]
pub enum Content<'a> {
    /// The first frame of a segment. Repeats the state of every group, so that older segments can be removed.
    Begin {
        /// The end offset of the frames in the previous segment, or 0 in segment 1.
        previous_end: u64,
        /// The state of each group when the segment was started.
        groups: Vec<GroupContent>,
    },
    /// A hard state was saved.
    HardState {
        /// The term.
        term: Term,
        /// The vote in that term, as an encoded node id.
        vote: Option<Vec<u8>>,
        /// The commit index.
        commit: Index,
        /// The store id.
        store: StoreId,
    },
    /// Entries were appended or relocated.
    Entries {
        /// The first entry.
        first: LogId,
        /// The last entry.
        last: LogId,
        /// The commit index passed to the append.
        commit: Index,
        /// Whether these are copies of live entries, written so that an old segment can be removed.
        #[doc(alias = "is_relocated")]
        is_moved: bool,
        /// The indexes of the membership entries.
        memberships: Vec<Index>,
        /// The entries, in the form of [`EncodedEntries`](openconsensus::wire::EncodedEntries).
        records: &'a [u8],
    },
    /// A suffix of the log was removed.
    Truncate {
        /// The first removed index.
        from: Index,
    },
    /// A prefix of the log was removed.
    Purge {
        /// The last removed entry.
        upto: LogId,
    },
    /// Padding to a page boundary.
    Fill,
    /// A mark written by an idle log. It proves that all earlier writes were fsynced.
    Idle,
    /// A mark written when the log was closed. It proves that all earlier writes were fsynced.
    Closed,
    /// The group and all its data were deleted.
    Removed,
}

impl<'a> Content<'a> {
    fn new(decoded: FrameBody<'a>) -> Option<Self> {
        Some(match decoded {
            FrameBody::Begin { previous_end, groups } => {
                let groups = groups.into_iter().map(|(id, meta)| GroupContent::new(id, meta));
                Self::Begin { previous_end, groups: groups.collect() }
            }
            FrameBody::HardState(RawHardState { term, commit, vote, store, .. }) => {
                Self::HardState { term, vote, commit, store: StoreId::new(store) }
            }
            FrameBody::Entries { first, commit, count, records, is_moved } => {
                let summary = summarize(records, first, count)?;
                Self::Entries {
                    first: summary.first,
                    last: summary.last(),
                    commit,
                    is_moved,
                    memberships: summary.memberships,
                    records,
                }
            }
            FrameBody::Truncate { from } => Self::Truncate { from },
            FrameBody::Purge { upto } => Self::Purge { upto },
            FrameBody::Fill => Self::Fill,
            FrameBody::Idle => Self::Idle,
            FrameBody::Closed => Self::Closed,
            FrameBody::Removed => Self::Removed,
        })
    }
}

/// Visits the log from the oldest segment to the newest, until `visit` breaks. Also works on a corrupt log,
/// and on an open one, where a write in flight may appear torn.
///
/// # Errors
///
/// A file cannot be opened or read.
pub fn walk<D: Disk>(disk: &D, mut visit: impl FnMut(Item<'_>) -> ControlFlow<()>) -> io::Result<()> {
    let mut numbers: Vec<u64> = disk.list()?.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    for number in numbers {
        let name = segment_name(number);
        let path = disk.path(&name);
        let file = disk.open(&name)?;
        let flow = match read_header(&file, About(&path)) {
            Ok(header) => {
                let id = header.id();
                if visit(Item::Segment { file: path, header }).is_break() {
                    return Ok(());
                }
                walk_frames(&mut BlockReader::new(&file, BLOCK_BYTES)?, id, &mut visit)?
            }
            Err(OpenError::Io { error, .. }) => return Err(error),
            Err(error) => visit(Item::Unreadable { file: path, error }),
        };
        if flow.is_break() {
            return Ok(());
        }
    }
    Ok(())
}

fn walk_frames(
    reader: &mut BlockReader<'_>,
    id: SegmentId,
    visit: &mut dyn FnMut(Item<'_>) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let end = reader.len_bytes();
    let mut at = SEGMENT_HEADER_BYTES as u64;
    while at < end {
        if let Some((header, body)) = reader.frame(at, id)? {
            let FrameHeader { sequence, synced, group, kind, .. } = header;
            let content = FrameBody::decode(kind, body).and_then(Content::new);
            let frame = Frame { offset: at, bytes: header.padded(), sequence, synced, group, content };
            if visit(Item::Frame(frame)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            at += header.padded();
            continue;
        }
        let (next, is_zero) = next_frame(reader, at, id)?;
        if visit(Item::Gap { offset: at, bytes: next - at, is_zero }).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at = next;
    }
    Ok(ControlFlow::Continue(()))
}

/// Returns the offset of the next intact frame after `from`, or else the file length, and whether the gap is
/// all zeros.
fn next_frame(reader: &mut BlockReader<'_>, from: u64, id: SegmentId) -> io::Result<(u64, bool)> {
    let mut next = from + ALIGN;
    let end = loop {
        let Some((offset, _)) = reader.find_header(next, id)? else { break reader.len_bytes() };
        if reader.frame(offset, id)?.is_some() {
            break offset;
        }
        next = offset + ALIGN;
    };
    for at in (from..end).step_by(PAGE_BYTES as usize) {
        let page = reader.at(at, PAGE_BYTES.min(end - at) as usize)?;
        if !is_zero(page) {
            return Ok((end, false));
        }
    }
    Ok((end, true))
}
