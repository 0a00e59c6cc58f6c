//! Schedules message deliveries, disk completions and faults from a seed.

use std::collections::VecDeque;

use fastrand::Rng;
use openconsensus::Term;

use super::agenda::{Agenda, Due};
use super::coverage::Count;
use super::event::{Event, EventKind};
use super::features::Feature;
use super::hidden_election::SlowLinks;
use super::lasting::Faults;
use super::messages::{MessageKind, Sent};
use super::plan::{Bootstrap, Plan};
use super::world::World;

/// Which work of a node is already on the agenda, so that it is scheduled only once. A crash resets it.
#[derive(Clone, Copy, Debug, Default)]
struct Scheduled {
    timer_at: Option<u64>,
    disk: bool,
    machine: bool,
    building: bool,
    installing: bool,
    reading: bool,
    sending: bool,
    effects: bool,
}

/// The current client load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Quiet,
    Normal,
    Burst,
}

/// Generates the events of one phase of a run.
pub(super) struct Planner {
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    agenda: Agenda,
    scheduled: Vec<Scheduled>,
    /// The time until which each node is paused.
    pub(super) paused_until: Vec<u64>,
    /// The time until which each node's disk is stalled.
    pub(super) stalled_until: Vec<u64>,
    /// The node whose state machine is stalled for good.
    pub(super) stalled_machine: Option<u64>,
    pub(super) slow_links: Option<SlowLinks>,
    /// The faults that never heal.
    pub(super) faults: Faults,
    pub(super) load: Load,
    /// Events that happen now, in order, before anything on the agenda.
    pub(super) immediate: VecDeque<EventKind>,
    /// Set in the calm phase, which has no random faults.
    pub(super) is_calm: bool,
    pub(super) now_us: u64,
    /// The latest leader that the planner has reacted to, with its term.
    seen_leader: Option<(Term, u64)>,
}

impl Planner {
    /// The planner for the fault phase.
    pub(super) fn fault_phase(plan: &Plan, world: &mut World) -> Self {
        let mut planner = Self::new(plan, false);
        planner.schedule_effects(world);
        if plan.bootstrap == Bootstrap::Initialized {
            planner.push(0, Due::Bootstrap);
        }
        for due in [Due::Client, Due::Admin, Due::Fault, Due::Load] {
            planner.push(1, due);
        }
        if plan.has(Feature::Leases) {
            planner.push(2 * plan.election_us, Due::HiddenElection);
        }
        if plan.has(Feature::WallClocks) {
            planner.push(2 * plan.election_us, Due::WallClocks);
        }
        if plan.has(Feature::LostStores) {
            planner.push(2 * plan.election_us, Due::StoreLoss);
            planner.push(3 * plan.election_us, Due::Replacement);
        }
        planner
    }

    /// The planner for the calm phase. It heals every fault, delivers every message, and generates no client
    /// load.
    pub(super) fn calm_phase(plan: &Plan, world: &mut World) -> Self {
        let mut planner = Self::new(plan, true);
        // Wait until all machines have resumed, because a suspended one would miss the events below.
        let resumed_us = plan.ids().map(|id| world.suspended_until(id));
        planner.now_us = resumed_us.fold(world.now_us, u64::max);
        world.touched = u32::MAX;
        world.messages.resend();
        planner.schedule_effects(world);
        planner.immediate.push_back(EventKind::HealAll);
        planner.push(1, Due::Bootstrap);
        planner.push(plan.election_us, Due::Replacement);
        for id in plan.ids() {
            planner.immediate.push_back(EventKind::SetClock {
                node: id,
                rate_ppm: super::clock::EXACT_PPM,
                jump_us: 0,
            });
            if plan.has(Feature::WallClocks) {
                planner.immediate.push_back(EventKind::SetWallClock { node: id, offset_ms: 0 });
            }
            planner.immediate.push_back(EventKind::CorruptSnapshot { node: id, is_corrupt: false });
            planner.immediate.push_back(EventKind::FillDisk { node: id, is_full: false });
            planner.immediate.push_back(EventKind::Restart { node: id });
            // After repeated failures, the backoff of automatic snapshots could outlast the calm phase.
            planner.immediate.push_back(EventKind::BuildSnapshot { node: id });
            planner.immediate.push_back(EventKind::PauseElections { node: id, paused: false });
            planner.immediate.push_back(EventKind::PauseHeartbeats { node: id, paused: false });
        }
        planner
    }

    fn new(plan: &Plan, is_calm: bool) -> Self {
        let ids = plan.layout.nodes as usize + 1;
        Self {
            rng: Rng::with_seed(plan.seed ^ if is_calm { 0x5EED_0002 } else { 0x5EED_0001 }),
            plan: plan.clone(),
            agenda: Agenda::new(ids),
            scheduled: vec![Scheduled::default(); ids],
            paused_until: vec![0; ids],
            stalled_until: vec![0; ids],
            stalled_machine: None,
            slow_links: None,
            faults: Faults::default(),
            load: Load::Normal,
            immediate: VecDeque::new(),
            is_calm,
            now_us: 0,
            seen_leader: None,
        }
    }

