//! Plans the requests of clients and operators.

use openconsensus::Membership;

use super::agenda::Due;
use super::event::{Change, EventKind, Ids};
use super::features::Feature;
use super::layout::Zones;
use super::plan::one_of;
use super::planner::{Load, Planner};
use super::world::World;
use crate::engines::Test;

/// Once a node has this many uncommitted entries, clients send it reads instead of writes.
const BACKLOG_MAX: u64 = 200;
const VOTERS_MAX: usize = 7;

impl Planner {
    /// Plans one client request, usually to the leader, and schedules the next.
    pub(super) fn client(&mut self, world: &World) -> Option<EventKind> {
        let mean = match self.load {
            Load::Quiet => 0,
            Load::Normal => self.plan.client_us,
            Load::Burst => 1 + self.plan.client_us / 10,
        };
        if mean == 0 {
            let later = 1 + self.plan.election_us / 4;
            self.push(later, Due::Client);
            return None;
        }
        // Slow down while there is no leader, because most requests would just be rejected.
        let mean = if world.leader().is_some() { mean } else { 4 * mean + 1_000 };
        let delay = 1 + self.rng.u64(0..2 * mean);
        self.push(delay, Due::Client);
        let stale = if self.percent(20) { world.oldest_leader() } else { None };
        let node = stale.unwrap_or_else(|| self.leader_or_any(world, 90));
        // Bound the uncommitted backlog. A longer one exercises nothing new.
        let backlog = world.nodes[&node].view.last().index.saturating_sub(world.oracle.committed());
        match self.rng.u64(0..100) {
            0..75 if backlog < BACKLOG_MAX => Some(EventKind::Write { node, count: self.batch_size() }),
            _ => {
                let by_lease = self.percent(if self.plan.has(Feature::Leases) { 75 } else { 5 });
                // Lease reads are most likely to be stale on a leader that may have been deposed.
                let target = if self.percent(if by_lease { 80 } else { 50 }) { node } else { self.any() };
                Some(EventKind::Read { node: target, by_lease })
            }
        }
    }

    fn batch_size(&mut self) -> u64 {
        if self.percent(80) { 1 } else { self.rng.u64(1..9) }
    }

    /// Plans one operator request, usually to the leader, and schedules the next.
    pub(super) fn admin(&mut self, world: &World) -> Option<EventKind> {
        let delay = 1 + self.rng.u64(0..2 * self.plan.admin_us);
        self.push(delay, Due::Admin);
        let node = self.leader_or_any(world, 90);
        match self.rng.u64(0..100) {
            0..20 if self.plan.has(Feature::Witnesses) => self.remove_current_state(node, world),
            0..62 => {
                let node = if self.percent(30) { self.any() } else { node };
                self.change(node, world)
            }
            62..76 => {
                let target = self.percent(70).then(|| self.any());
                let node = if self.percent(40) { self.any() } else { node };
                Some(EventKind::Transfer { node, target })
            }
            76..80 => Some(EventKind::BuildSnapshot { node: self.any() }),
            80..84 => Some(self.purge_log(world)),
            84..88 => {
                let node = self.leader_or_any(world, 70);
                Some(EventKind::CorruptSnapshot { node, is_corrupt: true })
            }
            88..91 => Some(EventKind::Campaign { node: self.any() }),
            91..94 => Some(self.pause_or_forget(node)),
            _ => Some(EventKind::Unreachable { node, peer: self.any() }),
        }
    }

    /// Lets the other full voters fall behind `node`, and then leaves only one of them and the witnesses as
    /// voters.
    fn remove_current_state(&mut self, node: u64, world: &World) -> Option<EventKind> {
        let membership = world.nodes[&node].engine.as_ref()?.membership();
        let duration_us = self.rng.u64(self.plan.election_us..4 * self.plan.election_us);
        for to in membership.full_voters().filter(|id| *id != node) {
            self.immediate.push_back(EventKind::CutAppends { from: node, to });
            self.push(duration_us, Due::Heal(node, to));
        }
        self.immediate.push_back(EventKind::Write { node, count: 2 });
        let witnesses = membership.nodes().keys().copied().filter(|id| membership.is_witness(*id));
        let ids = witnesses.chain(membership.full_voters().find(|id| *id != node)).collect();
        let change = EventKind::Change { node, change: Change::SetVoters, ids };
        self.push(duration_us / 16, Due::Planned(change));
        self.immediate.pop_front()
    }

