//! The scheduler: decides what a region is to do, so that all have enough replicas on hosts that live, and hosts have as much to do as others.
//!
//! It is a function of what the directory knows, and remembers nothing. [`decide`] always says why, also if there is nothing to do: that is
//! what `shards why` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{GroupId, HealthFault, Term};
use serde::{Deserialize, Serialize};

use crate::directory::{DIRECTORY, Directory, HOSTS_MAX, HostInfo, Placed};
use crate::faults::{Faults, check_health};
use crate::region::Key;
use crate::versions::Timestamp;

mod repair;

use repair::repair;

/// A host that has said nothing for so long gets no replicas and no leaderships.
pub(crate) const SILENT: Duration = Duration::from_secs(3);

/// How long a host may be silent before it is down. A long election timeout means that the operator expects long pauses.
pub(crate) fn silent_after(election_timeout_ms: u64) -> Duration {
    SILENT.max(6 * Duration::from_millis(election_timeout_ms))
}

/// What each region counts with beside its data, so that hosts with many empty regions are not taken for empty.
const BYTES_OF_REGION: u64 = 1 << 20;

/// What each region counts with beside its requests in a second, so that hosts lead equally many if nobody asks for anything.
const LOAD_OF_REGION: u64 = 64;

/// A region that is joined to its neighbour has fewer bytes than these: they go into one entry of the neighbour's log.
pub(crate) const MERGED_BYTES_MAX: u64 = 1 << 20;

/// What the scheduler is to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goals {
    /// How many replicas a region has.
    pub replicas: usize,
    /// Regions with more bytes are split.
    pub region_bytes_max: u64,
    /// Regions with more requests in a second are split.
    pub region_load_max: u64,
    /// A region that has been small for so long is joined to the one before it.
    pub merge_after: Duration,
    /// Replicas on a host that has been silent for so long are replaced.
    pub gone_after: Duration,
    /// For so long everybody can read what a key was. No transaction may take half of it, and no client may repeat a request for so long.
    pub kept_for: Duration,
}

impl Default for Goals {
    fn default() -> Self {
        Self {
            replicas: 3,
            region_bytes_max: 64 << 20,
            region_load_max: 4000,
            merge_after: Duration::from_secs(600),
            gone_after: Duration::from_secs(60),
            kept_for: Duration::from_secs(600),
        }
    }
}

/// What the leader of a region reports, beside what the directory remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The replica that leads.
    pub leader: u64,
    /// Since when it does. What another one says of an earlier term is old.
    pub term: Term,
    /// The size of its data, about.
    pub bytes: u64,
    /// It has a single key, and cannot be split.
    pub has_one_key: bool,
    /// How many requests it gets in a second, about.
    pub load: u64,
    /// Where its requests are halved, if it has more than it should.
    pub hot: Option<Key>,
    /// Replicas that do not have all of it.
    pub lagging: BTreeSet<u64>,
    /// Replicas that make no progress: they are unreachable or stalled, or have lost their data.
    pub silent: BTreeSet<u64>,
    /// The start of the oldest transaction that has locked a key for long, if there is one.
    pub old_lock: Option<Timestamp>,
}

/// For how long something has been so.
#[derive(Clone, Debug, Default)]
pub struct Ages {
    /// Nobody has heard of a host.
    pub silent_hosts: BTreeMap<u64, Duration>,
    /// The leader of a region has not heard of a replica.
    pub silent_replicas: BTreeMap<(GroupId, u64), Duration>,
    /// A region has been small, and nobody has used it.
    pub small_regions: BTreeMap<GroupId, Duration>,
}

/// All that is known at a moment.
#[derive(Clone, Debug)]
pub struct Known {
    directory: Directory,
    regions: BTreeMap<GroupId, Condition>,
    ages: Ages,
    goals: Goals,
    /// Whether small differences between hosts count too.
    is_exact: bool,
    /// How many bytes each host has, and how many requests it gets for the regions that it leads.
    loads: BTreeMap<u64, (u64, u64)>,
    full_hosts: BTreeSet<u64>,
    /// Missing replicas that a new one can replace on the same host.
    rebuildable: BTreeSet<(GroupId, u64)>,
    faults: Faults,
    /// Hosts whose log or database has a fault.
    sick_hosts: BTreeMap<u64, HealthFault>,
    /// Hosts that have recently been sick.
    recovering_hosts: BTreeSet<u64>,
}

/// What a region is to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// To get a replica on this host.
    Add(u64),
    /// To bring the data of this replica up to date and let it vote.
    Promote(u64),
    /// To lose this replica.
    Remove(u64),
    /// To get a replica on a host in place of another one: first the replica, then the host.
    Replace(u64, u64),
    /// To be led by this replica.
    Lead(u64),
    /// To get the keys of the next region.
    Merge,
    /// To become two: before this key, or where it halves the data.
    Split(Option<Key>),
}