    /// The next event. There always is one, because timers never stop.
    pub(super) fn next(&mut self, world: &mut World) -> Event {
        loop {
            if let Some(kind) = self.immediate.pop_front() {
                return Event { at_us: world.now_us.max(self.now_us), kind, defers_effects: false };
            }
            let (at_us, due) = self.agenda.pop();
            let at_us = at_us.max(world.now_us);
            if let Some(node) = due.acts_on().filter(|node| at_us < self.paused_until[*node as usize]) {
                self.agenda.push(self.paused_until[node as usize], due);
                continue;
            }
            world.now_us = at_us;
            self.now_us = at_us;
            if let Some(kind) = self.resolve(due, world) {
                return self.event(at_us, kind);
            }
        }
    }

    /// Applies an event at the current time, after any other immediate ones.
    pub(super) fn run_now(&mut self, world: &mut World, kind: EventKind) {
        self.immediate.push_back(kind);
        while !self.immediate.is_empty() {
            let event = self.next(world);
            world.apply(&event);
            self.schedule_effects(world);
        }
    }

    fn event(&mut self, at_us: u64, kind: EventKind) -> Event {
        let may_defer = match kind {
            EventKind::Timeout { .. }
            | EventKind::Deliver { .. }
            | EventKind::FinishWrites { .. }
            | EventKind::Work { .. }
            | EventKind::FinishBuilding { .. }
            | EventKind::FinishInstalling { .. }
            | EventKind::FinishReading { .. }
            | EventKind::Write { .. }
            | EventKind::Read { .. }
            | EventKind::Change { .. }
            | EventKind::Transfer { .. }
            | EventKind::BuildSnapshot { .. }
            | EventKind::PurgeLog { .. }
            | EventKind::Campaign { .. }
            | EventKind::PauseElections { .. }
            | EventKind::PauseHeartbeats { .. }
            | EventKind::ForgetLeader { .. }
            | EventKind::Unreachable { .. } => !self.is_calm,
            EventKind::Lose { .. }
            | EventKind::FailDisk { .. }
            | EventKind::SendSnapshot { .. }
            | EventKind::CorruptSnapshot { .. }
            | EventKind::TakeEffects { .. }
            | EventKind::Crash { .. }
            | EventKind::Restart { .. }
            | EventKind::Wipe { .. }
            | EventKind::CopyStore { .. }
            | EventKind::Cut { .. }
            | EventKind::CutAppends { .. }
            | EventKind::Heal { .. }
            | EventKind::HealAll
            | EventKind::SetClock { .. }
            | EventKind::SetWallClock { .. }
            | EventKind::Suspend { .. }
            | EventKind::FillDisk { .. }
            | EventKind::Initialize { .. } => false,
        };
        let defers_effects = may_defer && self.percent(self.plan.batch_percent);
        Event { at_us, kind, defers_effects }
    }

    /// Turns a due item into an event, or into `None` if it has become obsolete.
    fn resolve(&mut self, due: Due, world: &mut World) -> Option<EventKind> {
        match due {
            Due::Deliver(sent) => {
                world.messages.locate(sent).map(|message| EventKind::Deliver { message, keep: false })
            }
            Due::FirstCopy(sent) => {
                world.messages.locate(sent).map(|message| EventKind::Deliver { message, keep: true })
            }
            Due::Loss(sent) => world.messages.locate(sent).map(|message| EventKind::Lose { message }),
            Due::Timer(node) => self.timer(node, world),
            Due::Disk(node) => self.disk(node, world),
            Due::Machine(node) if self.stalled_machine == Some(node) => None,
            Due::Machine(node) => {
                self.scheduled[node as usize].machine = false;
                let entries = if self.percent(70) { u64::MAX } else { self.rng.u64(1..5) };
                Some(EventKind::Work { node, entries: entries.min(1 << 20) })
            }
            Due::Building(node) => {
                self.scheduled[node as usize].building = false;
                let succeeds = self.is_calm || !self.percent(self.plan.snapshot_failure_percent);
                Some(EventKind::FinishBuilding { node, succeeds })
            }
            Due::Installing(node) => {
                self.scheduled[node as usize].installing = false;
                let succeeds = self.is_calm || !self.percent(self.plan.snapshot_failure_percent);
                Some(EventKind::FinishInstalling { node, succeeds })
            }
            Due::Reading(node) => {
                self.scheduled[node as usize].reading = false;
                Some(EventKind::FinishReading { node })
            }
            Due::Sending(node) => {
                self.scheduled[node as usize].sending = false;
                Some(EventKind::SendSnapshot { node })
            }
            Due::Effects(node) => {
                self.scheduled[node as usize].effects = false;
                world.envs[node as usize].has_effects.then_some(EventKind::TakeEffects { node })
            }
            Due::Restart(node) => (!world.is_alive(node)).then_some(EventKind::Restart { node }),
            Due::FailLeader(node) => self.fail_leader(node, world),
            Due::Heal(from, to) => {
                world.links.loses(from, to, MessageKind::Append).then_some(EventKind::Heal { from, to })
            }
            Due::Planned(kind) => Some(self.planned(kind, world)),
            Due::HiddenElection => self.hidden_election(world),
            Due::StoreLoss => self.lose_store(world),
            Due::Replacement => self.replace_members(world),
            Due::Bootstrap if self.is_calm && !world.seen_membership.is_empty() => None,
            // Retry later, because the nodes may be down or unreachable.
            Due::Bootstrap => (!world.is_bootstrapped()).then(|| {
                self.push(2 * self.plan.election_us, Due::Bootstrap);
                EventKind::Initialize { node: 1, voters: (1..=self.plan.layout.voters).collect() }
            }),
            Due::WallClocks => self.set_wall_clocks(world),
            Due::Client => self.client(world),
            Due::Admin => self.admin(world),
            Due::Fault => self.fault(world),
            Due::Load => {
                self.change_load(world);
                None
            }
        }
    }

