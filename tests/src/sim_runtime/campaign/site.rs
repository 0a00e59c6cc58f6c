//! `Site`: the disks of a campaign's machines, and the plain node or the `Host` that each of them runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use openconsensus::{BoxFuture, GroupId, Groups, Host, HostOptions, OrWitness, Raft, StartError, Witness};
use openconsensus_memstore::{MemLog, MemWitnessStorage};

use super::calls::Servers;
use super::connections::Nat;
use super::endpoint::Endpoint;
use super::features::Features;
use super::links::{Filtered, LinkFilter};
use super::state::{Machine, RankedKv, Reader, Saved, View};
use crate::cluster::StateKind;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::many_groups::ObservedGroups;
use crate::sim_runtime::program::{ONLY_GROUP, Process, Program, Start};

/// Clones share the data. A node has the id of its machine.
#[derive(Clone)]
pub(in crate::sim_runtime) struct Site {
    pub(in crate::sim_runtime) features: Arc<Features>,
    pub(in crate::sim_runtime) filter: LinkFilter,
    pub(in crate::sim_runtime) nat: Nat,
    pub(super) servers: Servers,
    state: StateKind,
    disks: Arc<Mutex<BTreeMap<u64, Disk>>>,
}

#[derive(Default)]
struct Disk {
    replicas: BTreeMap<GroupId, Replica>,
    /// The groups that this machine has left, and cannot join again.
    left: BTreeSet<GroupId>,
}

#[derive(Clone, Default)]
struct Replica {
    log: MemLog<RankedKv>,
    saved: Arc<Mutex<Saved>>,
    witness: MemWitnessStorage<RankedKv>,
}

/// The stores of one incarnation of a machine. Clones share the data.
#[derive(Clone)]
pub(in crate::sim_runtime) struct Stores {
    site: Site,
    host: u64,
    readers: Arc<Mutex<BTreeMap<GroupId, Reader>>>,
}

impl Site {
    pub(super) fn new(features: Features, state: StateKind) -> Self {
        Self {
            features: Arc::new(features),
            filter: LinkFilter::default(),
            nat: Nat::default(),
            servers: Servers::default(),
            state,
            disks: Arc::default(),
        }
    }

    /// The stored logs of a group, by machine.
    pub(in crate::sim_runtime) fn logs(&self, group: GroupId) -> BTreeMap<u64, MemLog<RankedKv>> {
        let disks = lock(&self.disks);
        disks.iter().filter_map(|(id, disk)| Some((*id, disk.replicas.get(&group)?.log.clone()))).collect()
    }

    pub(in crate::sim_runtime) fn delete(&self, host: u64, group: GroupId) {
        self.disk(host, |disk| disk.left.extend(disk.replicas.remove(&group).map(|_| group)));
    }

    fn disk<T>(&self, host: u64, access: impl FnOnce(&mut Disk) -> T) -> T {
        access(lock(&self.disks).entry(host).or_default())
    }
}

impl Program<RankedKv, Stores> for Site {
    fn start(
        &self,
        start: Start<RankedKv>,
    ) -> (Stores, BoxFuture<'static, Result<Process<RankedKv>, StartError>>) {
        let Start { id, runtime, config, network, disks, groups } = start;
        let stores = Stores { site: self.clone(), host: id, readers: Arc::default() };
        let watched = ObservedGroups::new(id, stores.clone(), disks, groups, runtime.clone());
        let links = Filtered {
            host: id,
            inner: network,
            filter: self.filter.clone(),
            features: self.features.clone(),
        };
        let network = Endpoint::new(self, links, &runtime, &config.tuning);
        let endpoint = network.clone();
        let is_hosted = self.features.is_hosted;
        let start = async move {
            if is_hosted {
                let options = HostOptions::default().workers(runtime.generator().usize(1..=3));
                return Host::start_with(id, config, runtime, network, watched, options)
                    .await
                    .map(Process::Host);
            }
            let (log, machine) = watched.open(ONLY_GROUP, id).await.expect("stores in memory always open");
            Raft::start(id, config, runtime, network, log, machine).await.map(Process::Node)
        };
        (stores, Box::pin(async move { start.await.inspect(|process| endpoint.attach(process)) }))
    }

    fn address(&self, host: u64) -> u32 {
        self.features.priority(host)
    }

    fn has_many_groups(&self) -> bool {
        self.features.is_hosted
    }

    /// A witness neither gets nor gives a copy, because a node does not start on the disk of the other kind.
    fn replace_disk(&self, host: u64, copied: Option<u64>) {
        let is_full = |id: &u64| !self.features.witnesses.contains(id);
        let original = copied.filter(|from| is_full(from) && is_full(&host));
        let original =
            original.and_then(|from| self.disk(from, |disk| disk.replicas.get(&ONLY_GROUP).cloned()));
        let copy = original.map(|Replica { log, saved, .. }| {
            let saved = Arc::new(Mutex::new(lock(&saved).clone()));
            Replica { log: log.copy(), saved, ..Replica::default() }
        });
        self.disk(host, |disk| disk.replicas.insert(ONLY_GROUP, copy.unwrap_or_default()));
    }
}

impl Stores {
    /// # Panics
    ///
    /// If this incarnation has not opened a node of `group`.
    pub(in crate::sim_runtime) fn reader(&self, group: GroupId) -> Reader {
        lock(&self.readers)[&group].clone()
    }
}

impl Groups<RankedKv> for Stores {
    type Log = MemLog<RankedKv>;
    type StateMachine = OrWitness<RankedKv, Machine>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.site.disk(self.host, |disk| disk.replicas.keys().map(|group| (*group, self.host)).collect()))
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Self::StateMachine)> {
        let replica = self.site.disk(self.host, |disk| disk.replicas.entry(group).or_default().clone());
        if self.site.features.witnesses.contains(&id) {
            return Ok((replica.log, OrWitness::Witness(Witness::new(replica.witness))));
        }
        let mut machine = Machine::open(replica.saved, self.site.state, View::of(id));
        machine.is_stored_once = self.site.features.stores_state_once(id);
        lock(&self.readers).insert(group, machine.reader.clone());
        Ok((replica.log, OrWitness::Full(machine)))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.site.delete(self.host, group);
        Ok(())
    }

    fn invited(&self, group: GroupId, _: u64) -> bool {
        self.site.disk(self.host, |disk| !disk.left.contains(&group))
    }
}