/// What a region is to do, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// `None`: nothing.
    pub plan: Option<Plan>,
    /// For people.
    pub reason: String,
}

impl Known {
    /// What is remembered, what leaders have reported last, for how long things have been so, and what is to be reached: with `is_exact` also that small
    /// differences between hosts vanish.
    pub fn new(
        directory: Directory,
        regions: BTreeMap<GroupId, Condition>,
        ages: Ages,
        (goals, is_exact): (Goals, bool),
    ) -> Self {
        let loads = BTreeMap::new();
        let mut known = Self {
            directory,
            regions,
            ages,
            goals,
            is_exact,
            loads,
            full_hosts: BTreeSet::new(),
            rebuildable: BTreeSet::new(),
            faults: Faults::default(),
            sick_hosts: BTreeMap::new(),
            recovering_hosts: BTreeSet::new(),
        };
        let mut loads: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for placed in known.directory.regions.values() {
            let bytes = known.bytes(placed.region.id);
            placed.hosts().for_each(|host| loads.entry(host).or_default().0 += bytes);
        }
        for condition in known.regions.values() {
            loads.entry(condition.leader % HOSTS_MAX).or_default().1 += LOAD_OF_REGION + condition.load;
        }
        known.loads = loads;
        known
    }

    pub(crate) fn with_full_hosts(self, full_hosts: BTreeSet<u64>) -> Self {
        Self { full_hosts, ..self }
    }

    pub(crate) fn with_rebuildable(self, rebuildable: BTreeSet<(GroupId, u64)>) -> Self {
        Self { rebuildable, ..self }
    }

    pub(crate) fn with_health(self, faults: Faults, recovering_hosts: BTreeSet<u64>) -> Self {
        Self { sick_hosts: faults.sick_hosts(), faults, recovering_hosts, ..self }
    }

    /// The fault of a replica, or else of its host.
    pub(crate) fn fault(&self, region: GroupId, id: u64) -> Option<HealthFault> {
        self.faults.get(region, id).or(self.sick_hosts.get(&(id % HOSTS_MAX)).copied())
    }

    /// Puts regions with unhealthy or too few replicas first, because only a few regions may move at a time.
    pub(crate) fn sort_by_urgency(&self, regions: &mut [GroupId]) {
        regions.sort_by_key(|region| {
            self.regions.get(region).is_none_or(|condition| condition.silent.is_empty())
                && self
                    .directory
                    .regions
                    .get(region)
                    .is_none_or(|placed| self.goals.replicas <= placed.replicas.len())
        });
    }

    fn host(&self, id: u64) -> Option<&HostInfo> {
        self.directory.hosts.get(&id)
    }

    fn silence(&self, host: u64) -> Duration {
        self.ages.silent_hosts.get(&host).copied().unwrap_or(Duration::MAX)
    }

    /// Whether a host may get something.
    fn is_well(&self, host: u64) -> bool {
        self.silence(host) < SILENT
            && !self.full_hosts.contains(&host)
            && self.host(host).is_some_and(|info| !info.leaves)
    }

    /// Whether a host is to lose what it has, and why.
    fn is_given_up(&self, host: u64) -> Option<&'static str> {
        match self.host(host) {
            Some(info) if info.leaves => Some("leaves"),
            _ if self.goals.gone_after <= self.silence(host) => Some("is gone"),
            _ if self.full_hosts.contains(&host) => Some("is full"),
            _ => None,
        }
    }

    fn bytes(&self, region: GroupId) -> u64 {
        BYTES_OF_REGION + self.regions.get(&region).map_or(0, |condition| condition.bytes)
    }

    /// How much data a host has.
    fn data(&self, host: u64) -> u64 {
        self.loads.get(&host).map_or(0, |(bytes, _)| *bytes)
    }

    /// How many requests a host gets.
    fn requests(&self, host: u64) -> u64 {
        self.loads.get(&host).map_or(0, |(_, requests)| *requests)
    }

    /// Whether something of this size should go from one host to another. For a small difference it would soon have to go back.
    fn is_better(&self, size: u64, (here, there): (u64, u64), difference_min: u64) -> bool {
        there + size + if self.is_exact { 0 } else { difference_min } < here
    }

    /// The host that should get a replica: in a zone where the region has none, if there is one, and with least to do. `without` is a replica that will
    /// be gone. A sick host is the last choice.
    fn target(&self, placed: &Placed, without: Option<u64>) -> Option<u64> {
        let staying = || placed.replicas.keys().filter(|id| Some(**id) != without).map(|id| id % HOSTS_MAX);
        let zones: BTreeSet<&str> =
            staying().filter_map(|host| self.host(host)).map(|info| info.zone.as_str()).collect();
        let free = self
            .directory
            .hosts
            .iter()
            .filter(|(id, _)| self.is_well(**id) && placed.hosts().all(|host| host != **id));
        let rank = |id: u64, zone: &str| {
            (self.sick_hosts.contains_key(&id), zones.contains(zone), self.data(id), id)
        };
        free.min_by_key(|(id, info)| rank(**id, &info.zone)).map(|(id, _)| *id)
    }
}

