//! Starts a node: checks, ports, stores, Raft, services and background tasks, in that order.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use futures::FutureExt;
use futures::future::ready;
use openconsensus::StartError;
use openconsensus_network_grpc::Services;
use openconsensus_network_grpc::cluster::{ClusterGuard, format_id};
use openconsensus_store_common::reserve::Reserve;
use tonic::codegen::Service as _;

use super::discovery::{self, Discovery};
use super::exposition::Exposition;
use super::handle::Parts;
use super::limits::Limits;
use super::plan::Plan;
use super::ports::{self, Ports};
use super::proxy::Upstream;
use super::readiness::Health;
use super::usage::Usage;
use super::{
    Node, NodeBuilder, NodeHandle, Service, Supervisor, Tasks, Types, access, compare, disk_full, fencing,
    initialize, leader, moved, retired, stores, witness, zone,
};
use crate::grpc::add_standard_services;
use crate::grpc::raw::RawServer;
use crate::http::{Port, Telling};
use crate::process::lease_promise;
use crate::process::outcome::{Failure, Result};
use crate::server::{AdminService, NodeInfo};
use crate::{Store, proto};

pub(super) async fn start<P: Service>(builder: &NodeBuilder<P>) -> Result<Node<P>> {
    let plan = &builder.plan;
    let advertise = plan.check(|dir| witness::has_stores(&*builder.store, plan.is_witness, dir))?;
    let limits = Limits::new(plan)?;
    fencing::check_not_fenced(&plan.data_dir)?;
    let targets = fencing::Targets::load(&plan.data_dir)?;
    // The ports come first, so that a second start of the same node does not touch its files.
    let ports = Ports::bind(plan, |path| access::is_exempt_from_limit(&P::PROFILE, path)).await?;
    let metrics = Port::bind(plan.metrics.as_deref(), "metrics", plan.insecure).await?;
    let dashboard = Port::bind(plan.dashboard.as_deref(), "the dashboard", plan.insecure).await?;
    let address = advertise.unwrap_or_else(|| ports.address().to_owned());

    let ((stores, reader), reserve, id, is_new) = stores::open(builder.store.clone(), plan).await?;
    lease_promise::keep(&plan.data_dir, &plan.config).await?;
    let abandoned = retired::abandoned(&plan.data_dir)?;
    let transport = limits.transport(&plan.cluster);
    let network = ports::network::<_, <P::Store as Store>::Codec>(plan, id, transport.clone())?;
    let lost_files = stores.watch();
    let raft = stores.start(id, plan, network.clone()).await.map_err(start_failure)?;

    let network = ports::skip_replaced_peers(network, plan, raft.metrics());
    let discovery = Discovery::new(raft.clone(), network.clone(), plan, address.clone(), abandoned, is_new);
    let discovery = Arc::new(discovery);

    let info = node_info(plan, address, reserve);
    let admin =
        AdminService::new(P::PROFILE, raft.clone(), network.clone(), info.clone(), builder.settings());
    let usage = Usage::new(P::PROFILE, info, Box::new(network.clone()), admin.outcomes().clone());
    let gate = discovery.gate().clone();
    let handle = NodeHandle::<P>(Arc::new(Parts {
        store: builder.store.clone(),
        reader,
        admin: Arc::new(admin.with_tls(plan.tls.clone()).with_other_cluster(move || gate.reason())),
        upstream: Upstream::new(raft.clone(), plan),
        intake: limits.intake(),
        request_bytes_max: limits.request_bytes_max,
    }));
    let mut tasks = Tasks::default();
    tasks.spawn_boxed(lost_files);
    let services = client_services(builder, &handle, discovery.clone(), &mut tasks);
    let serving = ports.serve(&transport, network.service(raft.clone()), services);
    let must_restart = Arc::<AtomicBool>::default();
    if discovery.is_enabled() {
        tasks.spawn(discovery::Task::new(discovery.clone(), plan, must_restart.clone()).run());
        tasks.spawn(discovery.clone().watch_rivals());
        tasks.spawn(discovery.clone().await_leader().map(Ok));
    }
    let pages = (|| {
        spawn_tasks(builder, &handle, &discovery, targets, &mut tasks)?;
        let metrics =
            metrics.map(|port| port.serve(Exposition::new(raft.clone(), discovery, usage, plan.tls.clone())));
        let dashboard = dashboard.map(|port| serve_dashboard(port, plan, &handle, &mut tasks));
        Ok((metrics.transpose()?, dashboard.transpose()?))
    })();
    match pages {
        Ok((metrics, dashboard)) => Ok(Node {
            handle,
            serving,
            metrics,
            dashboard,
            supervisor: Supervisor::start(raft, tasks, must_restart),
        }),
        Err(failure) => {
            raft.shutdown().await;
            serving.shutdown().await;
            Err(failure)
        }
    }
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

fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Config(error) => Failure::usage(format!("configuration: {error}")),
        error => Failure::refused(error),
    }
}

