//! Runs with election priorities, and their oracles. All times are in maximum election timeouts.
//!
//! The fault phase also disrupts leadership transfers. In some runs without lasting faults, the preferred
//! voter then gets a permanent defect.

use std::collections::BTreeMap;

use fastrand::Rng;
use openconsensus::engine::Input;
use openconsensus::wire::Body;
use openconsensus::{Membership, Message};

use super::agenda::Due;
use super::event::EventKind;
use super::features::{Feature, Features};
use super::layout::Layout;
use super::messages::Sent;
use super::plan::{Bootstrap, Plan, one_of};
use super::planner::Planner;
use super::run::{advance, converge, expect_by_now, restart_all};
use super::world::World;
use crate::engines::placement::has_enough_zones;
use crate::engines::{Priorities, Test};

const PRIORITY_MAX: u32 = 3;
/// The first backoff, and how long a leader keeps a leadership that was transferred to it.
const BACKOFF: u64 = 100;
/// The longest probation among seven voters, plus one election.
const PROBATION_MAX: u64 = 70;

/// A permanent fault of the preferred voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    CrashesAsLeader,
    CrashesAsCandidate,
    StallsAsLeader,
    StalledDisk,
    StalledStateMachine,
    ReachesOnlyLeader,
}

/// A transfer that a leader has started at a voter's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct PriorityTransfer {
    pub(super) at_us: u64,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// Draws the priorities by node id, and a defect for the voter that has the highest.
pub(super) fn draw(rng: &mut Rng, features: Features, layout: &Layout) -> (Vec<u32>, Option<Defect>) {
    use Defect::*;
    if !features.has(Feature::Priorities) {
        return (Vec::new(), None);
    }
    let mut priorities: Vec<u32> = (0..=layout.nodes).map(|_| rng.u32(0..=PRIORITY_MAX)).collect();
    let all = [
        CrashesAsLeader,
        CrashesAsCandidate,
        StallsAsLeader,
        StalledDisk,
        StalledStateMachine,
        ReachesOnlyLeader,
    ];
    let defect = rng.bool().then(|| one_of(rng, &all));
    if defect.is_some() {
        priorities[rng.usize(1..=layout.voters as usize)] = PRIORITY_MAX + 1;
    }
    (priorities, defect)
}

/// The priority of a member. That of a witness is ignored.
pub(super) fn priority_in(membership: &Membership<Test>, id: u64) -> u32 {
    if membership.is_witness(id) { 0 } else { Priorities::of(id) }
}

/// Whether `input` is a voter's request for leadership by priority.
pub(super) fn is_priority_request(input: &Input<Test>) -> bool {
    let Input::Receive { message: Message { body, .. }, .. } = input else { return false };
    matches!(body, Body::LeadershipClaim { is_by_priority: true })
}

impl World {
    /// Checks and records a transfer that node `id` has started at a voter's request.
    pub(super) fn on_priority_transfer(&mut self, id: u64) {
        let metrics = self.nodes[&id].metrics(self.clock_of(id));
        let to = metrics.transfer_to.expect("a transfer is in progress");
        let membership = &metrics.membership.membership;
        assert!(
            priority_in(membership, id) < priority_in(membership, to),
            "leader {id} yields to {to}, which does not outrank it"
        );
        let at = metrics.membership;
        let is_stable = at.log_id.index <= metrics.committed && !at.membership.is_joint();
        assert!(is_stable, "leader {id} yields to {to} during a membership change");
        self.coverage.priority_transfers += 1;
        self.priority_transfers.push(PriorityTransfer { at_us: self.now_us, from: id, to });
    }

    /// Whether there is a leader that no voter other than `faulty` outranks.
    fn is_led_by_best(&self, faulty: Option<u64>) -> bool {
        self.leader().is_some_and(|leader| {
            let membership = self.nodes[&leader].engine().membership();
            let mut healthy = membership.full_voters().filter(|voter| Some(*voter) != faulty);
            membership.full_voters().any(|voter| voter == leader)
                && healthy.all(|voter| Priorities::of(voter) <= Priorities::of(leader))
        })
    }

    fn latest_term(&self) -> u64 {
        self.seen_leader.map_or(0, |(term, _)| term)
    }
}

