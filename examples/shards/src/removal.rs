//! Decides whether a host can be taken away now: stopped, wiped or destroyed.
//!
//! The directory's view may be stale, so it proves nothing. Each region's leader commits an entry instead,
//! and reports the voters that have stored it. The confirmed regions must cover all keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use futures::future::join_all;
use openconsensus::{AsyncRuntime, GroupId};
use serde::Serialize;

use crate::client::{Client, Error};
use crate::control::{Confirmation, HostState, Outcome, Overview, Query};
use crate::directory::{DIRECTORY, HOSTS_MAX};
use crate::protocol::Transport;
use crate::region::Key;

/// A reason not to take a host away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The region that it concerns, if there is one. Region 0 is the directory.
    pub region: Option<GroupId>,
    /// `false` if the region's state could not be established.
    pub certain: bool,
    /// A human-readable explanation.
    pub reason: String,
}

impl Blocker {
    pub(crate) fn unknown(region: Option<GroupId>, reason: String) -> Self {
        Self { region, certain: false, reason }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.region {
            Some(DIRECTORY) => write!(f, "region {DIRECTORY} (the directory): {}", self.reason),
            Some(region) => write!(f, "region {region}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// The responses of all hosts to one request for confirmations.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) confirmed: BTreeMap<GroupId, Confirmation>,
    /// Why a host sent none.
    failures: BTreeMap<u64, String>,
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// The reasons not to take `host` away now. None means that every region has just proved a quorum of
    /// working voters without it.
    ///
    /// This writes one entry to each region, and reserves nothing: take away one host at a time.
    ///
    /// # Errors
    ///
    /// As for [`ask_directory`](Self::ask_directory).
    pub async fn removal_blockers(&self, host: u64) -> Result<Vec<Blocker>, Error> {
        let overview = self.overview().await?;
        if !overview.map.directory.hosts.contains_key(&host) {
            return Ok(vec![Blocker {
                region: None,
                certain: true,
                reason: format!("host {host} is not known"),
            }]);
        }
        Ok(blockers(host, &overview, &self.survey(&overview, None).await))
    }

    /// Asks every host that is not down to confirm the regions that it leads: the `wanted` ones, or all.
    pub(crate) async fn survey(&self, overview: &Overview, wanted: Option<BTreeSet<GroupId>>) -> Survey {
        let is_up =
            |host: &u64| overview.hosts.get(host).is_none_or(|health| health.state != HostState::Down);
        let mut requests = Vec::new();
        for (host, info) in overview.map.directory.hosts.iter().filter(|(host, _)| is_up(host)) {
            let query = Query::Confirm(wanted.clone());
            requests.push(async move { (*host, self.transport().control(&info.address, query).await) });
        }
        let mut survey = Survey::default();
        for (host, response) in join_all(requests).await {
            let failure = match response {
                Ok(Ok(Outcome::Confirmed(regions))) => {
                    survey
                        .confirmed
                        .extend(regions.into_iter().map(|confirmed| (confirmed.region.id, confirmed)));
                    continue;
                }
                Ok(Ok(_)) => "unexpected response".to_owned(),
                Ok(Err(failure)) => failure.to_string(),
                Err(error) => error.to_string(),
            };
            survey.failures.insert(host, failure);
        }
        survey
    }
}

/// Checks the directory, and then the regions in the order of their keys.
fn blockers(host: u64, overview: &Overview, survey: &Survey) -> Vec<Blocker> {
    let check = |region| match survey.confirmed.get(&region) {
        Some(confirmed) => check_quorum(host, overview, confirmed),
        None => Some(unconfirmed(region, overview, survey)),
    };
    let mut confirmed: Vec<_> = survey.confirmed.values().map(|confirmed| &confirmed.region).collect();
    // A merged region can outlive the merge. Of two with the same start, the later version wins.
    confirmed.retain(|region| 0 < region.version);
    confirmed.sort_by_key(|region| region.version);
    let confirmed: BTreeMap<_, _> = confirmed.into_iter().map(|region| (&region.start, region)).collect();
    let listed = overview.map.directory.map();
    let (mut blockers, mut next) = (Vec::from_iter(check(DIRECTORY)), Key::new());
    loop {
        let region = if let Some(region) = confirmed.get(&next) {
            blockers.extend(check(region.id));
            *region
        } else if let Some(placed) = listed.get(&next) {
            blockers.push(unconfirmed(placed.region.id, overview, survey));
            &placed.region
        } else {
            let reason =
                format!("no leader has confirmed the region that starts at \"{}\"", next.escape_ascii());
            blockers.push(Blocker::unknown(None, reason));
            return blockers;
        };
        if region.end.is_empty() {
            return blockers;
        }
        next.clone_from(&region.end);
    }
}

fn unconfirmed(region: GroupId, overview: &Overview, survey: &Survey) -> Blocker {
    let leader = overview.map.conditions.get(&region).map(|condition| condition.leader % HOSTS_MAX);
    let reason = match leader.and_then(|host| Some((host, survey.failures.get(&host)?))) {
        Some((host, failure)) => format!("its leader on host {host} has not confirmed it: {failure}"),
        None => "no leader has committed an entry in time".to_owned(),
    };
    Blocker::unknown(Some(region), reason)
}

fn check_quorum(host: u64, overview: &Overview, confirmed: &Confirmation) -> Option<Blocker> {
    let region = confirmed.region.id;
    let Some(replicas) = &confirmed.replicas else {
        return Some(Blocker::unknown(Some(region), "its membership is changing".to_owned()));
    };
    let voters: Vec<u64> = replicas.iter().filter(|(_, votes)| **votes).map(|(id, _)| *id).collect();
    // A voter that stores entries may still be stalled in applying them.
    let remains = |id: &&u64| {
        **id % HOSTS_MAX != host && confirmed.working.contains(id) && !overview.is_unhealthy(region, **id)
    };
    let remaining: Vec<u64> = voters.iter().filter(remains).map(|id| id % HOSTS_MAX).collect();
    let votes = voters.iter().any(|id| id % HOSTS_MAX == host);
    // Before the operator acts, the scheduler can promote a learner on the host, or add one unless the host
    // is drained.
    let may_join = !votes
        && (replicas.keys().any(|id| id % HOSTS_MAX == host)
            || overview.map.directory.hosts.get(&host).is_some_and(|info| !info.leaves));
    let quorum = (voters.len() + usize::from(may_join)) / 2 + 1;
    if quorum <= remaining.len() {
        return None;
    }
    let hosts = remaining.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let working = match remaining.len() {
        0 => "no working voter".to_owned(),
        1 => format!("1 working voter, on host {hosts}"),
        count => format!("{count} working voters, on hosts {hosts}"),
    };
    let condition = if may_join { format!(" if host {host} becomes a voter") } else { String::new() };
    let reason = format!("without host {host} it has {working}; a quorum is {quorum}{condition}");
    Some(Blocker { region: Some(region), certain: true, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{Directory, HostInfo, Placed};
    use crate::protocol::Map;
    use crate::region::Region;

    /// Hosts 1 to 4, of which 1 to 3 have working voters of the directory and of regions 1 and 2. A replica's
    /// id is that of its host.
    fn healthy() -> (Overview, Survey) {
        let (mut directory, mut survey) = (Directory::default(), Survey::default());
        for host in 1..=4 {
            directory
                .hosts
                .insert(host, HostInfo { address: String::new(), zone: String::new(), leaves: false });
        }
        let (left, right) = Region::of_all_keys(1).split(b"m", 2).unwrap();
        for region in [Region::default(), left, right] {
            let replicas: BTreeMap<_, _> = (1..=3).map(|id| (id, true)).collect();
            directory.regions.insert(
                region.id,
                Placed { region: region.clone(), replicas: replicas.clone(), members_at: 1 },
            );
            survey.confirmed.insert(
                region.id,
                Confirmation { region, replicas: Some(replicas), working: (1..=3).collect() },
            );
        }
        let map = Map { directory, conditions: BTreeMap::new(), orders: BTreeMap::new() };
        (Overview::of(map), survey)
    }

    fn regions(host: u64, overview: &Overview, survey: &Survey) -> Vec<(Option<GroupId>, bool)> {
        blockers(host, overview, survey).iter().map(|blocker| (blocker.region, blocker.certain)).collect()
    }

    #[test]
    fn host_is_needed_while_another_voter_is_unhealthy() {
        let (mut overview, mut survey) = healthy();
        assert!((1..=4).all(|host| regions(host, &overview, &survey).is_empty()));
        survey.confirmed.get_mut(&2).unwrap().working.remove(&3);
        overview.faulty.insert((DIRECTORY, 3));
        let both = [(Some(DIRECTORY), true), (Some(2), true)];
        assert_eq!(regions(1, &overview, &survey), both);
        assert_eq!(regions(3, &overview, &survey), []);
        assert_eq!(regions(4, &overview, &survey), both, "it may become a voter");
        overview.map.directory.hosts.get_mut(&4).unwrap().leaves = true;
        assert_eq!(regions(4, &overview, &survey), []);
    }

    #[test]
    fn unconfirmed_region_blocks_every_host() {
        let (mut overview, mut survey) = healthy();
        survey.confirmed.get_mut(&1).unwrap().replicas = None;
        survey.confirmed.remove(&2);
        assert_eq!(regions(4, &overview, &survey), [(Some(1), false), (Some(2), false)]);
        overview.map.directory.regions.remove(&2);
        assert_eq!(regions(4, &overview, &survey), [(Some(1), false), (None, false)], "an unreported split");
    }
}
