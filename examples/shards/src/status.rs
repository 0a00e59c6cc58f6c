//! `Status`: what people are shown of a store, as a table, as JSON, or on a page.

use comfy_table::{Table, presets};
use kv::format::escape;
use openconsensus::GroupId;
use serde::Serialize;

use crate::control::{HostState, Overview};
use crate::directory::HOSTS_MAX;
use crate::scheduler::Goals;

/// The hosts and the regions of a store.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    pub(crate) hosts: Vec<Host>,
    /// In the order of their keys.
    pub(crate) regions: Vec<Region>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Host {
    pub(crate) id: u64,
    address: String,
    zone: String,
    /// It is to lose all that it has.
    leaves: bool,
    /// How many regions have a replica there.
    pub(crate) regions: usize,
    /// How many of these replicas do not have all data yet, and do not vote.
    copying: usize,
    /// How many regions it leads.
    leads: usize,
    /// The data of its replicas, about.
    bytes: u64,
    state: HostState,
    /// Listed replicas that do not run on it.
    missing: u64,
    free_bytes: Option<u64>,
    deployment: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Region {
    id: GroupId,
    /// The first key. Bytes that are no text are escaped.
    start: String,
    /// The first key behind it; empty: there is none.
    end: String,
    bytes: u64,
    /// The host that leads it, if one has said so.
    leader: Option<u64>,
    hosts: Vec<u64>,
    /// What it is doing, and why.
    doing: Option<String>,
    /// Hosts whose replica is missing, stalled or unreachable.
    unhealthy: Vec<u64>,
    healthy_voters: usize,
}

impl Region {
    pub(crate) fn is_degraded(&self) -> bool {
        self.leader.is_none() || self.healthy_voters < Goals::default().replicas
    }
}

impl Status {
    pub(crate) fn of(overview: &Overview) -> Self {
        let map = &overview.map;
        let health = |host: &u64| overview.hosts.get(host).copied().unwrap_or_default();
        let leader = |region: &GroupId| {
            Some(map.conditions.get(region)?.leader % HOSTS_MAX)
                .filter(|host| health(host).state != HostState::Down)
        };
        let bytes = |region: &GroupId| map.conditions.get(region).map_or(0, |condition| condition.bytes);
        let hosts = map.directory.hosts.iter().map(|(id, info)| {
            // The replicas on this host: of which region each is, and whether it votes.
            let replicas = map.directory.regions.iter().flat_map(|(region, placed)| {
                placed.replicas.iter().map(move |(replica, votes)| (region, replica % HOSTS_MAX, *votes))
            });
            let here: Vec<_> = replicas.filter(|(_, host, _)| host == id).collect();
            Host {
                id: *id,
                address: info.address.clone(),
                zone: info.zone.clone(),
                leaves: info.leaves,
                regions: here.len(),
                copying: here.iter().filter(|(.., votes)| !votes).count(),
                leads: map.conditions.keys().filter(|region| leader(region) == Some(*id)).count(),
                bytes: here.iter().map(|(region, ..)| bytes(region)).sum(),
                state: health(id).state,
                missing: health(id).missing,
                free_bytes: health(id).free_bytes,
                deployment: overview.deployment.map(|id| format!("{:032x}", id.bits())),
            }
        });
        let regions = map.directory.map().into_values().map(|placed| {
            let id = placed.region.id;
            let is_unhealthy = |replica: &&u64| {
                health(&(*replica % HOSTS_MAX)).state == HostState::Down
                    || map.conditions.get(&id).is_some_and(|condition| condition.silent.contains(replica))
            };
            Region {
                id,
                start: escape(&placed.region.start).to_string(),
                end: escape(&placed.region.end).to_string(),
                bytes: bytes(&id),
                leader: leader(&id),
                hosts: placed.hosts().collect(),
                doing: map.orders.get(&id).cloned(),
                unhealthy: placed.replicas.keys().filter(is_unhealthy).map(|id| id % HOSTS_MAX).collect(),
                healthy_voters: placed
                    .replicas
                    .iter()
                    .filter(|(id, votes)| **votes && !is_unhealthy(id))
                    .count(),
            }
        });
        Self { hosts: hosts.collect(), regions: regions.collect() }
    }

    pub(crate) fn host_table(&self) -> Table {
        let mut table = table(&[
            "host", "address", "zone", "regions", "leads", "MiB", "state", "missing", "free MiB", "",
        ]);
        for host in &self.hosts {
            let note = if host.leaves { "leaves" } else { "" };
            table.add_row([
                &host.id.to_string(),
                &host.address,
                &host.zone,
                &host.regions.to_string(),
                &host.leads.to_string(),
                &(host.bytes >> 20).to_string(),
                &host.state.to_string(),
                &host.missing.to_string(),
                &host.free_bytes.map_or_else(|| "?".into(), |bytes| (bytes >> 20).to_string()),
                note,
            ]);
        }
        table
    }

    pub(crate) fn region_table(&self) -> Table {
        let mut table = table(&["region", "from", "to", "MiB", "leader", "hosts", "unhealthy", ""]);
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
    use std::collections::BTreeMap;

    use super::*;
    use crate::directory::{Directory, HostInfo, Placed, replica_id};
    use crate::protocol::Map;
    use crate::scheduler::Condition;

    #[test]
    fn what_hosts_have_is_the_sum_of_what_regions_have_on_them() {
        let mut map =
            Map { directory: Directory::default(), conditions: BTreeMap::new(), orders: BTreeMap::new() };
        for host in 1..=4 {
            let info = HostInfo { address: format!("host-{host}"), zone: String::new(), leaves: false };
            map.directory.hosts.insert(host, info);
        }
        for region in 1..=8 {
            // Three replicas each, and the last one is still copied.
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
        let Status { hosts, regions } =
            Status::of(&Overview { deployment: None, map, hosts: BTreeMap::new() });
        let sum = |of: fn(&Host) -> usize| hosts.iter().map(of).sum::<usize>();
        assert_eq!((sum(|host| host.regions), sum(|host| host.leads), sum(|host| host.copying)), (24, 8, 8));
        assert!(hosts.iter().all(|host| (host.regions, host.leads, host.copying) == (6, 2, 2)));
        let bytes: u64 = regions.iter().map(|region| region.bytes).sum();
        assert_eq!(hosts.iter().map(|host| host.bytes).sum::<u64>(), 3 * bytes);
    }
}
