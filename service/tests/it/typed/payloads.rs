//! Invalid and unusual payloads, in both encodings and on the command line.

use clap::Parser;
use openconsensus::MessagePackCodec;
use openconsensus_service::proto::Failure;
use openconsensus_service::proto::data::{
    COMMANDS_MAX, Command, Encoding, Payload, QueryRequest, QueryResponse, WriteRequest, WriteResponse,
};
use openconsensus_service::proto::failure::Kind;
use openconsensus_service::{ClientError, Exit, SubscribeError, cli};
use serde_json::{Value, json};

use super::{Echo, Mismatched, Probe, Query, call, client, single};
use crate::common::{Counters, add};

fn payload(data: &[u8]) -> Option<Payload> {
    Some(Payload { data: data.to_vec().into(), ..Payload::default() })
}

fn packed(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    MessagePackCodec::encode(value, &mut bytes).unwrap();
    bytes
}

async fn write(address: &str, encoding: i32, commands: &[&[u8]]) -> WriteResponse {
    let commands = commands.iter().map(|data| Command { payload: payload(data), number: 0 }).collect();
    call(address, "/openconsensus.data.v1.Data/Write", WriteRequest { commands, encoding, session: None })
        .await
}

async fn query(address: &str, encoding: Encoding, data: &[u8]) -> QueryResponse {
    let request = QueryRequest { query: payload(data), encoding: encoding.into(), freshness: None };
    call(address, "/openconsensus.data.v1.Data/Query", request).await
}

#[track_caller]
fn assert_fails(failure: Option<Failure>, kind: Kind, text: &str) {
    let failure = failure.unwrap_or_else(|| panic!("no failure about {text:?}"));
    assert!(failure.kind() == kind && failure.text.contains(text), "{failure:?} is not about {text:?}");
}

