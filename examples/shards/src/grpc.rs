//! The client protocol over gRPC.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::unstable::explain_postcard;
use openconsensus::{BoxFuture, TokioRuntime};
use openconsensus_network_grpc::{Dialer, Tls, is_admin};
use openconsensus_service::unstable::{Guarded, Intake};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request as Call, Response, Status};

use crate::access;
use crate::client::Client;
use crate::control::{ControlRequest, ControlResponse, Delivery, DeploymentId, LinkError};
use crate::protocol::{Failure, RESPONSE_TIMEOUT, Reply, Request, Transport};
use crate::replicas::Logs;
use crate::server::Server;
use decode::{CONTROL_STRUCTURE_BYTES_MAX, STRUCTURE_BYTES_MAX, decode};
use generated::shards_client::ShardsClient;
use generated::shards_server::{Shards, ShardsServer};
use generated::{Answer, Question};

mod decode;

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod generated {
    include!("../proto/shards.v1.rs");
}

/// How long a host may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum size of a request or a response.
const BYTES_MAX: usize = 64 << 20;

/// The metadata key of a deployment id in hexadecimal: the sender's in a request, the host's in a rejection.
const DEPLOYMENT: &str = "shards-deployment";

/// Precedes a control request: a tag that no [`Request`] has, and the version of the control messages.
const CONTROL: [u8; 2] = [0x7f, 2];

/// Connections to hosts. Cheap to clone; all clones share them.
#[derive(Clone, Default)]
pub struct Grpc {
    dialer: Dialer,
    /// The address to dial instead of a host's advertised one.
    overrides: Arc<BTreeMap<String, String>>,
    connections: Arc<Mutex<BTreeMap<String, ShardsClient<Channel>>>>,
}

impl Grpc {
    /// A transport that uses TLS if `tls` is given.
    pub fn new(tls: Option<Tls>) -> Self {
        Self { dialer: tls.into_iter().fold(Dialer::default(), Dialer::with_tls), ..Self::default() }
    }

    /// Dials these hosts at other addresses than their advertised ones, such as tunnels or proxies.
    #[must_use]
    pub fn via(self, overrides: BTreeMap<String, String>) -> Self {
        Self { overrides: Arc::new(overrides), ..self }
    }

    /// A client that discovers the store through these hosts.
    pub fn client(&self, hosts: Vec<String>) -> Client<TokioRuntime, Self> {
        Client::new(TokioRuntime, self.clone(), hosts)
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<String, ShardsClient<Channel>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self, address: &str) -> Result<ShardsClient<Channel>, String> {
        if let Some(known) = self.connections().get(address) {
            return Ok(known.clone());
        }
        let target = self.overrides.get(address).map_or(address, String::as_str);
        let endpoint =
            Endpoint::from_shared(format!("http://{target}")).map_err(|error| root_cause(&error))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
        let channel = tokio::time::timeout(CONNECT_TIMEOUT, self.dialer.connect(endpoint)).await;
        let channel = channel
            .map_err(|_| format!("timed out after {CONNECT_TIMEOUT:?}"))?
            .map_err(|error| root_cause(&error))?;
        let client = ShardsClient::new(channel).max_decoding_message_size(BYTES_MAX);
        self.connections().insert(address.to_owned(), client.clone());
        Ok(client)
    }

    async fn call<V: DeserializeOwned>(
        &self,
        timeout: Duration,
        deployment: Option<DeploymentId>,
        address: &str,
        request: impl Serialize,
    ) -> Delivery<V> {
        let postcard =
            postcard::to_vec(&request).map_err(|error| LinkError::Unreachable(error.to_string()))?;
        let mut call = Call::new(Question { postcard: postcard.into() });
        if let Some(deployment) = deployment {
            call.metadata_mut().insert(DEPLOYMENT, to_metadata(deployment));
        }
        let mut host = self.connect(address).await.map_err(LinkError::Unreachable)?;
        let cause = match tokio::time::timeout(timeout, host.ask(call)).await {
            Ok(Ok(answer)) => {
                match postcard::from_bytes(&answer.into_inner().postcard).map_err(explain_postcard) {
                    Ok(response) => return Ok(response),
                    Err(error) => {
                        tracing::warn!(address, %error, "cannot decode a response: use the host's version of shards");
                        format!("cannot decode the response: {error}")
                    }
                }
            }
            Ok(Err(status)) if status.code() == Code::InvalidArgument => return Err(LinkError::Unsupported),
            Ok(Err(status)) => match deployment.zip(from_metadata(status.metadata()).ok().flatten()) {
                Some((expected, found)) => return Err(LinkError::OtherDeployment { expected, found }),
                None => {
                    std::error::Error::source(&status).map_or_else(|| status.message().into(), root_cause)
                }
            },
            Err(_) => format!("timed out after {timeout:.1?}"),
        };
        self.connections().remove(address);
        Err(LinkError::NoResponse(cause))
    }
}

