//! The typed protobuf API. A host runs each call through its own client, so callers need no routing, retries
//! or lock resolution.

use std::time::Duration;

use openconsensus::TokioRuntime;
use openconsensus_network_grpc::Services;
use openconsensus_service::unstable::Intake;
use openconsensus_service::unstable::grpc::{self, Limit, embedded_messages};
use tonic::Extensions;
use tonic::{Request, Response, Status};

use crate::client::{Error, Transaction};
use crate::grpc::Grpc;
use crate::limits::WRITES_MAX;
use crate::load::GrpcClient;
use crate::protocol::Invalid;
use crate::replicas::Logs;
use crate::server::Server;
use crate::versions::Timestamp;
use proto::store_server::{SERVICE_NAME, Store, StoreServer};
use proto::{
    BeginRequest, BeginResponse, CommitRequest, CommitResponse, GetRequest, GetResponse, Pair, PutResponse,
    ScanRequest, ScanResponse, Write,
};

/// The code generated from `proto/api.proto`.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
pub mod proto {
    include!("../proto/shards.api.v1.rs");
}

/// The maximum size of a request, and so of a transaction.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// The maximum size of all pending requests to a service. Further ones wait.
pub(crate) const PENDING_BYTES_MAX: usize = 256 << 20;
const DESCRIPTORS: &[u8] = include_bytes!("../proto/shards.api.v1.binpb");
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The codec of the generated code.
type LimitedCodec<T, U> = grpc::LimitedCodec<T, U, CommitRequest>;

impl Limit for CommitRequest {
    fn check(encoded: &[u8]) -> Result<(), Status> {
        const WRITES: u32 = 2;
        match embedded_messages(encoded, WRITES).nth(WRITES_MAX) {
            Some(_) => {
                Err(Status::invalid_argument(format!("a commit may have at most {WRITES_MAX} writes")))
            }
            None => Ok(()),
        }
    }
}

struct Api<L>(Server<TokioRuntime, L, Grpc>);

/// The API, with gRPC reflection and health. A host is `SERVING` while it can read the timestamp oracle.
pub(crate) fn services<L: Logs>(server: Server<TokioRuntime, L, Grpc>) -> Services {
    let api = StoreServer::new(Api(server.clone())).max_decoding_message_size(REQUEST_BYTES_MAX);
    grpc::with_health_and_reflection(
        Services::default().with(Intake::new(PENDING_BYTES_MAX, REQUEST_BYTES_MAX).before(api)),
        SERVICE_NAME,
        DESCRIPTORS,
        move || {
            let server = server.clone();
            Box::pin(async move {
                matches!(tokio::time::timeout(HEALTH_TIMEOUT, server.read_oracle()).await, Ok(Ok(_)))
            })
        },
    )
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match &error {
            Error::Invalid(Invalid::DiskFull(reason)) => Self::resource_exhausted(reason),
            Error::Invalid(invalid @ Invalid::Restoring) => Self::failed_precondition(invalid.to_string()),
            Error::Invalid(invalid @ (Invalid::TooOldToCommit | Invalid::Other(_))) => {
                Self::invalid_argument(invalid.to_string())
            }
            Error::Conflict(_) => Self::aborted(error.to_string()),
            Error::Unavailable(reason) => Self::unavailable(reason),
            Error::Unknown => Self::unknown(error.to_string()),
        }
    }
}

impl<L: Logs> Api<L> {
    /// The request counts as pending until its extensions are dropped.
    fn accept<M>(&self, request: Request<M>) -> Result<(&GrpcClient, Extensions, M), Status> {
        crate::grpc::check_deployment(&self.0, request.metadata())?;
        let (_, extensions, message) = request.into_parts();
        Ok((self.0.gateway(), extensions, message))
    }
}

/// The oracle issues only even timestamps. Regions check that one is neither too old nor in the future.
fn resume(client: &GrpcClient, start: Timestamp) -> Result<Transaction<TokioRuntime, Grpc>, Status> {
    if start == 0 || !start.is_multiple_of(2) {
        return Err(Status::invalid_argument(format!("the timestamp {start} is not from Begin or Scan")));
    }
    Ok(client.resume(start))
}

#[tonic::async_trait]
impl<L: Logs> Store for Api<L> {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (client, _pending, GetRequest { key, timestamp }) = self.accept(request)?;
        let value = match timestamp {
            0 => client.get(&key).await?,
            _ => resume(client, timestamp)?.get(&key).await?,
        };
        Ok(Response::new(GetResponse { value }))
    }

    async fn put(&self, request: Request<Write>) -> Result<Response<PutResponse>, Status> {
        let (client, _pending, Write { key, value }) = self.accept(request)?;
        client.put(&key, value).await?;
        Ok(Response::new(PutResponse {}))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<ScanResponse>, Status> {
        let (client, _pending, ScanRequest { start, end, timestamp, limit }) = self.accept(request)?;
        let snapshot = if timestamp == 0 { client.begin().await? } else { resume(client, timestamp)? };
        let mut cursor = snapshot.cursor(&start, &end, if limit == 0 { usize::MAX } else { limit as usize });
        let pairs =
            cursor.next_page().await?.into_iter().flatten().map(|(key, value)| Pair { key, value }).collect();
        Ok(Response::new(ScanResponse {
            pairs,
            timestamp: snapshot.start(),
            more: cursor.position().is_some(),
        }))
    }

    async fn begin(&self, request: Request<BeginRequest>) -> Result<Response<BeginResponse>, Status> {
        let (client, _pending, BeginRequest {}) = self.accept(request)?;
        Ok(Response::new(BeginResponse { timestamp: client.time().await? }))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<CommitResponse>, Status> {
        let (client, _pending, CommitRequest { timestamp, writes }) = self.accept(request)?;
        let mut transaction = resume(client, timestamp)?;
        writes.into_iter().for_each(|Write { key, value }| transaction.put(&key, value));
        Ok(Response::new(CommitResponse { timestamp: transaction.commit().await? }))
    }
}
