//! Plans random faults: partitions, crashes, disk failures and stalls, clock drift and pauses.

use super::agenda::Due;
use super::coverage::Count;
use super::event::EventKind;
use super::features::Feature;
use super::planner::Planner;
use super::world::World;
use crate::engines::Disk;

impl Planner {
    /// Injects one random, temporary fault and schedules the next.
    pub(super) fn fault(&mut self, world: &mut World) -> Option<EventKind> {
        let delay = 1 + self.rng.u64(0..2 * self.plan.fault_us);
        self.push(delay, Due::Fault);
        let node = self.leader_or_any(world, 40);
        if self.plan.has(Feature::FullDisk) && self.percent(15) {
            let duration_us = self.rng.u64(1..10 * self.plan.election_us);
            self.push(duration_us, Due::Planned(EventKind::FillDisk { node, is_full: false }));
            return Some(EventKind::FillDisk { node, is_full: true });
        }
        match self.rng.u64(0..100) {
            0..4 => self.cut_appends(node, world),
            4..10 => self.cut_some_links(world),
            10..18 => self.isolate(node, world),
            18..26 => self.partition_randomly(world),
            26..36 => return Some(EventKind::HealAll),
            36..56 => return self.crash(node, world),
            56..60 => self.crash_all(world),
            60..66 => return self.fail_disk(node, world),
            66..78 => self.stall_disk(node, world),
            78..84 => self.pause(node, world),
            84..88 => return self.suspend(node, world),
            _ => return self.set_clock(node),
        }
        self.immediate.pop_front()
    }

    /// Cuts a link in one direction, for a random time.
    fn cut(&mut self, from: u64, to: u64) {
        if from == to {
            return;
        }
        self.immediate.push_back(EventKind::Cut { from, to });
        let duration_us = self.rng.u64(1..4 * self.plan.election_us);
        self.push(duration_us, Due::Heal(from, to));
    }

    /// Drops a node's appends but not its heartbeats, sometimes only to some of its peers.
    fn cut_appends(&mut self, node: u64, world: &mut World) {
        world.coverage.add(Count::BulkCuts);
        let share = if self.percent(70) { 100 } else { 50 };
        let duration_us = self.rng.u64(1..20 * self.plan.election_us);
        for to in self.plan.ids().filter(|to| *to != node) {
            if self.percent(share) {
                self.immediate.push_back(EventKind::CutAppends { from: node, to });
                self.push(duration_us, Due::Heal(node, to));
            }
        }
    }

    fn cut_some_links(&mut self, world: &mut World) {
        for _ in 0..self.rng.u64(1..4) {
            let (from, to) = (self.any(), self.any());
            self.cut(from, to);
            if self.percent(30) {
                self.cut(to, from);
                world.coverage.add(Count::TwoWayCuts);
            } else {
                world.coverage.add(Count::OneWayCuts);
            }
        }
    }

    /// Cuts a node's outgoing links, its incoming links, or both.
    fn isolate(&mut self, node: u64, world: &mut World) {
        let direction = self.rng.u64(0..3);
        world.coverage.add(if direction == 2 { Count::TwoWayCuts } else { Count::OneWayCuts });
        for other in self.plan.ids() {
            if direction != 0 {
                self.cut(node, other);
            }
            if direction != 1 {
                self.cut(other, node);
            }
        }
    }

    /// Partitions the nodes into two sides. Sometimes one node still reaches both.
    fn partition_randomly(&mut self, world: &mut World) {
        world.coverage.add(Count::Partitions);
        let groups: Vec<u64> = (0..=self.plan.layout.nodes).map(|_| self.rng.u64(0..2)).collect();
        let bridge = if self.percent(40) { self.any() } else { 0 };
        for from in self.plan.ids() {
            for to in self.plan.ids() {
                let is_apart = groups[from as usize] != groups[to as usize];
                if is_apart && from != bridge && to != bridge {
                    self.cut(from, to);
                }
            }
        }
    }

