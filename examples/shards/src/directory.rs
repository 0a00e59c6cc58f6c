//! `Directory`: the state of group 0, the placement driver. It holds region and host metadata, the id
//! allocator and the timestamp oracle.
//!
//! The regions are the source of truth, and the directory may lag: each region's leader reports its changes.
//! The [scheduler](crate::scheduler) then chooses the region's next step.

use std::collections::BTreeMap;

use openconsensus::{GroupId, Index, LogTime};
use serde::{Deserialize, Serialize};

use crate::region::{Key, Region};
use crate::versions::{SPAN, Timestamp, from_millis};

/// The group id of the directory.
pub const DIRECTORY: GroupId = 0;

/// Host ids range from 1 to 999. A replica id modulo this is the id of its host.
pub const HOSTS_MAX: u64 = 1000;

/// A region and its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("region info", "placement"))]
pub struct Placed {
    /// The key range and its version.
    pub region: Region,
    /// Whether each replica is a voter, by replica id.
    pub replicas: BTreeMap<u64, bool>,
    /// The log index of this membership. It grows with every membership change.
    pub members_at: Index,
}

/// A host's registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostInfo {
    /// Its advertised address.
    pub address: String,
    /// Replicas of a region are kept in different zones where that is possible.
    pub zone: String,
    /// The host is draining: all its replicas are to move elsewhere.
    pub leaves: bool,
}

/// The state of the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("placement driver", "timestamp oracle"))]
pub struct Directory {
    /// By group id, including the directory itself.
    pub regions: BTreeMap<GroupId, Placed>,
    /// By host id.
    pub hosts: BTreeMap<u64, HostInfo>,
    next_id: u64,
    /// The last timestamp that the oracle has issued.
    pub(crate) time: Timestamp,
}

/// A command in the directory's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Registers or updates a host.
    Host(u64, HostInfo),
    /// Records a region's reported range and membership.
    Region(Placed),
    /// Allocates this many unused ids.
    Ids(u64),
    /// Issues this many timestamps, each later than all earlier ones.
    Times(u64),
}

/// The response to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The command was applied.
    Done,
    /// The report was rejected as stale. This is the known region that supersedes it.
    Old(Placed),
    /// The first of the consecutive ids.
    Ids(u64),
    /// The first timestamp. The others follow in steps of 2.
    Times(Timestamp),
}

/// The id of a replica on `host`. `number` must never have been used.
pub const fn replica_id(number: u64, host: u64) -> u64 {
    number * HOSTS_MAX + host
}

impl Placed {
    /// Compares epochs: the range version or the membership is newer than in `other`, and neither is older.
    fn is_newer_than(&self, other: &Self) -> bool {
        let (new, old) = ((self.region.version, self.members_at), (other.region.version, other.members_at));
        old.0 <= new.0 && old.1 <= new.1 && old != new
    }

    /// The replicas that do not vote.
    pub(crate) fn learners(&self) -> impl Iterator<Item = u64> {
        self.replicas.iter().filter(|(_, votes)| !**votes).map(|(id, _)| *id)
    }

    /// The host of each replica. A host that rebuilds a lost voter appears twice.
    pub fn hosts(&self) -> impl Iterator<Item = u64> {
        self.replicas.keys().map(|id| id % HOSTS_MAX)
    }
}

impl Directory {
    /// Applies a command whose entry has the log time `now`.
    pub(crate) fn apply(&mut self, now: LogTime, command: &Command) -> Answer {
        match command {
            Command::Host(id, info) => {
                self.hosts.insert(*id, info.clone());
                Answer::Done
            }
            Command::Region(placed) => self.report(placed),
            Command::Ids(count) => {
                // Ids below 100 are reserved for bootstrap.
                let first = self.next_id.max(100);
                self.next_id = first + count;
                Answer::Ids(first)
            }
            Command::Times(count) => {
                // The oracle issues even timestamps; region leaders assign the odd ones.
                let first = ((self.time / SPAN + 1) * SPAN).max(from_millis(now.as_millis()));
                self.time = first + 2 * count.saturating_sub(1);
                Answer::Times(first)
            }
        }
    }

