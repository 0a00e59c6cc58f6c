//! Frame encoding, as specified in `FORMAT.md`. A segment is a header followed by frames.

use openconsensus::{ClusterId, Index, LogId, Term};

/// The size of a frame header.
pub(crate) const FRAME_HEADER_BYTES: usize = 40;
/// The alignment of frames within a segment.
pub(crate) const ALIGN: u64 = 8;
/// The largest unit that a single disk fault is assumed to lose or corrupt. A mark starts a new page, so that
/// one fault cannot destroy both the mark and the frames that it proves durable.
pub(crate) const PAGE_BYTES: u64 = 4096;
/// The size of the fields that precede the records in an entries frame.
pub(crate) const ENTRIES_PREFIX_BYTES: usize = 24;
/// The body length is stored as a `u32`.
pub(crate) const BODY_BYTES_MAX: u64 = u32::MAX as u64;

/// The size of a frame with a body of `body_bytes`, including header and padding.
pub(crate) const fn padded(body_bytes: u64) -> u64 {
    (FRAME_HEADER_BYTES as u64 + body_bytes).next_multiple_of(ALIGN)
}

/// Seeds the checksum of each frame header. Frames of another segment or log therefore fail it, including the
/// stale frames of a recycled file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentId {
    /// The random log id.
    pub(crate) log: u64,
    /// The segment number.
    pub(crate) number: u64,
}

/// The frame type. The discriminants are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The first frame of a segment. Repeats the metadata of every group.
    Begin = 1,
    HardState = 2,
    Entries = 3,
    Truncate = 4,
    Purge = 5,
    /// Pads to a page boundary.
    Fill = 6,
    /// A mark written when the log is idle.
    Idle = 7,
    /// A mark written when the log is closed.
    Closed = 8,
    /// Live entries, copied so that their old segment can be removed.
    Relocated = 9,
    /// Deletes a group.
    Removed = 10,
    /// A type that this version does not know.
    #[default]
    Unknown = 0,
}

impl Kind {
    fn from_byte(byte: u8) -> Self {
        use Kind::{
            Begin, Closed, Entries, Fill, HardState, Idle, Purge, Relocated, Removed, Truncate, Unknown,
        };
        let all = [Begin, HardState, Entries, Truncate, Purge, Fill, Idle, Closed, Relocated, Removed];
        all.into_iter().find(|kind| *kind as u8 == byte).unwrap_or(Unknown)
    }

    /// Whether this is a mark: an empty frame whose only purpose is to prove that all earlier writes were
    /// fsynced.
    pub(crate) fn is_mark(self) -> bool {
        matches!(self, Self::Idle | Self::Closed)
    }
}

/// A frame header. It has its own checksum, so it can be trusted even if the body is torn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) body_crc: u32,
    pub(crate) body_bytes: u32,
    /// The sequence number, greater than that of every earlier frame.
    pub(crate) sequence: u64,
    /// All frames up to this sequence number were fsynced before this frame was written.
    pub(crate) synced: u64,
    pub(crate) group: u64,
    pub(crate) kind: Kind,
}

impl FrameHeader {
    pub(crate) fn encode(&self, id: SegmentId) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[4..6].copy_from_slice(&id.log.to_le_bytes()[..2]);
        bytes[6] = self.kind as u8;
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.synced.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.group.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.body_bytes.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.body_crc.to_le_bytes());
        let sum = Self::sum(&bytes, id);
        bytes[0..4].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    fn sum(bytes: &[u8; FRAME_HEADER_BYTES], id: SegmentId) -> u32 {
        let mut input = [0; 16 + FRAME_HEADER_BYTES - 4];
        input[0..8].copy_from_slice(&id.log.to_le_bytes());
        input[8..16].copy_from_slice(&id.number.to_le_bytes());
        input[16..].copy_from_slice(&bytes[4..]);
        crc32fast::hash(&input)
    }

    /// A cheap filter that rules out almost all non-headers without computing a checksum.
    pub(crate) fn is_possible(bytes: &[u8], id: SegmentId) -> bool {
        bytes.len() >= FRAME_HEADER_BYTES && bytes[4..6] == id.log.to_le_bytes()[..2] && bytes[7] == 0
    }

    /// Decodes the header at the start of `bytes`. Returns `None` unless it is intact and was written to
    /// segment `id`.
    pub(crate) fn decode(bytes: &[u8], id: SegmentId) -> Option<Self> {
        let bytes = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        let read_u64 = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let read_u32 = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        let is_valid = Self::is_possible(bytes, id) && read_u32(0) == Self::sum(bytes, id);
        is_valid.then(|| Self {
            body_crc: read_u32(36),
            body_bytes: read_u32(32),
            sequence: read_u64(8),
            synced: read_u64(16),
            group: read_u64(24),
            kind: Kind::from_byte(bytes[6]),
        })
    }

    /// The size of the frame, including header and padding.
    pub(crate) fn padded(&self) -> u64 {
        padded(u64::from(self.body_bytes))
    }
}

