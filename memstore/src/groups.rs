//! `MemGroups`: in-memory storage for a Multi-Raft host.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{GroupId, Groups};

use crate::kv::Kv;
use crate::{KvDisk, KvReader, MemLog, MemStateMachine};

/// In-memory storage for a [`Host`](openconsensus::Host): a log and a key-value state per group. Clones share
/// the data, so a test can restart a host from one.
#[derive(Clone, Debug, Default)]
pub struct MemGroups {
    host: Arc<Mutex<Disk>>,
}

#[derive(Debug, Default)]
struct Disk {
    groups: BTreeMap<GroupId, Stored>,
    /// The ids of removed nodes, which must never be reused.
    removed: BTreeSet<(GroupId, u64)>,
}

#[derive(Clone, Debug)]
struct Stored {
    id: u64,
    data: Vec<u8>,
    log: MemLog<Kv>,
    disk: KvDisk,
    reader: KvReader,
}

impl MemGroups {
    /// Creates storage without any group.
    pub fn new() -> Self {
        Self::default()
    }

    /// A reader for the state of `group`, if this host has a node of it.
    pub fn reader(&self, group: GroupId) -> Option<KvReader> {
        self.lock().groups.get(&group).map(|stored| stored.reader.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.host.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Groups<Kv> for MemGroups {
    type Log = MemLog<Kv>;
    type StateMachine = MemStateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.lock().groups.iter().map(|(group, stored)| (*group, stored.id)).collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(MemLog<Kv>, MemStateMachine)> {
        self.open_with_data(group, id, &[]).await
    }

    async fn open_with_data(
        &self,
        group: GroupId,
        id: u64,
        data: &[u8],
    ) -> io::Result<(MemLog<Kv>, MemStateMachine)> {
        let mut disk = self.lock();
        let stored = disk.groups.entry(group).or_insert_with(|| Stored {
            id,
            data: data.to_vec(),
            log: MemLog::new(),
            disk: KvDisk::new(),
            reader: KvReader::default(),
        });
        let state_machine = MemStateMachine::persistent(&stored.disk);
        stored.reader = state_machine.reader();
        Ok((stored.log.clone(), state_machine))
    }

    fn application_data(&self, group: GroupId) -> Vec<u8> {
        self.lock().groups.get(&group).map_or_default(|stored| stored.data.clone())
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let mut disk = self.lock();
        if let Some(stored) = disk.groups.remove(&group) {
            disk.removed.insert((group, stored.id));
        }
        Ok(())
    }

    fn was_removed(&self, group: GroupId, id: u64) -> bool {
        let disk = self.lock();
        disk.removed.contains(&(group, id)) && disk.groups.get(&group).is_none_or(|stored| stored.id != id)
    }
}
