//! Suspended machines: process and clock both pause, so a lease holder must be notified.

use openconsensus::engine::Input;

use super::agenda::Due;
use super::coverage::Count;
use super::event::{Event, EventKind};
use super::planner::Planner;
use super::sabotage::Sabotage;
use super::world::World;

/// The suspension state of one machine.
#[derive(Debug, Default)]
pub(super) struct Suspended {
    /// The machine is suspended until this time.
    pub(super) until_us: u64,
    /// Whether the driver will detect a suspension before its next step.
    is_detected: bool,
    /// Recent suspensions that were too short to detect: when each began, and the local time it lost.
    undetected: Vec<(u64, u64)>,
}

impl World {
    /// Whether the event is skipped because its node's machine is suspended.
    pub(super) fn is_suspended(&self, event: &Event) -> bool {
        let is_of_machine = matches!(
            event.kind,
            EventKind::Crash { .. }
                | EventKind::Restart { .. }
                | EventKind::SetClock { .. }
                | EventKind::SetWallClock { .. }
                | EventKind::FillDisk { .. }
                | EventKind::Suspend { .. }
        );
        !is_of_machine && event.kind.node().is_some_and(|node| self.now_us < self.suspended_until(node))
    }

    pub(super) fn suspended_until(&self, id: u64) -> u64 {
        self.envs[id as usize].suspended.until_us
    }

    /// Suspends a machine. A driver compares its monotonic clock with the wall clock, and detects a loss of
    /// more than a sixteenth of the minimum election timeout within twice that timeout.
    pub(super) fn suspend(&mut self, id: u64, for_us: u64) {
        if !self.is_alive(id) {
            return;
        }
        self.coverage.add(Count::Suspensions);
        let timeout_us = 1000 * self.config.election_timeout_ms;
        let now_us = self.now_us;
        let env = &mut self.envs[id as usize];
        let lost_us = env.clock.stop(now_us, for_us);
        let suspended = &mut env.suspended;
        suspended.until_us = suspended.until_us.max(now_us + for_us);
        // The window is doubled, because the clock may run at half speed.
        suspended.undetected.retain(|(at, _)| now_us < at + 4 * timeout_us);
        let undetected: u64 = suspended.undetected.iter().map(|(_, lost)| lost).sum();
        if timeout_us / 16 < undetected + lost_us {
            suspended.is_detected = true;
            suspended.undetected.clear();
        } else {
            suspended.undetected.push((now_us, lost_us));
            self.coverage.add(Count::SuspensionsUnnoticed);
        }
        self.touched |= 1 << id;
    }

    /// A crash ends the suspension and resets the driver's detection.
    pub(super) fn end_suspension(&mut self, id: u64) {
        let now_us = self.now_us;
        let env = &mut self.envs[id as usize];
        env.clock.resume(now_us);
        env.suspended = Suspended::default();
    }

    /// Reports a detected suspension to the engine, as the driver does before any other input.
    pub(super) fn check_clock(&mut self, id: u64) {
        let now = self.clock_of(id);
        if !std::mem::take(&mut self.envs[id as usize].suspended.is_detected)
            || self.sabotage == Some(Sabotage::MissSuspensions)
        {
            return;
        }
        if let Some(engine) = self.nodes.get_mut(&id).and_then(|node| node.engine.as_mut()) {
            engine.step(now, Input::ClockJumped);
        }
    }
}

impl Planner {
    /// Plans a suspension: usually long enough for an election, sometimes too short to detect.
    pub(super) fn suspend(&mut self, node: u64, world: &World) -> Option<EventKind> {
        if !world.is_alive(node) {
            return None;
        }
        let max_us = if self.percent(30) { self.plan.election_us / 32 } else { 3 * self.plan.election_us };
        let for_us = self.rng.u64(1..max_us.max(2));
        self.push(0, Due::Planned(EventKind::Suspend { node, for_us }));
        None
    }
}
