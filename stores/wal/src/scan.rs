//! The read-only pass of recovery: replays all segments, finds the end of the log, and checks that no durable
//! frame is missing.
//!
//! Replay stops at the first invalid frame. [`crate::torn_tail`] then decides whether that is the true end or
//! corruption. At most two segments are open at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use openconsensus_store_common::{About, Identity, OpenError};

use crate::disk::{Disk, DiskFile};
use crate::format::{
    HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader, VERSION, segment_name, segment_number,
};
use crate::frame::{FrameBody, FrameHeader, GroupMeta, Kind};
use crate::index::{GroupState, LiveBytes, Location};
use crate::replay::replay;
use crate::seal::{self, SegmentEnd};
use crate::segment::{BlockReader, Segment};
use crate::torn_tail::check_tail;

/// The read size.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// The result of scanning a log.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The header of the last segment in use.
    pub(crate) header: SegmentHeader,
    /// The segments in use, oldest first. The last one receives new writes.
    pub(crate) segments: Vec<Arc<Segment>>,
    /// The end of each of them.
    pub(crate) segment_ends: Vec<SegmentEnd>,
    /// The preallocated segments after those. They hold no valid data.
    pub(crate) spares: Vec<Arc<Segment>>,
    pub(crate) groups: BTreeMap<u64, GroupState>,
    pub(crate) live_bytes: LiveBytes,
    pub(crate) end: End,
    /// The ranges that a torn write left nonzero in zero-filled segments.
    pub(crate) remains: Vec<(Arc<Segment>, Range<u64>)>,
    pub(crate) stats: ScanStats,
}

impl Scan {
    /// Whether the log had another segment after the last one in use.
    pub(crate) fn is_last_sealed(&self) -> bool {
        self.segment_ends.last().is_some_and(|end| end.is_sealed)
    }
}

/// The end of a log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// The offset after the last valid frame, in the last segment in use.
    pub(crate) offset: u64,
    /// The start of the last write in that segment. No later frame proves that it was fsynced.
    pub(crate) unsynced_from: u64,
    /// The sequence number of the last valid frame.
    pub(crate) last: u64,
    pub(crate) last_kind: Kind,
    /// The next sequence number. It exceeds that of every readable frame, including those of torn writes.
    pub(crate) next: u64,
    /// Whether part of an incomplete write follows the end.
    pub(crate) is_torn: bool,
}

impl End {
    /// Whether the log was closed cleanly and not written since.
    pub(crate) fn is_closed(&self) -> bool {
        self.last_kind == Kind::Closed && !self.is_torn
    }
}

/// The cost of a scan.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScanStats {
    pub(crate) frames: u64,
    pub(crate) read_bytes: u64,
    pub(crate) summed_bytes: u64,
}

impl ScanStats {
    fn add(&mut self, read_bytes: u64, summed_bytes: u64) {
        self.read_bytes += read_bytes;
        self.summed_bytes += summed_bytes;
    }
}

/// The identity and codec that a log must have.
pub(crate) struct Owner<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) codec: &'a str,
}

/// Scans the log on `disk`. Returns `None` if there is no segment.
pub(crate) fn scan<D: Disk>(disk: &D, owner: Option<&Owner<'_>>) -> Result<Option<Scan>, OpenError> {
    let Some(scan) = scan_remaining(disk, owner)? else { return Ok(None) };
    if scan.is_last_sealed() {
        return Err(seal::lost_successor(disk, scan.header.id(), !scan.spares.is_empty()));
    }
    check_groups(disk, &scan)?;
    Ok(Some(scan))
}

/// As [`scan`], without the checks for lost segments before and after those that remain.
pub(crate) fn scan_remaining<D: Disk>(
    disk: &D,
    owner: Option<&Owner<'_>>,
) -> Result<Option<Scan>, OpenError> {
    let dir = disk.path("");
    let names = disk.list().map_err(|error| About(&dir).io(error))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    for &[number, next] in numbers.array_windows() {
        if number + 1 != next {
            return Err(About(&disk.path(&segment_name(number + 1))).damaged("the file is missing"));
        }
    }
    let mut headers = Vec::new();
    let mut segments = Vec::new();
    for number in numbers {
        let (header, segment) = check_segment(disk, number, owner, headers.last())?;
        headers.push(header);
        segments.push(Arc::new(segment));
    }
    if segments.is_empty() {
        return Ok(None);
    }
    let mut replayer = Replayer::default();
    let used = replayer.replay_segments(disk, &segments)?;
    let spares = segments.split_off(used);
    let tail = check_tail(disk, replayer.last, (&segments[used - 1], replayer.end), &spares)?;
    replayer.stats.add(tail.read_bytes, tail.summed_bytes);
    let end = End {
        offset: replayer.end,
        unsynced_from: replayer.unsynced_from,
        last: replayer.last,
        last_kind: replayer.last_kind,
        next: replayer.last.max(tail.max_sequence) + 1,
        is_torn: replayer.last < tail.max_sequence || !tail.remains.is_empty(),
    };
    let header = headers.swap_remove(used - 1);
    let Replayer { groups, live_bytes, stats, segment_ends, .. } = replayer;
    let remains = tail.remains;
    Ok(Some(Scan { header, segments, segment_ends, spares, groups, live_bytes, end, remains, stats }))
}

