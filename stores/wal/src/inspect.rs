//! Read-only inspection of a log.
//!
//! [`verify`] reports what opening would find. [`walk`] visits every readable frame, even in a corrupt log.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use openconsensus::{EntryCodec, Index, LogId, StoreId, Term, TypeConfig};
use openconsensus_store_common::{About, Identity, OpenError};

use crate::decodable;
use crate::disk::Disk;
use crate::format::{HEADER_BYTES, SegmentHeader, segment_name, segment_number};
use crate::frame::{ALIGN, Cursors, Hard, Head, PAGE_BYTES, Said, SegmentId};
use crate::records::summarize;
use crate::scan::{Owner, Scan, check_codec, read_header, scan};
use crate::segment::{Blocks, is_zero};

/// How much is read at once.
const BLOCK_BYTES: usize = 1 << 20;

/// The summary of an intact log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// What its last segment says of the log.
    pub header: SegmentHeader,
    /// What is stored of each group, in the order of their numbers.
    pub groups: Vec<GroupContent>,
    /// The number of segments in use.
    pub segments: u64,
    /// The number of spare segments.
    pub segments_ready: u64,
    /// How many frames were read.
    pub frames: u64,
    /// How many bytes were read.
    pub read_bytes: u64,
    /// The last segment.
    pub file: PathBuf,
    /// Where the frames end in it.
    pub end: u64,
    /// It was closed, and not written since.
    pub is_closed: bool,
    /// A torn write follows the end. Opening the log drops it.
    pub is_torn: bool,
}

/// What is stored of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupContent {
    /// Its number. A log that belongs to one node has group 0 only.
    pub group: u64,
    /// The entry up to which it was purged.
    pub purged: LogId,
    /// The last entry, or the purged one.
    pub last: LogId,
    /// The latest term.
    pub term: Term,
    /// The vote in it, as the codec writes node ids.
    pub vote: Option<Vec<u8>>,
    /// The commit index of the hard state, raised to the latest hint.
    pub commit: Index,
    /// The id of the store.
    pub store: StoreId,
}

impl GroupContent {
    fn new(group: u64, cursors: Cursors) -> Self {
        let Cursors { purged, last, hint, hard: Hard { term, commit, vote, store } } = cursors;
        let (commit, store) = (commit.max(hint), StoreId::new(store));
        Self { group, purged, last, term, vote, commit, store }
    }
}

