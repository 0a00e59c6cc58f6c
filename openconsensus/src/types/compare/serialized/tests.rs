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
fn order_of_a_set_without_parameters_is_ignored() {
    struct TagSet(SharedHashSet<u32>);

    impl Serialize for TagSet {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.serialize(serializer)
        }
    }

    let tags = || TagSet(SharedHashSet((0..40).collect()));
    assert_eq!(of(tags()), of(tags()));
    assert_eq!(of(vec![Box::new(tags())]), of(vec![Box::new(tags())]));
    assert!(!is_unordered("smallvec::SmallVec<app::TagSet>", true));
}

/// Two builds of the same types. The second has added a field to each.
macro_rules! build {
    ($name:ident $(, $added:ident)?) => {
        mod $name {
            #[derive(Default, serde::Serialize)]
            pub(super) struct Row {
                #[serde(skip_serializing_if = "Option::is_none")]
                pub(super) limit: Option<u8>,
                $(pub(super) $added: u8,)?
            }

            #[derive(Default, serde::Serialize)]
            pub(super) struct Pair(u8, $(#[doc = stringify!($added)] u8,)? u8);

            #[derive(Default, serde::Serialize)]
            pub(super) struct Flat {
                #[serde(flatten)]
                row: Row,
            }

            #[derive(serde::Serialize)]
            #[serde(tag = "kind")]
            enum Event {
                Opened { id: u8 },
                Closed { id: u8, $($added: u8,)? },
            }

            pub(super) fn events() -> impl serde::Serialize {
                [Event::Opened { id: 1 }, Event::Closed { id: 1, $($added: 0,)? }]
            }
        }
    };
}

build!(old);
build!(new, added);

fn prove_different(one: StateDigest, other: StateDigest) -> bool {
    assert_eq!(one.layouts.is_comparable(&other.layouts), other.layouts.is_comparable(&one.layouts));
    one != other && one.layouts.is_comparable(&other.layouts)
}

#[test]
fn an_added_field_proves_no_difference() {
    assert!(!prove_different(of([old::Row::default()]), of([new::Row::default()])));
    assert!(!prove_different(of(old::Pair::default()), of(new::Pair::default())));
    assert!(!prove_different(of(old::Flat::default()), of(new::Flat::default())));
    assert!(!prove_different(of(old::events()), of(new::events())));
    assert!(!prove_different(of(7), StateDigest::from_bits(7)), "a build that digests bytes");
}

#[test]
fn missing_rows_and_skipped_fields_prove_a_difference() {
    let row = |limit| old::Row { limit };
    assert!(prove_different(of(vec![row(None)]), of(Vec::<old::Row>::new())));
    assert!(prove_different(of(row(None)), of(row(Some(1)))));
    assert!(prove_different(of(HashMap::from([("a", row(None))])), of(HashMap::from([("b", row(None))]))));
}
