//! The steps that the stores with tables on disk share when they open.

use std::path::{Path, PathBuf};

use openconsensus::MessagePackCodec;
use openconsensus_store_state::{StoreKind, StoredConfig};
use openconsensus_wal::{WalLog, WalOptions};

use super::{Identity, OpenError};

/// Opens the state in `dir` with `open`, which gets its path and that of its snapshots, and then a new log.
pub(super) fn open_with_new_log<C: StoredConfig, M>(
    kind: StoreKind,
    dir: &Path,
    identity: &Identity,
    wal: &WalOptions,
    open: impl FnOnce(PathBuf, PathBuf) -> Result<M, OpenError>,
) -> Result<(WalLog<C, MessagePackCodec>, M), OpenError> {
    kind.check_directory(dir)?;
    let state = open(dir.join(kind.marker()), dir.join("snapshots"))?;
    Ok((WalLog::open(dir.join("log"), identity, wal)?, state))
}

pub(super) fn with_reader<L, M, R>((log, state): (L, M), reader: fn(&M) -> R) -> (L, M, R) {
    let reader = reader(&state);
    (log, state, reader)
}
