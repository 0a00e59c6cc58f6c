//! Moves a stopped cluster of another library in place: compares the reports of its replicas, and derives the
//! start of their logs.
//!
//! Each replica decides alone, from the same reports, so the first entry is equal on all without a leader.
//! The cluster id is a hash of the reports, so replicas that were given different ones reject each other. And
//! the first election needs the votes of all, so no part of them can serve: not even a majority that was
//! wiped later, and has imported the old data again.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::RepairError;
use crate::storage::first_term::check_term;
use crate::storage::{AppliedState, LogState};
use crate::types::compare::StateDigest;
use crate::types::{ClusterId, Entry, HardState, LogId, LogTime, Membership, Payload, StoreId, TypeConfig};

use super::{LogWrite, WriteId};

/// What one replica of a stopped cluster holds. Every replica needs the reports of all, to
/// [move in place](crate::guide::existing_data#moving-a-cluster-in-place).
///
/// [`report_replica`](crate::report_replica) returns one. A driver of an [`Engine`](super::Engine) fills in
/// the fields, and calls [`import`](Self::import).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct ReplicaReport<C: TypeConfig> {
    /// The replica's node id.
    pub id: C::NodeId,
    /// Its address in the new cluster.
    pub node: C::Node,
    /// All replicas of the old cluster, which become the voters. One that is left out may have the only copy
    /// of a write.
    pub replicas: BTreeSet<C::NodeId>,
    /// The [store id](super::driving#store-id-and-seed) that is saved in its new, empty log.
    pub store: StoreId,
    /// The last entry that its state has applied. Neither the term nor the index is 0.
    pub last: LogId,
    /// The time of that entry, or [`LogTime::ZERO`].
    pub time: LogTime,
    /// The digest of its state.
    pub digest: StateDigest,
}

impl<C: TypeConfig> ReplicaReport<C> {
    /// Checks that the replicas agree, and returns the write that makes node `id` a member of their new
    /// cluster. It is [`import_replica`](crate::import_replica) without I/O.
    ///
    /// `log` describes the node's new log. `applied` and `digest` describe its state now, which must be
    /// durable. Execute the write before the [start](super::driving::Recovery), and report no completion.
    /// After a crash, call this again before the start.
    ///
    /// # Errors
    ///
    /// [`RepairError::ReplicasDiffer`], [`RepairError::Reports`], [`RepairError::AlreadyInitialized`] and
    /// [`RepairError::TermTooHigh`].
    pub fn import(
        id: C::NodeId,
        reports: &[Self],
        log: &LogState<C>,
        applied: &AppliedState<C>,
        digest: StateDigest,
    ) -> Result<LogWrite<C>, RepairError> {
        check_unused(log, applied)?;
        let (own, reports) = complete(id, reports).map_err(RepairError::Reports)?;
        own.check_current(log.hard_state.store, applied.last_applied, digest)
            .map_err(RepairError::Reports)?;
        check_agreement(&reports)?;
        check_term(own.last.term)?;

        let (cluster, saved) = (cluster_of(&reports), log.hard_state);
        if ![ClusterId::NONE, cluster].contains(&saved.cluster) {
            return Err(RepairError::AlreadyInitialized { last: own.last });
        }
        let nodes = reports.iter().map(|(id, report)| (*id, report.node.clone())).collect();
        let stores = reports.iter().map(|(id, report)| (*id, report.store)).collect();
        let payload = Payload::Membership(Membership::imported(cluster, nodes, stores));
        // No leader has this term, because every node campaigns in a later one.
        let log_id = LogId { term: own.last.term + 1, index: own.last.index + 1 };
        let time = reports.values().map(|report| report.time).fold(LogTime::ZERO, LogTime::max);
        // A node that starts after only a part of the write may vote. The claim keeps it in this cluster, and
        // a repetition keeps its vote.
        let hard_state = HardState { term: saved.term.max(log_id.term), cluster, ..saved };
        Ok(LogWrite {
            id: WriteId::default(),
            hard_state: Some(hard_state),
            truncate: None,
            purge: (log.purged != own.last).then_some(own.last),
            append: vec![Entry { log_id, time, payload }].into(),
            commit: own.last.index,
        })
    }

    /// Checks that the stores are still those that this report describes.
    fn check_current(&self, store: StoreId, last: LogId, digest: StateDigest) -> Result<(), String> {
        let id = self.id;
        if self.store != store {
            return Err(format!("the report of node {id} is of another log than this one"));
        }
        if (self.last, self.digest) != (last, digest) {
            return Err(format!(
                "node {id} has changed since its report, from entry {} with digest {} to entry {last} with digest {digest}",
                self.last, self.digest
            ));
        }
        Ok(())
    }
}

