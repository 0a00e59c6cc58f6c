//! `NodeBuilder`: the settings of a node.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openconsensus::{ClusterId, Config};
use openconsensus_network_grpc::Services;

use super::leader::LeaderTask;
use super::plan::{Origin, Plan};
use super::{Leader, Node, NodeHandle, Service, pin, start};
use crate::address::NodeList;
use crate::process::outcome::{Failure, Result};
use crate::settings::{ConfigArgs, Settings};

type MakeServices<P> = Box<dyn Fn(&NodeHandle<P>) -> Services + Send + Sync>;

/// Describes a node, and starts it. [`start`](Self::start) checks all settings.
#[must_use = "a builder starts nothing until `start` is called"]
pub struct NodeBuilder<P: Service> {
    pub(crate) plan: Plan,
    pub(crate) store: Arc<P::Store>,
    pub(super) services: Vec<MakeServices<P>>,
    pub(super) descriptors: Vec<&'static [u8]>,
    pub(super) leader_tasks: Vec<LeaderTask<P>>,
}

impl<P: Service> NodeBuilder<P> {
    /// As [`Node::builder`], for a store that has no default or other options.
    ///
    /// `address` is `host:port`, or `host:port/host:port` to give clients a separate port.
    pub fn new(
        store: impl Into<P::Store>,
        cluster: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        address: impl Into<String>,
    ) -> Self {
        Self {
            plan: Plan::new(P::PROFILE, cluster.into(), data_dir.into(), address.into()),
            store: Arc::new(store.into()),
            services: Vec::new(),
            descriptors: Vec::new(),
            leader_tasks: Vec::new(),
        }
    }

