//! The initial stores of nodes, restarts with an empty store or another node's, and the operator's remedies.

use openconsensus::{HardState, LogId, Membership, StoreId};

use super::agenda::Due;
use super::coverage::Count;
use super::event::{Change, EventKind, Ids};
use super::features::Feature;
use super::plan::{Bootstrap, Plan};
use super::planner::Planner;
use super::world::World;
use crate::engines::node::Node;
use crate::engines::{Disk, Test, placement, split_off_from};
use crate::lost_stores::{self, has_lost_store};

/// Node 3's first store has id 3, its second 103, and so on.
const STORES_OF_A_NODE: u64 = 100;

impl World {
    /// Creates all nodes with their initial stores, but does not start them.
    pub(super) fn create_nodes(&mut self, plan: &Plan) {
        let layout = &plan.layout;
        let membership = if plan.bootstrap == Bootstrap::Anonymous {
            layout.plain_membership()
        } else {
            layout.membership()
        };
        let split = (plan.bootstrap == Bootstrap::SplitOff).then(|| split_off_from(&membership));
        if let Some(split) = &split {
            self.coverage.add(Count::GroupsSplitOff);
            self.used.add_if(Feature::SplitOff, true);
            self.oracle.saw_split_off(&split.applied, 1);
            self.inherit_leases(&split.applied);
        }
        for id in plan.ids() {
            let is_member = plan.bootstrap != Bootstrap::Initialized && membership.is_member(id);
            let node = match &split {
                _ if !is_member => Node::new(id, self.empty_disk(id)),
                Some(split) => Node::split_off(id, split.clone()),
                None => Node::new(id, placement::preloaded(&membership, id)),
            };
            self.nodes.insert(id, node);
        }
    }

    /// Crashes the node and replaces its disk with an empty one, if the cluster can survive that.
    pub(super) fn wipe(&mut self, id: u64) {
        if self.can_do_without(id) {
            self.coverage.add(Count::StoresLost);
            self.crash(id, 0, 0, false);
            let env = &mut self.envs[id as usize];
            env.stores += 1;
            env.store_owner = id;
            self.replace_store(Node::new(id, self.empty_disk(id)));
        }
    }

    /// Crashes the node and gives it a copy of the store of `from`. Does nothing if that is an old copy of
    /// this node's own store: the store id would match, so no node could detect the lost votes and entries.
    pub(super) fn copy_store(&mut self, id: u64, from: u64) {
        let owner = self.envs[from as usize].store_owner;
        let store = self.nodes[&from].disk.hard_state.store;
        // The node may have joined on a copy of that store, while it was empty.
        let is_own = owner == id || self.seen_membership.store(id) == Some(store);
        // A node that was split off derives its store id at its first start, and would do so in the copy too.
        if is_own || store.is_none() || !self.can_do_without(id) {
            return;
        }
        self.envs[id as usize].store_owner = owner;
        self.coverage.add(Count::StoresCopied);
        self.crash(id, 0, 0, false);
        self.replace_store(self.nodes[&from].copy_as(id));
    }

    /// The disk of a node that has never run.
    fn empty_disk(&self, id: u64) -> Disk {
        let number = id + STORES_OF_A_NODE * self.envs[id as usize].stores;
        let store = placement::store_id(number, self.witnesses.contains(id));
        Disk::new(HardState { store, ..HardState::default() }, Vec::new())
    }

    fn replace_store(&mut self, node: Node) {
        self.used.add_if(Feature::LostStores, true);
        let id = node.id;
        let before = &self.nodes[&id];
        self.oracle.loses_store(before);
        let starts = before.starts;
        self.nodes.insert(id, Node { starts, ..node });
        self.envs[id as usize].lost_us = Some(self.now_us);
        self.envs[id as usize].installed = None;
        self.touched |= 1 << id;
    }

    /// Whether the cluster keeps a quorum and its state without the store of node `id`, now and after any
    /// pending membership change.
    fn can_do_without(&self, id: u64) -> bool {
        let uncommitted = self.nodes.values().flat_map(|node| node.view.entries());
        let uncommitted = uncommitted.filter(|entry| self.seen_committed < entry.log_id.index);
        let uncommitted = uncommitted.filter_map(|entry| entry.payload.membership());
        // A membership without store ids could not detect the loss.
        let is_bootstrapped = !self.seen_membership.cluster().is_none();
        let memberships = uncommitted.chain([&self.seen_membership]);
        is_bootstrapped
            && !self.clients.is_changing()
            && memberships.clone().all(|membership| self.keeps_state_without(id, membership))
            && lost_stores::can_do_without(id, memberships, |id| self.store_of(id))
    }

    /// Whether another full voter has every entry that a witness has or may get from node `id`. A witness may
    /// purge the others.
    fn keeps_state_without(&self, id: u64, membership: &Membership<Test>) -> bool {
        let is_lost = |voter: u64| voter == id || has_lost_store(membership, voter, |id| self.store_of(id));
        let sources = self.nodes.values().filter(|node| node.id == id || node.is_witness());
        let needed: Vec<LogId> = sources.map(|node| node.view.last()).collect();
        let is_current = |voter: &u64| {
            !membership.is_witness(*voter)
                && !is_lost(*voter)
                && needed.iter().all(|last| self.nodes[voter].has_durably(*last))
        };
        let goal = membership.goal();
        self.witnesses.is_empty()
            || membership.voters().iter().any(is_current) && (goal.is_empty() || goal.iter().any(is_current))
    }

