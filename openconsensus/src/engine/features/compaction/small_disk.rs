//! Lowers `log_keep_bytes` and `snapshot_after_bytes` on a single node whose disk has no space for both.
//!
//! By default they allow 384 MiB of log, more than a disk of 256 MiB can take.

use crate::engine::Engine;
use crate::types::TypeConfig;

use super::Threshold;

/// `log_keep_bytes` gets at most this fraction (1/3) of the limit, as it does of the two defaults.
const KEEP_DIVISOR: u64 = 3;

impl<C: TypeConfig> Engine<C> {
    /// Limits the sum of the two settings, from the next write on. A witness ignores that: the entries that
    /// it retains may be the only copy, and its leader reckons with the configured size.
    pub(crate) fn limit_log_bytes(&mut self, bytes_max: u64) {
        let before = self.interval_bytes();
        self.compaction.log_bytes_max = if self.is_witness() { u64::MAX } else { bytes_max };
        if self.interval_bytes() < before {
            self.compaction.next_work = Threshold::REACHED;
        }
    }

    /// An application that sets no limit may read the old entries, so the node keeps them.
    pub(super) fn kept_bytes(&self) -> u64 {
        let configured = self.config().tuning.log_keep_bytes;
        if configured == u64::MAX {
            configured
        } else {
            configured.min(self.compaction.log_bytes_max / KEEP_DIVISOR)
        }
    }

    pub(super) fn interval_bytes(&self) -> Option<u64> {
        let bytes_max = self.compaction.log_bytes_max;
        let kept = self.kept_bytes().min(bytes_max / KEEP_DIVISOR);
        self.config().snapshot_after_bytes.map(|configured| configured.min(bytes_max - kept))
    }
}
