//! `Region`: a key range and the Raft group that replicates it.

use std::fmt;

use openconsensus::GroupId;
use serde::{Deserialize, Serialize};

/// A key. Keys are arbitrary bytes, in lexicographic order.
pub type Key = Vec<u8>;

/// A key range and the Raft group that replicates it. Each key belongs to one region.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("shard", "range"))]
pub struct Region {
    /// The id of its Raft group.
    pub id: GroupId,
    /// The inclusive start of its range.
    #[serde(with = "serde_bytes")]
    pub start: Key,
    /// The exclusive end of its range; empty for no end.
    #[serde(with = "serde_bytes")]
    pub end: Key,
    /// The id of the next region, if there is one. Only a region's direct predecessor refers to it. After
    /// they merge no region does, and the id is never reused.
    pub next: Option<GroupId>,
    /// The region epoch, which increases whenever the boundaries change. Of two overlapping regions, the one
    /// with the greater version is newer. It is 0 for an uninitialized replica.
    pub version: u64,
    /// Whether it is permanently closed, to be merged into the previous region.
    pub is_closed: bool,
}

impl Region {
    /// The region that covers the whole key space.
    pub fn of_all_keys(id: GroupId) -> Self {
        Self { id, version: 1, ..Self::default() }
    }

    /// Whether the region serves `key`: it is initialized, it is open, and `key` is in its range.
    pub fn contains(&self, key: &[u8]) -> bool {
        0 < self.version && !self.is_closed && self.has(key)
    }

    /// Whether `key` is in its range, even if the region is closed.
    pub fn has(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.is_before_end(key)
    }

    /// Whether `key` is before its end, or there is no end.
    pub fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.is_empty() || key < self.end.as_slice()
    }

    /// Whether the two ranges share a key.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_before_end(&other.start) && other.is_before_end(&self.start)
    }

    /// The left and right regions after a split at `key`. `None` if either range would be empty.
    pub fn split(&self, key: &[u8], id: GroupId) -> Option<(Self, Self)> {
        let version = self.version + 1;
        let left = Self { end: key.into(), next: Some(id), version, ..self.clone() };
        let right = Self { id, start: key.into(), version, ..self.clone() };
        (self.contains(key) && self.start != key).then_some((left, right))
    }

    /// The region after closing it for a merge. `None` for the first region, which has no predecessor to
    /// merge into.
    pub fn closed(&self) -> Option<Self> {
        let is_first = self.start.is_empty();
        (!is_first).then(|| Self { version: self.version + 1, is_closed: true, ..self.clone() })
    }

    /// The region after merging `right` into it. `None` unless this region is open, and `right` is its closed
    /// successor.
    pub fn joined(&self, right: &Self) -> Option<Self> {
        let version = self.version.max(right.version) + 1;
        let is_next = !self.is_closed && self.next == Some(right.id) && right.is_closed;
        is_next.then(|| Self { end: right.end.clone(), next: right.next, version, ..self.clone() })
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Without its boundaries, which are the user's keys: hosts log this.
impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, version, .. } = self;
        let closed = if self.is_closed { ", closed" } else { "" };
        write!(f, "region {id} v{version}{closed}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(start: &str, end: &str) -> Region {
        Region { id: 7, start: start.into(), end: end.into(), next: Some(8), version: 3, ..Region::default() }
    }

    #[test]
    fn range_is_half_open_and_empty_end_is_unbounded() {
        let some = region("b", "d");
        assert_eq!(
            ["a", "b", "c\u{7f}", "d"].map(|key| some.contains(key.as_bytes())),
            [false, true, true, false]
        );
        assert!(region("b", "").contains(b"zzz") && !region("b", "").contains(b"a"));
        assert!(Region::of_all_keys(1).contains(b""));
        assert!(!Region::default().contains(b"a"), "an uninitialized replica has no keys");
    }

    #[test]
    fn split_halves_cover_original_range() {
        for whole in [region("b", "f"), region("", ""), region("b", "")] {
            let (left, right) = whole.split(b"d", 9).unwrap();
            assert_eq!(
                (&left.start, &left.end, &right.start, &right.end),
                (&whole.start, &b"d".into(), &b"d".into(), &whole.end)
            );
            assert_eq!((left.id, right.id, left.version, right.version), (7, 9, 4, 4));
            assert!(!left.overlaps(&right) && left.overlaps(&whole) && right.overlaps(&whole));
            assert_eq!((left.next, right.next), (Some(9), whole.next));
        }
        assert!(region("b", "f").split(b"b", 9).is_none(), "the left range would be empty");
        assert!(region("b", "f").split(b"f", 9).is_none());
    }
    /// A delayed merge command must not bring back old data after the merged region was split at the same key
    /// again.
    #[test]
    fn only_closed_successor_merges_and_only_once() {
        let whole = region("b", "f");
        let (left, right) = whole.split(b"d", 9).unwrap();
        assert_eq!(left.joined(&right), None);
        let closed = right.closed().unwrap();
        assert!(!closed.contains(b"d") && closed.has(b"d") && closed.split(b"e", 10).is_none());
        let joined = left.joined(&closed).unwrap();
        assert_eq!(joined, Region { version: 6, ..whole });
        assert!(joined.joined(&closed).is_none());
        let (left, right) = joined.split(b"d", 11).unwrap();
        assert!((&left.end, left.version) == (&closed.start, 7) && left.joined(&closed).is_none());
        assert!(closed.joined(&right.closed().unwrap()).is_none(), "a closed region cannot absorb another");
        assert!(region("", "d").closed().is_none(), "the first region has no predecessor");
    }
}
