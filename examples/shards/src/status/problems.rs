//! What is wrong with a host, and what an operator should do.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{GroupId, HealthFault};
use serde::Serialize;

use crate::control::{HostState, Overview};
use crate::directory::HOSTS_MAX;

/// How many regions a warning names.
const REGIONS_SHOWN_MAX: usize = 5;

#[derive(Debug, Serialize)]
pub(crate) struct Problem {
    /// `down`, `full`, `wiped`, `missing`, or the name of a [`HealthFault`].
    pub(crate) kind: &'static str,
    pub(crate) cause: String,
    pub(crate) remedy: &'static str,
    /// The regions whose replicas have the fault. Empty if the problem is the whole host's.
    regions: BTreeSet<GroupId>,
}

impl Problem {
    /// The problems of `host`, the most serious first.
    pub(super) fn of(overview: &Overview, host: u64) -> Vec<Self> {
        let directory = &overview.map.directory;
        let health = overview.hosts.get(&host).copied().unwrap_or_default();
        let is_retired = directory.hosts.get(&host).is_some_and(|info| info.leaves)
            && directory.regions.values().all(|placed| placed.hosts().all(|other| other != host));
        if is_retired {
            return Vec::new();
        }
        let whole =
            |kind, cause: &str, remedy| Self { kind, cause: cause.into(), remedy, regions: [].into() };
        let mut problems = Vec::from_iter(match health.state {
            // These two explain all faults of the host's replicas.
            HostState::Down => {
                let remedy = "check its process, its CPU and its network, or retire it with `shards drain`";
                return vec![whole("down", "it has stopped reporting", remedy)];
            }
            HostState::Wiped => {
                let remedy = "wait until the scheduler has rebuilt its replicas";
                return vec![whole("wiped", "it has lost its data directory", remedy)];
            }
            HostState::Full => {
                Some(whole("full", "its disk is almost full", "free disk space, or add a host"))
            }
            HostState::Up | HostState::Unknown => None,
        });
        if 0 < health.missing {
            let remedy = "wait until the scheduler has replaced them, and check the host's log";
            problems.push(whole("missing", "some of its replicas do not run", remedy));
        }
        let mut faults: BTreeMap<HealthFault, BTreeSet<GroupId>> = BTreeMap::new();
        for ((region, _), fault) in overview.faults.iter().filter(|((_, id), _)| id % HOSTS_MAX == host) {
            faults.entry(fault).or_default().insert(region);
        }
        problems.extend(faults.into_iter().map(|(fault, regions)| Self {
            kind: fault.name(),
            cause: fault.to_string(),
            remedy: fault.remedy(),
            regions,
        }));
        problems
    }

    pub(super) fn warning(&self, host: u64) -> String {
        let Self { cause, remedy, regions, .. } = self;
        let shown: Vec<_> = regions.iter().take(REGIONS_SHOWN_MAX).map(u64::to_string).collect();
        let place = match (regions.len(), shown.join(", ")) {
            (0, _) => String::new(),
            (1, shown) => format!(" in region {shown}"),
            (..=REGIONS_SHOWN_MAX, shown) => format!(" in regions {shown}"),
            (count, shown) => format!(" in regions {shown} and {} more", count - REGIONS_SHOWN_MAX),
        };
        format!("host {host} is unhealthy{place}: {cause}; {remedy}")
    }
}
