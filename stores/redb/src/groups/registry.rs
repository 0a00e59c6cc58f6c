//! The records of a host: its ids, and the present and removed nodes of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use openconsensus::{DeploymentId, EntryCodec, GroupId, StoreId};
use openconsensus_store_state::record::decode;
use openconsensus_store_state::{SendConfig, misuse, unsupported};
use redb::{ReadTransaction, ReadableTable, WriteTransaction};
use serde::{Deserialize, Serialize};

use super::lock;
use crate::database::{self, META};
use crate::error::io_error;
use crate::scope::Scope;

const HOST: &str = "host";
const NODES: &str = "nodes";

#[derive(Clone, Copy)]
pub(super) struct HostIds {
    pub(super) store: StoreId,
    pub(super) deployment: DeploymentId,
}

impl HostIds {
    pub(super) fn random() -> Self {
        // The keys of the hasher come from the operating system.
        let [high, low] = [0, 1].map(|half| u128::from(RandomState::new().hash_one(half)));
        Self { store: StoreId::new(high << 64 | low), deployment: DeploymentId::NONE }
    }

    pub(super) fn get(transaction: &ReadTransaction) -> io::Result<Self> {
        let (store, deployment) = database::required(transaction, HOST, decode)?;
        Ok(Self { store: StoreId::new(store), deployment: DeploymentId::new(deployment) })
    }

    pub(super) fn put(self, transaction: &WriteTransaction) -> io::Result<()> {
        database::put(transaction, HOST, &(self.store.bits(), self.deployment.bits()))
    }
}

/// The node that a group has on this host, from its creation to its removal.
pub(super) struct Replica<C: SendConfig> {
    pub(super) group: GroupId,
    pub(super) id: C::NodeId,
    pub(super) is_removed: Arc<AtomicBool>,
    /// Held while the snapshot directory and the record of the current snapshot may disagree.
    pub(super) snapshots: Mutex<()>,
}

impl<C: SendConfig> Replica<C> {
    pub(super) fn new(group: GroupId, id: C::NodeId) -> Arc<Self> {
        Arc::new(Self { group, id, is_removed: Arc::default(), snapshots: Mutex::default() })
    }
}

/// The present and removed nodes of a group on this host.
#[derive(Clone)]
pub(super) struct Entry<C: SendConfig> {
    pub(super) node: Option<Arc<Replica<C>>>,
    /// The last node is gone, but its log or snapshots may remain.
    pub(super) is_removing: bool,
    pub(super) removed: Vec<C::NodeId>,
}

impl<C: SendConfig> Default for Entry<C> {
    fn default() -> Self {
        Self { node: None, is_removing: false, removed: Vec::new() }
    }
}

/// An [`Entry`] as it is stored, with encoded node ids.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    node: Option<Vec<u8>>,
    is_removing: bool,
    removed: Vec<Vec<u8>>,
}

impl<C: SendConfig> Entry<C> {
    pub(super) fn encode<K: EntryCodec<C>>(&self) -> io::Result<Record> {
        let encode = |id: &C::NodeId| {
            let mut bytes = Vec::new();
            let encoded = K::encode_node_id(id, &mut bytes);
            encoded.map(|()| bytes).map_err(|error| misuse(format!("cannot encode node id {id}: {error}")))
        };
        Ok(Record {
            node: self.node.as_ref().map(|replica| encode(&replica.id)).transpose()?,
            is_removing: self.is_removing,
            removed: self.removed.iter().map(encode).collect::<io::Result<_>>()?,
        })
    }

    fn decode<K: EntryCodec<C>>(group: GroupId, bytes: &[u8]) -> io::Result<Self> {
        let Record { node, is_removing, removed } = decode(bytes)?;
        let decode = |id: Vec<u8>| K::decode_node_id(id.into()).map_err(|error| unsupported(error.0));
        Ok(Self {
            node: node.map(decode).transpose()?.map(|id| Replica::new(group, id)),
            is_removing,
            removed: removed.into_iter().map(decode).collect::<io::Result<_>>()?,
        })
    }
}

impl Record {
    pub(super) fn put(&self, transaction: &WriteTransaction, group: GroupId) -> io::Result<()> {
        let key = Scope::Group(group).name(NODES);
        match *self == Self::default() {
            true => database::remove(transaction, &key),
            false => database::put(transaction, &key, self),
        }
    }
}

/// The entries of all groups, in memory. Only the holder of a group's [`Claim`] changes its entry.
pub(super) struct Registry<C: SendConfig> {
    entries: Mutex<BTreeMap<GroupId, Entry<C>>>,
    claimed: Mutex<BTreeSet<GroupId>>,
}

impl<C: SendConfig> Registry<C> {
    pub(super) fn read<K: EntryCodec<C>>(transaction: &ReadTransaction) -> io::Result<Self> {
        let mut entries = BTreeMap::new();
        for row in transaction.open_table(META).map_err(io_error)?.iter().map_err(io_error)? {
            let (key, _) = row.map_err(io_error)?;
            if let Some((group, NODES)) = key.value().split_once('/') {
                let group = group.parse().map_err(|_| unsupported(format!("{group:?} is not a group id")))?;
                let decode = |bytes: &[u8]| Entry::decode::<K>(group, bytes);
                entries.insert(group, database::required(transaction, key.value(), decode)?);
            }
        }
        Ok(Self { entries: Mutex::new(entries), claimed: Mutex::default() })
    }

    pub(super) fn entry(&self, group: GroupId) -> Entry<C> {
        lock(&self.entries).get(&group).cloned().unwrap_or_default()
    }

    pub(super) fn set(&self, group: GroupId, entry: Entry<C>) {
        lock(&self.entries).insert(group, entry);
    }

    pub(super) fn nodes(&self) -> Vec<(GroupId, C::NodeId)> {
        lock(&self.entries)
            .iter()
            .filter_map(|(group, entry)| Some((*group, entry.node.as_ref()?.id)))
            .collect()
    }

    pub(super) fn unfinished_removals(&self) -> Vec<GroupId> {
        lock(&self.entries).iter().filter(|(_, entry)| entry.is_removing).map(|(group, _)| *group).collect()
    }

    /// Marks a removal before the disk has it, so that the next call finishes one that fails or is cancelled. Returns the node.
    pub(super) fn begin_removal(&self, group: GroupId) -> Option<Arc<Replica<C>>> {
        let mut entries = lock(&self.entries);
        let entry = entries.entry(group).or_default();
        entry.is_removing = true;
        let replica = entry.node.take()?;
        replica.is_removed.store(true, Ordering::SeqCst);
        if !entry.removed.contains(&replica.id) {
            entry.removed.push(replica.id);
        }
        Some(replica)
    }

    pub(super) fn claim(self: &Arc<Self>, group: GroupId) -> io::Result<Claim<C>> {
        if !lock(&self.claimed).insert(group) {
            let what = format!("group {group} is in use: drop its state machine first");
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
        }
        Ok(Claim { registry: self.clone(), group })
    }
}

/// Exclusive use of a group, by its state machine or by a call that opens or removes it.
pub(super) struct Claim<C: SendConfig> {
    registry: Arc<Registry<C>>,
    pub(super) group: GroupId,
}

impl<C: SendConfig> Drop for Claim<C> {
    fn drop(&mut self) {
        lock(&self.registry.claimed).remove(&self.group);
    }
}
