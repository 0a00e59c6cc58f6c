//! The behaviour of a command-line process: exit codes, logging, signals, and crash-safe output files.

pub mod atomic_file;
pub(crate) mod compressed;
pub mod data_dir;
pub mod logging;
pub mod new_directory;
pub mod open_files;
pub mod outcome;
pub mod program;
pub mod progress;
pub mod signals;
pub mod stderr;
mod watchdog;
