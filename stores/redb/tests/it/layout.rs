//! The files match `FORMAT.md` byte for byte. The expected bytes are spelled out, so that a change to a
//! derive, a codec or a table cannot alter the format unnoticed.

use std::collections::BTreeMap;
use std::path::Path;

use futures::TryStreamExt;
use futures::executor::block_on;
use openconsensus::{
    ApplyBatch, EntryCodec, HardState, LogId, MessagePackCodec, RaftLogStorage, RaftStateMachine, StoreId,
};
use openconsensus_redb::StoresBuilder;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

use crate::helpers::{append, entries, identity, membership_entry, open_log, open_state, put};

/// The stored form of a record: the checksum of `key` and `body`, then `body`.
fn sealed(key: &[u8], body: &[u8]) -> Vec<u8> {
    let sum = crc32fast::hash(&[key, body].concat());
    [&sum.to_le_bytes()[..], body].concat()
}

fn text(text: &str) -> Vec<u8> {
    [&[text.len() as u8][..], text.as_bytes()].concat()
}

/// The encoded membership of `membership_entry`: voters 1 and 2, no outgoing or retiring members, node 1 at
/// "a:1" and node 2 at "b:2", no goal, no cluster id and no store ids.
const MEMBERSHIP: &[u8] = b"\x02\x01\x02\0\0\x02\x01\x03a:1\x02\x03b:2\0\0\0";

/// The records of a file, and the names of its tables.
fn meta(path: &Path) -> (BTreeMap<String, Vec<u8>>, Vec<String>) {
    let database = Database::open(path).unwrap();
    let transaction = database.begin_read().unwrap();
    let table = transaction.open_table(TableDefinition::<&str, &[u8]>::new("openconsensus.meta")).unwrap();
    let records = table.iter().unwrap().map(|pair| {
        let (key, value) = pair.unwrap();
        (key.value().to_string(), value.value().to_vec())
    });
    let mut tables: Vec<_> = transaction.list_tables().unwrap().map(|t| t.name().to_string()).collect();
    tables.sort();
    (records.collect(), tables)
}

#[test]
fn log_matches_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_log(dir.path());
    block_on(log.save_hard_state(HardState {
        term: 300,
        voted_for: Some(2),
        commit: 1,
        store: StoreId::new(7),
        ..HardState::default()
    }))
    .unwrap();
    append(&mut log, entries(299, 1..2));
    append(&mut log, vec![membership_entry(LogId::new(300, 2))].into());
    block_on(log.append(entries(300, 3..4), 2)).unwrap();
    block_on(log.purge(LogId::new(299, 1))).unwrap();
    drop(log);
    let path = dir.path().join("log.redb");
    let (records, tables) = meta(&path);
    let expected = BTreeMap::from([
        ("format".into(), b"openconsensus log\x03\0\0\0".to_vec()),
        ("identity".into(), sealed(b"identity", b"\x04test\x011")),
        // 300 as a varint is AC 02, 299 is AB 02.
        ("hard_state".into(), sealed(b"hard_state", &[0xac, 2, 1, 2, 1, 7])),
        ("cursors".into(), sealed(b"cursors", &[2, 0xab, 2, 1, 0xac, 2, 3])),
    ]);
    assert_eq!(records, expected);
    assert_eq!(tables, ["openconsensus.entries", "openconsensus.meta"]);

    let database = Database::open(&path).unwrap();
    let transaction = database.begin_read().unwrap();
    let table = TableDefinition::<u64, &[u8]>::new("openconsensus.entries");
    let table = transaction.open_table(table).unwrap();
    let record = |index: u64| table.get(index).unwrap().unwrap().value().to_vec();
    let head = [300_u64.to_le_bytes(), [0; 8]].concat();
    let membership = [&head[..], &[2], MEMBERSHIP].concat();
    assert_eq!(record(2), sealed(&2_u64.to_le_bytes(), &membership));
    let command = [&[0][..], &text("key 3"), &text("value 3 of term 300")].concat();
    assert_eq!(record(3), sealed(&3_u64.to_le_bytes(), &[&head[..], &[1], &command].concat()));
    assert_eq!(table.iter().unwrap().count(), 2);
}

