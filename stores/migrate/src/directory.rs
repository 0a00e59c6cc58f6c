//! Migrates a whole data directory in place, and undoes that.

use std::path::{Path, PathBuf};

use openconsensus::{ClusterId, LogId, PostcardCodec};
use openconsensus_redb::{StoredConfig, Survivor};
use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect;

use crate::error::{At, MigrateError, ensure};
use crate::ids::{random_cluster_id, store_id};
use crate::log::OldLog;
use crate::state::{self, OldState};
use crate::swap::{self, BACKUP, REDB_LOG, SNAPSHOTS, STAGING, STATE, Swap, WAL};
use crate::v1::database::Database;
use crate::v1::{MEMBERSHIP, MembershipV1, decode};

/// The settings of [`migrate`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The same random id for all members. Optional if the node is the only member.
    pub cluster_id: Option<ClusterId>,
    /// The node's id, as displayed. Needed only if the application stored something else in
    /// [`Identity::node`].
    pub node: Option<String>,
}

/// A data directory in the current format.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// False if it was in the current format before the call.
    pub was_migrated: bool,
    /// The node that owns it.
    pub identity: Identity,
    /// Its cluster id; [`ClusterId::NONE`] if the node has no membership yet.
    pub cluster_id: ClusterId,
    /// The last log entry.
    pub last: LogId,
    /// The directory with the old files, unless it has been deleted.
    pub backup: Option<PathBuf>,
    /// The names of corrupt snapshot files that were skipped. The node builds a new snapshot from its state.
    pub skipped_snapshots: Vec<PathBuf>,
}

/// Migrates the data directory of a stopped node: `state.redb`, `snapshots/`, and `log/` or `log.redb`.
///
/// Blocks. Call it again after a crash or an error. A directory in the current format is verified and left
/// unchanged.
///
/// # Errors
///
/// See [`MigrateError`].
pub fn migrate<C: StoredConfig>(dir: impl AsRef<Path>, options: &Options) -> Result<Report, MigrateError> {
    let dir = dir.as_ref();
    let _lock = swap::lock(dir)?;
    let was_resumed = Swap::forward(dir).is_interrupted();
    let database = resume(dir)?;
    if !database.is_v1(state::FORMAT).at(&dir.join(STATE))? {
        drop(database);
        let node = verify::<C>(dir)?;
        check_cluster_id(&node, options)?;
        return Ok(report(dir, node, was_resumed));
    }
    let old = OldNode::<C>::open(database, dir)?;
    // Clean up, since a failed conversion may have filled the disk. Report the conversion's error rather than
    // the cleanup's.
    let (node, skipped_snapshots) = old.stage(dir, options).inspect_err(|_| drop(swap::clean(dir)))?;
    Swap::forward(dir).finish()?;
    Ok(Report { skipped_snapshots, ..report(dir, node, true) })
}

/// Restores the files from before [`migrate`], provided the node's term, vote and log have not changed since.
///
/// Blocks. Call it again after a crash. A directory in format 1 is left unchanged.
///
/// # Errors
///
/// See [`MigrateError`].
pub fn undo<C: StoredConfig>(dir: impl AsRef<Path>) -> Result<(), MigrateError> {
    let dir = dir.as_ref();
    let _lock = swap::lock(dir)?;
    if resume(dir)?.is_v1(state::FORMAT).at(&dir.join(STATE))? {
        return Ok(());
    }
    let backup = dir.join(BACKUP);
    if !backup.exists() {
        return Err(MigrateError::NoBackup(backup));
    }
    swap::check_movable(dir)?;
    let old = OldNode::<C>::open(Database::open(&backup.join(STATE))?, &backup)?;
    let new = verify::<C>(dir)?;
    let _node_lock = Database::open(&dir.join(STATE))?;
    check_identity(&old.state.path, &old.state.identity, &new.identity)?;
    let (before, after) = (&old.log.state, &new.log);
    // `Survivor` omits the vote in a write-ahead log. Within a term, a vote can only be added.
    let wal = if dir.join(WAL).is_dir() { inspect::verify(&ReadOnly::new(dir.join(WAL)))? } else { None };
    let has_voted = after.hard_state.voted_for.is_some()
        || wal.is_some_and(|wal| wal.groups.iter().any(|group| group.vote.is_some()));
    let last = std::cmp::max_by_key(old.state.applied.last_applied, before.last, |id| id.index);
    if (after.hard_state.term, has_voted, after.last)
        != (before.hard_state.term, before.hard_state.voted_for.is_some(), last)
    {
        return Err(MigrateError::ChangedSinceMigration);
    }
    Ok(Swap::backward(dir).finish()?)
}

/// Whether [`migrate`] or [`undo`] stopped while moving files. The stores cannot be opened until either is
/// called again.
pub fn is_interrupted(dir: impl AsRef<Path>) -> bool {
    Swap::forward(dir.as_ref()).is_interrupted() || Swap::backward(dir.as_ref()).is_interrupted()
}

