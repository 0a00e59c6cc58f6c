//! Estimates the dirty pages of a state, so that each durable commit stays short.
//!
//! redb does not tell how many pages are dirty. An upper bound follows from the entries, but overwrites of
//! the same rows stay far below it. So each commit measures which part of the bound it really wrote.

/// A commit is due at this size. `apply` waits while it writes its pages, and its fsync delays those of the
/// log. A smaller one would write shared pages more often.
const COMMIT_BYTES: u64 = 16 << 20;

/// The estimate differs from the bound by at most this factor. If the load changes, one commit can be this
/// many times too large.
const ERROR_MAX: u64 = 16;

#[derive(Debug)]
pub(super) struct DirtyPages {
    /// The bound at which the next commit is due.
    bound_max: u64,
}

impl DirtyPages {
    pub(super) fn new() -> Self {
        Self { bound_max: COMMIT_BYTES }
    }

    /// Whether a commit is due, given an upper `bound` on the size of the dirty pages.
    pub(super) fn is_due(&self, bound: u64) -> bool {
        self.bound_max <= bound
    }

    /// Learns from a durable commit of entries that had this `bound`, and for which `written` bytes were
    /// written.
    pub(super) fn on_commit(&mut self, bound: u64, written: u64) {
        // The fixed part of a small commit says nothing about the entries.
        if self.is_due(bound) || COMMIT_BYTES <= written && 0 < bound {
            let bound_max = bound.saturating_mul(COMMIT_BYTES) / written.max(1);
            self.bound_max = bound_max.clamp(COMMIT_BYTES / ERROR_MAX, COMMIT_BYTES * ERROR_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bound at which a commit is due, after one of which `percent` of the bound was written.
    fn next_bound(pages: &mut DirtyPages, percent: u64) -> u64 {
        pages.on_commit(pages.bound_max, pages.bound_max * percent / 100);
        pages.bound_max
    }

    #[test]
    fn commits_follow_the_pages_that_were_really_written() {
        let mut pages = DirtyPages::new();
        assert_eq!(next_bound(&mut pages, 25), 4 * COMMIT_BYTES);
        assert_eq!(next_bound(&mut pages, 0), ERROR_MAX * COMMIT_BYTES, "overwrites of one row");
        assert_eq!(next_bound(&mut pages, 400), COMMIT_BYTES / 4, "each command writes many rows");
        pages.on_commit(1000, 100_000);
        assert_eq!(pages.bound_max, COMMIT_BYTES / 4, "an idle state has committed one entry");
    }
}
