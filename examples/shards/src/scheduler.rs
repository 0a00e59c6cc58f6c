//! The scheduler: chooses each region's next step, to keep all regions fully replicated on live hosts and to
//! balance data and load.
//!
//! It is a pure function of the directory's view. [`decide`] always gives a reason, even if it plans nothing;
//! `shards why` prints it.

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

/// A host that has been silent for this long receives no replicas and no leaderships.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a host may be silent before it is down. A long election timeout means that the operator expects
/// long pauses.
pub(crate) fn down_after(election_timeout_ms: u64) -> Duration {
    SILENCE_MAX.max(6 * Duration::from_millis(election_timeout_ms))
}

/// Added to each region's size, so that a host with many empty regions does not count as empty.
const REGION_BASE_BYTES: u64 = 1 << 20;

/// Added to each region's requests per second, so that leaders are balanced in an idle store too.
const REGION_BASE_LOAD: u64 = 64;

/// A region must be smaller than this to merge, because its data goes into one entry of its neighbour's log.
pub(crate) const MERGED_BYTES_MAX: u64 = 1 << 20;

/// The scheduler's targets and thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("scheduler config"))]
pub struct Goals {
    /// The replication factor.
    pub replicas: usize,
    /// A region with more bytes is split.
    pub region_bytes_max: u64,
    /// A region with more requests per second is split.
    pub region_load_max: u64,
    /// A region that has been small and idle for this long merges into the previous one.
    pub merge_after: Duration,
    /// The replicas of a host that has been silent for this long are replaced.
    pub gone_after: Duration,
    /// How long MVCC versions stay readable. A transaction must commit within half of it, and a client must
    /// stop retrying a request before it ends.
    pub kept_for: Duration,
}

impl Default for Goals {
    fn default() -> Self {
        Self {
            replicas: 3,
            region_bytes_max: 64 << 20,
            region_load_max: 4000,
            merge_after: Duration::from_mins(10),
            gone_after: Duration::from_mins(1),
            kept_for: Duration::from_mins(10),
        }
    }
}

/// The part of a region leader's report that the directory keeps only in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("region heartbeat"))]
pub struct Condition {
    /// The leader's replica id.
    pub leader: u64,
    /// The leader's term. The directory ignores a condition from an earlier term.
    pub term: Term,
    /// The approximate size of the region's data.
    pub bytes: u64,
    /// The region has a single key, and cannot be split.
    pub has_one_key: bool,
    /// Approximate requests per second.
    pub load: u64,
    /// The key that would halve the load, if the load exceeds [`Goals::region_load_max`].
    pub hot: Option<Key>,
    /// The learners, which are still catching up.
    pub lagging: BTreeSet<u64>,
    /// Replicas that make no progress: they are unreachable or stalled, or have lost their data.
    pub silent: BTreeSet<u64>,
    /// The start timestamp of the oldest transaction with a long-held lock, if there is one.
    pub old_lock: Option<Timestamp>,
}

/// How long hosts, replicas and regions have been in states that trigger scheduling.
#[derive(Clone, Debug, Default)]
pub struct Ages {
    /// How long each host has been silent.
    pub silent_hosts: BTreeMap<u64, Duration>,
    /// How long each replica has been unhealthy, by region and replica id.
    pub silent_replicas: BTreeMap<(GroupId, u64), Duration>,
    /// How long each region has been small and idle.
    pub small_regions: BTreeMap<GroupId, Duration>,
}

/// The scheduler's input: a snapshot of the directory's view.
#[derive(Clone, Debug)]
#[doc(alias("cluster view"))]
pub struct Known {
    directory: Directory,
    regions: BTreeMap<GroupId, Condition>,
    ages: Ages,
    goals: Goals,
    /// Whether balancing also evens out small differences between hosts.
    is_exact: bool,
    /// By host: the bytes of its replicas, and the requests per second of the regions that it leads.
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

/// A region's next step. The directory turns it into an [`Order`](crate::order::Order).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Add a replica on this host.
    Add(u64),
    /// Promote this learner once it has caught up.
    Promote(u64),
    /// Remove this replica.
    Remove(u64),
    /// Replace a replica (first field) with a new one on a host (second field).
    Replace(u64, u64),
    /// Transfer leadership to this replica.
    Lead(u64),
    /// Merge the next region into this one.
    Merge,
    /// Split before this key, or at the middle of the data.
    Split(Option<Key>),
}

