//! The oracle for [lasting faults](super::lasting). It concerns each quorum of healthy, connected voters that
//! includes a *current* full voter: one that the quorum's logs can catch up. If the quorum satisfies the zone
//! rule:
//!
//! - Writes and reads through it resume. Of those that its clients submit from any time on, one succeeds
//!   within the *bound*: the stall timeout plus ten maximum election timeouts.
//! - Leadership settles within the bound, and not on a node that is stalled or has a full disk.
//! - A leader in such a quorum is not deposed, and yields to a higher priority only if that voter is fit to
//!   lead.
//! - Logs and memory stay within their [limits](super::limits).
//! - A request for a zone that lags is rejected, or commits within the bound.
//!
//! A run that misses the bound continues, and [`Recovery`] judges it. A full voter whose commits are late but
//! advance may keep leading, so the bound counts from its latest commit.
//!
//! With too few zones, reads still resume, unless a leader with uncommitted entries has crashed or is cut off
//! from its successor. With or without a quorum, [every call gets a response](super::calls).
//!
//! [Lost reports](super::lost_reports) weaken the liveness guarantee. Only safety and responses are checked
//! once a node without reports is sick, has a full disk, leads when the faults begin, chooses a successor or
//! follows a sick leader.

use std::collections::BTreeMap;
use std::time::Duration;

use openconsensus::{LogId, Membership, Term};
use openconsensus_tests::verdict::{Delay, Recovery};

use super::calls::{Calls, response_bound_us};
use super::event::{Change, EventKind, Ids};
use super::features::Feature;
use super::lasting::{Fault, Faults, Quorum};
use super::layout::Zones;
use super::limits;
use super::plan::{Plan, one_of};
use super::planner::Planner;
use super::priority::PriorityTransfer;
use super::run::{advance, converge, restart_all};
use super::trace::Sight;
use super::world::World;
use crate::engines::Test;
use crate::engines::placement::zones_of;

// All of these are in maximum election timeouts.
/// What the bound adds to the stall timeout.
const RESUME: u64 = 10;
/// How long a run continues after the bound. The longest probation of a preferred voter fits into it.
const OBSERVATION: u64 = 20;
/// How long a transfer between two healthy nodes may take.
const TRANSFER: u64 = 2;
/// How long a node may take to notice a fault. A request for leadership may rest on a probation that ended
/// before then.
const NOTICE: u64 = 4;

/// Lets the cluster converge, starts the lasting faults, and checks the liveness guarantee twice per maximum
/// election timeout.
pub(super) fn check_promise(plan: &Plan, planner: &mut Planner, world: &mut World) {
    prepare(plan, planner, world);
    let leader = converge(plan, planner, world);
    let membership = world.nodes[&leader].engine().membership().clone();
    let faults = planner.draw_faults(&membership, leader);
    let leader = start_faults(plan, planner, world, faults);
    // A stall shows only once there is something to write, but a broken link also disturbs an idle group.
    let idle_us = one_of(&mut planner.rng, &[0, 0, 8, 25]) * plan.election_us;
    let period = one_of(&mut planner.rng, &[1, 1, 4]);
    let step_us = plan.election_us / 2;
    let clients = membership.voters().iter().copied().filter(|id| world.is_alive(*id)).collect();
    let calls = Calls::new(clients, world.now_us + idle_us, period * step_us);
    let mut promise = Promise::new(plan, world, planner.faults.clone(), membership, calls, leader);
    if planner.percent(30) {
        promise.rename_zone(planner, world, leader.0);
    }
    let observed_us = (promise.bound_us + OBSERVATION * plan.election_us)
        .max(response_bound_us(plan, promise.bound_us) + 2 * step_us);
    let (mut step, steps) = (0, (idle_us + observed_us) / step_us);
    while step < steps || promise.recovery.is_pending(Duration::from_micros(world.now_us)) {
        if idle_us <= step * step_us && (step - idle_us / step_us).is_multiple_of(period) {
            promise.calls.submit(planner, world);
        }
        step += 1;
        advance(planner, world, promise.onset_us + step * step_us);
        promise.check(world);
    }
    if promise.is_owed && promise.owes_writes() {
        world.coverage.promises_checked += 1;
        let is_replaced = !promise.is_in_quorum(leader.0) && world.leader() != Some(leader.0);
        world.coverage.sick_leaders_replaced += u64::from(is_replaced);
        promise.check_more_zones(planner, world);
    } else if promise.is_owed && !promise.quorums.is_empty() {
        world.coverage.zone_outages_checked += 1;
    }
    world.delay = Delay::worst([world.delay.take(), promise.recovery.delay]);
}

