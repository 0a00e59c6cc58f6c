//! What a host keeps: a log for all of its replicas, and a database for all of them.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use openconsensus::{AppliedState, GroupId, Groups, PostcardCodec, RaftLogStorage, begin_split_off};
use openconsensus_memstore::MemLog;
use openconsensus_wal::{HostLog, WalLog};

use crate::Shard;
use crate::addresses::Addresses;
use crate::directory::Directory;
use crate::order::comes_from_split;
use crate::replica::{Born, RegionMachine};
use crate::store::{Replica, Store, Tables};

/// The logs of all replicas of a host.
pub trait Logs: Clone + Send + Sync + 'static {
    /// The log of one replica.
    type Log: RaftLogStorage<Shard> + Sync;

    /// Whether there is a log of this group.
    fn has(&self, group: GroupId) -> bool;

    /// Opens the log of a group, creating it if it is missing.
    fn open(&self, group: GroupId) -> impl Future<Output = io::Result<Self::Log>> + Send;

    /// Removes the log of a group, if there is one.
    fn remove(&self, group: GroupId) -> impl Future<Output = io::Result<()>> + Send;
}

impl Logs for Arc<HostLog<Shard, PostcardCodec>> {
    type Log = WalLog<Shard, PostcardCodec>;

    fn has(&self, group: GroupId) -> bool {
        self.contains(group)
    }

    async fn open(&self, group: GroupId) -> io::Result<Self::Log> {
        self.group(group).await
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        HostLog::remove(self, group).await
    }
}

/// Logs in memory, for simulations.
#[derive(Clone, Debug, Default)]
pub struct MemLogs(Arc<Mutex<BTreeMap<GroupId, MemLog<Shard>>>>);

impl MemLogs {
    /// Independent logs with the same contents.
    #[must_use]
    pub fn copy(&self) -> Self {
        let logs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Self(Arc::new(Mutex::new(logs.iter().map(|(group, log)| (*group, log.copy())).collect())))
    }
}

impl Logs for MemLogs {
    type Log = MemLog<Shard>;

    fn has(&self, group: GroupId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&group)
    }

    async fn open(&self, group: GroupId) -> io::Result<Self::Log> {
        let mut logs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(logs.entry(group).or_default().clone())
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&group);
        Ok(())
    }
}

/// The replicas of a host. Cheap to clone; all clones are one.
#[derive(Clone)]
pub struct Replicas<L> {
    store: Store,
    logs: L,
    addresses: Addresses,
    directory: Arc<RwLock<Directory>>,
    born: UnboundedSender<Born>,
    to_open: Arc<Mutex<Option<UnboundedReceiver<Born>>>>,
}

impl<L: Logs> Replicas<L> {
    /// What a host has stored. Make a new one for each start of the host.
    pub fn new(store: Store, logs: L) -> Self {
        let (born, to_open) = unbounded();
        Self {
            store,
            logs,
            addresses: Addresses::default(),
            directory: Arc::default(),
            born,
            to_open: Arc::new(Mutex::new(Some(to_open))),
        }
    }

    /// The replicas that splits will make on the host: each must be opened. Only the first call gets them.
    pub(crate) fn born(&self) -> Option<UnboundedReceiver<Born>> {
        self.to_open.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The database of the host.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// What the replica of the directory on this host has applied, if there is one.
    pub fn directory(&self) -> Arc<RwLock<Directory>> {
        self.directory.clone()
    }
}

impl<L: Logs> Groups<Shard> for Replicas<L> {
    type Log = L::Log;
    type StateMachine = RegionMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        let replicas = self.store.read()?.replicas()?;
        // A log that is lost must not be taken for one that never began: the replica would vote again where
        // it has voted.
        let is_lost = |(group, replica): &(&GroupId, &Replica)| !replica.is_new && !self.logs.has(**group);
        if let Some((group, replica)) = replicas.iter().find(is_lost) {
            let what = format!(
                "the log of replica {} of region {group} is lost: replace this host with one that has a new id and an empty data directory",
                replica.id
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(replicas.into_iter().map(|(group, replica)| (group, replica.id)).collect())
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, RegionMachine)> {
        let view = self.store.read()?;
        if view.was_removed(group, id)? {
            // It has forgotten its votes.
            return Err(io::Error::other(format!("replica {id} of region {group} was permanently removed")));
        }
        let found = view.replica(group)?;
        if let Some(found) = found.as_ref().filter(|found| found.id != id) {
            return Err(io::Error::other(format!(
                "region {group} has replica {} here, and not {id}",
                found.id
            )));
        }
        if found.is_none() && comes_from_split(id) {
            // A crash has undone the split. Its log must survive until the parent applies the split again.
            return Err(io::Error::other(format!(
                "the split that creates region {group} is not applied here"
            )));
        }
        if found.is_none() {
            // What the host had not yet removed of an earlier replica when it died.
            self.logs.remove(group).await?;
        }
        let is_split_off = found.as_ref().is_some_and(|replica| replica.is_new && comes_from_split(id));
        if is_split_off {
            // The split must be durable before the replica acknowledges anything. After a crash, its parent
            // may install a snapshot or be removed instead of applying the split again.
            self.store.write(true, |_| Ok(())).await?;
        }
        let mut log = self.logs.open(group).await?;
        if is_split_off {
            let applied: AppliedState<Shard> = view.applied(group)?;
            begin_split_off(&applied, &mut log).await?;
        }
        drop(view);
        if found.is_none() {
            let begin = move |tables: &mut Tables<'_>| {
                let space = tables.new_space()?;
                tables.put_replica(group, &Replica { id, space, is_new: true, ..Replica::default() })
            };
            self.store.write(true, begin).await?;
        }
        let machine =
            RegionMachine::new(group, self.store.clone(), self.directory.clone(), self.born.clone())?;
        Ok((log, machine))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        // Durable before the log goes: see `begin_split_off`.
        self.store.write(true, move |tables| tables.remove(group)).await?;
        self.logs.remove(group).await
    }

    /// A replica that comes from a split is made by applying it, with its data. An empty one would be taken
    /// for another store.
    fn was_removed(&self, group: GroupId, id: u64) -> bool {
        matches!(self.store.read().and_then(|view| view.was_removed(group, id)), Ok(true))
    }

    fn invited(&self, group: GroupId, id: u64) -> bool {
        let was_removed = self.store.read().and_then(|view| view.was_removed(group, id));
        !comes_from_split(id) && matches!(was_removed, Ok(false))
    }
}

#[cfg(test)]
mod tests;
