//! An HTTP transport: each call of a [`ByteNetwork`] is a POST.
//!
//! Any client that reaches the port can impersonate a node: use mutual TLS, or a trusted network.

use std::{collections::HashMap, io, sync::Mutex, time::Duration};

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, server::conn::http1, service::service_fn};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use openconsensus::{ByteNetwork, ByteTransport, EntryCodec, TypeConfig};
use tokio::{net::TcpListener, task::JoinSet};

/// The sending side of a node: a pool of connections for each address.
#[derive(Default)]
pub struct Http(Mutex<HashMap<String, Pool>>);

type Pool = Client<HttpConnector, Full<Bytes>>;

fn new_pool() -> Pool {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new()).build(connector)
}

impl<C: TypeConfig<Node = String>> ByteTransport<C> for Http {
    async fn call(&self, _: C::NodeId, address: &String, body: Vec<u8>) -> io::Result<Vec<u8>> {
        let post = Request::post(format!("http://{address}/")).body(body.into()).map_err(io::Error::other)?;
        let pool = self.0.lock().expect("no panic").entry(address.clone()).or_insert_with(new_pool).clone();
        let (head, body) = pool.request(post).await.map_err(io::Error::other)?.into_parts();
        let body = read(body).await?;
        if !head.status.is_success() {
            return Err(io::Error::other(format!("{}: {}", head.status, String::from_utf8_lossy(&body))));
        }
        Ok(body.into())
    }

    fn forget(&self, _: C::NodeId, address: &String) {
        self.0.lock().expect("no panic").remove(address);
    }
}

/// The receiving side of a node. Dropping the future closes all connections.
pub async fn serve<C: TypeConfig, K: EntryCodec<C>>(listener: TcpListener, network: ByteNetwork<C, K>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let network = network.clone();
        async move {
            match async { network.handle(read(request.into_body()).await?).await }.await {
                Ok(body) => Response::builder().body(Full::<Bytes>::from(body)),
                Err(error) => {
                    let response = Response::builder().status(400).header("connection", "close");
                    response.body(error.to_string().into())
                }
            }
        }
    });
    let (mut server, mut tasks) = (http1::Builder::new(), JoinSet::new());
    // Without a timer, hyper keeps silent connections for ever.
    server.timer(TokioTimer::new());
    loop {
        match listener.accept().await {
            Ok((tcp, _)) => drop(tasks.spawn(server.serve_connection(TokioIo::new(tcp), service.clone()))),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
        while tasks.try_join_next().is_some() {}
    }
}

/// Reads a body of up to 2 MiB. Larger commands and snapshots take several calls.
async fn read(body: Incoming) -> io::Result<Bytes> {
    Ok(Limited::new(body, 2 << 20).collect().await.map_err(io::Error::other)?.to_bytes())
}
