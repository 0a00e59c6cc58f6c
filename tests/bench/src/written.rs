//! The disk writes of a process.

use crate::Failure;

/// The bytes that a process has written to storage. The kernel counts whole cache pages. Linux only.
///
/// # Errors
///
/// When there is no such process.
pub fn written_bytes_of(process: u32) -> Result<u64, Failure> {
    let text = std::fs::read_to_string(format!("/proc/{process}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    bytes
        .and_then(|bytes| bytes.parse().ok())
        .ok_or_else(|| format!("no write_bytes in /proc io: {text:?}").into())
}
