//! Membership format 2, which has zones, format 3, which has ancestors, and the record of a witness.

use std::fs;
use std::io::ErrorKind;

use futures::stream;
use openconsensus::unstable::MembershipFields;
use openconsensus::{
    ByteForm, ClusterId, EntryCodec, LogId, LogTime, Membership, MembershipAt, MessagePackCodec,
    PostcardCodec, RaftStateMachine, Snapshot, SnapshotMeta, StoreId, snapshot_stream,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::WitnessFiles;
use serde_json::json;

use crate::golden;

/// Two full voters in two required zones, and a witness. Only a leader creates such a value, so it comes from
/// JSON.
fn membership() -> Membership<Kv> {
    let mut fields = json!(Membership::<Kv>::of_voters((1..=3).map(|id| (id, format!("h:{id}"))).collect()));
    fields["stores"] = json!({ "1": StoreId::new(1), "2": StoreId::new(2), "3": StoreId::of_witness(3) });
    fields["zones"] = json!({ "cluster": fields["cluster"], "members": { "1": "a", "2": "b" }, "commit": 2 });
    serde_json::from_value(fields).unwrap()
}

fn check_membership<K: EntryCodec<Kv>>(name: &str) {
    let mut bytes = Vec::new();
    K::encode_membership(&membership(), &mut bytes).unwrap();
    let decoded = K::decode_membership(golden(name, &[bytes]).remove(0)).unwrap();
    assert_eq!(decoded, membership());
    assert_eq!((decoded.zone(2), decoded.commit_zones(), decoded.is_witness(3)), (Some("b"), 2, true));
}

#[test]
fn a_membership_with_zones_is_unchanged() {
    check_membership::<PostcardCodec>("membership-2/postcard.hex");
    check_membership::<MessagePackCodec>("membership-2/msgpack.hex");
}

#[test]
fn a_membership_with_ancestors_is_unchanged() {
    let (cluster, ancestors) = (ClusterId::new(7 << 100), vec![ClusterId::new(5), ClusterId::new(u128::MAX)]);
    let zoned = MembershipFields { cluster, ancestors, ..(&membership()).into() };
    let values = [Membership::from(zoned.clone()), MembershipFields { zones: None, ..zoned }.into()];
    check_format_3::<PostcardCodec>("membership-3/postcard.hex", &values);
    check_format_3::<MessagePackCodec>("membership-3/msgpack.hex", &values);
    let encoded = values.each_ref().map(|value| value.to_bytes::<PostcardCodec>().unwrap());
    for (bytes, value) in golden("membership-3/byte-form.hex", &encoded).into_iter().zip(&values) {
        assert_eq!(Membership::<Kv>::from_bytes::<PostcardCodec>(bytes).unwrap(), *value);
    }
}

fn check_format_3<K: EntryCodec<Kv>>(name: &str, values: &[Membership<Kv>; 2]) {
    let encoded = values.each_ref().map(|value| {
        let mut bytes = Vec::new();
        K::encode_membership(value, &mut bytes).map(|()| bytes).unwrap()
    });
    for (bytes, value) in golden(name, &encoded).into_iter().zip(values) {
        assert_eq!(K::decode_membership(bytes).unwrap(), *value);
    }
}

#[tokio::test]
async fn the_record_of_a_witness_is_unchanged_and_verified() {
    let dir = tempfile::tempdir().unwrap();
    let open = || WitnessFiles::open(dir.path()).unwrap().witness::<Kv, PostcardCodec>(7);
    let membership = MembershipAt { log_id: LogId::new(2, 5), membership: membership() };
    let meta = SnapshotMeta {
        last: LogId::new(3, 90),
        time: LogTime::from_millis(1234),
        membership,
        size_bytes: Some(0),
    };
    open()
        .install_snapshot(Snapshot { meta: meta.clone(), data: snapshot_stream(stream::empty()) })
        .await
        .unwrap();
    let path = dir.path().join("7.witness");
    let record = golden("witness-1/record.hex", &[fs::read(&path).unwrap()]).remove(0);
    assert_eq!(open().applied_state().await.unwrap(), meta.applied_state());

    for at in 0..record.len() {
        let mut flipped = record.to_vec();
        flipped[at] ^= 1;
        for corrupt in [&flipped, &record[..at]] {
            fs::write(&path, corrupt).unwrap();
            assert_eq!(open().applied_state().await.unwrap_err().kind(), ErrorKind::InvalidData, "byte {at}");
        }
    }
    WitnessFiles::open(dir.path()).unwrap().remove(7).await.unwrap();
    assert_eq!(open().applied_state().await.unwrap().last_applied, LogId::ZERO);
}
