//! Finds a list or map of a MessagePack value whose type has dropped items, as a set does with the duplicates
//! of a list.
//!
//! The decoded value is encoded again. Sets and maps may reorder their items, so the lengths of all
//! collections at one path are compared together. A conversion may shorten a collection without a loss, for
//! example to totals. So a suspect is decoded once more with each item twice: only a type that drops items
//! returns the same value. A migration that reads a struct as a map does too, so a map counts only if one of
//! its entries has no effect on the value.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::fields::Recode;
use super::raw::{Kind, Raw};

/// A probe decodes the whole value, so they are limited for each path, and in total.
const PROBES_PER_PATH_MAX: usize = 4;
const PROBES_MAX: usize = 128;
/// Maps with more keys are not structs, so their values have one path.
const FIELDS_MAX: usize = 64;

/// Whether items of `stored` were dropped. `kept` is the encoding of the value that was decoded from it.
pub(super) fn are_dropped(stored: Raw<'_>, kept: Raw<'_>, recode: Recode<'_>) -> bool {
    Walk { stored, kept: kept.digest(), recode, probes: 0 }.compare([vec![stored], vec![kept]])
}

/// The stored and the kept values at one path.
type Path<'a> = [Vec<Raw<'a>>; 2];

struct Walk<'a> {
    stored: Raw<'a>,
    /// The digest of the decoded value.
    kept: u64,
    recode: Recode<'a>,
    probes: usize,
}

impl<'a> Walk<'a> {
    fn compare(&mut self, path: Path<'a>) -> bool {
        let has_loss = |kind| {
            let is_filled = |value: &Raw<'_>| value.kind() == kind && !value.is_empty();
            let [stored, kept] =
                path.each_ref().map(|all| Vec::from_iter(all.iter().copied().filter(is_filled)));
            !stored.is_empty()
                && stored != kept
                && (suspects(&stored, &kept)
                    .any(|suspect| self.probe(suspect) && !self.is_merged(suspect, &kept))
                    || paths_below([stored, kept], kind).into_iter().any(|path| self.compare(path)))
        };
        [Kind::Array, Kind::Map].into_iter().any(has_loss)
    }

    /// Whether the type reads `collection`, and drops its items if they repeat. A struct rejects a repeated
    /// field or a missing one.
    fn probe(&mut self, collection: Raw<'a>) -> bool {
        self.probes += 1;
        let digest = |times| self.digest_with(collection, &collection.repeat(times));
        self.probes <= PROBES_MAX
            && digest(2) == Some(self.kept)
            && digest(0).is_some_and(|empty| empty != self.kept)
    }

    /// Whether each entry of the map `suspect` counts, although the `kept` maps are shorter. A migration may
    /// read a struct as a map, and merge its fields.
    fn is_merged(&self, suspect: Raw<'a>, kept: &[Raw<'a>]) -> bool {
        // If keys collide, two of any so many entries do.
        let count = suspect.len().min(kept.iter().map(|map| map.len() + 1).max().unwrap_or(0));
        if suspect.kind() != Kind::Map || FIELDS_MAX + 1 < count || has_duplicates(suspect) {
            return false;
        }
        let digest = |is_kept: &dyn Fn(usize) -> bool| self.digest_with(suspect, &suspect.filter(is_kept));
        // A field that equals its default has no effect either, not even alone.
        let empty = digest(&|_| false);
        !(0..count)
            .any(|entry| digest(&|at| at != entry) == Some(self.kept) && digest(&|at| at == entry) != empty)
    }

    /// The digest of the value that is decoded if `other` takes the place of `part`.
    fn digest_with(&self, part: Raw<'a>, other: &[u8]) -> Option<u64> {
        (self.recode)(&self.stored.replace(part, other)).map(|kept| Raw(&kept).digest())
    }
}

/// The collections of `stored` that may have become shorter.
fn suspects<'a>(stored: &[Raw<'a>], kept: &[Raw<'a>]) -> impl Iterator<Item = Raw<'a>> {
    let mut surplus = BTreeMap::<usize, isize>::new();
    for (all, step) in [(stored, 1), (kept, -1)] {
        all.iter().for_each(|collection| *surplus.entry(collection.len()).or_default() += step);
    }
    let unchanged =
        LazyCell::new(|| kept.iter().map(|collection| collection.digest()).collect::<BTreeSet<_>>());
    // An alias moves a collection to another path. Only its duplicates then hint at a loss.
    let is_complete = stored.len() <= kept.len();
    let shortest_new =
        surplus.iter().find(|(_, surplus)| **surplus < 0).map_or(usize::MAX, |(length, _)| *length);
    let is_suspect = move |collection: &Raw<'_>| {
        1 < collection.len()
            && 0 < surplus[&collection.len()]
            && (is_complete && shortest_new < collection.len() || has_duplicates(*collection))
            && !unchanged.contains(&collection.digest())
    };
    stored.iter().copied().filter(is_suspect).take(PROBES_PER_PATH_MAX)
}

fn has_duplicates(collection: Raw<'_>) -> bool {
    let (mut seen, step) = (BTreeSet::new(), if collection.kind() == Kind::Map { 2 } else { 1 });
    !collection.children().step_by(step).all(|item| seen.insert(item))
}

/// One path for the elements of arrays, or one for each field.
fn paths_below(path: Path<'_>, kind: Kind) -> Vec<Path<'_>> {
    let is_collection = |value: &Raw<'_>| matches!(value.kind(), Kind::Array | Kind::Map);
    let pooled = || {
        vec![
            path.each_ref()
                .map(|all| all.iter().flat_map(|one| one.children()).filter(is_collection).collect()),
        ]
    };
    if kind == Kind::Array {
        return pooled();
    }
    let mut fields = BTreeMap::<_, Path<'_>>::new();
    for (side, maps) in path.iter().enumerate() {
        for (key, value) in
            maps.iter().flat_map(|map| map.entries()).filter(|(_, value)| is_collection(value))
        {
            fields.entry(key).or_default()[side].push(value);
            if FIELDS_MAX < fields.len() {
                return pooled();
            }
        }
    }
    fields.into_values().collect()
}
