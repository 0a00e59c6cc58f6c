//! Admits hosts, and compares the replicas that they run with those that the directory lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use openconsensus::{GroupId, HealthFault, Raft};

use super::{Coordinator, State};
use crate::Shard;
use crate::control::{
    DeploymentId, Disk, Evidence, Heartbeat, HostHealth, HostState, Outcome, Overview, Process, Query,
    Running, Sender,
};
use crate::directory::{Directory, HOSTS_MAX, Placed};
use crate::faults::Faults;
use crate::protocol::{Failure, Map};
use crate::scheduler::Condition;

/// How long a live host may lack a replica. It may be about to apply the split that creates it.
const MISSING_MAX: Duration = Duration::from_secs(5);

/// A little more than the interval between reports.
const OVERDUE_AFTER: Duration = Duration::from_millis(650);

/// What a host has reported about itself in this term.
#[derive(Debug)]
pub(super) struct Reported {
    sender: Sender,
    process: Process,
    at: Instant,
    disk: Option<Disk>,
    running: Option<BTreeMap<GroupId, Running>>,
    /// Its listed replicas that do not run, and since when.
    missing: BTreeMap<(GroupId, u64), Instant>,
    /// Its listed replicas that are stalled, and since when.
    stalled: BTreeMap<(GroupId, u64), Instant>,
    is_wiped: bool,
}

impl Reported {
    fn new(
        old: Option<Self>,
        (sender, process): (Sender, Process),
        evidence: Evidence,
        directory: &Directory,
        now: Instant,
    ) -> Self {
        let is_wiped = old.as_ref().is_some_and(|old| old.is_wiped || old.sender.store != sender.store);
        let (running, was_missing, was_stalled) =
            old.map_or_default(|old| (old.running, old.missing, old.stalled));
        let running = evidence.replicas.or(running);
        let (mut missing, mut stalled) = (BTreeMap::new(), BTreeMap::new());
        for (group, id) in listed(directory).filter(|(_, id)| id % HOSTS_MAX == sender.host) {
            let Some(running) = &running else { break };
            let (faulty, before) = match running.get(&group).filter(|replica| replica.id == id) {
                None => (&mut missing, &was_missing),
                Some(replica) if replica.is_stalled => (&mut stalled, &was_stalled),
                Some(_) => continue,
            };
            faulty.insert((group, id), before.get(&(group, id)).copied().unwrap_or(now));
        }
        let is_wiped = !missing.is_empty() && (is_wiped || running.as_ref().is_some_and(BTreeMap::is_empty));
        Self { sender, process, at: now, disk: evidence.disk, running, missing, stalled, is_wiped }
    }

    fn is_full(&self) -> bool {
        self.disk.is_some_and(|disk| disk.is_full)
    }
}

impl State {
    pub(super) fn full_hosts(&self) -> BTreeSet<u64> {
        self.hosts.iter().filter(|(_, host)| host.is_full()).map(|(id, _)| *id).collect()
    }

    /// How long each replica has been unhealthy. A replica that does not exist will not return, so its age is
    /// infinite.
    pub(super) fn unhealthy_for(&self, now: Instant) -> BTreeMap<(GroupId, u64), Duration> {
        let mut ages = BTreeMap::new();
        let own = self.hosts.values().flat_map(|host| host.missing.iter().chain(&host.stalled));
        for (replica, since) in self.stuck_since.iter().chain(own) {
            let age: &mut Duration = ages.entry(*replica).or_default();
            *age = now.saturating_duration_since(*since).max(*age);
        }
        for host in self.hosts.values() {
            let lost = host.missing.iter().filter(|(_, since)| **since + MISSING_MAX <= host.at);
            ages.extend(lost.map(|(replica, _)| (*replica, Duration::MAX)));
        }
        ages
    }

    /// The time of a host's latest report or heartbeat, or else the start of the term.
    pub(super) fn last_contact(&self, host: u64) -> Option<Instant> {
        let report = self.last_reports.get(&host).map(|(at, _)| *at);
        report.max(self.heartbeats.get(&host).map(|(at, _)| *at)).or(self.term_started)
    }

    pub(super) fn is_down(&self, host: u64, now: Instant) -> bool {
        self.last_contact(host).is_some_and(|at| at + self.down_after <= now)
    }

    fn heartbeat(&self, host: u64, now: Instant) -> Option<&Heartbeat> {
        let (at, heartbeat) = self.heartbeats.get(&host)?;
        (now < *at + self.down_after).then_some(heartbeat)
    }

