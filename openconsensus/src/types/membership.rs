//! Voters, learners, joint configurations, and the one quorum function.

mod fields;
mod size;
#[cfg(feature = "serde")]
mod stored;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::identity::{ClusterId, StoreId};
use super::ids::LogId;
use super::prefetch::{Depth, prefetch};
use super::type_config::TypeConfig;

pub(crate) use fields::FORMAT_3;
pub use fields::MembershipFields;
use zones::Zones;
pub use zones::{ZoneLoss, check_zone_name};

/// A cluster's voters and learners.
///
/// During joint consensus it has incoming and outgoing voters, and every decision needs a majority of each
/// (Raft paper, section 6; thesis 4.3).
///
/// It also holds the zones, and the ids of the cluster, its ancestors and the stores, which no constructor
/// takes. Store and send it whole, in its [`ByteForm`](crate::ByteForm) or with serde.
///
/// Pointer-sized and cheap to clone.
pub struct Membership<C: TypeConfig> {
    parts: Arc<Parts<C>>,
}

/// Invariants: every node in `incoming`, `outgoing` and `goal` is in `nodes`; `goal` is empty during joint
/// consensus.
#[derive(Clone, PartialEq, Eq)]
// The first four fields separate the reference count, which every apply changes, from the cache lines that
// every message reads.
#[repr(C)]
struct Parts<C: TypeConfig> {
    incoming: BTreeSet<C::NodeId>,
    /// The members to remove when joint consensus ends or the goal is reached.
    retiring: BTreeSet<C::NodeId>,
    /// The latest store of every member and recent former member. A former member's keeps its data from
    /// joining again.
    stores: BTreeMap<C::NodeId, StoreId>,
    /// The target voters, which take effect once all of them have caught up. Empty unless some of them are
    /// still learners.
    goal: BTreeSet<C::NodeId>,
    /// Empty unless joint.
    outgoing: BTreeSet<C::NodeId>,
    nodes: BTreeMap<C::NodeId, C::Node>,
    cluster: ClusterId,
    /// `None` unless a member has ever had a zone. The log may then still hold entries in membership
    /// format 2.
    zones: Option<Box<Zones<C::NodeId>>>,
    /// The clusters that this one has replaced, by a restore or recovery.
    ancestors: Vec<ClusterId>,
    /// `incoming` as a list. Every write consults this and `members`, and short lists are faster than trees.
    voters: Box<[C::NodeId]>,
    /// The keys of `nodes`, with their stores.
    members: Box<[(C::NodeId, Option<StoreId>)]>,
}

impl<C: TypeConfig> Default for Parts<C> {
    fn default() -> Self {
        Self {
            incoming: BTreeSet::new(),
            outgoing: BTreeSet::new(),
            retiring: BTreeSet::new(),
            nodes: BTreeMap::new(),
            goal: BTreeSet::new(),
            cluster: ClusterId::NONE,
            stores: BTreeMap::new(),
            zones: None,
            ancestors: Vec::new(),
            voters: Box::default(),
            members: Box::default(),
        }
    }
}

impl<C: TypeConfig> From<Parts<C>> for Membership<C> {
    fn from(mut parts: Parts<C>) -> Self {
        parts.voters = parts.incoming.iter().copied().collect();
        parts.members = parts.nodes.keys().map(|id| (*id, parts.stores.get(id).copied())).collect();
        if let Some(zones) = &mut parts.zones {
            zones.members.retain(|id, _| parts.nodes.contains_key(id));
        }
        Self { parts: Arc::new(parts) }
    }
}

impl<C: TypeConfig> Default for Membership<C> {
    /// The empty membership, which a node has until it learns of one.
    fn default() -> Self {
        Parts::default().into()
    }
}

impl<C: TypeConfig> Clone for Membership<C> {
    fn clone(&self) -> Self {
        Self { parts: self.parts.clone() }
    }
}

impl<C: TypeConfig> PartialEq for Membership<C> {
    fn eq(&self, other: &Self) -> bool {
        self.parts == other.parts
    }
}

