//! Estimates the size of a recovered log, so that the byte limits of log compaction hold across restarts.

use std::ops::Range;

use crate::storage::RaftLogReader;
use crate::types::{Index, TypeConfig};

/// Bounds the cost at start-up, whatever the length of the log.
const SAMPLES_MAX: u64 = 16;
const SAMPLE_BYTES: u64 = 32 << 10;

/// Divides `range` into runs, and extrapolates the size of each from its first entries. Returns each run's
/// last index and bytes. The result is exact for a log that the samples cover.
pub(crate) async fn sample<C: TypeConfig>(
    reader: &mut impl RaftLogReader<C>,
    mut range: Range<Index>,
) -> Vec<(Index, u64)> {
    let mut runs = Vec::new();
    let stride = (range.end - range.start).div_ceil(SAMPLES_MAX);
    while !range.is_empty() {
        // An unreadable entry must not prevent a start that does not need it. The read that needs it reports
        // the error.
        let entries = reader.read(range.clone(), SAMPLE_BYTES).await.unwrap_or_default();
        let read = (entries.len() as u64).max(1);
        let count = stride.max(read).min(range.end - range.start);
        range.start += count;
        runs.push((range.start - 1, entries.size_bytes().saturating_mul(count) / read));
    }
    runs
}
