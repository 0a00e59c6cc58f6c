//! Nodes that restart with a wiped or wrong disk at critical moments, and the operator's remedies.

use super::agenda::Due;
use super::event::{Change, Happening};
use super::planner::Planner;
use super::world::World;

impl Planner {
    /// A voter loses its store when only the leader and it have what is committed, or few others, and the leader dies too: those
    /// who are left must not elect one that lacks it. Sometimes it is any node at any time.
    pub(super) fn lose_store(&mut self, world: &World) -> Option<Happening> {
        let election_us = self.plan.election_us;
        let again = self.rng.u64(2 * election_us..4 * election_us);
        self.push(again, Due::StoreLoss);
        let cast = if self.percent(70) { self.cast(world) } else { None };
        let Some(cast) = cast else {
            let (node, other) = (self.leader_or_any(world, 30), self.any());
            self.start_on_wrong_store(0, node, other);
            return None;
        };
        let at = self.rng.u64(election_us / 4..election_us);
        for away in &cast.away {
            self.at_once.push_back(Happening::CutBulk { from: cast.leader, to: *away });
            self.push(at, Due::Mend(cast.leader, *away));
        }
        let write = Happening::Write { node: cast.leader, count: 1 };
        self.push(at / 2, Due::Planned(write));
        self.start_on_wrong_store(at, cast.voter, cast.away[0]);
        let crash = Happening::Crash { node: cast.leader, writes: 1_000, parts: 0, forgets: false };
        self.push(at, Due::Planned(crash));
        let down = self.rng.u64(election_us..5 * election_us);
        self.push(at + down, Due::Restart(cast.leader));
        self.at_once.pop_front()
    }

    /// The folder is empty, or that of `other`.
    fn start_on_wrong_store(&mut self, at: u64, node: u64, other: u64) {
        let is_empty = self.percent(60);
        let what =
            if is_empty { Happening::Wipe { node } } else { Happening::CopyStore { node, from: other } };
        self.push(at, Due::Planned(what));
        let down = self.rng.u64(1..self.plan.election_us / 2);
        self.push(at + down, Due::Restart(node));
        if node == 1 {
            // It is started as it was the first time: it is to begin a cluster.
            self.push(at + down + 1, Due::Found);
        }
    }

    /// What an operator does when the status shows members that were replaced: removes them. Before everything is calm, somebody
    /// wants to have them back at once, under their old ids.
    pub(super) fn replace_members(&mut self, world: &World) -> Option<Happening> {
        let election_us = self.plan.election_us;
        self.push(election_us / 4, Due::Replacement);
        let ids = world.members_without_store();
        let node = world.leader().filter(|_| !ids.is_empty())?;
        if !self.is_calm {
            for (delay, change) in [(election_us / 8, Change::Add), (election_us / 4, Change::Promote)] {
                self.push(delay, Due::Planned(Happening::Change { node, change, ids }));
            }
        }
        Some(Happening::Change { node, change: Change::Remove, ids })
    }
}