    /// Whether a host has recently been sick. A new leader assumes so until the host's first heartbeat is
    /// overdue.
    pub(super) fn is_recovering(&self, host: u64, now: Instant) -> bool {
        match self.heartbeat(host, now) {
            Some(heartbeat) => heartbeat.is_recovering,
            None => self.term_started.is_some_and(|at| now < at + self.down_after),
        }
    }

    /// The faults of the listed replicas, from all recent heartbeats. A missing replica has none, and a
    /// learner may lag.
    pub(super) fn faults(&self, directory: &Directory, now: Instant) -> Faults {
        let heartbeats = self.heartbeats.keys().filter_map(|host| self.heartbeat(*host, now));
        let counts = |((group, id), fault): &((GroupId, u64), HealthFault)| {
            let votes = directory.regions.get(group).and_then(|placed| placed.replicas.get(id));
            let host = self.hosts.get(&(id % HOSTS_MAX));
            votes.is_some_and(|votes| *votes || *fault != HealthFault::LogLagging)
                && host.is_none_or(|host| !host.missing.contains_key(&(*group, *id)))
        };
        heartbeats.flat_map(|heartbeat| heartbeat.faults.iter()).filter(counts).collect()
    }

    /// Missing replicas that a new one can replace on the same host: the host stores nothing of the region,
    /// and both it and the leader's host have reported.
    pub(super) fn rebuildable(&self) -> BTreeSet<(GroupId, u64)> {
        let process = |replica: u64| self.hosts.get(&(replica % HOSTS_MAX)).map(|host| &host.process);
        let missing = self.hosts.values().flat_map(|host| host.missing.keys().copied());
        let is_rebuildable = |(group, id): &(GroupId, u64)| {
            process(*id).is_some_and(|process| !process.stopped.contains(group))
                && self.regions.get(group).is_some_and(|condition| process(condition.leader).is_some())
        };
        missing.filter(is_rebuildable).collect()
    }

    /// The replicas that are unhealthy by their own hosts' evidence.
    fn faulty(&self, directory: &Directory, now: Instant) -> BTreeSet<(GroupId, u64)> {
        let is_faulty = |replica: &(GroupId, u64)| {
            let host = replica.1 % HOSTS_MAX;
            let has_fault =
                |host: &Reported| host.missing.contains_key(replica) || host.stalled.contains_key(replica);
            self.is_down(host, now) || self.hosts.get(&host).is_some_and(has_fault)
        };
        listed(directory).filter(is_faulty).collect()
    }

    /// The leaders' reports, with the evidence from the replicas' own hosts added.
    pub(super) fn conditions(&self, directory: &Directory, now: Instant) -> BTreeMap<GroupId, Condition> {
        let mut conditions = self.regions.clone();
        for (group, id) in self.faulty(directory, now) {
            if let Some(condition) = conditions.get_mut(&group) {
                condition.silent.insert(id);
            }
        }
        conditions
    }

    fn health(&self, host: u64, now: Instant) -> HostHealth {
        let reported = self.hosts.get(&host);
        let state = match reported {
            _ if self.is_down(host, now) => HostState::Down,
            _ if !self.last_reports.contains_key(&host) => HostState::Unknown,
            Some(host) if host.is_full() => HostState::Full,
            Some(host) if host.is_wiped => HostState::Wiped,
            _ => HostState::Up,
        };
        let free_bytes = reported.and_then(|host| host.disk).map(|disk| disk.free_bytes);
        HostHealth { state, free_bytes, missing: reported.map_or(0, |host| host.missing.len() as u64) }
    }
}

/// All replicas, with their regions.
fn listed(directory: &Directory) -> impl Iterator<Item = (GroupId, u64)> {
    directory.regions.iter().flat_map(|(group, placed)| placed.replicas.keys().map(|id| (*group, *id)))
}

/// The addresses of the hosts that have replicas.
fn addresses_in_use(directory: &Directory) -> BTreeMap<u64, String> {
    let hosts: BTreeSet<u64> = directory.regions.values().flat_map(Placed::hosts).collect();
    hosts.into_iter().filter_map(|host| Some((host, directory.address(host)?.clone()))).collect()
}