/// The outer errors say only "transport error".
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn to_metadata(deployment: DeploymentId) -> AsciiMetadataValue {
    format!("{:032x}", deployment.bits()).try_into().expect("hexadecimal digits are ASCII")
}

fn from_metadata(metadata: &MetadataMap) -> Result<Option<DeploymentId>, Status> {
    let Some(value) = metadata.get(DEPLOYMENT) else { return Ok(None) };
    let bits = value.to_str().ok().and_then(|text| u128::from_str_radix(text, 16).ok());
    let bits =
        bits.ok_or_else(|| Status::invalid_argument(format!("{DEPLOYMENT} is not a hexadecimal id")))?;
    Ok(Some(DeploymentId::new(bits)))
}

fn rejection(error: &LinkError) -> Status {
    let mut status = Status::failed_precondition(error.to_string());
    if let LinkError::OtherDeployment { found, .. } = error {
        status.metadata_mut().insert(DEPLOYMENT, to_metadata(*found));
    }
    status
}

/// Rejects a call whose metadata names another deployment.
pub(crate) fn check_deployment<L: Logs>(
    server: &Server<TokioRuntime, L, Grpc>,
    metadata: &MetadataMap,
) -> Result<(), Status> {
    server.check_deployment(from_metadata(metadata)?).map_err(|error| rejection(&error))
}

impl Transport for Grpc {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move { self.call(RESPONSE_TIMEOUT, None, address, request).await? })
    }

    fn ask_in<'a>(
        &'a self,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        self.ask_within(RESPONSE_TIMEOUT, deployment, address, request)
    }

    fn ask_within<'a>(
        &'a self,
        timeout: Duration,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        Box::pin(self.call(timeout, deployment, address, request))
    }

    fn control<'a>(
        &'a self,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: ControlRequest,
    ) -> BoxFuture<'a, Delivery<ControlResponse>> {
        Box::pin(self.call(RESPONSE_TIMEOUT, deployment, address, (CONTROL, request)))
    }
}

impl fmt::Debug for Grpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grpc").finish_non_exhaustive()
    }
}

/// Passes gRPC requests to the server.
struct Service<L> {
    server: Server<TokioRuntime, L, Grpc>,
    restricts_administration: bool,
}

/// The service of a host, for [`Services`](openconsensus_network_grpc::Services). If it
/// `restricts_administration`, the requests of operators and hosts need the certificate of an admin or a
/// host.
pub(crate) fn service<L: Logs>(
    server: Server<TokioRuntime, L, Grpc>,
    restricts_administration: bool,
) -> Guarded<ShardsServer<impl Shards>> {
    // Not shared with the API, whose calls wait for calls to this service.
    let intake = Intake::new(crate::api::PENDING_BYTES_MAX, BYTES_MAX);
    intake.before(
        ShardsServer::new(Service { server, restricts_administration }).max_decoding_message_size(BYTES_MAX),
    )
}

#[tonic::async_trait]
impl<L: Logs> Shards for Service<L> {
    async fn ask(&self, call: Call<Question>) -> Result<Response<Answer>, Status> {
        // The request counts as pending until its extensions are dropped.
        let (metadata, extensions, Question { postcard }) = call.into_parts();
        let may_administer = !self.restricts_administration || is_admin(&extensions);
        let rejected = |failure: Failure| postcard::to_vec(&Err::<(), _>(failure));
        let response = if let Some(control) = postcard.strip_prefix(&CONTROL) {
            match decode::<ControlRequest>(control, CONTROL_STRUCTURE_BYTES_MAX)? {
                Ok(request) if may_administer || access::clients_may_query(&request.0) => {
                    let response = Box::pin(self.server.control(from_metadata(&metadata)?, request)).await;
                    postcard::to_vec(&response.map_err(|error| rejection(&error))?)
                }
                Ok(_) => rejected(access::denial()),
                Err(failure) => rejected(failure),
            }
        } else {
            check_deployment(&self.server, &metadata)?;
            match decode::<Request>(&postcard, STRUCTURE_BYTES_MAX)? {
                Ok(request) if may_administer || access::clients_may_send(&request) => {
                    postcard::to_vec(&self.server.answer(request).await)
                }
                Ok(_) => rejected(access::denial()),
                Err(failure) => rejected(failure),
            }
        };
        let postcard = response.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(Answer { postcard: postcard.into() }))
    }
}
