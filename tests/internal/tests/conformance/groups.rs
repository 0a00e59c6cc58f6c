//! The storage of Multi-Raft hosts: in memory, and with planted bugs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use openconsensus::{GroupId, Groups, PostcardCodec};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::conformance::{GroupsFactory, KvSamples, Samples, by_codec, check_groups};

use crate::memstore::{contents, kv_samples};

const LISTED: &str = "opened_groups_are_listed";
const SEPARATE: &str = "groups_keep_their_own_data";
const REMOVAL: &str = "a_removal_deletes_one_whole_group";
const INVITED: &str = "a_removed_node_is_not_invited_again";
const DURABLE: &str = "a_crash_undoes_no_open_or_removal";
const ATOMIC: &str = "a_crash_leaves_no_group_half_removed";

struct Memory;

kv_samples!(Memory);

impl GroupsFactory<Kv> for Memory {
    type Disk = MemGroups;
    type Groups = MemGroups;

    fn disk(&self) -> MemGroups {
        MemGroups::new()
    }

    async fn open(&self, disk: &MemGroups) -> io::Result<MemGroups> {
        Ok(disk.clone())
    }

    async fn contents(&self, machine: &mut MemStateMachine) -> io::Result<Vec<u8>> {
        Ok(contents(machine))
    }

    fn application_data(&self, group: GroupId, id: u64) -> Vec<u8> {
        format!("node {id} of {group}").into()
    }
}

#[test]
fn mem_groups_conform() {
    block_on(check_groups(&Memory)).assert_passed_except(&[DURABLE, ATOMIC]);
    block_on(by_codec::check_groups::<Kv, PostcardCodec>(&Memory)).assert_passed_except(&[DURABLE, ATOMIC]);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    ListsOnlyWrittenLogs,
    NarrowsGroupId,
    NarrowsNodeId,
    /// No bug, because its factory has group ids of 32 bits.
    HasNarrowGroupIds,
    DropsData,
    SharesLog,
    SharesState,
    ReopensEmptyLog,
    RemovalKeepsLog,
    RemovalKeepsState,
    RemovalKeepsListing,
    RemovesByPrefix,
    SecondRemovalFails,
    InvitesAll,
    ReportsNoRemoval,
    RestartForgetsRemovals,
    RemembersOneRemoval,
    OpenOmitsFsync,
    RemovalOmitsFsync,
    ListsNoUnfinishedRemovals,
}

/// Clones share the logs and states, which the suite does not write while it has a crash image.
#[derive(Clone, Default)]
struct Files {
    nodes: BTreeMap<GroupId, u64>,
    logs: BTreeMap<GroupId, MemLog<Kv>>,
    states: BTreeMap<GroupId, KvDisk>,
    removing: BTreeSet<GroupId>,
    removed: BTreeSet<(GroupId, u64)>,
}

#[derive(Default)]
struct Disk {
    files: Files,
    synced: Files,
    steps: Vec<Files>,
}

#[derive(Clone)]
struct Broken(Bug, Arc<Mutex<Disk>>);

impl Bug {
    fn on(self, files: Files) -> Broken {
        Broken(self, Arc::new(Mutex::new(Disk { files, ..Disk::default() })))
    }
}

kv_samples!(Bug);

impl GroupsFactory<Kv> for Bug {
    type Disk = Broken;
    type Groups = Broken;

    fn disk(&self) -> Broken {
        self.on(Files::default())
    }

    async fn open(&self, disk: &Broken) -> io::Result<Broken> {
        disk.1.lock().unwrap().files.removed.retain(|_| *self != Self::RestartForgetsRemovals);
        Ok(disk.clone())
    }

    async fn contents(&self, machine: &mut MemStateMachine) -> io::Result<Vec<u8>> {
        Ok(contents(machine))
    }

    fn group_ids(&self) -> [GroupId; 6] {
        if *self == Self::HasNarrowGroupIds {
            [5, 2, 55, 1 << 31, 3, u32::MAX.into()]
        } else {
            Memory.group_ids()
        }
    }

    fn application_data(&self, _: GroupId, _: u64) -> Vec<u8> {
        Vec::from_iter((*self == Self::DropsData).then_some(7))
    }

    fn crashed(&self, disk: &Broken) -> Option<Broken> {
        Some(self.on(disk.1.lock().unwrap().synced.clone()))
    }

    fn crashes(&self, disk: &Broken) -> Vec<Broken> {
        disk.1.lock().unwrap().steps.drain(..).map(|files| self.on(files)).collect()
    }
}

impl Broken {
    fn narrowed(&self, bug: Bug, number: u64) -> u64 {
        if self.0 == bug { number & 0xffff_ffff } else { number }
    }
}