    /// Records a region's report unless it is stale, and drops the older regions that it overlaps. Until all
    /// their successors have reported, some keys have no region, which is better than a wrong route.
    fn report(&mut self, placed: &Placed) -> Answer {
        let known = self.regions.get(&placed.region.id);
        if let Some(known) = known.filter(|known| !placed.is_newer_than(known)) {
            return if known == placed { Answer::Done } else { Answer::Old(known.clone()) };
        }
        if placed.region.id != DIRECTORY {
            let is_other = |other: &&Placed| {
                other.region.id != placed.region.id
                    && other.region.id != DIRECTORY
                    && other.region.overlaps(&placed.region)
            };
            let overlapped: Vec<Placed> = self.regions.values().filter(is_other).cloned().collect();
            if let Some(newer) = overlapped.iter().find(|other| placed.region.version <= other.region.version)
            {
                return Answer::Old(newer.clone());
            }
            for other in overlapped {
                self.regions.remove(&other.region.id);
            }
        }
        self.regions.insert(placed.region.id, placed.clone());
        Answer::Done
    }

    /// The region that contains `key`. `None` after a split, until the key's half has reported.
    pub fn find(&self, key: &[u8]) -> Option<&Placed> {
        self.regions.values().find(|placed| placed.region.contains(key))
    }

    /// All regions except the directory, by start key.
    pub fn map(&self) -> BTreeMap<&Key, &Placed> {
        let with_keys = self.regions.values().filter(|placed| placed.region.id != DIRECTORY);
        with_keys.map(|placed| (&placed.region.start, placed)).collect()
    }

    /// The first key of each range that no listed region has. After a split, that is a half whose leader has
    /// not reported.
    pub(crate) fn gaps(&self) -> Vec<Key> {
        let (mut gaps, mut next) = (Vec::new(), Some(Key::new()));
        for (start, placed) in self.map() {
            gaps.extend(next.filter(|next| next != start));
            next = Some(placed.region.end.clone()).filter(|end| !end.is_empty());
        }
        gaps.extend(next);
        gaps
    }

    /// Whether a replica is obsolete: it was removed, or its region was merged into the previous one.
    /// `region` is the replica's own view, which may be stale, and `members_at` the log index of its latest
    /// membership.
    #[doc(alias("is_obsolete"))]
    pub fn is_over(&self, replica: u64, region: &Region, members_at: Index) -> bool {
        let is_replaced = |now: &Placed| members_at < now.members_at && !now.replicas.contains_key(&replica);
        // A replica without a membership may be about to be added.
        let was_member = 0 < members_at;
        was_member && self.regions.get(&region.id).is_some_and(is_replaced) || self.is_merged(region)
    }

    /// A region keeps its start key for life. So it was merged if another region has that key at a later
    /// version.
    fn is_merged(&self, region: &Region) -> bool {
        let has_its_keys = |other: &Placed| {
            let is_other = other.region.id != DIRECTORY && other.region.id != region.id;
            is_other && region.version < other.region.version && other.region.has(&region.start)
        };
        region.version != 0 && self.regions.values().any(has_its_keys)
    }

