//! Runs with election priorities, and their oracles. All times are in maximum election timeouts.
//!
//! About half of these seeds have a long storm, which also strikes during hand-overs. In the others, the preferred voter stays sick.

use std::collections::BTreeMap;

use fastrand::Rng;
use openconsensus::engine::Input;
use openconsensus::{Body, Message};

use super::agenda::Due;
use super::event::Happening;
use super::messages::Sent;
use super::plan::{Beginning, Plan};
use super::planner::Planner;
use super::run::pass;
use super::world::World;
use crate::engines::{Priorities, Test};

/// Seeds from this one on have election priorities.
pub const PRIORITY_SEEDS: u64 = 1_000_000_000;

const PRIORITY_MAX: u32 = 3;
/// The first back-off, and how long a leader keeps a leadership that was transferred to it.
const BACKOFF: u64 = 100;
/// The longest probation among seven voters, and an election.
const PROBATION_MAX: u64 = 70;

/// What is permanently wrong with the preferred voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sickness {
    CrashesAsLeader,
    CrashesAsCandidate,
    StallsAsLeader,
    StalledDisk,
    StalledStateMachine,
    ReachesOnlyLeader,
}

/// A transfer that a leader has begun at a voter's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandOver {
    at_us: u64,
    from: u64,
    to: u64,
}

impl Plan {
    /// Faults and requests are rare enough for a probation to pass.
    pub(super) fn with_priorities(self) -> Self {
        use Sickness::*;
        let rng = &mut Rng::with_seed(self.seed ^ 0x9210_0000);
        let voters = self.voters.clamp(3, 5);
        let nodes = self.nodes.clamp(voters, 6);
        let mut plan = Self {
            voters,
            nodes,
            priorities: (0..=nodes).map(|_| rng.u32(0..=PRIORITY_MAX)).collect(),
            events: 4 * self.events,
            loses_stores: false,
            strike_percent: self.strike_percent.min(15),
            tear_percent: 0,
            fault_us: 30 * self.election_us,
            client_us: 2 * self.election_us,
            admin_us: 30 * self.election_us,
            ..self
        };
        plan.net.loss_percent = plan.net.loss_percent.min(5);
        let all = [
            CrashesAsLeader,
            CrashesAsCandidate,
            StallsAsLeader,
            StalledDisk,
            StalledStateMachine,
            ReachesOnlyLeader,
        ];
        // An odd cycle, so that each sickness also occurs on hosts.
        plan.sickness = all.get(((plan.seed - PRIORITY_SEEDS) % 13) as usize).copied();
        if plan.sickness.is_none() {
            return plan;
        }
        plan.priorities[rng.usize(1..=voters as usize)] = PRIORITY_MAX + 1;
        plan.events = 0;
        if plan.sickness == Some(ReachesOnlyLeader) {
            // Two of three voters would be a quorum.
            (plan.voters, plan.nodes) = (5, 5);
        }
        // Without pre-votes, an isolated voter causes elections whatever the priorities.
        plan.config.tuning.pre_vote |= plan.sickness == Some(ReachesOnlyLeader);
        plan
    }
}

/// Whether `input` is a voter's own request for leadership.
pub(super) fn is_priority_request(input: &Input<Test>) -> bool {
    let Input::Receive { message: Message { body, .. }, .. } = input else { return false };
    matches!(body, Body::TransferRequest { transfer, .. } if transfer >> 63 == 1)
}

impl World {
    /// Node `id` has begun a transfer at a voter's request.
    pub(super) fn saw_hand_over(&mut self, id: u64) {
        let metrics = self.nodes[&id].metrics(self.clock_of(id));
        let to = metrics.transfer_to.expect("a transfer has begun");
        assert!(
            Priorities::of(id) < Priorities::of(to),
            "leader {id} yields to {to}, which does not outrank it"
        );
        let at = metrics.membership;
        let is_stable = at.log_id.index <= metrics.committed && !at.membership.is_joint();
        assert!(is_stable, "leader {id} yields to {to} during a membership change");
        self.coverage.priority_transfers += 1;
        self.hand_overs.push(HandOver { at_us: self.now_us, from: id, to });
    }