/// Encodes a whole frame for segment `id`, filling in the body length and checksum.
pub(crate) fn frame(id: SegmentId, header: FrameHeader, body: &[u8]) -> Vec<u8> {
    let header = FrameHeader { body_crc: crc32fast::hash(body), body_bytes: body.len() as u32, ..header };
    let mut bytes = [&header.encode(id), body].concat();
    bytes.resize(header.padded() as usize, 0);
    bytes
}

/// The state of a group apart from its entries. Each `Begin` frame repeats it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupMeta {
    pub(crate) purged: LogId,
    pub(crate) last: LogId,
    /// The highest commit index passed to an append.
    pub(crate) commit_hint: Index,
    pub(crate) hard_state: RawHardState,
}

/// A hard state with the vote in encoded form, so that the I/O threads need no codec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RawHardState {
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) vote: Option<Vec<u8>>,
    pub(crate) store: u128,
    /// `None` in version 1 of the hard state.
    pub(crate) later: Option<Box<LaterFields>>,
}

/// The fields that versions 2 and 3 of the hard state add.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaterFields {
    pub(crate) version: u8,
    pub(crate) cluster: ClusterId,
    pub(crate) promise_ms: u64,
    pub(crate) contradicted_at: Option<LogId>,
    pub(crate) diverged_at: Option<Index>,
    pub(crate) clock_offset_ms: i64,
    pub(crate) clock_epoch: Term,
    pub(crate) superseded_by: ClusterId,
    pub(crate) disputed_at: Option<Index>,
}

impl RawHardState {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        // The upper half of the word that says whether there is a vote. It is 0 in version 1.
        let version = self.later.as_ref().map_or(0, |later| u32::from(later.version));
        out.extend(self.term.to_le_bytes());
        out.extend(self.commit.to_le_bytes());
        out.extend((version << 16 | u32::from(self.vote.is_some())).to_le_bytes());
        out.extend((self.vote.as_ref().map_or(0, Vec::len) as u32).to_le_bytes());
        out.extend(self.vote.as_deref().unwrap_or_default());
        out.extend(self.store.to_le_bytes());
        if let Some(later) = &self.later {
            later.encode(out);
        }
    }

    fn take(from: &mut Decoder<'_>) -> Option<Self> {
        let (term, commit) = (from.read_u64()?, from.read_u64()?);
        let (word, length) = (from.read_u32()?, from.read_u32()?);
        let (vote, store) = (from.bytes(length as usize)?, from.read_u128()?);
        let vote = if_present(word & 0xffff, vote.to_vec())?;
        let later = match word >> 16 {
            0 => None,
            version @ (2 | 3) => Some(Box::new(LaterFields::take(version as u8, from)?)),
            _ => return None,
        };
        Some(Self { term, commit, vote, store, later })
    }
}

impl LaterFields {
    fn encode(&self, out: &mut Vec<u8>) {
        let Self {
            version,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
        } = *self;
        out.extend(cluster.bits().to_le_bytes());
        out.extend(promise_ms.to_le_bytes());
        out.extend(u32::from(contradicted_at.is_some()).to_le_bytes());
        out.extend(purge_body(contradicted_at.unwrap_or_default()));
        out.extend(u32::from(diverged_at.is_some()).to_le_bytes());
        out.extend(diverged_at.unwrap_or_default().to_le_bytes());
        out.extend(clock_offset_ms.to_le_bytes());
        if 2 < version {
            out.extend(clock_epoch.to_le_bytes());
            out.extend(superseded_by.bits().to_le_bytes());
            out.extend(u32::from(disputed_at.is_some()).to_le_bytes());
            out.extend(disputed_at.unwrap_or_default().to_le_bytes());
        }
    }

