//! Translates RocksDB's errors into the kinds to which a node reacts.

use std::io::{self, ErrorKind};

use openconsensus_store_state::BoxError;

pub(crate) fn into_io(error: rocksdb::Error) -> io::Error {
    from_status(error.into_string())
}

/// RocksDB's C interface reports a status only as text.
pub(crate) fn from_status(status: String) -> io::Error {
    let kind = match status.split(':').next() {
        Some("Corruption") => ErrorKind::InvalidData,
        Some("Not implemented") => ErrorKind::Unsupported,
        Some("Invalid argument") => ErrorKind::InvalidInput,
        _ if status.contains("No such file") => ErrorKind::InvalidData,
        _ if status.contains("No space left") || status.contains("quota exceeded") => ErrorKind::StorageFull,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, format!("RocksDB: {status}"))
}

pub(crate) fn from_application(error: BoxError) -> io::Error {
    error.downcast().map_or_else(io::Error::other, |error| into_io(*error))
}