#[test]
fn state_and_snapshot_match_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let batch = ApplyBatch::new(&Default::default(), vec![membership_entry(LogId::new(3, 1))].into());
    let before = batch.applied_state().clone();
    block_on(state.apply(batch)).unwrap();
    let command = openconsensus::Payload::Command(put("k", "value"));
    let entry = openconsensus::Entry::new(LogId::new(4, 2), command);
    block_on(state.apply(ApplyBatch::new(&before, vec![entry].into()))).unwrap();
    block_on(state.build_snapshot()).unwrap();
    let snapshot = block_on(state.current_snapshot()).unwrap().unwrap();
    let file: Vec<_> = block_on(snapshot.data.try_collect()).unwrap();
    let file = file.concat();
    drop(state);

    let name = "00000001-at-2.snapshot";
    assert!(std::fs::read(dir.path().join("snapshots").join(name)).unwrap() == file);
    let applied = [&[4, 2, 0, 3, 1], MEMBERSHIP].concat();
    assert!((128..1 << 14).contains(&file.len()), "the size must be a two-byte varint");
    let size = [file.len() as u8 | 0x80, (file.len() >> 7) as u8];
    let current = [&[1][..], &text(name), &applied, &size].concat();
    let (records, tables) = meta(&dir.path().join("state.redb"));
    let expected = BTreeMap::from([
        ("format".into(), b"openconsensus state\x03\0\0\0".to_vec()),
        ("identity".into(), sealed(b"identity", b"\x04test\x011")),
        ("applied_state".into(), sealed(b"applied_state", &applied)),
        ("snapshot".into(), sealed(b"snapshot", &current)),
    ]);
    assert_eq!(records, expected);
    assert_eq!(tables, ["kv", "openconsensus.meta", "openconsensus.sessions"]);

    let long = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat();
    let table = [&[1][..], &long(b"kv"), &long(b"&str"), &long(b"&[u8]")].concat();
    let pair = [&[2][..], &long(b"k"), &long(b"value")].concat();
    let sessions = [&long(b"openconsensus.sessions")[..], &long(b"[u8;24]"), &long(b"&[u8]")].concat();
    let content = [&table[..], &pair, &[1], &sessions, &[0]].concat();
    let header = [&text("test")[..], &applied].concat();
    let mut expected = [b"OCSNAP\r\n\x03\0\0\0", &long(&header)[..]].concat();
    expected.extend(crc32fast::hash(&expected).to_le_bytes());
    expected.extend((content.len() as u32).to_le_bytes());
    expected.extend(crc32fast::hash(&content).to_le_bytes());
    expected.extend(&content);
    expected.extend([0; 4]);
    expected.extend((content.len() as u64).to_le_bytes());
    expected.extend(crc32fast::hash(&expected).to_le_bytes());
    assert_eq!(file, expected);
}

#[test]
fn stores_with_a_named_codec_match_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut state) =
        StoresBuilder::with_codec(&dir, &identity(), MessagePackCodec).open_in_redb(KvApplication).unwrap();
    let hard_state = HardState {
        term: 3,
        voted_for: Some(200),
        commit: 1,
        store: StoreId::new(7),
        ..HardState::default()
    };
    block_on(log.save_hard_state(hard_state)).unwrap();
    let entry = membership_entry(LogId::new(3, 1));
    let mut applied = vec![3, 1, 0, 3, 1];
    MessagePackCodec::encode_membership(entry.payload.membership().unwrap(), &mut applied).unwrap();
    block_on(state.apply(ApplyBatch::new(&Default::default(), vec![entry].into()))).unwrap();
    let size = block_on(state.build_snapshot()).unwrap().size_bytes.unwrap();
    drop((log, state));

    let [log, state] = ["log.redb", "state.redb"].map(|name| meta(&dir.path().join(name)).0);
    assert_eq!(log["format"], b"openconsensus log\x04\0\0\0");
    assert_eq!(state["format"], b"openconsensus state\x04\0\0\0");
    assert_eq!([&log["codec"], &state["codec"]], [&sealed(b"codec", &text("msgpack/1")); 2]);
    assert_eq!(log["hard_state"], sealed(b"hard_state", &[3, 1, 2, 0xcc, 200, 1, 7]));
    assert_eq!(state["applied_state"], sealed(b"applied_state", &applied));
    let name = "00000001-at-1.snapshot";
    assert_eq!(
        state["snapshot"],
        sealed(b"snapshot", &postcard::to_vec(&(1_u64, name, &applied, size)).unwrap())
    );
    let header = [text("msgpack/1"), text("test"), applied].concat();
    let start = [b"OCSNAP\r\n\x04\0\0\0", &(header.len() as u32).to_le_bytes()[..], &header].concat();
    assert!(std::fs::read(dir.path().join("snapshots").join(name)).unwrap().starts_with(&start));
}
