//! `kv log`, from the service crate.

use openconsensus_service::cli;

use crate::outcome::{Exit, Result};
use crate::serve::KvStore;

pub use cli::LogArgs;

/// Inspects or verifies a log.
///
/// # Errors
///
/// See [`cli::log()`].
pub fn log(args: LogArgs) -> Result<Exit> {
    cli::log(args, &KvStore::OFFLINE)
}
