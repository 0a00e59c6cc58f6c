//! Encodings that every store shares: postcard/2 entries, session rows, and the memstore snapshot.

use std::fmt::Debug;

use futures::executor::block_on;
use futures::{TryStreamExt, stream};
use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, ClusterId, Entries, Entry, EntryCodec, HardState, LogId, LogTime, Membership,
    Payload, PostcardCodec, RaftStateMachine, SessionId, SessionWrite, Sessions, Snapshot, StoreId,
    TypeConfig, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{KvDisk, MemStateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{check, golden};

pub(crate) fn put(key: &str, value: &[u8]) -> Command {
    Command::Put { key: key.into(), value: value.into() }
}

/// A joint membership in which every field is set. Only serde can construct one outside the engine.
pub(crate) fn membership<C: TypeConfig<NodeId = u64, Node = String>>() -> Membership<C> {
    let json = serde_json::json!({
        "incoming": [1, 2], "outgoing": [1, 3], "retiring": [3], "goal": [1, 2, 4],
        "nodes": { "1": "a:1", "2": "b:2", "3": "c:3", "4": "d:4" },
        "cluster": ClusterId::new(99), "stores": { "1": StoreId::new(71), "2": StoreId::new(72) },
    });
    serde_json::from_value(json).unwrap()
}

fn session_write() -> Payload<Kv> {
    let write =
        SessionWrite { session: SessionId { after: 2, random: u64::MAX - 1 }, number: 1, oldest_open: 0 };
    Payload::InSession(Box::new(SessionCommand { write, command: put("a", b"last") }))
}

fn entry((index, payload): (u64, Payload<Kv>)) -> Entry<Kv> {
    Entry { log_id: LogId::new(3, index), time: LogTime::from_millis(1_700_000_000_000 + index), payload }
}

/// Entries 1 to 6, with every kind of payload and command.
pub(crate) fn entries() -> Entries<Kv> {
    let payloads = [
        Payload::Membership(membership()),
        Payload::Blank,
        Payload::Command(Command::Batch(vec![put("a", b"first"), put("b", b"")])),
        Payload::Command(Command::Delete { key: "b".into() }),
        Payload::Command(Command::CompareAndSet {
            key: "ü".into(),
            expected: None,
            value: Some(vec![0, 255]),
        }),
        session_write(),
    ];
    (1..).zip(payloads).map(entry).collect::<Vec<_>>().into()
}

pub(crate) fn batch() -> ApplyBatch<Kv> {
    ApplyBatch::in_sessions(&AppliedState::default(), entries(), &mut Sessions::default())
}

pub(crate) fn check_postcard<T: Debug + Serialize + DeserializeOwned>(name: &str, values: &[T]) {
    let encode = |value: &T| {
        let mut bytes = Vec::new();
        PostcardCodec::encode(value, &mut bytes).unwrap();
        bytes
    };
    check(name, values, encode, |bytes| PostcardCodec::decode(&bytes).unwrap());
}

/// A retry of the session write is not applied again, and gets the first response.
fn assert_deduplicates(mut sessions: Sessions<Kv>) {
    let retry = vec![entry((7, session_write()))].into();
    let retry = ApplyBatch::in_sessions(batch().applied_state(), retry, &mut sessions);
    assert_eq!(retry.commands_len(), 0);
    assert_eq!(sessions.outcomes(&retry, Vec::new()), [Some(Response::Previous(Some(b"first".into())))]);
}

#[test]
fn postcard_entries_responses_and_states_are_unchanged() {
    assert_eq!(<PostcardCodec as EntryCodec<Kv>>::NAME, "postcard/2");
    check(
        "ab677ea/postcard-2-entries.hex",
        &[entries().iter().cloned().collect::<Vec<_>>()],
        |entries| Entries::from(entries.clone()).encoded::<PostcardCodec>().unwrap().parts().concat(),
        |bytes| Entries::<Kv>::decode::<PostcardCodec>(1, bytes).unwrap().iter().cloned().collect(),
    );
    let responses = [
        Response::Previous(None),
        Response::Compared { set: false, actual: Some(vec![1, 2]) },
        Response::Batch(300),
        Response::Long { set: true, bytes: 65 },
    ];
    check_postcard("ab677ea/postcard-2-responses.hex", &responses);
    let hard_state = HardState::<Kv> {
        term: 3,
        voted_for: Some(2),
        commit: 6,
        store: StoreId::new(1 << 90),
        ..HardState::default()
    };
    check_postcard("ab677ea/postcard-2-states.hex", &[(hard_state, batch().applied_state().clone())]);
}

#[test]
fn session_rows_are_unchanged_and_deduplicate() {
    let responses = block_on(MemStateMachine::volatile(&KvDisk::new()).apply(batch())).unwrap();
    let rows = batch().session_rows::<PostcardCodec>(&responses).unwrap();
    let rows: Vec<_> = rows.into_iter().map(|row| [row.key.to_vec(), row.value.unwrap()].concat()).collect();
    let rows = golden("ab677ea/session-rows-1.hex", &rows);
    let rows = rows.iter().map(|row| Ok((*row.first_chunk().unwrap(), row.slice(24..))));
    assert_deduplicates(Sessions::load::<PostcardCodec>(rows).unwrap());
}

#[tokio::test]
async fn the_memstore_snapshot_is_unchanged_and_installs() {
    let mut source = MemStateMachine::volatile(&KvDisk::new());
    source.apply(batch()).await.unwrap();
    source.build_snapshot().await.unwrap();
    let Snapshot { meta, data } = source.current_snapshot().await.unwrap().unwrap();
    let bytes = data.try_collect::<Vec<_>>().await.unwrap().concat();
    let data =
        snapshot_stream(stream::iter(golden("ab677ea/memstore-snapshot.hex", &[bytes]).into_iter().map(Ok)));

    let mut target = MemStateMachine::volatile(&KvDisk::new());
    target.install_snapshot(Snapshot { meta, data }).await.unwrap();
    assert_eq!(target.reader().scan(.., 10), [("a".into(), b"last".into()), ("ü".into(), vec![0, 255])]);
    assert_eq!(&target.applied_state().await.unwrap(), batch().applied_state());
    assert_deduplicates(target.sessions().await.unwrap().unwrap());
}
