//! The fuzz target for the wire format.

use std::fmt::Debug;

use bytes::Bytes;
use openconsensus::unstable::{BatchReader, BatchWriter};
use openconsensus::wire::Body;
use openconsensus::{CodecError, Entries, Entry, EntryCodec, Message};
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::proto;
use openconsensus_network_grpc::{PostcardCodec, proto::messages_request::Kind};
use prost::Message as _;

type Codec = PostcardCodec;

/// Decodes `data` as each thing that a peer can send: a request, each of its parts, and the codec's payloads.
///
/// A decoded value must survive a round trip, and must not be much larger than its encoding. The codec must
/// drop no information, and must reject an encoding with one byte added or removed.
///
/// # Panics
///
/// If one of these properties is violated.
pub fn grpc_decode(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    round_trip(&bytes, decode_entries, encode_entries);
    round_trip(&bytes, <Codec as EntryCodec<Kv>>::decode_node_id, <Codec as EntryCodec<Kv>>::encode_node_id);
    decode_batch(bytes.clone());
    if let Ok(request) = proto::MessagesRequest::decode(bytes.clone()) {
        let again = proto::MessagesRequest::decode(&*request.encode_to_vec());
        assert_eq!(again.as_ref(), Ok(&request));
        if let Some(Kind::Batch(batch)) = request.kind {
            decode_batch(batch);
        }
    }
    if let Ok(request) = proto::InstallSnapshotRequest::decode(bytes) {
        let again = proto::InstallSnapshotRequest::decode(&*request.encode_to_vec());
        assert_eq!(again.as_ref(), Ok(&request));
    }
}

/// The index of the first entry, which the encoding omits.
const FIRST: u64 = 5;

fn decode_entries(bytes: Bytes) -> Result<Entries<Kv>, CodecError> {
    // An empty list encodes as zero bytes, from which `round_trip` could not remove one.
    if bytes.is_empty() {
        return Err(CodecError::new("nothing"));
    }
    let entries = Entries::decode::<Codec>(FIRST, bytes)?;
    Ok(entries)
}

fn encode_entries(entries: &Entries<Kv>, out: &mut Vec<u8>) -> Result<(), CodecError> {
    // Decoded entries cache their bytes, so rebuild them to exercise the encoder.
    let fresh: Entries<Kv> = entries.iter().cloned().collect::<Vec<_>>().into();
    fresh.encoded::<Codec>()?.parts().iter().for_each(|part| out.extend_from_slice(part));
    Ok(())
}

fn decode_batch(batch: Bytes) {
    let bytes = batch.len();
    for raw in BatchReader::new(batch).flatten() {
        let _records = raw.clone().records::<Kv, Codec>();
        let Ok(message) = raw.decode::<Kv, Codec>() else { continue };
        let mut again = Vec::new();
        BatchWriter::default().push::<Kv, Codec>(&message, &mut again).expect("a decoded value encodes");
        let again = BatchReader::new(again.into()).next().expect("a message has bytes");
        let again = again.and_then(|raw| raw.decode::<Kv, Codec>()).expect("an encoded value decodes");
        assert_eq!(format!("{again:?}"), format!("{message:?}"), "the round trip changed a message");
        check_size(&message, bytes);
    }
}

/// Checks the codec's properties, if `bytes` decode.
fn round_trip<T: Debug>(
    bytes: &Bytes,
    decode: impl Fn(Bytes) -> Result<T, CodecError>,
    encode: impl Fn(&T, &mut Vec<u8>) -> Result<(), CodecError>,
) {
    let Ok(value) = decode(bytes.clone()) else { return };
    let mut encoded = Vec::new();
    encode(&value, &mut encoded).expect("a decoded value encodes");
    let encoded = Bytes::from(encoded);
    let again = decode(encoded.clone()).expect("an encoded value decodes");
    assert_eq!(format!("{again:?}"), format!("{value:?}"), "the round trip changed a value");
    check_nothing_is_lost(bytes, &encoded);
    assert!(decode(encoded.slice(..encoded.len() - 1)).is_err(), "{value:?} decodes without its last byte");
    assert!(decode([&encoded[..], &[0]].concat().into()).is_err(), "{value:?} decodes with a trailing byte");
}

/// The input may have overlong varints, and duplicate or unordered set members. Everything else must appear
/// in `encoded` too.
fn check_nothing_is_lost(bytes: &[u8], encoded: &[u8]) {
    assert!(encoded.len() <= bytes.len(), "{encoded:?} is longer than its input {bytes:?}");
    if encoded.len() == bytes.len() {
        let sorted = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            bytes.sort_unstable();
            bytes
        };
        assert_eq!(sorted(encoded), sorted(bytes), "{bytes:?} become {encoded:?}");
    }
}

fn check_size(message: &Message<Kv>, bytes: usize) {
    let Body::Append { entries, .. } = &message.body else { return };
    // The length, kind and term of an entry take at least 13 bytes.
    assert!(entries.len() * 13 <= bytes, "{} entries in {bytes} bytes", entries.len());
    let commands: u64 = entries.iter().map(Entry::size_bytes).sum();
    let limit = bytes as u64 * (Entry::<Kv>::OVERHEAD_BYTES + 64);
    assert!(commands <= limit, "{commands} bytes of entries in {bytes} bytes");
}