impl Planner {
    /// Injects a fault or a request while a voter's request for leadership is in flight, or just after it
    /// arrives.
    pub(super) fn disrupt_transfer(&mut self, request: Sent, world: &World) {
        let delay = self.rng.u64(0..4 * self.plan.net.delay_us);
        let (voter, leader) = (request.from, request.to);
        let kind = match self.rng.u64(0..8) {
            0 => return self.push(delay, Due::FailLeader(leader)),
            1 => {
                self.push(delay + self.plan.election_us, Due::Restart(voter));
                Some(EventKind::Crash { node: voter, writes: 0, parts: 0, loses_state: false })
            }
            2 => self.change(leader, world),
            3 => Some(EventKind::Write { node: leader, count: 3 }),
            4 => Some(EventKind::Read { node: leader, by_lease: true }),
            _ => None,
        };
        kind.into_iter().for_each(|kind| self.push(delay, Due::Planned(kind)));
    }

    fn advance(&mut self, world: &mut World, timeouts: u64) {
        let until_us = world.now_us + timeouts * self.plan.election_us;
        advance(self, world, until_us);
    }

    /// Runs until `holds`, and is late with `failure` after `timeouts`.
    #[track_caller]
    fn advance_until(
        &mut self,
        world: &mut World,
        timeouts: u64,
        failure: &str,
        holds: impl Fn(&World) -> bool,
    ) {
        let until_us = world.now_us + timeouts * self.plan.election_us;
        while !holds(world) && world.now_us < until_us {
            advance(self, world, world.now_us + 1);
        }
        expect_by_now(self, world, &format!("{failure} after {timeouts} timeouts"), holds);
    }

    fn crash_now(&mut self, world: &mut World, node: u64) {
        self.immediate.push_back(EventKind::Crash { node, writes: 0, parts: 0, loses_state: false });
        self.advance_until(world, 1, "no crash", |world| !world.is_alive(node));
    }
}

/// After healing, leadership reaches a voter of the highest priority and stays there.
///
/// A backoff doubles only after it has elapsed, so none exceeds the first by more than the length of the
/// fault phase, on a fast clock. After that, leadership may still pause at each lower priority.
pub(super) fn check_settling(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let backoff_max = BACKOFF + 2 * world.now_us / plan.election_us;
    let bound = backoff_max + u64::from(PRIORITY_MAX + 1) * (BACKOFF + PROBATION_MAX);
    planner.advance(world, 20);
    planner.advance_until(world, bound, "a voter outranks the leader", |world| world.is_led_by_best(None));
    let term = world.latest_term();
    planner.advance(world, BACKOFF + PROBATION_MAX);
    assert_eq!(world.latest_term(), term, "leadership leaves the best voter:\n{}", world.describe());
}

/// Crashes the preferred voter while it leads, and restarts it with `defect`. If it can detect the defect, it
/// must never become leader again. Otherwise it may, but only at doubling intervals.
pub(super) fn check_defect(plan: &Plan, planner: &mut Planner, world: &mut World, defect: Defect) {
    use Defect::*;
    let leader = converge(plan, planner, world);
    let membership = world.nodes[&leader].engine().membership().clone();
    let Some(faulty) = victim_of(defect, plan, &membership) else { return };
    restart_all(plan, planner, world);
    let bound = 4 * (BACKOFF + PROBATION_MAX);
    planner.advance_until(world, bound, "the preferred voter does not lead", |world| {
        world.leader() == Some(faulty)
    });
    converge(plan, planner, world);
    let crashed_us = world.now_us;
    planner.crash_now(world, faulty);
    planner.advance_until(world, 20, "no failover", |world| world.leader().is_some());
    planner.advance_until(world, bound, "a healthy voter outranks the leader", |world| {
        world.is_led_by_best(Some(faulty))
    });
    planner.immediate.push_back(EventKind::Restart { node: faulty });
    planner.advance(world, 5);
    world.priority_transfers.clear();
    if let CrashesAsLeader | CrashesAsCandidate | StallsAsLeader = defect {
        let until_us = world.now_us + 5 * BACKOFF * plan.election_us;
        while world.now_us < until_us {
            fail_on_takeover(planner, world, faulty, defect);
        }
        return check_backoff(plan, world, faulty, crashed_us, defect == CrashesAsCandidate);
    }
    let (leader, term) = (world.leader().expect("the restart deposes no leader"), world.latest_term());
    match defect {
        StalledDisk => planner.stalled_until[faulty as usize] = u64::MAX / 2,
        StalledStateMachine => {
            planner.stalled_machine = Some(faulty);
            planner.immediate.push_back(EventKind::Write { node: leader, count: 1 });
        }
        _ => {
            let others = plan.ids().filter(|id| ![faulty, leader].contains(id));
            planner.immediate.extend(others.map(|to| EventKind::Cut { from: faulty, to }));
        }
    }
    planner.advance(world, BACKOFF + PROBATION_MAX);
    let is_undisturbed = world.priority_transfers.is_empty() && world.latest_term() == term;
    assert!(is_undisturbed, "node {faulty} attracts leadership with {defect:?}:\n{}", world.describe());
}

