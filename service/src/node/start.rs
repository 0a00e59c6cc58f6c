//! Starts a node: checks, ports, stores, Raft, services and background tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openconsensus::Raft;
use openconsensus_network_grpc::Services;
use openconsensus_network_grpc::cluster::{ClusterGuard, format_id};
use openconsensus_store_common::reserve::Reserve;
use tonic::codegen::Service as _;

use super::discovery::{self, Discovery};
use super::exposition::Exposition;
use super::fencing::check_file::CheckFile;
use super::handle::{Frontend, Parts};
use super::limits::Limits;
use super::pin::PinnedReceiver;
use super::plan::Plan;
use super::ports::{self, Ports};
use super::readiness::Health;
use super::usage::Usage;
use super::{
    Node, NodeBuilder, NodeHandle, Running, Service, Supervisor, Tasks, access, alone, disk_full, fencing,
    initialize, leader, moved, priorities, retired, stores, witness, zone,
};
use crate::grpc::add_standard_services;
use crate::http::{Port, Telling};
use crate::process::lease_promise;
use crate::process::outcome::Result;
use crate::server::{AdminCalls, AdminService, AnyRaft, Findings, NodeInfo};
use crate::{NodeTypes, Store, proto};

pub(super) async fn start<P: Service>(builder: &NodeBuilder<P>) -> Result<Node<P>> {
    let plan = &builder.plan;
    let advertise = plan.check(|dir| witness::has_stores(&*builder.store, plan.is_witness, dir))?;
    let limits = Limits::new(plan)?;
    let targets = check_markers(plan).and_then(|()| fencing::Targets::load(&plan.data_dir))?;
    let bind = || Ports::bind(plan, access::is_exempt_from_limit);
    let ports = if is_restored(plan, &targets)? { None } else { Some(bind().await?) };
    let (metrics, dashboard) = bind_pages(plan).await?;

    let ((stores, reader), reserve, id, is_new) = stores::open(builder.store.clone(), plan).await?;
    lease_promise::keep(&plan.data_dir).await?;
    let abandoned = retired::abandoned(&plan.data_dir)?;
    let transport = limits.transport(plan);
    let network = ports::network::<_, <P::Store as Store>::Codec>(plan, id, transport.clone())?;
    let lost_files = stores.watch();
    let raft = stores.start(id, plan, network.clone()).await?;
    let network = ports::skip_replaced_peers(network, plan, raft.metrics());
    let untyped: AnyRaft = Arc::new(raft.clone());
    let (ports, ref plan) = match ports {
        Some(ports) => (ports, plan.clone()),
        None => bind_after_check(plan, advertise.as_deref(), &targets, &untyped, bind()).await?,
    };
    let address = advertise.unwrap_or_else(|| ports.address().to_owned());
    moved::check_listed(&untyped, &address, plan).await?;
    alone::check(&untyped, plan.founds_alone(&address)).await?;
    let grpc = Box::new(network.clone());
    let discovery = Arc::new(Discovery::new(untyped.clone(), grpc, plan, address.clone(), abandoned, is_new));
    let info = node_info(plan, address, reserve);
    let calls = admin_calls(builder, plan, &raft, Box::new(network.clone()), &info, &discovery);
    let handle = NodeHandle::<P>(Arc::new(Parts {
        discovery: discovery.clone(),
        store: builder.store.clone(),
        reader,
        admin: Arc::new(AdminService { raft: raft.clone(), calls: Arc::new(calls) }),
        frontend: Frontend::new(untyped.clone(), plan, &limits),
        queries: Arc::default(),
    }));
    let usage = Usage::new(P::PROFILE, info, Box::new(network.clone()), handle.admin().outcomes().clone());
    let mut tasks = Tasks::default();
    tasks.spawn_boxed(lost_files);
    let services = client_services(builder, &handle, &untyped, discovery.clone(), &mut tasks);
    let serving = ports.serve(&transport, network.service(PinnedReceiver::new(&raft, plan)), services);
    let must_restart = spawn_discovery(plan, &discovery, &mut tasks);
    let guard = ClusterGuard::for_node(&raft);
    let pages = (|| {
        if let Some(members) = initialize::members_to_bootstrap(&untyped, handle.address(), plan)? {
            tasks.spawn(async move { initialize::initialize(&raft, &members).await });
        }
        spawn_tasks(plan, &untyped, handle.admin().info(), &discovery, guard, targets, &mut tasks);
        for task in &builder.leader_tasks {
            tasks.spawn(leader::run(handle.clone(), task.clone()).map(Ok));
        }
        let (raft, node) = (untyped.clone(), discovery.clone());
        let metrics = metrics.map(|port| Exposition::serve(port, raft, node, usage, plan.tls.clone()));
        let dashboard = dashboard.map(|port| serve_dashboard(port, plan, &handle, &mut tasks));
        Ok((metrics.transpose()?, dashboard.transpose()?))
    })();
    match pages {
        Ok((metrics, dashboard)) => {
            let supervisor = Supervisor::start(untyped.clone(), discovery, tasks, must_restart);
            let (raft, queries) = (super::StopOnDrop(untyped), handle.0.queries.clone());
            Ok(Node { handle, running: Running { raft, queries, serving, metrics, dashboard, supervisor } })
        }
        Err(failure) => {
            untyped.shutdown().await;
            serving.shutdown().await;
            Err(failure)
        }
    }
}