    /// Sets the addresses of all nodes, in any order. Give all nodes the same list, and no [`id`](Self::id).
    ///
    /// The nodes bootstrap a cluster once all of them run and are empty. An empty node that finds a cluster
    /// joins it, in place of the member that had its address. A node that was replaced before its start, or
    /// that autopilot has removed, [restarts](Node::must_restart) and joins under a new id. Any other removed
    /// node stays out.
    ///
    /// A node that lists only itself neither adds members nor starts as one of several, unless it is
    /// [pinned](Self::require_cluster_id) or has [`no_bootstrap`](Self::no_bootstrap).
    pub fn peers(mut self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.plan.origin = Origin::Peers(addresses.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the node id, which this cluster must never have used for another node. By default the node
    /// generates one with its stores.
    ///
    /// Only a node with an id and without [`peers`](Self::peers) requires its peers' certificates to name
    /// their ids.
    pub fn id(mut self, id: u64) -> Self {
        self.plan.id = Some(id);
        self
    }

    /// Bootstraps a cluster with these members, unless the directory has data. Give all of them the same
    /// list.
    ///
    /// With a single member, the cluster grows only once that node runs with
    /// [`wait_to_be_added`](Self::wait_to_be_added) instead, or is [pinned](Self::require_cluster_id).
    pub fn initial_members(mut self, members: impl IntoIterator<Item = (u64, String)>) -> Self {
        self.plan.origin = Origin::First(NodeList(members.into_iter().collect()));
        self
    }

    /// Keeps the node out of any bootstrap. Set it once the cluster exists: if all volumes are missing, the
    /// empty nodes then wait instead of forming an empty cluster. An empty node still joins a cluster that
    /// has a leader.
    pub fn no_bootstrap(mut self) -> Self {
        self.plan.forbids_bootstrap = true;
        self
    }

    /// Pins the node to the cluster `id`, as `service/guide/deploying.md` explains. It then does not start on
    /// another cluster's directory. An empty node joins only that cluster, and never bootstraps. Set it once
    /// the cluster exists, and change it after a restore or recovery.
    pub fn require_cluster_id(mut self, id: ClusterId) -> Self {
        self.plan.required_cluster = Some(id);
        self
    }

    /// Lets an empty node start, and wait until an operator adds it.
    pub fn wait_to_be_added(mut self) -> Self {
        self.plan.origin = Origin::Joins;
        self
    }

    /// Makes the node a [witness](openconsensus::Witness): it votes and keeps the log, but has no state and
    /// runs no leader task. Its directory then serves no other kind of node, and its
    /// [reader](NodeHandle::reader) is empty or closed.
    pub fn witness(mut self) -> Self {
        self.plan.is_witness = true;
        self
    }

    /// Sets the [zone](openconsensus::guide::zones#zone-aware-commit) of the node. It has the leader record
    /// the zone after each start.
    pub fn zone(mut self, name: impl Into<String>) -> Self {
        self.plan.zone = Some(name.into());
        self
    }

    /// Sets the [election priority](openconsensus::guide::membership#election-priority) of the members at
    /// these addresses, and 0 for all others. Give all nodes the same list. Unless it is empty, it takes the
    /// place of the application's own `election_priority`.
    pub fn election_priority(
        mut self,
        priorities: impl IntoIterator<Item = (impl Into<String>, u32)>,
    ) -> Self {
        self.plan.priorities = priorities.into_iter().map(|(at, priority)| (at.into(), priority)).collect();
        self
    }

    /// Keeps leadership on this node even if another voter is faster. A stuck leader still gives it up. See
    /// [`Tuning::slow_leader_transfer`](crate::Tuning::slow_leader_transfer).
    pub fn no_slow_leader_transfer(mut self) -> Self {
        self.plan.keeps_slow_leader = true;
        self
    }

    /// Compresses the snapshots and large appends that the node sends, for each peer that supports it.
    #[cfg(feature = "zstd")]
    pub fn compress(mut self) -> Self {
        self.plan.compresses = true;
        self
    }

    /// Sets the address that peers and clients use, if it differs from the one that the node listens on.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.plan.advertise = Some(address.into());
        self
    }

    /// Overrides the addresses that the membership has for these peers.
    pub fn peer_addresses(mut self, addresses: impl IntoIterator<Item = (u64, String)>) -> Self {
        self.plan.peer_via = NodeList(addresses.into_iter().collect());
        self
    }

    /// Sets the timeouts and limits of Raft. `forward_writes` is ignored: only the leader can check its disk
    /// space.
    pub fn config(mut self, config: Config) -> Self {
        self.plan.config = Config { forward_writes: false, ..config };
        self.plan.args = None;
        self
    }

    /// As [`config`](Self::config), from command-line flags.
    pub fn config_args(mut self, args: ConfigArgs) -> Self {
        self.plan.config = args.config();
        self.plan.args = Some(args);
        self
    }

    /// Sets the size of a WAL segment.
    pub fn log_segment_bytes(mut self, bytes: u64) -> Self {
        self.plan.log_segment_bytes = Some(bytes);
        self
    }

    /// Reserves disk space that keeps a nearly full node running. The default is 256 MiB, and 0 disables it.
    pub fn disk_reserve_bytes(mut self, bytes: u64) -> Self {
        self.plan.disk_reserve_bytes = bytes;
        self
    }

    /// Limits the connections of clients. Peers, probes and admin calls do not count. The default is 1000.
    pub fn client_connections_max(mut self, connections: u64) -> Self {
        self.plan.client_connections = connections;
        self
    }

    /// Limits the bytes of all pending requests. Further requests wait. The default is 256 MiB.
    pub fn request_bytes_max(mut self, bytes: u64) -> Self {
        self.plan.request_bytes = bytes;
        self
    }

    /// Requires mutual TLS from peers and clients, and an admin certificate for the calls that administer the
    /// cluster.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::Tls) -> Self {
        self.plan.tls = Some(tls);
        self
    }

    /// Lets every client certificate administer the cluster. By default, only those of admins and nodes do.
    #[cfg(feature = "tls")]
    pub fn let_clients_administer(mut self) -> Self {
        self.plan.clients_administer = true;
        self
    }

    /// Allows all ports without TLS on addresses other than loopback. Any client that reaches the node then
    /// controls the cluster.
    pub fn insecure(mut self) -> Self {
        self.plan.insecure = true;
        self
    }

    /// Allows the read-only ports for metrics and the dashboard on addresses other than loopback. It opens no
    /// other port.
    pub fn expose_monitoring(mut self) -> Self {
        self.plan.exposes_monitoring = true;
        self
    }

