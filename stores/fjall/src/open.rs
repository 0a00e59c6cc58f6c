//! Opens the log and the state machine of a node in one directory.

use std::path::Path;

use openconsensus::{EntryCodec, PostcardCodec};
use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_store_state::{Codec, SendConfig, StoredConfig};
use openconsensus_wal::{WalLog, inspect};

use crate::application::Application;
use crate::directory::Directory;
use crate::options::Options;
use crate::state_machine::{Checked, FjallStateMachine};

/// The log and the state machine of a node.
pub type Stores<C, A, K = PostcardCodec> = (WalLog<C, K>, FjallStateMachine<C, A>);

/// Opens or creates the stores of a node in `dir`: a write-ahead log in `log/`, the state in `state.fjall/`, and `snapshots/`. Uses
/// postcard and the default [`Options`]. Blocks.
///
/// # Errors
///
/// See [`OpenError`]. Log and state must belong to `identity` and to each other: it is an error if one is missing, if the state has
/// applied entries that the log never had, or if the log is purged beyond the state. Rejected stores keep their data unchanged.
pub fn open<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
) -> Result<Stores<C, A>, OpenError> {
    open_with(dir, identity, application, PostcardCodec, &Options::default())
}

/// As [`open`], with options and any codec. The codec encodes commands, responses, node ids and memberships. The stores record its name,
/// and open with no other.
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
    let [state, snapshots, wal, redb] =
        ["state.fjall", "snapshots", "log", "state.redb"].map(|name| dir.as_ref().join(name));
    if files::len(&redb)?.is_some() {
        return Err(About(&redb).foreign("it is the state of this node, which `openconsensus-redb` opens"));
    }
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
    Ok((log, FjallStateMachine::start(checked, application)?))
}
