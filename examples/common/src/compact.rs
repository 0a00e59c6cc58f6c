//! The `compact` command, which shrinks the databases of a stopped server.

use std::path::PathBuf;

use openconsensus_redb::{Compaction, OpenError, compact};

use crate::new_directory::check_complete;
use crate::outcome::{Exit, Failure, Result, write_line};

/// The options of `compact`.
#[derive(Clone, Debug, clap::Args)]
pub struct CompactArgs {
    /// The data directory of a stopped server
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// Compacts each file in `names` that exists, and prints its size before and after.
///
/// # Errors
///
/// None exists, or one is in use, corrupt or not writable.
pub fn run(CompactArgs { data_dir }: &CompactArgs, names: &[&str]) -> Result<Exit> {
    check_complete(data_dir)?;
    let files = names.iter().map(|name| data_dir.join(name));
    let files: Vec<_> = files.filter(|file| !matches!(file.try_exists(), Ok(false))).collect();
    if files.is_empty() {
        return Err(Failure::refused(format!("{} has no {}", data_dir.display(), names.join(" or "))));
    }
    for file in files {
        let Compaction { bytes_before, bytes_after, .. } = compact(&file).map_err(|error| match error {
            OpenError::Locked { .. } => {
                Failure::refused(format!("{} is in use: stop the server first", file.display()))
            }
            OpenError::Io { .. } => Failure::negative(error),
            _ => Failure::refused(error),
        })?;
        write_line(format_args!("{}: {bytes_before} bytes before, {bytes_after} now", file.display()))?;
    }
    Ok(Exit::Done)
}
