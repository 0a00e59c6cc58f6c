//! `WalOptions`: sizes and limits of the log.

use std::io;

/// Sizes and limits of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The size of a segment. Larger ones are allocated less often and removed later. There are at least two,
    /// and an oversized entry extends its segment. 64 KiB to 1 GiB; default 64 MiB. On a small disk, a new
    /// segment takes at most 1/64 of the space that is available to the log, or 1 MiB. A new log needs a disk
    /// of 32 MiB, or of 32 segments if that is less.
    pub segment_bytes: u64,
    /// The minimum number of preallocated spare segments. Writes use them without waiting, even on a full
    /// disk. 1 to 64; default 1.
    pub segments_ready_min: usize,
    /// The maximum number of spare segments. Up to this number, purged segments are recycled.
    /// `segments_ready_min` to 64; default 2.
    pub segments_ready_max: usize,
    /// The maximum size of a group commit. A larger entry is written alone. 4 KiB to 64 MiB; default 4 MiB.
    pub group_bytes_max: u64,
    /// The maximum size of a frame, the unit of checksums and reads. A larger entry gets its own frame. 1 KiB
    /// to 16 MiB; default 64 KiB.
    pub frame_bytes_max: u64,
    /// How long the idle writer spins before it sleeps, since waking it costs more than a small write. It
    /// stops spinning when that does not pay. 0 (never) to 1,000; default 50.
    pub spin_us_max: u64,
    /// Whether a background thread allocates and removes segments. If false, the writer does so between
    /// writes and does nothing while idle, which makes tests deterministic. Default true.
    pub housekeeping_aside: bool,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segments_ready_min: 1,
            segments_ready_max: 2,
            group_bytes_max: 4 << 20,
            frame_bytes_max: 64 << 10,
            spin_us_max: 50,
            housekeeping_aside: true,
        }
    }
}

impl WalOptions {
    /// Checks that every option is within its range. Opening a log calls this.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput), naming the option and its range.
    pub fn check(&self) -> io::Result<()> {
        let Self {
            segment_bytes,
            segments_ready_min,
            segments_ready_max,
            group_bytes_max,
            frame_bytes_max,
            spin_us_max,
            housekeeping_aside: _,
        } = *self;
        let ready_max = segments_ready_max as u64;
        let limits = [
            ("segment_bytes", segment_bytes, 64 << 10, 1 << 30),
            ("segments_ready_min", segments_ready_min as u64, 1, 64),
            ("segments_ready_max", ready_max, segments_ready_min as u64, 64),
            ("group_bytes_max", group_bytes_max, 4 << 10, 64 << 20),
            ("frame_bytes_max", frame_bytes_max, 1 << 10, 16 << 20),
            ("spin_us_max", spin_us_max, 0, 1_000),
        ];
        for (name, value, min, max) in limits {
            if value < min || max < value {
                let what = format!("{name} is {value}; allowed: {min} to {max}");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_defaults_and_rejects_values_out_of_range() {
        let options = WalOptions::default();
        options.check().unwrap();
        let wrong = [
            WalOptions { segment_bytes: 65_535, ..options.clone() },
            WalOptions { segments_ready_min: 0, ..options.clone() },
            WalOptions { segments_ready_min: 3, segments_ready_max: 2, ..options.clone() },
            WalOptions { group_bytes_max: (64 << 20) + 1, ..options.clone() },
            WalOptions { frame_bytes_max: 1023, ..options.clone() },
            WalOptions { spin_us_max: 1_001, ..options.clone() },
        ];
        for options in wrong {
            let error = options.check().unwrap_err().to_string();
            assert!(error.contains("allowed: "), "{error}");
        }
        let error = WalOptions { segment_bytes: 1, ..options }.check().unwrap_err().to_string();
        assert_eq!(error, "segment_bytes is 1; allowed: 65536 to 1073741824");
    }
}
