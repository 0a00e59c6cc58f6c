//! Translates RocksDB's errors into the kinds to which a node reacts.

use std::io::{self, ErrorKind};

use openconsensus_store_state::BoxError;

pub(crate) const SPACE_REMEDY: &str = "free space or enlarge the disk, and start the node again. A compaction runs again at \
    each start, and can need as much space as its column family; until you have that, postpone it with \
    `Options::set_disable_auto_compactions`";
const FILES_REMEDY: &str = "raise the limit on open files (`ulimit -n`, or `LimitNOFILE` in systemd) or lower \
    `Options::set_max_open_files`, and start the node again";

pub(crate) fn into_io(error: rocksdb::Error) -> io::Error {
    from_status(error.into_string())
}

/// RocksDB's C interface reports a status only as text.
pub(crate) fn from_status(status: String) -> io::Error {
    let (kind, remedy) = match status.split(':').next() {
        // RocksDB calls any failure to open a table at its start a corruption.
        _ if status.contains("Too many open files") => (ErrorKind::QuotaExceeded, Some(FILES_REMEDY)),
        _ if status.contains("No space left") || status.contains("quota exceeded") => {
            (ErrorKind::StorageFull, Some(SPACE_REMEDY))
        }
        Some("Corruption") => (ErrorKind::InvalidData, None),
        Some("Not implemented") => (ErrorKind::Unsupported, None),
        Some("Invalid argument") => (ErrorKind::InvalidInput, None),
        _ if status.contains("No such file") => (ErrorKind::InvalidData, None),
        _ => (ErrorKind::Other, None),
    };
    let remedy = remedy.map_or_default(|remedy| format!("; {remedy}"));
    io::Error::new(kind, format!("RocksDB: {status}{remedy}"))
}

/// Whether space or descriptors ran out in another call than an fsync, so that the page cache can be trusted.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    let is_fsync =
        ["fsync", "fdatasync", "sync_file_range"].iter().any(|call| error.to_string().contains(call));
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) && !is_fsync
}

pub(crate) fn from_application(error: BoxError) -> io::Error {
    error.downcast().map_or_else(io::Error::other, |error| into_io(*error))
}
