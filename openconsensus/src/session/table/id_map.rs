//! A hash map for ids that clients choose.
//!
//! Its seed is random, so that clients cannot make their ids collide. No method reveals its order, so a run
//! is still reproducible.

use std::collections::hash_map::{Entry, HashMap};
use std::fmt;
use std::hash::{BuildHasher, Hash, RandomState};

use crate::types::WordHash;

#[derive(Clone)]
pub(super) struct IdMap<K, V>(HashMap<K, V, WordHash>);

impl<K: Hash + Eq, V> IdMap<K, V> {
    #[inline]
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    #[inline]
    pub(super) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        self.0.entry(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, value);
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key)
    }

    /// The items in the order of their keys.
    pub(super) fn sorted(&self) -> std::collections::BTreeMap<&K, &V>
    where
        K: Ord,
    {
        self.0.iter().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As `==`, with `same` for the values.
    pub(super) fn eq_by(&self, other: &Self, same: impl Fn(&V, &V) -> bool) -> bool {
        self.0.len() == other.0.len()
            && self.0.iter().all(|(key, one)| other.get(key).is_some_and(|other| same(one, other)))
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self(HashMap::with_hasher(WordHash::with_seed(RandomState::new().hash_one(0))))
    }
}

impl<K: Hash + Eq, V: PartialEq> PartialEq for IdMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.eq_by(other, V::eq)
    }
}

impl<K: fmt::Debug + Hash + Ord, V: fmt::Debug> fmt::Debug for IdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sorted().fmt(f)
    }
}