/// Completes an interrupted swap, and locks the state.
fn resume(dir: &Path) -> Result<Database, OpenError> {
    swap::sync_stores(dir).at(dir)?;
    for swap in [Swap::forward(dir), Swap::backward(dir)] {
        if swap.is_interrupted() {
            swap.finish()?;
        }
    }
    if !dir.join(STATE).try_exists().at(dir)? {
        return Err(About(dir).foreign("it has no state.redb, so it is not the data directory of a node"));
    }
    let database = Database::open(&dir.join(STATE))?;
    // Staged files are never reused: the old program may have run since.
    swap::clean(dir)?;
    Ok(database)
}

/// Checks the log and the state in `dir` with the current readers.
fn verify<C: StoredConfig>(dir: &Path) -> Result<Survivor<C>, OpenError> {
    let mut node = Survivor::look_with_codec(dir, PostcardCodec)?;
    node.log_lost.take().map_or(Ok(node), Err)
}

fn check_cluster_id<C: StoredConfig>(node: &Survivor<C>, options: &Options) -> Result<(), MigrateError> {
    let Some(given) = options.cluster_id else { return Ok(()) };
    // Without a membership, only the store id of a migrated node shows the cluster id.
    let store = store_id(given, options.node.as_ref().unwrap_or(&node.identity.node));
    let is_new = node.cluster.is_none() && !node.folder.join(BACKUP).exists();
    if node.cluster == given || node.log.hard_state.store == store || is_new {
        return Ok(());
    }
    Err(MigrateError::OtherClusterId { found: node.cluster })
}

fn check_identity(file: &Path, found: &Identity, expected: &Identity) -> Result<(), OpenError> {
    if found == expected {
        return Ok(());
    }
    Err(OpenError::WrongIdentity { file: file.into(), found: found.clone(), expected: expected.clone() })
}

fn report<C: StoredConfig>(dir: &Path, node: Survivor<C>, was_migrated: bool) -> Report {
    Report {
        was_migrated,
        identity: node.identity,
        cluster_id: node.cluster,
        last: node.log.last,
        backup: Some(dir.join(BACKUP)).filter(|backup| backup.exists()),
        skipped_snapshots: Vec::new(),
    }
}

/// The locked stores of format 1 of one node.
pub(crate) struct OldNode<C: StoredConfig> {
    state: OldState<C>,
    log: OldLog<C>,
    log_name: &'static str,
}

impl<C: StoredConfig> OldNode<C> {
    pub(crate) fn open(database: Database, dir: &Path) -> Result<Self, OpenError> {
        let state = OldState::<C>::read(database, &dir.join(STATE))?;
        let log_name = match (inspect::exists(&dir.join(WAL)).at(dir)?, files::len(&dir.join(REDB_LOG))?) {
            (true, None) => WAL,
            (false, Some(_)) => REDB_LOG,
            (true, Some(_)) => return Err(About(dir).foreign("it has two logs, log/ and log.redb")),
            (false, None) => return Err(About(dir).damaged("the log is missing")),
        };
        let log = OldLog::<C>::open(&dir.join(log_name))?;
        check_identity(&log.path, &log.identity, &state.identity)?;
        let applied = state.applied.last_applied;
        ensure(log.state.purged.index <= applied.index, "it lacks entries that the log has purged")
            .at(&state.path)?;
        // Only a crash just after a snapshot was installed leaves the state ahead of the log.
        let is_complete = applied.index <= log.state.last.index || applied == state.snapshot_last();
        ensure(is_complete, "it ends before the last applied entry").at(&log.path)?;
        Ok(Self { state, log, log_name })
    }

    /// Writes and verifies the new stores in the staging directory. Also returns the skipped snapshots.
    pub(crate) fn stage(
        &self,
        dir: &Path,
        options: &Options,
    ) -> Result<(Survivor<C>, Vec<PathBuf>), MigrateError> {
        swap::check_movable(dir)?;
        let real = dir.canonicalize().at(dir)?;
        if real.ends_with(BACKUP) && real.with_file_name(STATE).exists() {
            return Err(MigrateError::StaleCopy(dir.into()));
        }
        if dir.join(BACKUP).try_exists().at(dir)? {
            return Err(MigrateError::Exists(dir.join(BACKUP)));
        }
        let node = options.node.as_ref().unwrap_or(&self.state.identity.node);
        let cluster = match options.cluster_id {
            Some(id) if !id.is_none() => id,
            None if self.is_only_member(node)? => random_cluster_id(),
            _ => return Err(MigrateError::ClusterIdRequired),
        };
        let staging = dir.join(STAGING);
        files::create_dir(&staging)?;
        self.log.convert(&staging.join(self.log_name), cluster, store_id(cluster, node))?;
        let skipped = self.state.convert(&dir.join(SNAPSHOTS), &staging, cluster)?;
        Ok((verify(&staging)?, skipped))
    }

    /// Whether the applied membership and all later ones contain only `node`.
    fn is_only_member(&self, node: &str) -> Result<bool, OpenError> {
        let applied = &self.state.applied;
        let mut members = applied.membership().nodes.clone();
        let visited = self.log.visit(&mut |record| {
            if record.kind == MEMBERSHIP && applied.last_applied.index < record.log_id.index {
                members.extend(decode::<MembershipV1<C>>(record.payload)?.nodes);
            }
            Ok(())
        });
        visited.at(&self.log.path)?;
        Ok(members.keys().map(ToString::to_string).eq([node]))
    }
}
