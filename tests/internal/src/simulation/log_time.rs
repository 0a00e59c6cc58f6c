//! Runs in which wall clocks are set, and the oracles of log time.
//!
//! An entry's *offset* is its timestamp minus the simulated time at which it was appended. A lease ends early by as much as the offset
//! grows after its grant. The clocks count as right whenever they agree, so one run can contain many corrections.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::engine::Input;
use openconsensus::wire::Body;
use openconsensus::{AppliedState, LogId, LogTime, Membership, Message, Payload};

use super::agenda::Due;
use super::event::EventKind;
use super::features::Feature;
use super::plan::{Plan, one_of};
use super::planner::Planner;
use super::run::{advance, converge};
use super::world::World;
use crate::engines::Test;

/// What an unset wall clock shows at the start of a run.
const START_MS: i64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
/// Timestamps and readings of the wall clock are rounded down to milliseconds.
const ROUNDING_MS: i64 = 2;
/// The most by which a change of leader may shorten a lease.
const CUT_MAX_MS: i64 = 500 + ROUNDING_MS;

/// The wall clocks of all nodes, and what the oracles know of the timestamps.
#[derive(Debug)]
pub(super) struct WallClocks {
    /// By how much each node's clock is set, by node id minus one.
    offsets_ms: Vec<i64>,
    /// The most by which each has ever been ahead.
    highest_ms: Vec<i64>,
    /// The highest offset that the clocks of a leader's quorum have all reached.
    reached_ms: i64,
    /// How often a clock has been set.
    steps: u64,
    /// The node whose clock was set last, if that has stepped forward, and when.
    latest_step: (Option<u64>, u64),
    /// Each node, with the peers that have sent it their clocks since then.
    informed: BTreeSet<(u64, u64)>,
    appends: BTreeMap<LogId, Append>,
    /// The latest committed entry, its timestamp and its offset.
    committed: Option<(LogId, LogTime, i64)>,
    /// The committed command with the lowest offset since the clocks became right.
    grant: Option<Grant>,
}

/// The circumstances in which a leader has appended an entry.
#[derive(Clone, Copy, Debug)]
struct Append {
    at_ms: i64,
    /// If the clocks were right, the number of steps before that.
    period: Option<u64>,
    /// A leader that commits alone or with witnesses cannot tell a correction from a wrong step, and promises nothing after either.
    has_other_voter: bool,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    entry: LogId,
    period: u64,
    offset_ms: i64,
}

impl WallClocks {
    pub(super) fn new(nodes: u64) -> Self {
        let offsets_ms = vec![0; nodes as usize];
        Self {
            highest_ms: offsets_ms.clone(),
            reached_ms: 0,
            offsets_ms,
            steps: 0,
            latest_step: (None, 0),
            informed: BTreeSet::new(),
            appends: BTreeMap::new(),
            committed: None,
            grant: None,
        }
    }

    fn offset_ms(&self, id: u64) -> i64 {
        self.offsets_ms[id as usize - 1]
    }

    fn are_right(&self) -> bool {
        self.offsets_ms.iter().all(|offset_ms| *offset_ms == self.offsets_ms[0])
    }
}

impl World {
    pub(super) fn set_wall_clock(&mut self, id: u64, offset_ms: i64) {
        let Some(clocks) = &mut self.wall_clocks else { return };
        let step_ms = offset_ms - std::mem::replace(&mut clocks.offsets_ms[id as usize - 1], offset_ms);
        clocks.highest_ms[id as usize - 1] = offset_ms.max(clocks.highest_ms[id as usize - 1]);
        clocks.latest_step = ((CUT_MAX_MS < step_ms).then_some(id), self.now_us);
        clocks.informed.clear();
        clocks.steps += 1;
        self.used.add_if(Feature::WallClocks, offset_ms != 0);
    }

    /// A split-off group inherits its parent's leases, whose log time may lag the clocks by any amount.
    pub(super) fn inherit_leases(&mut self, split: &AppliedState<Test>) {
        let offset_ms = split.time.as_millis().cast_signed() - self.true_ms();
        if let Some(clocks) = &mut self.wall_clocks {
            clocks.grant = Some(Grant { entry: split.last_applied, period: 0, offset_ms });
        }
    }

