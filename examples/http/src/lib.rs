//! An HTTP transport: a node POSTs its messages, and the response acknowledges their delivery.
//!
//! [`RequestNetwork`](openconsensus::RequestNetwork) provides queues, ordering, backoff and unreachable reports. Messages
//! are JSON, which is readable but slow. Any client that reaches the port can impersonate a node: use a proxy with mutual
//! TLS, or a trusted network.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::HeaderMap;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use openconsensus::{
    AnyError, CodecError, CommandGuard, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError,
    Receiver, RequestTransport, Schema, SnapshotStream, TypeConfig, snapshot_stream,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The longest request with messages that a node reads.
const MESSAGES_BYTES_MAX: usize = 64 << 20;

/// How long a node goes on to read a snapshot that it has refused.
const LINGER: Duration = Duration::from_secs(5);

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// The sending side of a node.
#[derive(Debug)]
pub struct Http {
    cluster: String,
    id: u64,
    client: Client<HttpConnector, Body>,
}

impl Http {
    /// That of node `id` in a cluster of this name.
    pub fn new(cluster: &str, id: u64) -> Self {
        Self { cluster: cluster.to_owned(), id, client: Client::builder(TokioExecutor::new()).build_http() }
    }

    /// Sends `head` and a body, and returns what the peer answers.
    async fn post<C: TypeConfig, T: DeserializeOwned>(
        &self,
        (peer, address): (u64, &str),
        path: &str,
        head: &str,
        body: Body,
    ) -> Result<T, NetworkError> {
        let request = Request::post(format!("http://{address}/{path}"))
            .header("cluster", &self.cluster)
            .header("from", self.id)
            .header("to", peer)
            .header("schema", C::SCHEMA.to_string())
            .header("head", head);
        let request = request.body(body).map_err(|error| aborted(&error))?;
        let response = self.client.request(request).await.map_err(|error| {
            if error.is_connect() {
                NetworkError::Unreachable(AnyError::new(&error))
            } else {
                aborted(&error)
            }
        })?;
        let status = response.status();
        let answer = response.into_body().collect().await.map_err(|error| aborted(&error))?.to_bytes();
        if status != StatusCode::OK {
            return Err(aborted(&io::Error::other(String::from_utf8_lossy(&answer))));
        }
        serde_json::from_slice(&answer).map_err(|error| aborted(&error))
    }
}

fn aborted(error: &(impl Error + 'static)) -> NetworkError {
    NetworkError::Aborted(AnyError::new(error))
}

impl<C> RequestTransport<C> for Http
where
    C: TypeConfig<NodeId = u64, Node = String>,
    C::Command: Serialize + DeserializeOwned,
    Message<C>: Serialize,
    InstallSnapshot<C>: Serialize,
{
    async fn deliver(
        &self,
        peer: u64,
        address: &String,
        messages: Vec<Message<C>>,
    ) -> Result<(), NetworkError> {
        let messages = serde_json::to_vec(&messages).map_err(|error| aborted(&error))?;
        let body = Full::from(messages).map_err(|never: Infallible| match never {}).boxed_unsync();
        self.post::<C, _>((peer, address), "messages", "", body).await
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        address: &String,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        let head = serde_json::to_string(&request).map_err(|error| aborted(&error))?;
        // If the stream fails, the connection breaks in the middle of the body, and so does the stream of the peer.
        let body = StreamBody::new(data.map_ok(Frame::data)).boxed_unsync();
        self.post::<C, _>((peer, address), "snapshot", &head, body).await
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some(CommandGuard::of_serde_format(
            "json",
            |command, out| serde_json::to_writer(out, command).map_err(CodecError::new),
            |bytes| serde_json::from_slice(&bytes).map_err(CodecError::new),
        ))
    }

    fn message_bytes_max(&self) -> Option<u64> {
        Some(MESSAGES_BYTES_MAX as u64)
    }

    async fn peer_schema(&self, peer: u64, address: &String) -> Result<Schema, NetworkError> {
        let schema = self.post::<C, String>((peer, address), "schema", "", Body::default()).await?;
        schema.parse().map_err(|error| aborted(&error))
    }
}

/// The receiving side of node `id`: hands what comes to `node`. Drop the future to end it, with all connections.
pub async fn serve<C>(listener: TcpListener, cluster: String, id: u64, node: impl Receiver<C>)
where
    C: TypeConfig<NodeId = u64, Node = String>,
    Message<C>: DeserializeOwned,
    InstallSnapshot<C>: DeserializeOwned,
{
    let own = Arc::new((cluster, id, node));
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((connection, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let own = own.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let own = own.clone();
            async move {
                let (status, answer) = match answer(&own.0, own.1, &own.2, request).await {
                    Ok(answer) => (StatusCode::OK, answer),
                    Err(error) => (StatusCode::BAD_REQUEST, error.to_string().into()),
                };
                let mut response = Response::new(Full::<Bytes>::from(answer));
                *response.status_mut() = status;
                Ok::<_, Infallible>(response)
            }
        });
        // Without a timer, hyper ignores its timeout for request headers and keeps silent connections for ever.
        let mut server = hyper::server::conn::http1::Builder::new();
        server.timer(TokioTimer::new());
        // How a connection ends is seen by whoever has opened it.
        connections.spawn(server.serve_connection(TokioIo::new(connection), service));
    }
}

async fn answer<C>(
    cluster: &str,
    id: u64,
    node: &impl Receiver<C>,
    request: Request<Incoming>,
) -> anyhow::Result<Vec<u8>>
where
    C: TypeConfig<NodeId = u64, Node = String>,
    Message<C>: DeserializeOwned,
    InstallSnapshot<C>: DeserializeOwned,
{
    let (parts, body) = request.into_parts();
    let header = |name| header(&parts.headers, name);
    let (theirs, to) = (header("cluster")?, header("to")?);
    if theirs != cluster || to != id.to_string() {
        anyhow::bail!("refused: meant node {to} of {theirs:?}, this is node {id} of {cluster:?}");
    }
    C::SCHEMA.check_peer(&header("schema").map_or(Ok(Schema::UNDECLARED), str::parse)?)?;
    match (parts.method, parts.uri.path()) {
        (Method::POST, "/schema") => Ok(serde_json::to_vec(&C::SCHEMA.to_string())?),
        (Method::POST, "/messages") => {
            let messages =
                Limited::new(body, MESSAGES_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
            node.receive(header("from")?.parse()?, serde_json::from_slice(&messages.to_bytes())?).await?;
            Ok(serde_json::to_vec(&())?)
        }
        (Method::POST, "/snapshot") => {
            let request = serde_json::from_str(header("head")?)?;
            let body = Arc::new(Mutex::new(BodyStream::new(body)));
            let chunks = stream::unfold(body.clone(), async |body| {
                let frame = body.lock().await.next().await?;
                Some((frame.map_err(io::Error::other), body))
            });
            let chunks =
                chunks.filter_map(async |frame| frame.map(|frame| frame.into_data().ok()).transpose());
            let answer = node.receive_snapshot(request, snapshot_stream(chunks)).await?;
            // A peer that is refused is still sending. If the connection broke now, the answer would be lost with it.
            let rest = async move { while let Some(Ok(_)) = body.lock().await.next().await {} };
            tokio::spawn(timeout(LINGER, rest));
            Ok(serde_json::to_vec(&answer)?)
        }
        (method, path) => anyhow::bail!("there is no {method} {path}"),
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> anyhow::Result<&'a str> {
    let value = headers.get(name).ok_or_else(|| anyhow::anyhow!("the header {name} is missing"))?;
    Ok(std::str::from_utf8(value.as_bytes())?)
}
