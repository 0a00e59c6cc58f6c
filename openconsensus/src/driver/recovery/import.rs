//! Creates a cluster from a state that no cluster of this library wrote.

use std::collections::BTreeSet;
use std::io;

use crate::codec::MembershipGuard;
use crate::engine::import::{ReplicaReport, check_unused};
use crate::error::{RepairError, StartError};
use crate::runtime::AsyncRuntime;
use crate::storage::first_term::{RepairOptions, term_min};
use crate::storage::{AppliedState, ApplyBatch, LogState, RaftLogStorage, RaftStateMachine};
use crate::sync::clock::Clock;
use crate::types::compare::StateDigest;
use crate::types::{ClusterId, Entry, LogId, Payload, StoreId, TypeConfig};

use super::recover::{load, log_error, recover_state_machine, state_machine_error};
use super::repair::{bootstrap_new_cluster, build_snapshot_of, check_codec, check_full, save_term};

/// Creates a cluster with the single member `id`, whose state is the data that `state_machine` already holds.
/// Call it on one node, in place of [`Raft::initialize`](crate::Raft::initialize). Then reopen the stores,
/// start the node, and add empty nodes, which receive the data as a snapshot.
///
/// The log and the applied membership must be empty. The state may report an applied entry, such as the last
/// one of another Raft library, and the new log then continues after it. See
/// [the guide](crate::guide::state_machine#existing-data).
///
/// If the data is that of one replica, it must have [every committed
/// write](crate::guide::existing_data#importing-one-replica-of-several). [`import_replica`] checks that, and
/// copies nothing.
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
    if state.purged != state.last {
        return Err(RepairError::AlreadyInitialized { last: state.last });
    }
    let (applied, ..) = recover_state_machine(&mut state_machine, &mut log.reader(), &state).await?;
    check_unused(&state, &applied)?;
    let term_min =
        term_min(&RepairOptions::default().after_term(applied.last_applied.term), runtime.wall_clock())?;
    let last = save_state(&applied, &mut state_machine).await?;
    save_term(last.term, &runtime, &mut state, &mut log).await?;
    bootstrap_new_cluster(id, node, runtime, (term_min, RepairOptions::default()), state, log, state_machine)
        .await
}

/// Describes one replica of a stopped cluster, as the first step of a [move in
/// place](crate::guide::existing_data#moving-a-cluster-in-place). Call it on every replica, and pass all
/// reports to [`import_replica`] on each.
///
/// `replicas` lists **all** replicas of the old cluster, and `node` is this one's address in the new cluster.
/// The log and the applied membership must be empty. The state machine needs a
/// [digest](RaftStateMachine::state_digest), and should report the last entry that it has applied. The call
/// saves a store id in the log, and does not change the state. It can be repeated.
///
/// # Errors
///
/// [`RepairError::AlreadyInitialized`] if the stores belong to a cluster, and [`RepairError::Stores`] if one
/// fails or has no digest.
pub async fn report_replica<C, R, L, S>(
    id: C::NodeId,
    node: C::Node,
    replicas: BTreeSet<C::NodeId>,
    runtime: R,
    mut log: L,
    mut state_machine: S,
) -> Result<ReplicaReport<C>, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let (LogState { mut hard_state, .. }, applied, digest) = inspect(&mut log, &mut state_machine).await?;
    if hard_state.store.is_none() {
        hard_state.store = StoreId::new(runtime.random_bits());
        log.save_hard_state(hard_state).await.map_err(log_error("saving the store id"))?;
    }
    let (store, last) = (hard_state.store, position(&applied));
    Ok(ReplicaReport { id, node, replicas, store, last, time: applied.time, digest })
}

