//! Admin certificates, over TLS with the files of `certs`.

use std::future::poll_fn;
use std::path::Path;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use openconsensus_harness::poll;
use openconsensus_service::client::Target;
use openconsensus_service::proto::{ADMIN_SERVICE, CompareRequest, CompareResponse, FORWARD_KEY};
use openconsensus_service::{Admin, ClientError, ClientOptions, Exit, Tls, TlsConfig};
use prost::Message as _;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::{Code, Status};

use crate::common::{Cluster, INTERVAL, TIMEOUT, options};
use crate::repair::{run, stop, text};

fn tls(dir: &Path, name: &str) -> Tls {
    let [cert, key] = [".pem", "-key.pem"].map(|suffix| dir.join(format!("{name}{suffix}")));
    Tls::new(TlsConfig::new("test", cert, key, dir.join("ca.pem"))).unwrap()
}

/// Makes one call that asks `address` to proxy it to the leader.
async fn proxied(client: &Admin, address: &str, method: &str, message: &[u8]) -> Result<Bytes, Status> {
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let request = http::Request::post(format!("/{ADMIN_SERVICE}/{method}"))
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
    let cluster = Cluster::start(3, |builder| builder.tls(shared()).require_admin_certificates()).await;
    let [client, admin] = ["client", "admin"].map(|name| {
        Admin::new(cluster.addresses.clone(), ClientOptions { tls: Some(tls(dir.path(), name)), ..options() })
    });
    assert_eq!(client.member_list().await.unwrap().members.len(), 3);

    let schema = include_str!("../../proto/admin.proto");
    let methods = schema.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let restricted: Vec<&str> = methods.filter(|name| !["BeginSession", "Status"].contains(name)).collect();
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
        |error| matches!(error, ClientError::Refused(text) if text.contains("admin certificate"));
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
