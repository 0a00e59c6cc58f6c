//! `Status`: the view of a store that the command line, its JSON output and the dashboard show.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cli_common::format::escape;
use comfy_table::{Table, presets};
use openconsensus::GroupId;
use serde::Serialize;

use crate::control::{HostState, Overview};
use crate::directory::{DIRECTORY, HOSTS_MAX, Placed};
use crate::scheduler::Goals;

mod problems;

use problems::Problem;

/// How many problems are printed below a table.
const PROBLEMS_SHOWN_MAX: usize = 10;

/// The hosts and the regions of a store.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    pub(crate) hosts: Vec<Host>,
    /// In the order of their keys.
    pub(crate) regions: Vec<Region>,
    /// Region 0, once its leader has reported it.
    pub(crate) directory: Option<Region>,
    /// The first key of each range whose region no leader has reported.
    pub(crate) unlisted: Vec<String>,
    /// One line for each problem of a host, then for each unhealthy region, the worst first.
    problems: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Host {
    pub(crate) id: u64,
    address: String,
    zone: String,
    /// The host is draining or drained.
    leaves: bool,
    /// How many regions have a replica on it.
    pub(crate) regions: usize,
    /// How many of these replicas are learners that are catching up.
    copying: usize,
    /// How many regions it leads.
    leads: usize,
    /// The approximate size of its replicas.
    bytes: u64,
    state: HostState,
    /// Listed replicas that do not run on it.
    missing: u64,
    free_bytes: Option<u64>,
    deployment: Option<String>,
    /// Those of its regions that are not healthy, including the directory.
    degraded_regions: Vec<GroupId>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Region {
    id: GroupId,
    /// The start key, with non-text bytes escaped.
    start: String,
    /// The end key, exclusive; empty for no end.
    end: String,
    bytes: u64,
    /// The leader's host, if a live one has reported.
    leader: Option<u64>,
    hosts: Vec<u64>,
    /// Its pending order, with the reason.
    doing: Option<String>,
    /// Hosts whose replica is missing or has a fault.
    unhealthy: Vec<u64>,
    /// The name of each replica's fault, by host.
    faults: BTreeMap<u64, &'static str>,
    healthy_voters: usize,
    target_voters: usize,
    pub(crate) state: RegionState,
}

/// Ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RegionState {
    Leaderless,
    /// It has fewer healthy voters than its target.
    UnderReplicated,
    Healthy,
}

impl fmt::Display for RegionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leaderless => "leaderless",
            Self::UnderReplicated => "under-replicated",
            Self::Healthy => "healthy",
        })
    }
}

impl Region {
    fn of(overview: &Overview, placed: &Placed, show_key: fn(&[u8]) -> String) -> Self {
        let (id, condition) = (placed.region.id, overview.map.conditions.get(&placed.region.id));
        let is_up =
            |host: &u64| overview.hosts.get(host).is_none_or(|health| health.state != HostState::Down);
        let leader = condition.map(|condition| condition.leader % HOSTS_MAX).filter(is_up);
        let is_unhealthy =
            |replica: &&u64| overview.is_unhealthy(id, **replica) || overview.fault(id, **replica).is_some();
        let fault = |replica: &u64| Some((replica % HOSTS_MAX, overview.fault(id, *replica)?.name()));
        let healthy_voters =
            placed.replicas.iter().filter(|(replica, votes)| **votes && !is_unhealthy(replica)).count();
        let target_voters = Goals::default().replicas;
        let state = match leader {
            None => RegionState::Leaderless,
            Some(_) if healthy_voters < target_voters => RegionState::UnderReplicated,
            Some(_) => RegionState::Healthy,
        };
        Self {
            id,
            start: show_key(&placed.region.start),
            end: show_key(&placed.region.end),
            bytes: condition.map_or(0, |condition| condition.bytes),
            leader,
            hosts: hosts_of(placed.replicas.keys()),
            doing: overview.map.orders.get(&id).cloned(),
            unhealthy: hosts_of(placed.replicas.keys().filter(is_unhealthy)),
            faults: placed.replicas.keys().filter_map(fault).collect(),
            healthy_voters,
            target_voters,
            state,
        }
    }

    pub(crate) fn is_degraded(&self) -> bool {
        self.state != RegionState::Healthy
    }

    fn problem(&self) -> String {
        let Self { id, state, healthy_voters, target_voters, .. } = self;
        let name = if *id == DIRECTORY { " (the directory)" } else { "" };
        format!("region {id}{name} is {state}: {healthy_voters} of {target_voters} voters are healthy")
    }
}

/// Each host once, although one that rebuilds a replica has two.
fn hosts_of<'a>(replicas: impl Iterator<Item = &'a u64>) -> Vec<u64> {
    let mut seen = BTreeSet::new();
    replicas.map(|id| id % HOSTS_MAX).filter(|host| seen.insert(*host)).collect()
}

impl Status {
    pub(crate) fn of(overview: &Overview) -> Self {
        Self::new(overview, escape)
    }

