//! The page that shows a cluster, and the data for which it asks once a second. Nodes are asked only while somebody looks.

mod attention;
mod timeline;

use std::sync::Arc;
use std::time::Duration;

use crate::tls::Tls;
use hyper::StatusCode;
use serde::Serialize;

use crate::Profile;
use crate::client::status::{ClusterStatus, MemberFault, cluster_status};
use crate::client::{Admin, ClientError, ClientOptions, Connection};
use crate::http::{Latest, Pages, Reply, reply, text};
use attention::{Matter, matters};
use timeline::Event;
pub use timeline::Timeline;

const PAGE: &str = include_str!("dashboard/page.html");
const PLACES: &str = "the page is at /, and its data at /cluster.json\n";

/// How long a node may take to say how it is.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often nodes are asked who leads, where that has to be asked.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Shows a cluster to whoever asks.
#[derive(Debug)]
pub struct Dashboard {
    host: String,
    client: Admin,
    page: String,
    alerts: String,
    timeline: Arc<Timeline>,
    latest: Latest,
}

/// All that the page is told.
#[derive(Serialize)]
struct View<'a> {
    /// Who serves the page, and asks the others.
    host: &'a str,
    #[serde(flatten)]
    cluster: &'a ClusterStatus,
    faults: Vec<MemberFault<'a>>,
    attention: Vec<Matter<'a>>,
    /// The latest comes first.
    events: Vec<Event>,
}

impl Dashboard {
    /// The page of `host`, which finds the cluster through `endpoints`. Who leads is in the `timeline`.
    pub fn new(
        profile: Profile,
        host: String,
        endpoints: Vec<String>,
        tls: Option<Tls>,
        timeline: Arc<Timeline>,
    ) -> Self {
        let options =
            ClientOptions { timeout: PATIENCE, connect_timeout: PATIENCE, tls, ..ClientOptions::default() };
        Self {
            host,
            client: Connection::new(profile, endpoints, options).into(),
            page: PAGE.replace("%name%", profile.name),
            alerts: crate::alerts::rules(&profile),
            timeline,
            latest: Latest::default(),
        }
    }

    /// Notes who leads, where the host is no node that would know.
    pub fn watch(&self) -> impl Future<Output = ()> + use<> {
        let (client, timeline) = (self.client.clone(), self.timeline.clone());
        async move {
            loop {
                if let Ok(cluster) = cluster_status(&client, PATIENCE).await {
                    let terms = cluster.members.iter().filter_map(|one| Some(one.status.as_ref()?.term));
                    timeline.note(terms.max().unwrap_or_default(), cluster.leader);
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        }
    }

    async fn data(&self) -> Result<String, ClientError> {
        let cluster = cluster_status(&self.client, PATIENCE).await?;
        let view = View {
            host: &self.host,
            cluster: &cluster,
            faults: cluster.faults(),
            attention: matters(&cluster, &self.alerts),
            events: self.timeline.events(),
        };
        Ok(serde_json::json!(view).to_string())
    }
}

impl Pages for Dashboard {
    async fn at(&self, path: &str) -> Reply {
        match path {
            "/" => reply(StatusCode::OK, "text/html; charset=utf-8", self.page.clone()),
            "/cluster.json" => match self.latest.or(self.data()).await {
                Ok(told) => reply(StatusCode::OK, "application/json", told),
                Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
            },
            _ => text(StatusCode::NOT_FOUND, PLACES),
        }
    }
}
