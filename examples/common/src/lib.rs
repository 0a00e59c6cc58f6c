//! Command-line code that `kv` and `shards` share: import, export and compaction.

#![forbid(unsafe_code)]
// The print macros panic on a closed pipe.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod compact;
pub mod export;
pub mod format;
pub mod import;

pub use openconsensus_service::process::{outcome, progress};
pub use openconsensus_service::unstable::metrics;
pub use openconsensus_service::unstable::{
    atomic_file, data_dir, logging, new_directory, program, signals, stderr,
};
