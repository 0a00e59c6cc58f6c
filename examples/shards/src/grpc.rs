//! The client protocol over gRPC.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{BoxFuture, TokioRuntime};
use openconsensus_network_grpc::Tls;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request as Call, Response, Status};

use crate::client::Client;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::replicas::Logs;
use crate::server::Server;
use generated::shards_client::ShardsClient;
use generated::shards_server::{Shards, ShardsServer};
use generated::{Answer, Question};

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod generated {
    include!("../proto/shards.v1.rs");
}

/// How long a host may take to connect, and to answer. Another one is asked then: all questions may be repeated.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The most bytes of a question or an answer.
const BYTES_MAX: usize = 64 << 20;

/// Connections to hosts. Cheap to clone; all clones share them.
#[derive(Clone, Default)]
pub struct Grpc {
    tls: Option<Tls>,
    /// Other addresses at which hosts are reached.
    detours: Arc<BTreeMap<String, String>>,
    connections: Arc<Mutex<BTreeMap<String, ShardsClient<Channel>>>>,
}

impl Grpc {
    /// With TLS, if there are certificates.
    pub fn new(tls: Option<Tls>) -> Self {
        Self { tls, ..Self::default() }
    }

    /// Reaches these hosts at other addresses than their own.
    #[must_use]
    pub fn via(self, detours: BTreeMap<String, String>) -> Self {
        Self { detours: Arc::new(detours), ..self }
    }

    /// A client of the store that begins with these hosts.
    pub fn client(&self, hosts: Vec<String>) -> Client<TokioRuntime, Self> {
        Client::new(TokioRuntime, self.clone(), hosts)
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<String, ShardsClient<Channel>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self, address: &str) -> Option<ShardsClient<Channel>> {
        if let Some(known) = self.connections().get(address) {
            return Some(known.clone());
        }
        let there = self.detours.get(address).map_or(address, String::as_str);
        let endpoint = Endpoint::from_shared(format!("http://{there}")).ok()?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
        let connecting = async {
            match &self.tls {
                Some(tls) => tls.connect_client(&endpoint).await,
                None => endpoint.connect().await,
            }
        };
        let channel = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.ok()?.ok()?;
        let client = ShardsClient::new(channel).max_decoding_message_size(BYTES_MAX);
        self.connections().insert(address.to_owned(), client.clone());
        Some(client)
    }

    async fn call(&self, address: &str, request: Request) -> Result<Reply, Failure> {
        let unable = |error: postcard::Error| Failure::Unavailable(error.to_string());
        let postcard = postcard::to_stdvec(&request).map_err(unable)?.into();
        // Nothing was asked yet: another host may do it.
        let mut host = self.connect(address).await.ok_or(Failure::NotLeader(None))?;
        match tokio::time::timeout(ANSWER_TIMEOUT, host.ask(Question { postcard })).await {
            Ok(Ok(answer)) => postcard::from_bytes(&answer.into_inner().postcard).unwrap_or_else(|error| {
                tracing::warn!(address, %error, "cannot decode a response: use the host's version of shards");
                // The host may have applied the request.
                Err(Failure::Unknown)
            }),
            Ok(Err(_)) | Err(_) => {
                self.connections().remove(address);
                Err(Failure::Unknown)
            }
        }
    }
}

impl Transport for Grpc {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(self.call(address, request))
    }
}

impl fmt::Debug for Grpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grpc").finish_non_exhaustive()
    }
}

/// Answers what comes over gRPC.
struct Service<L>(Server<TokioRuntime, L, Grpc>);

/// The service of a host, for [`Services`](openconsensus_network_grpc::Services).
pub(crate) fn service<L: Logs>(server: Server<TokioRuntime, L, Grpc>) -> ShardsServer<impl Shards> {
    ShardsServer::new(Service(server)).max_decoding_message_size(BYTES_MAX)
}

#[tonic::async_trait]
impl<L: Logs> Shards for Service<L> {
    async fn ask(&self, question: Call<Question>) -> Result<Response<Answer>, Status> {
        let request = postcard::from_bytes(&question.into_inner().postcard)
            .map_err(|error| Status::invalid_argument(format!("cannot decode the request: {error}")))?;
        let reply: Result<Reply, Failure> = self.0.answer(request).await;
        let postcard = postcard::to_stdvec(&reply).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(Answer { postcard: postcard.into() }))
    }
}
