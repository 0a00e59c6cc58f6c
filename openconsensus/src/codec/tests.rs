//! Property tests of both serde codecs, and their golden bytes.

mod lossy_node;
mod plain_bytes;
mod type_changes;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::types::{ClusterId, Schema, StoreId};

macro_rules! config {
    ($name:ident, $command:ty, $node:ty $(, $item:item)*) => {
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        struct $name;

        impl TypeConfig for $name {
            type Command = $command;
            type Response = $command;
            type NodeId = u64;
            type Node = $node;
            $($item)*

            fn command_bytes(_: &$command) -> u64 {
                0
            }
        }
    };
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    // Both codecs support these.
    Unit,
    Numbers(i8, u64, i128, f64, char),
    Text(String),
    List(Vec<Self>),
    Map(HashMap<(u8, bool), Self>),
    Set(HashSet<u16>),
    Optional(Option<Box<Self>>),
    // These need a self-describing codec.
    Json(Value),
    Tagged(Tagged),
    Untagged(Untagged),
    Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        first: Option<u8>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        second: Vec<u8>,
    },
    Flat {
        id: u8,
        #[serde(flatten)]
        rest: HashMap<String, u8>,
    },
    Shifted(Shifted),
    // These are ambiguous in MessagePack.
    Nested(Option<Option<()>>),
}

const POSTCARD_SHAPES: u8 = 7;
const MSGPACK_SHAPES: u8 = 13;
const ALL_SHAPES: u8 = 15;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Route { to: IpAddr },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Unsigned(u64),
    Signed(i64),
    Twin(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Shifted {
    #[serde(skip)]
    _Local,
    Deposit(u8),
    Withdraw(u8),
}

config!(Shapes, Shape, Shifted);

/// A random value of the first `shapes` shapes. Small numbers make a shifted encoding likely to decode.
fn shape(rng: &mut Rng, shapes: u8, depth: u8) -> Shape {
    let (count, small) = (rng.u8(..=depth.min(1) * 4), rng.u8(..3));
    match rng.u8(..shapes) {
        0 => Shape::Unit,
        1 => Shape::Numbers(rng.i8(..), rng.u64(..), rng.i128(..), rng.f64(), rng.char(..)),
        2 => Shape::Text((0..count).map(|_| rng.char(..)).collect()),
        3 => Shape::List((0..count).map(|_| shape(rng, shapes, depth - 1)).collect()),
        4 => Shape::Map((0..count).map(|key| ((key, rng.bool()), shape(rng, shapes, depth - 1))).collect()),
        5 => Shape::Set((0..count * 4).map(|_| rng.u16(..)).collect()),
        6 => Shape::Optional((0 < count).then(|| shape(rng, shapes, depth - 1).into())),
        7 => Shape::Json(json!({ "a": [rng.i64(..), rng.f64(), null], "b": { "c": rng.bool() } })),
        8 => Shape::Tagged(Tagged::Route { to: [127, 0, 0, small].into() }),
        9 => Shape::Untagged(if rng.bool() { Untagged::Unsigned(1) } else { Untagged::Signed(-1) }),
        10 => Shape::Sparse { first: rng.bool().then_some(small), second: vec![small; rng.usize(..3)] },
        11 => Shape::Flat { id: small, rest: (0..count).map(|key| (key.to_string(), key)).collect() },
        12 => Shape::Shifted(if rng.bool() { Shifted::Deposit(small) } else { Shifted::Withdraw(small) }),
        13 => Shape::Untagged(Untagged::Signed(small.into())),
        _ => Shape::Nested([None, Some(None), Some(Some(()))][usize::from(small)]),
    }
}

fn encoded<C: TypeConfig, K: EntryCodec<C>>(command: &C::Command) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    K::encode_command(command, &mut bytes).map(|()| bytes)
}

fn guarded<C: TypeConfig, K: EntryCodec<C>>(mut command: C::Command) -> Result<C::Command, CodecError> {
    CommandGuard::<C>::of::<K>().round_trip(&mut command, 0).map(|_| command)
}

