//! The initial state of a group that splits off from another.
//!
//! It needs no election: all its nodes start in the term after that of the split entry, having voted for the
//! same node.
//!
//! That node must not lead the term twice, because a crash makes it forget what it sent. It therefore saves
//! its vote before it leads: a node that has saved nothing since its log was initialized has never led.

use std::collections::BTreeMap;
use std::io;

use crate::session::SessionRow;
use crate::storage::{AppliedState, ApplyBatch, LogState, RaftLogStorage};
use crate::types::{HardState, LogId, Membership, MembershipAt, Stamp, TypeConfig};

impl<C: TypeConfig> AppliedState<C> {
    /// The initial applied state of a group that splits off while the command `at` is applied. `membership`
    /// is the parent group's at that entry. All arguments must be the same on every node.
    ///
    /// `nodes` maps each member to a new node on the same host, with the same role. The new log continues
    /// after `at`, so log ids stored in the state stay valid. The counterpart of `leader`, a voter of the
    /// parent group, leads without an election. Put the proposing node's id in the command for this.
    ///
    /// Each node creates only the counterpart of its own id. Follow [the whole
    /// recipe](crate::guide::groups#splitting-a-group).
    ///
    /// Before a new node is [opened](crate::Groups::open), its state machine must hold this state and
    /// [`begin_split_off`] must have initialized its log. One that stores sessions also needs
    /// [`ApplyBatch::split_off_rows`].
    ///
    /// Returns `None`, and you must reject the command, if `nodes` does not list exactly the members,
    /// `leader` is not a voter, the membership is changing, or a member is a witness, which applies no
    /// command and so cannot split.
    pub fn split_off(
        membership: &Membership<C>,
        at: Stamp,
        nodes: &BTreeMap<C::NodeId, C::NodeId>,
        leader: C::NodeId,
    ) -> Option<Self> {
        let membership = membership.split_off(at.log_id, nodes, leader)?;
        let membership = MembershipAt { log_id: at.log_id, membership };
        Some(Self { last_applied: at.log_id, time: at.time, membership })
    }

    /// The initial hard state of split-off node `id`. Returns `None` unless this is the state at the split,
    /// and `log` was [initialized](begin_split_off) with it and not written since.
    pub(crate) fn first_hard_state(&self, id: C::NodeId, log: &LogState<C>) -> Option<HardState<C>> {
        let Self { last_applied: at, membership: MembershipAt { log_id, membership }, .. } = self;
        let (leader, store) = (membership.first_leader()?, membership.store(id)?);
        let is_first = log.is_untouched_split() && log.purged == *at && log_id == at;
        is_first.then_some(HardState {
            term: at.term + 1,
            voted_for: Some(leader),
            commit: at.index,
            store,
            clock_offset_ms: HardState::<C>::UNKNOWN_OFFSET_MS,
            ..HardState::default()
        })
    }
}

impl<C: TypeConfig> ApplyBatch<C> {
    /// The initial [session rows](Self::session_rows) of a group that [splits off](AppliedState::split_off)
    /// while the command `at` of this batch is applied. Store them atomically with its applied state, and
    /// copy no row of the parent group.
    ///
    /// The new group inherits the schema version in use. Sessions from before the split have expired in it,
    /// so a write that the parent group may have applied gets [`SessionOver`](crate::WriteError::SessionOver)
    /// instead of being applied twice.
    pub fn split_off_rows(&self, at: Stamp) -> Vec<SessionRow> {
        // Batch boundaries differ between nodes.
        let entries = self.entries().iter().take_while(|entry| entry.log_id.index <= at.log_id.index);
        let versions = entries.filter_map(|entry| entry.payload.command()).map(C::command_version);
        SessionRow::first_rows(at.log_id.index, versions.fold(self.schema_version_before, u32::max))
    }
}