/// Fails if an earlier run has ended for a reason that needs an operator's decision.
fn check_markers(plan: &Plan) -> Result<()> {
    fencing::check_not_fenced(&plan.data_dir)?;
    discovery::check_no_conflict(&plan.data_dir)
}

/// A restored node must not open its ports before its check, which needs the membership. Any other node opens
/// them first, so that a second start of it fails before it reads the stores.
fn is_restored(plan: &Plan, targets: &fencing::Targets) -> Result<bool> {
    Ok(!targets.nodes.is_empty() || CheckFile::load(&plan.data_dir)?.is_some())
}

/// Checks a node of a restored or recovered cluster, and then opens its ports. Stops `raft` if either fails.
/// Also returns the plan with which the node runs.
fn bind_after_check<'a>(
    plan: &'a Plan,
    advertise: Option<&'a str>,
    targets: &'a fencing::Targets,
    raft: &'a AnyRaft,
    bind: BoxFuture<'a, Result<Ports>>,
) -> BoxFuture<'a, Result<(Ports, Plan)>> {
    let address = advertise.unwrap_or(&plan.listen);
    let cluster = raft.latest_metrics().membership.membership.cluster();
    let attempt = async move {
        fencing::add_missing_check(&plan.data_dir, cluster, address, targets)?;
        let mut plan = plan.clone();
        let record = discovery::check_restored(&mut plan, address, targets, raft).await?;
        let ports = bind.await?;
        record.map_or(Ok(()), |record| record.save_in(&plan.data_dir))?;
        Ok((ports, plan))
    };
    Box::pin(async move {
        let result = attempt.await;
        if result.is_err() {
            raft.shutdown().await;
        }
        result
    })
}

/// The ports of the metrics and of the dashboard.
fn bind_pages(plan: &Plan) -> BoxFuture<'_, Result<(Option<Port>, Option<Port>)>> {
    Box::pin(async {
        let is_exposed = plan.exposes_monitoring || plan.insecure;
        let metrics = Port::bind(plan.metrics.as_deref(), "metrics", is_exposed).await?;
        Ok((metrics, Port::bind(plan.dashboard.as_deref(), "the dashboard", is_exposed).await?))
    })
}

fn admin_calls<P: Service, C: NodeTypes>(
    builder: &NodeBuilder<P>,
    plan: &Plan,
    raft: &Raft<C>,
    network: Box<dyn crate::server::NetworkStatus>,
    info: &NodeInfo,
    discovery: &Arc<Discovery>,
) -> AdminCalls {
    AdminCalls::new(P::PROFILE, Arc::new(raft.clone()), network, info.clone(), builder.settings())
        .with_tls(plan.tls.clone())
        .with_findings(findings(raft, discovery, plan))
        .with_growth_refusal(discovery.growth_refusal())
}

fn findings<C: NodeTypes>(
    raft: &Raft<C>,
    discovery: &Arc<Discovery>,
    plan: &Plan,
) -> impl Fn() -> Findings + use<C> {
    let raft = raft.clone();
    let discovery = discovery.clone();
    let by_address = plan.priorities.clone();
    move || Findings { priorities: priorities::of_members(&raft, &by_address), ..discovery.findings() }
}

fn node_info(plan: &Plan, address: String, reserve: Reserve) -> NodeInfo {
    let redb_log = plan.data_dir.join("log.redb");
    NodeInfo {
        cluster: plan.cluster.clone(),
        address,
        data_dir: plan.data_dir.clone(),
        log: if redb_log.exists() { redb_log } else { witness::wal_dir(&plan.data_dir) },
        reserve: Arc::new(reserve),
        started: Instant::now(),
    }
}

