//! An application that splits its groups by the guide's recipe, and by no other rule. The comments name the
//! steps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::channel::mpsc::UnboundedSender;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, GroupId, Groups, Membership, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta, Stamp, TypeConfig, begin_split_off, snapshot_stream,
};
use openconsensus_memstore::MemLog;

/// Step 1: the node ids from this one on are reserved for splits.
pub(super) const SPLIT_IDS: u64 = 1000;

/// Sets of keys. Nodes 3, 13 and 1003 are on host 3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sets;

#[derive(Clone, Debug)]
pub(super) enum Command {
    Insert(u64),
    /// Step 1: moves the keys from `at` on to `group`.
    Split {
        at: u64,
        group: GroupId,
        nodes: BTreeMap<u64, u64>,
        leader: u64,
    },
}

impl TypeConfig for Sets {
    type Command = Command;
    /// Whether the command was accepted.
    type Response = bool;
    type NodeId = u64;
    type Node = ();

    fn host(id: u64) -> u64 {
        id % 10
    }

    fn command_bytes(_: &Command) -> u64 {
        64
    }
}

/// One database for the states of all groups, and a log for each. Clones share the data.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    tables: Tables,
    /// What a crash leaves of `tables`.
    durable: Tables,
    logs: BTreeMap<GroupId, MemLog<Sets>>,
}

#[derive(Clone, Default)]
struct Tables {
    replicas: BTreeMap<GroupId, Replica>,
    removed: BTreeSet<(GroupId, u64)>,
}

#[derive(Clone, Default)]
struct Replica {
    id: u64,
    applied: AppliedState<Sets>,
    keys: BTreeSet<u64>,
    snapshot: Option<(SnapshotMeta<Sets>, Vec<u8>)>,
}

impl Disk {
    /// The node id and the keys of a replica.
    pub(super) fn replica(&self, group: GroupId) -> Option<(u64, Vec<u64>)> {
        self.lock().tables.replicas.get(&group).map(|it| (it.id, it.keys.iter().copied().collect()))
    }

    pub(super) fn crash(&self) {
        let contents = &mut *self.lock();
        contents.tables = contents.durable.clone();
    }

    fn commit<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> T {
        let contents = &mut *self.lock();
        let result = change(&mut contents.tables);
        contents.durable = contents.tables.clone();
        result
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }
}

/// The stores of one run of a host.
#[derive(Clone)]
pub(super) struct Stores {
    pub(super) disk: Disk,
    /// Step 4: the nodes for a task to open.
    pub(super) split_off: UnboundedSender<(GroupId, u64)>,
}

impl Groups<Sets> for Stores {
    type Log = MemLog<Sets>;
    type StateMachine = Machine;

    /// Step 4: it also lists the split-off nodes that were never opened.
    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.disk.lock().tables.replicas.iter().map(|(group, replica)| (*group, replica.id)).collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(MemLog<Sets>, Machine)> {
        // Step 5: this also makes a split durable.
        let applied = self.disk.commit(|tables| match tables.replicas.get(&group) {
            Some(replica) if replica.id == id => Ok(replica.applied.clone()),
            None if id < SPLIT_IDS => {
                tables.replicas.insert(group, Replica { id, ..Replica::default() });
                Ok(AppliedState::default())
            }
            // Step 6.
            Some(_) | None => Err(io::Error::other(format!("node {id} of group {group} is not here"))),
        })?;
        let mut log = self.disk.lock().logs.entry(group).or_default().clone();
        if SPLIT_IDS <= id {
            begin_split_off(&applied, &mut log).await?;
        }
        Ok((log, Machine { group, stores: self.clone() }))
    }

    /// Step 3: it records the id before it deletes the log.
    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.disk.commit(|tables| {
            let removed = tables.replicas.remove(&group);
            tables.removed.extend(removed.map(|replica| (group, replica.id)));
        });
        self.disk.lock().logs.remove(&group);
        Ok(())
    }

    /// Step 6.
    fn invited(&self, group: GroupId, id: u64) -> bool {
        id < SPLIT_IDS && !self.disk.lock().tables.removed.contains(&(group, id))
    }
}

pub(super) struct Machine {
    group: GroupId,
    stores: Stores,
}

impl Machine {
    fn replica<'a>(&self, tables: &'a mut Tables) -> &'a mut Replica {
        tables.replicas.get_mut(&self.group).unwrap()
    }

    fn execute(
        &self,
        tables: &mut Tables,
        members: &Membership<Sets>,
        stamp: Stamp,
        command: &Command,
    ) -> bool {
        let parent = self.replica(tables);
        let (at, group, nodes, leader) = match command {
            Command::Insert(key) => return parent.keys.insert(*key),
            Command::Split { at, group, nodes, leader } => (at, *group, nodes, *leader),
        };
        // Step 2.
        let Some(applied) = AppliedState::split_off(members, stamp, nodes, leader) else { return false };
        let keys = parent.keys.split_off(at);
        // Step 3.
        if let Some(&id) = nodes.get(&parent.id)
            && !tables.replicas.contains_key(&group)
            && !tables.removed.contains(&(group, id))
        {
            tables.replicas.insert(group, Replica { id, applied, keys, snapshot: None });
            self.stores.split_off.unbounded_send((group, id)).unwrap();
        }
        true
    }
}

impl RaftStateMachine<Sets> for Machine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Sets>> {
        Ok(self.replica(&mut self.stores.disk.lock().tables).applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Sets>) -> io::Result<Vec<bool>> {
        let tables = &mut self.stores.disk.lock().tables;
        let mut members = self.replica(tables).applied.membership.membership.clone();
        let mut responses = Vec::new();
        for entry in batch.entries().iter() {
            members = entry.payload.membership().cloned().unwrap_or(members);
            responses
                .extend(entry.payload.command().map(|it| self.execute(tables, &members, entry.stamp(), it)));
        }
        self.replica(tables).applied = batch.applied_state().clone();
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Sets>>> {
        let meta = self.stores.disk.commit(|tables| {
            let replica = self.replica(tables);
            let meta = SnapshotMeta::of(&replica.applied, None);
            replica.snapshot = Some((meta.clone(), postcard::to_vec(&replica.keys).unwrap()));
            meta
        });
        Box::pin(std::future::ready(Ok(meta)))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Sets>>> {
        let snapshot = self.replica(&mut self.stores.disk.lock().tables).snapshot.clone();
        Ok(snapshot
            .map(|(meta, bytes)| Snapshot { meta, data: snapshot_stream(stream::iter([Ok(bytes.into())])) }))
    }

    /// Step 7: it also drops the keys that a skipped split has moved.
    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<Sets>) -> io::Result<()> {
        let bytes = data.try_collect::<Vec<_>>().await?.concat();
        self.stores.disk.commit(|tables| {
            let replica = self.replica(tables);
            (replica.applied, replica.keys) = (meta.applied_state(), postcard::from_bytes(&bytes).unwrap());
            replica.snapshot = Some((meta, bytes));
        });
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Sets>>> {
        Ok(None)
    }
}
