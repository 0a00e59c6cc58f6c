//! The fuzz target for the byte form.

use std::io::ErrorKind;

use openconsensus::wire::Body;
use openconsensus::{
    AppliedState, ByteForm, ChangeMembershipError, Entries, Entry, HardState, InstallSnapshot,
    InstallSnapshotResponse, LogId, LogState, Membership, MembershipAt, Message, PostcardCodec, SnapshotMeta,
};
use openconsensus_memstore::kv::Kv;

/// Reads `data` as a value in the byte form without its checksum, which a fuzzer would not find, and as a
/// value in its serde form.
///
/// Intact bytes decode as at most one type, and are never reported as corrupt. Corrupt bytes always are.
/// Every value survives a round trip. The serde form supplies values that do not depend on the decoder under
/// test.
///
/// # Panics
///
/// If one of these properties is violated.
pub fn byte_form(data: &[u8]) {
    let types = [
        decodes::<LogId>(data, PartialEq::eq),
        decodes::<HardState<Kv>>(data, PartialEq::eq),
        decodes::<LogState<Kv>>(data, PartialEq::eq),
        decodes::<Entry<Kv>>(data, PartialEq::eq),
        decodes::<Entries<Kv>>(data, PartialEq::eq),
        decodes::<Membership<Kv>>(data, PartialEq::eq),
        decodes::<MembershipAt<Kv>>(data, PartialEq::eq),
        decodes::<AppliedState<Kv>>(data, PartialEq::eq),
        decodes::<SnapshotMeta<Kv>>(data, PartialEq::eq),
        decodes::<Message<Kv>>(data, is_same_message),
        decodes::<Vec<Message<Kv>>>(data, |a, b| {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same_message(a, b))
        }),
        decodes::<InstallSnapshot<Kv>>(data, PartialEq::eq),
        decodes::<InstallSnapshotResponse>(data, PartialEq::eq),
    ];
    assert!(types.iter().filter(|decodes| **decodes).count() <= 1, "the bytes decode as several types");

    if let Ok(membership) = PostcardCodec::decode::<Membership<Kv>>(data) {
        round_trip(&membership, PartialEq::eq);
    }
    if let Ok(message) = PostcardCodec::decode::<Message<Kv>>(data) {
        round_trip(&message, is_same_message);
    }
}

/// The number of `Message` in the header. The other types that are only sent follow it.
const FIRST_SENT_KIND: u8 = 10;

fn decodes<T: ByteForm<Kv>>(data: &[u8], is_same: fn(&T, &T) -> bool) -> bool {
    let value = match T::from_bytes::<PostcardCodec>(with_checksum(data)) {
        Ok(value) => value,
        Err(error) => {
            let expected = if data.len() < 2 { ErrorKind::InvalidData } else { ErrorKind::Unsupported };
            assert_eq!(error.kind(), expected, "{error}");
            return false;
        }
    };
    let mut bytes = round_trip(&value, is_same);
    assert_eq!(bytes[4..6], data[..2], "the decoder ignored the version or the type");

    let error = |bytes: Vec<u8>| T::from_bytes::<PostcardCodec>(bytes).err().map(|error| error.kind());
    let random = crc32fast::hash(data) as usize;
    // A later release may extend what is sent, and a batch may end after any message.
    if data[1] < FIRST_SENT_KIND {
        assert_eq!(
            error(with_checksum(&[data, &[0]].concat())),
            Some(ErrorKind::Unsupported),
            "a trailing byte"
        );
        assert!(error(with_checksum(&data[..random % data.len()])).is_some(), "missing fields");
    }
    let at = random / 8 % bytes.len();
    assert!(error(bytes[..at].to_vec()).is_some(), "truncated to {at} bytes");
    bytes[at] ^= 1 << (random % 8);
    assert_eq!(error(bytes), Some(ErrorKind::InvalidData), "a flipped bit in byte {at}");
    true
}

fn round_trip<T: ByteForm<Kv>>(value: &T, is_same: fn(&T, &T) -> bool) -> Vec<u8> {
    let bytes = value.to_bytes::<PostcardCodec>().expect("a decoded value encodes");
    let again = T::from_bytes::<PostcardCodec>(bytes.clone()).expect("an encoded value decodes");
    assert!(is_same(value, &again), "the round trip changed a {}", std::any::type_name::<T>());
    bytes
}

fn with_checksum(data: &[u8]) -> Vec<u8> {
    [&crc32fast::hash(data).to_le_bytes(), data].concat()
}

/// Compares the serde forms, because `Debug` omits fields. Of a fatal error, only the text counts.
fn is_same_message(a: &Message<Kv>, b: &Message<Kv>) -> bool {
    let [a, b] = [a.clone(), b.clone()].map(|mut message| {
        if let Body::ChangeResponse { answer: Err(error), .. } = &mut message.body
            && let ChangeMembershipError::Fatal(fatal) = &**error
        {
            **error = ChangeMembershipError::Placement { reason: fatal.to_string() };
        }
        let mut bytes = Vec::new();
        PostcardCodec::encode(&message, &mut bytes).expect("a decoded value encodes");
        bytes
    });
    a == b
}
