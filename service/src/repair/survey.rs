//! Inspects the survivors of a cluster, and chooses the most up-to-date one.

use std::path::{Path, PathBuf};

use openconsensus::{
    ClusterId, Index, LatestLog, LogId, LogState, Membership, RaftLogReader, RaftLogStorage, RaftStateMachine,
};
use openconsensus_store_state::survivors;
use openconsensus_wal::inspect;

use super::copy::Source;
use super::{Target, witnesses};
use crate::node::discovery::has_conflict;
use crate::node::{id_file, witness};
use crate::process::outcome::{Failure, Result};
use crate::process::{data_dir, new_directory};
use crate::store::{Identity, Inspection, OpenError, Opened, Survivor};
use crate::{NodeTypes, Store};

const READ_BYTES_MAX: u64 = 1 << 20;

/// What the data directories of the surviving nodes contain.
#[derive(Debug)]
pub struct Survey<C: NodeTypes> {
    inspections: Vec<Inspection<C>>,
}

/// The survivor to [`recover`](super::recover) from.
#[derive(Debug)]
#[non_exhaustive]
pub struct Choice<'a, C: NodeTypes> {
    /// The survivor that is the most up-to-date once the witnesses are replayed. If no full replica has data,
    /// it is a witness that has purged nothing.
    pub survivor: &'a Survivor<C>,
    /// The last entry that recovery keeps, from the survivor or a witness.
    pub last: LogId,
    /// A witness with later entries, which recovery cannot use, because the witness has purged earlier ones
    /// that no survivor has. **Acknowledged writes are then lost.**
    pub beyond_gap: Option<&'a Survivor<C>>,
    /// No acknowledged write up to this index is missing. Later ones may be.
    pub complete_upto: Index,
}

impl<C: NodeTypes> Survey<C> {
    /// Inspects `dirs` without changing them. A store that cannot be [inspected in place](Store::inspect) is
    /// copied into the target's directory, one at a time, and the copy is removed. So is a witness, and each
    /// store on which it tries that witness's log.
    ///
    /// # Errors
    ///
    /// A directory is in use, unreadable or of another format. It may hold the latest writes, so it is not
    /// skipped. Or only some have stopped for a conflict of histories, so that no directory has all writes.
    pub async fn take<S: Store<Types = C>>(store: &S, dirs: &[PathBuf], target: &Target) -> Result<Self> {
        data_dir::check_outside(&target.data_dir, dirs)?;
        if let Some(dir) = dirs.iter().find(|dir| has_conflict(dir))
            && !dirs.iter().all(|dir| has_conflict(dir))
        {
            return Err(Failure::refused(format!(
                "{} has committed writes that the other nodes have lost, and they may have later ones. Choose one \
                 history: name only this directory, or only the others, and keep all",
                dir.display()
            )));
        }
        let mut inspections = Vec::new();
        for dir in dirs {
            if new_directory::is_partly_moved(dir) {
                return Err(Failure::refused(format!(
                    "a restore into {} was interrupted: start its node once to finish it",
                    dir.display()
                )));
            }
            target.progress.describe(format_args!("inspecting {}", dir.display()));
            if witness::exists(dir)? {
                inspections.push(witnesses::inspect::<S>(dir, target).await?);
                continue;
            }
            let in_place = store.inspect(dir)?;
            let inspection = match in_place {
                Some(inspection) => Ok(inspection),
                None => inspect_copy(store, dir, target).await,
            };
            inspections.push(with_remaining_log(store, dir, target, inspection).await?);
        }
        let mut survey = Self { inspections };
        // `choose` reports a mix of clusters.
        if survey.choose().is_ok() {
            witnesses::plan(store, &mut survey.inspections, target).await?;
        }
        Ok(survey)
    }

    /// The result for each directory, in order.
    pub fn inspections(&self) -> &[Inspection<C>] {
        &self.inspections
    }

    /// The most up-to-date survivor; see [`latest_log`](openconsensus::latest_log). In a tie, it prefers one
    /// whose log is intact. `None` if none has data.
    ///
    /// # Errors
    ///
    /// The survivors belong to different clusters.
    pub fn choose(&self) -> Result<Option<Choice<'_, C>>> {
        let witnesses = || self.inspections.iter().filter_map(Inspection::witness);
        let survivors: Vec<_> =
            self.inspections.iter().filter_map(Inspection::replica).chain(witnesses()).collect();
        let logs: Vec<_> = survivors.iter().map(|survivor| survivor.replayed_log()).collect();
        let candidates: Vec<_> = survivors.iter().zip(&logs).map(|(one, log)| one.candidate(log)).collect();
        let latest = survivors::latest(&candidates).map_err(Failure::refused)?;
        Ok(latest.map(|LatestLog { place, last, complete_upto }| {
            let survivor = survivors[place];
            let beyond_gap = witnesses().find(|witness| Some(&witness.dir) == survivor.beyond_gap.as_ref());
            Choice { survivor, last, beyond_gap, complete_upto }
        }))
    }
}

