//! Requests over a limit, sent to a host process.

use std::process::Command;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use shards::api::proto::store_client::StoreClient;
use shards::api::proto::{BeginRequest, CommitRequest, GetRequest, ScanRequest, Write};
use shards::limits::WRITES_MAX;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::host::{Host, SHARDS};

/// A gRPC message: no compression, the length, and the data.
fn framed(data: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(data.len()).unwrap().to_be_bytes(), data].concat()
}

/// Sends `earlier`, and then a message of `bytes` whose payload starts with `inner`. Returns the responses,
/// still framed, and the status.
async fn call(
    channel: &mut Channel,
    method: &str,
    earlier: &[u8],
    inner: &[u8],
    bytes: u32,
) -> (Bytes, Code) {
    let mut body = vec![0; earlier.len() + 5 + bytes as usize];
    let start = [earlier, &[0], &bytes.to_be_bytes(), inner].concat();
    body[..start.len()].copy_from_slice(&start);
    let request = http::Request::post(method).header("content-type", "application/grpc");
    let request = request.body(Body::new(Full::new(Bytes::from(body)))).unwrap();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let (head, body) = channel.call(request).await.unwrap().into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return (Bytes::new(), status.code());
    }
    let body = body.collect().await.unwrap();
    let code = Status::from_header_map(body.trailers().unwrap()).unwrap().code();
    (body.to_bytes(), code)
}

#[tokio::test]
async fn requests_over_a_limit_are_refused_and_their_payload_is_not_executed() {
    let (dir, mut serve) = (tempfile::tempdir().unwrap(), Command::new(SHARDS));
    let host = Host::spawn(serve.args(["serve", "1", "--listen=127.0.0.1:0", "--data-dir"]).arg(dir.path()));
    let endpoint = Endpoint::from_shared(format!("http://{}", host.address())).unwrap();
    let mut channel = endpoint.connect().await.unwrap();
    let mut store = StoreClient::new(channel.clone());
    let timestamp = store.begin(BeginRequest {}).await.unwrap().into_inner().timestamp;
    let write = Write { key: b"k".into(), value: Some(b"v".into()) };
    let commit = |count| CommitRequest { timestamp, writes: vec![write.clone(); count] };

    // The request for a timestamp, in a `Question`.
    let time = vec![0x0a, 1, 6];
    for (method, inner) in [
        ("/shards.api.v1.Store/Put", write.encode_to_vec()),
        ("/shards.api.v1.Store/Commit", commit(1).encode_to_vec()),
        ("/shards.v1.Shards/Ask", time),
        ("/grpc.health.v1.Health/Watch", Vec::new()),
    ] {
        let ended = call(&mut channel, method, &[], &framed(&inner), (64 << 20) + 1).await;
        assert_eq!(ended, (Bytes::new(), Code::OutOfRange), "{method}");
    }
    // Reflection has the only streams of requests. This one lists the services.
    let list = framed(&[0x3a, 0]);
    for version in ["v1", "v1alpha"] {
        let method = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let (responses, _) = call(&mut channel, &method, &list, &list.repeat(4), 4097).await;
        assert_eq!(responses, framed(&responses[5..]), "only the earlier request has a response");
    }

    let long = || vec![1; 4 << 20];
    for status in [
        store.commit(commit(WRITES_MAX + 1)).await.unwrap_err(),
        store.get(GetRequest { key: long(), timestamp: 0 }).await.unwrap_err(),
        store.scan(ScanRequest { end: long(), ..ScanRequest::default() }).await.unwrap_err(),
    ] {
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    }
    assert_eq!(store.scan(ScanRequest::default()).await.unwrap().into_inner().pairs, []);
    store.commit(commit(WRITES_MAX)).await.unwrap();
}
