//! Sessions, which deduplicate retried writes.

mod numbers;
mod spare;
mod table;

pub use numbers::{NumberedWrite, SessionNumbers};
pub(crate) use spare::SpareSessions;
pub(crate) use table::Decisions;
pub use table::{SessionRow, Sessions, SessionsCopy, SharedSessions};
