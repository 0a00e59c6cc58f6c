//! Size and time limits, and the failure for requests that a retry cannot fix.

use std::fmt::Display;
use std::time::Duration;

use crate::protocol::{Failure, Invalid};
use crate::versions::{KEY_BYTES_MAX, LAST_KEY};

/// The least that `serve --retention` accepts.
pub const RETENTION_MIN: Duration = Duration::from_mins(1);

/// The maximum size of a key plus its value: one log entry, less its header.
pub const PAIR_BYTES_MAX: usize = (4 << 20) - 96;

/// The most writes in a commit through the typed API.
pub const WRITES_MAX: usize = 100_000;

/// The maximum size of a scan page, or of a part of a batch. A larger pair travels alone.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn invalid(reason: impl Display) -> Failure {
    Failure::Invalid(Invalid::Other(reason.to_string()))
}

/// Checks the size of a write. `None` is a deletion, which also accepts the longer keys that earlier releases
/// stored.
///
/// # Errors
///
/// The limit that the write exceeds.
pub fn check_pair(key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
    if KEY_BYTES_MAX < key.len() && (value.is_some() || LAST_KEY < key) {
        return Err(format!("the key has {} bytes; the limit is {KEY_BYTES_MAX}", key.len()));
    }
    let bytes = key.len() + value.map_or(0, <[u8]>::len);
    if PAIR_BYTES_MAX < bytes {
        return Err(format!("key and value have {bytes} bytes; the limit is {PAIR_BYTES_MAX}"));
    }
    Ok(())
}

/// Checks a key that is only looked up. Earlier releases stored keys up to the size of a pair, and a scan
/// continues one byte after its last key.
pub(crate) fn check_lookup(key: &[u8]) -> Result<(), Invalid> {
    if PAIR_BYTES_MAX + 1 < key.len() {
        let bytes = key.len();
        return Err(Invalid::Other(format!("the key has {bytes} bytes; the limit is {KEY_BYTES_MAX}")));
    }
    Ok(())
}
