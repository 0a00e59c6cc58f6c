//! `Program`: what runs on the hosts of a simulation, a single node or a `Host` with many.

use std::sync::Arc;

use openconsensus::{
    BoxFuture, Config, GroupId, Host, MaybeSend, MaybeSync, Raft, RaftLogStorage, RaftStateMachine, Receiver,
    StartError, TypeConfig,
};

use super::group::Observed;
use super::hosts::Groups;
use super::losses::ObservedLog;
use super::options::SimOptions;
use super::oracle::ObservedStateMachine;
use super::runtime::SimRuntime;
use crate::faulty_log::FaultyLog;
use crate::faulty_state_machine::FaultyStateMachine;
use crate::network::MemNetworkNode;
use crate::store_faults::StoreFaults;

/// The group of a node that runs without a [`Host`].
pub(super) const ONLY_GROUP: GroupId = 0;

/// What the simulated hosts run. `S` is the handle for reading their stores.
pub(super) trait Program<C: TypeConfig<NodeId = u64>, S>: MaybeSend + MaybeSync + 'static {
    /// Opens a host's stores and starts its process.
    fn start(&self, start: Start<C>) -> (S, BoxFuture<'static, Result<Process<C>, StartError>>);

    fn address(&self, host: u64) -> C::Node;

    /// Whether it is a [`Host`] for many groups. Such hosts keep their disks.
    fn has_many_groups(&self) -> bool;

    /// As [`SimApplication::replace_disk`](super::SimApplication::replace_disk).
    fn replace_disk(&self, host: u64, copied: Option<u64>);
}

/// The arguments for starting a host.
pub(super) struct Start<C: TypeConfig<NodeId = u64>> {
    pub(super) id: u64,
    pub(super) runtime: SimRuntime,
    pub(super) config: Config,
    pub(super) network: MemNetworkNode<C>,
    pub(super) disks: Disks,
    pub(super) groups: Groups<C>,
}

/// The handle of a running host.
#[derive(Clone)]
pub(super) enum Process<C: TypeConfig> {
    Node(Raft<C>),
    Host(Host<C>),
}

impl<C: TypeConfig> Process<C> {
    pub(super) fn nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        match self {
            Self::Node(raft) => vec![(ONLY_GROUP, raft.clone())],
            Self::Host(host) => host.nodes(),
        }
    }

    pub(super) fn node(&self, group: GroupId) -> Option<Raft<C>> {
        match self {
            Self::Node(raft) => Some(raft.clone()),
            Self::Host(host) => host.get(group),
        }
    }

    pub(super) async fn shutdown(&self) {
        match self {
            Self::Node(raft) => raft.shutdown().await,
            Self::Host(host) => host.shutdown().await,
        }
    }

    /// The receiver of the host's incoming messages.
    pub(super) fn receiver(&self) -> Arc<dyn Receiver<C>> {
        match self {
            Self::Node(raft) => Arc::new(raft.clone()),
            Self::Host(host) => Arc::new(host.clone()),
        }
    }
}

/// The fault controls of a host's stores, shared by all its nodes.
#[derive(Clone, Debug)]
pub(super) struct Disks {
    host: u64,
    pub(super) log: StoreFaults,
    pub(super) machine: StoreFaults,
    /// Whether `apply` runs in its own task, even if the state machine allows running it inline.
    may_block: bool,
}

type Watched<C, L, M> = (ObservedLog<C, FaultyLog<L>>, ObservedStateMachine<FaultyStateMachine<M>>);

impl Disks {
    pub(super) fn new(world: &SimRuntime, options: &SimOptions, host: u64) -> Self {
        let log = StoreFaults::on(world.any(), format!("n{host} log"), world.random());
        log.set_latency(options.log_latency.clone());
        log.tear_appends();
        let seed = world.random();
        let machine = StoreFaults::on(world.any(), format!("n{host} state"), seed);
        machine.set_latency(options.machine_latency.clone());
        Self { host, log, machine, may_block: seed & 1 == 0 }
    }

    /// The number of injected write failures so far.
    pub(super) fn failed(&self) -> u64 {
        self.log.failed() + self.machine.failed()
    }

    /// Wraps a node's stores with fault injection and the oracles.
    pub(super) fn watched<C, L, M>(
        &self,
        node: u64,
        log: L,
        machine: M,
        observed: &Observed<C>,
    ) -> Watched<C, L, M>
    where
        C: TypeConfig<NodeId = u64>,
        L: RaftLogStorage<C> + MaybeSync,
        M: RaftStateMachine<C> + MaybeSync,
    {
        let in_use = observed.use_stores(self.host, "opened");
        let log = ObservedLog::new(
            FaultyLog::new(log, self.log.clone()),
            node,
            observed.logs.clone(),
            in_use.clone(),
        );
        let machine = FaultyStateMachine::new(machine, self.machine.clone());
        (log, ObservedStateMachine::new(machine, node, observed.oracle.clone(), self.may_block, in_use))
    }
}
