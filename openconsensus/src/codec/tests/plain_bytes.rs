//! The encoders take shortcuts, but write exactly the bytes of the plain libraries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fastrand::Rng;
use serde::{Serialize, Serializer};

use crate::codec::{MessagePackCodec, MessagePackOptions, PostcardCodec};

#[derive(Debug, Serialize)]
enum Value {
    Unit,
    Number(u64),
    Signed(i64),
    Text(String),
    Bytes(Vec<u8>),
    Queue(VecDeque<u8>),
    Set(BTreeSet<u8>),
    Array([u8; 3]),
    SignedBytes(Vec<i8>),
    Wrapped(Vec<Byte>),
    Optional(Option<Box<Self>>),
    List(Vec<Self>),
    Map(BTreeMap<Vec<u8>, Self>),
    Struct { first: Box<Self>, bytes: Box<[u8]> },
}

#[derive(Debug, Serialize)]
struct Byte(u8);

/// The lengths are near those at which a format needs a longer prefix.
fn bytes(rng: &mut Rng) -> Vec<u8> {
    let length = rng.choice([0, 0, 0, 0, 14, 30, 126, 254]).unwrap() + rng.usize(..4);
    (0..length).map(|_| rng.u8(..)).collect()
}

fn value(rng: &mut Rng, depth: u8) -> Value {
    match rng.u8(..if depth == 0 { 10 } else { 14 }) {
        0 => Value::Unit,
        1 => Value::Number(rng.u64(..) >> rng.u8(..64)),
        2 => Value::Signed(rng.i64(..) >> rng.u8(..64)),
        3 => Value::Text(bytes(rng).into_iter().map(char::from).collect()),
        4 => Value::Bytes(bytes(rng)),
        5 => Value::Queue(bytes(rng).into()),
        6 => Value::Set(bytes(rng).into_iter().collect()),
        7 => Value::Array([0; 3].map(|_| rng.u8(..))),
        8 => Value::SignedBytes(bytes(rng).into_iter().map(u8::cast_signed).collect()),
        9 => Value::Wrapped(bytes(rng).into_iter().map(Byte).collect()),
        10 => Value::Optional(rng.bool().then(|| value(rng, depth - 1).into())),
        11 => Value::List((0..rng.u8(..4)).map(|_| value(rng, depth - 1)).collect()),
        12 => Value::Map((0..rng.u8(..4)).map(|_| (bytes(rng), value(rng, depth - 1))).collect()),
        _ => Value::Struct { first: value(rng, depth - 1).into(), bytes: bytes(rng).into() },
    }
}

#[track_caller]
fn assert_plain(value: &(impl Serialize + std::fmt::Debug)) {
    let mut ours = Vec::new();
    let result = PostcardCodec::encode(value, &mut ours);
    assert_eq!(result.map(|()| ours).ok(), ::postcard::to_vec(value).ok(), "{value:?}");

    let (mut ours, mut plain) = (Vec::new(), Vec::new());
    MessagePackCodec::encode(value, &mut ours).unwrap();
    value
        .serialize(&mut rmp_serde::Serializer::new(&mut plain).with_struct_map().with_human_readable())
        .unwrap();
    assert_eq!(ours, plain, "{value:?}");
    assert_eq!(MessagePackOptions::default().encoded_bytes(value), Ok(plain.len() as u64));
}

#[test]
fn generated_values_have_the_plain_bytes() {
    for seed in 0..2000 {
        assert_plain(&value(&mut Rng::with_seed(seed), 3));
    }
    assert_plain(&vec![200_u8; 1 << 16]);
}

#[test]
fn bytes_of_unknown_length_are_treated_as_by_the_plain_libraries() {
    #[derive(Debug)]
    struct Odd(Vec<u8>);
    impl Serialize for Odd {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.iter().filter(|byte| *byte % 2 == 1))
        }
    }
    assert_plain(&Odd(vec![1, 2, 201]));
}
