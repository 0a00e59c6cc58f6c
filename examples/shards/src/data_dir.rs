//! Opens the log and the database of a host, and tells the operator what to do if they are unusable.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cli_common::outcome::{Failure, Result};
use openconsensus::PostcardCodec;
use openconsensus_service::unstable::lease_promise;
use openconsensus_wal::{HostLog, Identity, WalOptions, inspect};

use crate::Shard;
use crate::replicas::Replicas;
use crate::store::Checked;

pub(crate) const DATABASE: &str = "regions.redb";
pub(crate) const LOG: &str = "log";

type Stores = Replicas<Arc<HostLog<Shard, PostcardCodec>>>;

/// Opens the stores of a host that is to serve. Creates them only in a directory that has nothing else.
pub(crate) fn open(dir: &Path, host: u64, cache_mib: u32) -> Result<Stores> {
    cli_common::new_directory::check_complete(dir)?;
    if !dir.join(DATABASE).exists() {
        cli_common::data_dir::check_unused(dir, &[LOG, &format!("{DATABASE}.new"), lease_promise::FILE])?;
    }
    openconsensus_store_common::files::create_dir(dir).map_err(Failure::refused)?;
    open_stores(dir, host, cache_mib).map_err(|error| Failure::refused(with_remedy(&error, host)))
}

/// Checks both stores before it writes to either, so that rejected data stays unchanged.
pub(crate) fn open_stores(dir: &Path, host: u64, cache_mib: u32) -> io::Result<Stores> {
    let log = dir.join(LOG);
    // The database is created first. A new one would make the host discard the log.
    if inspect::exists(&log)? && !dir.join(DATABASE).try_exists()? {
        let message = format!("{} has a log but no {DATABASE}", dir.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let database = Checked::open(&dir.join(DATABASE), cache_mib)?;
    let log = HostLog::open_checked(log, &Identity::new("shards", host), &WalOptions::default(), |_| Ok(()))?;
    Ok(Replicas::new(database.accept()?, Arc::new(log)))
}

/// Describes a storage error. Only for corruption does it add the commands that replace the host.
pub(crate) fn with_remedy(error: &io::Error, host: u64) -> String {
    if error.kind() != io::ErrorKind::InvalidData {
        return error.to_string();
    }
    format!(
        "{error}\nTo replace this corrupt host, run `shards serve` with a new id, an empty --data-dir and --join, then `shards drain {host}`. \
         Keep its files until `shards status` shows no regions on it."
    )
}