/// The scheduler's plan for a region, and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// `None` if there is nothing to do, or nothing can be done.
    pub plan: Option<Plan>,
    /// A human-readable explanation.
    pub reason: String,
}

impl Known {
    /// Combines the directory's state with the leaders' latest reports. With `is_exact`, balancing also evens
    /// out small differences between hosts.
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
            loads.entry(condition.leader % HOSTS_MAX).or_default().1 += REGION_BASE_LOAD + condition.load;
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

    /// Whether a host may receive replicas and leaderships.
    fn is_schedulable(&self, host: u64) -> bool {
        self.is_up(host)
            && !self.full_hosts.contains(&host)
            && self.host(host).is_some_and(|info| !info.leaves)
    }

    pub(crate) fn is_up(&self, host: u64) -> bool {
        self.silence(host) < SILENCE_MAX
    }

    /// Why all replicas must move off a host, if they must.
    fn eviction_cause(&self, host: u64) -> Option<&'static str> {
        match self.host(host) {
            Some(info) if info.leaves => Some("is draining"),
            _ if self.goals.gone_after <= self.silence(host) => Some("is gone"),
            _ if self.full_hosts.contains(&host) => Some("is full"),
            _ => None,
        }
    }

    fn bytes(&self, region: GroupId) -> u64 {
        REGION_BASE_BYTES + self.regions.get(&region).map_or(0, |condition| condition.bytes)
    }

    /// The weighted size of a host's replicas.
    fn host_bytes(&self, host: u64) -> u64 {
        self.loads.get(&host).map_or(0, |(bytes, _)| *bytes)
    }

    /// The weighted load of the regions that a host leads.
    fn host_load(&self, host: u64) -> u64 {
        self.loads.get(&host).map_or(0, |(_, load)| *load)
    }

    /// Whether moving `size` narrows the gap between two hosts by enough. Without `difference_min`, small
    /// fluctuations would move it back.
    fn is_worth_moving(&self, size: u64, (source, destination): (u64, u64), difference_min: u64) -> bool {
        destination + size + if self.is_exact { 0 } else { difference_min } < source
    }

    /// The best host for a new replica: preferably in a zone that the region does not use, then the one with
    /// the least data. A sick host is the last choice. `without` is a replica that the new one replaces.
    fn target(&self, placed: &Placed, without: Option<u64>) -> Option<u64> {
        let staying = || placed.replicas.keys().filter(|id| Some(**id) != without).map(|id| id % HOSTS_MAX);
        let zones: BTreeSet<&str> =
            staying().filter_map(|host| self.host(host)).map(|info| info.zone.as_str()).collect();
        let candidates = self
            .directory
            .hosts
            .iter()
            .filter(|(id, _)| self.is_schedulable(**id) && placed.hosts().all(|host| host != **id));
        let rank = |id: u64, zone: &str| {
            (self.sick_hosts.contains_key(&id), zones.contains(zone), self.host_bytes(id), id)
        };
        candidates.min_by_key(|(id, info)| rank(**id, &info.zone)).map(|(id, _)| *id)
    }
}

