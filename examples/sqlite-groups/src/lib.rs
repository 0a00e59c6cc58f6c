//! Multi-Raft on SQLite: the stores of a host, and the import of existing databases.

mod databases;
pub mod import;

pub use databases::{Databases, Stores, open};