/// The services of the client port.
fn client_services<P: Service>(
    builder: &NodeBuilder<P>,
    node: &NodeHandle<P>,
    raft: &AnyRaft,
    discovery: Arc<Discovery>,
    tasks: &mut Tasks,
) -> Services {
    let plan = &builder.plan;
    let admin = node.0.frontend.admin(node.admin().calls.clone());
    let own = builder.services.iter().map(|services| services(node));
    let mut services = own.fold(P::services(node).merge(admin), Services::merge);
    let (names, gate) = (services.names().collect(), discovery.gate().clone());
    if discovery.has_gate() {
        let gate = gate.clone();
        services = services.intercept(move |request, next| {
            let is_exempt = access::is_for_operators(request.uri().path());
            if is_exempt { next.call(request) } else { gate.pass(request, next) }
        });
    }
    let services = services.merge(discovery.services());

    let guard = ClusterGuard::for_node(node.raft());
    let fence_service = fence_service(&guard, plan, tasks);
    let mut services =
        services.intercept(move |request, next| guard.protect(next).call(request)).merge(fence_service);
    if plan.restricts_administration() {
        let cluster = plan.cluster.clone();
        services =
            services.intercept(move |request, next| match access::check(&P::PROFILE, &cluster, &request) {
                Ok(()) => next.call(request),
                Err(status) => ready(Ok(status.into_http())).boxed(),
            });
    }

    let descriptors =
        [P::DESCRIPTORS, &[proto::DESCRIPTORS, discovery::DESCRIPTORS], &builder.descriptors].concat();
    add_standard_services(services, names, &descriptors, Health::probe(raft.clone(), gate, plan.tls.clone()))
}

/// The service through which a successor stops this node.
fn fence_service(guard: &ClusterGuard, plan: &Plan, tasks: &mut Tasks) -> Services {
    let ((service, fenced), data_dir) = (guard.fence_service(), plan.data_dir.clone());
    tasks.spawn(fenced.map(move |successor| Err(fencing::mark_fenced(&data_dir, &format_id(successor)))));
    Services::default().with(service)
}

/// Returns the flag with which discovery requests a restart.
fn spawn_discovery(plan: &Plan, discovery: &Arc<Discovery>, tasks: &mut Tasks) -> Arc<AtomicBool> {
    let must_restart = Arc::<AtomicBool>::default();
    tasks.spawn(discovery.clone().watch_rivals());
    if discovery.is_enabled() {
        tasks.spawn(discovery::Task::new(discovery.clone(), plan, must_restart.clone()).run());
        tasks.spawn(discovery.clone().await_leader().map(Ok));
    }
    must_restart
}

fn spawn_tasks(
    plan: &Plan,
    raft: &AnyRaft,
    info: &NodeInfo,
    discovery: &Arc<Discovery>,
    guard: ClusterGuard,
    targets: fencing::Targets,
    tasks: &mut Tasks,
) {
    tasks.spawn(
        fencing::run(targets, guard, discovery.clone(), &info.address, plan).map(|never| match never {}),
    );
    tasks.spawn(moved::watch(raft.clone(), info.address.clone(), plan).map(Ok));
    if let Some(command) = discovery.founds_alone() {
        tasks.spawn(alone::watch(raft.clone(), command));
    }
    if !plan.priorities.is_empty() {
        let list = Vec::from_iter(plan.priorities.iter().map(|(at, priority)| format!("{at}={priority}")));
        tracing::info!(
            "election priorities: {}; they work only if the leader has the same list",
            list.join(",")
        );
    }
    // Not an error: that node may have been removed, or may join later.
    for address in plan.unknown_priorities(raft.latest_metrics().membership.membership.nodes()) {
        tracing::warn!(
            "--election-priority names {address}, where this node knows no member: spell it as in `member list`"
        );
    }
    if let Some(name) = &plan.zone {
        let (recorded, discovery) = (zone::record(raft.clone(), name.clone(), plan), discovery.clone());
        tasks.spawn(recorded.map(move |()| discovery.on_zone_recorded()).map(Ok));
    }
    tasks.spawn(disk_full::report(raft.clone(), info.reserve.clone()).map(Ok));
}

#[cfg(feature = "dashboard")]
fn serve_dashboard<P: Service>(
    port: Port,
    plan: &Plan,
    node: &NodeHandle<P>,
    tasks: &mut Tasks,
) -> Result<Telling> {
    use crate::dashboard::{Dashboard, Timeline};

    let timeline = Arc::new(Timeline::default());
    let (followed, metrics) = (timeline.clone(), node.raft().metrics());
    tasks.spawn(async move { followed.follow(metrics).map(Ok).await });
    let (host, endpoints) = (format!("node {}", node.id()), vec![node.address().to_owned()]);
    Dashboard::new(P::PROFILE, host, endpoints, plan.tls.clone(), timeline).serve(port)
}

#[cfg(not(feature = "dashboard"))]
fn serve_dashboard<P: Service>(_: Port, _: &Plan, _: &NodeHandle<P>, _: &mut Tasks) -> Result<Telling> {
    Err(crate::process::outcome::Failure::usage("this program was built without the feature `dashboard`"))
}
