//! Watches a host's storage, and serves `/metrics` and `/health`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cli_common::metrics::Scrape;
use hyper::StatusCode;
use openconsensus::export::HostExporter;
use openconsensus::{AsyncRuntime, Fatal, GroupId, RaftMetrics, RoleName, TokioRuntime};
use openconsensus_network_grpc::Tls;
use openconsensus_service::unstable::http::{Pages, Reply, reply, text};
use openconsensus_store_common::reserve::{Reserve, Room};
use serde_json::json;

use crate::Shard;
use crate::control::{Disk, HostState, Overview};
use crate::grpc::Grpc;
use crate::protocol::Transport;
use crate::replicas::Logs;
use crate::server::Server;
use crate::status::{RegionState, Status};

const DISK_INTERVAL: Duration = Duration::from_millis(500);

const ROUTES: &str = "the metrics are at /metrics, and the health check at /health\n";

/// Keeps the host's report of its disk space current. While it rejects writes, its leaders hand over to
/// replicas that have space.
pub(crate) async fn watch_disk<L: Logs>(
    server: &Server<TokioRuntime, L, Grpc>,
    dir: &Path,
    reserve: &Reserve,
    free_bytes_min: u64,
) -> ! {
    let (mut was_full, mut ticks) = (false, tokio::time::interval(DISK_INTERVAL));
    // The replicas that were told that the disk is full.
    let mut told = BTreeSet::new();
    loop {
        ticks.tick().await;
        let rejects_writes = reserve.room() != Room::Enough;
        if rejects_writes || !told.is_empty() {
            let before = std::mem::take(&mut told);
            for (group, raft) in server.host().nodes() {
                if before.contains(&(group, raft.id())) != rejects_writes {
                    // It fails only if the replica has stopped.
                    drop(raft.set_disk_full(rejects_writes));
                }
                told.extend(rejects_writes.then_some((group, raft.id())));
            }
        }
        let Ok(free_bytes) = openconsensus_store_common::room::free_bytes(dir) else { continue };
        // The margin keeps replicas from returning as soon as their departure has freed some space.
        let is_full =
            rejects_writes || free_bytes < free_bytes_min + if was_full { free_bytes_min / 2 } else { 0 };
        if is_full && !was_full {
            tracing::warn!(free_bytes, "the disk is almost full; replicas move to other hosts if possible");
        }
        was_full = is_full;
        server.set_disk(Disk { free_bytes, is_full });
    }
}

/// Waits until the log or the database fails. All replicas share them, so the host cannot continue.
pub(crate) async fn storage_failure<L: Logs>(server: &Server<TokioRuntime, L, Grpc>) -> (GroupId, Fatal) {
    let mut changes = server.host().changes();
    loop {
        for group in changes.next().await {
            let fatal = server.host().get(group).and_then(|raft| raft.metrics().latest().fatal.clone());
            if let Some(fatal @ (Fatal::LogStorage(_) | Fatal::StateMachine(_))) = fatal {
                return (group, fatal);
            }
        }
    }
}

pub(crate) struct Monitor<L> {
    pub(crate) server: Server<TokioRuntime, L, Grpc>,
    pub(crate) tls: Option<Tls>,
}

impl<L: Logs> Pages for Monitor<L> {
    async fn at(&self, path: &str) -> Reply {
        match path {
            "/metrics" => text(StatusCode::OK, self.metrics().await),
            "/health" => self.health().await,
            "/" => text(StatusCode::OK, ROUTES),
            _ => text(StatusCode::NOT_FOUND, ROUTES),
        }
    }
}

impl<L: Logs> Monitor<L> {
    async fn problems(&self) -> Vec<String> {
        let mut problems = self.server.problems();
        if let Some(tls) = &self.tls {
            problems.extend(tls.status().await.error);
        }
        problems
    }

    async fn health(&self) -> Reply {
        let problems = self.problems().await;
        let status = if problems.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let deployment = self.server.deployment().map(|id| format!("{:032x}", id.bits()));
        let body = json!({ "healthy": problems.is_empty(), "deployment": deployment, "problems": problems });
        reply(status, "application/json", format!("{body}\n"))
    }

    async fn metrics(&self) -> String {
        let mut scrape = collect(&self.server, self.problems().await.is_empty()).await;
        if let Some(tls) = &self.tls {
            scrape.tls("shards", &[("host", &self.server.id().to_string())], &tls.status().await);
        }
        scrape.encode()
    }
}

