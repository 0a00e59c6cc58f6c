//! Reads a whole log and finds out what is in it, without changing anything: where it ends, and whether that is all.
//!
//! The argument why a torn end is told from damage stands in `FORMAT.md`, under "Recovery".

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use openconsensus_store_common::{About, Identity, OpenError};

use crate::torn_tail::look_behind;
use crate::disk::{Disk, DiskFile};
use crate::format::{HEADER_BYTES, NoHeader, SegmentHeader, VERSION, segment_name, segment_number};
use crate::frame::{Cursors, Head, Kind, Said};
use crate::index::{GroupState, Needed, Place};
use crate::replay::replay;
use crate::segment::{Blocks, Segment};

/// How much is read at once.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// What a log holds.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The header of the last segment.
    pub(crate) header: SegmentHeader,
    /// The segments that hold the log, in order. The last one takes what comes next.
    pub(crate) segments: Vec<Arc<Segment>>,
    /// Segments behind those, in which nothing counts.
    pub(crate) spares: Vec<Arc<Segment>>,
    pub(crate) groups: BTreeMap<u64, GroupState>,
    pub(crate) needed: Needed,
    pub(crate) end: End,
    /// What a write that was cut off has left in places that must be zeros.
    pub(crate) remains: Vec<(Arc<Segment>, Range<u64>)>,
    pub(crate) work: ScanWork,
}

/// Where a log ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// Where the frames end in the last segment.
    pub(crate) offset: u64,
    /// Where the frames begin there that nobody has seen synced.
    pub(crate) unsynced_from: u64,
    /// The number of the last frame, and what it is.
    pub(crate) last: u64,
    pub(crate) last_kind: Kind,
    /// Greater than all numbers of frames that can be read anywhere, also of those that were cut off.
    pub(crate) next: u64,
    /// A write was under way when the log was left, and a piece of it is there.
    pub(crate) is_torn: bool,
}

impl End {
    /// The log was closed, and not written since.
    pub(crate) fn is_closed(&self) -> bool {
        self.last_kind == Kind::Closed && !self.is_torn
    }
}

/// How much work it was to read a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScanWork {
    pub(crate) frames: u64,
    pub(crate) read_bytes: u64,
    pub(crate) summed_bytes: u64,
}

impl ScanWork {
    fn add(&mut self, read_bytes: u64, summed_bytes: u64) {
        self.read_bytes += read_bytes;
        self.summed_bytes += summed_bytes;
    }
}

/// Whose log is expected, and in which encoding.
pub(crate) struct Owner<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) codec: &'a str,
}

/// Reads the log on `disk`. `None` when there is none.
pub(crate) fn scan<D: Disk>(disk: &D, owner: Option<&Owner<'_>>) -> Result<Option<Scan>, OpenError> {
    let folder = disk.path("");
    let names = disk.list().map_err(|error| About(&folder).io(error))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    for pair in numbers.windows(2) {
        if pair[0] + 1 != pair[1] {
            return Err(About(&disk.path(&segment_name(pair[0] + 1))).damaged("the file is missing"));
        }
    }
    let mut headers = Vec::new();
    let mut segments = Vec::new();
    for number in numbers {
        let (header, segment) = open_segment(disk, number, owner, headers.last())?;
        headers.push(header);
        segments.push(Arc::new(segment));
    }
    if segments.is_empty() {
        return Ok(None);
    }
    let mut walk = Walk::default();
    let used = walk.all(disk, &segments)?;
    let spares = segments.split_off(used);
    let behind = look_behind(disk, walk.last, (&segments[used - 1], walk.end), &spares)?;
    walk.work.add(behind.read_bytes, behind.summed_bytes);
    let end = End {
        offset: walk.end,
        unsynced_from: walk.unsynced_from,
        last: walk.last,
        last_kind: walk.last_kind,
        next: walk.last.max(behind.greatest) + 1,
        is_torn: walk.last < behind.greatest || !behind.remains.is_empty(),
    };
    let header = headers.swap_remove(used - 1);
    let Walk { groups, needed, work, .. } = walk;
    let scan = Scan { header, segments, spares, groups, needed, end, remains: behind.remains, work };
    check_groups(disk, &scan)?;
    Ok(Some(scan))
}