/// If the log in `dir` has only lost its newest segments, prefers the rest of it to the state alone, provided
/// that it reaches further.
async fn with_remaining_log<S: Store>(
    store: &S,
    dir: &Path,
    target: &Target,
    found: Result<Inspection<S::Types>>,
) -> Result<Inspection<S::Types>> {
    let state = match &found {
        Ok(Inspection::Usable(Survivor { log_lost: None, .. })) => return found,
        Ok(Inspection::Usable(survivor)) => survivor.log.last,
        Ok(Inspection::Witness(_) | Inspection::Unusable { .. }) | Err(_) => LogId::ZERO,
    };
    let has_log = inspect::exists(&dir.join("log")).unwrap_or(false);
    if !has_log || !matches!(store.verify_log(dir), Err(OpenError::Damaged { .. })) {
        return found;
    }
    let scratch = target.claim()?;
    if !Source::open(dir, S::FILES)?.copy_to(&scratch, &target.progress)? {
        return found;
    }
    let identity = store.verify_log(scratch.path()).map_err(Failure::refused)?;
    // The store rejects a log that ends before its state.
    let Ok(opened) = store.open(scratch.path(), &identity, &target.store_options) else { return found };
    let (log, memberships) = read::<S>(opened).await?;
    if log.last <= state || log.last.index <= state.index {
        return found;
    }
    target.progress.say(&format!(
        "{} has lost the newest segments of its log, with any writes after entry {}, acknowledged or not",
        dir.display(),
        log.last
    ));
    let cluster_id = memberships.last().map_or(ClusterId::NONE, Membership::cluster);
    Survivor::new(dir, identity, cluster_id, log, None).map(Inspection::Usable).map_err(Failure::refused)
}

/// Opens a copy of `dir`, because opening a store may write to it.
async fn inspect_copy<S: Store>(store: &S, dir: &Path, target: &Target) -> Result<Inspection<S::Types>> {
    let mut source = Source::open(dir, S::FILES)?;
    if source.is_empty() {
        return Ok(Inspection::Unusable { dir: dir.into(), reason: "it has no store".into() });
    }
    let (mut identity, log_lost) = match store.verify_log(dir) {
        Ok(identity) => (identity, None),
        Err(error @ OpenError::Damaged { .. }) => {
            source.omit_log();
            (Identity::new("unknown", id_file::generate()), Some(error.to_string()))
        }
        Err(error) => return Err(Failure::refused(error)),
    };
    let scratch = target.claim()?;
    source.copy_to(&scratch, &target.progress)?;

    target.progress.describe(format_args!("opening the copy of {}", dir.display()));
    let (copy, settings) = (scratch.path(), &target.store_options);
    let rename = |text: &str| text.replace(&*copy.to_string_lossy(), &dir.to_string_lossy());
    // Only the operator can tell whether the cause is permanent.
    let failed = |text: &str| {
        Failure::refused(format!("{}. To recover without {}, omit it", rename(text), dir.display()))
    };
    let opened = if let Some(lost) = &log_lost {
        let mut opened = store.open_without_log(copy, &identity, settings);
        if let Err(OpenError::WrongIdentity { found, .. }) = &opened {
            identity = found.clone();
            opened = store.open_without_log(copy, &identity, settings);
        }
        match opened {
            Ok(opened) => opened,
            Err(error @ OpenError::Damaged { .. }) => {
                let reason = format!("its log is lost, and {}", rename(&error.to_string()));
                return Ok(Inspection::Unusable { dir: dir.into(), reason });
            }
            Err(error) => return Err(failed(&format!("{lost}; {error}"))),
        }
    } else {
        store.open(copy, &identity, settings).map_err(|error| failed(&error.text))?
    };
    let (log, memberships) = read::<S>(opened).await.map_err(|error| failed(&error.text))?;
    let cluster_id = memberships.last().map_or(ClusterId::NONE, Membership::cluster);
    let survivor = Survivor::new(dir, identity, cluster_id, log, log_lost).map_err(Failure::refused)?;
    Ok(Inspection::Usable(survivor))
}

/// Returns [`Survivor::log`], and the applied membership followed by all later ones, committed or not. Closes
/// the store.
pub(super) async fn read<S: Store>(
    (mut log, state, _): Opened<S>,
) -> Result<(LogState<S::Types>, Vec<Membership<S::Types>>)> {
    let stored = log.load().await?;
    read_loaded(log.reader(), stored, state).await
}

/// As [`read`], for a log that has been loaded.
pub(super) async fn read_loaded<C: NodeTypes>(
    mut reader: impl RaftLogReader<C>,
    stored: LogState<C>,
    mut state: impl RaftStateMachine<C>,
) -> Result<(LogState<C>, Vec<Membership<C>>)> {
    let mut applied = state.applied_state().await?;
    // A volatile state starts empty. An unreadable snapshot matters only if recovery needs it, which then
    // reports it.
    if let Ok(Some(snapshot)) = state.current_snapshot().await
        && applied.last_applied.index < snapshot.meta.last.index
    {
        applied = snapshot.meta.applied_state();
    }
    let stored = survivors::covering(stored, applied.last_applied);
    let mut memberships = vec![applied.membership.membership];
    let mut next = applied.last_applied.index.max(stored.purged.index) + 1;
    while next <= stored.last.index {
        let entries = reader.read(next..stored.last.index + 1, READ_BYTES_MAX).await?;
        if entries.is_empty() {
            break;
        }
        next = entries.range().end;
        memberships.extend(entries.iter().filter_map(|entry| entry.payload.membership().cloned()));
    }
    Ok((stored, memberships))
}