type Reports<'a, C> = BTreeMap<<C as TypeConfig>::NodeId, &'a ReplicaReport<C>>;

/// Fails if the stores belong to a cluster. An interrupted import may have purged the log, but has appended
/// nothing.
pub(crate) fn check_unused<C: TypeConfig>(
    log: &LogState<C>,
    applied: &AppliedState<C>,
) -> Result<(), RepairError> {
    if applied.membership.membership.is_empty()
        && log.purged == log.last
        && [LogId::ZERO, applied.last_applied].contains(&log.last)
    {
        return Ok(());
    }
    Err(RepairError::AlreadyInitialized { last: applied.last_applied.max(log.last) })
}

/// Checks that each replica has exactly one valid report. Returns that of node `id`, and all.
fn complete<C: TypeConfig>(
    id: C::NodeId,
    reports: &[ReplicaReport<C>],
) -> Result<(&ReplicaReport<C>, Reports<'_, C>), String> {
    let (mut by_id, mut stores) = (BTreeMap::new(), BTreeMap::new());
    for report @ ReplicaReport { id, store, last, replicas, .. } in reports {
        if by_id.insert(*id, report).is_some() {
            return Err(format!("node {id} has two reports"));
        }
        if let Some(other) = stores.insert(*store, id) {
            return Err(format!(
                "nodes {other} and {id} have the same store id, but each needs a new log of its own"
            ));
        }
        if store.is_none() || store.is_witness() {
            return Err(format!("the report of node {id} lacks the store id of a full replica"));
        }
        if last.term == 0 || last.index == 0 {
            return Err(format!("node {id} reports entry {last}, but terms and indexes begin with 1"));
        }
        if !replicas.contains(id) {
            return Err(format!("node {id} does not list itself among the replicas"));
        }
    }
    let own = *by_id.get(&id).ok_or_else(|| format!("node {id} has no report"))?;
    if let Some(missing) = reports.iter().flat_map(|it| &it.replicas).find(|id| !by_id.contains_key(id)) {
        return Err(format!("node {missing} has no report, and may have writes that the others lack"));
    }
    match reports.iter().find(|other| other.replicas != own.replicas) {
        Some(other) => Err(format!("nodes {id} and {} list different replicas", other.id)),
        None => Ok((own, by_id)),
    }
}

/// Names the replicas that differ from the one that has applied the most. Only in a tie does it matter how
/// many agree.
fn check_agreement<C: TypeConfig>(reports: &Reports<'_, C>) -> Result<(), RepairError> {
    let state = |report: &ReplicaReport<C>| (report.last, report.digest);
    let copies = |of: &ReplicaReport<C>| reports.values().filter(|it| state(it) == state(of)).count();
    let Some(latest) = reports.values().rev().max_by_key(|it| (it.last.index, copies(it))) else {
        return Ok(());
    };
    let differing: Vec<_> = reports.values().filter(|it| state(it) != state(latest)).collect();
    if differing.is_empty() {
        return Ok(());
    }
    let describe =
        |it: &ReplicaReport<C>| format!("node {} has entry {} and digest {}", it.id, it.last, it.digest);
    let others: Vec<_> = differing.iter().map(|it| describe(it)).collect();
    Err(RepairError::ReplicasDiffer {
        ids: differing.iter().map(|it| it.id.to_string()).collect(),
        details: format!("{}, but {}", others.join(", "), describe(latest)),
    })
}

/// The store ids make it as random as any other cluster id.
fn cluster_of<C: TypeConfig>(reports: &Reports<'_, C>) -> ClusterId {
    let mut hash = StateDigest::default();
    for ReplicaReport { id, node, store, last, time, digest, .. } in reports.values() {
        let numbers =
            [store.bits(), digest.bits(), last.term.into(), last.index.into(), time.as_millis().into()];
        // Otherwise replicas could have different memberships under one log id. A map in an address may print
        // its entries in any order.
        for part in format!("{node:?}").split(['{', ',', '}']) {
            hash.add_row(&[id.to_string().as_bytes(), part.trim().as_bytes()]);
        }
        hash.add_row(&[id.to_string().as_bytes(), numbers.map(u128::to_le_bytes).as_flattened()]);
    }
    ClusterId::new(hash.bits())
}
