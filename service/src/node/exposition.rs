//! The pages of the metrics port: Prometheus metrics, health, liveness and readiness.

use std::sync::{Arc, Mutex, PoisonError};

use crate::metrics::Scrape;
use crate::process::outcome::Result;
use crate::server::AnyRaft;
use crate::tls::Tls;
use hyper::StatusCode;
use openconsensus::export::MetricsExporter;
use openconsensus::unstable::record_scrape;
use serde_json::json;

use super::discovery::Discovery;
use super::readiness::{Health, Route, check_ready};
use super::usage::Usage;
use crate::http::{Pages, Port, Reply, Telling, reply, text};
use crate::server::DiskBytes;

const INDEX: &str = "the metrics are at /metrics, and the checks at /health, /live and /readyz\n";

/// Serves the metrics port of one node.
pub(super) struct Exposition {
    raft: AnyRaft,
    discovery: Arc<Discovery>,
    exporter: Mutex<MetricsExporter>,
    usage: Usage,
    tls: Option<Tls>,
}

impl Pages for Exposition {
    async fn at(&self, path: &str) -> Reply {
        match path {
            "/metrics" => {
                let (disk, health) = tokio::join!(self.usage.disk(), self.check_health());
                let mut scrape = self.collect(disk);
                self.usage.add_service(
                    &mut scrape,
                    self.raft.id(),
                    health.is_ready(),
                    &self.discovery.conflicts(),
                );
                if let Some(tls) = &self.tls {
                    self.usage.add_tls(&mut scrape, self.raft.id(), &tls.status().await);
                }
                text(StatusCode::OK, scrape.encode())
            }
            "/health" => self.health().await,
            "/live" => match &self.raft.latest_metrics().fatal {
                None => text(StatusCode::OK, "the node is running\n"),
                Some(fatal) => {
                    text(StatusCode::SERVICE_UNAVAILABLE, format!("the node has stopped: {fatal}\n"))
                }
            },
            "/readyz" => self.readiness(Route::Readyz).await,
            "/ready" => self.readiness(Route::Ready).await,
            "/" => text(StatusCode::OK, INDEX),
            _ => text(StatusCode::NOT_FOUND, INDEX),
        }
    }
}

impl Exposition {
    pub(super) fn serve(
        port: Port,
        raft: AnyRaft,
        discovery: Arc<Discovery>,
        usage: Usage,
        tls: Option<Tls>,
    ) -> Result<Telling> {
        port.serve(Self { raft, discovery, exporter: Mutex::new(MetricsExporter::new()), usage, tls })
    }

    /// Runs the exporter for each scrape, so that the samples are the latest that the node has published.
    fn collect(&self, disk: DiskBytes) -> Scrape {
        let mut exporter = self.exporter.lock().unwrap_or_else(PoisonError::into_inner);
        let mut scrape = Scrape::default();
        let (raft, metrics) = (&self.raft, self.raft.latest_metrics());
        scrape.record(|| {
            record_scrape(&mut exporter, &metrics, &raft.health(), raft.has_diverged(), raft.clock_skew_ms())
        });
        self.usage.add_to(&mut scrape, metrics.id, disk);
        self.usage.add_pin(&mut scrape, metrics.id, self.discovery.required_cluster());
        scrape
    }

    async fn readiness(&self, route: Route) -> Reply {
        match check_ready(route, &self.raft, &self.discovery, self.tls.as_ref()).await {
            Ok(reason) => text(StatusCode::OK, format!("{reason}\n")),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        }
    }

    async fn check_health(&self) -> Health {
        Health::check(self.raft.clone(), self.discovery.gate().clone(), self.tls.clone()).await
    }

    async fn health(&self) -> Reply {
        let health = self.check_health().await;
        let status = if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        reply(status, "application/json", format!("{}\n", json!(health)))
    }
}