/// The services of the client port.
fn client_services<P: Service>(
    builder: &NodeBuilder<P>,
    node: &NodeHandle<P>,
    discovery: Arc<Discovery<Types<P>>>,
    tasks: &mut Tasks,
) -> Services {
    let plan = &builder.plan;
    let admin = node.manage(RawServer::new(node.admin().clone(), node.request_bytes_max()), &[]);
    let own = builder.services.iter().map(|services| services(node));
    let mut services = own.fold(P::services(node).merge(admin), Services::merge);
    let (names, gate) = (services.names().collect(), discovery.gate().clone());
    if discovery.is_enabled() {
        let gate = gate.clone();
        services = services.intercept(move |request, next| {
            let is_exempt = access::is_for_operators(&P::PROFILE, request.uri().path());
            if is_exempt { next.call(request) } else { gate.pass(request, next) }
        });
    }
    let services = services.with(RawServer::new(discovery, discovery::REQUEST_BYTES_MAX));

    let guard = ClusterGuard::for_node(node.raft());
    let (fence_service, fenced) = guard.fence_service();
    let data_dir = plan.data_dir.clone();
    tasks.spawn(fenced.map(move |successor| Err(fencing::mark_fenced(&data_dir, &format_id(successor)))));
    let mut services =
        services.intercept(move |request, next| guard.protect(next).call(request)).with(fence_service);
    if plan.require_admin {
        services = services.intercept(|request, next| match access::check(&P::PROFILE, &request) {
            Ok(()) => next.call(request),
            Err(status) => ready(Ok(status.into_http())).boxed(),
        });
    }

    let (raft, tls) = (node.raft().clone(), plan.tls.clone());
    let is_ready = move || {
        Health::check(raft.clone(), gate.clone(), tls.clone()).map(|health| health.is_ready()).boxed()
    };
    let descriptors =
        [P::DESCRIPTORS, &[proto::DESCRIPTORS, discovery::DESCRIPTORS], &builder.descriptors].concat();
    add_standard_services(services, names, &descriptors, Arc::new(is_ready))
}

fn spawn_tasks<P: Service>(
    builder: &NodeBuilder<P>,
    node: &NodeHandle<P>,
    discovery: &Arc<Discovery<Types<P>>>,
    targets: fencing::Targets,
    tasks: &mut Tasks,
) -> Result<()> {
    let (plan, raft) = (&builder.plan, node.raft().clone());
    if let Some(members) = initialize::members_to_bootstrap(&raft, node.address(), plan)? {
        let raft = raft.clone();
        tasks.spawn(async move { initialize::initialize(&raft, &members).await });
    }
    tasks.spawn(
        fencing::run(targets, raft.clone(), discovery.clone(), node.address(), plan)
            .map(|never| match never {}),
    );
    tasks.spawn(moved::watch(raft.clone(), node.address().to_owned(), plan));
    if let Some(name) = &plan.zone {
        let (recorded, discovery) = (zone::record(raft.clone(), name.clone(), plan), discovery.clone());
        tasks.spawn(recorded.map(move |()| discovery.on_zone_recorded()).map(Ok));
    }
    tasks.spawn(disk_full::report(raft.clone(), node.admin().info().reserve.clone()).map(Ok));
    tasks.spawn(compare::every(plan.compare_interval, raft).map(|never| match never {}));
    for task in &builder.leader_tasks {
        tasks.spawn(leader::run(node.clone(), task.clone()).map(Ok));
    }
    Ok(())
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
    port.serve(Dashboard::new(P::PROFILE, host, endpoints, plan.tls.clone(), timeline))
}

#[cfg(not(feature = "dashboard"))]
fn serve_dashboard<P: Service>(_: Port, _: &Plan, _: &NodeHandle<P>, _: &mut Tasks) -> Result<Telling> {
    Err(Failure::usage("this program was built without the feature `dashboard`"))
}
