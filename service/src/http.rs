//! A read-only HTTP server without TLS, for metrics and the dashboard.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use openconsensus_network_grpc::unstable::Listener;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinHandle;

use crate::process::outcome::{Exit, Failure, Result};

/// The time limit of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on concurrent connections. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 16;
/// While another connection waits for a slot, the time limit of one that has sent no request. It clears a
/// full backlog within a probe's 5 s.
const CROWDED_REQUEST_TIMEOUT: Duration = Duration::from_millis(50);
/// The same for one that has.
const CROWDED_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long [`Latest`] caches a value.
const CACHE_TTL: Duration = Duration::from_millis(900);

/// An HTTP response.
pub type Reply = Response<Full<Bytes>>;

/// The content of a server.
pub trait Pages: Send + Sync + 'static {
    /// The response to a `GET` of `path`.
    fn at(&self, path: &str) -> impl Future<Output = Reply> + Send;
}

type AnyPages = Arc<dyn Fn(String) -> BoxFuture<'static, Reply> + Send + Sync>;

/// A bound port that accepts no connections yet.
#[derive(Debug)]
pub struct Port {
    listener: Listener,
}

/// A running HTTP server. Dropping it closes the port.
#[derive(Debug)]
#[doc(alias = "HttpServer")]
pub struct Telling {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Port {
    /// Binds `address`, if there is one. It must be a loopback address, unless `is_exposed`. Errors name the
    /// port's purpose, `what`.
    ///
    /// # Errors
    ///
    /// Binding fails, or the address is not loopback.
    pub async fn bind(address: Option<&str>, what: &str, is_exposed: bool) -> Result<Option<Self>> {
        let Some(address) = address else { return Ok(None) };
        let listener = Listener::bind(address).await.map_err(|error| Failure {
            exit: Exit::of_listening(&error),
            text: format!("cannot listen on {address} for {what}: {error}"),
        })?;
        if is_exposed || listener.local_addr()?.ip().to_canonical().is_loopback() {
            return Ok(Some(Self { listener }));
        }
        Err(Failure::usage(format!(
            "other machines can reach {address}, and there is no TLS on the port for {what}: listen on 127.0.0.1, \
             or pass --expose-monitoring, which opens no other port"
        )))
    }

    /// Serves `pages` on a background task.
    ///
    /// # Errors
    ///
    /// The socket's local address is unavailable.
    pub fn serve(self, pages: impl Pages) -> Result<Telling> {
        let pages = Arc::new(pages);
        self.serve_boxed(Arc::new(move |path| {
            let pages = pages.clone();
            Box::pin(async move { pages.at(&path).await })
        }))
    }

    /// Not generic, so that the HTTP server is compiled once.
    fn serve_boxed(self, pages: AnyPages) -> Result<Telling> {
        let address = self.listener.local_addr()?;
        let task = tokio::spawn(accept(self.listener, pages));
        Ok(Telling { address, task })
    }
}

impl Telling {
    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns once the port is free, which dropping does not await.
    pub(crate) async fn close(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Telling {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: Listener, pages: AnyPages) {
    let (connections, is_crowded) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), watch::Sender::new(false));
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                is_crowded.send_replace(connections.available_permits() == 0);
                let Ok(permit) = connections.clone().acquire_owned().await else { return };
                is_crowded.send_replace(false);
                let (pages, is_crowded) = (pages.clone(), is_crowded.subscribe());
                tokio::spawn(async move {
                    let has_request = AtomicBool::new(false);
                    tokio::select! {
                        biased;
                        served = serve_connection(stream, pages, &has_request) => if let Err(error) = served {
                            tracing::debug!(%error, "an HTTP connection failed");
                        },
                        _ = tokio::time::timeout(CONNECTION_TIMEOUT, displaced(is_crowded, &has_request)) => {}
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                // The process is probably out of file descriptors, so an immediate retry would fail too.
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Resolves when a connection must give its slot to one that waits.
async fn displaced(mut is_crowded: watch::Receiver<bool>, has_request: &AtomicBool) {
    let opened = tokio::time::Instant::now();
    for timeout in [CROWDED_REQUEST_TIMEOUT, CROWDED_RESPONSE_TIMEOUT] {
        tokio::time::sleep_until(opened + timeout).await;
        if is_crowded.wait_for(|is_crowded| *is_crowded).await.is_err() {
            return std::future::pending().await;
        }
        if !has_request.load(Ordering::Relaxed) {
            return;
        }
    }
}

async fn serve_connection(stream: TcpStream, pages: AnyPages, has_request: &AtomicBool) -> hyper::Result<()> {
    let service = service_fn(move |request| {
        has_request.store(true, Ordering::Relaxed);
        let pages = pages.clone();
        async move { Ok::<_, !>(respond(&pages, &request).await) }
    });
    hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

async fn respond<B>(pages: &AnyPages, request: &Request<B>) -> Reply {
    if [Method::GET, Method::HEAD].contains(request.method()) {
        return pages(request.uri().path().into()).await;
    }
    let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, "only GET\n");
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    reply
}

/// A plain-text response, with the content type of Prometheus's text format.
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Reply {
    reply(status, "text/plain; version=0.0.4; charset=utf-8", text)
}

/// Caches one value for all requests, so that it is fetched about once a second at most.
#[derive(Debug, Default)]
#[doc(alias = "Cache")]
pub struct Latest(Mutex<Option<(Instant, String)>>);

impl Latest {
    /// The cached value, or the result of `fetch` if that has expired. Concurrent callers wait for the same
    /// fetch.
    ///
    /// # Errors
    ///
    /// That of `fetch`.
    pub async fn or<E>(
        &self,
        fetch: impl Future<Output = std::result::Result<String, E>>,
    ) -> std::result::Result<String, E> {
        let mut latest = self.0.lock().await;
        if let Some((at, value)) = &*latest
            && at.elapsed() < CACHE_TTL
        {
            return Ok(value.clone());
        }
        let value = fetch.await?;
        *latest = Some((Instant::now(), value.clone()));
        Ok(value)
    }
}

/// A response whose content type is `kind`.
pub fn reply(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    reply
}
