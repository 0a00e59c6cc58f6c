//! The oracle for [lasting faults](super::lasting). While a quorum of voters is healthy and connected:
//!
//! - Writes through it resume. Of the writes that its clients submit from any time on, one is applied and responded to within
//!   the *bound*: the stall timeout plus ten maximum election timeouts.
//! - Leadership settles within the bound, and not on a node that is stalled.
//! - A leader in such a quorum is not deposed, and yields to a higher priority only if that voter is fit to lead.
//! - Logs and memory stay within their [limits](super::limits).
//!
//! A node of release 0.1.2 neither reports its health nor acts on reports. If it is sick, leads when the faults begin, chooses a
//! successor, or follows a sick leader, the run continues with the safety oracles alone.

use std::collections::BTreeMap;

use openconsensus::Term;

use super::event::{Change, EventKind, Ids};
use super::lasting::{Fault, Faults};
use super::limits;
use super::plan::{Plan, one_of};
use super::planner::Planner;
use super::priority::PriorityTransfer;
use super::run::advance;
use super::trace::Sight;
use super::world::World;

// All of these are in maximum election timeouts.
/// What the bound adds to the stall timeout.
const RESUME: u64 = 10;
/// How long a run continues after the bound. The longest probation of a preferred voter fits into it.
const OBSERVATION: u64 = 20;
/// How long a transfer between two healthy nodes may take.
const TRANSFER: u64 = 2;
/// A request for leadership may rest on a probation that ended before its sender could notice a new fault.
const NOTICE: u64 = 4;
/// How long the cluster may take to work off the fault phase.
const CONVERGENCE: u64 = 500;

/// Lets the cluster converge, starts the lasting faults, and checks the promise twice per maximum election timeout.
pub(super) fn check_promise(plan: &Plan, planner: &mut Planner, world: &mut World) {
    prepare(plan, planner, world);
    let leader = converge(plan, planner, world);
    let membership = world.nodes[&leader].engine().membership().clone();
    let faults = planner.draw_faults(&membership, leader);
    let quorums = faults.healthy_quorums(&membership);
    let leader = start_faults(plan, planner, world, faults);
    // A stall shows only once there is something to write, but a broken link also disturbs an idle group.
    let idle_us = one_of(&mut planner.rng, &[0, 0, 8, 25]) * plan.election_us;
    let period = one_of(&mut planner.rng, &[1, 1, 4]);
    let step_us = plan.election_us / 2;
    let mut promise = Promise::new(plan, world, planner.faults.clone(), quorums, leader);
    promise.expect_writes(promise.onset_us + idle_us, period * step_us);
    let steps = (idle_us + promise.bound_us + OBSERVATION * plan.election_us) / step_us;
    for step in 0..steps {
        if idle_us <= step * step_us && (step - idle_us / step_us).is_multiple_of(period) {
            promise.write(planner, world);
        }
        advance(planner, world, promise.onset_us + (step + 1) * step_us);
        promise.check(world);
    }
    if promise.is_owed {
        world.coverage.promises_checked += 1;
        let is_replaced = !promise.is_in_quorum(leader) && world.leader() != Some(leader);
        world.coverage.sick_leaders_replaced += u64::from(is_replaced);
    }
}

/// Adds the spare nodes as learners, and idles. The group may quiesce meanwhile, and a preferred voter may take over.
fn prepare(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let node = converge(plan, planner, world);
    let membership = world.nodes[&node].engine().membership();
    let ids: Ids = (1..=plan.nodes).filter(|id| !membership.is_member(*id)).collect();
    if !ids.is_empty() {
        planner.run_now(world, EventKind::Change { node, change: Change::Add, ids });
    }
    planner.run_now(world, EventKind::Write { node, count: 3 });
    let timeouts = if plan.priorities.is_empty() { 4 } else { one_of(&mut planner.rng, &[4, 10, 20]) };
    let idle_us = planner.rng.u64(plan.election_us..timeouts * plan.election_us);
    advance(planner, world, world.now_us + idle_us);
}

/// Runs until all members follow one leader and have applied its whole log. Returns that leader.
fn converge(plan: &Plan, planner: &mut Planner, world: &mut World) -> u64 {
    for _ in 0..4 * CONVERGENCE {
        advance(planner, world, world.now_us.max(planner.now_us) + plan.election_us / 4);
        let Some(leader) = world.leader() else { continue };
        let engine = world.nodes[&leader].engine();
        let follows = |id: &u64| {
            let member = world.nodes[id].engine();
            (member.leader(), member.applied()) == (Some(leader), engine.last())
        };
        let membership = engine.membership();
        let is_stable = membership.is_voter(leader) && !membership.is_joint() && !engine.holds_writes();
        if is_stable && membership.nodes().keys().all(follows) && world.clients.waiting().is_empty() {
            return leader;
        }
    }
    panic!("no convergence without faults:\n{}", world.describe());
}

