//! Disaster recovery: creates a cluster from a survivor's stores or from a backup.

use std::collections::BTreeMap;

use anyerror::AnyError;

use crate::codec::MembershipGuard;
use crate::error::{RepairError, StartError};
use crate::runtime::AsyncRuntime;
use crate::storage::first_term::{RepairOptions, first_term, raised_to, term_min};
use crate::storage::{LogState, RaftLogStorage, RaftStateMachine, Snapshot};
use crate::sync::clock::Clock;
use crate::types::{
    ClusterId, Entry, HardState, Index, LogId, Membership, Payload, StoreId, Term, TypeConfig, inserted,
};

pub use super::import::{import_cluster, import_replica, report_replica};
use super::recover::{load, log_error, recover, recover_state_machine, state_machine_error};
pub use super::replay::{WitnessReplay, replay_witness_log};

/// The limit for each read of the log.
pub(super) const READ_BYTES_MAX: u64 = 1 << 20;

/// The most up-to-date log, from [`latest_log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestLog {
    /// Its position in the input.
    #[doc(alias = "position")]
    pub place: usize,
    /// Its last entry.
    pub last: LogId,
    /// No acknowledged write up to this index is missing. Later ones may be.
    pub complete_upto: Index,
}

/// Picks the most up-to-date survivor for [`recover_cluster`], given each one's result of
/// [`load`](RaftLogStorage::load). Returns `None` if all logs are empty. Omit witnesses, and first
/// [replay](replay_witness_log) their logs on each survivor.
///
/// As in an election, it compares the last entries by term, then by index. In a tie, it prefers a node that
/// has not [diverged](crate::guide::failures#when-replicas-differ). All logs must belong to the same cluster.
pub fn latest_log<C: TypeConfig>(logs: &[LogState<C>]) -> Option<LatestLog> {
    let (place, log) = logs.iter().enumerate().max_by_key(|(_, LogState { last, hard_state, .. })| {
        let HardState { store, diverged_at, disputed_at, .. } = hard_state;
        (*last, !store.is_witness(), diverged_at.is_none(), disputed_at.is_some())
    })?;
    // The most up-to-date log contains every entry that any survivor knows to be committed, up to its own
    // last index.
    let committed = logs.iter().map(|log| log.hard_state.commit.max(log.purged.index)).max()?;
    let complete_upto = committed.min(log.last.index);
    (log.last != LogId::ZERO).then_some(LatestLog { place, last: log.last, complete_upto })
}

/// Creates a one-node cluster from a stopped survivor, after the quorum is permanently lost. The node keeps
/// its id. Reopen its stores, start it, and add nodes with
/// [`Raft::change_membership`](crate::Raft::change_membership).
///
/// Its whole log becomes committed, and **acknowledged writes that it lacks are lost**, so choose it with
/// [`latest_log`]. If a witness survives, call [`replay_witness_log`] first. If the survivor's log is lost
/// too, pass an empty one to recover only the state, as a last resort. A survivor that has
/// [diverged](crate::guide::failures#when-replicas-differ) keeps that verdict.
///
/// The new cluster may reuse the old nodes' ids, and [fences](crate::guide::failures#fencing) those that call
/// it.
///
/// The new cluster's term is at least the Unix time in seconds, so that [fencing
/// tokens](crate::guide::reads#fencing-tokens) keep growing.
///
/// Work on a copy of the data directory. After an error or interruption the stores may belong to neither
/// cluster; call this again.
///
/// # Errors
///
/// [`RepairError::Empty`] if both stores are empty, and [`RepairError::Stores`] if they are unreadable or
/// corrupt.
pub async fn recover_cluster<C, R, L, S>(
    id: C::NodeId,
    node: C::Node,
    runtime: R,
    log: L,
    state_machine: S,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    recover_cluster_with(id, node, runtime, log, state_machine, RepairOptions::default()).await
}

/// Like [`recover_cluster`], with options.
///
/// # Errors
///
/// Also [`RepairError::TermTooHigh`]; nothing changed.
pub async fn recover_cluster_with<C, R, L, S>(
    id: C::NodeId,
    node: C::Node,
    runtime: R,
    mut log: L,
    mut state_machine: S,
    options: RepairOptions,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let term_min = term_min(&options, runtime.wall_clock())?;
    let mut state = load(&mut log).await?;
    check_full(&state, &state_machine)?;
    check_codec(id, &node, &log)?;
    if cover_state(&runtime, &mut state, &mut log, &mut state_machine).await? == LogId::ZERO {
        return Err(RepairError::Empty);
    }
    bootstrap_new_cluster(id, node, runtime, (term_min, options), state, log, state_machine).await
}

