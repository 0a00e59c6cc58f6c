//! Keeps the lease promises of the previous process across a restart with other settings.
//!
//! With leases, a node promises its leader to elect no other for one election timeout. A restarted node withholds its vote only for the
//! timeout that it starts with, and not at all without leases. So the file `lease-promise` records the length of the promises.

use std::fs;
use std::path::Path;
use std::time::Duration;

use openconsensus::Config;
use openconsensus_store_common::files;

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

/// Waits until the promises of the previous process have expired, unless a node with `config` would keep them. Then records the length of
/// its own.
///
/// Call it before Raft starts, and after the stores in `dir` are open: their lock shows that the previous process has ended.
///
/// # Errors
///
/// The file is corrupt, or cannot be read or written.
pub async fn keep(dir: &Path, config: &Config) -> Result<()> {
    let path = dir.join(FILE);
    let previous_ms = match FORMAT.read(dir)? {
        Content::Number(ms) => Some(ms),
        Content::Missing => None,
        Content::Corrupt => {
            return Err(Failure::refused(format!(
                "{} is corrupt: keep the node stopped for its previous election timeout, and then delete that file",
                path.display()
            )));
        }
    };
    let own_ms = config.lease_clock_drift_ppm_max.map(|_| config.election_timeout_ms);
    if let Some(ms) = previous_ms.filter(|ms| own_ms < Some(*ms)) {
        tracing::info!(
            "the election timeout was lowered or leases were disabled: waiting {ms} ms for earlier lease promises to expire"
        );
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    match own_ms {
        None if previous_ms.is_none() => Ok(()),
        // Needs no fsync: if the file returns, the next start waits again.
        None => fs::remove_file(&path).map_err(unusable(&path)),
        // A killed process may have left its rename unsynced.
        Some(_) if own_ms == previous_ms => files::sync_dir(dir).map_err(unusable(dir)),
        Some(ms) => FORMAT.write(dir, ms),
    }
}
