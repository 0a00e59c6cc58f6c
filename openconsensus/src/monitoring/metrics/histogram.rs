//! `Histogram`: a compact distribution of values with a bounded relative error.

use std::fmt;
use std::time::Duration;

/// The number of buckets per doubling. The relative error is its reciprocal.
const STEPS: u64 = 16;
const STEPS_LOG2: u32 = STEPS.trailing_zeros();
/// Values of `2^VALUE_BITS` and above share the last bucket. In nanoseconds, that is more than an hour.
const VALUE_BITS: u32 = 42;
const BUCKETS: usize = (VALUE_BITS - STEPS_LOG2 + 1) as usize * STEPS as usize;

/// A cumulative log-linear histogram. Times are in nanoseconds, and [`since`](Self::since) gives the
/// difference between two readings.
///
/// Values up to 16 are exact. Larger ones, up to 2⁴², use sixteen buckets per doubling, so a
/// [`quantile`](Self::quantile) overestimates by at most a sixteenth. Count, sum and maximum are exact. It
/// takes 8 bytes per bucket between the smallest and largest value, at most 5 KB.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The bucket of the smallest value.
    first: usize,
    /// One for each bucket from `first` to that of the largest value.
    counts: Vec<u64>,
    count: u64,
    sum: u64,
    max: u64,
}

impl Histogram {
    /// Records `value`.
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.record_many(value, 1);
    }

    /// Records `times` occurrences of `value`.
    #[inline]
    pub fn record_many(&mut self, value: u64, times: u64) {
        if times == 0 {
            return;
        }
        let bucket = bucket_of(value);
        match self.counts.get_mut(bucket.wrapping_sub(self.first)) {
            Some(count) => *count += times,
            None => *self.count_of(bucket) += times,
        }
        self.count += times;
        self.sum = self.sum.saturating_add(value.saturating_mul(times));
        self.max = self.max.max(value);
    }

    /// Records `times` occurrences of a duration, in nanoseconds.
    pub fn record_time(&mut self, time: Duration, times: u64) {
        self.record_many(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), times);
    }

    /// The counter of `bucket`. Grows the allocated range to include it.
    fn count_of(&mut self, bucket: usize) -> &mut u64 {
        if self.counts.is_empty() {
            self.first = bucket;
        }
        if bucket < self.first {
            self.counts.splice(..0, std::iter::repeat_n(0, self.first - bucket));
            self.first = bucket;
        }
        let offset = bucket - self.first;
        if self.counts.len() <= offset {
            self.counts.reserve_exact(offset + 1 - self.counts.len());
            self.counts.resize(offset + 1, 0);
        }
        &mut self.counts[offset]
    }

    /// The buckets with their counts, from that of the smallest value to that of the largest.
    fn buckets(&self) -> impl DoubleEndedIterator<Item = (usize, u64)> + ExactSizeIterator {
        self.counts.iter().enumerate().map(|(offset, count)| (self.first + offset, *count))
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, count) in other.buckets() {
            *self.count_of(bucket) += count;
        }
        self.count += other.count;
        self.sum = self.sum.saturating_add(other.sum);
        self.max = self.max.max(other.max);
    }

    /// The values recorded since `earlier`, a previous reading of this histogram. The maximum is accurate to
    /// a sixteenth.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut since = Self {
            count: self.count.saturating_sub(earlier.count),
            sum: self.sum.saturating_sub(earlier.sum),
            ..Self::default()
        };
        for (bucket, count) in self.buckets() {
            let before = bucket.checked_sub(earlier.first).and_then(|offset| earlier.counts.get(offset));
            let more = count.saturating_sub(before.copied().unwrap_or(0));
            if 0 < more {
                *since.count_of(bucket) = more;
                since.max = upper_bound(bucket).min(self.max);
            }
        }
        since
    }

    /// The number of recorded values.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The sum of all values.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The largest value; 0 when there is none.
    pub fn max(&self) -> u64 {
        self.max
    }

    /// The mean of all values; 0 when there is none.
    pub fn mean(&self) -> u64 {
        self.sum.checked_div(self.count).unwrap_or(0)
    }

    /// The `q` quantile, for `q` from 0 to 1, or 0 if empty. It overestimates by at most a sixteenth.
    pub fn quantile(&self, q: f64) -> u64 {
        let rank = Self::rank(q, self.count);
        let mut seen = 0;
        for (bucket, count) in self.buckets() {
            seen += count;
            if rank <= seen {
                return upper_bound(bucket).min(self.max);
            }
        }
        self.max
    }

    /// The position, from 1, of the `q` quantile among `count` values.
    pub(super) fn rank(q: f64, count: u64) -> u64 {
        // The cast saturates, and turns NaN into 0.
        ((q * count as f64).ceil() as u64).clamp(1, count.max(1))
    }

    #[cfg(feature = "serde")]
    pub(super) fn with_totals(self, sum: u64, max: u64) -> Self {
        Self { sum, max, ..self }
    }

    /// The median.
    pub fn p50(&self) -> u64 {
        self.quantile(0.5)
    }

    /// The 99th percentile.
    pub fn p99(&self) -> u64 {
        self.quantile(0.99)
    }

    /// The number of values at or below `bound`. It is exact if `bound + 1` is a power of two; otherwise it
    /// includes all of `bound`'s bucket.
    pub fn count_up_to(&self, bound: u64) -> u64 {
        let last = bucket_of(bound);
        self.buckets().take_while(|(bucket, _)| *bucket <= last).map(|(_, count)| count).sum()
    }
}

