//! A request that is too large ends its stream, whatever its payload looks like.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, Collected, Full};
use openconsensus_service::proto::data::{Command, Encoding, Payload, WriteRequest};
use openconsensus_service::server::serve_stream;
use tonic::Code;
use tonic::codegen::Service as _;

use super::*;

/// A gRPC message: no compression, the length, and the data.
fn framed(data: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(data.len()).unwrap().to_be_bytes(), data].concat()
}

fn increment(name: &str) -> Vec<u8> {
    let data = serde_json::to_vec(&add(name, 1)).unwrap().into();
    let commands = vec![Command { payload: Some(Payload { data, ..Payload::default() }), number: 0 }];
    framed(&WriteRequest { commands, encoding: Encoding::Json.into(), session: None }.encode_to_vec())
}

async fn post(address: &str, path: &str, body: Vec<u8>) -> Collected<Bytes> {
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let request = request.body(Body::new(Full::new(Bytes::from(body)))).unwrap();
    let mut channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request).await.unwrap().into_body().collect().await.unwrap()
}

#[tokio::test]
async fn payload_of_an_oversized_request_is_not_executed() {
    let (_dir, node) = single::<Counters>().await;
    let mut payload = increment("payload").repeat(4);
    payload.resize(node.request_bytes_max() + 1, b'x');
    let body = [increment("earlier").repeat(8), framed(&payload)].concat();
    let responses = post(node.address(), "/openconsensus.data.v1.Data/WriteStream", body).await;
    let status = Status::from_header_map(responses.trailers().unwrap()).unwrap();
    assert_eq!(status.code(), Code::OutOfRange, "{status}");

    client::<Counters>([node.address()]).write(&add("later", 1)).await.unwrap();
    let expected = Counters([("earlier".into(), 8), ("later".into(), 1)].into());
    assert_eq!(node.read(Counters::clone).unwrap(), expected);
    node.shutdown().await;
}

#[tokio::test]
async fn payload_of_an_oversized_reflection_request_gets_no_response() {
    // The field `list_services`, with an empty string.
    let list = framed(&[(7 << 3) | 2, 0]);
    let (_dir, node) = single::<Counters>().await;
    for version in ["v1", "v1alpha"] {
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let one = post(node.address(), &path, list.clone()).await.to_bytes();
        assert!(!one.is_empty());
        let body = [list.clone(), framed(&list.repeat(1000)), list.clone()].concat();
        assert_eq!(post(node.address(), &path, body).await.to_bytes(), one);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn stream_is_not_read_after_its_first_error() {
    let requests = stream::iter([Ok(1), Err(Status::out_of_range("too large")), Ok(2)]);
    let responses = serve_stream(requests, Default::default(), std::future::pending::<()>(), ready);
    let responses: Vec<_> =
        responses.map(|response| response.map_err(|status| status.code())).collect().await;
    assert_eq!(responses, [Ok(1), Err(Code::OutOfRange)]);
}
