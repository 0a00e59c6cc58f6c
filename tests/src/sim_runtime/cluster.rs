//! `SimCluster`: a simulated single group, with one node per host.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use openconsensus::{BoxFuture, Raft, StartError, TypeConfig};

use super::application::SimApplication;
use super::comparing::NOT_DETERMINISTIC;
use super::group::SimGroup;
use super::hosts::{SimHosts, lock};
use super::options::SimOptions;
use super::program::{ONLY_GROUP, Process, Program, Start};
use super::runtime::Sim;

/// A cluster in a [`Sim`]: real [`Raft`] nodes over an application's stores, with a simulated network and
/// disk latency. Clones are cheap and share the cluster.
///
/// Node 3 runs alone on host 3, and so on. A cluster dereferences to [`SimGroup`] for clients, and on to
/// [`SimHosts`] for faults. The [`SimApplication`] keeps the durable data of the nodes.
pub struct SimCluster<A: SimApplication> {
    app: Arc<A>,
    group: SimGroup<A::Types, A::Reader>,
}

/// Runs one node on each host.
struct SingleNode<A>(Arc<A>);

impl<A: SimApplication> Program<A::Types, A::Reader> for SingleNode<A> {
    fn start(
        &self,
        start: Start<A::Types>,
    ) -> (A::Reader, BoxFuture<'static, Result<Process<A::Types>, StartError>>) {
        let Start { id, runtime, config, network, disks, groups } = start;
        let observed = lock(&groups).entry(ONLY_GROUP).or_default().clone();
        let (log, machine, reader) = self.0.open(id);
        let (log, machine) = disks.watched(id, log, machine, &observed);
        let start =
            async move { Raft::start(id, config, runtime, network, log, machine).await.map(Process::Node) };
        (reader, Box::pin(start))
    }

    fn address(&self, host: u64) -> <A::Types as TypeConfig>::Node {
        self.0.address(host)
    }

    fn has_many_groups(&self) -> bool {
        false
    }

    fn replace_disk(&self, host: u64, copied: Option<u64>) {
        self.0.replace_disk(host, copied);
    }
}

impl<A: SimApplication> SimCluster<A> {
    /// A cluster without nodes.
    pub fn new(sim: &Sim, options: SimOptions, app: A) -> Self {
        let app = Arc::new(app);
        let hosts = SimHosts::of(sim, options, SingleNode(app.clone()));
        lock(&hosts.shared.groups).entry(ONLY_GROUP).or_default();
        let group = hosts.group(ONLY_GROUP);
        Self { app, group }
    }

    /// Starts a cluster with the voters `1..=voters`, and waits for a leader.
    ///
    /// # Panics
    ///
    /// If no leader is elected within a minute of virtual time.
    pub async fn of_voters(sim: &Sim, voters: u64, options: SimOptions, app: A) -> Self {
        let cluster = Self::new(sim, options, app);
        for id in 1..=voters {
            cluster.start(id).await;
        }
        let nodes = (1..=voters).map(|id| (id, cluster.app.address(id))).collect();
        cluster.raft(1).initialize(nodes).await.expect("a fresh node can be initialized");
        cluster.leader().await;
        cluster
    }

    /// The application under test.
    pub fn app(&self) -> &A {
        &self.app
    }

    /// The local state of node `id`, which may be stale.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub fn state(&self, id: u64) -> A::State {
        self.app.state(&self.node(id).stores)
    }

    /// Like [`SimGroup::converge`], and also asserts that all members other than witnesses have equal states.
    ///
    /// # Panics
    ///
    /// As [`SimGroup::converge`], and when the states differ.
    pub async fn converge(&self) {
        let mut members = self.group.converge().await;
        members.retain(|id| !self.raft(*id).is_witness());
        let state = self.state(members[0]);
        for id in &members[1..] {
            assert_eq!(
                self.state(*id),
                state,
                "the states of nodes {} and {id} differ: {NOT_DETERMINISTIC}",
                members[0]
            );
        }
    }
}

impl<A: SimApplication> Deref for SimCluster<A> {
    type Target = SimGroup<A::Types, A::Reader>;

    fn deref(&self) -> &Self::Target {
        &self.group
    }
}

impl<A: SimApplication> Clone for SimCluster<A> {
    fn clone(&self) -> Self {
        Self { app: self.app.clone(), group: self.group.clone() }
    }
}

impl<A: SimApplication> fmt::Debug for SimCluster<A> {
    /// Prints the metrics of each node.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.group.fmt(f)
    }
}