fn open_segment<D: Disk>(
    disk: &D,
    number: u64,
    owner: Option<&Owner<'_>>,
    before: Option<&SegmentHeader>,
) -> Result<(SegmentHeader, Segment), OpenError> {
    let name = segment_name(number);
    let path = disk.path(&name);
    let about = About(&path);
    let file = Disk::open(disk, &name).map_err(|error| about.io(error))?;
    let header = read_header(&file, about)?;
    if let Some(Owner { identity, codec }) = owner {
        if header.identity != **identity {
            let (found, expected) = (header.identity, (*identity).clone());
            return Err(OpenError::WrongIdentity { file: path, found, expected });
        }
        check_codec(&path, &header, codec)?;
    }
    if header.number != number {
        return Err(about.damaged(format!("it is segment {}, under the name of another", header.number)));
    }
    if before.is_some_and(|before| before.log != header.log) {
        return Err(about.damaged("it is a segment of another log than the one before it"));
    }
    let len_bytes = file.len_bytes().map_err(|error| about.io(error))?;
    if len_bytes < header.segment_bytes {
        let whole = header.segment_bytes;
        return Err(about.damaged(format!("it is truncated: it had {whole} bytes, and has {len_bytes}")));
    }
    let (bytes, is_blank) = (header.segment_bytes, header.is_blank);
    let segment = Segment { id: header.id(), file: Arc::new(file), bytes, is_blank };
    Ok((header, segment))
}

pub(crate) fn check_codec(path: &Path, header: &SegmentHeader, codec: &str) -> Result<(), OpenError> {
    if header.codec == codec {
        return Ok(());
    }
    Err(OpenError::UnsupportedFormat {
        file: path.into(),
        found: format!("entries in the encoding {:?}", header.codec),
        supported: format!("the encoding {codec:?}"),
    })
}

pub(crate) fn read_header(file: &dyn DiskFile, about: About<'_>) -> Result<SegmentHeader, OpenError> {
    let mut blocks = Blocks::new(file, HEADER_BYTES).map_err(|error| about.io(error))?;
    let bytes = blocks.at(0, HEADER_BYTES).map_err(|error| about.io(error))?;
    SegmentHeader::decode(bytes).map_err(|reason| match reason {
        NoHeader::Damaged(what) => about.damaged(format!("{what} (offset 0)")),
        NoHeader::Foreign => about.foreign("it does not begin as a segment of a log"),
        NoHeader::Version(version @ 1) => OpenError::NeedsMigration { file: about.0.into(), version },
        NoHeader::Version(found) => OpenError::UnsupportedFormat {
            file: about.0.into(),
            found: format!("version {found} of the format of logs"),
            supported: format!("version {VERSION}"),
        },
    })
}

/// What is known when all frames up to some place have been read.
#[derive(Default)]
struct Walk {
    groups: BTreeMap<u64, GroupState>,
    needed: Needed,
    /// The number of the last frame; 0 before the first one.
    last: u64,
    last_kind: Kind,
    /// Where the frames end in the segment that was read last.
    end: u64,
    /// What the last frame says of how far the log was synced before it.
    synced: u64,
    /// Where the frames behind `synced` begin in that segment.
    unsynced_from: u64,
    work: ScanWork,
}

impl Walk {
    /// Reads the frames of all segments, and returns how many segments have any.
    fn all<D: Disk>(&mut self, disk: &D, segments: &[Arc<Segment>]) -> Result<usize, OpenError> {
        for (place, segment) in segments.iter().enumerate() {
            // While one is checked, the next one comes.
            if let Some(next) = segments.get(place + 1) {
                next.file.will_read();
            }
            let path = disk.path(&segment.name());
            let before = place.checked_sub(1).map(|before| disk.path(&segments[before].name()));
            if self.segment(&path, segment, before.as_deref())? {
                continue;
            }
            if place == 0 {
                // It always has a frame: one is written before it gets its name, or before the older ones go.
                let what = format!("the frame at offset {HEADER_BYTES}, its first one, cannot be read");
                return Err(About(&path).damaged(what));
            }
            return Ok(place);
        }
        Ok(segments.len())
    }