    /// For viewers who are not authenticated. The boundaries of regions are the user's keys.
    pub(crate) fn without_keys(overview: &Overview) -> Self {
        Self::new(overview, |key| if key.is_empty() { "" } else { "…" }.into())
    }

    fn new(overview: &Overview, show_key: fn(&[u8]) -> String) -> Self {
        let map = &overview.map;
        let health = |host: &u64| overview.hosts.get(host).copied().unwrap_or_default();
        let regions: Vec<_> =
            map.directory.map().into_values().map(|placed| Region::of(overview, placed, show_key)).collect();
        let directory =
            map.directory.regions.get(&DIRECTORY).map(|placed| Region::of(overview, placed, show_key));
        let all = || directory.iter().chain(&regions);
        let hosts = map.directory.hosts.iter().map(|(id, info)| {
            let here = || all().filter(|region| region.hosts.contains(id));
            let learners = map.directory.regions.values().flat_map(Placed::learners);
            Host {
                id: *id,
                address: info.address.clone(),
                zone: info.zone.clone(),
                leaves: info.leaves,
                regions: here().count(),
                copying: learners.filter(|learner| learner % HOSTS_MAX == *id).count(),
                leads: all().filter(|region| region.leader == Some(*id)).count(),
                bytes: here().map(|region| region.bytes).sum(),
                state: health(id).state,
                missing: health(id).missing,
                free_bytes: health(id).free_bytes,
                deployment: overview.deployment.map(|id| format!("{:032x}", id.bits())),
                degraded_regions: here()
                    .filter(|region| region.is_degraded())
                    .map(|region| region.id)
                    .collect(),
                problems: Problem::of(overview, *id),
            }
        });
        let hosts: Vec<Host> = hosts.collect();
        let sick = hosts.iter().flat_map(|host| host.problems.iter().map(|problem| problem.warning(host.id)));
        let unlisted: Vec<_> = map.directory.gaps().iter().map(|key| show_key(key)).collect();
        let mut degraded: Vec<_> = all().filter(|region| region.is_degraded()).collect();
        degraded.sort_by_key(|region| (region.state, region.healthy_voters));
        let gaps =
            unlisted.iter().map(|key| format!("no leader has reported the region that starts at \"{key}\""));
        let problems = sick.chain(gaps).chain(degraded.into_iter().map(Region::problem)).collect();
        Self { hosts, regions, directory, unlisted, problems }
    }

    /// The table, followed by the worst problems.
    pub(crate) fn with_problems(&self, table: &Table) -> String {
        let mut lines = vec![table.to_string()];
        lines.extend(
            self.problems.iter().take(PROBLEMS_SHOWN_MAX).map(|problem| format!("warning: {problem}")),
        );
        if PROBLEMS_SHOWN_MAX < self.problems.len() {
            lines.push(format!("warning: {} more problems", self.problems.len() - PROBLEMS_SHOWN_MAX));
        }
        lines.join("\n")
    }

    pub(crate) fn host_table(&self) -> Table {
        let mut table = table(&[
            "host", "address", "zone", "regions", "leads", "MiB", "state", "missing", "free MiB", "notes",
        ]);
        for host in &self.hosts {
            let state = host.state.to_string();
            let kinds = host.problems.iter().map(|problem| problem.kind).filter(|kind| *kind != state);
            let note = kinds.chain(host.leaves.then_some("leaves")).collect::<Vec<_>>().join(" ");
            table.add_row([
                &host.id.to_string(),
                &host.address,
                &host.zone,
                &host.regions.to_string(),
                &host.leads.to_string(),
                &(host.bytes >> 20).to_string(),
                &state,
                &host.missing.to_string(),
                &host.free_bytes.map_or_else(|| "?".into(), |bytes| (bytes >> 20).to_string()),
                &note,
            ]);
        }
        table
    }

    pub(crate) fn region_table(&self) -> Table {
        let mut table =
            table(&["region", "from", "to", "MiB", "leader", "hosts", "unhealthy", "voters", "state", ""]);
        for region in &self.regions {
            let list = |hosts: &[u64]| hosts.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
            table.add_row([
                &region.id.to_string(),
                &region.start,
                &region.end,
                &(region.bytes >> 20).to_string(),
                &region.leader.map_or_else(|| "?".into(), |leader| leader.to_string()),
                &list(&region.hosts),
                &list(&region.unhealthy),
                &format!("{}/{}", region.healthy_voters, region.target_voters),
                &region.state.to_string(),
                region.doing.as_deref().unwrap_or_default(),
            ]);
        }
        table
    }
}

fn table(head: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(head);
    table
}

#[cfg(test)]
mod tests {
    use openconsensus::HealthFault;

    use super::*;
    use crate::control::HostHealth;
    use crate::directory::{Directory, HostInfo, replica_id};
    use crate::protocol::Map;
    use crate::scheduler::Condition;

