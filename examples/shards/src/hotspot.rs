//! `LoadTracker`: measures each region's request rate and samples its keys, so that the scheduler can split
//! and spread hot regions.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::GroupId;

use crate::region::{Key, Region};
use crate::versions::KEY_BYTES_MAX;

/// One request in this many has its key sampled.
const REQUESTS_PER_SAMPLE: u64 = 16;

/// How many sampled keys a region keeps.
const SAMPLES_MAX: u64 = 64;

/// A region with fewer requests per second counts as idle.
const LOAD_MIN: u64 = 64;

/// Counts the requests for each region.
#[derive(Debug, Default)]
pub(crate) struct LoadTracker(Mutex<BTreeMap<GroupId, RegionLoad>>);

#[derive(Debug, Default)]
struct RegionLoad {
    /// Requests since the last update of `load`.
    count: u64,
    /// Requests per second, as an exponential moving average.
    load: u64,
    /// A sample of recently requested keys.
    keys: Vec<Key>,
}

impl LoadTracker {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, RegionLoad>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request for `key`.
    pub(crate) fn record(&self, region: GroupId, key: &[u8]) {
        let mut regions = self.lock();
        let stats = regions.entry(region).or_default();
        stats.count += 1;
        if stats.count.is_multiple_of(REQUESTS_PER_SAMPLE) && key.len() <= KEY_BYTES_MAX {
            let slot = (stats.count / REQUESTS_PER_SAMPLE % SAMPLES_MAX) as usize;
            match stats.keys.get_mut(slot) {
                Some(old) => *old = key.into(),
                None => stats.keys.push(key.into()),
            }
        }
    }

    /// Updates the request rates, given the time since the last call. Returns whether any region has had
    /// recent requests.
    pub(crate) fn update_rates(&self, since: Duration) -> bool {
        let mut regions = self.lock();
        let was_used = !regions.is_empty();
        regions.retain(|_, stats| {
            let now = (std::mem::take(&mut stats.count) as f64 / since.as_secs_f64().max(0.001)) as u64;
            stats.load = u64::midpoint(stats.load, now);
            LOAD_MIN / 8 < stats.load
        });
        was_used
    }

    /// A region's requests per second, rounded down to 0 or a power of two so that reports rarely change.
    pub(crate) fn load(&self, region: GroupId) -> u64 {
        let load = self.lock().get(&region).map_or(0, |stats| stats.load);
        if load < LOAD_MIN { 0 } else { 1 << load.ilog2() }
    }

    /// The key that halves a region's load. `None` if most requests are for a single key.
    pub(crate) fn split_key(&self, region: &Region) -> Option<Key> {
        let mut keys = self.lock().get(&region.id)?.keys.clone();
        // Samples from before a split may belong to the other half.
        keys.retain(|key| region.contains(key));
        keys.sort_unstable();
        let middle = keys.get(keys.len() / 2)?;
        let before = keys.partition_point(|key| key < middle);
        (keys.len() <= 4 * before).then(|| middle.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_load_and_splits_at_median_key() {
        let tracker = LoadTracker::default();
        for _ in 0..8 {
            for number in 0..2000_u32 {
                tracker.record(7, &(900 + number % 100).to_be_bytes());
                tracker.record(8, b"always the same");
            }
            tracker.update_rates(Duration::from_millis(500));
        }
        assert_eq!((tracker.load(7), tracker.load(9)), (2048, 0));
        let middle = tracker.split_key(&Region::of_all_keys(7)).unwrap();
        assert!(
            (920_u32.to_be_bytes().as_slice()..&980_u32.to_be_bytes()).contains(&middle.as_slice()),
            "{middle:?}"
        );
        assert_eq!(tracker.split_key(&Region::of_all_keys(8)), None, "no split would help");
        let (left, _) = Region::of_all_keys(7).split(&middle, 9).unwrap();
        assert!(
            tracker.split_key(&left).is_some_and(|key| key < middle),
            "the split key is within the left half"
        );
        for _ in 0..12 {
            tracker.update_rates(Duration::from_millis(500));
        }
        assert_eq!((tracker.load(7), tracker.split_key(&left)), (0, None));
    }
}