impl<C: TypeConfig> Eq for Membership<C> {}

impl<C: TypeConfig> Membership<C> {
    /// A membership in which all of `nodes` vote.
    pub fn of_voters(nodes: BTreeMap<C::NodeId, C::Node>) -> Self {
        Parts { incoming: nodes.keys().copied().collect(), nodes, ..Parts::default() }.into()
    }

    /// A membership with the given voters; the other `nodes` are learners. Returns `None` if a voter is not
    /// in `nodes`.
    ///
    /// Do not decode a stored membership with it. The result has no cluster id or store ids, so its nodes
    /// elect no leader. Use [`ByteForm`](crate::ByteForm).
    pub fn new(voters: BTreeSet<C::NodeId>, nodes: BTreeMap<C::NodeId, C::Node>) -> Option<Self> {
        voters
            .iter()
            .all(|id| nodes.contains_key(id))
            .then(|| Parts { incoming: voters, nodes, ..Parts::default() }.into())
    }

    /// The first membership of a cluster. `founder` is the only voter; the other `nodes` are promoted once
    /// they have caught up.
    pub(crate) fn founded(
        cluster: ClusterId,
        founder: C::NodeId,
        nodes: BTreeMap<C::NodeId, C::Node>,
        stores: BTreeMap<C::NodeId, StoreId>,
    ) -> Self {
        let incoming = BTreeSet::from([founder]);
        let all: BTreeSet<_> = nodes.keys().copied().collect();
        let goal = if all == incoming { BTreeSet::new() } else { all };
        Parts { incoming, nodes, goal, cluster, stores, ..Parts::default() }.into()
    }

    /// The first membership of a cluster whose `nodes` have all imported the same state, and so vote from the
    /// start.
    pub(crate) fn imported(
        cluster: ClusterId,
        nodes: BTreeMap<C::NodeId, C::Node>,
        stores: BTreeMap<C::NodeId, StoreId>,
    ) -> Self {
        Parts { incoming: nodes.keys().copied().collect(), nodes, cluster, stores, ..Parts::default() }.into()
    }

    /// The first membership of the group that entry `at` splits off this one. `nodes` maps each member of
    /// this group to its node id in the new group, whose first leader is the counterpart of `leader`.
    ///
    /// Returns `None` if a membership change is in progress, `nodes` does not map exactly the members,
    /// `leader` is not a voter, or a member is a witness.
    pub(crate) fn split_off(
        &self,
        at: LogId,
        nodes: &BTreeMap<C::NodeId, C::NodeId>,
        leader: C::NodeId,
    ) -> Option<Self> {
        let parts = &*self.parts;
        let is_settled = !self.is_joint() && parts.goal.is_empty();
        if !is_settled
            || self.has_witness()
            || !nodes.keys().eq(parts.nodes.keys())
            || !parts.incoming.contains(&leader)
        {
            return None;
        }
        let renamed = || nodes.iter().map(|(old, new)| (*new, old));
        let store = |old| self.store(old).unwrap_or_default().split_off(at);
        let parts = Parts {
            incoming: renamed().filter(|(_, old)| parts.incoming.contains(old)).map(|(new, _)| new).collect(),
            nodes: renamed().map(|(new, old)| (new, parts.nodes[old].clone())).collect(),
            // The cluster id is the first leader's store id. Nodes that were given different leaders
            // therefore end up in different clusters, and reject each other's messages.
            cluster: ClusterId::new(store(leader).bits()),
            stores: renamed().map(|(new, old)| (new, store(*old))).collect(),
            zones: parts.zones.as_ref().map(|zones| Box::new(zones.renamed(nodes))),
            ..Parts::default()
        };
        Some(parts.into())
    }

    /// Whether the group was split off. The store of its first leader stays listed after that node has left.
    pub(crate) fn is_split_off(&self) -> bool {
        self.parts.stores.values().any(|store| store.bits() == self.parts.cluster.bits())
    }

