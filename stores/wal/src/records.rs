//! Parses the records of `EncodedEntries` without decoding their payloads.

use std::ops::Range;

use bytes::Bytes;
use openconsensus::{Index, LogId, Term};

/// A record header is the length of the rest (4 bytes), the kind (1), the term (8) and the timestamp (8).
const LENGTH_BYTES: usize = 4;
const RECORD_HEADER_BYTES: usize = LENGTH_BYTES + 17;
const MEMBERSHIP: u8 = 2;
const KIND_MAX: u8 = 3;

/// What the index needs to know about consecutive entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) count: u32,
    pub(crate) first: LogId,
    /// Each later entry whose term differs from that of its predecessor.
    pub(crate) term_changes: Vec<LogId>,
    pub(crate) last_term: Term,
    /// The indexes of the membership entries.
    pub(crate) memberships: Vec<Index>,
}

impl Summary {
    /// The last entry. `count` must not be 0.
    pub(crate) fn last(&self) -> LogId {
        LogId::new(self.last_term, self.first.index + u64::from(self.count) - 1)
    }

    fn push(&mut self, index: Index, record: &Record) {
        if self.count == 0 {
            self.first = LogId::new(record.term, index);
        } else if record.term != self.last_term {
            self.term_changes.push(LogId::new(record.term, index));
        }
        self.last_term = record.term;
        if record.is_membership {
            self.memberships.push(index);
        }
        self.count += 1;
    }
}

/// A parsed record header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    /// The size of the record, including its header.
    pub(crate) bytes: usize,
    term: Term,
    is_membership: bool,
}

impl Record {
    /// Parses the record at the start of `bytes`. Returns `None` if it is malformed or incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let header = bytes.first_chunk::<RECORD_HEADER_BYTES>()?;
        let length = u32::from_le_bytes(*header.first_chunk().expect("four bytes")) as usize;
        let term = u64::from_le_bytes(*header[LENGTH_BYTES + 1..].first_chunk().expect("eight bytes"));
        let (total, kind) = (LENGTH_BYTES + length, header[LENGTH_BYTES]);
        let is_valid = RECORD_HEADER_BYTES <= total && total <= bytes.len() && kind <= KIND_MAX;
        is_valid.then_some(Self { bytes: total, term, is_membership: kind == MEMBERSHIP })
    }
}

/// Adds records to `summary` while they fit into `bytes_max`, and returns their size. An empty summary takes
/// one record of any size. Returns `None` if a record is malformed or its term decreases.
fn take(records: &[u8], first: Index, bytes_max: u64, summary: &mut Summary) -> Option<usize> {
    let mut at = 0;
    while at < records.len() {
        let record = Record::parse(&records[at..])?;
        if bytes_max < (at + record.bytes) as u64 && summary.count > 0 {
            break;
        }
        if summary.count > 0 && record.term < summary.last_term {
            return None;
        }
        summary.push(first + u64::from(summary.count), &record);
        at += record.bytes;
    }
    Some(at)
}

/// The records of one frame: a byte range that may span several buffers.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    parts: &'a [Bytes],
    /// The start within the first part.
    offset: usize,
    pub(crate) bytes: usize,
}

impl<'a> Span<'a> {
    pub(crate) const EMPTY: Self = Self { parts: &[], offset: 0, bytes: 0 };

    /// Each buffer with its share of the range.
    pub(crate) fn pieces(mut self) -> impl Iterator<Item = (&'a Bytes, Range<usize>)> {
        self.parts.iter().map_while(move |part| {
            (0 < self.bytes).then(|| {
                let start = std::mem::take(&mut self.offset);
                let range = start..part.len().min(start + self.bytes);
                self.bytes -= range.len();
                (part, range)
            })
        })
    }
}

/// Splits the records of an append into frames.
pub(crate) struct RecordSplitter<'a> {
    parts: &'a [Bytes],
    /// The offset of the next record in the first part.
    offset: usize,
}

impl<'a> RecordSplitter<'a> {
    pub(crate) fn new(parts: &'a [Bytes]) -> Self {
        Self { parts, offset: 0 }
    }

