//! Tests leases: provokes elections that the leader cannot see, while it serves lease reads.

use std::ops::Range;

use openconsensus::RoleName;

use super::agenda::Due;
use super::clock::EXACT_PPM;
use super::coverage::Count;
use super::event::{Change, EventKind, Ids};
use super::messages::Sent;
use super::planner::Planner;
use super::world::World;

/// How the planner tries to get another node elected before the lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// A voter that has promised the lease restarts.
    Restart,
    /// A voter that has promised the lease is told to campaign.
    Campaign,
    /// Only time passes.
    Wait,
    /// The leader's machine is suspended.
    Suspend,
    /// The leader transfers leadership to a voter.
    Transfer,
    /// Messages to the leader are delayed, but its own are not.
    Late,
    /// A voter that has promised the lease learns of a higher term, from a late response to one of its own
    /// requests.
    LaterTerm,
}

/// Links that are slow during an interval.
#[derive(Clone, Debug)]
pub(super) struct SlowLinks {
    from: Ids,
    to: u64,
    when: Range<u64>,
}

impl SlowLinks {
    pub(super) fn applies_to(&self, sent: Sent, now_us: u64) -> bool {
        self.to == sent.to && self.from.iter().any(|id| id == sent.from) && self.when.contains(&now_us)
    }
}

const TRIGGERS: [Trigger; 7] = [
    Trigger::Restart,
    Trigger::Campaign,
    Trigger::Wait,
    Trigger::Suspend,
    Trigger::Transfer,
    Trigger::Late,
    Trigger::LaterTerm,
];

/// The part that each voter plays.
pub(super) struct Roles {
    pub(super) leader: u64,
    /// Voters that lose contact with the leader first. The rest, including the leader, are a bare quorum.
    pub(super) partitioned: Vec<u64>,
    /// A voter whose promise the leader needs for its lease.
    pub(super) voter: u64,
    /// All voters except the leader.
    others: Vec<u64>,
}

impl Planner {
    /// Partitions some voters from the leader, so that its lease needs the promises of all the others. Then
    /// isolates the leader without telling it, and makes voters campaign while clients send it lease reads.
    pub(super) fn hidden_election(&mut self, world: &mut World) -> Option<EventKind> {
        let election_us = self.plan.election_us;
        let again = self.rng.u64(3 * election_us..5 * election_us);
        self.push(again, Due::HiddenElection);
        let Some(roles) = self.roles(world) else { return self.leave_sole_voter(world) };
        world.coverage.add(Count::Ambushes);
        self.skew(&roles);
        let duration_us = self.rng.u64(2 * election_us..3 * election_us);
        for id in roles.partitioned.clone() {
            self.partition(0, duration_us, roles.leader, id);
        }
        let trigger = TRIGGERS[self.rng.usize(0..TRIGGERS.len())];
        // The partitioned voters may or may not have timed out by then.
        let at = match trigger {
            Trigger::LaterTerm => 3 * election_us / 2,
            _ => self.rng.u64(election_us / 4..5 * election_us / 4),
        };
        let suspended_us = self.schedule_trigger(trigger, &roles, at);
        // From `hidden` on the leader is isolated, and only its lease tells it that it still leads.
        let hidden = match trigger {
            Trigger::Transfer => at + self.rng.u64(0..election_us / 8),
            Trigger::LaterTerm => at + self.heartbeat_us() * 3 / 2,
            _ => at,
        };
        for id in roles.others.clone() {
            if trigger == Trigger::Late && !roles.partitioned.contains(&id) {
                self.push(hidden, Due::Planned(EventKind::Cut { from: roles.leader, to: id }));
                self.push(hidden + election_us, Due::Heal(roles.leader, id));
            } else {
                self.partition(hidden, 3 * election_us / 2, roles.leader, id);
            }
        }
        for _ in 0..3 {
            let later = at + self.rng.u64(0..election_us);
            // The partitioned voters may lack entries that were committed meanwhile, so they cannot always
            // win.
            let is_partitioned = self.percent(40);
            let node = if is_partitioned {
                roles.partitioned[self.rng.usize(0..roles.partitioned.len())]
            } else {
                roles.voter
            };
            self.push(later, Due::Planned(EventKind::Campaign { node }));
        }
        for _ in 0..10 {
            let later = at + suspended_us + self.rng.u64(0..election_us);
            self.push(later, Due::Planned(EventKind::Read { node: roles.leader, by_lease: true }));
        }
        self.immediate.pop_front()
    }

