//! Opens the stores in a node's data directory: detects the log store, and checks that log and state belong
//! together.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use openconsensus::{Index, PostcardCodec};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::{KeyChanges, KvReader, WatchedKv};
use openconsensus_redb::{Application, Identity, Options, RedbStateMachine};
use openconsensus_service::repair::Inspection;
use openconsensus_service::store::{
    OpenError, Opened, SUPPLIED_FILES, Store, StoreOptions, has_supplied_store,
};
use openconsensus_wal::{WalLog, WalOptions, inspect};

use super::log::Log;
use crate::migrate;
use crate::outcome::{Failure, Result};
use crate::service::Changes;

/// Where the log of a node is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogStore {
    /// A write-ahead log, in the directory `log`
    Wal,
    /// A redb database, in the file `log.redb`
    Redb,
}

impl LogStore {
    fn name(self) -> &'static str {
        match self {
            Self::Wal => "wal",
            Self::Redb => "redb",
        }
    }

    /// The path of this store in `data_dir`.
    fn path(self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Wal => data_dir.join("log"),
            Self::Redb => data_dir.join("log.redb"),
        }
    }

    /// Detects the log store in `data_dir`.
    ///
    /// # Errors
    ///
    /// The directory has two logs, is partly migrated, or is unreadable.
    fn of(data_dir: &Path) -> Result<Option<Self>> {
        migrate::check_not_interrupted(data_dir)?;
        cli_common::new_directory::check_complete(data_dir)?;
        let unreadable = |path: &Path, error: io::Error| {
            Failure::refused(format!("cannot read {}: {error}", path.display()))
        };
        let redb = Self::Redb.path(data_dir);
        let has_redb = redb.try_exists().map_err(|error| unreadable(&redb, error))?;
        let wal = Self::Wal.path(data_dir);
        let has_wal = inspect::exists(&wal).map_err(|error| unreadable(&wal, error))?;
        match (has_wal, has_redb) {
            (true, true) => Err(Failure::refused(format!(
                "there are two logs, {} and {}: a node has one; move the one that belongs to another node out of the directory",
                wal.display(),
                redb.display()
            ))),
            (true, false) => Ok(Some(Self::Wal)),
            (false, true) => Ok(Some(Self::Redb)),
            (false, false) => Ok(None),
        }
    }
}

/// The stores of a `kv` node: its pairs in redb, and either kind of log.
#[derive(Debug)]
pub struct KvStore {
    /// The log store of a new node.
    pub(crate) log: Option<LogStore>,
    /// How long a scan may hold a view of the state.
    pub(crate) scan_time_max: Duration,
}

impl KvStore {
    /// For commands that run no node.
    pub(crate) const OFFLINE: Self = Self { log: None, scan_time_max: Duration::ZERO };
}

type OnChanges = Box<dyn Fn(&Range<Index>, KeyChanges) + Send>;

impl Store for KvStore {
    type Types = Kv;
    type Codec = PostcardCodec;
    type Log = Log;
    type StateMachine = RedbStateMachine<Kv, WatchedKv<OnChanges>>;
    type Reader = (KvReader, Arc<Changes>);

    const FILES: Option<&'static [&'static str]> = Some(SUPPLIED_FILES);

    fn exists(&self, dir: &Path) -> Result<bool> {
        Ok(LogStore::of(dir)?.is_some() || has_supplied_store(dir)?)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>> {
        let changes = Arc::new(Changes::default());
        let recorded = changes.clone();
        let on_changes: OnChanges = Box::new(move |entries, changed| recorded.add(entries, changed));
        let mut options = Options::default();
        options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
        let (application, wal) = (WatchedKv(on_changes), settings.wal(WalOptions::default()));
        let (log, state_machine) = open(dir, identity, application, self.log, &wal, &options)?;
        let reader = KvReader::new(&state_machine);
        changes.begin_behind(reader.last_applied().map_err(Failure::refused)?.index);
        Ok((log, state_machine, (reader, changes)))
    }

    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        settings: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        let ignore: OnChanges = Box::new(|_, _| {});
        let (state, snapshots) = (dir.join("state.redb"), dir.join("snapshots"));
        let state_machine = RedbStateMachine::open_with_codec(
            state,
            snapshots,
            identity,
            WatchedKv(ignore),
            PostcardCodec,
            &Options::default(),
        )?;
        let log = WalLog::open(LogStore::Wal.path(dir), identity, &settings.wal(WalOptions::default()))?;
        let reader = KvReader::new(&state_machine);
        Ok((Log::Wal(log), state_machine, (reader, Arc::default())))
    }

    fn explain(&self, dir: &Path, error: &OpenError) -> String {
        migrate::explain(dir, error)
    }

    fn inspect(&self, dir: &Path) -> Result<Option<Inspection<Kv>>> {
        migrate::check_not_interrupted(dir)?;
        let found = Inspection::of_redb(dir, PostcardCodec);
        found.map(Some).map_err(|error| Failure::refused(migrate::explain(dir, &error)))
    }
}

/// Opens the stores in `data_dir`, or creates them if there are none. Never creates an empty log for an
/// existing state machine.
///
/// # Errors
///
/// The stores belong to another node, are corrupt or in use, or the log store is not the `requested` one.
fn open<A: Application<Kv>>(
    data_dir: &Path,
    identity: &Identity,
    application: A,
    requested: Option<LogStore>,
    wal: &WalOptions,
    options: &Options,
) -> Result<(Log, RedbStateMachine<Kv, A>)> {
    let found = LogStore::of(data_dir)?;
    let store = match (found, requested) {
        (Some(found), Some(requested)) if found != requested => {
            return Err(Failure::refused(format!(
                "the log of this node is in {}: start it without --log-store, or with --log-store {}; to switch stores, \
                 replace the node, under a new id, or remove it and add it again empty, while the other nodes have a quorum",
                found.path(data_dir).display(),
                found.name()
            )));
        }
        (Some(found), Some(_) | None) => found,
        (None, requested) => requested.unwrap_or(LogStore::Wal),
    };
    let rejected = |error| Failure::refused(migrate::explain(data_dir, &error));
    match store {
        LogStore::Redb => {
            if found.is_some() && requested.is_none() {
                tracing::info!("the log is in log.redb, and stays there: new nodes use a write-ahead log");
            }
            let (log, state_machine) =
                openconsensus_redb::StoresBuilder::with_codec(data_dir, identity, PostcardCodec)
                    .options(options.clone())
                    .open_in_redb(application)
                    .map_err(rejected)?;
            Ok((Log::Redb(log), state_machine))
        }
        LogStore::Wal => {
            let opened = openconsensus_redb::StoresBuilder::with_codec(data_dir, identity, PostcardCodec)
                .wal(wal.clone())
                .options(options.clone())
                .open(application);
            let (log, state_machine) = opened.map_err(rejected)?;
            Ok((Log::Wal(log), state_machine))
        }
    }
}
