//! Opens the log and the state machine of a node in one directory.

use std::path::Path;

use openconsensus::{EntryCodec, MessagePackCodec};
use openconsensus_store_common::{About, Identity, OpenError};
use openconsensus_store_state::{Codec, SendConfig, StoreKind, StoredConfig};
use openconsensus_wal::{WalLog, inspect};

use crate::application::Application;
use crate::directory::Directory;
use crate::options::Options;
use crate::state_machine::{Checked, FjallStateMachine};

/// The log and the state machine of a node.
pub type Stores<C, A, K = MessagePackCodec> = (WalLog<C, K>, FjallStateMachine<C, A>);

/// Opens or creates the stores of a node in `dir`: a write-ahead log in `log/`, the state in `state.fjall/`,
/// and `snapshots/`. Uses [`MessagePackCodec`] and the default [`Options`]. Blocks.
///
/// # Errors
///
/// See [`OpenError`]. Log and state must belong to `identity` and to each other: it is an error if one is
/// missing, if the state has applied entries that the log never had, or if the log is purged beyond the
/// state. Rejected stores keep their data unchanged.
///
/// A state that has never been flushed is empty, so without its log it opens as a new store. The node's peers
/// reject that store.
pub fn open<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
) -> Result<Stores<C, A>, OpenError> {
    open_with(dir, identity, application, MessagePackCodec, &Options::default())
}

/// As [`open`], with options and any codec. The codec encodes commands, responses, node ids and memberships.
/// The stores record its name, and open with no other.
///
/// # Errors
///
/// As for [`open`].
pub fn open_with<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    _codec: K,
    options: &Options,
) -> Result<Stores<C, A, K>, OpenError> {
    StoreKind::Fjall.check_directory(dir.as_ref())?;
    let [state, snapshots, wal] =
        [StoreKind::Fjall.marker(), "snapshots", "log"].map(|name| dir.as_ref().join(name));
    let has_wal = inspect::exists(&wal).map_err(|error| About(&wal).io(error))?;
    if has_wal && !Directory::has_state(&state)? {
        return Err(About(&state).damaged("the state is missing, though the log is there"));
    }
    // The state is created first: a crash between the two leaves an empty state without a log.
    let checked =
        Checked::open(&state, &snapshots, identity, application.tables(), Codec::of::<K>(), options)?;
    let opened = checked.opened();
    if !has_wal {
        opened.check_log(&state, &wal, None)?;
    }
    let log = WalLog::open_checked(&wal, identity, &options.wal, |found| {
        opened.check_log(&state, &wal, Some(found))
    })?;
    let state = FjallStateMachine::start(checked, application)?;
    log.on_lost_files(state.stopper());
    Ok((log, state))
}