impl Groups<Kv> for Broken {
    type Log = MemLog<Kv>;
    type StateMachine = MemStateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        let Files { mut nodes, logs, .. } = self.1.lock().unwrap().files.clone();
        if self.0 == Bug::ListsOnlyWrittenLogs {
            nodes.retain(|group, _| logs.get(group).is_some_and(|log| 0 < log.state().last.index));
        }
        Ok(nodes.into_iter().collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(MemLog<Kv>, MemStateMachine)> {
        if self.0 == Bug::HasNarrowGroupIds {
            u32::try_from(group).map_err(io::Error::other)?;
        }
        let Disk { files, synced, .. } = &mut *self.1.lock().unwrap();
        files.nodes.insert(self.narrowed(Bug::NarrowsGroupId, group), self.narrowed(Bug::NarrowsNodeId, id));
        if self.0 == Bug::ReopensEmptyLog {
            files.logs.remove(&group);
        }
        let log = files.logs.entry(self.narrowed(Bug::SharesLog, group)).or_default().clone();
        let state = files.states.entry(self.narrowed(Bug::SharesState, group)).or_default().clone();
        if self.0 != Bug::OpenOmitsFsync {
            *synced = files.clone();
        }
        Ok((log, MemStateMachine::volatile(&state)))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let (bug, Disk { files, synced, steps }) = (self.0, &mut *self.1.lock().unwrap());
        let Some(id) = files.nodes.get(&group).copied() else {
            return if bug == Bug::SecondRemovalFails { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) };
        };
        steps.push(files.clone());
        files.removing.insert(group);
        files.removed.retain(|_| bug != Bug::RemembersOneRemoval);
        files.removed.insert((group, id));
        files.logs.retain(|other, _| *other != group || bug == Bug::RemovalKeepsLog);
        steps.push(files.clone());
        files.states.retain(|other, _| *other != group || bug == Bug::RemovalKeepsState);
        if bug == Bug::RemovesByPrefix {
            files.states.retain(|other, _| !other.to_string().starts_with(&group.to_string()));
        }
        files.nodes.retain(|other, _| *other != group || bug == Bug::RemovalKeepsListing);
        files.removing.remove(&group);
        if bug != Bug::RemovalOmitsFsync {
            *synced = files.clone();
        }
        Ok(())
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        let removing = self.1.lock().unwrap().files.removing.clone();
        Ok(removing.into_iter().filter(|_| self.0 != Bug::ListsNoUnfinishedRemovals).collect())
    }

    fn was_removed(&self, group: GroupId, id: u64) -> bool {
        self.0 != Bug::ReportsNoRemoval && self.1.lock().unwrap().files.removed.contains(&(group, id))
    }

    fn invited(&self, group: GroupId, id: u64) -> bool {
        self.0 == Bug::InvitesAll || !self.1.lock().unwrap().files.removed.contains(&(group, id))
    }
}

#[test]
fn groups_suite_uses_only_the_ids_of_the_factory() {
    block_on(check_groups(&Bug::HasNarrowGroupIds)).assert_passed_except(&[]);
}

#[test]
fn groups_suite_catches_every_planted_bug() {
    openconsensus_tests::conformance::hide_check_names();
    block_on(check_groups(&Bug::None)).assert_passed_except(&[]);
    for (bug, check) in [
        (Bug::ListsOnlyWrittenLogs, LISTED),
        (Bug::NarrowsGroupId, LISTED),
        (Bug::NarrowsNodeId, LISTED),
        (Bug::DropsData, LISTED),
        (Bug::SharesLog, SEPARATE),
        (Bug::SharesState, SEPARATE),
        (Bug::ReopensEmptyLog, SEPARATE),
        (Bug::RemovalKeepsLog, REMOVAL),
        (Bug::RemovalKeepsState, REMOVAL),
        (Bug::RemovalKeepsListing, REMOVAL),
        (Bug::RemovesByPrefix, REMOVAL),
        (Bug::SecondRemovalFails, REMOVAL),
        (Bug::InvitesAll, INVITED),
        (Bug::ReportsNoRemoval, INVITED),
        (Bug::RestartForgetsRemovals, INVITED),
        (Bug::RemembersOneRemoval, INVITED),
        (Bug::OpenOmitsFsync, DURABLE),
        (Bug::RemovalOmitsFsync, DURABLE),
        (Bug::ListsNoUnfinishedRemovals, ATOMIC),
    ] {
        let report = block_on(check_groups(&bug));
        assert!(report.failed().contains(&check), "{bug:?}: {report}");
    }
}
