//! `Directory`: what group 0 knows. Which regions there are and who keeps them, which hosts there are, which ids are free, and how late it is.
//!
//! The regions themselves are the truth, and the directory follows them: the leader of a region reports it when it has changed. What it is to
//! do then says the [scheduler](crate::scheduler).

use std::collections::BTreeMap;

use openconsensus::{GroupId, Index, LogTime};
use serde::{Deserialize, Serialize};

use crate::region::{Key, Region};
use crate::versions::{SPAN, Timestamp, from_millis};

/// The group of the directory.
pub const DIRECTORY: GroupId = 0;

/// Hosts are called 1 to 999. The last three digits of a replica's id name its host.
pub const HOSTS_MAX: u64 = 1000;

/// A region, and who keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    /// The region.
    pub region: Region,
    /// Its replicas: whether each one votes.
    pub replicas: BTreeMap<u64, bool>,
    /// The entry of the log that says so. It grows with every change of the members.
    pub members_at: Index,
}

/// A host, as it has introduced itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostInfo {
    /// Where it is reached.
    pub address: String,
    /// Replicas of a region are kept in different zones where that is possible.
    pub zone: String,
    /// It is to lose all that it has.
    pub leaves: bool,
}

/// The state of the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("placement driver", "timestamp oracle"))]
pub struct Directory {
    /// By group. That of the directory itself is among them.
    pub regions: BTreeMap<GroupId, Placed>,
    /// By number.
    pub hosts: BTreeMap<u64, HostInfo>,
    next_id: u64,
    /// The last time that was given to anybody.
    pub(crate) time: Timestamp,
}

/// A change of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A host introduces itself.
    Host(u64, HostInfo),
    /// A region reports what it is.
    Region(Placed),
    /// Somebody needs so many ids that nobody has had.
    Ids(u64),
    /// Somebody needs so many times, later than all that were given before.
    Times(u64),
}

/// What comes of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// It is done.
    Done,
    /// The directory knows better: this is newer, and overlaps.
    Old(Placed),
    /// The first of the ids. The others follow it.
    Ids(u64),
    /// The first of the times. Each of the others is greater by 2.
    Times(Timestamp),
}

/// The id of a replica on a host. `number` must never have been used.
pub const fn replica_id(number: u64, host: u64) -> u64 {
    number * HOSTS_MAX + host
}

impl Placed {
    /// Whether it says more than `other` about the same region. A version or a membership that is older says nothing.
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
    /// Carries out a command that a leader has appended at `now`.
    pub(crate) fn apply(&mut self, now: LogTime, command: &Command) -> Answer {
        match command {
            Command::Host(id, info) => {
                self.hosts.insert(*id, info.clone());
                Answer::Done
            }
            Command::Region(placed) => self.report(placed),
            Command::Ids(count) => {
                // Those below are for the first regions.
                let first = self.next_id.max(100);
                self.next_id = first + count;
                Answer::Ids(first)
            }
            Command::Times(count) => {
                // All are even.
                let first = ((self.time / SPAN + 1) * SPAN).max(from_millis(now.as_millis()));
                self.time = first + 2 * count.saturating_sub(1);
                Answer::Times(first)
            }
        }
    }

    /// Takes over what a region says of itself, unless something newer is known. Older regions that it overlaps are forgotten: until all parts
    /// have reported, the keys between belong to nobody, which is better than a wrong answer.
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

    /// The region that a key belongs to. `None` while it is being split, until both parts have reported.
    pub fn find(&self, key: &[u8]) -> Option<&Placed> {
        self.regions.values().find(|placed| placed.region.contains(key))
    }

    /// All regions with keys, in the order of their keys.
    pub fn map(&self) -> BTreeMap<&Key, &Placed> {
        let with_keys = self.regions.values().filter(|placed| placed.region.id != DIRECTORY);
        with_keys.map(|placed| (&placed.region.start, placed)).collect()
    }

    /// The first key of each range that no listed region has. After a split, that is a half whose leader has not reported.
    pub(crate) fn gaps(&self) -> Vec<Key> {
        let (mut gaps, mut next) = (Vec::new(), Some(Key::new()));
        for (start, placed) in self.map() {
            gaps.extend(next.filter(|next| next != start));
            next = Some(placed.region.end.clone()).filter(|end| !end.is_empty());
        }
        gaps.extend(next);
        gaps
    }

