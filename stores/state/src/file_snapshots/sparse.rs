//! Writes long runs of zeros as holes, so that the copy of a sparse file is sparse too.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

/// Shorter holes would fragment a file for little gain.
static HOLE: [u8; 32 << 10] = [0; 32 << 10];

/// The position of `file` must be its end.
pub(super) fn append(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    bytes.chunks(HOLE.len()).try_for_each(|piece| {
        if HOLE.starts_with(piece) {
            let end = file.seek(SeekFrom::Current(piece.len() as i64))?;
            file.set_len(end)
        } else {
            file.write_all(piece)
        }
    })
}
