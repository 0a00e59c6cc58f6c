//! Recovers the writes that only the log of a witness has.

use std::cmp::Reverse;
use std::path::Path;

use openconsensus::{
    ClusterId, LogId, LogState, Membership, RaftLogStorage, TokioRuntime, WitnessReplay, replay_witness_log,
};
use openconsensus_wal::{WalLog, WitnessFiles};

use super::copy::{self, Source};
use super::{Inspection, Survivor, Target, survey};
use crate::node::witness;
use crate::process::new_directory::NewDirectory;
use crate::process::outcome::{Failure, Result};
use crate::store::{Identity, OpenError, Opened, verify_wal};
use crate::{NodeTypes, Store};

/// Inspects a copy of the witness in `dir`.
pub(super) async fn inspect<S: Store>(dir: &Path, target: &Target) -> Result<Inspection<S::Types>> {
    let scratch = target.claim()?;
    let (mut log, identity) = match open_copy::<S>(dir, &scratch, target)? {
        Ok(opened) => opened,
        Err(reason) => return Ok(Inspection::Unusable { dir: dir.into(), reason }),
    };
    let stored = log.load().await?;
    // The record only names the cluster. Without it, the replay checks that.
    let record = WitnessFiles::open(scratch.path()).map_err(Failure::refused)?.witness::<_, S::Codec>(0);
    let (_, memberships) =
        survey::read_loaded(log.reader(), stored.clone(), record).await.unwrap_or_default();
    let cluster_id = memberships.last().map_or(ClusterId::NONE, Membership::cluster);
    Survivor::new(dir, identity, cluster_id, stored, None).map(Inspection::Witness).map_err(Failure::refused)
}

/// Finds out, on a copy of each survivor, which witnesses continue its log. If no full replica has data, a
/// witness is the survivor.
pub(super) async fn plan<S: Store>(
    store: &S,
    inspections: &mut [Inspection<S::Types>],
    target: &Target,
) -> Result<()> {
    let witnesses = inspections.iter().filter_map(Inspection::witness);
    let mut witnesses: Vec<_> = witnesses.map(|witness| (witness.dir.clone(), witness.log.clone())).collect();
    witnesses.sort_by_key(|(_, log)| Reverse(log.last));
    let has_state = inspections.iter().filter_map(Inspection::replica).any(|one| one.log.last != LogId::ZERO);
    for inspection in inspections {
        let survivor = match inspection {
            Inspection::Usable(survivor) => survivor,
            Inspection::Witness(witness) if !has_state && witness.log.purged == LogId::ZERO => witness,
            Inspection::Witness(_) | Inspection::Unusable { .. } => continue,
        };
        let own = if survivor.is_witness { LogId::ZERO } else { survivor.log.last };
        let mut pending: Vec<_> = witnesses.iter().filter(|(_, log)| own < log.last).collect();
        if pending.is_empty() {
            continue;
        }
        let scratch = target.claim()?;
        let mut opened = Some(copy::open(store, survivor, &scratch, target)?);
        let mut next = 0;
        while let Some((dir, log)) = pending.get(next) {
            let opened = opened.take().map_or_else(|| copy::reopen(store, survivor, &scratch, target), Ok)?;
            match replay::<S>(survivor.id, opened, dir, &scratch, target).await? {
                WitnessReplay::Replayed => {
                    survivor.replays.push((dir.clone(), log.clone()));
                    // It may have closed the gap before a more up-to-date witness.
                    pending.truncate(next);
                    next = 0;
                }
                WitnessReplay::Gap => next += 1,
                _ => drop(pending.remove(next)),
            }
        }
        survivor.beyond_gap = pending.first().map(|(dir, _)| dir.clone());
    }
    Ok(())
}

/// Replays the witness in `dir` on the stores of node `id`, which are in `new`, and closes them.
pub(super) async fn replay<S: Store>(
    id: u64,
    (log, state, _): Opened<S>,
    dir: &Path,
    new: &NewDirectory,
    target: &Target,
) -> Result<WitnessReplay> {
    let scratch = NewDirectory::create(&new.path().join("witness.copy"))?;
    let failed = |error: String| Failure::refused(format!("cannot replay {}: {error}", dir.display()));
    let (witness_log, _) = open_copy::<S>(dir, &scratch, target)?.map_err(failed)?;
    target.progress.describe(format_args!("replaying the log of {}", dir.display()));
    replay_witness_log(id, TokioRuntime, log, state, witness_log)
        .await
        .map_err(|error| failed(error.to_string()))
}

type Log<S> = WalLog<<S as Store>::Types, <S as Store>::Codec>;

/// Copies the witness in `dir` to `scratch`, and opens its log. The inner error says how that is corrupt.
fn open_copy<S: Store>(
    dir: &Path,
    scratch: &NewDirectory,
    target: &Target,
) -> Result<Result<(Log<S>, Identity), String>> {
    let (files, copy) = (dir.join(witness::DIRECTORY), scratch.path());
    if Source::open(&files, Some(&["log", witness::RECORD]))?.copy_to(scratch, &target.progress)? {
        target.progress.say(&format!("{} has lost the newest segments of its log", dir.display()));
    }
    let log = copy.join("log");
    let open = |identity| {
        Ok((WalLog::open(&log, &identity, &witness::wal_options(&target.store_options))?, identity))
    };
    let rename =
        |error: OpenError| error.to_string().replace(&*copy.to_string_lossy(), &files.to_string_lossy());
    match verify_wal(&log).and_then(open) {
        Ok(opened) => Ok(Ok(opened)),
        Err(error @ OpenError::Damaged { .. }) => {
            Ok(Err(format!("it is a witness whose log is lost: {}", rename(error))))
        }
        Err(error) => {
            Err(Failure::refused(format!("{}. To recover without {}, omit it", rename(error), dir.display())))
        }
    }
}

impl<C: NodeTypes> Survivor<C> {
    /// Its log after the replay of the witnesses.
    pub(super) fn replayed_log(&self) -> LogState<C> {
        let mut log = if self.is_witness { LogState::default() } else { self.log.clone() };
        log.hard_state.store = self.log.hard_state.store;
        for (_, witness) in &self.replays {
            log.last = witness.last;
            log.hard_state.commit =
                log.hard_state.commit.max(witness.hard_state.commit).max(witness.purged.index);
        }
        log
    }
}