/// Restores the planned layout as far as the fault phase has left nodes for it, and idles. The group may
/// quiesce meanwhile, and a preferred voter may take over.
fn prepare(plan: &Plan, planner: &mut Planner, world: &mut World) {
    let mut request =
        |world: &mut World, change: Change, concerns: &dyn Fn(&Membership<Test>, u64) -> bool| {
            let node = converge(plan, planner, world);
            let ids: Ids =
                plan.ids().filter(|id| concerns(world.nodes[&node].engine().membership(), *id)).collect();
            if !ids.is_empty() {
                planner.run_now(world, EventKind::Change { node, change, ids });
            }
        };
    request(world, Change::Add, &|membership, id| {
        !membership.is_member(id) && membership.store(id).is_none()
    });
    request(world, Change::Promote, &|membership, id| {
        let lacking = plan.layout.voters.saturating_sub(membership.voters().len() as u64);
        membership.learners().take(lacking as usize).any(|learner| learner == id)
    });
    if let Some((zones, required)) = plan.layout.zones {
        request(world, Change::SetZones(zones), &|membership, id| membership.is_member(id));
        request(world, Change::SetCommitZones(required), &|_, _| true);
    }
    if plan.has(Feature::Priorities) && planner.percent(70) {
        restart_all(plan, planner, world);
    }
    let node = converge(plan, planner, world);
    planner.run_now(world, EventKind::Write { node, count: 3 });
    let timeouts = if plan.priorities.is_empty() { 4 } else { one_of(&mut planner.rng, &[4, 10, 20]) };
    let idle_us = planner.rng.u64(plan.election_us..timeouts * plan.election_us);
    advance(planner, world, world.now_us + idle_us);
}

/// Starts the faults with one write, which makes a slow node notice. Returns the leader at that time, and its
/// term.
fn start_faults(plan: &Plan, planner: &mut Planner, world: &mut World, faults: Faults) -> (u64, Term) {
    let leader = converge(plan, planner, world);
    let term = world.nodes[&leader].engine().term();
    // Later transfers explain a change of this leader, also those while a node is made to lag.
    let now_us = world.now_us;
    world.priority_transfers.retain(|transfer| now_us < transfer.at_us + plan.election_us / 4);
    world.used.add_if(Feature::LastingFaults, !faults.all.is_empty());
    world.record(Sight::All { text: format!("lasting faults begin: {faults}") });
    let needs_snapshot = |fault: &Fault| match *fault {
        Fault::LongInstall { node, .. } | Fault::Lags { node } => Some(node),
        _ => None,
    };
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
            Fault::Dead { node } => {
                planner.run_now(world, EventKind::Crash { node, writes: 0, parts: 0, loses_state: false })
            }
            Fault::FullDisk { node } => planner.run_now(world, EventKind::FillDisk { node, is_full: true }),
            Fault::Lags { .. }
            | Fault::SlowApply { .. }
            | Fault::SlowFsync { .. }
            | Fault::LongInstall { .. }
            | Fault::Thin { .. } => {}
        }
    }
    planner.faults = faults;
    if planner.faults.all.iter().any(|fault| fault.node().is_some()) {
        planner.run_now(world, EventKind::Write { node: leader, count: 1 });
    }
    (leader, term)
}

