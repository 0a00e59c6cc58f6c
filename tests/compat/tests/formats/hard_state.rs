//! All versions of the hard state, in the byte form and with serde.

use std::io::ErrorKind;

use openconsensus::{
    ByteForm, ClusterId, HardState, LogId, LogState, MessagePackCodec, PostcardCodec, StoreId,
};
use openconsensus_memstore::kv::Kv;
use serde::Serialize;

use crate::check;
use crate::stored::check_postcard;

fn first() -> HardState<Kv> {
    HardState { term: 3, voted_for: Some(2), commit: 6, store: StoreId::new(1 << 90), ..HardState::default() }
}

/// Each later field alone, and all of them.
fn second() -> [HardState<Kv>; 6] {
    let (cluster, contradicted_at) = (ClusterId::new(1 << 100), Some(LogId::new(4, 9)));
    [
        HardState { cluster, ..first() },
        HardState { promise_ms: 150, ..first() },
        HardState { contradicted_at, ..first() },
        HardState { diverged_at: Some(0), ..first() },
        HardState { clock_offset_ms: 600, clock_epoch: 600, ..first() },
        HardState {
            voted_for: None,
            cluster,
            promise_ms: 150,
            contradicted_at,
            diverged_at: Some(5),
            clock_offset_ms: 600,
            clock_epoch: 600,
            ..first()
        },
    ]
}

fn third() -> [HardState<Kv>; 6] {
    let (superseded_by, disputed_at) = (ClusterId::new(1 << 110), Some(0));
    [
        HardState { clock_offset_ms: 600, ..first() },
        HardState { clock_offset_ms: -600, ..first() },
        HardState { clock_epoch: 2, ..first() },
        HardState { superseded_by, ..first() },
        HardState { disputed_at, ..first() },
        HardState { clock_epoch: 2, superseded_by, disputed_at, ..second()[5] },
    ]
}

fn log_states(states: [HardState<Kv>; 6]) -> [LogState<Kv>; 6] {
    states.map(|hard_state| LogState { hard_state, purged: LogId::new(2, 5), last: LogId::new(3, 7) })
}

fn check_byte_form<T: ByteForm<Kv> + std::fmt::Debug>(name: &str, version: u8, values: &[T]) {
    let encode = |value: &T| value.to_bytes::<PostcardCodec>().unwrap();
    check(name, values, encode, |bytes| T::from_bytes::<PostcardCodec>(bytes).unwrap());
    assert!(values.iter().all(|value| encode(value)[4] == version));
}

fn message_pack(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    MessagePackCodec::encode(value, &mut bytes).unwrap();
    bytes
}

#[test]
fn versions_2_and_3_are_unchanged() {
    for (version, states) in [(2, second()), (3, third())] {
        let file = |name| format!("hard-state-{version}/{name}.hex");
        check_byte_form(&file("byte-form"), version, &states);
        check_byte_form(&file("byte-form-log-state"), version, &log_states(states));
        check_postcard(&file("postcard"), &states);
        check(&file("msgpack"), &states, message_pack, |bytes| MessagePackCodec::decode(&bytes).unwrap());
        let json = |state: &HardState<Kv>| serde_json::to_vec(state).unwrap();
        check(&file("json"), &states, json, |bytes| serde_json::from_slice(&bytes).unwrap());
    }
}

#[test]
fn version_1_opens_with_field_names_and_without() {
    #[derive(Serialize)]
    struct Released {
        term: u64,
        voted_for: Option<u64>,
        commit: u64,
        store: StoreId,
    }

    let store = first().store;
    let (named, positional) =
        (Released { term: 3, voted_for: Some(2), commit: 6, store }, (3, Some(2), 6, store));
    for json in [serde_json::to_string(&named), serde_json::to_string(&positional)] {
        assert_eq!(serde_json::from_str::<HardState<Kv>>(&json.unwrap()).unwrap(), first());
    }
    assert_eq!(MessagePackCodec::decode::<HardState<Kv>>(&message_pack(&named)).unwrap(), first());

    // In postcard, the fields of the next value follow without a delimiter.
    let mut bytes = Vec::new();
    PostcardCodec::encode(&(&named, second()[5], &named, 7_u64), &mut bytes).unwrap();
    assert_eq!(
        PostcardCodec::decode::<(_, _, _, u64)>(&bytes).ok(),
        Some((first(), second()[5], first(), 7))
    );
}

#[test]
fn a_later_version_is_rejected() {
    let mut bytes = Vec::new();
    PostcardCodec::encode(&second()[5], &mut bytes).unwrap();
    bytes[10] = 4;
    assert!(PostcardCodec::decode::<HardState<Kv>>(&bytes).is_err());

    let bytes = second()[5].to_bytes::<PostcardCodec>().unwrap();
    let error = <LogId as ByteForm<Kv>>::from_bytes::<PostcardCodec>(bytes).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}