#[inline]
fn bucket_of(value: u64) -> usize {
    let value = value.min((1 << VALUE_BITS) - 1);
    if value < STEPS {
        return value as usize;
    }
    let shift = value.ilog2() - STEPS_LOG2;
    (u64::from(shift) * STEPS + (value >> shift)) as usize
}

/// The largest value in a bucket. The last bucket is unbounded.
fn upper_bound(bucket: usize) -> u64 {
    if bucket + 1 == BUCKETS {
        return u64::MAX;
    }
    let bucket = bucket as u64;
    if bucket < STEPS {
        return bucket;
    }
    let shift = bucket / STEPS - 1;
    ((bucket % STEPS + STEPS + 1) << shift) - 1
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram")
            .field("count", &self.count)
            .field("p50", &self.p50())
            .field("p99", &self.p99())
            .field("max", &self.max)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values of all orders of magnitude below two to the power of `bits`.
    fn values(count: u64, bits: u32) -> Vec<u64> {
        let mut state = 1_u64;
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state >> 1
        };
        (0..count).map(|_| next() >> (63 - bits + (next() >> 40) as u32 % bits)).collect()
    }

    fn of(values: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        values.iter().for_each(|value| histogram.record(*value));
        histogram
    }

    #[test]
    fn buckets_are_contiguous_and_at_most_a_sixteenth_wide() {
        let mut first = 0;
        for bucket in 0..BUCKETS - 1 {
            let last = upper_bound(bucket);
            assert!(first <= last, "bucket {bucket} is empty: {first}..={last}");
            assert_eq!((bucket_of(first), bucket_of(last)), (bucket, bucket), "{first}..={last}");
            assert!((last - first) * STEPS <= first, "bucket {bucket} is too wide: {first}..={last}");
            first = last + 1;
        }
        for value in [first, 1 << VALUE_BITS, u64::MAX] {
            assert_eq!(bucket_of(value), BUCKETS - 1);
        }
    }

    #[test]
    fn quantiles_overestimate_by_at_most_a_sixteenth() {
        for size in [1, 2, 3, 10, 1000] {
            let mut values = values(size, VALUE_BITS);
            let histogram = of(&values);
            values.sort_unstable();
            for permille in 0..=1000_usize {
                let rank = (permille * values.len()).div_ceil(1000).clamp(1, values.len());
                let (exact, estimate) = (values[rank - 1], histogram.quantile(permille as f64 / 1000.0));
                assert!(
                    exact <= estimate && estimate <= exact + exact / STEPS,
                    "{permille}: {estimate} for {exact}"
                );
            }
            assert_eq!(histogram.max(), values[values.len() - 1]);
            assert_eq!(histogram.sum(), values.iter().sum::<u64>());
            assert_eq!(histogram.count(), size);
        }
    }

    #[test]
    fn merging_is_recording_both() {
        let values = values(100, 55);
        for cut in [0, 1, 50, 100] {
            let mut merged = of(&values[..cut]);
            merged.merge(&of(&values[cut..]));
            assert_eq!(merged, of(&values));
        }
    }

    #[test]
    fn since_has_only_the_later_values() {
        let (before, after) = ([5, 100, 1 << 30], [7, 7, 1000]);
        let earlier = of(&before);
        let mut later = earlier.clone();
        after.iter().for_each(|value| later.record(*value));
        let since = later.since(&earlier);
        assert_eq!((since.count(), since.sum(), since.p50()), (3, 1014, 7));
        assert!(1000 <= since.max() && since.max() <= 1000 + 1000 / STEPS);
        assert_eq!(later.since(&Histogram::default()).quantile(1.0), later.max());
        assert_eq!(later.since(&later).count(), 0);
    }

    #[test]
    fn record_many_equals_repeated_record() {
        let mut many = Histogram::default();
        many.record_many(300, 4);
        many.record_many(9, 0);
        assert_eq!(many, of(&[300; 4]));
        assert_eq!(Histogram::default().quantile(0.5), 0);
        assert_eq!(Histogram::default().mean(), 0);
    }

    #[test]
    fn cumulative_counts_are_exact_below_powers_of_two() {
        let values: Vec<u64> = (0..5000).collect();
        let histogram = of(&values);
        for bits in 0..=12 {
            assert_eq!(histogram.count_up_to((1 << bits) - 1), 1 << bits);
        }
        assert_eq!(histogram.count_up_to(u64::MAX), 5000);
    }

    #[test]
    fn sums_do_not_overflow() {
        let mut histogram = of(&[u64::MAX]);
        histogram.record_many(u64::MAX, 3);
        assert_eq!((histogram.sum(), histogram.max(), histogram.p50()), (u64::MAX, u64::MAX, u64::MAX));
    }
}
