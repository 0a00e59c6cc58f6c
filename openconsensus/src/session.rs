//! Sessions, which deduplicate retried writes.

mod numbers;
mod table;

pub use numbers::{NumberedWrite, SessionNumbers};
pub(crate) use table::Decisions;
pub use table::{SessionRow, Sessions};