    /// The first leader of a split-off group; `None` in any other group.
    pub(crate) fn first_leader(&self) -> Option<C::NodeId> {
        let parts = &*self.parts;
        let leads =
            |id: &C::NodeId| self.store(*id).is_some_and(|store| store.bits() == parts.cluster.bits());
        parts.incoming.iter().copied().find(|id| !parts.cluster.is_none() && leads(id))
    }

    /// The next membership on the way to `voters` and `nodes`: the target itself if at most one voter
    /// changes, otherwise a joint membership.
    pub(crate) fn toward(&self, voters: BTreeSet<C::NodeId>, nodes: BTreeMap<C::NodeId, C::Node>) -> Self {
        assert!(!self.is_joint(), "a joint membership must be left before the next change: {self:?}");
        let mut next = Parts { incoming: voters, goal: BTreeSet::new(), ..self.with_target_members(nodes) };
        if 1 < next.incoming.symmetric_difference(&self.parts.incoming).count() {
            next.outgoing.clone_from(&self.parts.incoming);
            return next.into();
        }
        Self::from(next).left()
    }

    /// Adds `nodes` as members and records `goal` as the target voters. Members that are not in `nodes`
    /// retire when the goal is reached.
    pub(crate) fn with_goal(&self, goal: BTreeSet<C::NodeId>, nodes: BTreeMap<C::NodeId, C::Node>) -> Self {
        Parts { goal, ..self.with_target_members(nodes) }.into()
    }

    /// Adds `nodes` as members, and marks the members that are not in `nodes` as retiring.
    fn with_target_members(&self, nodes: BTreeMap<C::NodeId, C::Node>) -> Parts<C> {
        let mut parts = (*self.parts).clone();
        parts.retiring = parts.nodes.keys().copied().filter(|id| !nodes.contains_key(id)).collect();
        parts.nodes.extend(nodes);
        parts
    }

    /// Records the known ids among `stores`.
    pub(crate) fn with_stores(&self, stores: &BTreeMap<C::NodeId, StoreId>) -> Self {
        let mut parts = (*self.parts).clone();
        parts.stores.extend(stores.iter().filter(|(_, store)| !store.is_none()));
        parts.into()
    }

    pub(crate) fn with_ancestors(self, ancestors: Vec<ClusterId>) -> Self {
        Parts { ancestors, ..Arc::unwrap_or_clone(self.parts) }.into()
    }

    /// Forgets those of `ids` that are no members.
    pub(crate) fn without_former(self, ids: &[C::NodeId]) -> Self {
        let mut parts = Arc::unwrap_or_clone(self.parts);
        for id in ids.iter().filter(|id| !parts.nodes.contains_key(id)) {
            parts.stores.remove(id);
        }
        parts.into()
    }

    /// Leaves joint consensus: drops the outgoing voters and the retiring members.
    pub(crate) fn left(&self) -> Self {
        let mut parts = (*self.parts).clone();
        parts.outgoing.clear();
        let retiring = std::mem::take(&mut parts.retiring);
        parts.nodes.retain(|id, _| !retiring.contains(id));
        parts.into()
    }

    /// The cluster's id; [`ClusterId::NONE`] in the empty membership.
    pub fn cluster(&self) -> ClusterId {
        self.parts.cluster
    }

    /// The clusters that this one was restored or recovered from, and
    /// [fences](crate::guide::failures#fencing).
    pub fn ancestors(&self) -> &[ClusterId] {
        &self.parts.ancestors
    }

    /// The store of a member or of a [recent former member](crate::guide::membership#former-members); the
    /// latest one, if its id has returned.
    #[inline]
    pub fn store(&self, id: C::NodeId) -> Option<StoreId> {
        self.member(id).map_or_else(|| self.parts.stores.get(&id).copied(), |(_, store)| *store)
    }

    /// Whether `id` is a [witness](crate::Witness), or is recorded as a former one.
    #[inline]
    pub fn is_witness(&self, id: C::NodeId) -> bool {
        self.store(id).is_some_and(StoreId::is_witness)
    }

    /// The [`voters`](Self::voters) that are no witnesses.
    pub fn full_voters(&self) -> impl Iterator<Item = C::NodeId> {
        self.parts.voters.iter().copied().filter(|id| !self.is_witness(*id))
    }