    /// Whether a leader exists that no voter outranks, except `sick`.
    fn is_led_by_best(&self, sick: Option<u64>) -> bool {
        self.leader().is_some_and(|leader| {
            let voters = self.nodes[&leader].engine().membership().voters();
            let mut healthy = voters.iter().filter(|voter| Some(**voter) != sick);
            voters.contains(&leader) && healthy.all(|voter| Priorities::of(*voter) <= Priorities::of(leader))
        })
    }

    fn latest_term(&self) -> u64 {
        self.seen_leader.map_or(0, |(term, _)| term)
    }
}

impl Planner {
    /// Strikes while a request for leadership is in flight, or just after it.
    pub(super) fn disturb_hand_over(&mut self, request: Sent, world: &World) {
        let delay = self.rng.u64(0..4 * self.plan.net.delay_us);
        let (voter, leader) = (request.from, request.to);
        let what = match self.rng.u64(0..8) {
            0 => return self.push(delay, Due::Strike(leader)),
            1 => {
                self.push(delay + self.plan.election_us, Due::Restart(voter));
                Some(Happening::Crash { node: voter, writes: 0, parts: 0, forgets: false })
            }
            2 => self.change(leader, world),
            3 => Some(Happening::Write { node: leader, count: 3 }),
            4 => Some(Happening::Read { node: leader, by_lease: true }),
            _ => None,
        };
        what.into_iter().for_each(|what| self.push(delay, Due::Planned(what)));
    }

    fn pass(&mut self, world: &mut World, timeouts: u64) {
        let until_us = world.now_us + timeouts * self.plan.election_us;
        pass(self, world, until_us);
    }

    /// Runs until `holds`, and panics with `failure` after `timeouts`.
    fn pass_until(
        &mut self,
        world: &mut World,
        timeouts: u64,
        failure: &str,
        holds: impl Fn(&World) -> bool,
    ) {
        let until_us = world.now_us + timeouts * self.plan.election_us;
        while !holds(world) {
            assert!(world.now_us < until_us, "{failure} after {timeouts} timeouts:\n{}", world.describe());
            pass(self, world, world.now_us + 1);
        }
    }

    fn crash_now(&mut self, world: &mut World, node: u64) {
        self.at_once.push_back(Happening::Crash { node, writes: 0, parts: 0, forgets: false });
        self.pass_until(world, 1, "no crash", |world| !world.is_alive(node));
    }
}

/// After healing, leadership reaches a voter of the highest priority and stays there.
///
/// A back-off doubles only after it has passed, so none exceeds the first by more than the storm's length, on a fast clock. After that,
/// leadership may still pause at each lower priority.
pub(super) fn check_settling(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let backoff_max = BACKOFF + 2 * world.now_us / plan.election_us;
    let bound = backoff_max + u64::from(PRIORITY_MAX + 1) * (BACKOFF + PROBATION_MAX);
    planner.pass(world, 20);
    planner.pass_until(world, bound, "a voter outranks the leader", |world| world.is_led_by_best(None));
    let term = world.latest_term();
    planner.pass(world, if plan.sickness.is_some() { 1 } else { BACKOFF + PROBATION_MAX });
    assert_eq!(world.latest_term(), term, "leadership leaves the best voter:\n{}", world.describe());
}

/// The preferred voter leads, crashes, and is sick from then on. It never gets leadership if it can notice its sickness, and otherwise
/// at doubling intervals.
pub(super) fn check_sickness(plan: &Plan, planner: &mut Planner, world: &mut World, sickness: Sickness) {
    use Sickness::*;
    let sick = world.leader().expect("leadership has settled");
    let crashed_us = world.now_us;
    planner.crash_now(world, sick);
    planner.pass_until(world, 20, "no failover", |world| world.leader().is_some());
    planner.pass_until(
        world,
        4 * (BACKOFF + PROBATION_MAX),
        "a healthy voter outranks the leader",
        |world| world.is_led_by_best(Some(sick)),
    );
    planner.at_once.push_back(Happening::Restart { node: sick });
    planner.pass(world, 5);
    world.hand_overs.clear();
    if let CrashesAsLeader | CrashesAsCandidate | StallsAsLeader = sickness {
        let until_us = world.now_us + 5 * BACKOFF * plan.election_us;
        while world.now_us < until_us {
            relapse(planner, world, sick, sickness);
        }
        return check_backoff(plan, world, sick, crashed_us, sickness == CrashesAsCandidate);
    }
    let (leader, term) = (world.leader().expect("the restart deposes no leader"), world.latest_term());
    match sickness {
        StalledDisk => planner.stalled_until[sick as usize] = u64::MAX / 2,
        StalledStateMachine => {
            planner.stalled_machine = Some(sick);
            planner.at_once.push_back(Happening::Write { node: leader, count: 1 });
        }
        _ => {
            let others = (1..=plan.nodes).filter(|id| ![sick, leader].contains(id));
            planner.at_once.extend(others.map(|to| Happening::Cut { from: sick, to }));
        }
    }
    planner.pass(world, BACKOFF + PROBATION_MAX);
    // A stalled follower keeps waking its quiesced peers. If the leader quiesces before that arrives, they may hold an election.
    let keeps_leader = world.latest_term() == term || plan.may_rest && sickness == StalledDisk;
    let is_undisturbed = world.hand_overs.is_empty() && keeps_leader;
    assert!(is_undisturbed, "node {sick} attracts leadership with {sickness:?}:\n{}", world.describe());
}

