//! Invariants that must hold at all times, under any fault.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::GroupId;
use shards::directory::{DIRECTORY, Directory, HOSTS_MAX, Placed};
use shards::region::Region;
use shards::replicas::{MemLogs, Replicas};

/// Checks the invariants on all hosts, each time against the previous state.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// Each host's copy of the directory at the last check.
    directories: BTreeMap<u64, Directory>,
    /// The newest version of each region that any replica has had.
    regions: BTreeMap<GroupId, Region>,
}

impl Oracle {
    /// A host that restarts may have lost unsynced state, which it applies again.
    pub(crate) fn restart(&mut self, host: u64) {
        self.directories.remove(&host);
    }

    /// # Panics
    ///
    /// An invariant is violated.
    pub(crate) fn check(&mut self, hosts: &BTreeMap<u64, Replicas<MemLogs>>) {
        let mut stored = BTreeSet::new();
        for (host, replicas) in hosts {
            let now = replicas.directory().read().unwrap().clone();
            let before = self.directories.entry(*host).or_default();
            // A host that lost its replica of the directory may get a new one, which starts empty.
            if *before != now && !now.regions.is_empty() {
                check_change(before, &now);
            }
            *before = now;
            for region in replicas.store().regions().unwrap() {
                stored.insert(region.id);
                let known = self.regions.entry(region.id).or_default();
                if known.version < region.version {
                    *known = region;
                }
            }
        }
        self.check_regions(&stored);
    }

    /// Each key is in at most one open region. Otherwise two regions could accept writes to it.
    ///
    /// A region can be closed, merged and deleted between two checks, so only those that are `stored` on some
    /// host count.
    fn check_regions(&self, stored: &BTreeSet<GroupId>) {
        let is_open =
            |region: &&Region| 0 < region.version && !region.is_closed && stored.contains(&region.id);
        let mut open: Vec<&Region> = self.regions.values().filter(is_open).collect();
        open.sort_by(|one, other| one.start.cmp(&other.start));
        for region in &open {
            assert!(region.end.is_empty() || region.start < region.end, "{region}");
        }
        for [a, b] in open.array_windows() {
            assert!(!a.overlaps(b), "{a} and {b} overlap");
        }
    }
}

/// The directory's view of a region never regresses.
fn check_change(before: &Directory, now: &Directory) {
    for placed in now.regions.values().filter(|placed| placed.region.id != DIRECTORY) {
        let Placed { region, replicas, members_at } = placed;
        assert!(region.end.is_empty() || region.start < region.end, "{region}");
        let roles: BTreeSet<_> = replicas.iter().map(|(id, votes)| (id % HOSTS_MAX, votes)).collect();
        assert!(
            !roles.is_empty() && roles.len() == replicas.len(),
            "a host has one voter at most, and one learner to replace it: {placed:?}"
        );
        let overlapped = before.regions.values().filter(|old| {
            old.region.id != DIRECTORY && old.region.id != region.id && old.region.overlaps(region)
        });
        for old in overlapped {
            let is_replaced =
                old.region.version < region.version && !now.regions.contains_key(&old.region.id);
            let is_split = now.regions.get(&old.region.id).is_some_and(|left| !left.region.overlaps(region));
            assert!(is_replaced || is_split, "{region} overlaps {}", old.region);
        }
        if let Some(old) = before.regions.get(&region.id) {
            assert!(old.region.version <= region.version, "{} regressed to {region}", old.region);
            assert!(old.members_at <= *members_at, "the membership of {region} regressed");
            assert!(old.members_at < *members_at || old.replicas == *replicas, "{old:?} and {placed:?}");
        }
    }
}
