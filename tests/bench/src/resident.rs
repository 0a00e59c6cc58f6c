//! The resident set size of a process.

use std::io;

/// The resident memory of this process in bytes. Linux only.
///
/// # Errors
///
/// If `/proc` is missing or has an unexpected format.
pub fn resident_bytes() -> io::Result<u64> {
    parse(&std::fs::read_to_string("/proc/self/status")?)
}

/// The resident memory of another process in bytes. Linux only.
///
/// # Errors
///
/// When there is no such process.
pub fn resident_bytes_of(process: u32) -> io::Result<u64> {
    parse(&std::fs::read_to_string(format!("/proc/{process}/status"))?)
}

/// The peak resident memory of this process in bytes. Linux only.
///
/// # Errors
///
/// As for [`resident_bytes`].
pub fn peak_resident_bytes() -> io::Result<u64> {
    parse_field(&std::fs::read_to_string("/proc/self/status")?, "VmHWM:")
}

fn parse(status: &str) -> io::Result<u64> {
    parse_field(status, "VmRSS:")
}

fn parse_field(status: &str, field: &str) -> io::Result<u64> {
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"));
    let bytes = kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib << 10);
    bytes.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("no {field} in {status:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resident_set_is_parsed_in_bytes() {
        assert_eq!(parse("VmHWM:\t 9 kB\nVmRSS:\t 7 kB\n").unwrap(), 7 << 10);
        assert!(parse("VmHWM:\t 9 kB").is_err());
        assert!(parse("VmRSS: many").is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn touched_pages_are_resident() {
        let before = resident_bytes().unwrap();
        let filled = vec![7_u8; 64 << 20];
        let after = resident_bytes_of(std::process::id()).unwrap();
        assert_eq!(filled[12345], 7);
        assert!(before + (60 << 20) < after, "{before} before, {after} with 64 MiB more");
    }
}
