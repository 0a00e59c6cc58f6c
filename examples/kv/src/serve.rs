//! `kv serve`: one node, from its files to its port and back.

mod compare;
mod exposition;
pub(crate) mod fencing;
mod files;
mod first;
mod health;
mod limits;
mod log;
mod plan;
mod ports;
mod proxy;
mod stop;
mod stores;
mod usage;

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openconsensus::{ClusterId, Fatal, Index, Raft, RaftMetrics, StartError, TokioRuntime};
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::Services;
use openconsensus_network_grpc::cluster::ClusterGuard;
use openconsensus_redb::Identity;
use openconsensus_redb::kv::{KvReader, WatchedKv};

use crate::address::NodeList;
use crate::dashboard::{Dashboard, Timeline};
use crate::grpc::with_health_and_reflection;
use crate::http::{Port, Telling};
use crate::legacy::FullResponses;
use crate::outcome::{Exit, Failure, Result};
use crate::proto::DESCRIPTORS;
use crate::proto::kv_server::{KvServer, SERVICE_NAME};
use crate::service::{Changes, KvService, NodeInfo};
use exposition::Exposition;
use health::Health;
use plan::{Origin, Plan};
use ports::{Ports, Serving};
use proxy::Proxy;
use usage::Usage;

pub use plan::ServeArgs;
pub use stores::LogStore;
pub(crate) use stores::{Stores, open as open_stores, open_without_log};

/// Runs a node until it is told to stop with SIGTERM or SIGINT.
///
/// # Errors
///
/// Why it could not start, or has stopped by itself.
pub async fn run(args: ServeArgs) -> Result<Exit> {
    files::keep_private();
    let plan = Plan::new(args)?;
    let signals = stop::Signals::new()?;
    fencing::check_not_fenced(&plan.data_dir)?;
    let targets = fencing::Targets::load(&plan.data_dir)?;
    let node = Node::start(&plan).await?;
    announce(&plan, &node);
    let fencing = targets.fence(ClusterGuard::for_node(&node.raft), plan.tls.clone());
    let comparing = compare::every(plan.compare_interval, node.raft.clone());
    tokio::select! {
        exit = node.run_until(&plan, signals) => exit,
        never = fencing => match never {},
        never = comparing => match never {},
    }
}

/// A node that serves.
struct Node {
    raft: Raft<Kv>,
    serving: Serving,
    address: String,
    /// Only where it was asked for.
    metrics: Option<Telling>,
    /// Only where it was asked for.
    dashboard: Option<Telling>,
    /// The members of the cluster that this node is to begin with.
    first: Option<NodeList>,
    /// Resolves to the successor when a recovered cluster fences this node.
    fenced: BoxFuture<'static, ClusterId>,
}

impl Node {
    async fn start(plan: &Plan) -> Result<Self> {
        // First of all the ports: a second start of the same node must not get as far as its files.
        let ports = Ports::take(plan).await?;
        let metrics = Port::bind(plan.metrics.as_deref(), "metrics", plan.insecure).await?;
        let dashboard = Port::bind(plan.dashboard.as_deref(), "the dashboard", plan.insecure).await?;
        let address = plan.advertise.clone().unwrap_or_else(|| ports.address().to_owned());
        let identity = Identity::new(&plan.cluster, plan.id);
        // Before the stores: on a full disk they find no room but that of the reserve.
        let reserve = stores::reserve(&plan.data_dir, plan.disk_reserve_bytes)?;
        let options = stores::state_options(&reserve);
        let (data_dir, asked, wal) = (plan.data_dir.clone(), plan.log_store, plan.wal.clone());
        let changes = Arc::new(Changes::default());
        let told = changes.clone();
        let application =
            FullResponses(WatchedKv(move |entries: &Range<Index>, changed| told.add(entries, changed)));
        let opened = tokio::task::spawn_blocking(move || {
            stores::open(&data_dir, &identity, application, asked, &wal, &options)
        });
        let Stores { log, store, state_machine } = opened
            .await
            .map_err(|error| Failure::fatal(format!("the files could not be opened: {error}")))??;
        reserve.activate().map_err(|error| stores::no_reserve(&plan.data_dir, &error))?;
        let reader = KvReader::new(&state_machine);
        changes.begin_behind(reader.last_applied().map_err(Failure::refused)?.index);
        let transport = plan.limits.transport(&plan.cluster);
        let network = ports::network(plan, transport.clone())?;
        let (config, options) = (plan.config.clone(), plan.node_options.clone());
        let started =
            Raft::start_with(plan.id, config, TokioRuntime, network.clone(), log, state_machine, options);
        let raft = started.await.map_err(start_failure)?;
        let info = NodeInfo {
            cluster: plan.cluster.clone(),
            address: address.clone(),
            data_dir: plan.data_dir.clone(),
            log: store.path(&plan.data_dir),
            reserve: Arc::new(reserve),
            started: Instant::now(),
        };
        let limits = &plan.limits;
        let settings = plan.settings.clone();
        let service = KvService::new(
            raft.clone(),
            (reader, changes),
            limits.scan_time,
            network.clone(),
            info.clone(),
            settings,
        );
        let outcomes = service.outcomes();
        let (services, fenced) = client_services(plan, &raft, service);
        let serving = ports.serve(&transport, network.service(raft.clone()), services);
        let mut node = Self { raft, serving, address, metrics: None, dashboard: None, first: None, fenced };
        let usage = Usage::new(info, network, outcomes);
        match node.enter(plan).and_then(|()| node.tell(plan, (metrics, usage), dashboard)) {
            Ok(()) => Ok(node),
            Err(failure) => {
                node.stop().await;
                Err(failure)
            }
        }
    }

