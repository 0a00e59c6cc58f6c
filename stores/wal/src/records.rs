//! The records of entries, as `EncodedEntries` lays them out: looked at without decoding a command.

use std::ops::Range;

use bytes::Bytes;
use openconsensus::{Index, LogId, Term};

/// The number of bytes that follow, the kind, the term, and the time.
const LENGTH_BYTES: usize = 4;
const HEAD_BYTES: usize = LENGTH_BYTES + 17;
const MEMBERSHIP: u8 = 2;
const KIND_MAX: u8 = 3;

/// What the index must know of consecutive entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// How many there are.
    pub(crate) count: u32,
    pub(crate) first: LogId,
    /// Each later entry whose term differs from that of its predecessor.
    pub(crate) term_changes: Vec<LogId>,
    pub(crate) last_term: Term,
    /// Those that carry a membership.
    pub(crate) memberships: Vec<Index>,
}

impl Summary {
    /// The last one. There must be some.
    pub(crate) fn last(&self) -> LogId {
        LogId::new(self.last_term, self.first.index + u64::from(self.count) - 1)
    }

    fn note(&mut self, index: Index, record: &Record) {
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

/// The head of one record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    /// With its own length and head.
    pub(crate) bytes: usize,
    term: Term,
    is_membership: bool,
}

impl Record {
    /// The record that `bytes` begin with.
    pub(crate) fn first_of(bytes: &[u8]) -> Option<Self> {
        let head = bytes.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_le_bytes(*head.first_chunk().expect("four bytes")) as usize;
        let term = u64::from_le_bytes(*head[LENGTH_BYTES + 1..].first_chunk().expect("eight bytes"));
        let (whole, kind) = (LENGTH_BYTES + length, head[LENGTH_BYTES]);
        let is_one = HEAD_BYTES <= whole && whole <= bytes.len() && kind <= KIND_MAX;
        is_one.then_some(Self { bytes: whole, term, is_membership: kind == MEMBERSHIP })
    }
}

/// As many records as fit into `bytes_max`, at least one: how many bytes they have, and what they are. `None` where
/// `records` does not begin with one, or a term falls below the one before it.
fn take(records: &[u8], first: Index, bytes_max: u64, summary: &mut Summary) -> Option<usize> {
    let mut at = 0;
    while at < records.len() {
        let record = Record::first_of(&records[at..])?;
        if bytes_max < (at + record.bytes) as u64 && summary.count > 0 {
            break;
        }
        if summary.count > 0 && record.term < summary.last_term {
            return None;
        }
        summary.note(first + u64::from(summary.count), &record);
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

/// Records that are still to be put into frames.
pub(crate) struct Rest<'a> {
    parts: &'a [Bytes],
    /// Where they begin in the first part.
    offset: usize,
}

impl<'a> Rest<'a> {
    pub(crate) fn new(parts: &'a [Bytes]) -> Self {
        Self { parts, offset: 0 }
    }

    /// The next records, which begin with entry `first` and have `bytes_max` bytes at most; at least one. `None` when there are
    /// no more.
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

/// What all of `records` are, which must be `count`.
pub(crate) fn summarize(records: &[u8], first: Index, count: u32) -> Option<Summary> {
    let mut summary = Summary::default();
    take(records, first, u64::MAX, &mut summary)?;
    (summary.count == count && 0 < count && 0 < first).then_some(summary)
}

#[cfg(test)]
mod tests {
    use openconsensus::{Entries, Entry, Membership, Payload, PostcardCodec};
    use openconsensus_memstore::kv::Kv;

    use super::*;
    use crate::testing::put;

    fn records(entries: Vec<Entry<Kv>>) -> Vec<u8> {
        Entries::from(entries).encoded::<PostcardCodec>().unwrap().parts().concat()
    }

    fn entry(term: Term, index: Index, payload: Payload<Kv>) -> Entry<Kv> {
        Entry::new(LogId::new(term, index), payload)
    }

    #[test]
    fn records_of_the_core_are_summarized_without_their_codec() {
        let bytes = records(vec![
            entry(1, 5, Payload::Blank),
            entry(1, 6, Payload::Command(put("k", "v"))),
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
            assert_eq!(summarize(&bytes[..len], 5, 5), None, "cut to {len}");
        }
    }

    #[test]
    fn a_limit_takes_whole_records_and_at_least_one() {
        let bytes = records((1..=3).map(|index| entry(1, index, Payload::Blank)).collect());
        for (limit, count) in [(0, 1), (21, 1), (41, 1), (42, 2), (62, 2), (63, 3), (u64::MAX, 3)] {
            let mut summary = Summary::default();
            assert_eq!(take(&bytes, 1, limit, &mut summary), Some(21 * count as usize), "{limit}");
            assert_eq!(summary.count, count);
        }
    }

    #[test]
    fn frames_cover_the_records_wherever_their_buffers_end() {
        let blanks =
            |range: Range<Index>| records(range.map(|index| entry(1, index, Payload::Blank)).collect());
        let parts = [1..4, 4..5, 5..10].map(|range| Bytes::from(blanks(range)));
        for count in 1..=9 {
            let mut rest = Rest::new(&parts);
            for first in (1..10).step_by(count as usize) {
                let (span, _) = rest.take(first, 21 * count).unwrap().unwrap();
                let pieces: Vec<_> = span.pieces().map(|(part, range)| &part[range]).collect();
                assert_eq!(pieces.concat(), blanks(first..10.min(first + count)));
            }
            assert!(rest.take(10, 21).unwrap().is_none());
        }
    }

    #[test]
    fn a_term_that_falls_is_no_record_of_ours() {
        let bytes = [records(vec![entry(2, 1, Payload::Blank)]), records(vec![entry(1, 2, Payload::Blank)])];
        assert_eq!(summarize(&bytes.concat(), 1, 2), None);
    }
}