/// Chooses a region's next step, and gives the reason.
pub fn decide(known: &Known, region: GroupId) -> Decision {
    let Some(placed) = known.directory.regions.get(&region) else {
        return no_plan(format!("region {region} is not known"));
    };
    let Some(condition) = known.regions.get(&region) else {
        return no_plan("no leader has reported it yet".into());
    };
    if placed.region.is_closed {
        return no_plan("it is merging into the previous region".into());
    }
    let right = placed.region.next.and_then(|next| known.directory.regions.get(&next));
    if let Some(right) = right.filter(|right| right.region.is_closed) {
        return with_plan(Plan::Merge, format!("region {} is closed for a merge", right.region.id));
    }
    let next = next_leader(known, placed, condition);
    let leaving = placed.replicas.keys().filter_map(|id| Some((*id, known.eviction_cause(id % HOSTS_MAX)?)));
    let evicted = leaving.min_by_key(|(id, _)| !condition.silent.contains(id));
    let decision = repair(known, placed, condition)
        .or_else(|| Some(evict(known, placed, condition, evicted?, next)))
        .or_else(|| check_replica_count(known, placed, condition));
    match decision {
        Some(decision) if decision.plan.is_some() => decision,
        // A lack of hosts must not block splits and merges.
        Some(blocked) => {
            check_size(known, placed, condition).filter(|_| condition.lagging.is_empty()).unwrap_or(blocked)
        }
        None => check_size(known, placed, condition)
            .or_else(|| balance(known, placed, condition, next))
            .unwrap_or_else(|| no_plan(describe_health(known, placed, condition))),
    }
}

fn describe_health(known: &Known, placed: &Placed, condition: &Condition) -> String {
    let fault = |id: &u64| check_health(id % HOSTS_MAX, known.fault(placed.region.id, *id)).err();
    placed.replicas.keys().find_map(fault).unwrap_or_else(|| match condition.silent.first() {
        Some(id) => format!("its replica on host {} is unhealthy", id % HOSTS_MAX),
        None => "it is healthy and needs no change".into(),
    })
}

fn no_plan(reason: String) -> Decision {
    Decision { plan: None, reason }
}

fn with_plan(plan: Plan, reason: String) -> Decision {
    Decision { plan: Some(plan), reason }
}

/// The healthy voter on the host with the least leader load. A recovering host is the last choice.
fn next_leader(known: &Known, placed: &Placed, condition: &Condition) -> Option<u64> {
    let may_lead = |(id, votes): &(&u64, &bool)| {
        **votes
            && **id != condition.leader
            && !condition.lagging.contains(*id)
            && !condition.silent.contains(*id)
            && known.fault(placed.region.id, **id).is_none()
            && known.is_schedulable(**id % HOSTS_MAX)
    };
    let candidates = placed.replicas.iter().filter(may_lead);
    let rank = |host: u64| (known.recovering_hosts.contains(&host), known.host_load(host));
    candidates.min_by_key(|(id, _)| rank(**id % HOSTS_MAX)).map(|(id, _)| *id)
}

/// Moves a replica off a host that is draining, gone or full. A leader transfers its leadership first.
fn evict(
    known: &Known,
    placed: &Placed,
    condition: &Condition,
    (id, cause): (u64, &str),
    next: Option<u64>,
) -> Decision {
    let (host, leads) = (id % HOSTS_MAX, id == condition.leader);
    if leads && let Some(next) = next {
        return with_plan(Plan::Lead(next), format!("host {host} leads it and {cause}"));
    }
    if known.goals.replicas < placed.replicas.len() && !leads {
        let works = |id: &u64| !condition.silent.contains(id) && known.silence(id % HOSTS_MAX) < SILENCE_MAX;
        if works(&id) && placed.replicas.keys().filter(|id| works(id)).count() <= known.goals.replicas {
            return no_plan(format!(
                "host {host} {cause}, but its replica stays while another one is unhealthy"
            ));
        }
        return with_plan(
            Plan::Remove(id),
            format!("host {host} {cause}, and there are enough replicas without it"),
        );
    }
    match known.target(placed, Some(id)) {
        Some(target) => with_plan(
            Plan::Replace(id, target),
            format!("host {host} {cause}: moving its replica to host {target}"),
        ),
        None => no_plan(format!("host {host} {cause}, and no other host can take its replica")),
    }
}