/// The samples of `/metrics`, for a host without TLS. The number of series does not grow with the number of
/// regions.
pub async fn scrape<R: AsyncRuntime, L: Logs, T: Transport>(server: &Server<R, L, T>) -> Scrape {
    collect(server, server.problems().is_empty()).await
}

async fn collect<R: AsyncRuntime, L: Logs, T: Transport>(
    server: &Server<R, L, T>,
    is_healthy: bool,
) -> Scrape {
    let (overview, mut scrape) = (server.overview().await, Scrape::default());
    host_gauges(server, is_healthy, gauges(&mut scrape, server.id()));
    scrape.record(|| HostExporter::new().record_latest(server.host()));
    if let Some(overview) = overview {
        let status = Status::of(&overview);
        deployment_gauges(&overview, &status, gauges(&mut scrape, server.id()));
        problem_gauges(&status, &mut scrape, server.id());
    }
    scrape
}

/// Adds gauges with the prefix and the label of a host.
fn gauges(scrape: &mut Scrape, host: u64) -> impl FnMut(&str, &str, u64) {
    let host = host.to_string();
    move |name, help, value| scrape.gauge(&format!("shards_{name}"), help, &[("host", &host)], value as f64)
}

fn host_gauges<R: AsyncRuntime, L: Logs, T: Transport>(
    server: &Server<R, L, T>,
    is_healthy: bool,
    mut gauge: impl FnMut(&str, &str, u64),
) {
    let nodes: Vec<_> = server.host().nodes().iter().map(|(_, raft)| raft.metrics().latest()).collect();
    let sum = |of: fn(&RaftMetrics<Shard>) -> u64| nodes.iter().map(|node| of(node)).sum();
    gauge("healthy", "Whether /health succeeds.", is_healthy.into());
    gauge("replicas", "Replicas on the host.", nodes.len() as u64);
    gauge("replicas_leading", "Replicas that lead.", sum(|node| (node.role == RoleName::Leader).into()));
    gauge("replicas_leaderless", "Replicas that know no leader.", sum(|node| node.leader.is_none().into()));
    gauge("replicas_quiesced", "Replicas that are quiesced.", sum(|node| node.is_resting.into()));
    let unapplied = sum(|node| node.committed.saturating_sub(node.applied.index));
    gauge("unapplied_entries", "Committed entries that are not applied.", unapplied);
    gauge("log_bytes", "Size of the Raft logs.", sum(|node| node.log_bytes));
    if let Some(disk) = server.disk() {
        gauge("disk_free_bytes", "Free space for the data directory.", disk.free_bytes);
    }
}

/// The problems that `shards status` shows. Unlike the library's series, they omit lagging learners and the
/// replicas of dead hosts.
fn problem_gauges(status: &Status, scrape: &mut Scrape, own: u64) {
    for host in &status.hosts {
        for problem in &host.problems {
            let labels = [
                ("host", &*own.to_string()),
                ("peer", &*host.id.to_string()),
                ("problem", problem.kind),
                ("cause", &problem.cause),
                ("remedy", problem.remedy),
            ];
            scrape.gauge("shards_host_problem", "1 while the host `peer` has this problem.", &labels, 1.0);
        }
    }
}

/// The series of the directory's leader.
fn deployment_gauges(overview: &Overview, status: &Status, mut gauge: impl FnMut(&str, &str, u64)) {
    for state in [HostState::Up, HostState::Down, HostState::Full, HostState::Wiped] {
        let is_retired = |id: &u64| overview.map.directory.hosts[id].leaves;
        let count = overview.hosts.iter().filter(|(id, host)| host.state == state && !is_retired(id)).count();
        gauge(&format!("hosts_{state}"), "Hosts in this state, except drained ones.", count as u64);
    }
    let Status { regions, directory, unlisted, .. } = status;
    let count = |state| regions.iter().filter(|region| region.state == state).count() as u64;
    let (leaderless, short) =
        (count(RegionState::Leaderless) + unlisted.len() as u64, count(RegionState::UnderReplicated));
    gauge("regions", "Regions of the deployment.", regions.len() as u64);
    gauge("regions_degraded", "Regions that lack a leader or three healthy voters.", leaderless + short);
    gauge("regions_leaderless", "Regions that no live leader has reported.", leaderless);
    gauge("regions_under_replicated", "Regions with a leader and fewer than three healthy voters.", short);
    let is_degraded = directory.as_ref().is_none_or(|directory| directory.is_degraded());
    gauge("directory_degraded", "Whether the directory lacks three healthy voters.", is_degraded.into());
}