/// The guard accepts exactly the values that survive, by `PartialEq`, and that includes all of the first
/// `supported` shapes.
fn check_guard<K: EntryCodec<Shapes>>(supported: u8) {
    let mut silently_changed = 0;
    for seed in 0..4000 {
        let shapes = if seed % 2 == 0 { supported } else { ALL_SHAPES };
        let value = shape(&mut Rng::with_seed(seed), shapes, 3);
        let decoded = encoded::<Shapes, K>(&value).and_then(|bytes| K::decode_command(bytes.into()));
        let survives = decoded.as_ref() == Ok(&value);
        silently_changed += usize::from(decoded.is_ok() && !survives);
        assert!(survives || shapes != supported, "seed {seed}: {value:?} became {decoded:?}");
        assert_eq!(
            guarded::<Shapes, K>(value.clone()).ok().as_ref(),
            survives.then_some(&value),
            "seed {seed}"
        );
        let mut bytes = Vec::new();
        let stored = K::encode_response(&value, &mut bytes).and_then(|()| K::verify_response(&value, &bytes));
        assert_eq!(stored.is_ok(), survives, "seed {seed}: response {value:?}");
    }
    assert!(20 < silently_changed, "only {silently_changed} values decoded as something else");
}

#[test]
fn a_value_survives_postcard_or_is_rejected() {
    check_guard::<PostcardCodec>(POSTCARD_SHAPES);
}

#[test]
fn a_value_survives_messagepack_or_is_rejected() {
    check_guard::<MessagePackCodec>(MSGPACK_SHAPES);
}

#[test]
fn truncated_or_extended_bytes_are_rejected_and_mutated_ones_never_panic() {
    fn check<K: EntryCodec<Shapes>>(shapes: u8) {
        for seed in 0..2000 {
            let mut rng = Rng::with_seed(seed);
            let mut bytes = encoded::<Shapes, K>(&shape(&mut rng, shapes, 3)).unwrap();
            let (at, byte) = (rng.usize(..bytes.len()), rng.u8(..));
            assert!(K::decode_command(bytes[..at].to_vec().into()).is_err(), "seed {seed}");
            assert!(K::decode_command([&bytes[..], &[byte]].concat().into()).is_err(), "seed {seed}");
            bytes[at] = byte;
            drop(K::decode_command(bytes.into()));
        }
    }
    check::<PostcardCodec>(POSTCARD_SHAPES);
    check::<MessagePackCodec>(MSGPACK_SHAPES);
}

#[test]
fn errors_that_nodes_log_show_no_value() {
    let mut bytes = Vec::new();
    MessagePackCodec::encode(&"secret\", expected more", &mut bytes).unwrap();
    let error = MessagePackCodec::decode::<()>(&bytes).unwrap_err();
    assert_eq!(error.0, "invalid type: string, expected unit");
    let error = equivalence::check_response(&"secret", &"other").unwrap_err();
    assert_eq!(error.0, "a `&str` is read back as another value");
}

#[test]
fn messagepack_rejects_endless_nesting_and_invented_lengths() {
    assert!(MessagePackCodec::decode::<Value>(&[0x91; 1_000_000]).is_err());
    assert!(MessagePackCodec::decode::<Shape>(&b"\x81\xa8Optional".repeat(100_000)).is_err());
    for marker in [0xc6, 0xdb, 0xdd, 0xdf] {
        assert!(MessagePackCodec::decode::<Value>(&[marker, 0xff, 0xff, 0xff, 0xff]).is_err());
    }
}