    fn take(version: u8, from: &mut Decoder<'_>) -> Option<Self> {
        let second = Self {
            version,
            cluster: ClusterId::new(from.read_u128()?),
            promise_ms: from.read_u64()?,
            contradicted_at: if_present(from.read_u32()?, from.log_id()?)?,
            diverged_at: if_present(from.read_u32()?, from.read_u64()?)?,
            clock_offset_ms: from.read_u64()?.cast_signed(),
            ..Self::default()
        };
        if version == 2 {
            return Some(Self { clock_epoch: second.clock_offset_ms.cast_unsigned(), ..second });
        }
        Some(Self {
            clock_epoch: from.read_u64()?,
            superseded_by: ClusterId::new(from.read_u128()?),
            disputed_at: if_present(from.read_u32()?, from.read_u64()?)?,
            ..second
        })
    }
}

/// Decodes an optional value. Returns `None` unless `flag` is 1, or both are zero.
fn if_present<T: Default + PartialEq>(flag: u32, value: T) -> Option<Option<T>> {
    match flag {
        0 if value == T::default() => Some(None),
        1 => Some(Some(value)),
        _ => None,
    }
}

/// A decoded frame body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrameBody<'a> {
    Begin {
        /// The end offset of the frames in the previous segment, or 0 in segment 1.
        previous_end: u64,
        groups: Vec<(u64, GroupMeta)>,
    },
    HardState(RawHardState),
    Entries {
        first: Index,
        commit: Index,
        count: u32,
        records: &'a [u8],
        /// Whether these are relocated copies of existing entries.
        is_moved: bool,
    },
    Truncate {
        from: Index,
    },
    Purge {
        upto: LogId,
    },
    Fill,
    Idle,
    Closed,
    Removed,
}

impl<'a> FrameBody<'a> {
    /// Returns `None` if `body` does not have the layout of `kind`.
    pub(crate) fn decode(kind: Kind, body: &'a [u8]) -> Option<Self> {
        let mut from = Decoder(body);
        let decoded = match kind {
            Kind::Begin => {
                let previous_end = from.read_u64()?;
                let count = from.read_u64()?;
                let mut groups = Vec::new();
                for _ in 0..count {
                    let id = from.read_u64()?;
                    let (purged, last, commit_hint) = (from.log_id()?, from.log_id()?, from.read_u64()?);
                    groups.push((
                        id,
                        GroupMeta { purged, last, commit_hint, hard_state: RawHardState::take(&mut from)? },
                    ));
                }
                FrameBody::Begin { previous_end, groups }
            }
            Kind::HardState => FrameBody::HardState(RawHardState::take(&mut from)?),
            Kind::Entries | Kind::Relocated => {
                let (first, commit) = (from.read_u64()?, from.read_u64()?);
                let (count, zero) = (from.read_u32()?, from.read_u32()?);
                let records = std::mem::take(&mut from.0);
                if zero != 0 {
                    return None;
                }
                FrameBody::Entries { first, commit, count, records, is_moved: kind == Kind::Relocated }
            }
            Kind::Truncate => FrameBody::Truncate { from: from.read_u64()? },
            Kind::Purge => FrameBody::Purge { upto: from.log_id()? },
            Kind::Fill => {
                from.0 = &[];
                FrameBody::Fill
            }
            Kind::Idle => FrameBody::Idle,
            Kind::Closed => FrameBody::Closed,
            Kind::Removed => FrameBody::Removed,
            Kind::Unknown => return None,
        };
        from.0.is_empty().then_some(decoded)
    }
}

/// Encodes the body of a `Begin` frame.
pub(crate) fn begin_body(previous_end: u64, groups: &[(u64, GroupMeta)]) -> Vec<u8> {
    let mut body = Vec::new();
    body.extend(previous_end.to_le_bytes());
    body.extend((groups.len() as u64).to_le_bytes());
    for (id, GroupMeta { purged, last, commit_hint, hard_state }) in groups {
        for number in [*id, purged.term, purged.index, last.term, last.index, *commit_hint] {
            body.extend(number.to_le_bytes());
        }
        hard_state.encode(&mut body);
    }
    body
}

/// Encodes the body of a `Purge` frame.
pub(crate) fn purge_body(upto: LogId) -> [u8; 16] {
    let mut body = [0; 16];
    body[..8].copy_from_slice(&upto.term.to_le_bytes());
    body[8..].copy_from_slice(&upto.index.to_le_bytes());
    body
}

