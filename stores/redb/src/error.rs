//! Converts the errors of redb and of applications to `io::Error` and `OpenError`.

use std::any::Any;
use std::io;
use std::path::Path;

pub(crate) use openconsensus_store_common::{About, OpenError, invalid_data};
use openconsensus_store_state::BoxError;

/// Converts redb's errors to [`OpenError`]s.
pub(crate) trait AboutRedb {
    /// Classifies `error` as a lock conflict, an unsupported format, corruption or an I/O error.
    fn redb(self, error: impl Into<redb::Error>) -> OpenError;
}

impl AboutRedb for About<'_> {
    fn redb(self, error: impl Into<redb::Error>) -> OpenError {
        let file = self.0.to_path_buf();
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => OpenError::Locked { file },
            redb::Error::UpgradeRequired(found) => {
                self.unsupported(format!("version {found} of redb's file format"), "version 3 of it")
            }
            // redb reports a newer version of its own format as corruption, and has no variant for it.
            redb::Error::Corrupted(what) if what.starts_with("Expected file format version") => self
                .unsupported(format!("an unknown version of redb's file format ({what})"), "version 3 of it"),
            error @ redb::Error::TableDoesNotExist(_) => self.damaged(error.to_string()),
            error @ (redb::Error::TableTypeMismatch { .. } | redb::Error::TypeDefinitionChanged { .. }) => {
                self.unsupported(
                    format!("a table of another type ({error})"),
                    "the types that the application declares",
                )
            }
            error => self.io(io_error(error)),
        }
    }
}

/// Runs `open`, and reports a panic as corruption: redb panics on some corrupt files.
pub(crate) fn catch_corruption<T>(
    path: &Path,
    open: impl FnOnce() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    // Only the closure's result outlives it, so no partly changed value is observable.
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(open)) {
        Ok(result) => result,
        Err(panic) => Err(About(path).damaged(format!("redb could not read it: {}", panic_text(&*panic)))),
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    openconsensus::unstable::panic_message(panic).unwrap_or("no reason given")
}

/// Converts an error of redb, and keeps the kind of an operating system error.
pub(crate) fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(what) => {
            io::Error::new(io::ErrorKind::InvalidData, format!("it fails redb's integrity check ({what})"))
        }
        error => io::Error::other(error),
    }
}

/// Converts an error of an application, and keeps the kind of an I/O or redb error.
pub(crate) fn io_error_from_box(error: BoxError) -> io::Error {
    let error = match error.downcast::<io::Error>() {
        Ok(error) => return *error,
        Err(error) => error,
    };
    let error = match error.downcast::<redb::Error>() {
        Ok(error) => return io_error(*error),
        Err(error) => error,
    };
    let error = match error.downcast::<redb::StorageError>() {
        Ok(error) => return io_error(*error),
        Err(error) => error,
    };
    match error.downcast::<redb::TableError>() {
        Ok(error) => io_error(*error),
        Err(error) => io::Error::other(error),
    }
}