#[test]
fn an_ambiguous_untagged_command_is_rejected_and_a_borrowed_one_is_not() {
    config!(Twins, Untagged, ());
    config!(Borrowed, Cow<'static, str>, ());
    let error = guarded::<Twins, MessagePackCodec>(Untagged::Twin(1)).unwrap_err();
    assert_eq!(error.0, "`Twin(1)` is read back as `Unsigned(1)`");
    assert_eq!(guarded::<Borrowed, MessagePackCodec>("a".into()).unwrap(), "a");
}

#[test]
fn a_guard_for_a_plain_serde_format_compares_too() {
    let guard = CommandGuard::<Shapes>::of_serde_format(
        "json",
        |command, out| serde_json::to_writer(out, command).map_err(CodecError::new),
        |bytes| serde_json::from_slice(&bytes).map_err(CodecError::new),
    );
    assert_eq!(guard.round_trip(&mut Shape::Unit, 0), Ok(6));
    assert!(guard.round_trip(&mut Shape::Nested(Some(None)), 0).is_err());
}

#[test]
fn a_node_value_that_would_change_is_rejected() {
    assert!(CommandGuard::<Shapes>::of::<PostcardCodec>().check_node(1, &Shifted::Deposit(1)).is_err());
    assert_eq!(CommandGuard::<Shapes>::of::<MessagePackCodec>().check_node(1, &Shifted::Deposit(1)), Ok(()));
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OldPut {
    key: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct NewPut {
    ttl: Option<u8>,
    key: u8,
}

config!(Old, OldPut, String);
config!(Undeclared, NewPut, String);
config!(
    Declared,
    NewPut,
    String,
    const SCHEMA: Schema = Schema::new("puts", 1..=2);,
    fn command_version(put: &NewPut) -> u32 {
        if put.ttl.unwrap_or(0) == 0 { 1 } else { 2 }
    }
);

fn sent<From: TypeConfig, To: TypeConfig>(command: From::Command) -> Result<To::Command, CodecError>
where
    MessagePackCodec: EntryCodec<From> + EntryCodec<To>,
{
    <MessagePackCodec as EntryCodec<To>>::decode_command(encoded::<From, MessagePackCodec>(&command)?.into())
}

#[test]
fn an_old_program_never_ignores_a_field_that_matters() {
    let (old, new) = (OldPut { key: 1 }, |ttl| NewPut { ttl, key: 1 });
    assert_eq!(sent::<Old, Declared>(old.clone()), Ok(new(None)));
    assert_eq!(sent::<Declared, Old>(new(None)), Ok(old.clone()));
    assert!(sent::<Declared, Old>(new(Some(0))).unwrap_err().0.contains("`skip_serializing_if`"));
    assert!(sent::<Declared, Old>(new(Some(9))).unwrap_err().0.contains("schema version 2 is required"));
    assert_eq!(sent::<Undeclared, Old>(new(None)), Ok(old));
    assert!(sent::<Undeclared, Old>(new(Some(9))).unwrap_err().0.contains("needs a new schema version"));
}

#[test]
fn a_new_field_is_noticed_inside_buffered_content_and_without_a_command_version() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Wrapped<T> {
        Put(T),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct RenamedPut {
        #[serde(alias = "key")]
        id: u8,
    }
    config!(Before, Wrapped<OldPut>, ());
    config!(Renamed, Wrapped<RenamedPut>, ());
    config!(Forgetful, Wrapped<NewPut>, (), const SCHEMA: Schema = Schema::new("puts", 1..=2););
    config!(Newer, Wrapped<OldPut>, (), const SCHEMA: Schema = Schema::new("puts", 2..=3););
    let (old, new) = (Wrapped::Put(OldPut { key: 1 }), |ttl| Wrapped::Put(NewPut { ttl, key: 1 }));
    assert!(sent::<Forgetful, Before>(new(Some(9))).unwrap_err().0.contains("`ttl`"));
    assert_eq!(sent::<Forgetful, Before>(new(None)), Ok(old.clone()));
    assert!(sent::<Forgetful, Newer>(new(Some(9))).unwrap_err().0.contains("`RemovedField`"));
    assert_eq!(sent::<Before, Renamed>(old), Ok(Wrapped::Put(RenamedPut { id: 1 })));
}

#[test]
fn an_old_program_drops_a_field_of_a_node_only_while_it_is_unset() {
    let read = |zone: Value| {
        let mut membership = json!(Membership::<Old>::of_voters([(1, String::new())].into()));
        membership["nodes"] = json!({ "a": { "key": 1, "zone": zone } });
        membership["incoming"] = json!(["a"]);
        let mut bytes = Vec::new();
        MessagePackCodec::encode(&membership, &mut bytes).unwrap();
        <MessagePackCodec as EntryCodec<Zoneless>>::decode_membership(bytes.into())
    };
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Zoneless;
    impl TypeConfig for Zoneless {
        type Command = ();
        type Response = ();
        type NodeId = char;
        type Node = OldPut;

        fn command_bytes((): &()) -> u64 {
            0
        }
    }
    assert_eq!(read(json!("")).unwrap().nodes()[&'a'], OldPut { key: 1 });
    assert!(read(json!("west")).unwrap_err().0.contains("`zone`"));
}

#[test]
fn a_command_that_is_nested_too_deep_is_rejected_before_it_overflows_the_stack() {
    fn check<K: EntryCodec<Shapes>>() {
        let deep = (0..100_000).fold(Shape::Unit, |inner, _| Shape::List(vec![inner]));
        assert!(encoded::<Shapes, K>(&deep).unwrap_err().0.contains("nested too deep"));
        assert!(K::encode_response(&deep, &mut Vec::new()).is_err());
        std::mem::forget(deep);
    }
    check::<PostcardCodec>();
    check::<MessagePackCodec>();
}

#[test]
fn the_deepest_accepted_command_decodes_inside_a_message() {
    config!(Documents, Value, ());
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    let command = guarded::<Documents, MessagePackCodec>(nested(128)).unwrap();
    assert!(guarded::<Documents, MessagePackCodec>(nested(129)).is_err());
    let entry = crate::Entry::<Documents>::new(crate::LogId::new(1, 1), crate::Payload::Command(command));
    let mut bytes = Vec::new();
    MessagePackCodec::encode(&[[[&entry]]], &mut bytes).unwrap();
    MessagePackCodec::decode::<[[[crate::Entry<Documents>; 1]; 1]; 1]>(&bytes).unwrap();
}

#[test]
fn a_supplement_keeps_some_none_apart_from_none() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Marker;
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Wrapper(Option<u8>);
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Buffered {
        Only { marker: (), value: Option<Value>, nested: Option<Option<Wrapper>> },
    }
    let (options, mut supplements) = (MessagePackOptions::default(), 0);
    for seed in 0..300 {
        let rng = &mut Rng::with_seed(seed);
        let nested = |rng: &mut Rng| rng.bool().then(|| rng.bool().then(|| Wrapper(rng.bool().then_some(1))));
        let buffered =
            Buffered::Only { marker: (), value: rng.bool().then_some(Value::Null), nested: nested(rng) };
        let value = (Marker, shape(rng, MSGPACK_SHAPES, 2), buffered, nested(rng), rng.bool().then_some(()));
        let (mut bytes, mut plain) = (Vec::new(), Vec::new());
        let supplement = options.encode_exact(&value, &mut bytes).unwrap();
        options.encode(&value, &mut plain).unwrap();
        assert_eq!(bytes, plain, "seed {seed}");
        assert_eq!(supplement.is_empty(), options.decode(&bytes).as_ref() == Ok(&value), "seed {seed}");
        assert_eq!(options.decode_exact(&bytes, &supplement), Ok(value), "seed {seed}");
        supplements += usize::from(!supplement.is_empty());
    }
    assert!((100..300).contains(&supplements), "{supplements}");
    assert!(
        options.decode_exact::<Option<()>>(b"\xc0", b"\x92\x02\x90").is_err(),
        "the supplement of another value"
    );
}

#[test]
fn a_buffered_128_bit_integer_is_rejected_with_the_cause() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Wide {
        Only { number: u128 },
    }
    config!(Wides, Wide, ());
    let error = guarded::<Wides, MessagePackCodec>(Wide::Only { number: 1 }).unwrap_err();
    assert!(error.0.contains("u128 is not supported"), "{error}");
}

/// Field names are part of the format, also the private ones of `Membership`.
#[test]
fn the_bytes_of_msgpack_1_are_stable() {
    let command = encoded::<Declared, MessagePackCodec>(&NewPut { ttl: None, key: 7 }).unwrap();
    assert_eq!(command, b"\x01\x02\x82\xa3ttl\xc0\xa3key\x07");
    let (nodes, stores) = (BTreeMap::from([(1, "a:1".to_owned())]), BTreeMap::from([(1, StoreId::new(3))]));
    let membership = Membership::<Old>::founded(ClusterId::new(2), 1, nodes, stores);
    let mut bytes = Vec::new();
    MessagePackCodec::encode_membership(&membership, &mut bytes).unwrap();
    let golden =
        b"\x87\xa8incoming\x91\x01\xa8outgoing\x90\xa8retiring\x90\xa5nodes\x81\x01\xa3a:1\xa4goal\x90\
        \xa7cluster\xc4\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\
        \xa6stores\x81\x01\xc4\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x03";
    assert_eq!(bytes.escape_ascii().to_string(), golden.escape_ascii().to_string());
    assert_eq!(MessagePackCodec::decode_membership(bytes.into()), Ok(membership));
}
