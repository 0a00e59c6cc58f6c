//! Opens the log and the database of a host, and tells the operator what to do if they are unusable.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cli_common::outcome::{Failure, Result};
use openconsensus::PostcardCodec;
use openconsensus_service::unstable::lease_promise;
use openconsensus_store_common::reserve::Reserve;
use openconsensus_wal::{HostLog, Identity, WalOptions, inspect};

use crate::Shard;
use crate::replicas::Replicas;
use crate::store::Checked;

pub(crate) const DATABASE: &str = "regions.redb";
pub(crate) const LOG: &str = "log";

type Stores = Replicas<Arc<HostLog<Shard, PostcardCodec>>>;

/// Opens the stores and the disk reserve of a host that is to serve. Creates them only in a directory that
/// has nothing else.
pub(crate) fn open(dir: &Path, host: u64, cache_mib: u32, reserve_bytes: u64) -> Result<(Stores, Reserve)> {
    cli_common::new_directory::check_complete(dir)?;
    if !dir.join(DATABASE).exists() {
        cli_common::data_dir::check_unused(
            dir,
            &[LOG, &format!("{DATABASE}.new"), lease_promise::FILE, "reserve"],
        )?;
    }
    openconsensus_store_common::files::create_dir(dir).map_err(Failure::refused)?;
    let no_reserve =
        |error| Failure::refused(format!("cannot reserve disk space in {}: {error}", dir.display()));
    // Before the stores: on a full disk, the reserve is the only space that they can get.
    let reserve = Reserve::open_deferred(dir, reserve_bytes).map_err(no_reserve)?;
    let stores =
        open_stores(dir, host, cache_mib).map_err(|error| Failure::refused(with_remedy(&error, host)))?;
    reserve.activate().map_err(no_reserve)?;
    Ok((stores, reserve))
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