    /// The leader of two voters demotes itself, and gets no acknowledgement. The other restarts as the only
    /// voter, while clients send lease reads to the leader.
    fn leave_sole_voter(&mut self, world: &mut World) -> Option<EventKind> {
        let (leader, election_us) = (world.leader()?, self.plan.election_us);
        let voters = world.nodes[&leader].engine().membership().voters();
        let node = *voters.iter().find(|id| **id != leader).filter(|_| voters.contains(&leader))?;
        world.coverage.add(Count::Ambushes);
        let at = self.rng.u64(election_us / 16..election_us / 4);
        let crash = EventKind::Crash { node, writes: 1_000, parts: 0, loses_state: false };
        self.push(at, Due::Planned(crash));
        self.push(at + 1, Due::Restart(node));
        self.partition(at, election_us, leader, node);
        for _ in 0..10 {
            let later = self.rng.u64(at..election_us);
            self.push(later, Due::Planned(EventKind::Read { node: leader, by_lease: true }));
        }
        let ids = [leader].into_iter().collect();
        self.immediate.push_back(EventKind::Change { node: leader, change: Change::Demote, ids });
        Some(EventKind::Cut { from: node, to: leader })
    }

    pub(super) fn roles(&mut self, world: &World) -> Option<Roles> {
        let leader = world.leader()?;
        let engine = world.nodes[&leader].engine();
        debug_assert_eq!(engine.role(), RoleName::Leader);
        let mut others: Vec<u64> = engine.membership().all_voters().filter(|id| *id != leader).collect();
        if others.len() < 2 {
            return None;
        }
        self.rng.shuffle(&mut others);
        let partitioned = others[..others.len() / 2].to_vec();
        Some(Roles { leader, voter: others[others.len() - 1], partitioned, others })
    }

    /// Gives the leader the slowest clock that the drift bound allows, and the other voters the fastest.
    fn skew(&mut self, roles: &Roles) {
        let skew = self.plan.skew_ppm;
        if skew == 0 || self.percent(30) {
            return;
        }
        let set = |node, rate_ppm| EventKind::SetClock { node, rate_ppm, jump_us: 0 };
        self.immediate.push_back(set(roles.leader, EXACT_PPM - skew));
        let fast = roles.others.iter().map(|id| set(*id, EXACT_PPM + skew));
        self.immediate.extend(fast);
    }

    /// Partitions two nodes from each other, starting after `at`, for `duration_us`.
    fn partition(&mut self, at: u64, duration_us: u64, one: u64, other: u64) {
        for (from, to) in [(one, other), (other, one)] {
            self.push(at, Due::Planned(EventKind::Cut { from, to }));
            self.push(at + duration_us, Due::Heal(from, to));
        }
    }

    /// A delay of half to all of the minimum election timeout, which uses up most of a lease.
    pub(super) fn late(&mut self) -> u64 {
        self.rng.u64(self.plan.election_us / 4..self.plan.election_us / 2)
    }

    /// Schedules the trigger. Returns how long the leader will be suspended.
    fn schedule_trigger(&mut self, trigger: Trigger, roles: &Roles, at: u64) -> u64 {
        let (node, election_us) = (roles.voter, self.plan.election_us);
        match trigger {
            Trigger::Restart => {
                self.push(
                    at,
                    Due::Planned(EventKind::Crash { node, writes: 1_000, parts: 0, loses_state: false }),
                );
                let down = self.rng.u64(1..election_us / 8);
                self.push(at + down, Due::Restart(node));
            }
            Trigger::Campaign => self.push(at, Due::Planned(EventKind::Campaign { node })),
            Trigger::Wait => {}
            Trigger::Late => {
                let from = roles.others.iter().copied().collect();
                self.slow_down(from, roles.leader, at.saturating_sub(election_us / 4), at + election_us);
            }
            Trigger::Suspend => {
                let for_us = self.rng.u64(election_us / 4..2 * election_us);
                self.push(at, Due::Planned(EventKind::Suspend { node: roles.leader, for_us }));
                return for_us;
            }
            Trigger::LaterTerm => self.deliver_higher_term(roles, at),
            Trigger::Transfer => {
                let transfer = EventKind::Transfer { node: roles.leader, target: Some(node) };
                self.push(at, Due::Planned(transfer));
            }
        }
        0
    }

    /// The partitioned voters campaign, which may raise their term. The voter loses contact with the leader
    /// and requests their votes. It then hears from the leader once more, and renews its promise, before
    /// their responses arrive with the higher term.
    fn deliver_higher_term(&mut self, roles: &Roles, at: u64) {
        let (leader, voter, election_us) = (roles.leader, roles.voter, self.plan.election_us);
        for node in &roles.partitioned {
            self.push(at - election_us, Due::Planned(EventKind::Campaign { node: *node }));
        }
        let cut = Due::Planned(EventKind::Cut { from: leader, to: voter });
        self.push(at - election_us, cut);
        self.push(at, Due::Heal(leader, voter));
        let again = self.heartbeat_us() * 5 / 4;
        self.push(at + again, cut);
        let from = roles.partitioned.iter().copied().collect();
        self.slow_down(from, voter, at - election_us / 2, at);
    }

    fn heartbeat_us(&self) -> u64 {
        1000 * self.plan.config.heartbeat_interval_ms()
    }

    fn slow_down(&mut self, from: Ids, to: u64, begin: u64, end: u64) {
        self.slow_links = Some(SlowLinks { from, to, when: self.now_us + begin..self.now_us + end });
    }
}