/// Opens the file of `segment`.
pub(crate) fn open_file<D: Disk>(disk: &D, segment: &Segment) -> Result<D::File, OpenError> {
    let name = segment.name();
    disk.open(&name).map_err(|error| About(&disk.path(&name)).io(error))
}

fn check_segment<D: Disk>(
    disk: &D,
    number: u64,
    owner: Option<&Owner<'_>>,
    previous: Option<&SegmentHeader>,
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
        return Err(about.damaged(format!("its header has segment number {}", header.number)));
    }
    if previous.is_some_and(|previous| previous.log != header.log) {
        return Err(about.damaged("its log id differs from that of the previous segment"));
    }
    let len_bytes = file.len_bytes().map_err(|error| about.io(error))?;
    if len_bytes < header.segment_bytes {
        let expected = header.segment_bytes;
        return Err(about.damaged(format!("it is truncated: it had {expected} bytes, and has {len_bytes}")));
    }
    let (bytes, is_blank) = (header.segment_bytes, header.is_blank);
    let segment = Segment { id: header.id(), bytes, is_blank };
    Ok((header, segment))
}

pub(crate) fn check_codec(path: &Path, header: &SegmentHeader, codec: &str) -> Result<(), OpenError> {
    if header.codec == codec {
        return Ok(());
    }
    Err(About(path).other_codec(&header.codec, codec))
}

pub(crate) fn read_header(file: &dyn DiskFile, about: About<'_>) -> Result<SegmentHeader, OpenError> {
    let mut reader = BlockReader::new(file, SEGMENT_HEADER_BYTES).map_err(|error| about.io(error))?;
    let bytes = reader.at(0, SEGMENT_HEADER_BYTES).map_err(|error| about.io(error))?;
    SegmentHeader::decode(bytes).map_err(|reason| match reason {
        HeaderError::Corrupt(what) => about.damaged(format!("{what} (offset 0)")),
        HeaderError::Foreign => about.foreign("it does not start with a segment header"),
        HeaderError::Version(version @ 1) => OpenError::NeedsMigration { file: about.0.into(), version },
        HeaderError::Version(found) => {
            about.unsupported(format!("log format version {found}"), format!("version {VERSION}"))
        }
    })
}

/// The state of the replay.
#[derive(Default)]
struct Replayer {
    groups: BTreeMap<u64, GroupState>,
    live_bytes: LiveBytes,
    /// The sequence number of the last replayed frame, or 0 before the first.
    last: u64,
    last_kind: Kind,
    /// The offset after that frame in its segment.
    end: u64,
    /// The `synced` field of that frame.
    synced: u64,
    /// The offset of the first frame after `synced` in that segment.
    unsynced_from: u64,
    segment_ends: Vec<SegmentEnd>,
    stats: ScanStats,
}

impl Replayer {
    /// Replays the segments up to the first without a valid frame, and returns how many are in use.
    fn replay_segments<D: Disk>(&mut self, disk: &D, segments: &[Arc<Segment>]) -> Result<usize, OpenError> {
        let mut prefetched = None;
        for (position, segment) in segments.iter().enumerate() {
            let file = prefetched.take().map_or_else(|| open_file(disk, segment), Ok)?;
            // Prefetch the next segment while this one is verified.
            if let Some(next) = segments.get(position + 1) {
                prefetched.insert(open_file(disk, next)?).will_read();
            }
            let path = disk.path(&segment.name());
            let previous = position.checked_sub(1).map(|previous| disk.path(&segments[previous].name()));
            if self.replay_segment(&path, segment, &file, previous.as_deref())? {
                continue;
            }
            if position == 0 {
                // The oldest segment always has a durable frame. Segment 1 gets one before it is renamed into
                // place, and any other before its predecessors are removed.
                let what = format!("the first frame, at offset {SEGMENT_HEADER_BYTES}, cannot be read");
                return Err(About(&path).damaged(what));
            }
            return Ok(position);
        }
        Ok(segments.len())
    }

