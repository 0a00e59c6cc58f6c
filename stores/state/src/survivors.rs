//! The choice of the stopped node from which a cluster is recovered.

use std::path::Path;

use openconsensus::{ClusterId, HardState, LatestLog, LogId, LogState, TypeConfig, latest_log};
use openconsensus_store_common::{About, OpenError};

/// A stopped node with an intact state.
#[derive(Debug)]
pub struct Candidate<'a, C: TypeConfig> {
    dir: &'a Path,
    cluster: (&'a str, ClusterId),
    log: &'a LogState<C>,
    is_log_lost: bool,
}

impl<'a, C: TypeConfig> Candidate<'a, C> {
    /// `cluster` is the name and the id, which is [`ClusterId::NONE`] if the node was never a member. `log`
    /// must [cover](covering) the state.
    pub fn new(
        dir: &'a Path,
        cluster: (&'a str, ClusterId),
        log: &'a LogState<C>,
        is_log_lost: bool,
    ) -> Self {
        Self { dir, cluster, log, is_log_lost }
    }

    /// Fails unless both nodes may have been members of the same cluster.
    fn check_same_cluster(&self, other: &Self) -> Result<(), OpenError> {
        let ((name, id), (other_name, other_id)) = (self.cluster, other.cluster);
        if name == other_name && (id == other_id || id.is_none() || other_id.is_none()) {
            return Ok(());
        }
        Err(About(self.dir).foreign(format!(
            "it is of cluster {name:?} with the id {id}, but {} of cluster {other_name:?} with the id {other_id}, and only one of \
             the two was in use last",
            other.dir.display()
        )))
    }
}

/// The most up-to-date candidate; see [`latest_log`]. If that finds a tie, it prefers one whose log is
/// intact. `None` if all are empty.
///
/// # Errors
///
/// [`OpenError::Foreign`] if the candidates belong to different clusters.
pub fn latest<C: TypeConfig>(candidates: &[Candidate<'_, C>]) -> Result<Option<LatestLog>, OpenError> {
    for (position, candidate) in candidates.iter().enumerate() {
        candidates[..position].iter().try_for_each(|other| other.check_same_cluster(candidate))?;
    }
    // In a tie, `latest_log` takes the last.
    let mut places = Vec::from_iter((0..candidates.len()).rev());
    places.sort_by_key(|place| !candidates[*place].is_log_lost);
    let logs = Vec::from_iter(places.iter().map(|place| candidates[*place].log.clone()));
    Ok(latest_log(&logs).map(|latest| LatestLog { place: places[latest.place], ..latest }))
}

/// `log`, or an empty log that is purged up to `applied` if it ends before that entry.
pub fn covering<C: TypeConfig>(log: LogState<C>, applied: LogId) -> LogState<C> {
    if applied.index <= log.last.index {
        return log;
    }
    let HardState { term, commit, .. } = log.hard_state;
    let hard_state =
        HardState { term: term.max(applied.term), commit: commit.max(applied.index), ..log.hard_state };
    LogState { hard_state, purged: applied, last: applied }
}
