//! The byte form. The fuzzing crate's tests also mutate these records.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::ErrorKind;

use bytes::Bytes;
use openconsensus::unstable::MembershipFields;
use openconsensus::wire::{Body, Compare, DigestStatus, ReceivedSnapshot, SnapshotPart};
use openconsensus::{
    AnyError, ByteForm, ChangeMembershipError as Error, ClusterId, CodecError, Entries, Entry, EntryCodec,
    Fatal, HardState, InstallSnapshot, InstallSnapshotResponse, LeaderHint, LogId, LogState, LogTime,
    Membership, MembershipAt, MembershipChange, Message, MessagePackCodec, Payload, PostcardCodec,
    SnapshotMeta, StateDigest, StoreId, TypeConfig,
};
use openconsensus_memstore::kv::Kv;
use prost::Message as _;

use crate::golden;
use crate::messages::{RECIPIENT, messages};
use crate::stored::{self, entries};

/// Every field has a value of its own.
fn membership<C: TypeConfig<NodeId = u64, Node = String>>() -> Membership<C> {
    Membership::from(MembershipFields {
        cluster: ClusterId::new(u128::MAX),
        stores: [(1, StoreId::new(1 << 127)), (4, StoreId::of_witness(4)), (u64::MAX, StoreId::new(9))]
            .into(),
        zones: Some(([(1, "a".into()), (2, "ü".into())].into(), 2)),
        ..(&stored::membership()).into()
    })
}

/// The usual messages, and every other variant.
fn all_messages() -> Vec<Message<Kv>> {
    let errors = [
        Error::NotLeader { leader: Some(LeaderHint { id: 2, node: Some("b:2".into()) }) },
        Error::BeingReplaced { id: u64::MAX },
        Error::Dropped,
        Error::Unknown { log_id: LogId::new(2, 3) },
        Error::StillCatchingUp { id: 2, matched: 3, last: 4 },
        Error::Fatal(Fatal::Stopped),
        Error::Fatal(Fatal::LogStorage(AnyError::error("log"))),
        Error::Fatal(Fatal::StateMachine(AnyError::error("state"))),
        Error::Fatal(Fatal::Panicked("bug".into())),
        Error::Placement { reason: "zones".into() },
    ]
    .map(|error| Body::ChangeResponse { number: 7, answer: Err(error.into()) });
    let changes =
        [MembershipChange::SetZones([(1, "a".into())].into()), MembershipChange::SetCommitZones(u32::MAX)]
            .map(|change| Body::ChangeRequest {
                process: 6,
                number: 7,
                change: change.into(),
                expected: None,
            });
    let comparisons = [
        DigestStatus::Pending,
        DigestStatus::Done(StateDigest::from_bits(7 << 100 | 9)),
        DigestStatus::Missed,
        DigestStatus::Unsupported,
        DigestStatus::Failed("no disk".into()),
        DigestStatus::Recorded,
    ]
    .map(|status| Compare::Status { number: 3, schema: 2, status, layouts: Box::default() })
    .into_iter()
    .chain([Compare::Request { number: 3, index: 900 }, Compare::Verdict { number: 3, has_diverged: true }])
    .map(|message| Body::Compare(message.into()));
    let others = comparisons.chain(errors).chain(changes).map(|body| Message::new(u64::MAX, body));
    messages().into_iter().chain(others).collect()
}

/// The bytes of `value`, which must survive both supplied codecs as far as `view` shows.
fn record_by<T: ByteForm<Kv>, V: PartialEq + Debug>(value: &T, view: fn(&T) -> V) -> Vec<u8> {
    let named = value.to_bytes::<MessagePackCodec>().unwrap();
    assert_eq!(view(&T::from_bytes::<MessagePackCodec>(named).unwrap()), view(value));
    let bytes = value.to_bytes::<PostcardCodec>().unwrap();
    assert_eq!(view(&T::from_bytes::<PostcardCodec>(bytes.clone()).unwrap()), view(value));
    bytes
}

fn record<T: ByteForm<Kv> + Clone + PartialEq + Debug>(value: &T) -> Vec<u8> {
    record_by(value, T::clone)
}

/// `Message` has no `PartialEq`, and its `Debug` omits fields.
fn json<T: serde::Serialize>(value: &T) -> String {
    serde_json::to_string(value).unwrap()
}