/// Makes replica `id` a voter of a new cluster, with the data that `state_machine` already holds, if all
/// replicas have the same. Call it on every replica, with the [`reports`](report_replica) of all, in place of
/// [`Raft::initialize`](crate::Raft::initialize).
///
/// Then reopen the stores, and start the node. The first election needs every replica; later ones need a
/// quorum. No data is sent. The call builds a local snapshot, which makes the state durable.
///
/// After an error or interruption, call this again, with the same data in the state machine.
///
/// # Errors
///
/// Only [`RepairError::Stores`] can follow a change of the stores.
///
/// * [`RepairError::ReplicasDiffer`] names the replicas that lag or differ.
/// * [`RepairError::Reports`] if a report is missing, or this replica has changed since its own.
/// * [`RepairError::AlreadyInitialized`] if the stores belong to a cluster, as they do after an import.
/// * [`RepairError::TermTooHigh`] if empty nodes would reject the term of the applied entry.
#[doc(alias = "migrate")]
pub async fn import_replica<C, L, S>(
    id: C::NodeId,
    reports: &[ReplicaReport<C>],
    mut log: L,
    mut state_machine: S,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let (state, applied, digest) = inspect(&mut log, &mut state_machine).await?;
    let saved = AppliedState { last_applied: position(&applied), ..applied.clone() };
    let write = ReplicaReport::import(id, reports, &state, &saved, digest)?;
    for entry in write.append.iter() {
        if let Payload::Membership(membership) = &entry.payload {
            MembershipGuard::new(&log.command_guard()).check(membership).map_err(StartError::Incompatible)?;
        }
    }
    save_state(&applied, &mut state_machine).await?;
    let hard_state = write.hard_state.unwrap_or(state.hard_state);
    let (cluster, log_id) = (hard_state.cluster, write.append.last().unwrap_or_default());
    log.save_hard_state(hard_state).await.map_err(log_error("saving the cluster id"))?;
    if let Some(upto) = write.purge {
        log.purge(upto).await.map_err(log_error("starting the log after the imported state"))?;
    }
    log.append(write.append, write.commit).await.map_err(log_error("appending the first membership"))?;
    tracing::warn!(name: "raft.cluster.new", node = %id, %cluster, %log_id, "imported a replica of a new cluster");
    Ok(cluster)
}

/// Reads stores that belong to no cluster. It restores no snapshot: one from an abandoned import would
/// replace newer data.
async fn inspect<C: TypeConfig>(
    log: &mut impl RaftLogStorage<C>,
    state_machine: &mut impl RaftStateMachine<C>,
) -> Result<(LogState<C>, AppliedState<C>, StateDigest), RepairError> {
    let state = load(log).await?;
    check_full(&state, state_machine)?;
    let applied = state_machine.applied_state().await.map_err(state_machine_error("reading the state"))?;
    let saved = AppliedState { last_applied: position(&applied), ..applied.clone() };
    check_unused(&state, &saved)?;
    let snapshot =
        state_machine.current_snapshot().await.map_err(state_machine_error("opening the snapshot"))?;
    // The node would restore it at its start.
    if let Some(meta) = snapshot.map(|it| it.meta).filter(|it| saved.last_applied.index < it.last.index) {
        check_unused(&state, &meta.applied_state())?;
        let (last, snapshot) = (applied.last_applied, meta.last);
        let text = format!(
            "the state ends with entry {last}, but its snapshot with {snapshot}: load the data to import first"
        );
        return Err(StartError::Incompatible(text).into());
    }
    let digest = state_machine.state_digest().await.map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => StartError::Incompatible(format!(
            "the state machine has no digest ({error}): implement `state_digest`, or import one replica with `import_cluster`"
        )),
        _ => state_machine_error("computing the digest")(error),
    })?;
    Ok((state, applied, digest))
}

/// The entry that stands for the imported state. A leader sends a snapshot only in place of purged entries,
/// so there must be one.
fn position<C: TypeConfig>(applied: &AppliedState<C>) -> LogId {
    let last = applied.last_applied;
    if last.index == 0 || last.term == 0 {
        LogId { term: last.term + 1, index: last.index + 1 }
    } else {
        last
    }
}

/// Builds a snapshot of the state at its [`position`], and returns that.
async fn save_state<C: TypeConfig>(
    applied: &AppliedState<C>,
    state_machine: &mut impl RaftStateMachine<C>,
) -> Result<LogId, StartError> {
    let last = position(applied);
    if last != applied.last_applied {
        let blank = Entry { log_id: last, time: applied.time, payload: Payload::Blank };
        let batch = ApplyBatch::new(applied, vec![blank].into());
        state_machine.apply(batch).await.map_err(state_machine_error("applying the first entry"))?;
    }
    build_snapshot_of(last, state_machine).await?;
    Ok(last)
}
