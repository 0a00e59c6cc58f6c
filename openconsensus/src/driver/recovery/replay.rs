//! Disaster recovery: continues a survivor's log with the entries that only a witness has.

use crate::error::{RepairError, StartError};
use crate::runtime::AsyncRuntime;
use crate::storage::first_term::first_term;
use crate::storage::{LogState, RaftLogReader, RaftLogStorage, RaftStateMachine};
use crate::types::{HardState, Index, LogId, TypeConfig};

use super::recover::{entry_at, load, log_error, memberships_in, read, recover};
use super::repair::{READ_BYTES_MAX, check_full, cover_state};

/// The result of [`replay_witness_log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WitnessReplay {
    /// The survivor's log now ends with the witness's last entry.
    Replayed,
    /// The witness has no entry that the survivor lacks and that may have been acknowledged.
    NotNeeded,
    /// The witness has purged entries that the survivor lacks, so its later ones cannot be applied either.
    /// **Acknowledged writes are lost**, unless another survivor or witness has the purged entries.
    Gap,
}

/// Copies the entries that the stopped full replica `id` lacks from the log of a stopped
/// [witness](crate::Witness). Reopen the replica's stores afterwards, and pass them to
/// [`recover_cluster`](crate::recover_cluster).
///
/// The more up-to-date log wins, as in an election: it replaces conflicting entries, but never one that the
/// replica knows to be committed. The replica's log may be empty. So may its state, if the witness has purged
/// nothing. With several witnesses, begin with the most up-to-date one, and repeat one that has reported a
/// [gap](WitnessReplay::Gap) once another was replayed.
///
/// It only reads `witness_log`. Work on a copy of the replica's data directory. After an error or
/// interruption, call this again.
///
/// # Errors
///
/// [`RepairError::Stores`] if a store is unreadable or corrupt, or the witness belongs to another cluster.
pub async fn replay_witness_log<C, R, L, S, W>(
    id: C::NodeId,
    runtime: R,
    mut log: L,
    mut state_machine: S,
    mut witness_log: W,
) -> Result<WitnessReplay, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
    W: RaftLogStorage<C>,
{
    let mut witness = Log { state: load(&mut witness_log).await?, reader: witness_log.reader() };
    let mut state = load(&mut log).await?;
    check_full(&state, &state_machine)?;
    cover_state(&runtime, &mut state, &mut log, &mut state_machine).await?;
    let (recovered, ..) = recover(id, &runtime, READ_BYTES_MAX, state, &mut log, &mut state_machine).await?;
    let (hard_state, purged, last) = (recovered.hard_state, recovered.purged, recovered.last);
    let mut replica = Log { state: LogState { hard_state, purged, last }, reader: log.reader() };
    let committed = hard_state.commit.min(last.index).max(recovered.applied.last_applied.index);
    let LogState { hard_state: theirs, purged: witness_purged, last: witness_last } = witness.state.clone();
    if witness_last <= last {
        return Ok(WitnessReplay::NotNeeded);
    }

    // Equal log ids imply equal entries only within one cluster.
    let ours = &recovered.memberships.last().unwrap_or(&recovered.applied.membership).membership;
    let entries = witness_purged.index + 1..witness_last.index + 1;
    let is_ours = match memberships_in(&mut witness.reader, entries, READ_BYTES_MAX).await?.pop() {
        Some(latest) => last == LogId::ZERO || latest.membership.cluster() == ours.cluster(),
        None if ours.stores().any(|store| store == theirs.store) => true,
        // The entry that added the witness may be among those that both lack.
        None if committed < witness_purged.index => return Ok(WitnessReplay::Gap),
        None => false,
    };
    if !is_ours {
        let text = format!("the witness is no member of the survivor's cluster {}; omit it", ours.cluster());
        return Err(StartError::Incompatible(text).into());
    }

    let Some(common) = last_common(&mut replica, &mut witness, committed.max(witness_purged.index)).await?
    else {
        // A log that conflicts with a committed entry ends with the uncommitted entries of a deposed leader.
        return Ok(if committed < witness_purged.index {
            WitnessReplay::Gap
        } else {
            WitnessReplay::NotNeeded
        });
    };
    // In a follower's order, so that a crash leaves a valid log.
    let term = first_term(theirs.term, hard_state.term + 1);
    let hard_state = HardState { term, voted_for: None, commit: committed, ..hard_state };
    log.save_hard_state(hard_state).await.map_err(log_error("saving a term after the witness's"))?;
    if common < last.index {
        log.truncate(common + 1)
            .await
            .map_err(log_error("removing entries that conflict with the witness's"))?;
    }
    let (mut next, commit) = (common + 1, committed.max(theirs.commit).max(witness_purged.index));
    while next <= witness_last.index {
        let entries = read(&mut witness.reader, next..witness_last.index + 1, READ_BYTES_MAX).await?;
        next = entries.range().end;
        log.append(entries, commit.min(next - 1))
            .await
            .map_err(log_error("copying the witness's entries"))?;
    }
    Ok(WitnessReplay::Replayed)
}

struct Log<C: TypeConfig, D> {
    state: LogState<C>,
    reader: D,
}

impl<C: TypeConfig, D: RaftLogReader<C>> Log<C, D> {
    /// The id of the entry at `index`, which is in the log or the last purged one.
    async fn id_at(&mut self, index: Index) -> Result<LogId, StartError> {
        if index == self.state.purged.index {
            return Ok(self.state.purged);
        }
        entry_at(&mut self.reader, index).await
    }
}

/// The last index at which both logs have the same entry. `None` if that is before `start`, up to which
/// either may be purged.
async fn last_common<C: TypeConfig>(
    one: &mut Log<C, impl RaftLogReader<C>>,
    other: &mut Log<C, impl RaftLogReader<C>>,
    start: Index,
) -> Result<Option<Index>, StartError> {
    // Logs that agree at an index agree at all earlier ones.
    let (mut common, mut unknown) = (None, start..one.state.last.index.min(other.state.last.index) + 1);
    while !unknown.is_empty() {
        let middle = unknown.start.midpoint(unknown.end);
        if one.id_at(middle).await? == other.id_at(middle).await? {
            (common, unknown.start) = (Some(middle), middle + 1);
        } else {
            unknown.end = middle;
        }
    }
    Ok(common)
}
