//! Runs in which wall clocks are set, and the oracles of log time.
//!
//! An entry's *offset* is its timestamp minus the simulated time at which it was appended. A lease ends early
//! by as much as the offset grows after its grant. It may grow only under a leader whose whole quorum is
//! *misled*: each of its nodes has restarted with a clock that was set before the node could store that, and
//! has not been told the time since.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::engine::Input;
use openconsensus::wire::Body;
use openconsensus::{AppliedState, LogId, LogTime, Message, Term};

use super::agenda::Due;
use super::event::EventKind;
use super::features::Feature;
use super::plan::{Plan, one_of};
use super::planner::Planner;
use super::run::{advance, converge, restart_all};
use super::world::World;
use crate::engines::Test;

/// What an unset wall clock shows at the start of a run.
const START_MS: i64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// Timestamps and readings of the wall clock are rounded down to milliseconds.
const ROUNDING_MS: i64 = 2;
/// The most by which changes of leader may shorten a lease.
const CUT_MAX_MS: i64 = 500 + ROUNDING_MS;

/// The wall clocks of all nodes, and what the oracles know of the timestamps.
#[derive(Debug, Default)]
pub(super) struct WallClocks {
    /// By how much each node's clock is set, by node id minus one.
    offsets_ms: Vec<i64>,
    /// The nodes that may not have stored the offset of their clocks yet.
    unsaved: BTreeSet<u64>,
    /// Those of them whose engines have not read their clocks yet.
    unread: BTreeSet<u64>,
    misled: BTreeSet<u64>,
    /// The terms whose leaders may have had a misled quorum.
    misled_terms: BTreeSet<Term>,
    /// When each entry was appended.
    appends: BTreeMap<LogId, i64>,
    /// The latest committed entry, its timestamp and its offset.
    committed: Option<(LogId, LogTime, i64)>,
    /// The committed entry with the lowest offset since log time could last jump, and that offset.
    grant: Option<(LogId, i64)>,
}

impl WallClocks {
    pub(super) fn new(nodes: u64) -> Self {
        Self { offsets_ms: vec![0; nodes as usize], ..Self::default() }
    }

    fn offset_ms(&self, id: u64) -> i64 {
        self.offsets_ms[id as usize - 1]
    }

    fn are_right(&self) -> bool {
        self.offsets_ms.iter().all(|offset_ms| *offset_ms == self.offsets_ms[0])
    }

    fn tell_time(&mut self, id: u64) {
        if self.misled.remove(&id) {
            self.unsaved.insert(id);
        }
    }
}

impl World {
    pub(super) fn set_wall_clock(&mut self, id: u64, offset_ms: i64) {
        let Some(clocks) = &mut self.wall_clocks else { return };
        if std::mem::replace(&mut clocks.offsets_ms[id as usize - 1], offset_ms) != offset_ms {
            clocks.unsaved.insert(id);
            clocks.unread.insert(id);
        }
        self.used.add_if(Feature::WallClocks, offset_ms != 0);
    }

    /// A split-off group inherits its parent's leases, whose log time may lag the clocks by any amount.
    pub(super) fn inherit_leases(&mut self, split: &AppliedState<Test>) {
        let offset_ms = split.time.as_millis().cast_signed() - self.true_ms();
        if let Some(clocks) = &mut self.wall_clocks {
            clocks.grant = Some((split.last_applied, offset_ms));
        }
    }

    pub(super) fn note_start(&mut self, id: u64) {
        if let Some(clocks) = self.wall_clocks.as_mut().filter(|clocks| clocks.unsaved.contains(&id)) {
            clocks.misled.insert(id);
        }
        self.read_wall_clock(id);
    }

    /// Records the delivery of a message that may tell its receiver the time.
    pub(super) fn note_clock_message(&mut self, to: u64, message: &Message<Test>) {
        let (Some(clocks), Some(engine)) = (&mut self.wall_clocks, &self.nodes[&to].engine) else { return };
        let is_current = message.term == engine.term() && message.term == engine.last().term;
        let is_addressed = message.recipient.store == self.nodes[&to].view.hard_state.store;
        if matches!(message.body, Body::LogTime { .. }) && is_current && is_addressed {
            clocks.tell_time(to);
        }
    }

    /// Gives the engine its wall clock, before each other input.
    pub(super) fn read_wall_clock(&mut self, id: u64) {
        let (true_ms, now) = (self.true_ms(), self.clock_of(id));
        let (Some(clocks), Some(node)) = (&mut self.wall_clocks, self.nodes.get_mut(&id)) else { return };
        if node.is_alive() {
            let time = LogTime::from_millis((true_ms + clocks.offset_ms(id)).cast_unsigned());
            node.step(now, Input::TimeOfDay { time });
            clocks.unread.remove(&id);
        }
    }