/// Runs one event. If `sick` is taking over, it then fails and recovers.
fn relapse(planner: &mut Planner, world: &mut World, sick: u64, sickness: Sickness) {
    pass(planner, world, world.now_us + 1);
    let is_candidate = world.nodes[&sick].engine().role() == openconsensus::RoleName::Candidate;
    if sickness == Sickness::CrashesAsCandidate && is_candidate {
        planner.crash_now(world, sick);
    } else if world.leader() != Some(sick) {
        return;
    } else if sickness == Sickness::StallsAsLeader {
        planner.pass(world, 1);
        let stall_us =
            1000 * planner.plan.config.tuning.write_stall_timeout_ms + 3 * planner.plan.election_us;
        planner.stalled_until[sick as usize] = world.now_us + stall_us;
        planner.at_once.push_back(Happening::Write { node: sick, count: 1 });
        pass(planner, world, world.now_us + stall_us);
    } else {
        planner.pass(world, 1);
        planner.crash_now(world, sick);
    }
    planner.pass_until(world, 20, "no failover", |world| world.leader().is_some());
    planner.at_once.push_back(Happening::Restart { node: sick });
    planner.pass(world, 1);
}

/// Every node sees a leader fail, but only the leader sees a transfer fail. `is_per_leader` allows for that.
fn check_backoff(plan: &Plan, world: &World, sick: u64, crashed_us: u64, is_per_leader: bool) {
    let mut failures = BTreeMap::new();
    for hand_over in world.hand_overs.iter().filter(|hand_over| hand_over.to == sick) {
        let observer = is_per_leader.then_some(hand_over.from);
        let (last_us, backoff) = failures.entry(observer).or_insert((crashed_us, BACKOFF));
        let waited = (hand_over.at_us - *last_us) / plan.election_us;
        assert!(*backoff <= waited, "node {sick} gets leadership after {waited} timeouts, not {backoff}");
        (*last_us, *backoff) = (hand_over.at_us, 2 * *backoff);
    }
    assert!(!failures.is_empty(), "node {sick} never gets another chance:\n{}", world.describe());
}

/// Crashes the leader of a healthy cluster at a time that the seed decides, and returns the microseconds until the next election
/// is won: with priorities, and without. An early crash precedes all hand-overs, so the second run never has priorities. Otherwise
/// it has them until the crash, to start from the same state.
pub fn failover_times(seed: u64) -> [u64; 2] {
    let plan = Plan { beginning: Beginning::Placed, ..Plan::of(PRIORITY_SEEDS + seed) };
    let is_early = seed.is_multiple_of(2);
    let timeouts = if is_early { 4..9 } else { 9..40 };
    let crash_us =
        Rng::with_seed(seed).u64(timeouts.start * plan.election_us..timeouts.end * plan.election_us);
    [&plan.priorities[..], &[]].map(|after| {
        let _before = Priorities::set(if is_early { after } else { &plan.priorities });
        let world = &mut World::new(&plan, None);
        let planner = &mut Planner::calm(&plan, world);
        pass(planner, world, crash_us);
        planner.pass_until(world, 20, "no leader", |world| world.leader().is_some());
        planner.crash_now(world, world.leader().expect("it was just seen"));
        let crashed_us = world.now_us;
        // Its last heartbeats arrive.
        pass(planner, world, crashed_us + 300);
        let _after = Priorities::set(after);
        planner.pass_until(world, 20, "no failover", |world| world.leader().is_some());
        world.now_us - crashed_us
    })
}