impl Coordinator {
    /// Handles a control request whose deployment id was checked.
    pub(crate) async fn control(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        deployment: DeploymentId,
        query: Query,
    ) -> Result<Outcome, Failure> {
        self.check_leader(raft, now)?;
        if let Query::Join(sender) | Query::Report(sender, ..) | Query::Heartbeat(sender, _) = &query
            && let Some(other) = self.duplicate_of(sender, now)
        {
            return Ok(Outcome::Duplicate(other));
        }
        match query {
            Query::Hello(_) | Query::Incarnation | Query::Confirm(_) | Query::Growth => Err(Failure::NotHere),
            Query::Join(_) => Ok(Outcome::Joined(deployment)),
            Query::Report(sender, process, evidence, report) => {
                {
                    let (mut state, directory) = self.state_and_directory();
                    let (host, old) = (sender.host, state.hosts.remove(&sender.host));
                    state
                        .hosts
                        .insert(host, Reported::new(old, (sender, process), evidence, &directory, now));
                }
                let reply = self.handle_report(raft, now, *report).await?;
                Ok(Outcome::Orders(Box::new(reply), addresses_in_use(&self.directory())))
            }
            Query::Overview => Ok(Outcome::Overview(Box::new(self.overview(deployment, now)))),
            Query::Diagnosis => {
                let overview = self.overview(deployment, now);
                let (faulty, faults) = (overview.faulty.clone(), overview.faults.clone());
                Ok(Outcome::Diagnosis(Box::new(overview), faulty, faults))
            }
            Query::Heartbeat(sender, heartbeat) => self.handle_heartbeat(now, &sender, heartbeat),
        }
    }

    /// Only a report registers a host or changes its address.
    fn handle_heartbeat(
        &self,
        now: Instant,
        sender: &Sender,
        heartbeat: Heartbeat,
    ) -> Result<Outcome, Failure> {
        let Sender { host, address, .. } = sender;
        let (mut state, directory) = self.state_and_directory();
        if directory.address(*host) != Some(address) {
            return Err(Failure::Unavailable(format!(
                "the directory does not list host {host} at {address}"
            )));
        }
        let has_changed = state.heartbeat(*host, now) != Some(&heartbeat);
        state.changes += u64::from(has_changed);
        state.heartbeats.insert(*host, (now, heartbeat));
        Ok(Outcome::Accepted)
    }

    fn overview(&self, deployment: DeploymentId, now: Instant) -> Overview {
        let (map, state) = (self.map(now), self.state());
        let hosts = map.directory.hosts.keys().map(|host| (*host, state.health(*host, now))).collect();
        let (faulty, faults) = (state.faulty(&map.directory, now), state.faults(&map.directory, now));
        Overview { deployment: Some(deployment), map, hosts, faulty, faults }
    }

    pub(super) fn map(&self, now: Instant) -> Map {
        let (state, directory) = self.state_and_directory();
        let orders = state.orders.iter().map(|(region, pending)| (*region, pending.to_string())).collect();
        Map { directory: directory.clone(), conditions: state.conditions(&directory, now), orders }
    }

    pub(crate) fn address(&self, host: u64) -> Option<String> {
        self.directory().address(host).cloned()
    }

    pub(crate) fn has_hosts(&self) -> bool {
        !self.directory().hosts.is_empty()
    }

    /// The incarnation in a host's latest report.
    pub(crate) fn incarnation(&self, host: u64) -> Option<u64> {
        Some(self.state().hosts.get(&host)?.process.incarnation)
    }

    /// The address of another host that has the sender's id and may be alive.
    pub(crate) fn duplicate_of(&self, sender: &Sender, now: Instant) -> Option<String> {
        let state = self.state();
        let is_alive = |other: &&Reported| {
            now < other.at + state.down_after || state.heartbeat(sender.host, now).is_some()
        };
        let other = &state.hosts.get(&sender.host).filter(is_alive)?.sender;
        (other.store != sender.store && other.address != sender.address).then(|| other.address.clone())
    }

    /// The addresses of hosts that have replicas and have missed a report. Empty unless this host receives
    /// the reports.
    pub(crate) fn overdue(&self, now: Instant) -> Vec<String> {
        let (state, directory) = self.state_and_directory();
        let is_overdue =
            |host: &u64| state.last_reports.get(host).is_none_or(|(at, _)| *at + OVERDUE_AFTER < now);
        if state.last_reports.keys().all(is_overdue) || !directory.hosts.keys().any(is_overdue) {
            return Vec::new();
        }
        let hosts = addresses_in_use(&directory).into_iter();
        hosts.filter(|(host, _)| is_overdue(host)).map(|(_, address)| address).collect()
    }
}