/// Creates a cluster from a backup taken with [`Raft::open_snapshot`](crate::Raft::open_snapshot). `nodes`
/// lists all nodes that the new cluster is to have, except witnesses. The stores must be empty and unused.
///
/// Only the node with the lowest id restores, so the same call on each node creates one cluster, from one
/// backup. That node is at first the only member. Reopen its stores and start it. Start the others with empty
/// stores, and add them with [`Raft::change_membership`](crate::Raft::change_membership), which sends them
/// the state.
///
/// The new cluster's term is at least the Unix time in seconds, so that [fencing
/// tokens](crate::guide::reads#fencing-tokens) keep growing.
///
/// The new cluster [fences](crate::guide::failures#fencing) the nodes of the original one that call it.
///
/// # Errors
///
/// [`RepairError::NotFounder`] on the other nodes, [`RepairError::NotAMember`] if `nodes` lacks `id`, and
/// [`RepairError::NotEmpty`] if the stores hold data; nothing changed. [`RepairError::Stores`] if the stores
/// or the backup are unreadable; start over with empty stores.
pub async fn restore_cluster<C, R, L, S>(
    id: C::NodeId,
    nodes: BTreeMap<C::NodeId, C::Node>,
    runtime: R,
    log: L,
    state_machine: S,
    backup: Snapshot<C>,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    restore_cluster_with(id, nodes, runtime, log, state_machine, backup, RepairOptions::default()).await
}

/// Like [`restore_cluster`], with options.
///
/// # Errors
///
/// Also [`RepairError::TermTooHigh`]; nothing changed.
pub async fn restore_cluster_with<C, R, L, S>(
    id: C::NodeId,
    nodes: BTreeMap<C::NodeId, C::Node>,
    runtime: R,
    mut log: L,
    mut state_machine: S,
    backup: Snapshot<C>,
    options: RepairOptions,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let node = founder::<C>(id, nodes)?;
    let term_min = term_min(&options, runtime.wall_clock())?;
    let mut state = load(&mut log).await?;
    check_full(&state, &state_machine)?;
    check_codec(id, &node, &log)?;
    let applied = state_machine.applied_state().await.map_err(state_machine_error("reading the state"))?;
    let last = state.last.max(applied.last_applied);
    if last != LogId::ZERO {
        return Err(RepairError::NotEmpty { last });
    }
    // Nothing would be purged, so new members would get the log and never the data.
    if backup.meta.last.index == 0 {
        let text =
            "the backup covers no entry; to start from data that no cluster wrote, call `import_cluster`";
        return Err(StartError::Incompatible(text.into()).into());
    }
    save_term(backup.meta.last.term, &runtime, &mut state, &mut log).await?;
    state_machine.install_snapshot(backup).await.map_err(state_machine_error("restoring the backup"))?;
    bootstrap_new_cluster(id, node, runtime, (term_min, options), state, log, state_machine).await
}

/// Declares that the history of the stopped node `id` is to serve. A [fenced](crate::guide::failures#fencing)
/// node starts again. A node that was just restored or recovered stops the old cluster even if that has a
/// leader, whose later writes are then lost. Reopen the log afterwards.
///
/// # Errors
///
/// [`RepairError::Stores`] if the log fails.
pub async fn lift_fence<C: TypeConfig>(
    id: C::NodeId,
    log: &mut impl RaftLogStorage<C>,
) -> Result<(), RepairError> {
    let LogState { hard_state, last, .. } = load(log).await?;
    // A vote ends the first wait. A node may always give its vote to itself.
    let voted_for = hard_state.voted_for.or(Some(id));
    let lifted = HardState { superseded_by: ClusterId::NONE, voted_for, ..hard_state };
    if last != LogId::ZERO && lifted != hard_state {
        log.save_hard_state(lifted).await.map_err(log_error("lifting the fence"))?;
    }
    Ok(())
}

/// The address of node `id`, if it is the one of `nodes` that restores.
fn founder<C: TypeConfig>(
    id: C::NodeId,
    mut nodes: BTreeMap<C::NodeId, C::Node>,
) -> Result<C::Node, RepairError> {
    let node = nodes.remove(&id).ok_or_else(|| RepairError::NotAMember { id: id.to_string() })?;
    match nodes.keys().find(|other| **other < id) {
        Some(founder) => Err(RepairError::NotFounder { founder: founder.to_string() }),
        None => Ok(node),
    }
}

pub(super) fn check_full<C: TypeConfig>(
    log: &LogState<C>,
    state_machine: &impl RaftStateMachine<C>,
) -> Result<(), StartError> {
    if log.hard_state.store.is_witness() || state_machine.is_witness() {
        return Err(StartError::Incompatible(
            "a witness has no state, so a new cluster must start from a full replica; replay the witness's log on that".into(),
        ));
    }
    Ok(())
}

/// Fails if the log could not read the new membership back. It runs before any write, with ids that have all
/// bits set.
pub(super) fn check_codec<C: TypeConfig>(
    id: C::NodeId,
    node: &C::Node,
    log: &impl RaftLogStorage<C>,
) -> Result<(), StartError> {
    let (nodes, stores) = ([(id, node.clone())], [(id, StoreId::new(u128::MAX))]);
    let membership = Membership::founded(ClusterId::new(u128::MAX), id, inserted(nodes), inserted(stores))
        .with_ancestors(vec![ClusterId::new(u128::MAX)]);
    MembershipGuard::new(&log.command_guard()).check(&membership).map_err(StartError::Incompatible)
}

