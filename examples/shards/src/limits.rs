//! Size and time limits, and the failure for requests that a retry cannot fix.

use std::fmt::Display;
use std::time::Duration;

use crate::protocol::{Failure, Invalid};
use crate::versions::{KEY_BYTES_MAX, LAST_KEY};

/// The least that `serve --retention` accepts.
pub const RETENTION_MIN: Duration = Duration::from_mins(1);

/// The maximum size of a key plus its value: one log entry, less its header.
pub const PAIR_BYTES_MAX: usize = (4 << 20) - 96;

/// The maximum size of a scan page, or of a part of a batch. A larger pair travels alone.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn invalid(reason: impl Display) -> Failure {
    Failure::Invalid(Invalid::Other(reason.to_string()))
}

/// Checks the size of a write. `None` is a deletion, which also accepts the longer keys that earlier releases stored.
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
