//! The faults that the library finds in replicas, and what each means for placement.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{GroupId, HealthFault};
use serde::{Deserialize, Serialize};

use crate::directory::HOSTS_MAX;

/// The most serious fault of each unhealthy replica, by region and replica id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ByName", into = "ByName")]
pub(crate) struct Faults(BTreeMap<(GroupId, u64), HealthFault>);

/// The encoding. Names are stable, and a receiver skips those of later releases.
type ByName = BTreeMap<String, BTreeSet<(GroupId, u64)>>;

impl Faults {
    pub(crate) fn get(&self, region: GroupId, replica: u64) -> Option<HealthFault> {
        self.0.get(&(region, replica)).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ((GroupId, u64), HealthFault)> {
        self.0.iter().map(|(replica, fault)| (*replica, *fault))
    }

    /// The hosts whose log or database has a fault, with the most serious one.
    pub(crate) fn sick_hosts(&self) -> BTreeMap<u64, HealthFault> {
        let mut hosts = BTreeMap::new();
        for ((_, id), fault) in self.iter().filter(|(_, fault)| affects_host(*fault)) {
            hosts.entry(id % HOSTS_MAX).and_modify(|other| *other = fault.min(*other)).or_insert(fault);
        }
        hosts
    }

    /// Whether a replica [is stuck](is_stuck). The scheduler replaces only such replicas: replacing a slow
    /// one would add load, and may cost its region a working voter.
    pub(crate) fn is_stuck(&self, region: GroupId, replica: u64) -> bool {
        self.get(region, replica).is_some_and(is_stuck)
    }
}

/// Rejects the target of a leadership transfer or a move if it has a fault.
pub(crate) fn check_health(host: u64, fault: Option<HealthFault>) -> Result<(), String> {
    fault.map_or(Ok(()), |fault| Err(format!("host {host} is unhealthy: {fault}; {}", fault.remedy())))
}

/// Whether a replica with this fault makes no progress at all.
pub(crate) fn is_stuck(fault: HealthFault) -> bool {
    use HealthFault::{DataLost, Unreachable, WrongAddress};
    is_stall(fault) || matches!(fault, Unreachable | DataLost | WrongAddress)
}

pub(crate) fn is_stall(fault: HealthFault) -> bool {
    matches!(fault, HealthFault::DiskStalled | HealthFault::ApplyStalled)
}

/// Whether a fault concerns the log or the database, which all replicas of a host share. An idle replica
/// shows it only at its next write.
pub(crate) fn affects_host(fault: HealthFault) -> bool {
    is_stall(fault) || matches!(fault, HealthFault::DiskSlow | HealthFault::ApplySlow)
}

impl FromIterator<((GroupId, u64), HealthFault)> for Faults {
    fn from_iter<I: IntoIterator<Item = ((GroupId, u64), HealthFault)>>(found: I) -> Self {
        let mut faults = BTreeMap::new();
        for (replica, fault) in found {
            // The more serious fault sorts first.
            faults.entry(replica).and_modify(|other| *other = fault.min(*other)).or_insert(fault);
        }
        Self(faults)
    }
}

impl From<ByName> for Faults {
    fn from(by_name: ByName) -> Self {
        let replicas = |fault: HealthFault| by_name.get(fault.name()).into_iter().flatten();
        let all = HealthFault::ALL.iter();
        all.flat_map(|&fault| replicas(fault).map(move |replica| (*replica, fault))).collect()
    }
}

impl From<Faults> for ByName {
    fn from(faults: Faults) -> Self {
        let mut by_name = Self::new();
        for (replica, fault) in faults.0 {
            by_name.entry(fault.name().into()).or_default().insert(replica);
        }
        by_name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_faults_are_skipped_and_the_most_serious_one_wins() {
        let sent: ByName = [("apply_slow", 1), ("disk_stalled", 1), ("of_a_later_release", 2)]
            .map(|(name, replica)| (name.into(), [(7, replica)].into()))
            .into();
        let faults: Faults = postcard::from_bytes(&postcard::to_vec(&sent).unwrap()).unwrap();
        assert_eq!(faults.iter().collect::<Vec<_>>(), [((7, 1), HealthFault::DiskStalled)]);
    }

    #[test]
    fn slow_or_lagging_replicas_are_not_stuck() {
        let is_stuck = |fault: &&HealthFault| Faults::from_iter([((1, 2), **fault)]).is_stuck(1, 2);
        let stuck: Vec<_> = HealthFault::ALL.iter().filter(is_stuck).map(|fault| fault.name()).collect();
        assert_eq!(stuck, ["unreachable", "data_lost", "wrong_address", "disk_stalled", "apply_stalled"]);
    }
}