    /// Records the entries that node `id` has just appended as the leader, and whether it has stored all that
    /// it must.
    pub(super) fn note_appends(&mut self, id: u64) {
        let (at_ms, node) = (self.true_ms(), &self.nodes[&id]);
        let (Some(clocks), Some(engine)) = (&mut self.wall_clocks, &node.engine) else { return };
        let last = engine.last();
        if node.leads_in(last.term) {
            let known =
                clocks.appends.range(..=last).next_back().filter(|(known, _)| known.term == last.term);
            let first = known.map_or(last.index, |(known, _)| known.index + 1);
            if known.is_none() && engine.membership().is_quorum(|voter| clocks.misled.contains(&voter)) {
                clocks.misled_terms.insert(last.term);
            }
            clocks.tell_time(id);
            clocks.appends.extend((first..=last.index).map(|index| (LogId::new(last.term, index), at_ms)));
        }
        let is_durable = node.writes.is_empty() && self.envs[id as usize].unflushed.is_empty();
        if is_durable && !engine.has_effects() && !clocks.unread.contains(&id) {
            clocks.unsaved.remove(&id);
        }
    }

    /// Checks the timestamp of a newly committed entry.
    pub(super) fn check_timestamp(&mut self, id: LogId) {
        let Some(clocks) = &mut self.wall_clocks else { return };
        let mut copies = self.nodes.values().filter_map(|node| node.view.at(id.index));
        let (Some(entry), Some(at_ms)) = (copies.find(|entry| entry.log_id == id), clocks.appends.get(&id))
        else {
            return;
        };
        let offset_ms = entry.time.as_millis().cast_signed() - at_ms;
        let before = clocks.committed.replace((id, entry.time, offset_ms));
        if let Some((before, time, _)) = before {
            assert!(time <= entry.time, "log time decreases from {before} to {id}");
        }
        if clocks
            .misled_terms
            .iter()
            .any(|term| before.is_none_or(|it| it.0.term < *term) && *term <= id.term)
        {
            clocks.grant = None;
        }
        if let Some((granted, granted_offset_ms)) = clocks.grant {
            let cut_ms = offset_ms - granted_offset_ms;
            assert!(cut_ms <= CUT_MAX_MS, "{id} cuts a lease from {granted} by {cut_ms} ms");
            self.coverage.leases_checked += u64::from(granted.term != id.term);
        }
        if clocks.grant.is_none_or(|(_, granted_offset_ms)| offset_ms < granted_offset_ms) {
            clocks.grant = Some((id, offset_ms));
        }
    }

    fn true_ms(&self) -> i64 {
        START_MS + (self.now_us / 1000).cast_signed()
    }
}

impl Planner {
    /// Sets one wall clock wrong, or all of them to a new time, at once or one after another. Schedules the
    /// next change.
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

/// On a converged cluster, sets all clocks a year ahead, one after another, and restarts all nodes. Writes
/// must continue after each step. Log time must neither jump nor lose the time of the restart.
pub(super) fn check_steps(plan: &Plan, planner: &mut Planner, world: &mut World) {
    if !plan.has(Feature::WallClocks) {
        return;
    }
    converge(plan, planner, world);
    let before_ms = write(plan, planner, world);
    for node in plan.ids() {
        planner.run_now(world, EventKind::SetWallClock { node, offset_ms: YEAR_MS });
        write(plan, planner, world);
    }
    // A host tells its quiesced nodes of a step.
    for node in plan.ids() {
        world.step(node, Input::Timeout, false);
    }
    advance(planner, world, world.now_us + 4 * plan.election_us);
    restart_all(plan, planner, world);
    converge(plan, planner, world);
    let change_ms = write(plan, planner, world) - before_ms;
    assert!(
        change_ms.abs() <= CUT_MAX_MS,
        "steps of all clocks and a restart move log time by {change_ms} ms"
    );
    check_fast_winner(plan, planner, world);
}

/// Sets the clock of a follower further ahead, and transfers leadership to it. Log time must not jump.
fn check_fast_winner(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let before_ms = write(plan, planner, world);
    let Some(leader) = world.leader() else { return };
    let voters = world.nodes[&leader].engine().membership().voters();
    let Some(node) = voters.iter().copied().find(|id| *id != leader) else { return };
    planner.run_now(world, EventKind::SetWallClock { node, offset_ms: YEAR_MS + HOUR_MS });
    planner.run_now(world, EventKind::Transfer { node: leader, target: Some(node) });
    advance(planner, world, world.now_us + plan.election_us);
    let cut_ms = write(plan, planner, world) - before_ms;
    assert!(cut_ms <= CUT_MAX_MS, "the clock of node {node} alone cuts leases by {cut_ms} ms");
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
