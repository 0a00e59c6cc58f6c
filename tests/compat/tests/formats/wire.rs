//! Messages between peers: as protobuf for gRPC, and through serde for an application's own transport.

use std::fmt::Debug;

use openconsensus::{
    EntryCodec, InstallSnapshot, InstallSnapshotResponse, MessagePackCodec, PostcardCodec, ReceivedSnapshot,
    SnapshotMeta, SnapshotPart,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::{WIRE_VERSIONS, proto};
use prost::Message as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::check;
use crate::messages::{RECIPIENT, messages};
use crate::stored::{batch, check_postcard};

pub(crate) fn snapshot_requests() -> [InstallSnapshot<Kv>; 2] {
    [(Some(900), false), (None, true)].map(|(size, is_question)| InstallSnapshot {
        recipient: RECIPIENT,
        term: 5,
        leader: 2,
        meta: SnapshotMeta::of(batch().applied_state(), size),
        part: SnapshotPart { transfer: 11, start: 300, is_question },
    })
}

fn check_grpc<K: EntryCodec<Kv>>(name: &str) {
    check(
        &format!("{name}-messages.hex"),
        &messages(),
        |message| proto::RaftMessage::new::<Kv, K>(message).unwrap().encode_to_vec(),
        |bytes| proto::RaftMessage::decode(bytes).unwrap().into_message::<Kv, K>().unwrap(),
    );
    check(
        &format!("{name}-snapshots.hex"),
        &snapshot_requests(),
        |request| proto::SnapshotMeta::new::<Kv, K>(request).unwrap().encode_to_vec(),
        |bytes| proto::SnapshotMeta::decode(bytes).unwrap().into_request::<Kv, K>().unwrap(),
    );
}

/// Wire version 7 has the messages of version 6. The rolling upgrade checks its handshake.
#[test]
fn grpc_messages_are_unchanged() {
    check_grpc::<PostcardCodec>("ab677ea/wire-6");
    check_grpc::<MessagePackCodec>("6790a9c/wire-7-msgpack");
    assert!(WIRE_VERSIONS.contains(&6) && WIRE_VERSIONS.contains(&7), "{WIRE_VERSIONS:?}");
}

/// Postcard pins the order of fields and variants; JSON pins their names.
fn check_serde<T: Debug + Serialize + DeserializeOwned>(name: &str, values: &[T]) {
    check_postcard(&format!("ab677ea/serde-{name}-postcard.hex"), values);
    check(
        &format!("ab677ea/serde-{name}-json.hex"),
        values,
        |value| serde_json::to_vec(value).unwrap(),
        |bytes| serde_json::from_slice(&bytes).unwrap(),
    );
}

#[test]
fn serde_messages_are_unchanged() {
    check_serde("messages", &messages());
    let received = Some(ReceivedSnapshot { bytes: 300, checksum: 77, waits: true });
    let response = InstallSnapshotResponse { term: 5, installed: Some(8), received };
    check_serde("snapshots", &snapshot_requests().map(|request| (request, response)));
}