/// The state of the oracle.
struct Promise<'a> {
    plan: &'a Plan,
    faults: Faults,
    membership: Membership<Test>,
    /// The quorums to which the liveness guarantee applies.
    quorums: Vec<Quorum>,
    /// Cleared once lost reports void the liveness guarantee.
    is_owed: bool,
    onset_us: u64,
    bound_us: u64,
    /// When the clients begin to call.
    load_us: u64,
    recovery: Recovery,
    /// The last entry that the leader had applied at the previous check.
    applied: LogId,
    calls: Calls,
    /// From this time on there must be a leader, and it must stay.
    settles_us: u64,
    /// That leader and its term.
    settled: Option<(u64, Term)>,
    /// A leader outside the healthy quorums may serve until its backlog has grown, and then hand over. That
    /// may happen once.
    has_late_handover: bool,
    first_term: Term,
    /// The number of transfers that each node without reports had begun at the onset.
    unreported_transfers: BTreeMap<u64, u64>,
}

impl<'a> Promise<'a> {
    fn new(
        plan: &'a Plan,
        world: &World,
        faults: Faults,
        membership: Membership<Test>,
        calls: Calls,
        (leader, first_term): (u64, Term),
    ) -> Self {
        let (onset_us, unreported) = (world.now_us, plan.unreported);
        let transfers = |id: u64| Some((id, world.nodes[&id].engine.as_ref()?.counters().transfers_begun));
        let quorums = faults.healthy_quorums(&membership);
        let bound_us = plan.stall_us() + RESUME * plan.election_us;
        let mut promise = Self {
            is_owed: !unreported.iter().any(|id| id == leader || faults.is_sick(id))
                && !unreported.iter().any(|node| faults.all.contains(&Fault::FullDisk { node })),
            unreported_transfers: unreported.iter().filter_map(transfers).collect(),
            plan,
            faults,
            membership,
            quorums,
            onset_us,
            bound_us,
            load_us: calls.writing_since_us.values().copied().min().unwrap_or(onset_us),
            recovery: Recovery::new(Duration::from_micros(bound_us)),
            applied: LogId::default(),
            calls,
            settles_us: onset_us,
            settled: Some((leader, first_term)),
            has_late_handover: false,
            first_term,
        };
        if !promise.is_in_quorum(leader) {
            promise.unsettle_until(promise.first_write_us() + promise.bound_us);
        }
        promise
    }

    fn owes_writes(&self) -> bool {
        self.quorums.iter().any(|quorum| quorum.has_zones)
    }

    /// Whether `id` is in a healthy quorum that satisfies the zone rule.
    fn is_in_quorum(&self, id: u64) -> bool {
        self.quorums.iter().any(|quorum| quorum.has_zones && quorum.voters.contains(id))
    }

    /// When the client in a healthy quorum that has waited longest began to wait.
    fn first_write_us(&self) -> u64 {
        let waiting = self.calls.writing_since_us.iter().filter(|(id, _)| self.is_in_quorum(**id));
        waiting.map(|(_, since_us)| *since_us).min().unwrap_or(0)
    }

    /// Requests a membership change that alters no quorum, before the leader can notice the faults.
    fn rename_zone(&mut self, planner: &mut Planner, world: &mut World, leader: u64) {
        let Some(zone) = self.membership.zone(leader).filter(|_| world.is_alive(leader)) else { return };
        let ids = self.plan.ids().filter(|id| self.membership.zone(*id) == Some(zone)).collect();
        self.calls.change(planner, world, leader, Change::SetZones(Zones([4; 9])), ids);
    }

