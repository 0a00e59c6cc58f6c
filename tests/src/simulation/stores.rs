//! The initial stores of nodes, and the wrong ones they restart with: empty, or another node's.

use openconsensus::{HardState, LogId, Payload, StoreId};

use super::coverage::Count;
use super::event::{Change, Happening, Ids};
use super::plan::{Beginning, Plan};
use super::world::World;
use crate::engines::node::Node;
use crate::engines::{Disk, log_of, split_off};
use crate::lost_stores::{self, has_lost_store};

/// The first store of node 3 is number 3, its second one 103, and so on.
const STORES_OF_A_NODE: u64 = 100;

impl World {
    /// Gives all nodes their first stores. None of them runs yet.
    pub(super) fn place(&mut self, plan: &Plan) {
        let split = split_off(plan.voters);
        if plan.beginning == Beginning::SplitOff {
            self.coverage.add(Count::GroupsSplitOff);
            self.oracle.saw_split_off(&split.applied, 1);
        }
        for id in 1..=plan.nodes {
            let node = match plan.beginning {
                Beginning::Placed if id <= plan.voters => Node::new(id, placed(plan.voters)),
                Beginning::SplitOff if id <= plan.voters => Node::split_off(id, split.clone()),
                _ => Node::new(id, empty(id)),
            };
            self.nodes.insert(id, node);
        }
    }

    /// The node dies, and its disk with everything on it is replaced by an empty one.
    pub(super) fn wipe(&mut self, id: u64) {
        if self.can_do_without(id) {
            self.coverage.add(Count::StoresLost);
            self.crash(id, 0, 0, false);
            let side = &mut self.sides[id as usize];
            side.stores += 1;
            let store = empty(id + STORES_OF_A_NODE * side.stores);
            self.replace_store(Node::new(id, store));
        }
    }

    /// The node dies, and is started again on a copy of what another one has. That may itself be an old copy of what this node had,
    /// with the right name: then nobody could tell that votes and entries are forgotten, so it does not happen here.
    pub(super) fn copy_store(&mut self, id: u64, from: u64) {
        let owner = self.nodes[&from].disk.hard_state.store.bits() % u128::from(STORES_OF_A_NODE);
        if owner == u128::from(id) || !self.can_do_without(id) {
            return;
        }
        self.coverage.add(Count::StoresCopied);
        self.crash(id, 0, 0, false);
        self.replace_store(self.nodes[&from].copy_as(id));
    }

    fn replace_store(&mut self, node: Node) {
        let id = node.id;
        let before = &self.nodes[&id];
        self.oracle.loses_store(before);
        let starts = before.starts;
        self.nodes.insert(id, Node { starts, ..node });
        self.sides[id as usize].lost_us = Some(self.now_us);
        self.touched |= 1 << id;
    }

    /// Whether the cluster can go on for ever without what node `id` has, now and after any change that is under way.
    fn can_do_without(&self, id: u64) -> bool {
        let open = self.nodes.values().flat_map(|node| node.view.entries());
        let open = open.filter(|entry| self.seen_committed < entry.log_id.index);
        let open = open.filter_map(|entry| entry.payload.membership());
        // Where the nodes were placed, nobody knows their stores.
        let is_founded = !self.seen_membership.cluster().is_none();
        let memberships = open.chain([&self.seen_membership]);
        is_founded
            && !self.answers.is_changing()
            && lost_stores::can_do_without(id, memberships, |id| self.store_of(id))
    }

    fn store_of(&self, id: u64) -> StoreId {
        self.nodes[&id].disk.hard_state.store
    }

    /// The members that must be replaced, as far as the membership that is committed names them.
    pub(super) fn members_without_store(&self) -> Ids {
        let membership = &self.seen_membership;
        let is_lost = |id: &u64| has_lost_store(membership, *id, |id| self.store_of(id));
        membership.nodes().keys().copied().filter(is_lost).collect()
    }

    /// Whether an operator who knows what has happened would ask for this.
    pub(super) fn is_wise(&self, what: Happening) -> bool {
        match what {
            Happening::Initialize { node, voters } => self.may_initialize(node, voters),
            Happening::Change { change, ids, .. } => self.may_change(change, ids),
            _ => true,
        }
    }

    /// A change that makes voters of nodes whose stores are lost, or removes the others, can cost the majority before the leader has
    /// noticed.
    fn may_change(&self, change: Change, ids: Ids) -> bool {
        let lost = self.members_without_store();
        match change {
            Change::Add | Change::Update => true,
            Change::Remove => lost.is_empty() || ids.iter().all(|id| lost.contains(id)),
            Change::Promote | Change::Demote | Change::SetVoters | Change::Set => lost.is_empty(),
        }
    }

    /// Whether there is a cluster: node 1, which begins it, has the first entry.
    pub(super) fn is_founded(&self) -> bool {
        has_log(&self.nodes[&1])
    }

    /// Whether a node that is to begin a cluster with `others` would find out that there is one. If all of them are empty, nobody
    /// can tell it, and there are two clusters.
    fn may_initialize(&self, node: u64, others: Ids) -> bool {
        let is_new = self.seen_membership.is_empty();
        is_new || others.iter().any(|id| id != node && has_log(&self.nodes[&id]))
    }
}

fn has_log(node: &Node) -> bool {
    node.disk.last() != LogId::ZERO
}

/// The disk of a voter of a cluster that was begun long ago.
fn placed(voters: u64) -> Disk {
    let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
    let disk = Disk::new(hard_state, log_of(voters, &[1]));
    debug_assert!(matches!(disk.at(1).map(|entry| &entry.payload), Some(Payload::Membership(_))));
    disk
}

/// The disk of a node that has never run.
fn empty(store: u64) -> Disk {
    Disk::new(HardState { store: StoreId::new(store.into()), ..HardState::default() }, Vec::new())
}