/// Encodes the fields that precede the records in an entries frame.
pub(crate) fn entries_prefix(first: Index, commit: Index, count: u32) -> [u8; ENTRIES_PREFIX_BYTES] {
    let mut body = [0; ENTRIES_PREFIX_BYTES];
    body[..8].copy_from_slice(&first.to_le_bytes());
    body[8..16].copy_from_slice(&commit.to_le_bytes());
    body[16..20].copy_from_slice(&count.to_le_bytes());
    body
}

/// A cursor that reads little-endian values.
struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (front, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(front)
    }

    fn read_u128(&mut self) -> Option<u128> {
        Some(u128::from_le_bytes(*self.bytes(16)?.first_chunk()?))
    }

    fn read_u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.bytes(8)?.try_into().expect("eight bytes")))
    }

    fn read_u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.bytes(4)?.try_into().expect("four bytes")))
    }

    fn log_id(&mut self) -> Option<LogId> {
        Some(LogId::new(self.read_u64()?, self.read_u64()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: SegmentId = SegmentId { log: 0x0807, number: 9 };

    fn frame_of(kind: Kind, body: &[u8]) -> Vec<u8> {
        let header =
            FrameHeader { body_crc: 0, body_bytes: 0, sequence: 0x0102, synced: 0x0101, group: 3, kind };
        frame(SEGMENT, header, body)
    }

    /// The expected header of [`frame_of`], without its checksum.
    fn header_of(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![7, 8, kind, 0, 2, 1, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0, 0, 0, 0, 0];
        bytes.extend([3, 0, 0, 0, 0, 0, 0, 0, body.len() as u8, 0, 0, 0]);
        bytes.extend(crc32fast::hash(body).to_le_bytes());
        bytes
    }

    #[test]
    fn frames_match_the_spec_and_round_trip() {
        let hard_state =
            |vote: Option<Vec<u8>>| RawHardState { term: 4, commit: 5, vote, store: 6, later: None };
        let hard_body = |vote: &[u8], has: u8| {
            let mut body = vec![4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, has, 0, 0, 0];
            body.extend([vote.len() as u8, 0, 0, 0]);
            body.extend(vote);
            body.extend([6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            body
        };
        let encode = |hard_state: &RawHardState| {
            let mut body = Vec::new();
            hard_state.encode(&mut body);
            body
        };
        let meta = GroupMeta {
            purged: LogId::new(1, 2),
            last: LogId::new(3, 6),
            commit_hint: 6,
            hard_state: hard_state(Some(vec![8])),
        };
        let mut begin = vec![0, 16, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
        for number in [3, 1, 2, 3, 6, 6] {
            begin.extend([number, 0, 0, 0, 0, 0, 0, 0]);
        }
        begin.extend(hard_body(&[8], 1));
        let entries = [&entries_prefix(2, 1, 1)[..], b"records"].concat();
        let entries_expected =
            [&[2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0], &b"records"[..]];
        let groups = [(3, meta)];
        let later = LaterFields {
            cluster: ClusterId::new(7),
            promise_ms: 8,
            contradicted_at: Some(LogId::new(9, 10)),
            diverged_at: Some(11),
            clock_offset_ms: 12,
            clock_epoch: 12,
            version: 2,
            ..LaterFields::default()
        };
        let second = RawHardState { later: Some(Box::new(later)), ..hard_state(Some(vec![3])) };
        let mut second_body = hard_body(&[3], 1);
        second_body[18] = 2;
        for (number, bytes) in [(7, 16), (8, 8), (1, 4), (9, 8), (10, 8), (1, 4), (11, 8), (12, 8)] {
            second_body.extend(&u128::to_le_bytes(number)[..bytes]);
        }
        let (superseded_by, disputed_at) = (ClusterId::new(14), Some(15));
        let later = LaterFields { version: 3, clock_epoch: 13, superseded_by, disputed_at, ..later };
        let third = RawHardState { later: Some(Box::new(later)), ..second.clone() };
        let mut third_body = second_body.clone();
        third_body[18] = 3;
        for (number, bytes) in [(13, 8), (14, 16), (1, 4), (15, 8)] {
            third_body.extend(&u128::to_le_bytes(number)[..bytes]);
        }
        let cases = [
            (Kind::HardState, encode(&third), third_body, FrameBody::HardState(third)),
            (Kind::HardState, encode(&second), second_body, FrameBody::HardState(second)),
            (
                Kind::Begin,
                begin_body(4096, &groups),
                begin,
                FrameBody::Begin { previous_end: 4096, groups: groups.to_vec() },
            ),
            (
                Kind::HardState,
                encode(&hard_state(None)),
                hard_body(&[], 0),
                FrameBody::HardState(hard_state(None)),
            ),
            (
                Kind::HardState,
                encode(&hard_state(Some(vec![]))),
                hard_body(&[], 1),
                FrameBody::HardState(hard_state(Some(vec![]))),
            ),
            (
                Kind::HardState,
                encode(&hard_state(Some(vec![9, 8]))),
                hard_body(&[9, 8], 1),
                FrameBody::HardState(hard_state(Some(vec![9, 8]))),
            ),
            (
                Kind::Entries,
                entries.clone(),
                entries_expected.concat(),
                FrameBody::Entries { first: 2, commit: 1, count: 1, records: b"records", is_moved: false },
            ),
            (
                Kind::Relocated,
                entries,
                entries_expected.concat(),
                FrameBody::Entries { first: 2, commit: 1, count: 1, records: b"records", is_moved: true },
            ),
            (
                Kind::Truncate,
                7_u64.to_le_bytes().to_vec(),
                vec![7, 0, 0, 0, 0, 0, 0, 0],
                FrameBody::Truncate { from: 7 },
            ),
            (
                Kind::Purge,
                purge_body(LogId::new(2, 5)).to_vec(),
                vec![2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
                FrameBody::Purge { upto: LogId::new(2, 5) },
            ),
            (Kind::Fill, vec![0; 9], vec![0; 9], FrameBody::Fill),
            (Kind::Idle, vec![], vec![], FrameBody::Idle),
            (Kind::Closed, vec![], vec![], FrameBody::Closed),
            (Kind::Removed, vec![], vec![], FrameBody::Removed),
        ];
        for (number, (kind, body, expected, decoded)) in cases.into_iter().enumerate() {
            assert_eq!(body, expected, "{kind:?}");
            let bytes = frame_of(kind, &body);
            let mut all = bytes[..4].to_vec();
            all.extend(header_of(kind as u8, &body));
            all.extend(&body);
            all.resize(all.len().next_multiple_of(8), 0);
            assert_eq!(bytes, all, "{number}: {kind:?}");
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(&[7, 8, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
            hasher.update(&bytes[4..FRAME_HEADER_BYTES]);
            assert_eq!(bytes[..4], hasher.finalize().to_le_bytes());
            let header = FrameHeader::decode(&bytes, SEGMENT).unwrap();
            assert_eq!(
                (header.kind, header.padded(), header.sequence, header.synced, header.group),
                (kind, all.len() as u64, 0x0102, 0x0101, 3)
            );
            assert_eq!(
                FrameHeader::decode(&bytes, SegmentId { number: 8, ..SEGMENT }),
                None,
                "in another segment"
            );
            assert_eq!(
                FrameHeader::decode(&bytes, SegmentId { log: 0x10807, ..SEGMENT }),
                None,
                "in another log"
            );
            assert_eq!(FrameBody::decode(kind, &body), Some(decoded));
            if !matches!(kind, Kind::Entries | Kind::Relocated | Kind::Fill) {
                for len in 0..body.len() {
                    assert_eq!(FrameBody::decode(kind, &body[..len]), None, "{kind:?} truncated to {len}");
                }
                assert_eq!(
                    FrameBody::decode(kind, &[&body[..], &[0]].concat()),
                    None,
                    "{kind:?} with a trailing byte"
                );
            }
        }
    }

    #[test]
    fn any_bit_flip_fails_a_checksum() {
        let good = frame_of(Kind::Truncate, &7_u64.to_le_bytes());
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let header = FrameHeader::decode(&bytes, SEGMENT);
            assert_eq!(
                header.is_some(),
                FRAME_HEADER_BYTES <= bit / 8,
                "bit {bit}: the header must decode only if it is intact"
            );
            let is_intact =
                header.is_some_and(|header| header.body_crc == crc32fast::hash(&bytes[FRAME_HEADER_BYTES..]));
            assert!(!is_intact, "bit {bit}");
        }
        assert_eq!(FrameHeader::decode(&[0; 64], SEGMENT), None, "zeros");
        assert_eq!(FrameHeader::decode(&good[..FRAME_HEADER_BYTES - 1], SEGMENT), None);
    }

    #[test]
    fn rejects_begin_frame_with_excessive_group_count() {
        let mut body = begin_body(0, &[]);
        body[8..16].copy_from_slice(&u64::MAX.to_le_bytes());
        assert_eq!(FrameBody::decode(Kind::Begin, &body), None);
    }
}