    /// Records the delivery of a message that may carry the sender's clock.
    pub(super) fn note_clock_message(&mut self, from: u64, to: u64, sent_us: u64, message: &Message<Test>) {
        let has_clock = matches!(
            message.body,
            Body::HeartbeatResponse { .. } | Body::VoteResponse { clock: Some(_), .. }
        );
        let is_current = self.nodes[&to].engine.as_ref().is_some_and(|engine| engine.term() == message.term);
        if let Some(clocks) =
            self.wall_clocks.as_mut().filter(|it| has_clock && is_current && it.latest_step.1 < sent_us)
        {
            clocks.informed.insert((to, from));
        }
    }

    /// Gives the engine its wall clock, before each other input.
    pub(super) fn read_wall_clock(&mut self, id: u64) {
        let Some(clocks) = &self.wall_clocks else { return };
        let time = LogTime::from_millis((self.true_ms() + clocks.offset_ms(id)).cast_unsigned());
        let now = self.clock_of(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.step(now, Input::TimeOfDay { time });
        }
    }

    /// Records the entries that node `id` has just appended as the leader.
    pub(super) fn note_appends(&mut self, id: u64) {
        let at_ms = self.true_ms();
        let (Some(clocks), Some(engine)) = (&mut self.wall_clocks, &self.nodes[&id].engine) else { return };
        let last = engine.last();
        if !self.nodes[&id].leads_in(last.term) {
            return;
        }
        let has_other_voter = needs_other_full_voter(engine.membership(), id);
        let is_reached =
            |ms: &i64| engine.membership().is_quorum(|id| *ms <= clocks.highest_ms[id as usize - 1]);
        clocks.reached_ms =
            clocks.highest_ms.iter().copied().filter(is_reached).fold(clocks.reached_ms, i64::max);
        // The leader can learn of another node's step only from its messages.
        let has_heard = |voter| voter == id || clocks.informed.contains(&(id, voter));
        let is_known =
            clocks.steps == 0 || clocks.latest_step.0 == Some(id) || engine.membership().is_quorum(has_heard);
        let append = Append {
            at_ms,
            period: (clocks.are_right() && is_known).then_some(clocks.steps),
            has_other_voter,
        };
        let known = clocks.appends.range(..=last).next_back().filter(|(known, _)| known.term == last.term);
        for index in known.map_or(last.index, |(known, _)| known.index + 1)..=last.index {
            clocks.appends.insert(LogId::new(last.term, index), append);
        }
    }

    /// Checks the timestamp of a newly committed entry.
    pub(super) fn check_timestamp(&mut self, id: LogId) {
        let Some(clocks) = &mut self.wall_clocks else { return };
        let mut copies = self.nodes.values().filter_map(|node| node.view.at(id.index));
        let (Some(entry), Some(append)) = (copies.find(|entry| entry.log_id == id), clocks.appends.get(&id))
        else {
            return;
        };
        let offset_ms = entry.time.as_millis().cast_signed() - append.at_ms;
        if let Some((before, time, _)) = clocks.committed.replace((id, entry.time, offset_ms)) {
            assert!(time <= entry.time, "log time decreases from {before} to {id}");
        }
        let ahead_ms = offset_ms - clocks.reached_ms;
        assert!(
            ahead_ms <= CUT_MAX_MS,
            "{id} is {ahead_ms} ms ahead of what the clocks of a quorum have ever shown"
        );
        let Some(period) = append.period else { return };
        let grant = clocks.grant.filter(|grant| grant.period == period);
        if let Some(Grant { entry: granted, offset_ms: granted_offset_ms, .. }) = grant {
            let cut_ms = offset_ms - granted_offset_ms;
            assert!(
                cut_ms <= CUT_MAX_MS,
                "{id} cuts a lease from {granted} by {cut_ms} ms, with all clocks right"
            );
            self.coverage.leases_checked += u64::from(granted.term != id.term);
        }
        let is_grant = matches!(entry.payload, Payload::Command(_)) && append.has_other_voter;
        if is_grant && grant.is_none_or(|grant| offset_ms < grant.offset_ms) {
            clocks.grant = Some(Grant { entry: id, period, offset_ms });
        }
    }

    fn true_ms(&self) -> i64 {
        START_MS + (self.now_us / 1000).cast_signed()
    }
}