    /// Purges to a random index near a node's snapshot, so that some purges are rejected.
    fn purge_log(&mut self, world: &World) -> EventKind {
        let node = self.leader_or_any(world, 60);
        let (purged, snapshot) = (world.nodes[&node].view.purged.index, world.nodes[&node].snapshot_index());
        EventKind::PurgeLog { node, upto: self.rng.u64(purged..=snapshot.max(purged) + 2) }
    }

    /// Pauses or resumes elections or heartbeats, or makes a node forget its leader. Resuming is more likely
    /// than pausing, so that elections still happen.
    fn pause_or_forget(&mut self, node: u64) -> EventKind {
        let paused = self.percent(40);
        match self.rng.u64(0..3) {
            0 => EventKind::PauseElections { node: self.any(), paused },
            1 => EventKind::PauseHeartbeats { node, paused },
            _ => EventKind::ForgetLeader { node: self.any() },
        }
    }

    /// Plans a membership change, usually one that is valid for the node's membership.
    pub(super) fn change(&mut self, node: u64, world: &World) -> Option<EventKind> {
        if !world.is_alive(node) {
            return None;
        }
        let membership = world.nodes[&node].engine().membership();
        let (change, ids) = if self.plan.has(Feature::Zones) && self.percent(40) {
            self.zone_change(membership)
        } else if self.percent(10) {
            (self.any_change(), [self.any()].into_iter().collect())
        } else {
            self.sensible_change(membership)
        };
        Some(EventKind::Change { node, change, ids })
    }

    /// Assigns the planned zones if a member has none. Otherwise moves one member, or changes the required
    /// number.
    fn zone_change(&mut self, membership: &Membership<Test>) -> (Change, Ids) {
        let unassigned: Ids =
            membership.nodes().keys().copied().filter(|id| membership.zone(*id).is_none()).collect();
        let planned = self.plan.layout.zones;
        match planned {
            Some((zones, _)) if !unassigned.is_empty() && self.percent(80) => {
                (Change::SetZones(zones), unassigned)
            }
            _ if self.percent(25) => {
                (Change::SetZones(Zones([self.rng.u8(0..=3); 9])), Ids::from_iter([self.any()]))
            }
            _ => (Change::SetCommitZones(one_of(&mut self.rng, &[1, 2, 2, 3])), Ids::default()),
        }
    }

    fn any_change(&mut self) -> Change {
        let all = [
            Change::Add,
            Change::Promote,
            Change::Demote,
            Change::Remove,
            Change::SetVoters,
            Change::Update,
            Change::Set,
        ];
        all[self.rng.usize(0..all.len())]
    }

    fn sensible_change(&mut self, membership: &Membership<Test>) -> (Change, Ids) {
        let outside: Vec<u64> = self.plan.ids().filter(|id| !membership.is_member(*id)).collect();
        let learners: Vec<u64> = membership.learners().collect();
        let voters: Vec<u64> = membership.voters().iter().copied().collect();
        let members: Vec<u64> = membership.nodes().keys().copied().collect();
        loop {
            let (change, from, count_max) = match self.rng.u64(0..13) {
                0..3 => (Change::Add, &outside, 2),
                3..6 => (Change::Promote, &learners, VOTERS_MAX - voters.len().min(VOTERS_MAX)),
                6 => (Change::Demote, &voters, voters.len().saturating_sub(1).min(2)),
                7..9 => (Change::Remove, &members, 2),
                9..11 => (Change::SetVoters, &members, VOTERS_MAX),
                11 => (Change::Set, &members, VOTERS_MAX),
                _ => (Change::Update, &members, 2),
            };
            let count_max = count_max.min(from.len());
            if 0 < count_max {
                let count = self.rng.usize(1..=count_max);
                return (change, self.choose(from, count));
            }
            if membership.is_empty() {
                return (Change::Add, Ids::from_iter([1]));
            }
        }
    }

    /// Picks `count` random ids of `from`.
    pub(super) fn choose(&mut self, from: &[u64], count: usize) -> Ids {
        let mut from = from.to_vec();
        self.rng.shuffle(&mut from);
        from.into_iter().take(count).collect()
    }

    pub(super) fn any(&mut self) -> u64 {
        self.rng.u64(self.plan.ids())
    }

    pub(super) fn leader_or_any(&mut self, world: &World, percent: u64) -> u64 {
        let leader = if self.percent(percent) { world.leader() } else { None };
        leader.unwrap_or_else(|| self.any())
    }
}