    #[test]
    fn host_totals_match_region_totals() {
        let mut map =
            Map { directory: Directory::default(), conditions: BTreeMap::new(), orders: BTreeMap::new() };
        for host in 1..=4 {
            let info = HostInfo { address: format!("host-{host}"), zone: String::new(), leaves: false };
            map.directory.hosts.insert(host, info);
        }
        for region in 1..=8 {
            // Three replicas each, of which the last is a learner.
            let hosts = (0..3).map(|place| 1 + (region + place) % 4);
            let replicas = hosts.zip([true, true, false]);
            let replicas: BTreeMap<_, _> =
                replicas.map(|(host, votes)| (replica_id(region, host), votes)).collect();
            let leader = replica_id(region, 1 + region % 4);
            let region =
                crate::region::Region { id: region, start: vec![region as u8], ..Default::default() };
            map.conditions
                .insert(region.id, Condition { leader, bytes: 10 * region.id, ..Default::default() });
            map.directory.regions.insert(region.id, Placed { region, replicas, members_at: 1 });
        }
        let Status { hosts, regions, .. } = Status::of(&Overview::of(map));
        let sum = |of: fn(&Host) -> usize| hosts.iter().map(of).sum::<usize>();
        assert_eq!((sum(|host| host.regions), sum(|host| host.leads), sum(|host| host.copying)), (24, 8, 8));
        assert!(hosts.iter().all(|host| (host.regions, host.leads, host.copying) == (6, 2, 2)));
        let bytes: u64 = regions.iter().map(|region| region.bytes).sum();
        assert_eq!(hosts.iter().map(|host| host.bytes).sum::<u64>(), 3 * bytes);
    }

    #[test]
    fn regions_without_a_leader_or_enough_healthy_voters_are_problems() {
        let mut map =
            Map { directory: Directory::default(), conditions: BTreeMap::new(), orders: BTreeMap::new() };
        map.directory
            .hosts
            .insert(1, HostInfo { address: String::new(), zone: String::new(), leaves: false });
        for (id, start, end, voters) in [(0, "", "", 2), (1, "", "a", 3), (2, "a", "b", 2), (3, "b", "c", 3)]
        {
            let region =
                crate::region::Region { id, start: start.into(), end: end.into(), ..Default::default() };
            let replicas = (1..=voters).map(|host| (host, true)).collect();
            map.directory.regions.insert(id, Placed { region, replicas, members_at: 1 });
            map.conditions.insert(id, Condition { leader: 1, ..Default::default() });
        }
        map.conditions.remove(&3);
        let faulty = [(3, 2), (3, 3)].into();
        let status = Status::of(&Overview { faulty, ..Overview::of(map) });
        assert_eq!(
            status.problems,
            [
                "no leader has reported the region that starts at \"c\"",
                "region 3 is leaderless: 1 of 3 voters are healthy",
                "region 0 (the directory) is under-replicated: 2 of 3 voters are healthy",
                "region 2 is under-replicated: 2 of 3 voters are healthy",
            ]
        );
        let json = serde_json::to_value(&status).unwrap();
        assert_eq!(
            [0, 1, 2].map(|place| json["regions"][place]["state"].clone()),
            ["healthy", "under-replicated", "leaderless"]
        );
        assert_eq!(status.regions[2].unhealthy, [2, 3]);
        assert_eq!(status.hosts[0].degraded_regions, [0, 2, 3]);
    }

    #[test]
    fn warnings_name_the_host_the_cause_and_the_remedy() {
        let mut map =
            Map { directory: Directory::default(), conditions: BTreeMap::new(), orders: BTreeMap::new() };
        // Hosts 4 and 5 are down and have no replicas. Host 5 is retired.
        let mut hosts = BTreeMap::new();
        for host in 1..=5 {
            let info = HostInfo { address: String::new(), zone: String::new(), leaves: host == 5 };
            map.directory.hosts.insert(host, info);
            let state = if host < 4 { HostState::Up } else { HostState::Down };
            hosts.insert(host, HostHealth { state, ..HostHealth::default() });
        }
        let (region, replicas) =
            (crate::region::Region::of_all_keys(1), [1, 2, 3].map(|id| (id, true)).into());
        map.directory.regions.insert(1, Placed { region, replicas, members_at: 1 });
        map.conditions.insert(1, Condition { leader: 1, ..Default::default() });
        let fault = HealthFault::ApplySlow;
        let faults = [((1, 2), fault)].into_iter().collect();
        let status = Status::of(&Overview { hosts, faults, ..Overview::of(map) });

        let text = status.with_problems(&status.host_table());
        let warnings: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("warning: ")).collect();
        assert_eq!(warnings.len(), 3, "{text}");
        assert_eq!(warnings[0], format!("host 2 is unhealthy in region 1: {fault}; {}", fault.remedy()));
        assert!(warnings[1].starts_with("host 4 is unhealthy: it has stopped reporting; check"), "{text}");
        assert_eq!(warnings[2], "region 1 is under-replicated: 2 of 3 voters are healthy");
        let json = serde_json::to_value(&status).unwrap();
        let (cause, remedy) = (fault.to_string(), fault.remedy());
        assert_eq!(
            json["hosts"][1]["problems"],
            serde_json::json!([{ "kind": "apply_slow", "cause": cause, "remedy": remedy, "regions": [1] }])
        );
        assert_eq!(json["regions"][0]["faults"]["2"], "apply_slow");
    }
}
