//! The behaviour of a command-line process, such as its exit codes and its progress output.

#[doc(hidden)]
pub mod atomic_file;
pub(crate) mod compressed;
#[doc(hidden)]
pub mod data_dir;
#[doc(hidden)]
pub mod lease_promise;
#[doc(hidden)]
pub mod logging;
#[doc(hidden)]
pub mod new_directory;
pub(crate) mod number_file;
#[doc(hidden)]
pub mod open_files;
pub mod outcome;
#[doc(hidden)]
pub mod program;
pub mod progress;
#[doc(hidden)]
pub mod signals;
#[doc(hidden)]
pub mod stderr;
mod watchdog;
