//! The histograms that a worker records into.

use std::sync::Arc;
use std::time::Instant;

use super::{ApplyTimes, DiskTimes, Histogram, Histograms, ReadTimes, WriteTimes};

/// The fields of [`Histograms`], owned, so that recording needs no atomic operation.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) queued: Histogram,
    pub(crate) stable: Histogram,
    pub(crate) committed: Histogram,
    pub(crate) applied: Histogram,
    pub(crate) whole: Histogram,
    pub(crate) by_round: Histogram,
    pub(crate) by_lease: Histogram,
    pub(crate) save_hard_state: Histogram,
    pub(crate) append: Histogram,
    pub(crate) truncate: Histogram,
    pub(crate) purge: Histogram,
    pub(crate) append_entries: Histogram,
    pub(crate) append_bytes: Histogram,
    pub(crate) apply_call: Histogram,
    pub(crate) apply_entries: Histogram,
}

impl Recorder {
    pub(crate) fn histograms(&self) -> Histograms {
        let copy = |histogram: &Histogram| Arc::new(histogram.clone());
        Histograms {
            writes: WriteTimes {
                queued: copy(&self.queued),
                stable: copy(&self.stable),
                committed: copy(&self.committed),
                applied: copy(&self.applied),
                whole: copy(&self.whole),
            },
            reads: ReadTimes { by_round: copy(&self.by_round), by_lease: copy(&self.by_lease) },
            disk: DiskTimes {
                save_hard_state: copy(&self.save_hard_state),
                append: copy(&self.append),
                truncate: copy(&self.truncate),
                purge: copy(&self.purge),
                append_entries: copy(&self.append_entries),
                append_bytes: copy(&self.append_bytes),
            },
            apply: ApplyTimes { call: copy(&self.apply_call), entries: copy(&self.apply_entries) },
        }
    }
}

/// Records and returns the nanoseconds from `from` to `to`, or zero if two tasks read the clock in the
/// opposite order.
#[inline(always)]
pub(crate) fn record(histogram: &mut Histogram, from: Instant, to: Instant, times: u64) -> u64 {
    if to <= from {
        histogram.record_many(0, times);
        return 0;
    }
    let nanos = u64::try_from((to - from).as_nanos()).unwrap_or(u64::MAX);
    histogram.record_many(nanos, times);
    nanos
}
