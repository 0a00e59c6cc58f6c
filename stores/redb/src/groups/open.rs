//! Opens the stores of a host: all checks first, and then the first write.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use openconsensus::{EntryCodec, GroupId, LogState};
use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::StoreKind;
use openconsensus_store_state::snapshot::{Folder, Sender};
use openconsensus_store_state::{Codec, Opened, SendConfig};
use openconsensus_wal::lifecycle::{HostIds, Lifecycle, Registry};
use openconsensus_wal::{HostLog, inspect};
use redb::ReadableDatabase;

use super::backend::{RedbBackend, Replica};
use super::pool::Pool;
use super::records::{get_ids, get_records, put_ids};
use super::states::{SNAPSHOTS, States};
use super::writer::Writer;
use super::{GroupsOptions, RedbGroups, Store};
use crate::application::{Application, StateTable};
use crate::database::{Location, Opening};
use crate::error::{About, AboutRedb, OpenError, catch_corruption};
use crate::group_commit::{Fault, GroupCommit};
use crate::options::Options;
use crate::scope::Scope;
use crate::state_machine::read_opened;
use crate::state_machine::tables::{TableChanges, check_sessions, declared_tables};
use crate::state_machine::unsynced::Unsynced;
use crate::verified::VerifiedDatabase;

const KIND: &str = "openconsensus groups";

pub(super) fn open<C: SendConfig, K: EntryCodec<C>>(
    dir: &Path,
    location: Location,
    identity: &Identity,
    application: impl Application<C>,
    options: &GroupsOptions,
) -> Result<RedbGroups<C, K>, OpenError> {
    let (path, log_dir) = (location.path().to_path_buf(), dir.join("log"));
    options.wal.check().map_err(|error| About(&log_dir).io(error))?;
    let has_log = inspect::exists(&log_dir).map_err(|error| About(&log_dir).io(error))?;
    StoreKind::RedbGroups.check_directory(dir)?;
    // The database is created first, so a crash leaves it without a log, but never the reverse.
    if matches!(location, Location::File(_))
        && files::len(&path)?.is_none()
        && (has_log || has_snapshots(dir)?)
    {
        return Err(About(&path).damaged("the file is missing, though its log or snapshots are there"));
    }
    let tables = declared_tables(&application);
    let (checked, registry, ids) =
        catch_corruption(&path, || Checked::open::<K>(dir, location, identity, tables, &options.state))?;
    if !has_log && !checked.groups.is_empty() {
        return Err(About(&log_dir).damaged("the log is missing, though the database has groups"));
    }
    let log = HostLog::open_checked(&log_dir, identity, &options.wal, |logs| {
        registry.check_logs(&path, logs.keys().copied())?;
        checked.check_logs(&log_dir, logs)
    })?;
    let store =
        catch_corruption(&path, || checked.accept(Box::new(application), &identity.cluster, options))?;
    let fault = store.states.fault.clone();
    log.on_lost_files(move |error| fault.set(&error));
    let backend = RedbBackend(Arc::new(store));
    Ok(RedbGroups(Arc::new(Lifecycle::new(dir, identity, backend, log, registry, ids))))
}

/// A database that this program can use. Dropping it leaves existing files unchanged.
struct Checked<C: SendConfig> {
    verified: VerifiedDatabase,
    dir: PathBuf,
    path: PathBuf,
    codec: &'static Codec<C>,
    tables: Arc<[StateTable]>,
    changes: TableChanges,
    groups: BTreeMap<GroupId, Opened<C>>,
}

impl<C: SendConfig> Checked<C> {
    fn open<K: EntryCodec<C>>(
        dir: &Path,
        location: Location,
        identity: &Identity,
        tables: Arc<[StateTable]>,
        options: &Options,
    ) -> Result<(Self, Registry<C>, HostIds), OpenError> {
        let (path, codec) = (location.path().to_path_buf(), Codec::of::<K>());
        let about = About(&path);
        let Options { state_cache_bytes: cache_bytes, check_state_at_open: is_checked, .. } = *options;
        let opening = Opening { kind: KIND, codec: codec.name, identity, cache_bytes, is_checked };
        let verified = opening.open(location, |transaction| put_ids(transaction, HostIds::random()))?;
        let transaction = verified.database().begin_read().map_err(|error| about.redb(error))?;
        let ids = get_ids(&transaction).map_err(|error| about.io(error))?;
        let registry =
            get_records(&transaction).and_then(Registry::decode::<K>).map_err(|error| about.io(error))?;
        let nodes = registry.nodes();
        let scopes: Vec<_> = nodes.iter().map(|(group, _)| Scope::Group(*group)).collect();
        let changes = TableChanges::plan(&transaction, &scopes, &tables, about)?;
        let check = |group: GroupId| {
            let opened =
                read_opened(&transaction, Scope::Group(group), codec).map_err(|error| about.io(error))?;
            check_sessions(&transaction, Scope::Group(group), codec, about)?;
            let folder = Folder::new(&dir.join(SNAPSHOTS).join(group.to_string()), 0);
            opened.check_snapshot(about, &folder, codec).map(|()| (group, opened))
        };
        let groups = nodes.iter().map(|(group, _)| check(*group).map_err(|error| in_group(*group, error)));
        let groups = groups.collect::<Result<_, _>>()?;
        Ok((Self { verified, dir: dir.into(), path, codec, tables, changes, groups }, registry, ids))
    }