    fn check(&mut self, world: &mut World) {
        self.credit_late_commits(world);
        if let Some(call) = self.calls.poll(self.plan, &self.faults, self.bound_us, world) {
            self.miss(world, &format!("a call gets no response: {call}"));
        }
        let has_chosen =
            |(id, before): (&u64, &u64)| *before < world.nodes[id].engine().counters().transfers_begun;
        let may_lack_successor =
            !self.plan.unreported.is_empty() && world.leader().is_some_and(|id| self.faults.is_sick(id));
        self.is_owed &= !may_lack_successor && !self.unreported_transfers.iter().any(has_chosen);
        self.quorums.retain(|quorum| has_current_full_voter(world, quorum.voters));
        if !self.owes_writes() && self.has_lost_read_index(world) {
            self.quorums.clear();
        }
        if !self.is_owed {
            return;
        }
        self.check_service(world);
        if self.owes_writes() {
            for transfer in std::mem::take(&mut world.priority_transfers) {
                self.check_priority_transfer(world, transfer);
            }
            self.check_leadership(world);
            self.check_limits(world);
        }
    }

    /// Whether the leader has inherited uncommitted entries from a predecessor that cannot tell it how many
    /// of them are committed.
    fn has_lost_read_index(&self, world: &World) -> bool {
        let Some(leader) = world.leader() else { return false };
        let node = &world.nodes[&leader];
        let inherited = node.view.entries().iter().map(|entry| entry.log_id);
        let mut inherited =
            inherited.filter(|id| node.engine().committed() < id.index && id.term < node.engine().term());
        inherited.any(|id| {
            let Some(author) = world.oracle.leader_of(id.term).filter(|author| *author != leader) else {
                return false;
            };
            !self.faults.can_respond(author, Ids::from_iter([leader]))
        })
    }

    /// Records that `what` is overdue, and panics if that is an outage.
    #[track_caller]
    fn miss(&mut self, world: &World, what: &str) {
        let [onset, now] = [self.load_us, world.now_us].map(Duration::from_micros);
        let what = format!("{what}{}", self.context(world));
        if let Err(outage) = self.recovery.miss(self.faults.count, onset, now, what) {
            panic!("{outage}");
        }
    }

    /// Counts a late commit as service, unless it is the first of its term. Thin links also delay reads.
    fn credit_late_commits(&mut self, world: &World) {
        let Some(leader) = world.leader().filter(|id| !self.membership.is_witness(*id)) else { return };
        let before = std::mem::replace(&mut self.applied, world.nodes[&leader].engine().applied());
        let has_advanced = before.term == self.applied.term && before.index < self.applied.index;
        if has_advanced && self.faults.delays_commits(leader, &self.membership) {
            self.calls.late_commit = Some((leader, world.now_us));
            let reads =
                self.calls.reading_since_us.values_mut().filter(|_| self.faults.has_thin_link(leader));
            for since_us in self.calls.writing_since_us.values_mut().chain(reads) {
                *since_us = world.now_us.max(*since_us);
            }
        }
    }

    fn check_service(&mut self, world: &World) {
        for Quorum { voters, has_zones } in self.quorums.clone() {
            let is_overdue = |since_us: &BTreeMap<u64, u64>| {
                voters.iter().all(|id| since_us[&id] + self.bound_us <= world.now_us)
            };
            if has_zones && is_overdue(&self.calls.writing_since_us) {
                self.miss(world, &format!("writes through the healthy quorum {voters} do not resume"));
            } else if (has_zones || !self.owes_writes()) && is_overdue(&self.calls.reading_since_us) {
                self.miss(world, &format!("reads through the healthy quorum {voters} do not resume"));
            }
        }
    }