    /// Serves Prometheus metrics and the health checks at `address`, without TLS.
    pub fn metrics(mut self, address: impl Into<String>) -> Self {
        self.plan.metrics = Some(address.into());
        self
    }

    /// Serves the dashboard at `address`, without TLS.
    #[cfg(feature = "dashboard")]
    pub fn dashboard(mut self, address: impl Into<String>) -> Self {
        self.plan.dashboard = Some(address.into());
        self
    }

    /// Sets how often the leader compares the replicas. The default is that of the [`config`](Self::config),
    /// or else an hour. Zero disables it.
    pub fn compare_interval(mut self, interval: Duration) -> Self {
        self.plan.compare_interval = Some(interval);
        self
    }

    /// Serves the application's own gRPC services on the client port:
    /// `.services(|node| Services::default().with(server))`.
    ///
    /// They get the node's TLS, connection limit and cluster id check. [`NodeHandle::manage`] adds its
    /// request limit. They must use this crate's version of tonic.
    pub fn services(mut self, services: impl Fn(&NodeHandle<P>) -> Services + Send + Sync + 'static) -> Self {
        self.services.push(Box::new(services));
        self
    }

    /// Adds an encoded `FileDescriptorSet` to server reflection. An invalid one makes `start` panic.
    pub fn descriptors(mut self, descriptors: &'static [u8]) -> Self {
        self.descriptors.push(descriptors);
        self
    }

    /// Runs `task` in each term that this node leads, once it has applied all entries of earlier terms.
    ///
    /// The task is dropped when the node steps down or stops; tasks that it has spawned are not. A
    /// partitioned leader steps down late, so two nodes may run the task briefly: change the state only with
    /// [`Leader::write`]. A panic stops the node.
    pub fn leader_task<F>(mut self, task: impl Fn(Leader<P>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.leader_tasks.push(Arc::new(move |leader| task(leader).boxed()));
        self
    }

    /// Opens the stores and ports, and starts the node on the current tokio runtime. It returns before the
    /// node has found its cluster. After that node has shut down, the builder can start it again.
    ///
    /// # Errors
    ///
    /// A setting is invalid, a port is in use, or the data directory is foreign, corrupt, locked, fenced or
    /// not of the [required cluster](Self::require_cluster_id). Or it was restored or recovered, and another
    /// cluster serves where the new one would take its place.
    pub async fn start(&self) -> Result<Node<P>> {
        pin::log(&self.plan);
        start::start(self).await
    }

    /// Runs a node until `shutdown` resolves, and starts it again whenever it [must
    /// restart](Node::must_restart). Calls `on_start` after each start; the handles of an earlier node have
    /// stopped by then.
    ///
    /// # Errors
    ///
    /// Why the node could not start, or stopped by itself.
    pub async fn run_until(
        &self,
        shutdown: impl Future<Output = ()>,
        on_start: impl FnMut(&Node<P>),
    ) -> Result<()> {
        self.run(shutdown, on_start, |_| {}).await
    }

    /// As [`run_until`](Self::run_until). Calls `on_failure` before it shuts down a node that will not
    /// restart.
    pub(crate) async fn run(
        &self,
        shutdown: impl Future<Output = ()>,
        mut on_start: impl FnMut(&Node<P>),
        on_failure: impl Fn(&Failure),
    ) -> Result<()> {
        let mut shutdown = std::pin::pin!(shutdown);
        loop {
            let node = self.start().await?;
            on_start(&node);
            let stopped = tokio::select! {
                biased;
                failure = node.failed() => Err(failure),
                () = &mut shutdown => Ok(()),
            };
            let must_restart = stopped.is_err() && node.must_restart();
            match &stopped {
                Ok(()) => {}
                Err(failure) if must_restart => tracing::warn!("{failure}"),
                Err(failure) => on_failure(failure),
            }
            node.shutdown().await;
            if !must_restart {
                return stopped;
            }
        }
    }

    pub(super) fn settings(&self) -> Settings {
        Settings::new(&self.plan.config, self.plan.args.is_some())
    }
}

impl<P: Service> fmt::Debug for NodeBuilder<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeBuilder").field(&self.plan).finish()
    }
}