    /// A mismatch in one group means that the log or the database is an older copy, so it rejects the whole
    /// host.
    fn check_logs(&self, log_dir: &Path, logs: &BTreeMap<GroupId, LogState<C>>) -> Result<(), OpenError> {
        let empty = LogState::default();
        self.groups.iter().try_for_each(|(group, opened)| {
            let found = Some(logs.get(group).unwrap_or(&empty));
            opened.check_log(&self.path, log_dir, found).map_err(|error| in_group(*group, error))
        })
    }

    fn accept(
        self,
        application: Box<dyn Application<C>>,
        cluster: &str,
        GroupsOptions { state: options, snapshot_threads, .. }: &GroupsOptions,
    ) -> Result<Store<C>, OpenError> {
        let Self { verified, dir, path, codec, tables, changes, groups } = self;
        let about = About(&path);
        // The records of the current snapshots must be durable before other snapshot files are removed.
        let (integrity, database) = (verified.integrity(), Arc::new(verified.accept()?));
        changes.apply(&database, &tables).map_err(|error| about.redb(error))?;
        clean_snapshots(&dir.join(SNAPSHOTS), &groups, options.snapshots_kept)?;
        let (fault, name) = (Fault::default(), path.display().to_string());
        integrity.on_corruption({
            let (fault, name) = (fault.clone(), name.clone());
            move |error| fault.set(&io::Error::new(error.kind(), format!("{name}: {error}")))
        });
        let row_digest = application.row_digest();
        let writer = Writer {
            application,
            tables: tables.clone(),
            codec,
            fault: fault.clone(),
            path: path.clone(),
            folder: Folder::new(&dir, options.free_bytes_min),
            options: options.clone(),
            unsynced: Unsynced::new(&path),
        };
        let idle = Duration::from_millis(options.state_sync_idle_ms);
        let writer = GroupCommit::spawn("redb groups", database.clone(), fault.clone(), writer, idle);
        let states = States {
            writer: writer.map_err(|error| about.io(error))?,
            database,
            fault,
            integrity,
            codec,
            tables,
            row_digest,
            dir,
            cluster: cluster.into(),
            options: options.clone(),
            staged: 0.into(),
        };
        Ok(Store {
            pool: Pool::spawn("redb snapshot", *snapshot_threads).map_err(|error| about.io(error))?,
            io: Sender::spawn("redb groups io", &name).map_err(|error| about.io(error))?,
            states: Arc::new(states),
            machines: 0.into(),
            replicas: Mutex::new(groups.keys().map(|group| (*group, Replica::new(*group))).collect()),
        })
    }
}

fn has_snapshots(dir: &Path) -> Result<bool, OpenError> {
    let snapshots = dir.join(SNAPSHOTS);
    Ok(files::len(&snapshots)?.is_some() && !snapshot_dirs(&snapshots)?.is_empty())
}

/// Removes unfinished and superseded snapshots, and those of removed groups.
fn clean_snapshots<C: SendConfig>(
    snapshots: &Path,
    groups: &BTreeMap<GroupId, Opened<C>>,
    kept: usize,
) -> Result<(), OpenError> {
    files::create_dir(snapshots)?;
    for (group, dir) in snapshot_dirs(snapshots)? {
        match groups.get(&group).and_then(|opened| opened.current.as_ref()) {
            // A record is committed only after its file is durable, so no group costs an fsync.
            Some(current) => Folder::new(&dir, 0).clean(Some(current.number), kept),
            None => Folder::new(&dir, 0).remove(),
        }
        .map_err(|error| About(&dir).io(error))?;
    }
    Ok(())
}

/// The snapshot directory of each group. Ignores other files, which are not the store's.
fn snapshot_dirs(snapshots: &Path) -> Result<Vec<(GroupId, PathBuf)>, OpenError> {
    let files = fs::read_dir(snapshots).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let of_group = |file: fs::DirEntry| {
        let group: GroupId = file.file_name().to_str()?.parse().ok()?;
        (file.file_name() == *group.to_string() && file.path().is_dir()).then(|| (group, file.path()))
    };
    Ok(files.map_err(|error| About(snapshots).io(error))?.into_iter().filter_map(of_group).collect())
}

/// Adds the group to an error about its data.
fn in_group(group: GroupId, mut error: OpenError) -> OpenError {
    match &mut error {
        OpenError::Damaged { what, .. } => *what = format!("in group {group}, {what}"),
        OpenError::UnsupportedFormat { found, .. } => *found = format!("in group {group} {found}"),
        _ => {}
    }
    error
}