    fn disk(&mut self, node: u64, world: &mut World) -> Option<EventKind> {
        if let Some(tear) = self.tear(node, world) {
            return Some(tear);
        }
        let stalled_until = self.stalled_until[node as usize];
        if world.now_us < stalled_until {
            self.push(stalled_until - world.now_us, Due::Disk(node));
            return None;
        }
        self.scheduled[node as usize].disk = false;
        if let Some(count) = self.faults.finish_fsync(node) {
            return Some(EventKind::FinishWrites { node, count });
        }
        let waiting = world.nodes[&node].writes.len().max(1);
        let several = self.percent(self.plan.coalesce_percent);
        Some(EventKind::FinishWrites { node, count: if several { self.rng.usize(1..=waiting) } else { 1 } })
    }

    fn planned(&mut self, kind: EventKind, world: &World) -> EventKind {
        if let EventKind::Suspend { node, for_us } = kind {
            let until_us = &mut self.paused_until[node as usize];
            *until_us = (*until_us).max(world.now_us + for_us);
        }
        kind
    }

    fn timer(&mut self, node: u64, world: &mut World) -> Option<EventKind> {
        let scheduled = &mut self.scheduled[node as usize];
        let is_latest = scheduled.timer_at.is_some_and(|at| at <= world.now_us);
        if !is_latest {
            return None;
        }
        scheduled.timer_at = None;
        let is_due = world.deadline_of(node).is_some_and(|at| at <= world.now_us);
        // The deadline may have moved, in which case the timer is scheduled again.
        self.schedule_timer(node, world);
        is_due.then_some(EventKind::Timeout { node })
    }

    fn change_load(&mut self, world: &mut World) {
        self.load = match self.rng.u64(0..4) {
            0 => {
                world.coverage.add(Count::QuietSpells);
                Load::Quiet
            }
            1 => {
                world.coverage.add(Count::Bursts);
                Load::Burst
            }
            _ => Load::Normal,
        };
        let duration_us = self.rng.u64(1..4 * self.plan.election_us);
        self.push(duration_us, Due::Load);
    }

    // ---- reacting to events

    /// Schedules the messages and the work that the latest event has started.
    pub(super) fn schedule_effects(&mut self, world: &mut World) {
        let mut sent = std::mem::take(&mut world.messages.sent);
        for message in sent.drain(..) {
            self.schedule_message(message);
            if message.kind == MessageKind::TransferRequest
                && !self.is_calm
                && !self.plan.priorities.is_empty()
            {
                self.disrupt_transfer(message, world);
            }
        }
        world.messages.sent = sent;
        if self.seen_leader != world.seen_leader {
            self.seen_leader = world.seen_leader;
            self.on_new_leader(world);
        }
        let touched = std::mem::take(&mut world.touched);
        for node in self.plan.ids().filter(|node| touched >> node & 1 == 1) {
            self.schedule_node_work(node, world);
        }
    }

    /// Reacts to a new leader. It is most vulnerable until its first entry commits, so faults aim at that
    /// window.
    fn on_new_leader(&mut self, world: &World) {
        let fails = !self.is_calm && self.percent(self.plan.leader_fault_percent);
        if let Some((_, leader)) = self.seen_leader.filter(|_| fails) {
            let delay = 1 + self.rng.u64(0..4 * self.plan.net.delay_us + 1_000);
            self.push(delay, Due::FailLeader(leader));
            // Sometimes request a membership change, which the leader must not start this early.
            let change = if self.percent(40) { self.change(leader, world) } else { None };
            self.immediate.extend(change);
        }
    }