    /// Tells whoever asks how the node and its cluster are.
    fn tell(
        &mut self,
        plan: &Plan,
        (metrics, usage): (Option<Port>, Usage),
        page: Option<Port>,
    ) -> Result<()> {
        if let Some(port) = metrics {
            self.metrics = Some(port.serve(Exposition::new(self.raft.clone(), usage, plan.tls.clone()))?);
        }
        if let Some(port) = page {
            let timeline = Arc::new(Timeline::default());
            let (seen, metrics) = (timeline.clone(), self.raft.metrics());
            tokio::spawn(async move { seen.follow(metrics).await });
            let host = format!("node {}", plan.id);
            let dashboard = Dashboard::new(host, vec![self.address.clone()], plan.tls.clone(), timeline);
            self.dashboard = Some(port.serve(dashboard)?);
        }
        Ok(())
    }

    /// Becomes a member of a cluster, if that is up to this node.
    fn enter(&mut self, plan: &Plan) -> Result<()> {
        let metrics = self.raft.metrics().latest();
        let is_empty = metrics.last.index == 0;
        match &plan.origin {
            Origin::First(list) if is_empty => {
                plan::check_own_entry(plan.id, Some(&self.address), list)?;
                self.first = Some(list.clone());
                Ok(())
            }
            Origin::Joins if is_empty => {
                tracing::info!("waiting to be added: kv member add {}={}", plan.id, self.address);
                Ok(())
            }
            Origin::Restarts if is_empty => {
                tracing::warn!(
                    "the log is empty: waiting for a leader that has node {} as a member",
                    plan.id
                );
                Ok(())
            }
            Origin::First(_) | Origin::Joins | Origin::Restarts => {
                self.check_address(plan.id, &metrics);
                Ok(())
            }
        }
    }

    fn check_address(&self, id: u64, metrics: &RaftMetrics<Kv>) {
        match metrics.membership.membership.node(id) {
            Some(known) if *known != self.address => {
                tracing::warn!("the members know node {id} at {known}, but it is at {}", self.address);
            }
            Some(_) => {}
            None => tracing::warn!("node {id} is not a member, as far as its log tells"),
        }
    }

    async fn run_until(mut self, plan: &Plan, mut signals: stop::Signals) -> Result<Exit> {
        let raft = self.raft.clone();
        let first = self.first.take();
        let begin = async {
            match &first {
                Some(list) => first::initialize(&raft, list).await,
                None => Ok(()),
            }
        };
        let refused = async {
            match begin.await {
                Ok(()) => std::future::pending().await,
                Err(failure) => failure,
            }
        };
        let signal = tokio::select! {
            biased;
            failure = refused => Err(failure),
            fatal = stopped(&raft) => Err(Failure::fatal(format!("the node has stopped: {fatal}"))),
            successor = &mut self.fenced => Err(fencing::mark_fenced(&plan.data_dir, successor)),
            signal = signals.next() => Ok(signal),
        };
        match &signal {
            Ok(signal) => {
                tracing::info!("{signal}: stopping");
                stop::leave(&raft).await;
            }
            Err(failure) => signals.limit_shutdown(failure),
        }
        self.stop().await;
        signal.map(|_| Exit::Done)
    }

    /// Answers every call that waits, closes the files, and frees the port.
    async fn stop(self) {
        self.raft.shutdown().await;
        self.serving.shutdown().await;
    }
}

/// The services of the client port, and a future that resolves when the node is fenced.
fn client_services(
    plan: &Plan,
    raft: &Raft<Kv>,
    service: KvService,
) -> (Services, BoxFuture<'static, ClusterId>) {
    let service = KvServer::new(service.with_tls(plan.tls.clone()))
        .max_decoding_message_size(plan.limits.request_bytes_max);
    let service = Proxy::new(plan.limits.intake().before(service), raft.clone(), plan);
    let guard = ClusterGuard::for_node(raft);
    let (fence_service, fenced) = guard.fence_service();
    let services = Services::default().with(guard.protect(service)).with(fence_service);
    let (raft, tls) = (raft.clone(), plan.tls.clone());
    let is_ready = move || Health::check(raft.clone(), tls.clone()).map(|health| health.is_ready()).boxed();
    (with_health_and_reflection(services, SERVICE_NAME, DESCRIPTORS, is_ready), fenced.boxed())
}

/// Resolves when the node has stopped by itself.
async fn stopped(raft: &Raft<Kv>) -> Fatal {
    let mut watch = raft.metrics();
    let mut metrics: Arc<RaftMetrics<Kv>> = watch.latest();
    loop {
        if let Some(fatal) = &metrics.fatal {
            return fatal.clone();
        }
        metrics = watch.changed().await;
    }
}

fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Config(error) => Failure::usage(format!("configuration: {error}")),
        error => Failure::refused(error),
    }
}

/// The one line on standard output, for people and scripts that wait for it.
fn announce(plan: &Plan, node: &Node) {
    let listen = node.serving.address();
    let url = |telling: &Option<Telling>, path| Some(format!("http://{}{path}", telling.as_ref()?.address()));
    let (dashboard, metrics) = (url(&node.dashboard, "/"), url(&node.metrics, "/metrics"));
    let line = if plan.json {
        serde_json::json!({
            "event": "ready",
            "id": plan.id,
            "cluster": plan.cluster,
            "listen": listen,
            "address": node.address,
            "dashboard": dashboard,
            "metrics": metrics,
        })
        .to_string()
    } else {
        format!(
            "ready: node {} of cluster {} at {}, listening on {listen}{}{}",
            plan.id,
            plan.cluster,
            node.address,
            dashboard.map_or_else(String::new, |url| format!(", dashboard at {url}")),
            metrics.map_or_else(String::new, |url| format!(", metrics at {url}"))
        )
    };
    cli_common::outcome::announce(line);
}