/// Decides what a region is to do next, and says why.
pub fn decide(known: &Known, region: GroupId) -> Decision {
    let Some(placed) = known.directory.regions.get(&region) else {
        return nothing(format!("region {region} is not known"));
    };
    let Some(condition) = known.regions.get(&region) else {
        return nothing("no leader has reported it yet".into());
    };
    if placed.region.is_closed {
        return nothing("it is merging into the previous region".into());
    }
    let behind = placed.region.next.and_then(|next| known.directory.regions.get(&next));
    if let Some(behind) = behind.filter(|behind| behind.region.is_closed) {
        return this(Plan::Merge, format!("region {} is closed for a merge", behind.region.id));
    }
    let next = next_leader(known, placed, condition);
    let leaving = placed.replicas.keys().filter_map(|id| Some((*id, known.is_given_up(id % HOSTS_MAX)?)));
    let left = leaving.min_by_key(|(id, _)| !condition.silent.contains(id));
    let decision = repair(known, placed, condition)
        .or_else(|| Some(leave(known, placed, condition, left?, next)))
        .or_else(|| count(known, placed, condition));
    match decision {
        Some(decision) if decision.plan.is_some() => decision,
        // A lack of hosts must not block splits and merges.
        Some(blocked) => {
            size(known, placed, condition).filter(|_| condition.lagging.is_empty()).unwrap_or(blocked)
        }
        None => size(known, placed, condition)
            .or_else(|| balance(known, placed, condition, next))
            .unwrap_or_else(|| nothing(describe_health(known, placed, condition))),
    }
}

fn describe_health(known: &Known, placed: &Placed, condition: &Condition) -> String {
    let fault = |id: &u64| check_health(id % HOSTS_MAX, known.fault(placed.region.id, *id)).err();
    placed.replicas.keys().find_map(fault).unwrap_or_else(|| match condition.silent.first() {
        Some(id) => format!("its replica on host {} is unhealthy", id % HOSTS_MAX),
        None => "all is well".into(),
    })
}

fn nothing(reason: String) -> Decision {
    Decision { plan: None, reason }
}

fn this(plan: Plan, reason: String) -> Decision {
    Decision { plan: Some(plan), reason }
}

/// The healthy replica on the host that leads least. A recovering host is the last choice.
fn next_leader(known: &Known, placed: &Placed, condition: &Condition) -> Option<u64> {
    let may_lead = |(id, votes): &(&u64, &bool)| {
        **votes
            && **id != condition.leader
            && !condition.lagging.contains(*id)
            && !condition.silent.contains(*id)
            && known.fault(placed.region.id, **id).is_none()
            && known.is_well(**id % HOSTS_MAX)
    };
    let fit = placed.replicas.iter().filter(may_lead);
    let rank = |host: u64| (known.recovering_hosts.contains(&host), known.requests(host));
    fit.min_by_key(|(id, _)| rank(**id % HOSTS_MAX)).map(|(id, _)| *id)
}

/// The host of a replica leaves, or is gone.
fn leave(
    known: &Known,
    placed: &Placed,
    condition: &Condition,
    (id, why): (u64, &str),
    next: Option<u64>,
) -> Decision {
    let (host, leads) = (id % HOSTS_MAX, id == condition.leader);
    if leads && let Some(next) = next {
        return this(Plan::Lead(next), format!("host {host} leads it and {why}"));
    }
    if known.goals.replicas < placed.replicas.len() && !leads {
        let works = |id: &u64| !condition.silent.contains(id) && known.silence(id % HOSTS_MAX) < SILENT;
        if works(&id) && placed.replicas.keys().filter(|id| works(id)).count() <= known.goals.replicas {
            return nothing(format!(
                "host {host} {why}, but its replica stays while another one is unhealthy"
            ));
        }
        return this(
            Plan::Remove(id),
            format!("host {host} {why}, and there are enough replicas without it"),
        );
    }
    match known.target(placed, Some(id)) {
        Some(target) => {
            this(Plan::Replace(id, target), format!("host {host} {why}: host {target} takes its place"))
        }
        None => nothing(format!("host {host} {why}, and no other host can take its place")),
    }
}

