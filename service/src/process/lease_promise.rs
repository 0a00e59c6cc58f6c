//! Keeps the lease promises of a release before 0.2.0, which recorded their length in the file
//! `lease-promise` instead of the hard state.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::number_file::{Content, NumberFile, unusable};
use super::outcome::{Failure, Result};

/// The name of the file in a data directory.
pub const FILE: &str = "lease-promise";
pub(crate) const TEMPORARY: &str = "lease-promise.new";

const FORMAT: NumberFile = NumberFile {
    name: FILE,
    temporary: TEMPORARY,
    header: "openconsensus lease promise, version ",
    version: 1,
    key: "ms ",
};

/// Waits until the promises in the file have expired, if there is one, and deletes it.
///
/// Call it before Raft starts, and after the stores in `dir` are open: their lock shows that the previous
/// process has ended.
///
/// # Errors
///
/// The file is corrupt, or cannot be read or deleted.
pub async fn keep(dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    let ms = match FORMAT.read(dir)? {
        Content::Number(ms) => ms,
        Content::Missing => return Ok(()),
        Content::Corrupt => {
            return Err(Failure::refused(format!(
                "{} is corrupt: keep the node stopped for its previous election timeout, and then delete that file",
                path.display()
            )));
        }
    };
    tracing::info!("waiting {ms} ms for the lease promises of the previous release to expire");
    tokio::time::sleep(Duration::from_millis(ms)).await;
    // Needs no fsync: if the file returns, the next start waits again.
    fs::remove_file(&path).map_err(unusable(&path))
}
