//! Converts one store to a new path, for applications that implement the other store themselves.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use openconsensus::{ClusterId, CodecError, EntryCodec, Membership, TypeConfig};
use openconsensus_redb::StoredConfig;
use openconsensus_store_common::{OpenError, files};

use crate::error::{At, MigrateError};
use crate::ids::store_id;
use crate::log::OldLog;
use crate::state::OldState;
use crate::swap::remove_all;
use crate::v1::database::Database;

/// Converts the log of `node` at `from`, a WAL directory or a redb file, into a log of the same kind at `to`.
///
/// Blocks. `from` stays unchanged, and `to` appears complete or not at all.
///
/// # Errors
///
/// See [`MigrateError`]; [`Exists`](MigrateError::Exists) if `to` exists.
pub fn migrate_log<C: StoredConfig>(
    from: impl AsRef<Path>,
    to: impl AsRef<Path>,
    cluster: ClusterId,
    node: C::NodeId,
) -> Result<(), MigrateError> {
    let old = OldLog::<C>::open(from.as_ref())?;
    publish(to.as_ref(), cluster, |path| old.convert(path, cluster, store_id(cluster, node)))
}

/// Like [`migrate_log`], for a WAL that was written with the application's own codec, named `old_codec`.
///
/// `K` must still decode the old commands and node ids. `membership` decodes an old membership into a
/// [`MembershipV1`](crate::MembershipV1) and upgrades it with `cluster`.
///
/// # Errors
///
/// See [`migrate_log`].
pub fn migrate_wal_with_codec<C: TypeConfig, K: EntryCodec<C>>(
    from: impl AsRef<Path>,
    to: impl AsRef<Path>,
    cluster: ClusterId,
    node: C::NodeId,
    old_codec: &str,
    membership: impl Fn(Bytes) -> Result<Membership<C>, CodecError>,
) -> Result<(), MigrateError> {
    let old = OldLog::<C>::open_wal::<K>(from.as_ref(), old_codec)?;
    publish(to.as_ref(), cluster, |path| old.convert_wal::<K>(path, store_id(cluster, node), membership))
}

/// Converts a redb state file and its snapshot directory into `state.redb` and `snapshots/` in the new
/// directory `to`. Returns the names of corrupt snapshots, which are skipped.
///
/// Blocks. The old files stay unchanged, and `to` appears complete or not at all.
///
/// # Errors
///
/// See [`migrate_log`].
pub fn migrate_state<C: StoredConfig>(
    state: impl AsRef<Path>,
    snapshots: impl AsRef<Path>,
    to: impl AsRef<Path>,
    cluster: ClusterId,
) -> Result<Vec<PathBuf>, MigrateError> {
    let old = OldState::<C>::read(Database::open(state.as_ref())?, state.as_ref())?;
    publish(to.as_ref(), cluster, |path| old.convert(snapshots.as_ref(), path, cluster))
}

/// Lets `write` create a temporary path, and renames that to `to`.
fn publish<T>(
    to: &Path,
    cluster: ClusterId,
    write: impl FnOnce(&Path) -> Result<T, OpenError>,
) -> Result<T, MigrateError> {
    if cluster.is_none() {
        return Err(MigrateError::ClusterIdRequired);
    }
    if files::len(to)?.is_some() {
        return Err(MigrateError::Exists(to.into()));
    }
    let staging = to.with_added_extension("migration");
    remove_all(&staging)?;
    files::create_dir(&staging)?;
    let store = staging.join("store");
    let written = write(&store).and_then(|value| files::rename(&store, to).at(to).map(|()| value));
    let removed = remove_all(&staging);
    Ok(written.and_then(|value| removed.map(|()| value))?)
}