    /// Whether a replica is of no use any more, because it was replaced, or its region was joined to the one before it. `region` is what it knows, however
    /// old that is, and `members_at` the entry of its log with the latest members.
    pub fn is_over(&self, replica: u64, region: &Region, members_at: Index) -> bool {
        let is_replaced = |now: &Placed| members_at < now.members_at && !now.replicas.contains_key(&replica);
        // One that knows no members yet may be about to become one.
        let was_member = 0 < members_at;
        was_member && self.regions.get(&region.id).is_some_and(is_replaced) || self.is_joined(region)
    }

    /// A region has its first key from its beginning to its end. So it is over as soon as another one has had that key at a later version.
    fn is_joined(&self, region: &Region) -> bool {
        let has_its_keys = |other: &Placed| {
            let is_other = other.region.id != DIRECTORY && other.region.id != region.id;
            is_other && region.version < other.region.version && other.region.has(&region.start)
        };
        region.version != 0 && self.regions.values().any(has_its_keys)
    }

    /// Where a host is reached.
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

    /// What is older in one thing is refused, even if it is newer in another.
    #[test]
    fn a_region_is_taken_over_when_nothing_about_it_is_old() {
        let mut directory = Directory::default();
        let known = placed(7, ("a", "c"), 5, 5);
        for (version, members_at, is_taken) in [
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
                is_taken,
                "{version} {members_at} over {:?}",
                directory.regions.get(&7)
            );
        }
        assert!(!report(&mut directory, &known));
    }

    /// A replica that is missing in a report is gone, and it may come back.
    #[test]
    fn the_replicas_of_a_region_are_those_of_its_latest_report() {
        let mut directory = Directory::default();
        for (members_at, hosts) in [(1, 1..=3), (2, 1..=2), (3, 1..=3)] {
            let replicas: BTreeMap<u64, bool> = hosts.map(|host| (replica_id(4, host), true)).collect();
            let now = Placed { replicas: replicas.clone(), ..placed(7, ("a", "c"), 5, members_at) };
            assert!(report(&mut directory, &now));
            assert_eq!(directory.regions[&7].replicas, replicas);
        }
        // All replicas that one knew have moved while its host was away. Nobody else could tell it that it is not needed any more.
        let Placed { region, .. } = placed(7, ("a", "c"), 5, 3);
        let [stays, is_gone] = [replica_id(4, 3), replica_id(4, 9)];
        assert!(directory.is_over(is_gone, &region, 2) && !directory.is_over(stays, &region, 2));
        assert!(!directory.is_over(is_gone, &region, 3), "the directory may not have heard of it yet");
        assert!(!directory.is_over(is_gone, &region, 0), "it is just being invited");
    }

    #[test]
    fn thousands_of_regions_report_and_all_are_there() {
        let mut directory = Directory::default();
        let regions = (0..2000_u64).map(|id| {
            let borders = [id, id + 1].map(|border| format!("{border:04}"));
            placed(1 + id, (&borders[0], &borders[1]), 1, 1)
        });
        let regions: Vec<Placed> = regions.collect();
        for round in 0..2 {
            assert!(regions.iter().all(|region| report(&mut directory, region)), "round {round}");
        }
        assert_eq!(directory.map().into_values().cloned().collect::<Vec<_>>(), regions);
    }

    #[test]
    fn the_halves_of_a_region_report_in_any_order_and_until_both_have_the_rest_is_unknown() {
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
    fn after_many_splits_and_merges_each_key_is_in_one_region() {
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
        assert_eq!(ends[..7], starts, "borders touch");
        for _ in 0..7 {
            let right = regions.remove(1).closed().unwrap();
            let joined = regions[0].joined(&right).unwrap();
            for region in [&right, &joined] {
                let placed = Placed { region: region.clone(), replicas: BTreeMap::new(), members_at: 1 };
                assert!(!directory.is_joined(&right) && report(&mut directory, &placed));
            }
            assert!(directory.is_joined(&right) && !directory.is_joined(&joined));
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
    fn ids_and_times_are_given_once_and_times_grow_whatever_the_clock_does() {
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
