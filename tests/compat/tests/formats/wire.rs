//! Messages between peers through serde, for an application's own transport, and what becomes of those of
//! other releases.

use std::fmt::Debug;

use openconsensus::wire::{Body, ReceivedSnapshot, SnapshotPart};
use openconsensus::{
    ByteForm, InstallSnapshot, InstallSnapshotResponse, Message, PostcardCodec, SnapshotMeta,
};
use openconsensus_memstore::kv::Kv;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::messages::{RECIPIENT, messages};
use crate::stored::{batch, check_postcard};
use crate::{check, records};

pub(crate) fn snapshot_requests() -> [InstallSnapshot<Kv>; 2] {
    [(Some(900), false), (None, true)].map(|(size, is_offset_probe)| InstallSnapshot {
        recipient: RECIPIENT,
        term: 5,
        leader: 2,
        meta: SnapshotMeta::of(batch().applied_state(), size),
        part: SnapshotPart { transfer: 11, start: 300, is_offset_probe },
    })
}

/// Postcard pins the order of fields and variants; JSON pins their names.
fn check_serde<T: Debug + Serialize + DeserializeOwned>(prefix: &str, values: &[T]) {
    check_postcard(&format!("{prefix}postcard.hex"), values);
    check(
        &format!("{prefix}json.hex"),
        values,
        |value| serde_json::to_vec(value).unwrap(),
        |bytes| serde_json::from_slice(&bytes).unwrap(),
    );
}

#[test]
fn serde_messages_are_unchanged() {
    check_serde("messages-2/", &messages());
    let received = Some(ReceivedSnapshot { bytes: 300, checksum: 77, waits: true });
    let response = InstallSnapshotResponse { term: 5, installed: Some(8), received };
    check_serde("messages-2/snapshots-", &snapshot_requests().map(|request| (request, response)));
}

#[test]
fn messages_before_0_2_are_rejected_with_the_remedy() {
    for bytes in records("messages-1/byte-form.hex") {
        let error = Message::<Kv>::from_bytes::<PostcardCodec>(bytes.clone()).unwrap_err().to_string();
        let batch = Vec::<Message<Kv>>::from_bytes::<PostcardCodec>(bytes).unwrap_err().to_string();
        assert!(error.contains("stop all nodes") || batch.contains("stop all nodes"), "{error}; {batch}");
    }
    for bytes in records("messages-1/json.hex") {
        let error = serde_json::from_slice::<Message<Kv>>(&bytes).unwrap_err().to_string();
        assert!(error.contains("stop all nodes"), "{error}");
    }
    // Postcard drops the text of an error.
    for bytes in records("messages-1/postcard.hex") {
        assert!(PostcardCodec::decode::<Message<Kv>>(&bytes).is_err());
    }
}

/// The byte form of `message`, after `edit` has changed what follows its length.
fn edited(message: &Message<Kv>, edit: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = message.to_bytes::<PostcardCodec>().unwrap();
    let mut rest = bytes.split_off(10);
    edit(&mut rest);
    let checked = [&bytes[4..6], &(rest.len() as u32).to_le_bytes(), &rest].concat();
    [&crc32fast::hash(&checked).to_le_bytes(), &checked[..]].concat()
}

#[test]
fn later_fields_and_messages_are_skipped() {
    let decode = |bytes| Message::<Kv>::from_bytes::<PostcardCodec>(bytes).unwrap();
    for message in messages() {
        let longer = decode(edited(&message, |bytes| bytes.extend([1, 0xff, 3])));
        assert_eq!(serde_json::to_string(&longer).unwrap(), serde_json::to_string(&message).unwrap());
        let later = decode(edited(&message, |bytes| bytes[0] = 250));
        assert!(matches!(later.body, Body::Unknown) && later.term == message.term, "{later:?}");
    }
}
