//! The behaviour of a command-line process, such as its exit codes and its progress output.

pub(crate) mod atomic_file;
pub(crate) mod compressed;
pub(crate) mod data_dir;
pub(crate) mod lease_promise;
pub(crate) mod logging;
pub(crate) mod new_directory;
pub(crate) mod number_file;
pub(crate) mod open_files;
pub mod outcome;
pub(crate) mod program;
pub mod progress;
pub(crate) mod signals;
pub(crate) mod stderr;
mod watchdog;
