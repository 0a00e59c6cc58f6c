//! `Region`: a range of keys, and the group that keeps it.

use std::fmt;

use openconsensus::GroupId;
use serde::{Deserialize, Serialize};

/// A key: any bytes. Keys are in the order of their bytes.
pub type Key = Vec<u8>;

/// A range of keys, and the Raft group that keeps it. Each key belongs to one region.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("shard", "range"))]
pub struct Region {
    /// Its group.
    pub id: GroupId,
    /// The first key that belongs to it.
    #[serde(with = "serde_bytes")]
    pub start: Key,
    /// The exclusive end of its range; empty for no end.
    #[serde(with = "serde_bytes")]
    pub end: Key,
    /// The next region, if there is one. Only the region directly before another one names it here. After the two are joined no region names it, and
    /// its number is never given again.
    pub next: Option<GroupId>,
    /// Grows whenever its borders change. Of two regions that overlap, the one with the greater number is right. 0 is that of a replica which does
    /// not know its region yet.
    pub version: u64,
    /// It has given up its keys for good. The region before it gets them.
    pub is_closed: bool,
}

impl Region {
    /// The region that has all keys.
    pub fn of_all_keys(id: GroupId) -> Self {
        Self { id, version: 1, ..Self::default() }
    }

    /// Whether `key` belongs to it.
    pub fn contains(&self, key: &[u8]) -> bool {
        0 < self.version && !self.is_closed && self.has(key)
    }

    /// Whether `key` is between its borders.
    pub fn has(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.is_before_end(key)
    }

    /// Whether `key` is before its end, or there is no end.
    pub fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.is_empty() || key < self.end.as_slice()
    }

    /// Whether there is a key that belongs to both.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_before_end(&other.start) && other.is_before_end(&self.start)
    }

    /// The two regions that it becomes when it is split before `key`. `None` if one of them would have no keys.
    pub fn split(&self, key: &[u8], id: GroupId) -> Option<(Self, Self)> {
        let version = self.version + 1;
        let left = Self { end: key.into(), next: Some(id), version, ..self.clone() };
        let right = Self { id, start: key.into(), version, ..self.clone() };
        (self.contains(key) && self.start != key).then_some((left, right))
    }

    /// What it becomes when it gives up its keys. `None` if there is no region before it.
    pub fn closed(&self) -> Option<Self> {
        let is_first = self.start.is_empty();
        (!is_first).then(|| Self { version: self.version + 1, is_closed: true, ..self.clone() })
    }

    /// What it becomes together with the next region, which has given up its keys. `None` if `right` is another one.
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

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, start, end, version, .. } = self;
        let closed = if self.is_closed { ", closed" } else { "" };
        write!(f, "region {id} [{}, {}) v{version}{closed}", start.escape_ascii(), end.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(start: &str, end: &str) -> Region {
        Region { id: 7, start: start.into(), end: end.into(), next: Some(8), version: 3, ..Region::default() }
    }

    #[test]
    fn a_key_belongs_to_a_region_from_its_start_to_before_its_end_and_an_empty_end_is_infinity() {
        let some = region("b", "d");
        assert_eq!(
            ["a", "b", "c\u{7f}", "d"].map(|key| some.contains(key.as_bytes())),
            [false, true, true, false]
        );
        assert!(region("b", "").contains(b"zzz") && !region("b", "").contains(b"a"));
        assert!(Region::of_all_keys(1).contains(b""));
        assert!(!Region::default().contains(b"a"), "a replica that does not know its region has none");
    }

    #[test]
    fn the_halves_of_a_region_cover_exactly_what_it_had() {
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
        assert!(region("b", "f").split(b"b", 9).is_none(), "one half would have no keys");
        assert!(region("b", "f").split(b"f", 9).is_none());
    }
    /// A message that came late would have joined the old data of a region a second time, when its neighbour had been split at the same key again.
    #[test]
    fn a_region_is_joined_once_to_the_one_before_it_and_only_when_it_has_given_up_its_keys() {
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
        assert!(
            closed.joined(&right.closed().unwrap()).is_none(),
            "it has no keys to which others could be joined"
        );
        assert!(region("", "d").closed().is_none(), "nobody would get the keys");
    }
}
