//! `Waiters`: the idle subscriptions of a history, indexed by their keys, so that a write wakes only those
//! that it concerns.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use openconsensus::Index;
use tokio::sync::oneshot;

/// The keys of one subscription: from `start` up to, but excluding, `end`.
pub(super) struct KeyRange {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// All keys in the range have it.
    prefix: Arc<[u8]>,
}

impl KeyRange {
    pub(super) fn new((start, end): (&[u8], Option<&[u8]>)) -> Arc<Self> {
        let prefix = start[..common_len(start, end.unwrap_or_default())].into();
        Arc::new(Self { start: start.into(), end: end.map(Into::into), prefix })
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    fn id(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }
}

/// The waiters with one prefix, by the id of their range.
type Group = BTreeMap<usize, (Arc<KeyRange>, oneshot::Sender<Index>)>;

#[derive(Default)]
pub(super) struct Waiters(BTreeMap<Arc<[u8]>, Group>);

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The receiver gets the index of the [`wake`](Self::wake) for a key in `range`.
    pub(super) fn add(&mut self, range: &Arc<KeyRange>) -> oneshot::Receiver<Index> {
        let (sender, receiver) = oneshot::channel();
        self.0.entry(range.prefix.clone()).or_default().insert(range.id(), (range.clone(), sender));
        receiver
    }

    /// Call it after each [`add`](Self::add), also if the waiter was woken.
    pub(super) fn remove(&mut self, range: &Arc<KeyRange>) {
        let Some(group) = self.0.get_mut(&range.prefix) else { return };
        group.remove(&range.id());
        if group.is_empty() {
            self.0.remove(&range.prefix);
        }
    }

    /// Sends `index` to the waiters whose range has `key`.
    pub(super) fn wake(&mut self, key: &[u8], index: Index) {
        // Visits the prefixes of `key`, longest first. Each step skips all other groups in between.
        let mut bound = Bound::Included(key);
        while let Some((prefix, group)) = self.0.range_mut::<[u8], _>((Bound::Unbounded, bound)).next_back() {
            let common = &key[..common_len(prefix, key)];
            if common.len() < prefix.len() {
                bound = Bound::Included(common);
                continue;
            }
            for (_, (_, sender)) in group.extract_if(.., |_, (range, _)| range.contains(key)) {
                // The subscription may have just ended.
                let _ = sender.send(index);
            }
            bound = Bound::Excluded(common);
        }
    }
}

fn common_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_wakes_exactly_the_ranges_that_have_it() {
        let keys = ["", "a", "a\0", "aa", "aab", "ab", "aba", "abb", "b", "ba", "c"].map(str::as_bytes);
        let ends = || keys.map(Some).into_iter().chain([None]);
        let ranges: Vec<_> =
            keys.iter().flat_map(|start| ends().map(|end| KeyRange::new((start, end)))).collect();
        let mut waiters = Waiters::default();
        for key in keys {
            let receivers: Vec<_> = ranges.iter().map(|range| waiters.add(range)).collect();
            waiters.wake(key, 7);
            for (range, mut receiver) in ranges.iter().zip(receivers) {
                let expected = range.contains(key).then_some(7);
                assert_eq!(
                    receiver.try_recv().ok(),
                    expected,
                    "{key:?} in {:?}..{:?}",
                    range.start,
                    range.end
                );
                waiters.remove(range);
            }
            assert!(waiters.is_empty());
        }
    }
}
