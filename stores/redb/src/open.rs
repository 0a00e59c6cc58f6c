//! Opens the log and the state machine of a node in one directory.

use std::path::Path;

use openconsensus::{EntryCodec, LogState, PostcardCodec};
use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::StoreKind;
use openconsensus_store_state::{Codec, SendConfig, StoredConfig};
use openconsensus_wal::{WalLog, WalOptions, inspect};

use crate::application::Application;
use crate::database::Place;
use crate::error::{About, OpenError};
use crate::log::{CheckedLog, RedbLog};
use crate::options::Options;
use crate::state_machine::{CheckedState, RedbStateMachine};

/// The log and the state machine of a node.
pub type Stores<C, A, K = PostcardCodec> = (WalLog<C, K>, RedbStateMachine<C, A>);

/// Opens or creates the stores of a node in `dir`: a write-ahead log in `log/`, the state in `state.redb`, and `snapshots/`. Blocks
/// while it verifies them.
///
/// `codec` encodes commands, responses, node ids and memberships. The stores record its name, and open with no other codec.
///
/// # Errors
///
/// See [`OpenError`]. Log and state must belong to `identity` and to each other: it is an error if one is missing, if the state has
/// applied entries that the log never had, or if the log is purged beyond the state. Both are checked before either is written, so
/// rejected stores stay unchanged.
pub fn open_with_codec<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    codec: K,
) -> Result<Stores<C, A, K>, OpenError> {
    open_with_codec_and_options(
        dir,
        identity,
        application,
        codec,
        &WalOptions::default(),
        &Options::default(),
    )
}

/// As [`open_with_codec`], with [`PostcardCodec`].
///
/// # Errors
///
/// See [`OpenError`].
pub fn open<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
) -> Result<Stores<C, A>, OpenError> {
    open_with_codec(dir, identity, application, PostcardCodec)
}

/// As [`open`], with options for the log and the state.
///
/// # Errors
///
/// See [`OpenError`].
pub fn open_with<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    wal: &WalOptions,
    options: &Options,
) -> Result<Stores<C, A>, OpenError> {
    open_with_codec_and_options(dir, identity, application, PostcardCodec, wal, options)
}

/// As [`open_with_codec`], with options for the log and the state.
///
/// # Errors
///
/// See [`OpenError`].
pub fn open_with_codec_and_options<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    _codec: K,
    wal: &WalOptions,
    options: &Options,
) -> Result<Stores<C, A, K>, OpenError> {
    let dir = dir.as_ref();
    open_both(dir, LogKind::Wal, identity, application, Codec::of::<K>(), options, |path, check| {
        WalLog::open_checked(path, identity, wal, check)
    })
}

/// As [`open`], with the log in the redb database `log.redb`. That is a single file, but slower than the write-ahead log.
///
/// # Errors
///
/// See [`OpenError`].
pub fn open_in_redb<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    options: &Options,
) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError> {
    open_in_redb_with_codec(dir, identity, application, PostcardCodec, options)
}

/// As [`open_in_redb`], with any codec.
///
/// # Errors
///
/// See [`OpenError`].
pub fn open_in_redb_with_codec<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    _codec: K,
    options: &Options,
) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError> {
    let (dir, codec) = (dir.as_ref(), Codec::of::<K>());
    open_both(dir, LogKind::Redb, identity, application, codec, options, |path, check| {
        let log = CheckedLog::open(Place::File(path.into()), identity, codec, options.log_cache_bytes)?;
        check(&log.state())?;
        RedbLog::start(log)
    })
}

enum LogKind {
    Wal,
    Redb,
}

/// Checks that a log belongs to the state.
type CheckLog<'a, C> = dyn Fn(&LogState<C>) -> Result<(), OpenError> + 'a;

/// Checks the state, opens the log, and only then opens the state for writing.
fn open_both<C: SendConfig, A: Application<C>, L>(
    dir: &Path,
    kind: LogKind,
    identity: &Identity,
    application: A,
    codec: &'static Codec<C>,
    options: &Options,
    open_log: impl FnOnce(&Path, &CheckLog<'_, C>) -> Result<L, OpenError>,
) -> Result<(L, RedbStateMachine<C, A>), OpenError> {
    let [state_path, wal, redb] = [StoreKind::Redb.marker(), "log", "log.redb"].map(|name| dir.join(name));
    StoreKind::Redb.check_directory(dir)?;
    let has_wal = inspect::exists(&wal).map_err(|error| About(&wal).io(error))?;
    let has_redb = files::len(&redb)?.is_some();
    if (has_wal || has_redb) && files::len(&state_path)?.is_none() {
        return Err(About(&state_path).damaged("the file is missing, though the log is there"));
    }
    // The state is created first: a crash between the two leaves an empty state without a log.
    let place = Place::File(state_path.clone());
    let state = CheckedState::open(place, &dir.join("snapshots"), identity, application, codec, options)?;
    // With a second, empty log the node would forget its vote and the entries that it has acknowledged.
    let other_log =
        |path, call| About(path).foreign(format!("it is the log of this node, which `{call}` opens"));
    let (log_path, is_log_there) = match kind {
        LogKind::Wal if has_redb => return Err(other_log(&redb, "open_in_redb")),
        LogKind::Redb if has_wal => return Err(other_log(&wal, "open")),
        LogKind::Wal => (&wal, has_wal),
        LogKind::Redb => (&redb, has_redb),
    };
    if !is_log_there {
        state.opened.check_log(&state_path, log_path, None)?;
    }
    let log = open_log(log_path, &|found| state.opened.check_log(&state_path, log_path, Some(found)))?;
    Ok((log, RedbStateMachine::start(state)?))
}
