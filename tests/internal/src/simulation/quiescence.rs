//! Simulated host heartbeats, and the oracle for quiescence.

use super::coverage::Count;
use super::event::EventKind;
use super::features::Feature;
use super::plan::Plan;
use super::planner::Planner;
use super::run::{advance, expect_by_now};
use super::world::World;
use crate::engines::What;
use crate::engines::placement::has_enough_zones;

impl World {
    /// The next deadline of a running node or its host, in simulated time.
    pub(super) fn deadline_of(&self, id: u64) -> Option<u64> {
        let node = &self.nodes[&id];
        let host = self.envs[id as usize].monitor.as_ref().map(|host| host.ticks_at);
        let deadline = node.engine.as_ref()?.next_deadline().into_iter().chain(host).min()?;
        // Round up, because a timer that fires early would have to be scheduled again.
        let local_us = (deadline - self.start).as_nanos().div_ceil(1000) as u64;
        Some(self.envs[id as usize].clock.true_at(local_us).max(self.now_us))
    }

    /// Sends the host's heartbeats, if they are due.
    pub(super) fn tick_host(&mut self, id: u64) {
        let now = self.clock_of(id);
        let Some(engine) = &self.nodes[&id].engine else { return };
        let Some(host) = self.envs[id as usize].monitor.as_mut().filter(|host| host.ticks_at <= now) else {
            return;
        };
        let inputs = host
            .tick(now, engine, |to, message| self.messages.push(id, to, What::Message(message), self.now_us));
        self.touched |= 1 << id;
        inputs.into_iter().for_each(|input| self.step(id, input, false));
    }

    /// Tells the node's host whether the node is quiesced.
    pub(super) fn update_host(&mut self, id: u64) {
        let now = self.clock_of(id);
        let host = self.envs[id as usize].monitor.as_mut();
        if host.is_some_and(|host| host.after_effects(now, self.nodes[&id].engine())) {
            self.coverage.add(Count::NodesAtRest);
        }
    }
}

/// Checks that all members of an idle group quiesce, and that they elect a new leader within two and a half
/// election timeouts after the leader's host dies.
pub(super) fn check_quiescence(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let Some(leader) = world.leader().filter(|_| plan.has(Feature::Quiescence)) else { return };
    advance(planner, world, world.now_us + 4 * plan.election_us);
    let membership = world.nodes[&leader].engine().membership().clone();
    let is_quiesced = |id: &u64| world.nodes[id].engine().is_resting();
    assert!(
        membership.nodes().keys().all(is_quiesced),
        "an idle group has not quiesced:\n{}",
        world.describe()
    );
    if membership.voters().len() < 3 {
        return;
    }
    let is_spare = |spare: &&u64| **spare != leader && has_enough_zones(&membership, |id| id != **spare);
    if let Some(follower) = membership.voters().iter().find(is_spare) {
        check_lagging_follower(plan, planner, world, leader, *follower);
    }
    if membership.full_voters().count() < 2 || world.leader() != Some(leader) {
        return;
    }
    let before = world.seen_leader;
    planner.immediate.push_back(EventKind::Crash { node: leader, writes: 0, parts: 0, loses_state: false });
    advance(planner, world, world.now_us + 2 * plan.election_us + plan.election_us / 2);
    expect_by_now(planner, world, "no leader after two election timeouts", |world| {
        before < world.seen_leader
    });
    planner.run_now(world, EventKind::Restart { node: leader });
}

/// A follower of a long-quiesced group misses entries that the leader then purges, while its host stays
/// reachable. It catches up without any further request, and the group quiesces again.
fn check_lagging_follower(plan: &Plan, planner: &mut Planner, world: &mut World, leader: u64, follower: u64) {
    let upto = world.nodes[&leader].engine().last().index + 2;
    planner.immediate.extend([
        EventKind::CutAppends { from: leader, to: follower },
        EventKind::Write { node: leader, count: 2 },
    ]);
    // Before the requests below wake the leader: it must have checked on the follower by itself.
    advance(planner, world, world.now_us + 2 * plan.election_us);
    if world.leader() != Some(leader) {
        // With one link cut, a single reordered append delays the commit until it is sent again.
        let is_justified = plan.stall_us() < plan.election_us;
        assert!(
            is_justified,
            "node {leader} gave up leadership for one lagging follower:\n{}",
            world.describe()
        );
        planner.immediate.push_back(EventKind::HealAll);
        return advance(planner, world, world.now_us + 5 * plan.election_us);
    }
    let contact_ms = world.nodes[&leader].metrics(world.clock_of(leader)).peers[&follower].contact_ms;
    let is_fresh = contact_ms.is_some_and(|ms| 1000 * ms < plan.election_us);
    assert!(is_fresh, "the leader has lost touch with lagging node {follower}:\n{}", world.describe());
    for next in [
        EventKind::BuildSnapshot { node: leader },
        EventKind::PurgeLog { node: leader, upto },
        EventKind::HealAll,
    ] {
        advance(planner, world, world.now_us + plan.election_us / 2);
        planner.immediate.push_back(next);
    }
    advance(planner, world, world.now_us + 5 * plan.election_us);
    expect_by_now(planner, world, &format!("node {follower} has not caught up and quiesced"), |world| {
        let engine = world.nodes[&follower].engine();
        upto <= engine.applied().index && engine.is_resting()
    });
}