#[tokio::test]
async fn invalid_command_rejects_its_request_before_anything_is_written() {
    let (_dir, node) = single::<Probe>().await;
    let (address, valid) = (node.address(), json!({ "name": "a:\"", "amount": 1 }));
    let (text, bytes) = (valid.to_string().into_bytes(), packed(&valid));
    let unknown = json!({ "name": "a", "amount": 1, "colour": 0 });
    let large = json!({ "name": "a".repeat(100_000), "amount": 1, "colour": 0 });
    for (encoding, invalid, problem) in [
        (Encoding::Json, unknown.to_string().into_bytes(), "`colour`"),
        (Encoding::MessagePack, packed(&unknown), "`colour`"),
        (Encoding::MessagePack, packed(&large), "`colour`"),
        (Encoding::Json, [&text, &b" 1"[..]].concat(), "trailing characters"),
        (Encoding::MessagePack, [&bytes, &b"\x01"[..]].concat(), "bytes are left over"),
        (Encoding::Json, vec![b'['; 100_000], "nested too deep"),
        (Encoding::MessagePack, [&b"\x81\xa1x"[..], &[0x91; 100_000]].concat(), "nested too deep"),
        (Encoding::Json, br#"{"name":"a","amount":1,"amount":2}"#.into(), "duplicate key"),
        (Encoding::Json, br#"{"name":"a"}"#.into(), "missing field `amount`"),
        (Encoding::Json, br#"{"name":"","amount":1}"#.into(), "command 2 of 2: the name is empty"),
    ] {
        let first = if encoding == Encoding::Json { &text } else { &bytes };
        assert_fails(
            write(address, encoding.into(), &[first, &invalid]).await.failure,
            Kind::Refused,
            problem,
        );
    }
    assert_fails(write(address, 9, &[&text]).await.failure, Kind::Refused, "unknown encoding 9");
    let too_many = vec![&text[..]; COMMANDS_MAX + 1];
    assert_fails(write(address, 0, &too_many).await.failure, Kind::Refused, "10001 commands");
    assert_eq!(node.read(Counters::clone).unwrap(), Counters::default());

    assert_eq!(write(address, Encoding::Json.into(), &[&text]).await.responses[0].data, "1");
    assert_eq!(write(address, Encoding::MessagePack.into(), &[&bytes]).await.responses[0].data, "\x02");
    node.shutdown().await;
}

#[tokio::test]
async fn serde_attributes_neither_hide_an_unknown_field_nor_look_like_one() {
    let (_dir, node) = single::<Probe>().await;
    let echo = async |echo: Value| {
        query(node.address(), Encoding::Json, json!({ "Echo": echo }).to_string().as_bytes()).await
    };
    let circle = json!({ "type": "Circle", "radius": 2 });
    let valid = json!({ "old_name": "x", "children": [], "by_number": { "7": true }, "tagged": circle });
    let response = echo(valid).await;
    assert_eq!(response.failure, None);
    let output: Echo = serde_json::from_slice(&response.output.unwrap().data).unwrap();
    assert_eq!((&*output.name, output.by_number[&7]), ("x", true));
    for unknown in [
        json!({ "children": [{}, { "colour": false }] }),
        json!({ "tagged": { "type": "Circle", "radius": 2, "colour": "red" } }),
    ] {
        assert_fails(echo(unknown).await.failure, Kind::Refused, "`colour`");
    }
    assert_fails(echo(json!({ "name": "pair" })).await.failure, Kind::Failed, "cannot encode the output");

    let exact = || Echo { maybe: Some(None), by_pair: [((1, 2), true)].into(), ..Echo::default() };
    assert_eq!(client::<Probe>([node.address()]).query(&Query::Echo(exact())).await, Ok(exact()));
    node.shutdown().await;
}

#[tokio::test]
async fn unreadable_response_is_neither_reported_as_no_effect_nor_skipped() {
    let (_dir, node) = single::<Counters>().await;
    let client = client::<Mismatched>([node.address()]);
    let mut subscription = client.subscribe(None).await.unwrap();
    let error = client.write(&add("a", 1)).await.unwrap_err();
    assert!(matches!(&error, ClientError::Unknown { reason } if reason.contains("was applied")), "{error}");
    assert_eq!(node.read(|state| state.0["a"]).unwrap(), 1);
    for _ in 0..2 {
        let error = subscription.next().await.unwrap_err();
        let next = subscription.position() + 1;
        assert!(matches!(error, SubscribeError::Undecodable { index, .. } if index == next), "{error}");
    }
    node.shutdown().await;
}

#[derive(Parser)]
enum Cli {
    Write(cli::WriteArgs<Counters>),
    Query(cli::QueryArgs<Counters>),
    Subscribe(cli::SubscribeArgs<Counters>),
}

#[tokio::test]
async fn commands_exit_with_the_code_of_their_outcome() {
    let (_dir, node) = single::<Counters>().await;
    let other_cluster = format!("--after=1@{}", "1".repeat(32));
    for (args, expected) in [
        (&["write", r#"{"name":"a","amount":3}"#, "--position"][..], Exit::Done),
        (&["write", r#"{"name":"a","amount":3,"colour":1}"#], Exit::Usage),
        (&["query", r#""a""#, "--within=1", "--position"], Exit::Done),
        (&["query", r#""a""#, "--local", "--lease"], Exit::Usage),
        (&["query", r#""b""#, "--local"], Exit::Negative),
        (&["subscribe", "--after=1000"], Exit::Refused),
        (&["subscribe", &other_cluster], Exit::Refused),
    ] {
        let line = [&["counters"], args, &["--endpoints", node.address(), "--timeout=60"]].concat();
        let result = match Cli::try_parse_from(line) {
            Ok(Cli::Write(args)) => cli::write(args).await,
            Ok(Cli::Query(args)) => cli::query(args).await,
            Ok(Cli::Subscribe(args)) => cli::subscribe(args).await,
            Err(_) => Ok(Exit::Usage),
        };
        assert_eq!(result.clone().unwrap_or_else(|failure| failure.exit), expected, "{args:?}: {result:?}");
    }
    assert_eq!(node.read(|state| state.0["a"]).unwrap(), 3);
    node.shutdown().await;
}