    #[inline]
    pub(crate) fn has_witness(&self) -> bool {
        self.parts.members.iter().any(|(_, store)| store.is_some_and(StoreId::is_witness))
    }

    /// Checks that the final voters include a full one, and that the zones are valid.
    pub(crate) fn check_placement(&self) -> Result<(), String> {
        let voters = if self.goal().is_empty() { self.voters() } else { self.goal() };
        if voters.iter().all(|id| self.is_witness(*id)) {
            return Err(
                "all voters would be witnesses, which have no state; keep at least one full voter".into()
            );
        }
        self.check_zones()
    }

    /// The stores of all members and recorded former members.
    pub(crate) fn stores(&self) -> impl ExactSizeIterator<Item = StoreId> {
        self.parts.stores.values().copied()
    }

    /// The former members that may be forgotten: all but the first leader of a
    /// [split-off](Self::is_split_off) group.
    pub(crate) fn former_members(&self) -> impl Iterator<Item = (C::NodeId, StoreId)> {
        let Parts { stores, nodes, cluster, .. } = &*self.parts;
        let stores = stores.iter().map(|(id, store)| (*id, *store));
        stores.filter(|(id, store)| !nodes.contains_key(id) && store.bits() != cluster.bits())
    }

    /// Prefetches what every message consults.
    #[inline(always)]
    pub(crate) fn prefetch(&self, depth: Depth) {
        let parts = &*self.parts;
        match depth {
            Depth::One => {}
            Depth::Two => prefetch(parts),
            Depth::Three => {
                prefetch(&*parts.members);
                prefetch(&*parts.voters);
            }
        }
    }

    #[inline]
    fn member(&self, id: C::NodeId) -> Option<&(C::NodeId, Option<StoreId>)> {
        self.parts.members.iter().find(|(member, _)| *member == id)
    }

    /// Whether `id` is a member with this store. A membership entry from an earlier cluster may list another
    /// store under the same id.
    #[inline]
    pub(crate) fn names(&self, id: C::NodeId, store: StoreId) -> bool {
        self.member(id).is_some_and(|(_, own)| own.unwrap_or_default() == store)
    }

    /// The target voters, which the leader installs once they have caught up. Empty if no such change is
    /// pending.
    pub fn goal(&self) -> &BTreeSet<C::NodeId> {
        &self.parts.goal
    }

    /// Whether joint consensus is in effect.
    pub fn is_joint(&self) -> bool {
        !self.parts.outgoing.is_empty()
    }

    /// Whether it has no members.
    pub fn is_empty(&self) -> bool {
        self.parts.nodes.is_empty()
    }

    /// The voters; during joint consensus, the incoming ones.
    pub fn voters(&self) -> &BTreeSet<C::NodeId> {
        &self.parts.incoming
    }

    /// The outgoing voters during joint consensus; otherwise empty.
    pub fn outgoing_voters(&self) -> &BTreeSet<C::NodeId> {
        &self.parts.outgoing
    }

    /// The non-voting members.
    pub fn learners(&self) -> impl Iterator<Item = C::NodeId> {
        self.parts.nodes.keys().copied().filter(|id| !self.is_voter(*id))
    }

    /// The members that will be removed when joint consensus ends or the [`goal`](Self::goal) is reached.
    pub fn retiring(&self) -> &BTreeSet<C::NodeId> {
        &self.parts.retiring
    }

    /// All members and their addresses.
    pub fn nodes(&self) -> &BTreeMap<C::NodeId, C::Node> {
        &self.parts.nodes
    }

    /// How to reach `id`, if it is a member.
    pub fn node(&self, id: C::NodeId) -> Option<&C::Node> {
        self.parts.nodes.get(&id)
    }

    /// Whether `id` is a voter or a learner.
    #[inline]
    pub fn is_member(&self, id: C::NodeId) -> bool {
        self.member(id).is_some()
    }

