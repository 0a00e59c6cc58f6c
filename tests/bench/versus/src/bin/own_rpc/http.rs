//! The HTTP/1.1 client and server of both libraries. The server counts the traffic.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use openconsensus_bench::Failure;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::io::{InspectReader, InspectWriter};

use crate::command::Command;
use crate::load::Writer;
use crate::node::Node;

/// Clients post their commands here. Peers use the root.
const WRITE_PATH: &str = "/write";

static CALLS: AtomicU64 = AtomicU64::new(0);
static HTTP_BYTES: AtomicU64 = AtomicU64::new(0);
static BODY_BYTES: AtomicU64 = AtomicU64::new(0);

/// The calls that this process has served. Bytes are those of requests and responses.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Traffic {
    pub(crate) calls: u64,
    /// Bodies and HTTP headers.
    pub(crate) http_bytes: u64,
    pub(crate) body_bytes: u64,
}

pub(crate) fn traffic() -> Traffic {
    Traffic {
        calls: CALLS.load(Ordering::Relaxed),
        http_bytes: HTTP_BYTES.load(Ordering::Relaxed),
        body_bytes: BODY_BYTES.load(Ordering::Relaxed),
    }
}

/// A pool of kept connections, with one for each call in flight.
pub(crate) struct Http(Client<HttpConnector, Full<Bytes>>);

impl Http {
    pub(crate) fn new() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Self(Client::builder(TokioExecutor::new()).build(connector))
    }

    pub(crate) async fn post(&self, address: &str, body: Vec<u8>) -> io::Result<Bytes> {
        self.post_to(&format!("http://{address}/"), body).await
    }

    async fn post_to(&self, url: &str, body: Vec<u8>) -> io::Result<Bytes> {
        let post = Request::post(url).body(body.into()).map_err(io::Error::other)?;
        let (head, body) = self.0.request(post).await.map_err(io::Error::other)?.into_parts();
        let body = read(body).await?;
        if !head.status.is_success() {
            return Err(io::Error::other(format!("{}: {}", head.status, String::from_utf8_lossy(&body))));
        }
        Ok(body)
    }
}

/// A client in another process.
pub(crate) struct Remote {
    http: Http,
    url: String,
}

impl Remote {
    pub(crate) fn new(address: &str) -> Self {
        Self { http: Http::new(), url: format!("http://{address}{WRITE_PATH}") }
    }
}

impl Writer for Remote {
    async fn write(&self, command: Command) -> Result<(), Failure> {
        self.http.post_to(&self.url, postcard::to_vec(&command)?).await?;
        Ok(())
    }
}

/// Passes calls to `node`, until a connection cannot be accepted.
pub(crate) async fn serve<N: Node>(listener: TcpListener, node: Arc<N>) -> io::Error {
    loop {
        let accepted = listener.accept().await;
        if let Err(error) = accepted.and_then(|(tcp, _)| spawn_connection(tcp, node.clone())) {
            return error;
        }
    }
}

fn spawn_connection<N: Node>(tcp: TcpStream, node: Arc<N>) -> io::Result<()> {
    fn count(bytes: &[u8]) {
        HTTP_BYTES.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }
    tcp.set_nodelay(true)?;
    let counted = TokioIo::new(InspectReader::new(InspectWriter::new(tcp, count), count));
    let service = service_fn(move |request: Request<Incoming>| respond(node.clone(), request));
    tokio::spawn(http1::Builder::new().serve_connection(counted, service));
    Ok(())
}

async fn respond<N: Node>(node: Arc<N>, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
    let is_write = request.uri().path() == WRITE_PATH;
    let request = read(request.into_body()).await?;
    CALLS.fetch_add(1, Ordering::Relaxed);
    BODY_BYTES.fetch_add(request.len() as u64, Ordering::Relaxed);
    let response = if is_write { write(&*node, &request).await } else { node.handle(request).await };
    let (status, body) = match response {
        Ok(body) => (200_u16, body),
        Err(error) => (400, error.to_string().into_bytes()),
    };
    BODY_BYTES.fetch_add(body.len() as u64, Ordering::Relaxed);
    Response::builder().status(status).body(Full::<Bytes>::from(body)).map_err(io::Error::other)
}

async fn write(node: &impl Node, request: &[u8]) -> io::Result<Vec<u8>> {
    let command = postcard::from_bytes(request).map_err(io::Error::other)?;
    node.write(command).await.map(|()| Vec::new()).map_err(io::Error::other)
}

async fn read(body: Incoming) -> io::Result<Bytes> {
    Ok(body.collect().await.map_err(io::Error::other)?.to_bytes())
}
