//! The codec msgpack/1, and session rows of format 2.

use std::assert_matches;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, EntryCodec, LogId, MessagePackCodec, Payload, Sessions,
    TypeConfig, WriteError,
};
use openconsensus_memstore::kv::Kv;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::bank::{Bank, Command, Response, in_session};
use crate::stored::entries;
use crate::{check, golden};

/// The serde features that the codec supports. Frozen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Shape {
    Unit,
    Numbers(i8, u64, f32, f64, u128, i128),
    Text(char, String, bytes::Bytes, Ipv4Addr),
    Fields(Fields),
    Tagged(Vec<Tagged>),
    Adjacent(Vec<Adjacent>),
    Untagged(Vec<Untagged>),
    Flattened {
        id: u8,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    },
    Maps(BTreeMap<u64, Option<bool>>, BTreeMap<(u8, String), Fields>),
    Json(Value),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Fields {
    item_count: u64,
    if_version: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    children: Vec<Self>,
    #[serde(skip)]
    cache: (),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(crate) enum Tagged {
    Empty,
    Inline { is_set: bool },
    Wrapped(Fields),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value")]
pub(crate) enum Adjacent {
    Empty,
    Pair(u8, String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Untagged {
    Number(u64),
    Fields(Fields),
}

pub(crate) fn shapes() -> Vec<Shape> {
    let zero = Fields { if_version: Some(0), ..Fields::default() };
    let nested = Fields { item_count: 2, children: vec![zero.clone(), Fields::default()], ..zero.clone() };
    vec![
        Shape::Unit,
        Shape::Numbers(0, 0, 0.0, 0.0, 0, 0),
        Shape::Numbers(i8::MIN, u64::MAX, 0.1, f64::INFINITY, u128::MAX, i128::MIN),
        Shape::Text('ü', String::new(), vec![0, 255].into(), Ipv4Addr::LOCALHOST),
        Shape::Fields(nested.clone()),
        Shape::Tagged(vec![Tagged::Empty, Tagged::Inline { is_set: false }, Tagged::Wrapped(nested.clone())]),
        Shape::Adjacent(vec![Adjacent::Empty, Adjacent::Pair(0, "b".into())]),
        Shape::Untagged(vec![Untagged::Number(0), Untagged::Fields(zero)]),
        Shape::Flattened {
            id: 1,
            rest: [("a".into(), json!(null)), ("b".into(), json!({ "id": 0 }))].into(),
        },
        Shape::Maps([(0, None), (1, Some(false))].into(), [((1, "a".into()), nested)].into()),
        Shape::Json(json!({ "": [0, -1, 1.5, "", [], {}, null] })),
    ]
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Shapes;

impl TypeConfig for Shapes {
    type Command = Shape;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &Shape) -> u64 {
        100
    }
}

#[test]
fn msgpack_commands_are_unchanged() {
    assert_eq!(<MessagePackCodec as EntryCodec<Shapes>>::NAME, "msgpack/1");
    let encode = |shape: &Shape| {
        let mut bytes = Vec::new();
        <MessagePackCodec as EntryCodec<Shapes>>::encode_command(shape, &mut bytes).unwrap();
        bytes
    };
    check("6790a9c/msgpack-1-commands.hex", &shapes(), encode, |bytes| {
        <MessagePackCodec as EntryCodec<Shapes>>::decode_command(bytes).unwrap()
    });
}

#[test]
fn msgpack_entries_are_unchanged() {
    check(
        "6790a9c/msgpack-1-entries.hex",
        &[entries().iter().cloned().collect::<Vec<_>>()],
        |entries| Entries::from(entries.clone()).encoded::<MessagePackCodec>().unwrap().parts().concat(),
        |bytes| Entries::<Kv>::decode::<MessagePackCodec>(1, bytes).unwrap().iter().cloned().collect(),
    );
}

#[test]
fn session_rows_of_format_2_keep_the_schema_version_and_a_write_without_a_response() {
    let payloads = [in_session(1, Command::Audit), in_session(2, Command::Audit)];
    let apply = |sessions: &mut Sessions<Bank>, payloads: &[Payload<Bank>]| {
        let entries =
            (1..).zip(payloads).map(|(index, payload)| Entry::new(LogId::new(1, index), payload.clone()));
        ApplyBatch::in_sessions(&AppliedState::default(), entries.collect::<Vec<_>>().into(), sessions)
    };
    let responses = [Response::Balance(5), Response::Done(Some(()))];
    let rows =
        apply(&mut Sessions::default(), &payloads).session_rows::<MessagePackCodec>(&responses).unwrap();
    let rows: Vec<_> = rows.into_iter().map(|row| [row.key.to_vec(), row.value.unwrap()].concat()).collect();
    let rows = golden("6790a9c/session-rows-2.hex", &rows);
    assert_eq!(rows.iter().map(|row| row[24]).collect::<Vec<_>>(), [2, 2], "formats");

    let rows = rows.iter().map(|row| Ok((*row.first_chunk().unwrap(), row.slice(24..))));
    let mut sessions = Sessions::<Bank>::load::<MessagePackCodec>(rows).unwrap();
    let recalled = payloads.each_ref().map(|payload| match payload {
        Payload::InSession(command) => sessions.recall(&command.write),
        other => panic!("{other:?} has no session"),
    });
    assert_matches!(recalled, [Ok(Some(Response::Balance(5))), Err(WriteError::SessionOver)]);
    // Version 2 is in use already, so another such command writes no row.
    let batch = apply(&mut sessions, &[Payload::Command(Command::Audit)]);
    assert_eq!(batch.session_rows::<MessagePackCodec>(&[Response::Done(None)]).unwrap(), []);
    assert_eq!(apply(&mut sessions, &payloads).commands_len(), 0);
}