    /// Replays the frames of one segment while they are intact and in sequence, and returns whether there
    /// were any. `previous` is the path of the preceding segment.
    fn replay_segment(
        &mut self,
        path: &Path,
        segment: &Segment,
        file: &dyn DiskFile,
        previous: Option<&Path>,
    ) -> Result<bool, OpenError> {
        let about = About(path);
        let mut reader = BlockReader::new(file, BLOCK_BYTES).map_err(|error| about.io(error))?;
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        while let Some((header, body)) = reader.frame(offset, segment.id).map_err(|error| about.io(error))? {
            let is_first = offset == SEGMENT_HEADER_BYTES as u64;
            // A frame with an old sequence number is left over from a torn write. One with a higher `synced`
            // proves that frames are missing, which `check_tail` reports.
            let follows = self.last < header.sequence && header.synced <= self.last;
            if !is_first && !follows {
                break;
            }
            if header.kind == Kind::Unknown {
                return Err(about.unsupported(
                    format!("a frame of an unknown kind (offset {offset})"),
                    format!("the frames of version {VERSION}"),
                ));
            }
            let corrupt = |what: String| about.damaged(format!("{what} (offset {offset})"));
            let decoded = FrameBody::decode(header.kind, body);
            let decoded =
                decoded.ok_or_else(|| corrupt("a frame has a valid checksum and a malformed body".into()))?;
            match (is_first, &decoded) {
                (true, FrameBody::Begin { previous_end, groups }) => {
                    if let Some(previous) = previous {
                        self.check_previous_end(previous, &header, *previous_end, path)?;
                        self.check_begin(groups).map_err(corrupt)?;
                    } else {
                        let replayed = groups.iter().map(|(id, meta)| (*id, GroupState::new(meta.clone())));
                        self.groups = replayed.collect();
                    }
                }
                (false, FrameBody::Begin { .. }) | (true, _) => {
                    return Err(corrupt("a begin frame is missing or misplaced".into()));
                }
                (false, FrameBody::Fill | FrameBody::Idle | FrameBody::Closed) => {}
                (false, _) => {
                    let group = self.groups.entry(header.group).or_default();
                    let location = Location { segment: segment.id.number, offset, bytes: header.padded() };
                    replay(group, location, &decoded, &mut self.live_bytes).map_err(corrupt)?;
                }
            }
            self.advance(&header, offset);
            offset = self.end;
        }
        let is_used = offset != SEGMENT_HEADER_BYTES as u64;
        if is_used {
            let end = SegmentEnd::read(&mut reader, segment.id, offset);
            self.segment_ends.push(end.map_err(|error| about.io(error))?);
        }
        self.stats.add(reader.read_bytes, reader.summed_bytes);
        Ok(is_used)
    }

    /// Checks that the previous segment was replayed to its end. The `Begin` frame at `path` records that
    /// end: its `synced` is the last sequence number, and `previous_end` the offset.
    fn check_previous_end(
        &self,
        previous: &Path,
        header: &FrameHeader,
        previous_end: u64,
        path: &Path,
    ) -> Result<(), OpenError> {
        if header.synced == self.last && previous_end == self.end {
            return Ok(());
        }
        Err(About(previous).damaged(format!(
            "the frame at offset {} cannot be read: {} shows that this segment ends with frame {} at offset \
             {previous_end}",
            self.end,
            path.display(),
            header.synced,
        )))
    }

    /// Checks that the group metadata in a `Begin` frame equals the replayed state.
    fn check_begin(&self, found: &[(u64, GroupMeta)]) -> Result<(), String> {
        let listed: BTreeSet<u64> = found.iter().map(|(id, _)| *id).collect();
        let mut replayed = self.groups.iter().filter(|(_, group)| !group.is_empty());
        if let Some((id, _)) = replayed.find(|(id, _)| !listed.contains(id)) {
            return Err(format!("its begin frame omits group {id}, which earlier segments contain"));
        }
        for (id, meta) in found {
            let mut replayed = self.groups.get(id).map_or_default(|group| group.meta().clone());
            // The term of the last entry is unknown if that entry is in a removed segment and its relocated
            // copy comes later.
            if replayed.last.term == 0 {
                replayed.last.term = meta.last.term;
            }
            if replayed != *meta {
                return Err(format!(
                    "its begin frame gives group {id} purged entry {} and last entry {}, but earlier segments give {} \
                     and {}, or another hard state",
                    meta.purged, meta.last, replayed.purged, replayed.last
                ));
            }
        }
        Ok(())
    }

    fn advance(&mut self, header: &FrameHeader, offset: u64) {
        if self.synced < header.synced || offset == SEGMENT_HEADER_BYTES as u64 {
            self.synced = header.synced;
            self.unsynced_from = offset;
        }
        (self.last, self.last_kind) = (header.sequence, header.kind);
        self.end = offset + header.padded();
        self.stats.frames += 1;
    }
}

/// Checks that every live entry was found. Otherwise a segment before the oldest one has been lost.
pub(crate) fn check_groups<D: Disk>(disk: &D, scan: &Scan) -> Result<(), OpenError> {
    let first = scan.segments.first().expect("a log has a segment").id.number;
    if let Some(missing) = scan.groups.values().find_map(GroupState::missing) {
        let path = disk.path(&segment_name(first.saturating_sub(1)));
        return Err(About(&path).damaged(format!(
            "the file is missing: entries {} to {} were in a segment before segment {first}",
            missing.start,
            missing.end - 1
        )));
    }
    Ok(())
}