/// The preferred voter, if it is still a voter and the others can do without it.
fn victim_of(defect: Defect, plan: &Plan, membership: &Membership<Test>) -> Option<u64> {
    let victim = membership.full_voters().find(|id| PRIORITY_MAX < Priorities::of(*id))?;
    let is_spare = membership.is_quorum(|id| id != victim)
        && has_enough_zones(membership, |id| id != victim)
        && 1 < membership.full_voters().count();
    // Two of three voters are a quorum. Without pre-votes, an isolated voter causes elections whatever the
    // priorities.
    let is_a_defect =
        defect != Defect::ReachesOnlyLeader || 3 < membership.voters().len() && plan.config.tuning.pre_vote;
    (is_spare && is_a_defect).then_some(victim)
}

/// Runs one event. If `faulty` is taking over, makes it fail and then recover.
fn fail_on_takeover(planner: &mut Planner, world: &mut World, faulty: u64, defect: Defect) {
    advance(planner, world, world.now_us + 1);
    let is_candidate = world.nodes[&faulty].engine().role() == openconsensus::RoleName::Candidate;
    if defect == Defect::CrashesAsCandidate && is_candidate {
        planner.crash_now(world, faulty);
    } else if world.leader() != Some(faulty) {
        return;
    } else if defect == Defect::StallsAsLeader {
        planner.advance(world, 1);
        let stall_us =
            1000 * planner.plan.config.tuning.write_stall_timeout_ms + 3 * planner.plan.election_us;
        planner.stalled_until[faulty as usize] = world.now_us + stall_us;
        planner.immediate.push_back(EventKind::Write { node: faulty, count: 1 });
        advance(planner, world, world.now_us + stall_us);
    } else {
        planner.advance(world, 1);
        planner.crash_now(world, faulty);
    }
    planner.advance_until(world, 20, "no failover", |world| world.leader().is_some());
    planner.immediate.push_back(EventKind::Restart { node: faulty });
    planner.advance(world, 1);
}

/// Checks that the intervals between transfers to `faulty` double. Every node sees a leader fail, but only
/// the leader sees a transfer fail, so with `is_per_leader` each leader has its own backoff.
fn check_backoff(plan: &Plan, world: &World, faulty: u64, crashed_us: u64, is_per_leader: bool) {
    let mut failures = BTreeMap::new();
    for transfer in world.priority_transfers.iter().filter(|transfer| transfer.to == faulty) {
        let observer = is_per_leader.then_some(transfer.from);
        let (last_us, backoff) = failures.entry(observer).or_insert((crashed_us, BACKOFF));
        let waited = (transfer.at_us - *last_us) / plan.election_us;
        assert!(*backoff <= waited, "node {faulty} gets leadership after {waited} timeouts, not {backoff}");
        (*last_us, *backoff) = (transfer.at_us, 2 * *backoff);
    }
    assert!(!failures.is_empty(), "node {faulty} never gets another chance:\n{}", world.describe());
}

/// Measures failover with and without priorities: the microseconds from crashing the leader of a healthy
/// cluster to the next won election.
///
/// The seed decides the time of the crash. An early crash precedes all transfers, so the second run never has
/// priorities. Otherwise it keeps them until the crash, so that both runs start from the same state.
pub fn failover_times(seed: u64) -> [u64; 2] {
    let quiescence = (seed % 4 == 1).then_some(Feature::Quiescence);
    let features = quiescence.into_iter().chain([Feature::Priorities]).collect();
    let plan = Plan {
        bootstrap: Bootstrap::Preloaded,
        ..Plan::with_features(seed, features, &mut Rng::with_seed(seed))
    };
    let is_early = seed.is_multiple_of(2);
    let timeouts = if is_early { 4..9 } else { 9..40 };
    let crash_us =
        Rng::with_seed(seed).u64(timeouts.start * plan.election_us..timeouts.end * plan.election_us);
    [&plan.priorities[..], &[]].map(|after| {
        let _before = Priorities::set(if is_early { after } else { &plan.priorities });
        let world = &mut World::new(&plan, None);
        let planner = &mut Planner::calm_phase(&plan, world);
        advance(planner, world, crash_us);
        planner.advance_until(world, 20, "no leader", |world| world.leader().is_some());
        planner.crash_now(world, world.leader().expect("there is a leader"));
        let crashed_us = world.now_us;
        // Let the leader's last heartbeats arrive.
        advance(planner, world, crashed_us + 300);
        let _after = Priorities::set(after);
        planner.advance_until(world, 20, "no failover", |world| world.leader().is_some());
        assert_eq!(world.delay, None);
        world.now_us - crashed_us
    })
}