#[test]
fn stored_values_and_snapshot_headers_are_unchanged() {
    let (purged, last) = (LogId::new(2, 5), LogId::new(u64::MAX, u64::MAX - 1));
    let hard_state = HardState {
        term: 3,
        voted_for: Some(0),
        commit: 6,
        store: StoreId::new(1 << 90),
        ..HardState::default()
    };
    let at = MembershipAt { log_id: purged, membership: membership() };
    let meta = SnapshotMeta { last, time: LogTime::from_millis(1234), membership: at, size_bytes: Some(0) };
    let part = SnapshotPart { transfer: 8, start: 1 << 40, is_offset_probe: true };
    let received = Some(ReceivedSnapshot { bytes: 9, checksum: u64::MAX, waits: true });
    let mut records = vec![
        record(&last),
        record(&hard_state),
        record(&HardState::default()),
        record(&LogState { hard_state, purged, last }),
        record(&entries()),
        record(&Entries::concat([entries().slice(2..4), entries().slice(4..5)])),
        record(&Entries::empty()),
        record(&membership()),
        record(&Membership::default()),
        record(&meta.membership),
        record(&meta.applied_state()),
        record(&meta),
        record(&InstallSnapshotResponse { term: 4, installed: Some(7), received }),
        record(&Entry::new(last, Payload::Blank)),
    ];
    records.extend(entries().iter().map(record));
    golden("byte-form-1/values.hex", &records);
    let request = InstallSnapshot { recipient: RECIPIENT, term: 4, leader: 2, meta, part };
    golden("messages-2/byte-form-snapshot.hex", &[record(&request)]);
}

#[test]
fn messages_are_unchanged() {
    let messages = all_messages();
    let mut records: Vec<_> = messages.iter().map(|message| record_by(message, json)).collect();
    records.extend([0, 3].map(|count| record_by(&messages[..count].to_vec(), json)));
    golden("messages-2/byte-form.hex", &records);
}

#[test]
fn an_entry_that_would_not_decode_is_not_encoded() {
    for index in [0, u64::MAX] {
        let entry = Entry::<Kv>::new(LogId::new(1, index), Payload::Blank);
        assert_eq!(entry.to_bytes::<PostcardCodec>().unwrap_err().kind(), ErrorKind::InvalidInput);
        let entries = Entries::from(vec![entry]);
        assert_eq!(entries.to_bytes::<PostcardCodec>().unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}

/// A command without serde.
#[derive(Clone, PartialEq, prost::Message)]
struct Add {
    #[prost(uint64, tag = "1")]
    amount: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counter;

impl TypeConfig for Counter {
    type Command = Add;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &Add) -> u64 {
        11
    }
}

macro_rules! with_prost {
    ($encode:ident, $decode:ident, $type:ty) => {
        fn $encode(value: &$type, out: &mut Vec<u8>) -> Result<(), CodecError> {
            value.encode(out).map_err(CodecError::new)
        }

        fn $decode(bytes: Bytes) -> Result<$type, CodecError> {
            <$type>::decode(bytes).map_err(CodecError::new)
        }
    };
}

struct Prost;

impl EntryCodec<Counter> for Prost {
    const NAME: &'static str = "prost/1";
    with_prost!(encode_command, decode_command, Add);
    with_prost!(encode_node_id, decode_node_id, u64);
    with_prost!(encode_node, decode_node, String);
}

/// It has no methods for nodes, and keeps 32 bits of an id.
struct Faulty;

impl EntryCodec<Counter> for Faulty {
    const NAME: &'static str = "faulty/1";
    with_prost!(encode_command, decode_command, Add);

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Prost::encode_node_id(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        u32::decode(bytes).map(u64::from).map_err(CodecError::new)
    }
}

#[test]
fn a_codec_without_serde_keeps_every_field_of_a_membership() {
    // Protobuf encodes each default value as no bytes at all.
    let payloads = [
        Payload::Membership(membership()),
        Payload::Membership(Membership::of_voters([(0, String::new())].into())),
        Payload::Command(Add { amount: 300 }),
        Payload::Command(Add::default()),
    ];
    let entries = payloads.map(|payload| Entry::<Counter>::new(LogId::new(2, 7), payload));
    let records =
        golden("byte-form-1/prost.hex", &entries.each_ref().map(|entry| entry.to_bytes::<Prost>().unwrap()));
    assert!(records[0].ends_with(&membership().to_bytes::<Prost>().unwrap()));
    for (record, entry) in records.into_iter().zip(entries) {
        assert_eq!(Entry::from_bytes::<Prost>(record).unwrap(), entry);
    }
}

#[test]
fn errors_name_the_faulty_codec() {
    let error = Faulty::encode_membership(&membership(), &mut Vec::new()).unwrap_err();
    assert_eq!(error.0, "codec faulty/1 does not implement encode_node");

    let nodes = BTreeMap::from([1, 1 << 32 | 1].map(|id| (id, String::new())));
    let changes =
        [MembershipChange::Promote(nodes.keys().copied().collect()), MembershipChange::SetZones(nodes)];
    for change in changes {
        let body = Body::ChangeRequest { process: 1, number: 1, change: change.into(), expected: None };
        let error =
            Message::from_bytes::<Faulty>(Message::new(1, body).to_bytes::<Faulty>().unwrap()).unwrap_err();
        assert!(error.to_string().contains("codec faulty/1 decodes two node ids as 1"), "{error}");
    }
}
