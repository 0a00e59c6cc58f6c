//! Invalid and unusual payloads, in both encodings and on the command line.

use std::assert_matches;
use std::collections::BTreeMap;

use clap::Parser;
use openconsensus::MessagePackCodec;
use openconsensus_service::proto::Failure;
use openconsensus_service::proto::data::{
    COMMANDS_MAX, Command, Encoding, Payload, QueryRequest, QueryResponse, WriteRequest, WriteResponse,
};
use openconsensus_service::proto::failure::Kind;
use openconsensus_service::unstable::cli;
use openconsensus_service::{Application, BoxError, ClientError, Exit, InMemory, SubscribeError};
use serde::{Deserialize, Serialize};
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
    let request = QueryRequest { query: payload(data), encoding: encoding.into(), ..Default::default() };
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
        (Encoding::Json, vec![b'['; 100_000], "recursion limit exceeded"),
        (Encoding::MessagePack, [&b"\x81\xa1x"[..], &[0x91; 100_000]].concat(), "nested too deep"),
        (Encoding::Json, br#"{"name":"a","amount":1,"amount":2}"#.into(), "duplicate field `amount`"),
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

/// Returns its query. The store of `Counters` needs no second driver.
struct Mirror;

#[derive(Serialize, Deserialize)]
enum Numbers {
    Double(Vec<f64>),
    Single(Vec<f32>),
    Wide(u128, i128),
    Any(Value),
    Map(BTreeMap<String, u8>),
}

impl Application for Mirror {
    const NAME: &str = "mirror";
    type Store = InMemory<Counters>;
    type Query = Numbers;
    type Output = Numbers;

    fn query(_: &Counters, query: Numbers) -> Result<Numbers, BoxError> {
        Ok(query)
    }
}

#[tokio::test]
async fn json_round_trips_exactly_or_is_rejected() {
    let (_dir, node) = single::<Mirror>().await;
    let mirror = async |text: &str| query(node.address(), Encoding::Json, text.as_bytes()).await;
    let mut random = fastrand::Rng::with_seed(1);
    let doubles = (0..1000).map(|_| f64::from_bits(random.u64(..))).filter(|float| float.is_finite());
    for value in [
        Numbers::Double(doubles.chain([-0.0, 5e-324, f64::MAX]).collect()),
        // Parsed as an `f64` first, this one would be rounded twice.
        Numbers::Single(vec![7.038531e-26, 0.1, f32::MAX]),
        Numbers::Wide(u128::MAX, i128::MIN),
        Numbers::Any(json!({ "1e": -1e-300, "123456789012345678901": [0, true, 1], "\n": 1, "n": 2 })),
        Numbers::Any(
            json!([u64::MAX, i64::MIN, [], {}, [[null]], { "\\\":,": "]}ü\n", "": [true, false, ""] }]),
        ),
    ] {
        let expected = serde_json::to_string(&value).unwrap();
        for text in [&expected, &serde_json::to_string_pretty(&value).unwrap()] {
            let response = mirror(text).await;
            assert_eq!(response.failure, None);
            assert!(response.output.unwrap().data == expected, "{expected:.100}");
        }
    }
    assert_eq!(mirror(r#"{"Double":[123456789012345680000]}"#).await.failure, None);
    for (text, problem) in [
        (r#"{"Any":123456789012345678901}"#, "would round the integer"),
        (r#"{"Any":[{"a":{"a":1},"b":2,"a":3}]}"#, "duplicate key"),
        (r#"{"Single":[1e39]}"#, "out of range"),
        (r#"{"Map":{"a":1,"\u0061":2}}"#, "duplicate key"),
    ] {
        assert_fails(mirror(text).await.failure, Kind::Refused, problem);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn oversize_command_is_rejected_before_it_is_decoded() {
    let (_dir, node) = single::<Counters>().await;
    let limited = openconsensus_service::Config { command_bytes_max: 1000, ..node.raft().config() };
    node.raft().reconfigure(limited).unwrap();
    // Decoding would find that this is no command.
    let list = json!(vec![0; 1001]);
    for (encoding, bytes) in
        [(Encoding::Json, list.to_string().into_bytes()), (Encoding::MessagePack, packed(&list))]
    {
        let failure = write(node.address(), encoding.into(), &[&bytes]).await.failure;
        assert_fails(failure, Kind::TooLarge, "at least 1002 bytes");
    }
    let escaped = format!(r#"{{"name":"{}","amount":1}}"#, r"\u0061".repeat(500));
    assert_eq!(write(node.address(), Encoding::Json.into(), &[escaped.as_bytes()]).await.failure, None);
    node.shutdown().await;
}

#[tokio::test]
async fn unreadable_response_is_neither_reported_as_no_effect_nor_skipped() {
    let (_dir, node) = single::<Counters>().await;
    let client = client::<Mismatched>([node.address()]);
    let mut subscription = client.subscribe(None).await.unwrap();
    let error = client.write(&add("a", 1)).await.unwrap_err();
    assert_matches!(&error, ClientError::Unknown { reason } if reason.contains("was applied"), "{error}");
    assert_eq!(node.read(|state| state.0["a"]).unwrap(), 1);
    for _ in 0..2 {
        let error = subscription.next().await.unwrap_err();
        let next = subscription.position() + 1;
        assert_matches!(error, SubscribeError::Undecodable { index, .. } if index == next, "{error}");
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