    /// Takes the records for the next frame, starting at entry `first`: as many as fit into `bytes_max`, and
    /// at least one. Returns `None` when no records remain.
    pub(crate) fn take(
        &mut self,
        first: Index,
        bytes_max: u64,
    ) -> Result<Option<(Span<'a>, Summary)>, String> {
        let mut summary = Summary::default();
        let mut span = Span { parts: self.parts, offset: self.offset, bytes: 0 };
        let mut left = bytes_max;
        while let Some(part) = self.parts.first() {
            let taken = take(&part[self.offset..], first, left, &mut summary);
            let taken =
                taken.ok_or_else(|| format!("the records of entries from {first} on are malformed"))?;
            span.bytes += taken;
            self.offset += taken;
            left = left.saturating_sub(taken as u64);
            if self.offset < part.len() {
                break;
            }
            self.parts = &self.parts[1..];
            self.offset = 0;
        }
        Ok((0 < summary.count).then_some((span, summary)))
    }
}

/// Summarizes `records`. Returns `None` unless they are exactly `count` well-formed records, and `first` and
/// `count` are nonzero.
pub(crate) fn summarize(records: &[u8], first: Index, count: u32) -> Option<Summary> {
    let mut summary = Summary::default();
    take(records, first, u64::MAX, &mut summary)?;
    (summary.count == count && 0 < count && 0 < first).then_some(summary)
}

#[cfg(test)]
mod tests {
    use openconsensus::{Entries, Entry, Membership, Payload, PostcardCodec};
    use openconsensus_memstore::kv::{Command, Kv};

    use super::*;

    fn records(entries: Vec<Entry<Kv>>) -> Vec<u8> {
        Entries::from(entries).encoded::<PostcardCodec>().unwrap().parts().concat()
    }

    fn entry(term: Term, index: Index, payload: Payload<Kv>) -> Entry<Kv> {
        Entry::new(LogId::new(term, index), payload)
    }

    #[test]
    fn summarizes_records_without_a_codec() {
        let bytes = records(vec![
            entry(1, 5, Payload::Blank),
            entry(1, 6, Payload::Command(Command::Put { key: "k".into(), value: "v".into() })),
            entry(3, 7, Payload::Membership(Membership::of_voters([(1, "a".into())].into()))),
            entry(4, 8, Payload::Blank),
            entry(4, 9, Payload::Membership(Membership::of_voters([(1, "a".into())].into()))),
        ]);
        let expected = Summary {
            count: 5,
            first: LogId::new(1, 5),
            term_changes: vec![LogId::new(3, 7), LogId::new(4, 8)],
            last_term: 4,
            memberships: vec![7, 9],
        };
        assert_eq!(summarize(&bytes, 5, 5), Some(expected));
        assert_eq!(summarize(&bytes, 5, 4), None);
        assert_eq!(summarize(&bytes, 5, 6), None);
        assert_eq!(summarize(&bytes, 0, 5), None);
        assert_eq!(summarize(&[], 1, 0), None);
        for len in 1..bytes.len() {
            assert_eq!(summarize(&bytes[..len], 5, 5), None, "truncated to {len}");
        }
    }

    #[test]
    fn limit_takes_whole_records_and_at_least_one() {
        let bytes = records((1..=3).map(|index| entry(1, index, Payload::Blank)).collect());
        for (limit, count) in [(0, 1), (21, 1), (41, 1), (42, 2), (62, 2), (63, 3), (u64::MAX, 3)] {
            let mut summary = Summary::default();
            assert_eq!(take(&bytes, 1, limit, &mut summary), Some(21 * count as usize), "{limit}");
            assert_eq!(summary.count, count);
        }
    }

    #[test]
    fn frames_span_buffer_boundaries() {
        let blanks =
            |range: Range<Index>| records(range.map(|index| entry(1, index, Payload::Blank)).collect());
        let parts = [1..4, 4..5, 5..10].map(|range| Bytes::from(blanks(range)));
        for count in 1..=9 {
            let mut splitter = RecordSplitter::new(&parts);
            for first in (1..10).step_by(count as usize) {
                let (span, _) = splitter.take(first, 21 * count).unwrap().unwrap();
                let pieces: Vec<_> = span.pieces().map(|(part, range)| &part[range]).collect();
                assert_eq!(pieces.concat(), blanks(first..10.min(first + count)));
            }
            assert!(splitter.take(10, 21).unwrap().is_none());
        }
    }

    #[test]
    fn rejects_decreasing_terms() {
        let bytes = [records(vec![entry(2, 1, Payload::Blank)]), records(vec![entry(1, 2, Payload::Blank)])];
        assert_eq!(summarize(&bytes.concat(), 1, 2), None);
    }
}