    /// Chooses how many pending writes survive a crash, and how many parts of the next one.
    fn surviving_writes(&mut self, node: u64, world: &World) -> (usize, usize) {
        let waiting = world.nodes[&node].writes.len();
        (self.rng.usize(0..=waiting), self.rng.usize(0..5))
    }

    fn crash(&mut self, node: u64, world: &World) -> Option<EventKind> {
        if !world.is_alive(node) {
            return None;
        }
        let (writes, parts) = self.surviving_writes(node, world);
        let loses_state = self.plan.is_volatile && self.percent(60);
        let down = self.rng.u64(1..3 * self.plan.election_us);
        self.push(down, Due::Restart(node));
        Some(EventKind::Crash { node, writes, parts, loses_state })
    }

    /// Crashes or isolates `node` if it is still the leader.
    pub(super) fn fail_leader(&mut self, node: u64, world: &mut World) -> Option<EventKind> {
        if world.leader() != Some(node) {
            return None;
        }
        world.coverage.add(Count::Strikes);
        if self.percent(60) {
            return self.crash(node, world);
        }
        self.isolate(node, world);
        self.immediate.pop_front()
    }

    /// Sometimes crashes the node in the middle of its oldest multi-part write.
    pub(super) fn tear(&mut self, node: u64, world: &World) -> Option<EventKind> {
        if self.is_calm || !self.percent(self.plan.tear_percent) {
            return None;
        }
        let waiting = &world.nodes[&node].writes;
        let writes = waiting.iter().position(|write| 1 < Disk::parts_of(write))?;
        let parts = self.rng.usize(1..Disk::parts_of(&waiting[writes]));
        let down = self.rng.u64(1..self.plan.election_us);
        self.push(down, Due::Restart(node));
        let loses_state = self.plan.is_volatile && self.percent(60);
        Some(EventKind::Crash { node, writes, parts, loses_state })
    }

    /// A power failure: crashes most nodes at once.
    fn crash_all(&mut self, world: &World) {
        for node in self.plan.ids() {
            let crash = if self.percent(80) { self.crash(node, world) } else { None };
            self.immediate.extend(crash);
        }
    }

    fn fail_disk(&mut self, node: u64, world: &World) -> Option<EventKind> {
        if !world.is_alive(node) {
            return None;
        }
        let (writes, parts) = self.surviving_writes(node, world);
        let down = self.rng.u64(1..3 * self.plan.election_us);
        self.push(down, Due::Restart(node));
        Some(EventKind::FailDisk { node, writes, parts })
    }

    fn stall_disk(&mut self, node: u64, world: &mut World) {
        world.coverage.add(Count::DiskStalls);
        self.stalled_until[node as usize] = world.now_us + self.rng.u64(1..4 * self.plan.election_us);
    }

    /// Pauses the process while its clock keeps running.
    fn pause(&mut self, node: u64, world: &mut World) {
        world.coverage.add(Count::Pauses);
        self.paused_until[node as usize] = world.now_us + self.rng.u64(1..2 * self.plan.election_us);
    }

    fn set_clock(&mut self, node: u64) -> Option<EventKind> {
        let skew = self.plan.skew_ppm;
        if skew == 0 {
            return None;
        }
        let (slowest, fastest) = (super::clock::EXACT_PPM - skew, super::clock::EXACT_PPM + skew);
        let rate_ppm = match self.rng.u64(0..4) {
            0 => slowest,
            1 => fastest,
            _ => self.rng.u64(slowest..=fastest),
        };
        // Leases assume that clocks do not jump.
        let jumps = !self.plan.has(Feature::Leases) && self.percent(20);
        let jump_us = if jumps { self.rng.u64(0..self.plan.election_us) } else { 0 };
        Some(EventKind::SetClock { node, rate_ppm, jump_us })
    }
}