    /// The advertised address of a host.
    pub fn address(&self, host: u64) -> Option<&String> {
        self.hosts.get(&host).map(|info| &info.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(id: GroupId, (start, end): (&str, &str), version: u64, members_at: Index) -> Placed {
        let region = Region { id, start: start.into(), end: end.into(), version, ..Region::default() };
        Placed { region, replicas: BTreeMap::from([(1001, true)]), members_at }
    }

    fn report(directory: &mut Directory, placed: &Placed) -> bool {
        directory.apply(LogTime::ZERO, &Command::Region(placed.clone())) == Answer::Done
    }

    /// A report is rejected if its version or its membership is older, even if the other is newer.
    #[test]
    fn rejects_report_with_stale_epoch() {
        let mut directory = Directory::default();
        let known = placed(7, ("a", "c"), 5, 5);
        for (version, members_at, is_accepted) in [
            (5, 5, true),
            (5, 5, true),
            (4, 9, false),
            (9, 4, false),
            (5, 6, true),
            (6, 6, true),
            (7, 8, true),
        ] {
            let next = placed(7, ("a", "c"), version, members_at);
            assert_eq!(
                report(&mut directory, &next),
                is_accepted,
                "{version} {members_at} over {:?}",
                directory.regions.get(&7)
            );
        }
        assert!(!report(&mut directory, &known));
    }

    /// A report replaces the whole set of replicas.
    #[test]
    fn latest_report_replaces_replicas() {
        let mut directory = Directory::default();
        for (members_at, hosts) in [(1, 1..=3), (2, 1..=2), (3, 1..=3)] {
            let replicas: BTreeMap<u64, bool> = hosts.map(|host| (replica_id(4, host), true)).collect();
            let now = Placed { replicas: replicas.clone(), ..placed(7, ("a", "c"), 5, members_at) };
            assert!(report(&mut directory, &now));
            assert_eq!(directory.regions[&7].replicas, replicas);
        }
        // A replica that was removed while its host was down can learn that only from the directory.
        let Placed { region, .. } = placed(7, ("a", "c"), 5, 3);
        let [stays, is_gone] = [replica_id(4, 3), replica_id(4, 9)];
        assert!(directory.is_over(is_gone, &region, 2) && !directory.is_over(stays, &region, 2));
        assert!(!directory.is_over(is_gone, &region, 3), "its addition may not be reported yet");
        assert!(!directory.is_over(is_gone, &region, 0), "it is being added");
    }

    #[test]
    fn lists_thousands_of_reported_regions() {
        let mut directory = Directory::default();
        let regions = (0..2000_u64).map(|id| {
            let bounds = [id, id + 1].map(|bound| format!("{bound:04}"));
            placed(1 + id, (&bounds[0], &bounds[1]), 1, 1)
        });
        let regions: Vec<Placed> = regions.collect();
        for round in 0..2 {
            assert!(regions.iter().all(|region| report(&mut directory, region)), "round {round}");
        }
        assert_eq!(directory.map().into_values().cloned().collect::<Vec<_>>(), regions);
    }

    #[test]
    fn split_leaves_gap_until_both_halves_report() {
        for order in [[0, 1], [1, 0]] {
            let mut directory = Directory::default();
            assert!(report(&mut directory, &placed(7, ("", ""), 1, 1)));
            let halves = [placed(7, ("", "m"), 2, 1), placed(8, ("m", ""), 2, 9)];
            assert!(report(&mut directory, &halves[order[0]]));
            let known = |directory: &Directory| {
                ["a", "x"].map(|key| directory.find(key.as_bytes()).map(|placed| placed.region.id))
            };
            assert_eq!(known(&directory).iter().flatten().count(), 1);
            assert_eq!(directory.gaps(), [halves[order[1]].region.start.clone()]);
            assert!(report(&mut directory, &halves[order[1]]));
            assert_eq!(known(&directory), [Some(7), Some(8)]);
            assert!(directory.gaps().is_empty());
            assert!(!report(&mut directory, &placed(9, ("", ""), 1, 99)), "an older region of the same keys");
        }
    }

    #[test]
    fn each_key_has_one_region_after_splits_and_merges() {
        let mut directory = Directory::default();
        let mut regions = vec![Region::of_all_keys(1)];
        for number in 0..7_u8 {
            let (left, right) = regions.remove(0).split(&[100 - number], 10 + u64::from(number)).unwrap();
            for region in [left, right] {
                assert!(report(
                    &mut directory,
                    &Placed { region: region.clone(), replicas: BTreeMap::new(), members_at: 1 }
                ));
                regions.insert(0, region);
            }
            regions.sort_by_key(|region| region.start.clone());
        }
        assert_eq!(directory.map().len(), 8);
        let has_each_key_once = |directory: &Directory| {
            let regions =
                |key| directory.regions.values().filter(|placed| placed.region.contains(&[key])).count();
            (0..=255).all(|key| regions(key) == 1)
        };
        assert!(has_each_key_once(&directory));
        let ends: Vec<_> = directory.map().values().map(|placed| placed.region.end.clone()).collect();
        let starts: Vec<_> = directory.map().keys().skip(1).map(|start| (*start).clone()).collect();
        assert_eq!(ends[..7], starts, "the ranges are contiguous");
        for _ in 0..7 {
            let right = regions.remove(1).closed().unwrap();
            let joined = regions[0].joined(&right).unwrap();
            for region in [&right, &joined] {
                let placed = Placed { region: region.clone(), replicas: BTreeMap::new(), members_at: 1 };
                assert!(!directory.is_merged(&right) && report(&mut directory, &placed));
            }
            assert!(directory.is_merged(&right) && !directory.is_merged(&joined));
            assert!(!report(
                &mut directory,
                &Placed { region: right, replicas: BTreeMap::new(), members_at: 9 }
            ));
            regions[0] = joined;
            assert!(has_each_key_once(&directory));
        }
        assert_eq!(directory.map().len(), 1);
    }

    #[test]
    fn ids_and_timestamps_increase_despite_clock_regression() {
        let mut directory = Directory::default();
        let mut apply = |ms, command| directory.apply(LogTime::from_millis(ms), &command);
        assert_eq!(
            [apply(5, Command::Ids(5)), apply(5, Command::Ids(1))],
            [Answer::Ids(100), Answer::Ids(105)]
        );
        let first = from_millis(5);
        assert_eq!(apply(5, Command::Times(3)), Answer::Times(first));
        assert_eq!(apply(4, Command::Times(1)), Answer::Times(first + SPAN));
        assert_eq!(apply(6, Command::Times(1)), Answer::Times(from_millis(6)));
    }
}
