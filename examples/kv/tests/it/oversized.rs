//! A request that is too large ends its stream, whatever its value looks like.

use futures::{StreamExt, stream};
use kv::client::Command;
use kv::proto::ApplyRequest;
use kv::proto::kv_client::KvClient;
use prost::Message as _;
use tonic::Code;

use crate::nodes::Cluster;

fn put(key: &str, value: Vec<u8>) -> ApplyRequest {
    ApplyRequest { commands: vec![Command::Put { key: key.into(), value }.into()], ..ApplyRequest::default() }
}

#[tokio::test]
async fn value_of_an_oversized_put_is_not_executed() {
    let cluster = Cluster::start(1, &["--command-bytes", "10000"]);
    // A gRPC message: no compression, the length, and the data.
    let data = put("inner", b"v".into()).encode_to_vec();
    let mut value = [&[0][..], &u32::try_from(data.len()).unwrap().to_be_bytes(), &data].concat().repeat(100);
    value.resize(8 << 20, b'x');
    let requests = [put("earlier", b"v".into()), put("large", value), put("later", b"v".into())];

    let mut client = KvClient::connect(format!("http://{}", cluster.nodes[0].address)).await.unwrap();
    let responses = client.apply_stream(stream::iter(requests)).await.unwrap().into_inner();
    let outcomes =
        responses.map(|response| response.map(|done| done.failure).map_err(|status| status.code()));
    assert_eq!(outcomes.collect::<Vec<_>>().await, [Ok(None), Err(Code::OutOfRange)]);
    assert_eq!(cluster.kv(&["scan"]).ok(), "earlier\tv\nstarted\tyes\n");
}
