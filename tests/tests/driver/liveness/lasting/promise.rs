//! The oracle for lasting faults. While a quorum of voters is healthy and connected:
//!
//! - writes resume within the stall timeout plus ten maximum election timeouts, and the history is linearizable;
//! - leadership settles within the same time, and only a priority deposes a healthy leader;
//! - every node's log and memory stay bounded;
//! - the leader names each sick node with its fault, and no healthy node.

use std::collections::BTreeMap;
use std::time::Duration;

use openconsensus::{Config, GroupId, HealthFault, Term};
use openconsensus_tests::sim_runtime::check_memory;

use super::clients::Clients;
use super::plan::{COMMAND_BYTES, Fault, HOLD_BYTES, Plan};
use super::{BUSY, IDLE};
use crate::liveness::fleet::{Fleet, ms};

/// How many maximum election timeouts a new leader gets to judge its peers.
const DIAGNOSIS_TIMEOUTS: u64 = 3;

/// The bound on every node's log: the held log, the entries that are kept anyway, those until the next snapshot, and those in flight.
fn log_bytes_max(config: &Config) -> u64 {
    let entry_bytes = COMMAND_BYTES + 64;
    let held = HOLD_BYTES + config.log_keep_entries * entry_bytes;
    let until_snapshot = config.snapshot_after_entries.expect("the plan sets it") * entry_bytes;
    held + until_snapshot + config.uncommitted_bytes_max + config.tuning.inflight_bytes_max
}

pub(super) struct Promise<'a> {
    fleet: &'a Fleet,
    plan: &'a Plan,
    /// The end of the recovery time.
    deadline: Duration,
    /// The leaders of each group so far.
    leaders: BTreeMap<GroupId, Vec<Leadership>>,
    /// When each node was last named as sick, by group and id.
    named_at: BTreeMap<(GroupId, u64), Duration>,
    /// The first violation of each clause.
    violations: BTreeMap<&'static str, String>,
}

#[derive(Clone, Copy, Debug)]
struct Leadership {
    id: u64,
    term: Term,
    since: Duration,
}

impl<'a> Promise<'a> {
    /// Call it when the faults begin.
    pub(super) fn new(fleet: &'a Fleet, plan: &'a Plan) -> Self {
        let deadline = fleet.world.elapsed() + fleet.recovery_max();
        let mut promise = Self {
            fleet,
            plan,
            deadline,
            leaders: BTreeMap::new(),
            named_at: BTreeMap::new(),
            violations: BTreeMap::new(),
        };
        promise.observe();
        promise
    }

    pub(super) fn observe(&mut self) {
        for group in [BUSY, IDLE] {
            self.check_bounds(group);
            if let Some(leader) = self.check_leadership(group) {
                self.check_health(group, leader);
            }
        }
    }

    pub(super) fn check_clients(&mut self, clients: &Clients<'_>) {
        let (outage, report) = (clients.longest_outage(), clients.linearizability());
        if self.fleet.recovery_max() < outage {
            self.report("writes resume", clients.group, format!("no write succeeded for {outage:?}"));
        }
        if !report.is_linearizable() {
            self.report("linearizability", clients.group, report.to_string());
        }
    }

    pub(super) fn violations(self) -> Vec<String> {
        self.violations.into_values().collect()
    }

    fn check_bounds(&mut self, group: GroupId) {
        let (fleet, bound) = (self.fleet, log_bytes_max(&self.fleet.config));
        for node in fleet.metrics(group) {
            if let Err(violation) = check_memory(&node, &fleet.config) {
                self.report("bounded memory", group, violation);
            }
            if bound < node.log_bytes {
                let (id, bytes) = (node.id, node.log_bytes);
                self.report(
                    "bounded log",
                    group,
                    format!("node {id} has {bytes} bytes, at most {bound} are allowed"),
                );
            }
        }
    }

    /// Returns the current leader.
    fn check_leadership(&mut self, group: GroupId) -> Option<Leadership> {
        let (plan, now) = (self.plan, self.fleet.world.elapsed());
        let (id, term) = self.fleet.leadership(group)?;
        let leaders = self.leaders.entry(group).or_default();
        if leaders.last().is_none_or(|last| last.term < term) {
            leaders.push(Leadership { id, term, since: now });
        }
        let leaders = leaders.clone();
        let (current, earlier) = leaders.split_last()?;
        let priority = |id| plan.voters.iter().find(|voter| voter.0 == id).map(|voter| voter.1);
        let outranking = |id| plan.voters.iter().filter(|voter| priority(id) < Some(voter.1)).count();
        if earlier.iter().any(|old| plan.is_healthy(old.id) && outranking(old.id) == 0) {
            self.report("healthy leaders stay", group, format!("{leaders:?}"));
        }
        // Each voter with a higher priority may try once, and lose leadership again. Its back-off outlasts the run.
        let changes_max = 2 * plan.voters.iter().map(|(id, _)| outranking(*id)).max()?;
        if changes_max < leaders.iter().filter(|leader| self.deadline < leader.since).count() {
            self.report("leadership settles", group, format!("{leaders:?}"));
        }
        let is_unfit =
            matches!(plan.sick.get(&id), Some(Fault::StuckApply | Fault::SlowApply(_) | Fault::StalledFsync));
        if group == BUSY && self.deadline < now && is_unfit {
            self.report("sick leaders yield", group, format!("{leaders:?}"));
        }
        Some(*current).filter(|current| current.term == term)
    }