impl Planner {
    /// Sets one wall clock wrong, or all of them to a new time, at once or one after another. Schedules the next change.
    pub(super) fn set_wall_clocks(&mut self, world: &World) -> Option<EventKind> {
        let clocks = world.wall_clocks.as_ref()?;
        let election_us = self.plan.election_us;
        let delay_us = self.rng.u64(election_us..8 * election_us);
        self.push(delay_us, Due::WallClocks);
        let node = self.leader_or_any(world, 60);
        let step_ms = one_of(&mut self.rng, &[-600_000, -700, 300, 700, 600_000, 600_000, 8 * HOUR_MS]);
        let offset_ms = clocks.offset_ms(node) + step_ms;
        if clocks.are_right() && self.percent(30) {
            return Some(EventKind::SetWallClock { node, offset_ms });
        }
        let spread_us = one_of(&mut self.rng, &[0, election_us]);
        for node in self.plan.ids() {
            let delay_us = self.rng.u64(0..=spread_us);
            self.push(delay_us, Due::Planned(EventKind::SetWallClock { node, offset_ms }));
        }
        None
    }
}

/// On a converged cluster, sets all clocks a year ahead, one after another. Writes must continue after each step. The leader's step must
/// not move log time, and after the last one log time must be right.
pub(super) fn check_steps(plan: &Plan, planner: &mut Planner, world: &mut World) {
    if !plan.has(Feature::WallClocks) {
        return;
    }
    let first = converge(plan, planner, world);
    let has_other_voter = needs_other_full_voter(world.nodes[&first].engine().membership(), first);
    let offset_ms = 365 * 24 * HOUR_MS;
    let before_ms = write(plan, planner, world);
    let forfeited_ms = world.nodes[&first].view.hard_state.clock_offset_ms;
    let mut unset: Vec<u64> = plan.ids().collect();
    let mut after_ms = before_ms;
    while !unset.is_empty() {
        let leading = unset.iter().position(|id| Some(*id) == world.leader());
        let node = unset.remove(leading.unwrap_or(0));
        planner.run_now(world, EventKind::SetWallClock { node, offset_ms });
        after_ms = write(plan, planner, world);
        let cut_ms = after_ms - before_ms;
        assert!(
            node != first || cut_ms <= CUT_MAX_MS,
            "the step of leader {first} cuts leases by {cut_ms} ms"
        );
    }
    let lag_ms = offset_ms - forfeited_ms - after_ms;
    assert!(!has_other_voter || lag_ms <= CUT_MAX_MS, "log time lags all clocks by {lag_ms} ms");
    check_fast_winner(plan, planner, world, offset_ms);
}

/// With all clocks at `offset_ms`, sets that of a follower ahead, and transfers leadership to it. Log time must not jump.
fn check_fast_winner(plan: &Plan, planner: &mut Planner, world: &mut World, offset_ms: i64) {
    let before_ms = write(plan, planner, world);
    let Some(leader) = world.leader() else { return };
    let membership = world.nodes[&leader].engine().membership();
    let is_minority = |id: &u64| *id != leader && needs_other_full_voter(membership, *id);
    let Some(node) = membership.voters().iter().copied().find(is_minority) else { return };
    planner.run_now(world, EventKind::SetWallClock { node, offset_ms: offset_ms + HOUR_MS });
    planner.run_now(world, EventKind::Transfer { node: leader, target: Some(node) });
    advance(planner, world, world.now_us + plan.election_us);
    let cut_ms = write(plan, planner, world) - before_ms;
    assert!(cut_ms <= CUT_MAX_MS, "the clock of node {node} alone cuts leases by {cut_ms} ms");
    planner.run_now(world, EventKind::SetWallClock { node, offset_ms });
}

fn needs_other_full_voter(membership: &Membership<Test>, leader: u64) -> bool {
    !membership.is_quorum(|id| id == leader || membership.is_witness(id))
}

/// Commits a command, and returns its offset.
fn write(plan: &Plan, planner: &mut Planner, world: &mut World) -> i64 {
    for _ in 0..20 {
        let Some(node) = world.leader() else {
            advance(planner, world, world.now_us + plan.election_us);
            continue;
        };
        let before = world.nodes[&node].engine().last();
        planner.run_now(world, EventKind::Write { node, count: 1 });
        advance(planner, world, world.now_us + plan.election_us);
        let committed = world.wall_clocks.as_ref().and_then(|clocks| clocks.committed);
        let written = LogId::new(before.term, before.index + 1);
        if let Some((_, _, offset_ms)) = committed.filter(|(id, ..)| *id == written) {
            return offset_ms;
        }
    }
    panic!("no write commits after a clock was set:\n{}", world.describe());
}