    /// Whether `id` votes in either set.
    #[inline]
    pub fn is_voter(&self, id: C::NodeId) -> bool {
        self.parts.voters.contains(&id) || self.parts.outgoing.contains(&id)
    }

    /// All voters of both sets, each once, in order.
    pub fn all_voters(&self) -> impl Iterator<Item = C::NodeId> {
        self.parts.incoming.union(&self.parts.outgoing).copied()
    }

    /// Whether the nodes that satisfy `agrees` form a quorum: a majority of the voters and, during joint
    /// consensus, of the outgoing voters too. A membership without voters has no quorum.
    pub fn is_quorum(&self, agrees: impl Fn(C::NodeId) -> bool) -> bool {
        self.quorum_value(agrees)
    }

    /// Whether the voters that have not `rejected` are too few to form a quorum.
    pub(crate) fn is_lost(&self, rejected: impl Fn(C::NodeId) -> bool) -> bool {
        !self.is_quorum(|id| !rejected(id))
    }

    /// The greatest value that a quorum has reached, given each voter's `value`: for example the commit
    /// index, given match indexes. Returns the default if there are no voters.
    pub fn quorum_value<V: Ord + Copy + Default>(&self, value: impl Fn(C::NodeId) -> V) -> V {
        let incoming = majority_value(self.parts.voters.iter(), &value);
        if self.parts.outgoing.is_empty() {
            return incoming;
        }
        incoming.min(majority_value(self.parts.outgoing.iter(), &value))
    }
}

/// The greatest value that a majority of `voters` has reached.
fn majority_value<'a, I: Copy + 'a, V: Ord + Copy + Default>(
    voters: impl ExactSizeIterator<Item = &'a I>,
    value: &impl Fn(I) -> V,
) -> V {
    let count = voters.len();
    if count == 0 {
        return V::default();
    }
    // This runs for every commit, so clusters of the usual size avoid the allocation.
    let mut inline = [V::default(); 8];
    let mut heap = Vec::new();
    let values = if count <= inline.len() {
        inline.iter_mut().zip(voters).for_each(|(slot, id)| *slot = value(*id));
        &mut inline[..count]
    } else {
        heap.extend(voters.map(|id| value(*id)));
        &mut heap[..]
    };
    values.sort_unstable();
    // A majority of n voters is n/2 + 1, and that many sorted values are at or after this position.
    values[(values.len() - 1) / 2]
}

impl<C: TypeConfig> fmt::Debug for Membership<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl<C: TypeConfig> fmt::Display for Membership<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &mut dyn Iterator<Item = C::NodeId>| {
            ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
        };
        write!(f, "voters {{{}}}", list(&mut self.parts.incoming.iter().copied()))?;
        if self.is_joint() {
            write!(f, " outgoing {{{}}}", list(&mut self.parts.outgoing.iter().copied()))?;
        }
        let learners = list(&mut self.learners());
        if !learners.is_empty() {
            write!(f, " learners {{{learners}}}")?;
        }
        if !self.parts.goal.is_empty() {
            write!(f, " soon voters {{{}}}", list(&mut self.parts.goal.iter().copied()))?;
        }
        Ok(())
    }
}

/// A membership and its log id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct MembershipAt<C: TypeConfig> {
    /// The entry; [`LogId::ZERO`] for the empty membership before the first one.
    pub log_id: LogId,
    /// The membership.
    pub membership: Membership<C>,
}

impl<C: TypeConfig> Default for MembershipAt<C> {
    fn default() -> Self {
        Self { log_id: LogId::ZERO, membership: Membership::default() }
    }
}