    fn check_health(&mut self, group: GroupId, leader: Leadership) {
        let (now, config) = (self.fleet.world.elapsed(), &self.fleet.config);
        // Reading it also keeps a host's copy fresh.
        let health = self.fleet.live(group, leader.id).expect("it leads").metrics().health();
        if now < leader.since + ms(DIAGNOSIS_TIMEOUTS * config.election_timeout_ms_max()) {
            return;
        }
        for id in self.plan.members() {
            let node = if id == leader.id { Some(health.own()) } else { health.peer(id) };
            let Some(node) = node else { continue };
            let expected = self.expected_faults(group, leader.id, id);
            let is_due = self.deadline <= now;
            // Without load, only a cut link shows. A leader that stays is not sick enough to notice.
            let must_show = is_due && id != leader.id && (group == BUSY || self.plan.is_cut(leader.id, id));
            if node.fault.is_some() {
                self.named_at.insert((group, id), now);
            }
            // A slow node catches up now and then, and has no fault until its backlog has grown again.
            let is_slow = self.plan.is_thin(leader.id, id)
                || matches!(self.plan.sick.get(&id), Some(Fault::SlowApply(_) | Fault::SlowFsync(_)));
            let is_respite = is_slow
                && self.named_at.get(&(group, id)).is_some_and(|at| now < *at + self.fleet.recovery_max());
            let is_dormant = matches!(self.plan.sick.get(&id), Some(Fault::LongInstall(_)))
                && !self.plan.is_cut(leader.id, id)
                && !self.fleet.metrics(group).any(|node| node.id == id && node.is_installing_snapshot);
            let clause = match node.fault {
                Some(_) if expected.is_empty() => "healthy nodes are not named",
                Some(fault) if is_due && !expected.contains(&fault) => "the right fault is named",
                None if must_show && !is_respite && !is_dormant && !expected.is_empty() => {
                    "sick nodes are named"
                }
                Some(_) | None => continue,
            };
            self.report(
                clause,
                group,
                format!("node {} sees node {id} as {node:?}, not {expected:?}", leader.id),
            );
        }
    }

    /// The faults by which `leader` may describe node `id`. Empty if that node is healthy.
    fn expected_faults(&self, group: GroupId, leader: u64, id: u64) -> Vec<HealthFault> {
        use HealthFault::{ApplySlow, ApplyStalled, DiskSlow, DiskStalled, LogLagging, Unreachable};
        if self.plan.is_cut(leader, id) {
            return vec![Unreachable];
        }
        let mut faults = match self.plan.sick.get(&id) {
            Some(Fault::StuckApply) => vec![ApplyStalled],
            // It drops entries beyond its limit, and later needs a snapshot.
            Some(Fault::SlowApply(_)) => vec![ApplySlow, LogLagging],
            Some(Fault::StalledFsync) if group == BUSY => vec![DiskStalled],
            // An append is overdue before the node's own stall timeout has passed. In the idle group the first one may come late.
            Some(Fault::StalledFsync) => vec![DiskStalled, LogLagging],
            Some(Fault::SlowFsync(_)) => vec![DiskSlow, DiskStalled, LogLagging],
            Some(Fault::LongInstall(_)) => vec![LogLagging],
            Some(Fault::SluggishFsync(_) | Fault::ThinLinks { .. } | Fault::Partition { .. }) | None => {
                vec![]
            }
        };
        if self.plan.is_thin(leader, id) {
            // Heartbeats wait behind the appends.
            faults.extend([LogLagging, Unreachable]);
        }
        faults
    }

    fn report(&mut self, clause: &'static str, group: GroupId, details: String) {
        let (mode, now) = (self.fleet.mode, self.fleet.world.elapsed());
        self.violations.entry(clause).or_insert_with(|| {
            let violation = format!("{mode:?} violates \"{clause}\" in group {group} at {now:?}: {details}");
            self.fleet.world.note(format_args!("{violation}"));
            violation
        });
    }
}
