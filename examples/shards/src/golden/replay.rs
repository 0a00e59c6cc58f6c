//! Applies a fixed log and pins the resulting rows and snapshots: replicas of different releases must agree
//! on them.

use futures::TryStreamExt;
use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entry, Groups, LogId, LogTime, Membership, Payload, RaftStateMachine,
};
use redb::{ReadableTable, TableDefinition};

use super::Golden;
use super::messages::{contents, directory_commands};
use crate::command::Command;
use crate::region::Region;
use crate::replicas::{MemLogs, Replicas};
use crate::store::{Store, View};
use crate::transaction::Write;

fn region_log() -> Vec<Command> {
    let writes = |keys: &str| {
        keys.bytes()
            .map(|key| Write { key: vec![key], value: (key != b'd').then(|| vec![key, 255]) })
            .collect()
    };
    let write = |writer, is_transaction, term, keys| Command::Write {
        writer,
        after: 100,
        is_transaction,
        commit: 101,
        term,
        writes: writes(keys),
    };
    let lock = |start, keys: &str| Command::Lock { start, primary: keys[..1].into(), writes: writes(keys) };
    let replicas = [(2001, 3001)].into();
    vec![
        Command::Begin(Region::of_all_keys(1)),
        write(1, false, 1, "ax"),
        write(3, false, 1, "a"),
        Command::Collect { before: 104 },
        write(5, false, 1, "bd"),
        // Retries: the first key alone decides whether they are skipped.
        write(5, false, 1, "bc"),
        write(5, false, 1, "ab"),
        // A stale term, a write conflict, and a one-phase commit.
        write(7, false, 0, "c"),
        write(100, true, 1, "bc"),
        write(100, true, 1, "e"),
        lock(200, "fg"),
        Command::Commit { start: 200, commit: 202, keys: vec![b"f".into()] },
        lock(204, "h"),
        Command::GiveUp { start: 204, keys: vec![b"h".into()] },
        Command::LookAt { start: 206, primary: b"i".into() },
        Command::Split { version: 1, key: b"m".into(), bytes: 150, group: 301, replicas, leader: 2001 },
        write(9, false, 1, "cz"),
        Command::Join { now: 400, right: contents() },
        write(11, false, 1, "p"),
    ]
}

fn dump<K: redb::Key + 'static, V: redb::Value + 'static>(golden: &mut Golden, view: &View, name: &str) {
    for row in view.table(TableDefinition::<K, V>::new(name)).unwrap().iter().unwrap() {
        let (key, value) = row.unwrap();
        golden.bytes(&format!("{name} {:?}", key.value()), V::as_bytes(&value.value()).as_ref());
    }
}

#[test]
fn a_log_replays_to_the_same_rows_and_snapshots() {
    let (mut golden, store) = (Golden::default(), Store::in_memory().unwrap());
    let replicas = Replicas::new(store.clone(), MemLogs::default());
    let last = Region { start: b"z".into(), ..Region::of_all_keys(2) };
    let closing = vec![Command::Begin(last), Command::Close { bytes_max: 1 }];
    let restoring = vec![
        Command::Begin(Region::of_all_keys(4)),
        Command::Restoring { key: b"k".into(), is_restoring: true },
    ];
    let logs =
        [directory_commands().map(Command::Directory).into(), region_log(), closing, Vec::new(), restoring];
    for (group, commands) in (0..).zip(logs) {
        let members = Payload::Membership(Membership::of_voters([(2001, "host:1".into())].into()));
        let payloads = std::iter::once(members).chain(commands.into_iter().map(Payload::Command));
        let entry = |(index, payload)| Entry {
            log_id: LogId::new(1, index),
            time: LogTime::from_millis(1000 + index),
            payload,
        };
        let entries: Vec<_> = (1..).zip(payloads).map(entry).collect();
        let (_, mut machine) = block_on(replicas.open(group, 2001)).unwrap();
        block_on(machine.apply(ApplyBatch::new(&AppliedState::default(), entries.into()))).unwrap();
        let snapshot = block_on(machine.current_snapshot()).unwrap().unwrap();
        let chunks: Vec<_> = block_on(snapshot.data.try_collect()).unwrap();
        golden.bytes(&format!("snapshot {group}"), &chunks.concat());
    }
    block_on(replicas.remove(3)).unwrap();
    block_on(store.write(false, |tables| tables.put_hosts(&vec!["host:1".into()]))).unwrap();
    let view = store.read().unwrap();
    dump::<(u64, &[u8], u64), &[u8]>(&mut golden, &view, "versions");
    dump::<(u64, &[u8]), &[u8]>(&mut golden, &view, "locks");
    dump::<(u64, &[u8], u64), ()>(&mut golden, &view, "marks");
    dump::<u64, &[u8]>(&mut golden, &view, "replicas");
    dump::<u64, &[u8]>(&mut golden, &view, "applied");
    dump::<(u64, u64), ()>(&mut golden, &view, "removed");
    dump::<&str, &[u8]>(&mut golden, &view, "single");
    golden.assert_matches("state");
}
