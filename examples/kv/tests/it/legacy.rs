//! Clients and scripts of the first release keep working.

use kv::client::{Command, Response};
use kv::proto::kv_client::KvClient;
use kv::proto::{ApplyRequest, Compared, Previous};
use tonic::transport::Channel;

use crate::nodes::Cluster;

/// `ApplyResponse` without `LongValue`.
#[derive(PartialEq, prost::Message)]
struct OldApplyResponse {
    #[prost(message, repeated, tag = "2")]
    responses: Vec<OldResponse>,
}

#[derive(PartialEq, prost::Message)]
struct OldResponse {
    #[prost(message, optional, tag = "1")]
    previous: Option<Previous>,
    #[prost(message, optional, tag = "2")]
    compared: Option<Compared>,
}

#[tokio::test]
async fn an_old_client_gets_a_long_previous_value_and_a_current_client_its_length() {
    let cluster = Cluster::start(1, &[]);
    let channel =
        Channel::from_shared(format!("http://{}", cluster.endpoints())).unwrap().connect().await.unwrap();
    let long = |byte| Some(vec![byte; 100]);
    let put = |byte| Command::Put { key: "k".into(), value: vec![byte; 100] };
    let cas = |byte| Command::CompareAndSet { key: "k".into(), expected: long(byte), value: long(3) };
    let commands = [put(1), put(2), cas(1), cas(2), Command::Delete { key: "k".into() }];
    let request = ApplyRequest { commands: commands.map(Into::into).into(), ..ApplyRequest::default() };

    let mut old = tonic::client::Grpc::new(channel.clone());
    old.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<_, OldApplyResponse>::default();
    let found =
        old.unary(tonic::Request::new(request.clone()), "/kv.v1.Kv/Apply".parse().unwrap(), codec).await;
    let previous = |value| OldResponse { previous: Some(Previous { value }), compared: None };
    let compared = |set| OldResponse { previous: None, compared: Some(Compared { set, actual: long(2) }) };
    let expected = [previous(None), previous(long(1)), compared(false), compared(true), previous(long(3))];
    assert_eq!(found.unwrap().into_inner().responses, expected);

    let found = KvClient::new(channel).apply(request).await.unwrap().into_inner().responses;
    assert_eq!(found[1..], [true, false, true, true].map(|set| Response::Long { set, bytes: 100 }.into()));
}

#[test]
fn old_json_keys_and_batch_sizes_still_work() {
    let cluster = Cluster::start(1, &[]);
    let queues = &cluster.status_of(1)["status"]["queues"];
    assert_eq!((&queues["readers_waiting"], &queues["received_urgent_bytes"]), (&0.into(), &0.into()));
    let lines: String = (0..10_001).map(|number| format!("{number}\tv\n")).collect();
    let started = std::time::Instant::now();
    let summary = cluster.kv_with_input(&["import", "--batch", "20000", "--json"], lines.as_bytes()).json();
    assert_eq!(summary["imported"], 10_001);
    // Only a timed-out attempt is retried, so an import that ends within the attempt timeout retries nothing.
    let timeouts =
        started.elapsed().div_duration_f64(kv::client::ClientOptions::default().attempt_timeout) as u64;
    let retried_max = summary["batches"].as_u64().unwrap() * timeouts;
    assert!(summary["unknown_retried"].as_u64().unwrap() <= retried_max, "{summary}");
}
