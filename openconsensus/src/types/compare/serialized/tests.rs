//! What the digest of a serialized value ignores, and what it does not.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use serde::ser::SerializeSeq;

use super::*;

fn of(value: impl Serialize) -> StateDigest {
    StateDigest::of(&value).unwrap()
}

/// Serializes element by element, as the sets of some crates do.
struct SharedHashSet<T>(HashSet<T>);

impl<T: Serialize> Serialize for SharedHashSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut sequence = serializer.serialize_seq(None)?;
        self.0.iter().try_for_each(|element| sequence.serialize_element(element))?;
        sequence.end()
    }
}

fn as_pairs<S: Serializer>(map: &HashMap<u32, u32>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(map.iter().map(|(key, value)| [*key, *value]))
}

#[derive(serde::Serialize)]
#[serde(transparent)]
struct Tags(HashSet<u32>);

#[derive(serde::Serialize)]
struct State {
    nested: HashMap<u32, Vec<HashSet<u32>>>,
    tags: Option<Arc<Tags>>,
    shared: Box<SharedHashSet<u32>>,
    heap: BinaryHeap<u32>,
    #[serde(serialize_with = "as_pairs")]
    pairs: HashMap<u32, u32>,
}

fn state(keys: &[u32]) -> State {
    let set = || keys.iter().copied().collect::<HashSet<_>>();
    State {
        nested: keys.iter().map(|key| (*key, vec![set()])).collect(),
        tags: Some(Arc::new(Tags(set()))),
        shared: Box::new(SharedHashSet(set())),
        heap: keys.iter().copied().collect(),
        pairs: keys.iter().map(|key| (*key, key + 1)).collect(),
    }
}

#[test]
fn the_order_of_hash_maps_sets_and_heaps_is_ignored() {
    let mut keys: Vec<u32> = (0..40).collect();
    let original = of(state(&keys));
    keys.reverse();
    assert_eq!(of(state(&keys)), original);
    assert_ne!(of(state(&keys[1..])), original);
    // Nodes of different releases compare their digests.
    assert_eq!(original.to_string(), "eef12a20f22268b1d5cb7817ebd47c8a");
}

#[test]
fn any_other_difference_changes_the_digest() {
    let set = |value| HashSet::from([value]);
    assert_ne!(of(vec![1, 2]), of(vec![2, 1]));
    assert_ne!(of(VecDeque::from([1, 2])), of(VecDeque::from([2, 1])));
    assert_ne!(of(vec![set(1), set(2)]), of(vec![set(2), set(1)]));
    assert_ne!(of(&[set(1), set(2)][..]), of(&[set(2), set(1)][..]));
    assert_ne!(of(BTreeMap::from([(1, 1), (2, 2)])), of(BTreeMap::from([(1, 2), (2, 1)])));
    assert_ne!(of((vec![1], vec![2, 3])), of((vec![1, 2], vec![3])));
    assert_ne!(of((set(1), set(2))), of((set(2), set(1))));
    assert_ne!(of(Some(None::<u8>)), of(None::<Option<u8>>));
    assert_ne!(of(Ok::<u8, u8>(1)), of(Err::<u8, u8>(1)));
    assert_ne!(of(("ab", "c")), of(("a", "bc")));
    assert_ne!(of(0.1 + 0.2), of(0.3));
    assert_eq!(of(f64::NAN), of(-f64::NAN));
}

#[test]
fn an_unwanted_digest_ends_early() {
    let checks = std::cell::Cell::new(0);
    let is_wanted = || checks.replace(checks.get() + 1) < 2;
    assert!(StateDigest::of_while(&vec![0; 100_000], &is_wanted).is_err());
    assert_eq!(checks.get(), 3);
}

#[test]
fn set_of_unknown_order_has_no_digest() {
    struct TagSet(SharedHashSet<u32>);

    impl Serialize for TagSet {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.serialize(serializer)
        }
    }

    let tags = || TagSet(SharedHashSet([1, 2].into()));
    for result in [StateDigest::of(&tags()), StateDigest::of(&vec![Box::new(tags())])] {
        assert!(result.unwrap_err().to_string().contains("TagSet"));
    }
    assert!(!may_be_unordered("smallvec::SmallVec<app::TagSet>"));
}