/// Adds, promotes or removes a replica to reach the replication factor.
fn check_replica_count(known: &Known, placed: &Placed, condition: &Condition) -> Option<Decision> {
    let (has, wanted) = (placed.replicas.len(), known.goals.replicas);
    if has < wanted {
        return Some(match known.target(placed, None) {
            Some(target) => with_plan(
                Plan::Add(target),
                format!("it has {has} of {wanted} replicas: adding one on host {target}"),
            ),
            None => no_plan(format!("it has {has} of {wanted} replicas, and no other host is available")),
        });
    }
    // The leader that added it may have lost its leadership before the promotion.
    if let Some(id) = condition.lagging.first().copied().or(placed.learners().next()) {
        return Some(with_plan(Plan::Promote(id), format!("replica {id} is catching up")));
    }
    if wanted < has {
        let others = placed.replicas.keys().filter(|id| **id != condition.leader);
        let is_sick = |id: u64| known.fault(placed.region.id, id).is_some();
        let fullest = others.max_by_key(|id| {
            (condition.silent.contains(id), is_sick(**id), known.host_bytes(**id % HOSTS_MAX))
        })?;
        return Some(with_plan(Plan::Remove(*fullest), format!("it has more than {wanted} replicas")));
    }
    None
}

/// Splits a large or hot region, or merges a small next region into this one.
fn check_size(known: &Known, placed: &Placed, condition: &Condition) -> Option<Decision> {
    let (bytes, bytes_max) = (condition.bytes, known.goals.region_bytes_max);
    if bytes_max < bytes && !condition.has_one_key {
        return Some(with_plan(Plan::Split(None), format!("it has {bytes} bytes; the limit is {bytes_max}")));
    }
    if let Some(key) = &condition.hot {
        let reason = format!("it gets {} requests per second", condition.load);
        return Some(with_plan(Plan::Split(Some(key.clone())), reason));
    }
    let next = placed.region.next?;
    let right = known.regions.get(&next)?.bytes;
    let is_small = known.ages.small_regions.get(&next).is_some_and(|time| known.goals.merge_after <= *time);
    // At most half the split size, so that the merged region does not soon split again.
    (is_small && bytes + right < bytes_max / 2)
        .then(|| with_plan(Plan::Merge, format!("the next region, {next}, has only {right} bytes")))
}

/// Balances leaders, then zones, then data.
fn balance(known: &Known, placed: &Placed, condition: &Condition, next: Option<u64>) -> Option<Decision> {
    let leader = condition.leader;
    let next = next.filter(|id| !known.recovering_hosts.contains(&(id % HOSTS_MAX)));
    // The directory's leader stays: a new one needs full reports from all hosts, which a transient load does
    // not justify.
    if let Some(next) = next.filter(|_| placed.region.id != DIRECTORY) {
        let [source, destination] = [leader, next].map(|id| known.host_load(id % HOSTS_MAX));
        if known.is_worth_moving(
            REGION_BASE_LOAD + condition.load,
            (source, destination),
            REGION_BASE_LOAD + source / 4,
        ) {
            let hosts = [leader, next].map(|id| id % HOSTS_MAX);
            let reason = format!("host {} has more load than host {}", hosts[0], hosts[1]);
            return Some(with_plan(Plan::Lead(next), reason));
        }
    }
    let zones_without = |old: u64, new: u64| {
        let hosts = placed.hosts().filter(|host| *host != old).chain([new]);
        hosts.filter_map(|host| known.host(host)).map(|info| &info.zone).collect::<BTreeSet<_>>().len()
    };
    // Only followers move. A leader would have to transfer its leadership first, and leader balancing would
    // then transfer it back.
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
        return Some(with_plan(
            Plan::Replace(*id, *to),
            format!("host {to} is in another zone than host {from}"),
        ));
    }
    moves.retain(|(.., zones)| zones.is_eq());
    let (id, from, to, _) = moves.into_iter().max_by_key(|(_, from, ..)| known.host_bytes(*from))?;
    let [source, destination] = [from, to].map(|host| known.host_bytes(host));
    let bytes = known.bytes(placed.region.id);
    if !known.is_worth_moving(bytes, (source, destination), bytes) {
        return None;
    }
    Some(with_plan(
        Plan::Replace(id, to),
        format!("host {from} has {source} bytes, and host {to} has {destination}"),
    ))
}

#[cfg(test)]
mod tests;
