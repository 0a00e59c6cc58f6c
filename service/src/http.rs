//! Ports on which something is only told: metrics, and the page that shows a cluster. There is no TLS on them, and nothing can be
//! changed.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinHandle;

use crate::process::outcome::{Failure, Result};

/// How long one question may take, from the first byte to the last.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How many may be asked at the same time. Further ones wait until they are accepted.
const CONNECTIONS_MAX: usize = 16;

/// Data is not fetched again before.
const INTERVAL: Duration = Duration::from_millis(900);

/// An answer over HTTP.
pub type Reply = Response<Full<Bytes>>;

/// What is told.
pub trait Pages: Send + Sync + 'static {
    /// What is at `path`.
    fn at(&self, path: &str) -> impl Future<Output = Reply> + Send;
}

/// A port that is taken, on which nobody is answered yet.
#[derive(Debug)]
pub struct Port {
    listener: TcpListener,
}

/// A port on which everybody is answered until this is dropped.
#[derive(Debug)]
pub struct Telling {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Port {
    /// Takes the port, if one is wanted. Only this machine can reach it, unless the operator wants it otherwise.
    ///
    /// # Errors
    ///
    /// It cannot be taken, or others could reach it.
    pub async fn bind(address: Option<&str>, what: &str, insecure: bool) -> Result<Option<Self>> {
        let Some(address) = address else { return Ok(None) };
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| Failure::refused(format!("cannot listen on {address} for {what}: {error}")))?;
        if insecure || listener.local_addr()?.ip().is_loopback() {
            return Ok(Some(Self { listener }));
        }
        Err(Failure::usage(format!(
            "other machines can reach {address}, and there is no TLS on the port for {what}: listen for them on 127.0.0.1, \
             or say --insecure where the network is trusted"
        )))
    }

    /// Answers everybody who asks.
    ///
    /// # Errors
    ///
    /// The port has no address any more.
    pub fn serve(self, pages: impl Pages) -> Result<Telling> {
        let address = self.listener.local_addr()?;
        let task = tokio::spawn(accept(self.listener, Arc::new(pages)));
        Ok(Telling { address, task })
    }
}

impl Telling {
    /// Where it listens.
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

async fn accept(listener: TcpListener, pages: Arc<impl Pages>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let pages = pages.clone();
                tokio::spawn(async move {
                    let serving = tokio::time::timeout(CONNECTION_TIMEOUT, serve_connection(stream, pages));
                    if let Ok(Err(error)) = serving.await {
                        tracing::debug!(%error, "a connection over HTTP was interrupted");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                // Out of file descriptors, most likely: asking again at once would not help.
                tracing::warn!(%error, "a connection over HTTP was not accepted");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, pages: Arc<impl Pages>) -> hyper::Result<()> {
    let answer = service_fn(move |request| {
        let pages = pages.clone();
        async move { Ok::<_, Infallible>(answer(&*pages, &request).await) }
    });
    hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), answer)
        .await
}

async fn answer<B>(pages: &impl Pages, request: &Request<B>) -> Reply {
    if [Method::GET, Method::HEAD].contains(request.method()) {
        return pages.at(request.uri().path()).await;
    }
    let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, "only GET\n");
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    reply
}

/// Plain text, in the form that Prometheus wants too.
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Reply {
    reply(status, "text/plain; version=0.0.4; charset=utf-8", text)
}

/// Data that is the same for all who look, and is fetched once a second at most.
#[derive(Debug, Default)]
pub struct Latest(Mutex<Option<(Instant, String)>>);

impl Latest {
    /// What was fetched last, or what `fetch` gets now. Whoever comes in the meantime waits for the same answer.
    ///
    /// # Errors
    ///
    /// That of `fetch`.
    pub async fn or<E>(
        &self,
        fetch: impl Future<Output = std::result::Result<String, E>>,
    ) -> std::result::Result<String, E> {
        let mut latest = self.0.lock().await;
        if let Some((at, told)) = &*latest
            && at.elapsed() < INTERVAL
        {
            return Ok(told.clone());
        }
        let told = fetch.await?;
        *latest = Some((Instant::now(), told.clone()));
        Ok(told)
    }
}

/// A body of some kind.
pub fn reply(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    reply
}