/// Prepares an empty log to continue from the state. Returns the last entry of the log, or of the state if
/// the log is empty.
pub(super) async fn cover_state<C: TypeConfig>(
    runtime: &impl AsyncRuntime,
    state: &mut LogState<C>,
    log: &mut impl RaftLogStorage<C>,
    state_machine: &mut impl RaftStateMachine<C>,
) -> Result<LogId, StartError> {
    if state.last != LogId::ZERO {
        return Ok(state.last);
    }
    let (applied, snapshot, _) = recover_state_machine(state_machine, &mut log.reader(), state).await?;
    let last = applied.last_applied;
    if last == LogId::ZERO {
        return Ok(last);
    }
    // Recovery resets a log only to a snapshot, so the state needs one at its last entry.
    if snapshot != last {
        build_snapshot_of(last, state_machine).await?;
    }
    save_term(last.term, runtime, state, log).await?;
    Ok(last)
}

/// Builds a snapshot of the whole state, whose last entry is `last`.
pub(super) async fn build_snapshot_of<C: TypeConfig>(
    last: LogId,
    state_machine: &mut impl RaftStateMachine<C>,
) -> Result<(), StartError> {
    let mut built = state_machine.build_snapshot().await;
    // A state machine may build its snapshots from its last flush. Flush only if the build falls short,
    // because a flush may complete only with the next `apply`.
    if !built.as_ref().is_ok_and(|meta| meta.last == last)
        && let Some(flush) = state_machine.make_durable()
    {
        flush.await.map_err(state_machine_error("flushing the state"))?;
        built = state_machine.build_snapshot().await;
    }
    let built = built.map_err(state_machine_error("building a snapshot of the state"))?.last;
    if built == last {
        return Ok(());
    }
    Err(StartError::StateMachine(AnyError::error(format!(
        "the state has applied entry {last}, but its new snapshot ends with {built}; flush the state, and retry"
    ))))
}

/// Saves the term of the restored state in an empty log. Recovery would otherwise see a state from a term
/// that the log has never reached, and report corruption.
pub(super) async fn save_term<C: TypeConfig>(
    term: Term,
    runtime: &impl AsyncRuntime,
    state: &mut LogState<C>,
    log: &mut impl RaftLogStorage<C>,
) -> Result<(), StartError> {
    let store = StoreId::new(runtime.random_bits());
    state.hard_state = HardState { store, ..raised_to(state.hard_state, term) };
    log.save_hard_state(state.hard_state).await.map_err(log_error("saving the store id"))
}

/// Appends the new cluster's first membership after the existing log.
pub(super) async fn bootstrap_new_cluster<C, R, L, S>(
    id: C::NodeId,
    node: C::Node,
    runtime: R,
    (term_min, options): (Term, RepairOptions),
    state: LogState<C>,
    mut log: L,
    mut state_machine: S,
) -> Result<ClusterId, RepairError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let (recovered, _, _reader) =
        recover(id, &runtime, READ_BYTES_MAX, state, &mut log, &mut state_machine).await?;
    let HardState { term, commit, clock_offset_ms, clock_epoch, .. } =
        recovered.first_hard_state().unwrap_or(recovered.hard_state);
    // Move to a new term and store id: the old store may have voted in this term, and its peers still expect
    // the old id.
    let (term, store) = (first_term(term, term_min), StoreId::new(runtime.random_bits()));
    // Log time continues, so it must not make up for the time that the old cluster has lost.
    let hard_state = HardState { term, commit, store, clock_offset_ms, clock_epoch, ..HardState::default() };
    // The verdict is about the state, which stays.
    let HardState { diverged_at, disputed_at, .. } = recovered.hard_state;
    let hard_state = HardState { diverged_at, disputed_at, ..hard_state };
    log.save_hard_state(hard_state).await.map_err(log_error("saving the store id"))?;
    let cluster = ClusterId::generate(runtime.random_bits());
    let stores = inserted([(id, store)]);
    let old = &recovered.memberships.last().unwrap_or(&recovered.applied.membership).membership;
    let membership = Membership::founded(cluster, id, inserted([(id, node)]), stores)
        .with_ancestors(options.ancestors(cluster, old));
    let log_id = LogId { term, index: recovered.last.index + 1 };
    let entry = Entry { log_id, time: recovered.time, payload: Payload::Membership(membership) };
    let appended = log.append(vec![entry].into(), commit).await;
    appended.map_err(log_error("bootstrapping the new cluster"))?;
    tracing::warn!(name: "raft.cluster.new", node = %id, %cluster, %log_id, "bootstrapped a new cluster");
    Ok(cluster)
}
