//! Finds a field of a MessagePack value that its type did not read.
//!
//! serde ignores unknown fields, so a replica would diverge and a state would lose data. The decoded value is
//! encoded again, and both encodings are compared by path and name. A field that is missing from the second
//! was dropped, unless the type read it under an alias or converted it. Outside `tag`, `untagged` and
//! `flatten`, the deserializer has seen which. Inside, serde does not tell it, so the value is replaced with
//! a probe and decoded once more: a type that reads the field fails or returns something else.

use std::collections::{BTreeMap, BTreeSet};

use super::notes::Notes;
use super::options::UnknownFields;
use super::raw::{Kind, Raw, hash};

/// An array that hardly any type accepts, and that [`RemovedField`](super::RemovedField) rejects.
const PROBE: &[u8] = b"\x93\xa6\0probe\xc3\xc0";
pub(super) const PROBE_TEXT: &str = "\0probe";
/// The same, but `RemovedField` accepts it.
const SECOND_PROBE: &[u8] = b"\x93\xa6\0other\xc3\xc0";

/// A probe decodes the whole value, which may have a million fields of one name. Up to this size, it is
/// cheap.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// In a small value, this many fields of each name are always probed.
const PROBES_PER_NAME: usize = 8;
/// Beyond those, only the first in each shape of struct is probed, up to this number.
const PROBES_PER_NAME_MAX: usize = 32;
/// Where paths cannot be compared, this many names are probed even if the type has written them elsewhere.
const NAMES_WITHOUT_PATH: usize = 32;
/// If more names are missing, the value is rejected unchecked.
const NAMES_MAX: usize = 1024;

/// Decodes bytes as the type, and encodes the result. `None` if that fails.
pub(super) type Recode<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// The name of a field of `stored` that was dropped, and that `unknown` does not allow to drop. `kept` is the
/// encoding of the value that was decoded from `stored`, with `notes`.
pub(super) fn find_dropped(
    stored: Raw<'_>,
    kept: Raw<'_>,
    notes: &Notes,
    unknown: UnknownFields,
    recode: Recode<'_>,
) -> Option<String> {
    let mut walk = Walk {
        stored,
        kept,
        notes,
        recode,
        droppable: if unknown == UnknownFields::RejectUnlessEmpty {
            Droppable::Empty
        } else {
            Droppable::Nil
        },
        dropped: Droppable::Nothing,
        safe: Droppable::Empty,
        probed: BTreeMap::new(),
        surplus: None,
    };
    let mut result = walk.compare(stored, Some(kept));
    if result.is_ok() && walk.safe < walk.dropped {
        walk.droppable = walk.safe;
        result = walk.compare(stored, Some(kept));
    }
    result.err().map(Raw::name)
}

/// A class of values. Each includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Droppable {
    Nothing,
    Nil,
    Empty,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Read,
    /// Discarded on purpose, with all that it contains.
    Removed,
    Dropped,
}

struct Walk<'a> {
    stored: Raw<'a>,
    kept: Raw<'a>,
    notes: &'a Notes,
    recode: Recode<'a>,
    /// What the type may drop, and what the walk has let pass for that reason.
    droppable: Droppable,
    dropped: Droppable,
    /// What is safe to drop, given the defaults that the type has filled in. One of them may be a dropped
    /// field under its new name.
    safe: Droppable,
    /// The shapes in which each name was probed. A name whose value reappears under another name counts
    /// separately.
    probed: BTreeMap<(Raw<'a>, bool), Vec<(u64, Fate)>>,
    /// How many more times each key occurs in `stored` than in `kept`.
    surplus: Option<BTreeMap<Raw<'a>, isize>>,
}

/// The error is the key that was dropped.
type Walked<'a> = Result<(), Raw<'a>>;

