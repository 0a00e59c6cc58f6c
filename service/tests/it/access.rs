//! Admin certificates, over TLS with the files of `certs`.

use std::future::{Ready, poll_fn, ready};
use std::path::Path;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use openconsensus_harness::poll;
use openconsensus_network_grpc::is_admin;
use openconsensus_service::proto::{ADMIN_SERVICE, CompareRequest, CompareResponse, FORWARD_KEY};
use openconsensus_service::unstable::{ConnectionExt as _, Target};
use openconsensus_service::{Admin, ClientError, ClientOptions, Exit, Tls, TlsConfig};
use prost::Message as _;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

use crate::common::{Cluster, INTERVAL, TIMEOUT, options};
use crate::repair::{run, stop, text};

fn tls(dir: &Path, name: &str) -> Tls {
    let [cert, key] = [".pem", "-key.pem"].map(|suffix| dir.join(format!("{name}{suffix}")));
    Tls::new(TlsConfig::new("test", cert, key, dir.join("ca.pem"))).unwrap()
}

/// Makes one call that asks `address` to proxy it to the leader.
async fn proxied(client: &Admin, address: &str, method: &str, message: &[u8]) -> Result<Bytes, Status> {
    proxied_path(client, address, &format!("/{ADMIN_SERVICE}/{method}"), message).await
}

async fn proxied_path(client: &Admin, address: &str, path: &str, message: &[u8]) -> Result<Bytes, Status> {
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .header(FORWARD_KEY, "leader")
        .body(Body::new(Full::new(Bytes::from(frame))));
    let mut stub = client.stub(address, Target::Once(address)).await?;
    poll_fn(|context| stub.poll_ready(context)).await.unwrap();
    let response = stub.call(request.unwrap()).await.unwrap();
    match Status::from_header_map(response.headers()) {
        Some(status) => Err(status),
        None => Ok(response.into_body().collect().await.unwrap().to_bytes().slice(5..)),
    }
}

#[tokio::test]
async fn only_an_admin_certificate_passes_restricted_calls() {
    let dir = tempfile::tempdir().unwrap();
    let certs = ["certs", text(dir.path()), "--cluster", "test"];
    run(&certs).await.unwrap();
    let node_pem = std::fs::read(dir.path().join("node.pem")).unwrap();
    run(&certs).await.unwrap();
    assert_eq!(std::fs::read(dir.path().join("node.pem")).unwrap(), node_pem);

    let shared = || tls(dir.path(), "node").with_shared_node_identity();
    let cluster = Cluster::start(3, |builder| builder.tls(shared())).await;
    let [client, admin] = ["client", "admin"].map(|name| {
        Admin::new(cluster.addresses.clone(), ClientOptions { tls: Some(tls(dir.path(), name)), ..options() })
    });
    assert_eq!(client.member_list().await.unwrap().members.len(), 3);

    let schema = include_str!("../../proto/admin.proto");
    let methods = schema.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let restricted: Vec<&str> =
        methods.filter(|name| !["BeginSession", "Status", "Zones"].contains(name)).collect();
    assert!(restricted.contains(&"Backup") && restricted.contains(&"RemoveMembers"));
    let compare = CompareRequest { wait_ms: 10_000 }.encode_to_vec();
    for address in &cluster.addresses {
        for method in &restricted {
            let status = proxied(&client, address, method, &[]).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied, "{method} at {address}: {status}");
        }
        // Only the leader compares, so on a follower this shows that the proxy works.
        let compared = poll(TIMEOUT, INTERVAL, async || {
            let response =
                proxied(&admin, address, "Compare", &compare).await.map_err(|status| status.to_string())?;
            CompareResponse::decode(response).unwrap().failure.map_or(Ok(()), |failure| Err(failure.text))
        });
        compared.await.unwrap();
    }

    let is_refused =
        |error| matches!(error, ClientError::Refused(text) if text.contains("admin.test.openconsensus"));
    assert!(is_refused(client.member_remove(&[3]).await.unwrap_err()));
    assert!(is_refused(client.backup_from_any().await.unwrap_err()));
    for (name, expected) in [("client", Exit::Refused), ("admin", Exit::Done)] {
        let [cert, key, ca] = [format!("{name}.pem"), format!("{name}-key.pem"), "ca.pem".into()]
            .map(|file| dir.path().join(file));
        let flags =
            ["--cluster", "test", "--tls-cert", text(&cert), "--tls-key", text(&key), "--tls-ca", text(&ca)];
        let command = ["config", "show", "--timeout", "60", "--endpoints", &cluster.addresses[0]];
        assert_eq!(run(&[&command[..], &flags].concat()).await.unwrap_or_else(|error| error.exit), expected);
    }
    for node in cluster.nodes {
        stop(node).await;
    }
}

/// Fails each call with the node's id and the caller's role.
#[derive(Clone)]
struct WhoAmI(u64);

impl NamedService for WhoAmI {
    const NAME: &'static str = "test.WhoAmI";
}

impl Service<http::Request<Body>> for WhoAmI {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = Ready<Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let role = if is_admin(request.extensions()) { "admin" } else { "client" };
        ready(Ok(Status::aborted(format!("{} {role}", self.0)).into_http()))
    }
}

#[tokio::test]
async fn proxied_call_keeps_the_role_of_its_caller() {
    let dir = tempfile::tempdir().unwrap();
    run(&["certs", text(dir.path()), "--cluster", "test"]).await.unwrap();
    let cluster = Cluster::start(2, |builder| {
        let builder = builder.tls(tls(dir.path(), "node").with_shared_node_identity());
        builder.services(|node| node.manage(WhoAmI(node.id()), &["Role"]))
    })
    .await;
    for role in ["client", "admin"] {
        let options = ClientOptions { tls: Some(tls(dir.path(), role)), ..options() };
        let caller = Admin::new(cluster.addresses.clone(), options);
        let seen_by_other_node = poll(TIMEOUT, INTERVAL, async || {
            for (id, address) in (1..).zip(&cluster.addresses) {
                let status = proxied_path(&caller, address, "/test.WhoAmI/Role", &[]).await.unwrap_err();
                if let Some(seen) = status.message().strip_prefix(&format!("{} ", 3 - id)) {
                    return Ok(seen.to_owned());
                }
            }
            Err("no node has proxied the call")
        });
        assert_eq!(seen_by_other_node.await.unwrap(), role);
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn clients_administer_only_by_an_explicit_word() {
    let dir = tempfile::tempdir().unwrap();
    run(&["certs", text(dir.path()), "--cluster", "test"]).await.unwrap();
    // While a cluster switches to TLS, its remaining plaintext nodes must be able to call the others.
    for optional in [false, true] {
        let node = Tls::new(TlsConfig { optional, ..tls(dir.path(), "node").config().clone() }).unwrap();
        let cluster = Cluster::start(1, |builder| {
            let builder = builder.tls(node.clone().with_shared_node_identity());
            if optional { builder } else { builder.let_clients_administer() }
        })
        .await;
        let tls = (!optional).then(|| tls(dir.path(), "client"));
        let client = Admin::new(cluster.addresses.clone(), ClientOptions { tls, ..options() });
        proxied(&client, &cluster.addresses[0], "Config", &[]).await.unwrap();
        cluster.shutdown().await;
    }
}