/// Whether a log was ever made in `folder`. The file that is locked says nothing.
///
/// # Errors
///
/// When the folder is there and cannot be read.
pub fn exists(folder: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(folder) {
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

/// Reads all of the log on `disk` as opening it would, and changes nothing. `None` when there is no log. The log must not be
/// open.
///
/// # Errors
///
/// Those of opening the log. Corruption is reported with file and offset.
pub fn verify<D: Disk>(disk: &D) -> Result<Option<Verified>, OpenError> {
    verify_of(disk, None, |_| Ok(()))
}

/// As [`verify`], and refuses a log of another node, or in another encoding than the [`EntryCodec`] of this
/// name.
///
/// # Errors
///
/// As [`verify`].
pub fn verify_owned<D: Disk>(
    disk: &D,
    identity: &Identity,
    codec: &str,
) -> Result<Option<Verified>, OpenError> {
    verify_of(disk, Some(&Owner { identity, codec }), |_| Ok(()))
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
    verify_of(disk, None, |scan| {
        check_codec(&dir, &scan.header, K::NAME)?;
        decodable::check::<C, K>(&dir, scan)
    })
}

fn verify_of<D: Disk>(
    disk: &D,
    owner: Option<&Owner<'_>>,
    check: impl FnOnce(&Scan) -> Result<(), OpenError>,
) -> Result<Option<Verified>, OpenError> {
    let folder = disk.path("");
    let _lock = disk.lock().map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => OpenError::Locked { file: folder.clone() },
        _ => About(&folder).io(error),
    })?;
    let Some(scan) = scan(disk, owner)? else { return Ok(None) };
    check(&scan)?;
    let last = scan.segments.last().expect("a log has a segment");
    let groups = scan.groups.iter().map(|(id, group)| GroupContent::new(*id, group.cursors().clone()));
    Ok(Some(Verified {
        groups: groups.collect(),
        segments: scan.segments.len() as u64,
        segments_ready: scan.spares.len() as u64,
        frames: scan.work.frames,
        read_bytes: scan.work.read_bytes,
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
    /// A segment begins.
    Segment {
        /// Its file.
        file: PathBuf,
        /// What it says of itself.
        header: SegmentHeader,
    },
    /// A file that has the name of a segment, and no header that can be read. Its frames cannot be read either.
    Unreadable {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        error: OpenError,
    },
    /// A frame whose checksum is right.
    Frame(Frame<'a>),
    /// Bytes without a frame: unused space, stale content of a recycled segment, or corruption.
    Gap {
        /// Where it begins.
        offset: u64,
        /// How long it is.
        bytes: u64,
        /// There is nothing but zeros.
        is_zero: bool,
    },
}

/// A frame.
#[derive(Debug)]
#[non_exhaustive]
pub struct Frame<'a> {
    /// Where it begins in the file of its segment.
    pub offset: u64,
    /// How much it takes there.
    pub bytes: u64,
    /// Its number: all frames of a log are counted.
    pub sequence: u64,
    /// All frames up to this number were synced when it was written.
    pub synced: u64,
    /// Whose it is. A log that belongs to one node has group 0 only.
    pub group: u64,
    /// Its content; `None` if it is intact but cannot be decoded.
    pub content: Option<Content<'a>>,
}

/// What a frame says.
#[derive(Debug)]
#[non_exhaustive]
pub enum Content<'a> {
    /// A segment begins: what the older ones have said and is still true.
    Begin {
        /// Where the frames end in the segment before; 0 in the first segment of the log.
        previous_end: u64,
        /// What was stored of each group.
        groups: Vec<GroupContent>,
    },
    /// A hard state was saved.
    HardState {
        /// The term.
        term: Term,
        /// The vote in it, as the codec writes node ids.
        vote: Option<Vec<u8>>,
        /// The commit index.
        commit: Index,
        /// The id of the store.
        store: StoreId,
    },
    /// Entries were appended, or moved.
    Entries {
        /// The first one.
        first: LogId,
        /// The last one.
        last: LogId,
        /// The commit index that came with them.
        commit: Index,
        /// They were there already: they are written once more so that an old segment can go.
        is_moved: bool,
        /// Those that carry a membership.
        memberships: Vec<Index>,
        /// Their records, in the form of [`EncodedEntries`](openconsensus::EncodedEntries).
        records: &'a [u8],
    },
    /// The entries from this one on were removed.
    Truncate {
        /// The first one.
        from: Index,
    },
    /// The entries up to this one were removed.
    Purge {
        /// The last one.
        upto: LogId,
    },
    /// Nothing: it fills a page up.
    Fill,
    /// The log has been idle for a while: all before it was synced.
    Idle,
    /// The log was closed: all before it was synced.
    Closed,
    /// The group was removed, with all that was stored of it.
    Removed,
    /// The log was opened.
    #[deprecated(note = "never produced: only format 1 has such frames")]
    Opened,
}

impl<'a> Content<'a> {
    fn new(said: Said<'a>) -> Option<Self> {
        Some(match said {
            Said::Begin { previous_end, groups } => {
                let groups = groups.into_iter().map(|(id, cursors)| GroupContent::new(id, cursors));
                Self::Begin { previous_end, groups: groups.collect() }
            }
            Said::HardState(Hard { term, commit, vote, store }) => {
                Self::HardState { term, vote, commit, store: StoreId::new(store) }
            }
            Said::Entries { first, commit, count, records, is_moved } => {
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
            Said::Truncate { from } => Self::Truncate { from },
            Said::Purge { upto } => Self::Purge { upto },
            Said::Fill => Self::Fill,
            Said::Idle => Self::Idle,
            Said::Closed => Self::Closed,
            Said::Removed => Self::Removed,
        })
    }
}

/// Visits the log from the oldest segment to the newest, until `visit` breaks. Also works on a corrupt log, and on an
/// open one, where a write in flight may appear torn.
///
/// # Errors
///
/// When a file cannot be opened or read.
pub fn walk<D: Disk>(disk: &D, mut visit: impl FnMut(Item<'_>) -> ControlFlow<()>) -> io::Result<()> {
    let mut numbers: Vec<u64> = disk.list()?.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    for number in numbers {
        let name = segment_name(number);
        let path = disk.path(&name);
        let file = disk.open(&name)?;
        let shown = match read_header(&file, About(&path)) {
            Ok(header) => {
                let id = header.id();
                if visit(Item::Segment { file: path, header }).is_break() {
                    return Ok(());
                }
                walk_frames(&mut Blocks::new(&file, BLOCK_BYTES)?, id, &mut visit)?
            }
            Err(OpenError::Io { error, .. }) => return Err(error),
            Err(error) => visit(Item::Unreadable { file: path, error }),
        };
        if shown.is_break() {
            return Ok(());
        }
    }
    Ok(())
}

fn walk_frames(
    blocks: &mut Blocks<'_>,
    id: SegmentId,
    visit: &mut dyn FnMut(Item<'_>) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let end = blocks.len_bytes();
    let mut at = HEADER_BYTES as u64;
    while at < end {
        if let Some((head, body)) = blocks.frame(at, id)? {
            let Head { sequence, synced, group, kind, .. } = head;
            let content = Said::decode(kind, body).and_then(Content::new);
            let frame = Frame { offset: at, bytes: head.padded(), sequence, synced, group, content };
            if visit(Item::Frame(frame)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            at += head.padded();
            continue;
        }
        let (next, is_zero) = next_frame(blocks, at, id)?;
        if visit(Item::Gap { offset: at, bytes: next - at, is_zero }).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at = next;
    }
    Ok(ControlFlow::Continue(()))
}

/// Where the next whole frame begins behind `from`, or the file ends; and whether there are only zeros up to it.
fn next_frame(blocks: &mut Blocks<'_>, from: u64, id: SegmentId) -> io::Result<(u64, bool)> {
    let mut next = from + ALIGN;
    let end = loop {
        let Some((offset, _)) = blocks.find_head(next, id)? else { break blocks.len_bytes() };
        if blocks.frame(offset, id)?.is_some() {
            break offset;
        }
        next = offset + ALIGN;
    };
    for at in (from..end).step_by(PAGE_BYTES as usize) {
        let page = blocks.at(at, PAGE_BYTES.min(end - at) as usize)?;
        if !is_zero(page) {
            return Ok((end, false));
        }
    }
    Ok((end, true))
}
