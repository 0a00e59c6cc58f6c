//! Decides when the whole database is compacted, and when flushes wait.
//!
//! fjall's leveled compaction considers only the sizes of its levels. It leaves hundreds of megabytes of
//! overwritten rows in a small database, and never rewrites the last level because rows in it were deleted.

/// Up to this size, a full compaction takes no longer than a leveled one can.
const SMALL_DATABASE_BYTES_MAX: u64 = 1 << 30;
/// Less space is not worth a compaction.
const RECLAIMED_BYTES_MIN: u64 = 64 << 10;
/// Each run slows down reads.
const LEVEL_0_RUNS_MAX: usize = 12;
/// Leveled compaction merges level 0 once it has this many files.
pub(super) const LEVEL_0_FILES: u8 = 4;

/// The sizes of the levels.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Levels {
    /// Sorted runs in all levels.
    pub(super) runs: usize,
    pub(super) level_0_runs: usize,
    pub(super) level_0_files: usize,
    /// All levels but the last. Any of these rows may overwrite an older one.
    pub(super) upper_bytes: u64,
    /// The last level, which has each key at most once.
    pub(super) last_bytes: u64,
}

impl Levels {
    /// Whether overwritten rows may take a third of a small database.
    pub(super) fn needs_full_compaction(&self) -> bool {
        self.upper_bytes + self.last_bytes <= SMALL_DATABASE_BYTES_MAX && self.has_upper(self.last_bytes / 2)
    }

    /// Whether more than half of the last level is obsolete, in a state whose snapshot has `state_bytes`.
    pub(super) fn exceeds_state(&self, state_bytes: u64) -> bool {
        state_bytes.saturating_mul(2).saturating_add(RECLAIMED_BYTES_MIN) < self.last_bytes
    }

    /// Whether a flush must wait for compaction. False after a full compaction.
    pub(super) fn is_backlogged(&self) -> bool {
        let is_due = self.needs_full_compaction() || usize::from(LEVEL_0_FILES) <= self.level_0_files;
        LEVEL_0_RUNS_MAX <= self.level_0_runs || (is_due && self.has_upper(self.last_bytes))
    }

    /// A single run, as an install leaves in level 0, overwrites nothing.
    fn has_upper(&self, bytes: u64) -> bool {
        1 < self.runs && bytes.max(RECLAIMED_BYTES_MIN) <= self.upper_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flushes of 64 MB above a last level.
    fn levels(flushes: usize, last_megabytes: u64) -> Levels {
        Levels {
            runs: flushes + 1,
            level_0_runs: flushes,
            level_0_files: flushes,
            upper_bytes: flushes as u64 * 64_000_000,
            last_bytes: last_megabytes * 1_000_000,
        }
    }

    #[test]
    fn flushes_wait_once_they_have_doubled_the_database_or_left_twelve_runs() {
        let first_backlog = |last| (0..20).find(|flushes| levels(*flushes, last).is_backlogged());
        assert_eq!([10, 100, 400, 600, 100_000].map(first_backlog), [1, 2, 7, 10, 12].map(Some));
    }

    #[test]
    fn a_large_database_is_fully_compacted_only_after_its_state_has_halved() {
        assert!((0..20).all(|flushes| !levels(flushes, 2000).needs_full_compaction()));
        assert!(!levels(12, 2000).exceeds_state(1_000_000_000));
        assert!(levels(0, 2000).exceeds_state(990_000_000));
    }

    #[test]
    fn an_installed_snapshot_is_not_rewritten() {
        let installed = Levels { runs: 1, level_0_runs: 1, ..levels(8, 0) };
        assert!(!installed.needs_full_compaction() && !installed.is_backlogged());
    }
}