/// An atomic membership change. It takes one entry, or two with joint consensus. [`Set`](Self::Set) may first
/// take another to add learners.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum MembershipChange<C: TypeConfig> {
    /// Adds nodes that receive the log but do not vote. Unless the change is a repetition, none may be a
    /// member yet.
    AddLearners(BTreeMap<C::NodeId, C::Node>),
    /// Lets learners vote. Each must be a learner that has caught up.
    Promote(BTreeSet<C::NodeId>),
    /// Turns voters into learners.
    Demote(BTreeSet<C::NodeId>),
    /// Removes voters or learners.
    Remove(BTreeSet<C::NodeId>),
    /// Makes exactly these members the voters: learners among them are promoted, voters not among them are
    /// removed.
    SetVoters(BTreeSet<C::NodeId>),
    /// Changes members' addresses.
    UpdateNodes(BTreeMap<C::NodeId, C::Node>),
    /// Replaces the whole membership. New nodes join as learners at once, and the voters change when all new
    /// voters have caught up ([`Membership::goal`]). A later change of voters supersedes it.
    Set {
        /// The new voters.
        voters: BTreeSet<C::NodeId>,
        /// All voters and learners, with their addresses.
        nodes: BTreeMap<C::NodeId, C::Node>,
    },
    /// Assigns members to [zones](crate::guide::zones#zone-aware-commit). An empty name removes the
    /// assignment. Only the leader accepts it.
    SetZones(BTreeMap<C::NodeId, String>),
    /// Sets [`Membership::commit_zones`]. Lowering it also works while too few zones are up. Only the leader
    /// accepts it.
    SetCommitZones(u32),
}

impl<C: TypeConfig> MembershipChange<C> {
    pub(crate) fn concerns_zones(&self) -> bool {
        matches!(self, Self::SetZones(_) | Self::SetCommitZones(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeMap<u64, ()> {
        ids.into_iter().map(|id| (id, ())).collect()
    }

    /// The definition: the greatest value that more than half of `values` reach.
    fn naive(values: &[u64]) -> u64 {
        (0..=9).rev().find(|v| 2 * values.iter().filter(|x| *x >= v).count() > values.len()).unwrap_or(0)
    }

    #[test]
    fn quorum_value_matches_definition_up_to_nine_voters() {
        for size in 0..=9_u64 {
            let membership = Membership::<U64>::of_voters(nodes(0..size));
            for seed in 0..200_u64 {
                let values: Vec<u64> = (0..size)
                    .map(|i| (seed.wrapping_mul(31).wrapping_add(i * i * 7 + seed * i)) % 10)
                    .collect();
                let expected = if size == 0 { 0 } else { naive(&values) };
                assert_eq!(membership.quorum_value(|id| values[id as usize]), expected, "{values:?}");
            }
        }
    }

    #[test]
    fn joint_quorum_needs_a_majority_of_each_set() {
        // Every pair of non-empty voter sets out of five nodes, and every set of nodes that agree.
        for old in 1..32_u64 {
            for new in 1..32_u64 {
                let of = |mask: u64| (0..5).filter(move |i| mask >> i & 1 == 1).collect::<BTreeSet<u64>>();
                let start = Membership::<U64>::new(of(old), nodes(0..5)).unwrap();
                let next = start.toward(of(new), nodes(0..5));
                // A change of one voter skips joint consensus.
                let old = if next.is_joint() { old } else { new };
                for agree in 0..32_u64 {
                    let majority = |set: u64| 2 * (set & agree).count_ones() > set.count_ones();
                    assert_eq!(next.is_quorum(|id| agree >> id & 1 == 1), majority(old) && majority(new));
                }
            }
        }
    }

    #[test]
    fn membership_without_voters_has_no_quorum() {
        let empty = Membership::<U64>::default();
        assert!(!empty.is_quorum(|_| true));
        let learners_only = Membership::<U64>::new(BTreeSet::new(), nodes([1, 2])).unwrap();
        assert!(!learners_only.is_quorum(|_| true));
    }

    #[test]
    fn leaving_joint_consensus_drops_retiring_and_keeps_demoted_members() {
        let start = Membership::<U64>::of_voters(nodes([1, 2, 3]));
        let joint = start.toward(BTreeSet::from([1]), nodes([1, 2]));
        assert!(joint.is_voter(3));
        let left = joint.left();
        assert!(!left.is_joint());
        assert_eq!(left.voters(), &BTreeSet::from([1]));
        assert_eq!(left.learners().collect::<Vec<_>>(), vec![2]);
        assert!(!left.is_member(3));
    }
}
