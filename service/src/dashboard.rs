//! The dashboard page, and the cluster status that it polls once a second. Nodes are queried only while a
//! browser polls.

mod attention;
mod timeline;

use std::sync::Arc;
use std::time::Duration;

use crate::process::outcome::Failure;
use crate::tls::Tls;
use hyper::StatusCode;
use serde::Serialize;

use crate::Profile;
use crate::client::status::{Writes, cluster_status, cluster_status_at};
use crate::client::{Admin, ClientError, ClientOptions, Connection};
use crate::http::{Latest, Pages, Port, Reply, Telling, reply, text};
use crate::proto::Zone;
use attention::{Warning, warnings};
use timeline::Event;
pub use timeline::Timeline;

const PAGE: &str = include_str!("dashboard/page.html");
const INDEX: &str = "the page is at /, and its data at /cluster.json\n";

/// How long a node may take to send its status. The page counts on it: see `STALE_MS` there.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a host that is not a node polls for the leader.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Serves the dashboard of a cluster.
#[derive(Debug)]
pub struct Dashboard {
    host: String,
    client: Admin,
    page: String,
    alerts: String,
    timeline: Arc<Timeline>,
    latest: Latest,
}

/// The body of `/cluster.json`.
#[derive(Serialize)]
struct View<'a> {
    /// The process that serves the page and queries the nodes.
    host: &'a str,
    #[serde(flatten)]
    cluster: serde_json::Value,
    writes: &'a Writes,
    zones: Vec<Zone>,
    attention: Vec<Warning<'a>>,
    /// Newest first.
    events: Vec<Event>,
}

impl Dashboard {
    /// A dashboard that finds the cluster through `endpoints`. `host` names the serving process on the page,
    /// and `timeline` supplies the leadership changes.
    pub fn new(
        profile: Profile,
        host: String,
        endpoints: Vec<String>,
        tls: Option<Tls>,
        timeline: Arc<Timeline>,
    ) -> Self {
        let options = ClientOptions {
            timeout: STATUS_TIMEOUT,
            connect_timeout: STATUS_TIMEOUT,
            tls,
            ..ClientOptions::default()
        };
        Self {
            host,
            client: Connection::new(profile, endpoints, options).into(),
            page: PAGE.replace("%name%", profile.name),
            alerts: crate::alerts::rules(&profile),
            timeline,
            latest: Latest::default(),
        }
    }

    /// Polls the cluster, and records leadership changes in the timeline. For a host that is not a node.
    /// Never resolves.
    pub fn watch(&self) -> impl Future<Output = ()> + use<> {
        let (client, timeline) = (self.client.clone(), self.timeline.clone());
        async move {
            loop {
                if let Ok(cluster) = cluster_status(&client, STATUS_TIMEOUT).await {
                    let terms = cluster.members.iter().filter_map(|one| Some(one.status.as_ref()?.term));
                    timeline.record(terms.max().unwrap_or_default(), cluster.leader);
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        }
    }

    async fn data(&self) -> Result<String, ClientError> {
        let cluster = match self.client.endpoints() {
            [node] => cluster_status_at(&self.client, node).await?,
            _ => cluster_status(&self.client, STATUS_TIMEOUT).await?,
        };
        let writes = cluster.writes();
        let zones = match cluster.losses() {
            Some(losses) => losses.zones.clone(),
            None if cluster.only_non_member().is_some() => None,
            None => self.client.try_zones().await,
        };
        let view = View {
            host: &self.host,
            cluster: cluster.to_json(),
            writes: &writes,
            zones: zones.unwrap_or_default().zones,
            attention: warnings(&cluster, &writes, &self.alerts),
            events: self.timeline.events(),
        };
        Ok(serde_json::json!(view).to_string())
    }

    /// This is not generic, so the pages are compiled once.
    pub(crate) fn serve(self, port: Port) -> Result<Telling, Failure> {
        port.serve(self)
    }
}

impl Pages for Dashboard {
    async fn at(&self, path: &str) -> Reply {
        match path {
            "/" => reply(StatusCode::OK, "text/html; charset=utf-8", self.page.clone()),
            "/cluster.json" => match self.latest.or(self.data()).await {
                Ok(json) => reply(StatusCode::OK, "application/json", json),
                Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
            },
            _ => text(StatusCode::NOT_FOUND, INDEX),
        }
    }
}