/// Starts the faults with one write, which makes a slow node notice. Returns the leader at that time.
fn start_faults(plan: &Plan, planner: &mut Planner, world: &mut World, faults: Faults) -> u64 {
    let leader = converge(plan, planner, world);
    world.record(Sight::All { text: format!("lasting faults begin: {faults}") });
    let needs_snapshot = |fault: &Fault| fault.node().filter(|_| matches!(fault, Fault::LongInstall { .. }));
    let lagging: Vec<u64> = faults.all.iter().filter_map(needs_snapshot).collect();
    if !lagging.is_empty() {
        for to in lagging {
            planner.run_now(world, EventKind::CutAppends { from: leader, to });
        }
        let upto = world.nodes[&leader].engine().last().index + 2;
        for kind in [
            EventKind::Write { node: leader, count: 2 },
            EventKind::BuildSnapshot { node: leader },
            EventKind::PurgeLog { node: leader, upto },
        ] {
            planner.run_now(world, kind);
            advance(planner, world, world.now_us + 3_000);
        }
        planner.run_now(world, EventKind::HealAll);
    }
    for fault in &faults.all {
        match *fault {
            Fault::Cut { from, to } => planner.run_now(world, EventKind::Cut { from, to }),
            Fault::CutAppends { from, to } => planner.run_now(world, EventKind::CutAppends { from, to }),
            Fault::SlowApply { .. }
            | Fault::SlowFsync { .. }
            | Fault::LongInstall { .. }
            | Fault::Thin { .. } => {}
        }
    }
    if faults.all.iter().any(|fault| fault.node().is_some()) {
        planner.immediate.push_back(EventKind::Write { node: leader, count: 1 });
    }
    planner.faults = faults;
    leader
}

/// A write that awaits its outcome.
struct Write {
    command: u64,
    /// The healthy voters whose clients it stands for.
    clients: Ids,
    /// When these clients submit their next write.
    next_us: u64,
}

/// The state of the oracle.
struct Promise<'a> {
    plan: &'a Plan,
    faults: Faults,
    quorums: Vec<Ids>,
    is_owed: bool,
    onset_us: u64,
    bound_us: u64,
    period_us: u64,
    writes: Vec<Write>,
    /// For each voter in a healthy quorum, when its client submitted the first write after its latest successful one.
    waiting_since_us: BTreeMap<u64, u64>,
    /// From this time on there must be a leader, and it must stay.
    settles_us: u64,
    /// That leader and its term.
    settled: Option<(u64, Term)>,
    /// A leader outside the healthy quorums may serve until its backlog has grown, and then hand over. That may happen once.
    has_late_handover: bool,
    first_term: Term,
    /// The number of transfers that each old node had begun at the onset.
    old_transfers: BTreeMap<u64, u64>,
}

impl<'a> Promise<'a> {
    fn new(plan: &'a Plan, world: &mut World, faults: Faults, quorums: Vec<Ids>, leader: u64) -> Self {
        let (onset_us, first_term) = (world.now_us, world.nodes[&leader].engine().term());
        world.priority_transfers.retain(|transfer| onset_us < transfer.at_us + plan.election_us / 4);
        let transfers = |id: u64| (id, world.nodes[&id].engine().counters().transfers_begun);
        Self {
            is_owed: !plan.old_nodes.iter().any(|id| id == leader || faults.is_sick(id)),
            old_transfers: plan.old_nodes.iter().map(transfers).collect(),
            plan,
            faults,
            quorums,
            onset_us,
            bound_us: plan.stall_us() + RESUME * plan.election_us,
            period_us: 0,
            writes: Vec::new(),
            waiting_since_us: BTreeMap::new(),
            settles_us: onset_us,
            settled: Some((leader, first_term)),
            has_late_handover: false,
            first_term,
        }
    }

    /// Clients will write once per `period_us`, from `start_us` on.
    fn expect_writes(&mut self, start_us: u64, period_us: u64) {
        self.period_us = period_us;
        self.waiting_since_us =
            self.quorums.iter().flat_map(|ids| ids.iter()).map(|id| (id, start_us)).collect();
        if self.settled.is_some_and(|(leader, _)| !self.is_in_quorum(leader)) {
            self.unsettle_until(start_us + self.bound_us);
        }
    }

    fn is_in_quorum(&self, id: u64) -> bool {
        self.quorums.iter().any(|ids| ids.contains(id))
    }

    /// Each client writes to its node or, if nodes do not forward writes, to the leader that its node names.
    fn write(&mut self, planner: &mut Planner, world: &mut World) {
        let mut targets: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for id in self.waiting_since_us.keys().copied() {
            let target =
                if self.plan.config.forward_writes { Some(id) } else { world.nodes[&id].engine().leader() };
            target.into_iter().for_each(|target| targets.entry(target).or_default().push(id));
        }
        for (node, clients) in targets {
            let (command, next_us) = (world.clients.next_command(), world.now_us + self.period_us);
            self.writes.push(Write { command, clients: clients.into_iter().collect(), next_us });
            planner.run_now(world, EventKind::Write { node, count: 1 });
        }
    }

