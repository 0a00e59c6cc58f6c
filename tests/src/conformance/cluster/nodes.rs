//! `Cluster`: starts and stops nodes on the parts under test.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;
use openconsensus::{Config, Index, Raft, Tuning, TypeConfig, restore_cluster};

use super::clients::Clients;
use super::gate::{Gate, SharedFault};
use super::history::History;
use super::observed::{Lent, Observed};
use super::reference::Reference;
use super::waiting::Running;
use crate::AnyRuntime;
use crate::conformance::silence::Silence;
use crate::conformance::verdict::{CheckError, ensure_ok};
use crate::conformance::{LogStorageFactory, NetworkFactory, Started, StateMachineFactory};
use crate::disk::Disk;

pub(super) struct Cluster<'a, C, L, M, N>
where
    C: TypeConfig,
    L: LogStorageFactory<C>,
    M: StateMachineFactory<C>,
    N: NetworkFactory<C>,
{
    logs: &'a L,
    machines: &'a M,
    pub(super) network: &'a N,
    pub(super) history: History<C>,
    pub(super) fault: SharedFault<C>,
    pub(super) silence: Silence,
    pub(super) running: Running<C>,
    pub(super) addresses: BTreeMap<C::NodeId, C::Node>,
    /// A stopped node keeps its endpoint until it restarts, or another process could take its port.
    endpoints: BTreeMap<C::NodeId, N::Endpoint>,
    lent: BTreeMap<C::NodeId, oneshot::Receiver<M::Machine>>,
    disks: BTreeMap<C::NodeId, (L::Disk, M::Disk)>,
    reference: Option<Reference<'a, C, M>>,
}