    /// Reads the frames of one segment, as far as they are whole and follow each other. Returns whether there is one.
    /// `before` is the file of the segment before it.
    fn segment(&mut self, path: &Path, segment: &Segment, before: Option<&Path>) -> Result<bool, OpenError> {
        let about = About(path);
        let mut blocks = Blocks::new(&*segment.file, BLOCK_BYTES).map_err(|error| about.io(error))?;
        let mut offset = HEADER_BYTES as u64;
        while let Some((head, body)) = blocks.frame(offset, segment.id).map_err(|error| about.io(error))? {
            let is_first = offset == HEADER_BYTES as u64;
            // Otherwise it is older than the end, or shows that something is missing here, which is looked for later.
            let follows = self.last < head.sequence && head.synced <= self.last;
            if !is_first && !follows {
                break;
            }
            if head.kind == Kind::Unknown {
                return Err(OpenError::UnsupportedFormat {
                    file: path.into(),
                    found: format!("a frame of an unknown kind (offset {offset})"),
                    supported: format!("the frames of version {VERSION}"),
                });
            }
            let damaged = |what: String| about.damaged(format!("{what} (offset {offset})"));
            let said = Said::decode(head.kind, body);
            let said =
                said.ok_or_else(|| damaged("a frame has a valid checksum and a malformed body".into()))?;
            match (is_first, &said) {
                (true, Said::Begin { previous_end, groups }) => {
                    if let Some(before) = before {
                        self.check_continued(before, &head, *previous_end, path)?;
                        self.check_begin(groups).map_err(damaged)?;
                    } else {
                        let known =
                            groups.iter().map(|(id, cursors)| (*id, GroupState::new(cursors.clone())));
                        self.groups = known.collect();
                    }
                }
                (false, Said::Begin { .. }) | (true, _) => {
                    return Err(damaged("a segment begins where none can".into()));
                }
                (false, Said::Fill | Said::Idle | Said::Closed) => {}
                (false, _) => {
                    let group = self.groups.entry(head.group).or_default();
                    let place = Place { segment: segment.id.number, offset, bytes: head.padded() };
                    replay(group, place, &said, &mut self.needed).map_err(damaged)?;
                }
            }
            self.note(&head, offset);
            offset = self.end;
        }
        self.work.add(blocks.read_bytes, blocks.summed_bytes);
        Ok(offset != HEADER_BYTES as u64)
    }

    /// Whether a segment that begins with the frame `head` continues the one before it, whose frames reached to
    /// `previous_end`.
    fn check_continued(
        &self,
        before: &Path,
        head: &Head,
        previous_end: u64,
        path: &Path,
    ) -> Result<(), OpenError> {
        if head.synced == self.last && previous_end == self.end {
            return Ok(());
        }
        Err(About(before).damaged(format!(
            "the frame at offset {} cannot be read: {} says that the frames before it reach to frame {} and offset \
             {previous_end}",
            self.end,
            path.display(),
            head.synced,
        )))
    }

    /// Whether a segment says the same of each group as the older ones did.
    fn check_begin(&self, found: &[(u64, Cursors)]) -> Result<(), String> {
        let named: BTreeSet<u64> = found.iter().map(|(id, _)| *id).collect();
        let mut known = self.groups.iter().filter(|(_, group)| !group.is_empty());
        if let Some((id, _)) = known.find(|(id, _)| !named.contains(id)) {
            return Err(format!("it says nothing of group {id}, of which the segments before it know"));
        }
        for (id, cursors) in found {
            let mut known = self.groups.get(id).map(|group| group.cursors().clone()).unwrap_or_default();
            // The term of the last entry may be known to segments only that are gone.
            if known.last.term == 0 {
                known.last.term = cursors.last.term;
            }
            if known != *cursors {
                return Err(format!(
                    "it begins with purged entry {} and last entry {} of group {id}, but the segments before it say {} \
                     and {}, or another hard state",
                    cursors.purged, cursors.last, known.purged, known.last
                ));
            }
        }
        Ok(())
    }

    fn note(&mut self, head: &Head, offset: u64) {
        if self.synced < head.synced || offset == HEADER_BYTES as u64 {
            self.synced = head.synced;
            self.unsynced_from = offset;
        }
        (self.last, self.last_kind) = (head.sequence, head.kind);
        self.end = offset + head.padded();
        self.work.frames += 1;
    }
}

/// Whether all entries are there that must be: some may be in segments that are missing.
fn check_groups<D: Disk>(disk: &D, scan: &Scan) -> Result<(), OpenError> {
    let first = scan.segments.first().expect("a log has a segment").id.number;
    if let Some(missing) = scan.groups.values().find_map(GroupState::missing) {
        let path = disk.path(&segment_name(first.saturating_sub(1)));
        return Err(About(&path).damaged(format!(
            "the file is missing, or another one before segment {first}: entries {} to {} are in it",
            missing.start,
            missing.end - 1
        )));
    }
    Ok(())
}
