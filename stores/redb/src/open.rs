//! Opens the log and the state machine of a node in one directory.

use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use openconsensus::{EntryCodec, LogState};
use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::StoreKind;
use openconsensus_store_state::{Codec, SendConfig};
use openconsensus_wal::{WalLog, WalOptions, inspect};

use crate::application::Application;
use crate::database::Location;
use crate::error::{About, OpenError};
use crate::log::{CheckedLog, RedbLog};
use crate::options::Options;
use crate::state_machine::{CheckedState, RedbStateMachine};

/// The log and the state machine of a node.
pub type Stores<C, A, K> = (WalLog<C, K>, RedbStateMachine<C, A>);

/// Opens or creates the stores of a node in one directory: a log, the state in `state.redb`, and
/// `snapshots/`.
///
/// ```
/// use openconsensus::MessagePackCodec;
/// use openconsensus_redb::kv::KvApplication;
/// use openconsensus_redb::{Identity, StoresBuilder};
///
/// # let dir = tempfile::tempdir()?;
/// let builder = StoresBuilder::with_codec(&dir, &Identity::new("kv", 1), MessagePackCodec);
/// let (log, state) = builder.open(KvApplication)?;
/// # Ok::<(), openconsensus_redb::BoxError>(())
/// ```
#[must_use = "a builder opens nothing until `open` is called"]
pub struct StoresBuilder<K> {
    dir: PathBuf,
    identity: Identity,
    wal: WalOptions,
    options: Options,
    codec: PhantomData<fn() -> K>,
}

impl<K> StoresBuilder<K> {
    /// The stores of the node `identity` in `dir`, with the default options.
    ///
    /// The codec encodes commands, responses, node ids and memberships: use `MessagePackCodec` for a new
    /// application. The stores record its name, and open with no other.
    pub fn with_codec(dir: impl AsRef<Path>, identity: &Identity, _codec: K) -> Self {
        let (dir, identity) = (dir.as_ref().into(), identity.clone());
        Self { dir, identity, wal: WalOptions::default(), options: Options::default(), codec: PhantomData }
    }

    /// Sets the limits of the write-ahead log.
    pub fn wal(self, wal: WalOptions) -> Self {
        Self { wal, ..self }
    }

    /// Sets the limits of the redb databases and the snapshots.
    pub fn options(self, options: Options) -> Self {
        Self { options, ..self }
    }

    /// Opens the stores, with a write-ahead log in `log/`. Blocks while it verifies them.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. Log and state must belong to the identity and to each other: it is an error if one
    /// is missing, if the state has applied entries that the log never had, or if the log is purged beyond
    /// the state. Both are checked before either is written, so rejected stores stay unchanged.
    pub fn open<C: SendConfig, A: Application<C>>(&self, application: A) -> Result<Stores<C, A, K>, OpenError>
    where
        K: EntryCodec<C>,
    {
        let Self { dir, identity, wal, options, .. } = self;
        let (log, state) =
            open_both(dir, LogKind::Wal, identity, application, Codec::of::<K>(), options, |path, check| {
                WalLog::open_checked(path, identity, wal, check)
            })?;
        log.on_lost_files(state.stopper());
        Ok((log, state))
    }

    /// As [`open`](Self::open), with the log in the redb database `log.redb`. That is a single file, but
    /// slower.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_in_redb<C: SendConfig, A: Application<C>>(
        &self,
        application: A,
    ) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError>
    where
        K: EntryCodec<C>,
    {
        let (Self { dir, identity, options, .. }, codec) = (self, Codec::of::<K>());
        let (log, state) =
            open_both(dir, LogKind::Redb, identity, application, codec, options, |path, check| {
                let log =
                    CheckedLog::open(Location::File(path.into()), identity, codec, options.log_cache_bytes)?;
                check(&log.state())?;
                RedbLog::start(log)
            })?;
        log.on_lost_files(state.stopper());
        Ok((log, state))
    }
}

impl<K> fmt::Debug for StoresBuilder<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoresBuilder")
            .field("dir", &self.dir)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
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
    let location = Location::File(state_path.clone());
    let state = CheckedState::open(location, &dir.join("snapshots"), identity, application, codec, options)?;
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