    /// Requires one more zone while that zone lacks an entry that has long been committed. The leader must
    /// reject that, unless the zone catches up soon enough not to stop the cluster.
    fn check_more_zones(&mut self, planner: &mut Planner, world: &mut World) {
        let (required, committed) = (self.membership.commit_zones() + 1, world.oracle.committed());
        if zones_of(&self.membership, |_| true) < required {
            return;
        }
        let noticed_us = world.now_us + NOTICE * self.plan.election_us;
        while world.now_us < noticed_us {
            self.calls.submit(planner, world);
            advance(planner, world, world.now_us + self.calls.period_us);
        }
        let durable = |id| world.nodes[&id].disk.last().index.max(world.nodes[&id].snapshot_index());
        let lags = zones_of(&self.membership, |id| committed <= durable(id)) < required;
        let Some(leader) = world.leader().filter(|id| lags && self.is_in_quorum(*id)) else { return };
        let until_us = world.now_us + self.bound_us;
        self.calls.change(planner, world, leader, Change::SetCommitZones(required), Ids::default());
        let is_accepted = world.nodes[&leader].engine().membership().commit_zones() == required;
        while is_accepted && world.seen_membership.commit_zones() < required {
            if until_us <= world.now_us {
                self.miss(world, &format!("a request for {required} zones stops the cluster"));
            }
            self.calls.submit(planner, world);
            advance(planner, world, world.now_us + self.calls.period_us);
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
        self.unsettle_until(if is_healthy {
            at_us + TRANSFER * timeout_us
        } else {
            at_us.max(self.first_write_us()) + self.bound_us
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
        // A late hand-over may be in progress just now.
        let latest = world.seen_leader.map(|(term, id)| (id, term));
        let (leader, term) = self.settled.or(current).or(latest).expect("there was a leader at the onset");
        let had_settled = self.settled.replace((leader, term)).is_some();
        if current == self.settled {
            let is_stalled = 2 * self.plan.stall_us() <= self.faults.write_delay_us(leader)
                || world.envs[leader as usize].is_disk_full;
            if is_stalled {
                self.miss(world, &format!("the stalled node {leader} keeps leading"));
            }
            return;
        }
        let is_healthy = self.is_in_quorum(leader);
        assert!(
            !(is_healthy && had_settled),
            "the healthy leader {leader} is deposed{}",
            self.context(world)
        );
        if is_healthy || self.has_late_handover {
            self.miss(world, "leadership does not settle");
        }
        self.has_late_handover = true;
        self.unsettle_until(world.now_us + RESUME * self.plan.election_us);
    }

    fn check_limits(&self, world: &World) {
        let leaders = world.seen_leader.map_or(0, |(term, _)| term - self.first_term) + 1;
        let writes_within =
            |us: u64| us.div_ceil(self.calls.period_us) * self.calls.writing_since_us.len() as u64;
        let missed_us = self.recovery.missed_at().map_or(0, |at| at.as_micros() as u64 - self.onset_us);
        for (id, node) in
            world.nodes.iter().filter(|(id, node)| node.is_alive() && self.membership.is_member(**id))
        {
            let metrics = node.metrics(world.clock_of(*id));
            let has_led = 0 < metrics.counters.elections_won;
            let unnoticed_us = if has_led { self.bound_us.max(missed_us) } else { self.plan.election_us };
            let backlog = self.faults.is_sick(*id).then(|| writes_within(unnoticed_us));
            if let Some((what, value, limit)) = limits::exceeded(self.plan, &metrics, backlog, leaders) {
                panic!("node {id} has {value} {what}, above its limit of {limit}{}", self.context(world));
            }
        }
    }

    fn context(&self, world: &World) -> String {
        let Plan { election_us, features, priorities, unreported, config, .. } = self.plan;
        format!(
            ", {} timeouts after the onset at {} us\nfaults {}\ntimeout {election_us} us, stall timeout {} timeouts, \
             features {features:?}, forwarding {}, priorities by id {priorities:?}, lost reports of {unreported}\n{}",
            (world.now_us - self.onset_us) / election_us,
            self.onset_us,
            self.faults,
            self.plan.stall_us() / election_us,
            config.forward_writes,
            world.describe()
        )
    }
}

/// Whether `voters` include a full one that each of their witnesses could catch up.
fn has_current_full_voter(world: &World, voters: Ids) -> bool {
    let (witnesses, full): (Vec<_>, Vec<_>) =
        voters.iter().map(|id| &world.nodes[&id]).partition(|node| node.is_witness());
    full.iter().any(|full| witnesses.iter().all(|witness| full.view.covers(witness.view.purged)))
}