/// Whether a region has too few or too many replicas.
fn count(known: &Known, placed: &Placed, condition: &Condition) -> Option<Decision> {
    let (has, wanted) = (placed.replicas.len(), known.goals.replicas);
    if has < wanted {
        return Some(match known.target(placed, None) {
            Some(target) => {
                this(Plan::Add(target), format!("it has {has} of {wanted} replicas: host {target} gets one"))
            }
            None => nothing(format!("it has {has} of {wanted} replicas, and no other host is available")),
        });
    }
    // The leader that added it may have lost its leadership before the promotion.
    if let Some(id) = condition.lagging.first().copied().or(placed.learners().next()) {
        return Some(this(Plan::Promote(id), format!("replica {id} is catching up")));
    }
    if wanted < has {
        let others = placed.replicas.keys().filter(|id| **id != condition.leader);
        let is_sick = |id: u64| known.fault(placed.region.id, id).is_some();
        let fullest = others
            .max_by_key(|id| (condition.silent.contains(id), is_sick(**id), known.data(**id % HOSTS_MAX)))?;
        return Some(this(Plan::Remove(*fullest), format!("it has more than {wanted} replicas")));
    }
    None
}

/// Whether a region has too much to do, or so little that it can get the keys of the next one.
fn size(known: &Known, placed: &Placed, condition: &Condition) -> Option<Decision> {
    let (bytes, most) = (condition.bytes, known.goals.region_bytes_max);
    if most < bytes && !condition.has_one_key {
        return Some(this(Plan::Split(None), format!("it has {bytes} bytes; the limit is {most}")));
    }
    if let Some(key) = &condition.hot {
        let reason = format!("it gets {} requests per second", condition.load);
        return Some(this(Plan::Split(Some(key.clone())), reason));
    }
    let next = placed.region.next?;
    let behind = known.regions.get(&next)?.bytes;
    let is_small = known.ages.small_regions.get(&next).is_some_and(|time| known.goals.merge_after <= *time);
    // Half of what it may have, so that it is not soon split again.
    (is_small && bytes + behind < most / 2)
        .then(|| this(Plan::Merge, format!("the next region, {next}, has only {behind} bytes")))
}

/// Whether other hosts have less to do.
fn balance(known: &Known, placed: &Placed, condition: &Condition, next: Option<u64>) -> Option<Decision> {
    let leader = condition.leader;
    let next = next.filter(|id| !known.recovering_hosts.contains(&(id % HOSTS_MAX)));
    // A new leader of the directory has to hear everything from all hosts anew, and that for a load that comes and goes.
    if let Some(next) = next.filter(|_| placed.region.id != DIRECTORY) {
        let [here, there] = [leader, next].map(|id| known.requests(id % HOSTS_MAX));
        if known.is_better(LOAD_OF_REGION + condition.load, (here, there), LOAD_OF_REGION + here / 4) {
            let hosts = [leader, next].map(|id| id % HOSTS_MAX);
            let reason = format!("host {} has more load than host {}", hosts[0], hosts[1]);
            return Some(this(Plan::Lead(next), reason));
        }
    }
    let zones_without = |old: u64, new: u64| {
        let hosts = placed.hosts().filter(|host| *host != old).chain([new]);
        hosts.filter_map(|host| known.host(host)).map(|info| &info.zone).collect::<BTreeSet<_>>().len()
    };
    // The leader stays: if it gave its leadership away to go, it would soon get that back, because its host has less to do then.
    let mut moves = Vec::new();
    // While a replica is unhealthy, the quorum depends on the others.
    let is_unhealthy =
        |id: &u64| condition.silent.contains(id) || known.fault(placed.region.id, *id).is_some();
    let may_move = |id: &u64| is_unhealthy(id) || !placed.replicas.keys().any(is_unhealthy);
    for id in placed.replicas.keys().filter(|id| **id != leader && may_move(id)) {
        let to = known.target(placed, Some(*id)).filter(|host| !known.sick_hosts.contains_key(host))?;
        let from = id % HOSTS_MAX;
        moves.push((*id, from, to, zones_without(from, to).cmp(&zones_without(from, from))));
    }
    if let Some((id, from, to, _)) = moves.iter().find(|(.., zones)| zones.is_gt()) {
        return Some(this(Plan::Replace(*id, *to), format!("host {to} is in another zone than host {from}")));
    }
    moves.retain(|(.., zones)| zones.is_eq());
    let (id, from, to, _) = moves.into_iter().max_by_key(|(_, from, ..)| known.data(*from))?;
    let [here, there] = [from, to].map(|host| known.data(host));
    let bytes = known.bytes(placed.region.id);
    if !known.is_better(bytes, (here, there), bytes) {
        return None;
    }
    Some(this(Plan::Replace(id, to), format!("host {from} has {here} bytes, and host {to} has {there}")))
}

#[cfg(test)]
mod tests;