impl<'a> Walk<'a> {
    /// `kept` is the value at the same path, if there is one.
    fn compare(&mut self, stored: Raw<'a>, kept: Option<Raw<'a>>) -> Walked<'a> {
        if Some(stored) == kept {
            return Ok(());
        }
        let kept = kept.filter(|kept| kept.kind() == stored.kind());
        match stored.kind() {
            Kind::Map => self.compare_maps(stored, kept),
            Kind::Array => {
                // A set may have moved its elements.
                let elements = || kept.into_iter().flat_map(Raw::children);
                let mut lost = BTreeMap::<u64, isize>::new();
                if kept.is_some() {
                    stored.children().for_each(|element| *lost.entry(element.digest()).or_default() += 1);
                    elements().for_each(|element| *lost.entry(element.digest()).or_default() -= 1);
                }
                let pairs = stored.children().zip(elements().map(Some).chain(std::iter::repeat(None)));
                pairs
                    .filter(|(stored, _)| kept.is_none() || 0 < lost[&stored.digest()])
                    .try_for_each(|(stored, kept)| self.compare(stored, kept))
            }
            Kind::Nil | Kind::Text | Kind::Scalar => Ok(()),
        }
    }

    fn compare_maps(&mut self, stored: Raw<'a>, kept: Option<Raw<'a>>) -> Walked<'a> {
        let mut added: BTreeMap<_, _> = kept.into_iter().flat_map(Raw::entries).collect();
        let mut missing = Vec::new();
        for (key, value) in stored.entries() {
            match added.remove(&key) {
                Some(kept) => self.compare(value, Some(kept))?,
                None => missing.push((key, value)),
            }
        }
        if let Some(is_nil) = added.values().map(|value| value.kind() == Kind::Nil).min() {
            self.safe = self.safe.min(if is_nil { Droppable::Nil } else { Droppable::Nothing });
        }
        if missing.is_empty() {
            return Ok(());
        }
        let (added, shape): (BTreeSet<_>, _) =
            (added.into_values().map(Raw::digest).collect(), shape(stored));
        for (key, value) in missing {
            let reappears = !added.is_empty() && added.contains(&value.digest());
            let fate = if matches!(key.kind(), Kind::Array | Kind::Map) {
                self.compare(key, None).map(|()| Fate::Read)?
            } else if self.may_drop(value) {
                Fate::Removed
            } else if self.notes.was_ignored(key.0) {
                Fate::Dropped
            } else if (key.kind() == Kind::Text && !self.notes.is_buffered())
                || (kept.is_none() && !self.is_worth_a_probe(key, reappears))
            {
                Fate::Read
            } else {
                self.probe(key, value, reappears, shape)
            };
            match fate {
                Fate::Dropped => return Err(key),
                Fate::Read if !reappears => self.compare(value, None)?,
                Fate::Read | Fate::Removed => {}
            }
        }
        Ok(())
    }

    fn may_drop(&mut self, value: Raw<'_>) -> bool {
        let class = if value.kind() == Kind::Nil { Droppable::Nil } else { Droppable::Empty };
        let may_drop = value.is_empty() && class <= self.droppable;
        if may_drop {
            self.dropped = self.dropped.max(class);
        }
        may_drop
    }

    fn is_small(&self) -> bool {
        self.stored.0.len() <= SMALL_BYTES_MAX
    }

    /// Below an alias or a conversion the paths differ, so every key looks missing, even those of a large
    /// map.
    fn is_worth_a_probe(&mut self, key: Raw<'a>, reappears: bool) -> bool {
        let is_cheap = self.is_small() || !self.probed.contains_key(&(key, reappears));
        (is_cheap && self.probed.len() < NAMES_WITHOUT_PATH) || self.has_surplus(key)
    }

    fn has_surplus(&mut self, key: Raw<'a>) -> bool {
        fn count<'a>(value: Raw<'a>, step: isize, counts: &mut BTreeMap<Raw<'a>, isize>) {
            if value.kind() == Kind::Map {
                value.entries().for_each(|(key, _)| *counts.entry(key).or_default() += step);
            }
            value.children().for_each(|child| count(child, step, counts));
        }
        let surplus = self.surplus.get_or_insert_with(|| {
            let mut counts = BTreeMap::new();
            count(self.stored, 1, &mut counts);
            count(self.kept, -1, &mut counts);
            counts
        });
        surplus.get(&key).is_some_and(|surplus| 0 < *surplus)
    }

    fn probe(&mut self, key: Raw<'a>, value: Raw<'a>, reappears: bool, shape: u64) -> Fate {
        if NAMES_MAX < self.probed.len() {
            return Fate::Dropped;
        }
        let always = if self.is_small() { PROBES_PER_NAME } else { 1 };
        let probed = self.probed.entry((key, reappears)).or_default();
        let alike = probed.iter().find(|(other, _)| *other == shape);
        match alike.or(probed.get(PROBES_PER_NAME_MAX - 1)) {
            Some((_, fate)) if always <= probed.len() => return *fate,
            Some(_) | None => {}
        }
        let changes_nothing = |probe| {
            (self.recode)(&self.stored.replace(value, probe))
                .is_some_and(|kept| Raw(&kept).digest() == self.kept.digest())
        };
        let fate = if changes_nothing(PROBE) {
            Fate::Dropped
        } else if !reappears && changes_nothing(SECOND_PROBE) {
            Fate::Removed
        } else {
            Fate::Read
        };
        probed.push((shape, fate));
        fate
    }
}

/// A hash of what hints at the type of a map: its keys, and its first value if that could be a tag.
fn shape(map: Raw<'_>) -> u64 {
    let tag = map.children().nth(1).filter(|value| value.kind() == Kind::Text);
    map.entries().fold(hash(tag.map(|tag| tag.0)), |sum, (key, _)| sum.wrapping_add(hash(key.0)))
}
