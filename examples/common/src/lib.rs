//! Command-line code that `kv` and `shards` share: import and export, output files, exit codes, logging and signals.

#![forbid(unsafe_code)]
// The print macros panic on a closed pipe.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod atomic_file;
pub mod compact;
pub mod data_dir;
pub mod export;
pub mod format;
pub mod import;
pub mod logging;
pub mod metrics;
pub mod new_directory;
pub mod outcome;
pub mod program;
pub mod progress;
mod recording;
pub mod signals;
pub mod stderr;
mod watchdog;
