//! The web dashboard, and the JSON that it polls once a second. The host queries the directory only while a
//! browser polls.

use std::time::Duration;

use cli_common::outcome::Failure;
use hyper::StatusCode;
use openconsensus::TokioRuntime;
use openconsensus_service::unstable::http::{Latest, Pages, Reply, reply, text};

use crate::client::Client;
use crate::grpc::Grpc;
use crate::status::Status;

/// How long the page retries the directory. Well below the timeout of its HTTP connection, so that the
/// browser gets the cause.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Also bounds attempts in flight, and the wait for other viewers' requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the page and its data.
pub(crate) struct Dashboard {
    client: Client<TokioRuntime, Grpc>,
    latest: Latest,
}

impl Dashboard {
    pub(crate) fn new(client: Client<TokioRuntime, Grpc>) -> Self {
        Self { client: client.with_timeout(RETRY_TIMEOUT), latest: Latest::default() }
    }

    async fn data(&self) -> Result<String, Failure> {
        let fetch = async {
            serde_json::to_string(&Status::without_keys(&self.client.overview().await?))
                .map_err(Failure::negative)
        };
        let data = tokio::time::timeout(RESPONSE_TIMEOUT, self.latest.or(fetch)).await;
        data.map_err(|_| {
            Failure::negative("the directory does not respond; check that a quorum of its hosts is up")
        })?
    }
}

impl Pages for Dashboard {
    async fn at(&self, path: &str) -> Reply {
        match path {
            "/" => reply(StatusCode::OK, "text/html; charset=utf-8", include_str!("dashboard.html")),
            "/store.json" => match self.data().await {
                Ok(json) => reply(StatusCode::OK, "application/json", json),
                Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
            },
            _ => text(StatusCode::NOT_FOUND, "the page is at /, and its data at /store.json\n"),
        }
    }
}
