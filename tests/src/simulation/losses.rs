//! Nodes that restart with a wiped or wrong disk at critical moments, and the operator's remedies.

use super::agenda::Due;
use super::event::{Change, EventKind};
use super::planner::Planner;
use super::world::World;

impl Planner {
    /// Tries to lose a committed entry: replicates it to a bare quorum, then destroys one voter's store and crashes the
    /// leader. The remaining nodes must not elect a leader that lacks the entry. Sometimes it just destroys a random
    /// node's store.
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

    /// Acts as an operator who removes the members that have lost their stores. In the fault phase, the operator also
    /// tries to add them back immediately under their old ids.
    pub(super) fn replace_members(&mut self, world: &World) -> Option<EventKind> {
        let election_us = self.plan.election_us;
        self.push(election_us / 4, Due::Replacement);
        let ids = world.members_without_store();
        let node = world.leader().filter(|_| !ids.is_empty())?;
        if !self.is_calm {
            for (delay, change) in [(election_us / 8, Change::Add), (election_us / 4, Change::Promote)] {
                self.push(delay, Due::Planned(EventKind::Change { node, change, ids }));
            }
        }
        Some(EventKind::Change { node, change: Change::Remove, ids })
    }
}