/// Initializes the log of a [split-off](AppliedState::split_off) node. Call it before the node's first start,
/// and again after a crash; it is idempotent.
///
/// Never call it for a node that was removed from this host, which would forget its votes. Record removals
/// durably before deleting their logs.
///
/// # Errors
///
/// The log cannot be read or written.
pub async fn begin_split_off<C: TypeConfig>(
    applied: &AppliedState<C>,
    log: &mut impl RaftLogStorage<C>,
) -> io::Result<()> {
    if log.load().await?.last == LogId::ZERO { log.purge(applied.last_applied).await } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::driver::fakes::{FakeLog, FakeRuntime, FakeStateMachine};
    use crate::driver::repair::recover_cluster;
    use crate::testing::U64;
    use crate::types::{ClusterId, LogTime, Membership, StoreId};

    fn parent() -> Membership<U64> {
        let nodes = BTreeMap::from([(1, ()), (2, ()), (3, ())]);
        let stores = nodes.keys().map(|id| (*id, StoreId::new((*id).into()))).collect();
        Membership::founded(ClusterId::new(7), 1, nodes, stores)
            .toward([1, 2, 3].into(), BTreeMap::from([(1, ()), (2, ()), (3, ())]))
            .left()
    }

    fn stamp(index: u64) -> Stamp {
        Stamp { log_id: LogId::new(3, index), time: LogTime::from_millis(9) }
    }

    #[test]
    fn split_ids_are_deterministic_and_unique() {
        let nodes = BTreeMap::from([(1, 11), (2, 12), (3, 13)]);
        let split = |index| AppliedState::split_off(&parent(), stamp(index), &nodes, 2).unwrap();
        let (first, second) = (split(5), split(6));
        assert_eq!(first, split(5));
        assert_eq!((first.last_applied, first.membership.log_id), (LogId::new(3, 5), LogId::new(3, 5)));
        let [first, second] = [first, second].map(|state| state.membership.membership);
        assert_eq!(first.voters(), &[11, 12, 13].into());
        let ids = |membership: &Membership<U64>| {
            let stores = membership.nodes().keys().map(|id| membership.store(*id).unwrap().bits());
            stores.chain([membership.cluster().bits()]).collect::<Vec<_>>()
        };
        let mut all: Vec<u128> = [&first, &second, &parent()].into_iter().flat_map(ids).collect();
        all.sort_unstable();
        all.dedup();
        // Each new group's cluster id equals its first leader's store id, so two of the twelve ids repeat.
        assert_eq!((all.len(), first.first_leader(), parent().first_leader()), (10, Some(12), None));
    }

    #[test]
    fn split_is_rejected_for_wrong_members_or_joint_consensus() {
        let split = |membership: &Membership<U64>, nodes: &[(u64, u64)]| {
            AppliedState::split_off(membership, stamp(5), &nodes.iter().copied().collect(), 1)
        };
        assert!(split(&parent(), &[(1, 11), (2, 12)]).is_none());
        assert!(split(&parent(), &[(1, 11), (2, 12), (4, 13)]).is_none());
        let joint = parent().toward([1].into(), BTreeMap::from([(1, ())]));
        assert!(joint.is_joint() && split(&joint, &[(1, 11), (2, 12), (3, 13)]).is_none());
    }

    /// A node that has lost its hard state must not be mistaken for one that has never voted.
    #[test]
    fn only_an_untouched_split_log_gets_an_initial_hard_state() {
        let nodes = BTreeMap::from([(1, 11), (2, 12), (3, 13)]);
        let applied = AppliedState::split_off(&parent(), stamp(5), &nodes, 2).unwrap();
        let begun = || LogState { purged: stamp(5).log_id, last: stamp(5).log_id, ..LogState::default() };
        let first = applied.first_hard_state(11, &begun()).unwrap();
        assert_eq!((first.term, first.voted_for, first.commit), (4, Some(12), 5));
        assert_eq!(Some(first.store), applied.membership.membership.store(11));
        for log in [
            LogState { hard_state: first, ..begun() },
            LogState { last: LogId::new(4, 6), ..begun() },
            LogState { purged: LogId::new(4, 6), last: LogId::new(4, 6), ..begun() },
            LogState::default(),
        ] {
            assert_eq!(applied.first_hard_state(11, &log), None, "{log:?}");
        }
        let later = AppliedState { last_applied: LogId::new(4, 6), ..applied.clone() };
        assert_eq!(later.first_hard_state(11, &begun()), None);
        assert_eq!(applied.first_hard_state(1, &begun()), None, "a node of the old group");
        let membership = MembershipAt { log_id: stamp(5).log_id, membership: parent() };
        let other = AppliedState { membership, ..applied };
        assert_eq!(other.first_hard_state(1, &begun()), None, "a group that was not split off");
    }

    #[test]
    fn begin_split_off_is_idempotent() {
        let applied =
            AppliedState::split_off(&parent(), stamp(5), &BTreeMap::from([(1, 11), (2, 12), (3, 13)]), 1)
                .unwrap();
        let mut log = FakeLog::default();
        block_on(begin_split_off(&applied, &mut log)).unwrap();
        block_on(begin_split_off(&applied, &mut log)).unwrap();
        assert_eq!(log.calls(), ["purge 5(t3)"]);
    }

    /// The log has no hard state, but the new cluster's term must still be above that of its entries.
    #[test]
    fn cluster_can_be_recovered_from_a_split_node_that_never_started() {
        let nodes = BTreeMap::from([(1, 11), (2, 12), (3, 13)]);
        let applied = AppliedState::split_off(&parent(), stamp(5), &nodes, 2).unwrap();
        let (mut log, machine) = (FakeLog::default(), FakeStateMachine::default());
        machine.with(|state| state.applied = applied.clone());
        block_on(begin_split_off(&applied, &mut log)).unwrap();
        block_on(recover_cluster(11, (), FakeRuntime::new(), log.clone(), machine)).unwrap();
        let LogState { hard_state, last, .. } = block_on(log.load()).unwrap();
        // The node has implicitly voted for node 12 in term 4.
        assert!(5 <= hard_state.term && last == LogId::new(hard_state.term, 6), "{last}");
    }
}
