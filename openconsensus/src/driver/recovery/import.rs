//! Creates a cluster from a state that no cluster of this library wrote.

use crate::error::RepairError;
use crate::runtime::AsyncRuntime;
use crate::storage::first_term::{RepairOptions, term_min};
use crate::storage::{ApplyBatch, RaftLogStorage, RaftStateMachine};
use crate::types::{ClusterId, Entry, LogId, Payload, TypeConfig};

use super::recover::{load, recover_state_machine, state_machine_error};
use super::repair::{bootstrap_new_cluster, build_snapshot_of, check_codec, check_full, save_term};

/// Creates a cluster with the single member `id`, whose state is the data that `state_machine` already holds.
/// Call it on one node, in place of [`Raft::initialize`](crate::Raft::initialize). Then reopen the stores,
/// start the node, and add empty nodes, which receive the data as a snapshot.
///
/// The log and the applied membership must be empty. The state may report an applied entry, such as the last
/// one of another Raft library, and the new log then continues after it. See
/// [the guide](crate::guide::state_machine#existing-data).
///
/// After an error or interruption, call this again.
///
/// # Errors
///
/// [`RepairError::AlreadyInitialized`] if the stores belong to a cluster, as they do after an import.
/// [`RepairError::TermTooHigh`] if empty nodes would reject the term of the applied entry.
/// [`RepairError::Stores`] if a store fails, or the snapshot does not cover the whole state.
#[doc(alias("seed", "migrate"))]
pub async fn import_cluster<C, R, L, S>(
    id: C::NodeId,
    node: C::Node,
    runtime: R,
    mut log: L,
    mut state_machine: S,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let mut state = load(&mut log).await?;
    check_full(&state, &state_machine)?;
    check_codec(id, &node, &log)?;
    // An interrupted import may have purged the log, but has appended nothing.
    if state.purged != state.last {
        return Err(RepairError::AlreadyInitialized { last: state.last });
    }
    let (applied, ..) = recover_state_machine(&mut state_machine, &mut log.reader(), &state).await?;
    let mut last = applied.last_applied;
    if !applied.membership.membership.is_empty() || ![LogId::ZERO, last].contains(&state.last) {
        return Err(RepairError::AlreadyInitialized { last: last.max(state.last) });
    }
    let term_min = term_min(&RepairOptions::default().after_term(last.term), runtime.wall_clock())?;
    // A leader sends a snapshot only in place of purged entries, so the data needs an entry to stand for it.
    if last.index == 0 || last.term == 0 {
        last = LogId { term: last.term + 1, index: last.index + 1 };
        let blank = Entry { log_id: last, time: applied.time, payload: Payload::Blank };
        let batch = ApplyBatch::new(&applied, vec![blank].into());
        state_machine.apply(batch).await.map_err(state_machine_error("applying the first entry"))?;
    }
    build_snapshot_of(last, &mut state_machine).await?;
    save_term(last.term, &runtime, &mut state, &mut log).await?;
    bootstrap_new_cluster(id, node, runtime, (term_min, RepairOptions::default()), state, log, state_machine)
        .await
}