    fn check(&mut self, world: &mut World) {
        let has_chosen =
            |(id, before): (&u64, &u64)| *before < world.nodes[id].engine().counters().transfers_begun;
        let may_lack_successor =
            !self.plan.old_nodes.is_empty() && world.leader().is_some_and(|id| self.faults.is_sick(id));
        self.is_owed &= !may_lack_successor && !self.old_transfers.iter().any(has_chosen);
        if self.is_owed {
            for transfer in std::mem::take(&mut world.priority_transfers) {
                self.check_priority_transfer(world, transfer);
            }
            self.check_writes(world);
            self.check_leadership(world);
            self.check_limits(world);
        }
    }

    fn check_writes(&mut self, world: &World) {
        for write in self.writes.extract_if(.., |write| world.clients.is_decided(write.command)) {
            for id in write.clients.iter().filter(|_| world.clients.is_applied(write.command)) {
                self.waiting_since_us
                    .entry(id)
                    .and_modify(|since_us| *since_us = write.next_us.max(*since_us));
            }
        }
        for quorum in &self.quorums {
            let is_served = quorum.iter().any(|id| world.now_us < self.waiting_since_us[&id] + self.bound_us);
            assert!(
                is_served,
                "writes through the healthy quorum {quorum} do not resume{}",
                self.context(world)
            );
        }
    }

    fn check_priority_transfer(
        &mut self,
        world: &World,
        PriorityTransfer { at_us, from, to }: PriorityTransfer,
    ) {
        let timeout_us = self.plan.election_us;
        let is_fit = self.faults.write_delay_us(to) <= timeout_us / 4;
        let is_excused = at_us < self.onset_us + NOTICE * timeout_us;
        assert!(is_fit || is_excused, "leader {from} yields to the slow node {to}{}", self.context(world));
        let is_healthy = self.is_in_quorum(from) && self.is_in_quorum(to);
        let first_write_us = self.waiting_since_us.values().copied().min().unwrap_or(0);
        self.unsettle_until(if is_healthy {
            at_us + TRANSFER * timeout_us
        } else {
            at_us.max(first_write_us) + self.bound_us
        });
    }

    fn unsettle_until(&mut self, until_us: u64) {
        (self.settles_us, self.settled) = (self.settles_us.max(until_us), None);
    }

    fn check_leadership(&mut self, world: &World) {
        if world.now_us < self.settles_us {
            return;
        }
        let current = world.leader().map(|id| (id, world.nodes[&id].engine().term()));
        let Some((leader, term)) = self.settled.or(current) else {
            panic!("there is no leader{}", self.context(world));
        };
        self.settled = Some((leader, term));
        if current == self.settled {
            let is_stalled = 2 * self.plan.stall_us() <= self.faults.write_delay_us(leader);
            assert!(!is_stalled, "the stalled node {leader} keeps leading{}", self.context(world));
            return;
        }
        assert!(!self.is_in_quorum(leader), "the healthy leader {leader} is deposed{}", self.context(world));
        assert!(!self.has_late_handover, "leadership does not settle{}", self.context(world));
        self.has_late_handover = true;
        self.unsettle_until(world.now_us + RESUME * self.plan.election_us);
    }

    fn check_limits(&self, world: &World) {
        let leaders = world.seen_leader.map_or(0, |(term, _)| term - self.first_term) + 1;
        let writes_within = |us: u64| us.div_ceil(self.period_us) * self.waiting_since_us.len() as u64;
        for (id, node) in &world.nodes {
            let metrics = node.metrics(world.clock_of(*id));
            let has_led = 0 < metrics.counters.elections_won;
            let unnoticed_us = if has_led { self.bound_us } else { self.plan.election_us };
            let backlog = self.faults.is_sick(*id).then(|| writes_within(unnoticed_us));
            if let Some((what, value, limit)) = limits::exceeded(self.plan, &metrics, backlog, leaders) {
                panic!("node {id} has {value} {what}, above its limit of {limit}{}", self.context(world));
            }
        }
    }

    fn context(&self, world: &World) -> String {
        let Plan { election_us, may_quiesce, has_monitors, priorities, old_nodes, config, .. } = self.plan;
        format!(
            ", {} timeouts after the onset at {} us\nfaults {}\ntimeout {election_us} us, stall timeout {} timeouts, \
             quiescence {may_quiesce}, monitors {has_monitors}, forwarding {}, priorities by id {priorities:?}, old nodes {old_nodes}\n{}",
            (world.now_us - self.onset_us) / election_us,
            self.onset_us,
            self.faults,
            self.plan.stall_us() / election_us,
            config.forward_writes,
            world.describe()
        )
    }
}
