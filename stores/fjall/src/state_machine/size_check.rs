//! Decides when to measure the size of the state, which tells whether deleted rows take much of the database.

use std::io::{self, Write};

/// Measuring reads the whole state. It is due once the applied entries are as large as the database, so its
/// cost for each write does not grow with the state.
#[derive(Default)]
pub(super) struct SizeCheck {
    applied_bytes: u64,
}

impl SizeCheck {
    pub(super) fn add(&mut self, bytes: u64) {
        self.applied_bytes += bytes;
    }

    /// Whether a measurement is due. If so, the count starts again.
    pub(super) fn begin(&mut self, database_bytes: u64) -> bool {
        let is_due = database_bytes <= self.applied_bytes;
        if is_due {
            self.applied_bytes = 0;
        }
        is_due
    }
}

/// Counts the bytes that it discards.
#[derive(Default)]
pub(super) struct Counter(pub(super) u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
