//! The records of a host: its ids, and the present and removed nodes of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use openconsensus::{DeploymentId, EntryCodec, GroupId, StoreId, TypeConfig};
use openconsensus_store_common::{About, OpenError};

use super::{HostedNode, misuse};
use crate::queue::lock;

/// The identity of a host.
#[derive(Clone, Copy, Debug)]
pub struct HostIds {
    /// The id of its data directory.
    pub store: StoreId,
    /// The id of its deployment, or none.
    pub deployment: DeploymentId,
}

impl HostIds {
    /// The ids of a new directory.
    pub fn random() -> Self {
        // The keys of the hasher come from the operating system.
        let [high, low] = [0, 1].map(|half| u128::from(RandomState::new().hash_one(half)));
        Self { store: StoreId::new(high << 64 | low), deployment: DeploymentId::NONE }
    }
}

/// What is stored about a group, with encoded node ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The present node.
    pub node: Option<Vec<u8>>,
    /// The latest removed node may have left files.
    pub is_removing: bool,
    /// The removed nodes, latest last.
    pub removed: Vec<Vec<u8>>,
    /// The application data of the present node, or of the one that is being removed.
    pub data: Vec<u8>,
}

/// A [`Record`] in memory.
#[derive(Clone)]
pub(super) struct Entry<C: TypeConfig> {
    pub(super) node: Option<C::NodeId>,
    pub(super) is_removing: bool,
    pub(super) removed: Vec<C::NodeId>,
    pub(super) data: Vec<u8>,
}

impl<C: TypeConfig> Entry<C> {
    pub(super) fn hosted(&self, group: GroupId, id: C::NodeId) -> HostedNode<C> {
        HostedNode { group, id, data: self.data.clone() }
    }

    pub(super) fn encode<K: EntryCodec<C>>(&self) -> io::Result<Record> {
        let encode = |id: &C::NodeId| {
            let mut bytes = Vec::new();
            let encoded = K::encode_node_id(id, &mut bytes);
            encoded.map(|()| bytes).map_err(|error| misuse(format!("cannot encode node id {id}: {error}")))
        };
        Ok(Record {
            node: self.node.as_ref().map(encode).transpose()?,
            is_removing: self.is_removing,
            removed: self.removed.iter().map(encode).collect::<io::Result<_>>()?,
            data: self.data.clone(),
        })
    }

    fn decode<K: EntryCodec<C>>(group: GroupId, record: Record) -> io::Result<Self> {
        let Record { node, is_removing, removed, data } = record;
        let decode = |id: Vec<u8>| {
            K::decode_node_id(id.into()).map_err(|error| {
                io::Error::new(io::ErrorKind::Unsupported, format!("a node id of group {group}: {}", error.0))
            })
        };
        let removed = removed.into_iter().map(decode).collect::<io::Result<_>>()?;
        Ok(Self { node: node.map(decode).transpose()?, is_removing, removed, data })
    }
}

/// The records of all groups, in memory. Only the holder of a group's [`Claim`] changes its record.
pub struct Registry<C: TypeConfig> {
    entries: Mutex<BTreeMap<GroupId, Entry<C>>>,
    claimed: Arc<Mutex<BTreeSet<GroupId>>>,
}

impl<C: TypeConfig> Registry<C> {
    /// Decodes the stored records.
    ///
    /// # Errors
    ///
    /// `Unsupported` if `K` cannot decode a node id.
    pub fn decode<K: EntryCodec<C>>(records: Vec<(GroupId, Record)>) -> io::Result<Self> {
        let decode = |(group, record)| Ok((group, Entry::decode::<K>(group, record)?));
        let entries = records.into_iter().map(decode).collect::<io::Result<_>>()?;
        Ok(Self { entries: Mutex::new(entries), claimed: Arc::default() })
    }

    /// Checks that the registry at `path` knows each group that has a log. Otherwise it is an older copy.
    ///
    /// # Errors
    ///
    /// [`OpenError::Damaged`], which names a group.
    pub fn check_logs(&self, path: &Path, mut logs: impl Iterator<Item = GroupId>) -> Result<(), OpenError> {
        let is_known = |entry: Entry<C>| entry.node.is_some() || entry.is_removing;
        match logs.find(|group| !is_known(self.entry(*group))) {
            Some(group) => Err(About(path).damaged(format!("it lacks group {group}, which the log has"))),
            None => Ok(()),
        }
    }

    /// The present nodes, in the order of their groups.
    pub fn nodes(&self) -> Vec<(GroupId, C::NodeId)> {
        lock(&self.entries).iter().filter_map(|(group, entry)| Some((*group, entry.node?))).collect()
    }

    /// See `Groups::unfinished_removals`.
    pub fn unfinished_removals(&self) -> Vec<GroupId> {
        lock(&self.entries).iter().filter(|(_, entry)| entry.is_removing).map(|(group, _)| *group).collect()
    }

    /// See `Groups::was_removed`.
    pub fn was_removed(&self, group: GroupId, id: C::NodeId) -> bool {
        lock(&self.entries).get(&group).is_some_and(|it| it.removed.contains(&id) && it.node != Some(id))
    }

    /// See `Groups::application_data`.
    pub fn application_data(&self, group: GroupId) -> Vec<u8> {
        let entries = lock(&self.entries);
        entries.get(&group).filter(|it| it.node.is_some()).map_or_default(|it| it.data.clone())
    }

    pub(super) fn entry(&self, group: GroupId) -> Entry<C> {
        let unknown = Entry { node: None, is_removing: false, removed: Vec::new(), data: Vec::new() };
        lock(&self.entries).get(&group).cloned().unwrap_or(unknown)
    }

    pub(super) fn set(&self, claim: &Claim, entry: Entry<C>) {
        lock(&self.entries).insert(claim.group, entry);
    }

    pub(super) fn claim(&self, group: GroupId) -> io::Result<Claim> {
        if !lock(&self.claimed).insert(group) {
            let what = format!("group {group} is in use: drop its state machine first");
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, what));
        }
        Ok(Claim { claimed: self.claimed.clone(), group })
    }
}

/// Exclusive use of a group, by a call that opens or removes it, or by its state machine.
pub struct Claim {
    claimed: Arc<Mutex<BTreeSet<GroupId>>>,
    pub(super) group: GroupId,
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&self.claimed).remove(&self.group);
    }
}