    fn schedule_message(&mut self, sent: Sent) {
        if self.is_calm {
            let delay = self.rng.u64(20..300);
            return match self.faults.transmit(sent, self.now_us, self.plan.election_us) {
                Some(queued_us) => self.push(queued_us + delay, Due::Deliver(sent)),
                None => self.push(delay, Due::Loss(sent)),
            };
        }
        let net = self.plan.net.clone();
        let is_late = self.slow_links.as_ref().is_some_and(|links| links.applies_to(sent, self.now_us));
        let delay = if is_late { self.late() } else { self.delay() };
        if !sent.is_reliable && self.percent(net.loss_percent) {
            return self.push(delay, Due::Loss(sent));
        }
        let is_message = !matches!(sent.kind, MessageKind::Snapshot | MessageKind::SnapshotResponse);
        if is_message && self.percent(net.duplicate_percent) {
            self.push(delay, Due::FirstCopy(sent));
            let delay = delay + self.delay();
            return self.push(delay, Due::Deliver(sent));
        }
        self.push(delay, Due::Deliver(sent));
    }

    fn delay(&mut self) -> u64 {
        let Plan { net, .. } = &self.plan;
        let max_us = if self.rng.u64(0..100) < net.slow_percent { net.slow_us } else { net.delay_us };
        1 + self.rng.u64(0..max_us)
    }

    fn schedule_node_work(&mut self, id: u64, world: &World) {
        let slot = id as usize;
        let node = &world.nodes[&id];
        if !node.is_alive() {
            self.agenda.cancel(id);
            self.scheduled[slot] = Scheduled::default();
            self.stalled_until[slot] = 0;
            return;
        }
        self.schedule_timer(id, world);
        let env = &world.envs[slot];
        let busy = [
            (!node.writes.is_empty(), Due::Disk(id)),
            (!node.to_do.is_empty() && node.installing.is_none(), Due::Machine(id)),
            (!node.to_build.is_empty(), Due::Building(id)),
            (node.installing.is_some(), Due::Installing(id)),
            (!env.to_read.is_empty(), Due::Reading(id)),
            (!env.to_send.is_empty(), Due::Sending(id)),
            (env.has_effects, Due::Effects(id)),
        ];
        for (_, due) in busy.into_iter().filter(|(is_busy, _)| *is_busy) {
            let scheduled = self.scheduled_mut(due);
            if !std::mem::replace(scheduled, true) {
                let delay = self.faults.start_work(due, world).unwrap_or_else(|| self.latency(due));
                self.push(delay, due);
            }
        }
    }

    fn scheduled_mut(&mut self, due: Due) -> &mut bool {
        let node = due.node().expect("only a node's own work is tracked");
        let scheduled = &mut self.scheduled[node as usize];
        match due {
            Due::Disk(_) => &mut scheduled.disk,
            Due::Machine(_) => &mut scheduled.machine,
            Due::Building(_) => &mut scheduled.building,
            Due::Installing(_) => &mut scheduled.installing,
            Due::Reading(_) => &mut scheduled.reading,
            Due::Sending(_) => &mut scheduled.sending,
            Due::Effects(_) => &mut scheduled.effects,
            due => panic!("{due:?} is not tracked"),
        }
    }

    fn latency(&mut self, due: Due) -> u64 {
        if self.is_calm {
            return self.rng.u64(10..200);
        }
        match due {
            Due::Disk(_) => self.plan.disk.draw(&mut self.rng),
            Due::Effects(_) => self.rng.u64(1..500),
            _ => self.plan.machine.draw(&mut self.rng),
        }
    }

    fn schedule_timer(&mut self, node: u64, world: &World) {
        let Some(deadline) = world.deadline_of(node) else { return };
        let scheduled = &mut self.scheduled[node as usize];
        if scheduled.timer_at.is_none_or(|at| deadline < at) {
            // A driver's timer never fires early, but it may be slightly late.
            let late = if self.is_calm { 0 } else { self.rng.u64(0..200) };
            let at = deadline + late;
            self.scheduled[node as usize].timer_at = Some(at);
            self.push(at.saturating_sub(world.now_us), Due::Timer(node));
        }
    }

    // ---- helpers

    /// Schedules `due` to happen after `delay_us`.
    pub(super) fn push(&mut self, delay_us: u64, due: Due) {
        self.agenda.push(self.now_us + delay_us, due);
    }

    pub(super) fn percent(&mut self, percent: u64) -> bool {
        0 < percent && self.rng.u64(0..100) < percent
    }
}