impl<'a, C, L, M, N> Cluster<'a, C, L, M, N>
where
    C: TypeConfig,
    L: LogStorageFactory<C>,
    M: StateMachineFactory<C>,
    N: NetworkFactory<C>,
{
    pub(super) fn new(logs: &'a L, machines: &'a M, network: &'a N) -> Self {
        let history = History::new();
        let (runtime, patience) = (AnyRuntime::new(network.runtime()), network.limits().patience);
        Self {
            logs,
            machines,
            network,
            running: Running { runtime, patience, history: history.clone(), nodes: BTreeMap::new() },
            history,
            fault: SharedFault::default(),
            silence: Silence::default(),
            addresses: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            lent: BTreeMap::new(),
            disks: BTreeMap::new(),
            reference: None,
        }
    }

    pub(super) fn id(&self, number: u64) -> C::NodeId {
        self.network.node_id(number)
    }

    pub(super) fn clients(&self) -> Clients<'_, C> {
        Clients { running: &self.running, samples: self.machines }
    }

    pub(super) async fn reference(&mut self) -> Result<&mut Reference<'a, C, M>, CheckError> {
        let reference = match self.reference.take() {
            Some(reference) => reference,
            None => Reference::open(self.machines, self.history.clone()).await?,
        };
        Ok(self.reference.insert(reference))
    }

    /// Starts a new node, or a stopped one on its disks and at its address.
    pub(super) async fn start(&mut self, id: C::NodeId) -> Result<(), CheckError> {
        let (log, machine) = self.open(id).await?;
        if let Some(endpoint) = self.endpoints.remove(&id) {
            self.running
                .wait(&format!("stopping the endpoint of node {id}"), self.network.stop(endpoint))
                .await?;
        }
        let (started, raft) = oneshot::channel();
        let gate = Gate {
            node: id,
            raft: raft.shared(),
            history: self.history.clone(),
            fault: self.fault.clone(),
            silence: self.silence.clone(),
        };
        let Started { network, node, endpoint } =
            self.network.start(id, self.addresses.get(&id), Arc::new(gate)).await;
        self.addresses.insert(id, node);
        self.endpoints.insert(id, endpoint);
        let starting = Raft::start(id, self.config(), self.running.runtime.clone(), network, log, machine);
        let raft = self.running.succeed(&format!("starting node {id}"), starting.boxed_local()).await?;
        raft.skip_start_wait();
        // A network that has dropped its receiver fails the next wait.
        let _ = started.send(raft.downgrade());
        self.running.nodes.insert(id, raft);
        Ok(())
    }

    /// Stops a node as a crash does, and checks its state. Its disks lose their unsynced data, if the
    /// factories can simulate that.
    pub(super) async fn stop(&mut self, id: C::NodeId) -> Result<(), CheckError> {
        self.running.check()?;
        let raft = self.running.nodes.remove(&id).expect("the node is running");
        let what = format!("stopping node {id}");
        self.running.wait(&what, openconsensus::unstable::abort(&raft)).await?;
        let returned = self.lent.remove(&id).expect("the node has a state machine");
        let mut machine = self.running.succeed(&what, returned).await?;
        self.reference().await?.compare(id, &mut machine).await?;
        // Closing a database may fsync it, so the power fails first.
        let shared = self.shared_disk(id).and_then(|disk| self.both_on(&disk.crashed()));
        drop(machine);
        let (log, state) = self.disks.remove(&id).expect("the node has disks");
        let disks = shared.unwrap_or_else(|| {
            (self.logs.crashed(&log).unwrap_or(log), self.machines.crashed(&state).unwrap_or(state))
        });
        self.disks.insert(id, disks);
        Ok(())
    }

    /// Returns the nodes that were running.
    pub(super) async fn stop_all(&mut self) -> Result<Vec<C::NodeId>, CheckError> {
        let ids = self.running.ids();
        for id in &ids {
            self.stop(*id).await?;
        }
        Ok(ids)
    }

    /// Wipes all nodes, which are stopped, and restores node `id` from a backup at index `last`.
    pub(super) async fn restore(&mut self, id: C::NodeId, last: Index) -> Result<(), CheckError> {
        let backup = self.reference().await?.backup_at(last).await?;
        self.disks.clear();
        self.history.lock().nodes.clear();
        let (log, machine) = self.open(id).await?;
        self.lent.clear();
        let (address, runtime) = (self.addresses[&id].clone(), self.running.runtime.clone());
        let restoring = restore_cluster(id, [(id, address)].into(), runtime, log, machine, backup);
        self.running.succeed("restoring a backup", restoring.boxed_local()).await.map(drop)
    }

    /// Stops whatever still runs. It gives up on a part that hangs, which has failed a check already.
    pub(super) async fn close(self) {
        let closing = async {
            for raft in self.running.nodes.values() {
                raft.shutdown().await;
            }
            for endpoint in self.endpoints.into_values() {
                self.network.stop(endpoint).await;
            }
        };
        let timeout = self.running.runtime.let_pass(self.running.patience);
        futures::future::select(closing.boxed_local(), timeout.boxed_local()).await;
    }

    /// One disk for both stores, if both factories take it.
    pub(super) fn both_on(&self, disk: &Disk) -> Option<(L::Disk, M::Disk)> {
        self.logs.wrap_supplied_disk(disk).zip(self.machines.wrap_supplied_disk(disk))
    }

    fn shared_disk(&self, node: C::NodeId) -> Option<Disk> {
        let (log, state) = &self.disks[&node];
        self.logs.supplied_disk(log).and(self.machines.supplied_disk(state))
    }

    async fn open(
        &mut self,
        node: C::NodeId,
    ) -> Result<(Observed<C, L::Log>, Observed<C, Lent<M::Machine>>), CheckError> {
        let shared = self.both_on(&Disk::new());
        self.disks
            .entry(node)
            .or_insert_with(|| shared.unwrap_or_else(|| (self.logs.disk(), self.machines.disk())));
        let (log, state) = &self.disks[&node];
        let opening = async { (self.logs.open(log).await, self.machines.open(state).await) };
        let (log, machine) = match self.shared_disk(node) {
            Some(disk) => disk.sharing(opening).await,
            None => opening.await,
        };
        let log = ensure_ok(format!("opening the log storage of node {node}"), log)?;
        let (machine, returned) =
            Lent::new(ensure_ok(format!("opening the state machine of node {node}"), machine)?);
        self.lent.insert(node, returned);
        let history = || self.history.clone();
        Ok((
            Observed { node, history: history(), inner: log },
            Observed { node, history: history(), inner: machine },
        ))
    }

    fn config(&self) -> Config {
        let election_timeout_ms = self.network.limits().election_timeout().as_millis() as u64;
        let tuning = Tuning {
            heartbeat_interval_ms: Some(election_timeout_ms / 10),
            // A request that is lost must leave time for several retries.
            read_timeout_ms: 4 * election_timeout_ms,
            write_outcome_timeout_ms: 4 * election_timeout_ms,
            // Without a cache, nodes read their entries back from the log storage.
            tail_bytes_max: 0,
            ..Tuning::default()
        };
        Config { election_timeout_ms, snapshot_after_entries: None, tuning, ..Config::default() }
    }
}