    fn store_of(&self, id: u64) -> StoreId {
        let store = self.nodes[&id].disk.hard_state.store;
        // A node that was split off has yet to save its store id.
        if store.is_none() { self.seen_membership.store(id).unwrap_or(store) } else { store }
    }

    /// The members of the committed membership that have lost their stores.
    pub(super) fn members_without_store(&self) -> Ids {
        let membership = &self.seen_membership;
        let is_lost = |id: &u64| has_lost_store(membership, *id, |id| self.store_of(id));
        membership.nodes().keys().copied().filter(is_lost).collect()
    }

    /// Whether an operator who knows about the lost stores and the lagging voters would make this request.
    pub(super) fn is_safe_request(&self, kind: EventKind) -> bool {
        match kind {
            EventKind::Initialize { node, voters } => self.may_initialize(node, voters),
            EventKind::Change { change, ids, .. } => self.may_change(change, ids),
            // A manual purge overrides what a witness retains, and a witness has no snapshot to send instead.
            EventKind::PurgeLog { node, upto } if self.nodes[&node].is_witness() => self.nodes[&node]
                .engine()
                .membership()
                .full_voters()
                .all(|id| upto <= self.nodes[&id].disk.last().index),
            _ => true,
        }
    }

    /// Promoting a node that has lost its store, or removing an intact one, can destroy the quorum before the
    /// leader detects the loss.
    fn may_change(&self, change: Change, ids: Ids) -> bool {
        let lost = self.members_without_store();
        match change {
            Change::Add | Change::Update | Change::SetZones(_) | Change::SetCommitZones(_) => true,
            Change::Remove => lost.is_empty() || ids.iter().all(|id| lost.contains(id)),
            Change::Promote | Change::Demote | Change::SetVoters | Change::Set => lost.is_empty(),
        }
    }

    /// Whether node 1, which bootstraps the cluster, has the first entry.
    pub(super) fn is_bootstrapped(&self) -> bool {
        has_log(&self.nodes[&1])
    }

    /// Whether bootstrapping on `node` is safe. If a cluster exists but all of `others` are empty, none of
    /// them can tell `node` about it, and a second cluster would form.
    fn may_initialize(&self, node: u64, others: Ids) -> bool {
        let is_new = self.seen_membership.is_empty();
        is_new || others.iter().any(|id| id != node && has_log(&self.nodes[&id]))
    }
}

fn has_log(node: &Node) -> bool {
    node.disk.last() != LogId::ZERO
}

impl Planner {
    /// Tries to lose a committed entry: replicates it to a bare quorum, then destroys one voter's store and
    /// crashes the leader. The remaining nodes must not elect a leader that lacks the entry. Sometimes it
    /// just destroys a random node's store.
    pub(super) fn lose_store(&mut self, world: &World) -> Option<EventKind> {
        let election_us = self.plan.election_us;
        let again = self.rng.u64(2 * election_us..4 * election_us);
        self.push(again, Due::StoreLoss);
        let roles = if self.percent(70) { self.roles(world) } else { None };
        let Some(roles) = roles else {
            let (node, other) = (self.leader_or_any(world, 30), self.any());
            self.start_on_wrong_store(0, node, other);
            return None;
        };
        let at = self.rng.u64(election_us / 4..election_us);
        for partitioned in &roles.partitioned {
            self.immediate.push_back(EventKind::CutAppends { from: roles.leader, to: *partitioned });
            self.push(at, Due::Heal(roles.leader, *partitioned));
        }
        let write = EventKind::Write { node: roles.leader, count: 1 };
        self.push(at / 2, Due::Planned(write));
        self.start_on_wrong_store(at, roles.voter, roles.partitioned[0]);
        let crash = EventKind::Crash { node: roles.leader, writes: 1_000, parts: 0, loses_state: false };
        self.push(at, Due::Planned(crash));
        let down = self.rng.u64(election_us..5 * election_us);
        self.push(at + down, Due::Restart(roles.leader));
        self.immediate.pop_front()
    }

    /// Restarts `node` with an empty store, or with a copy of the store of `other`.
    fn start_on_wrong_store(&mut self, at: u64, node: u64, other: u64) {
        let is_empty = self.percent(60);
        let kind =
            if is_empty { EventKind::Wipe { node } } else { EventKind::CopyStore { node, from: other } };
        self.push(at, Due::Planned(kind));
        let down = self.rng.u64(1..self.plan.election_us / 2);
        self.push(at + down, Due::Restart(node));
        if node == 1 {
            // It restarts with its original command line, so it tries to bootstrap the cluster again.
            self.push(at + down + 1, Due::Bootstrap);
        }
    }

    /// Acts as an operator who removes the members that have lost their stores, after requiring fewer zones
    /// if necessary. In the fault phase, the operator also tries to add them back immediately under their old
    /// ids.
    pub(super) fn replace_members(&mut self, world: &World) -> Option<EventKind> {
        let election_us = self.plan.election_us;
        self.push(election_us / 4, Due::Replacement);
        let ids = world.members_without_store();
        let node = world.leader().filter(|_| !ids.is_empty())?;
        let membership = world.nodes[&node].engine().membership();
        if !placement::has_enough_zones(membership, |id| !ids.contains(id)) {
            return Some(EventKind::Change { node, change: Change::SetCommitZones(1), ids });
        }
        if !self.is_calm {
            for (delay, change) in [(election_us / 8, Change::Add), (election_us / 4, Change::Promote)] {
                self.push(delay, Due::Planned(EventKind::Change { node, change, ids }));
            }
        }
        Some(EventKind::Change { node, change: Change::Remove, ids })
    }
}
