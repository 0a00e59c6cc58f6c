//! Known bugs in building and installing snapshots, checked against this workspace's state machines.

use std::io;

use bytes::Bytes;
use futures::executor::block_on;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, Payload, PostcardCodec, RaftStateMachine, Snapshot, SnapshotMeta,
    snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemStateMachine};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Identity, RedbStateMachine};
use openconsensus_tests::put;

/// Sets keys `a` and `z` to the entry's index, so a consistent state has them equal. The keys between them
/// add bulk.
fn command(index: u64) -> Command {
    Command::Batch(vec![
        put("a", index.to_string()),
        put(format!("m/{:04}", index % 500), vec![7; 300]),
        put("z", index.to_string()),
    ])
}

fn apply(machine: &mut impl RaftStateMachine<Kv>, applied: &mut AppliedState<Kv>, upto: u64) {
    let entries: Vec<Entry<Kv>> = (applied.last_applied.index + 1..=upto)
        .map(|index| Entry::new(LogId::new(1, index), Payload::Command(command(index))))
        .collect();
    let batch = ApplyBatch::new(applied, entries.into());
    *applied = batch.applied_state().clone();
    block_on(machine.apply(batch)).unwrap();
}

fn snapshot_of(meta: &SnapshotMeta<Kv>, chunks: &[Bytes]) -> Snapshot<Kv> {
    let chunks: Vec<io::Result<Bytes>> = chunks.iter().cloned().map(Ok).collect();
    Snapshot { meta: meta.clone(), data: snapshot_stream(stream::iter(chunks)) }
}

/// The values of `a` and `z`.
type Values = (Option<Vec<u8>>, Option<Vec<u8>>);

fn both(index: u64) -> Values {
    let value = Some(index.to_string().into_bytes());
    (value.clone(), value)
}

/// Builds snapshots on `leader` while it applies entries, and installs them on `follower`.
fn check_consistency<S: RaftStateMachine<Kv>>(mut leader: S, mut follower: S, values: impl Fn(&S) -> Values) {
    let mut applied = AppliedState::default();
    let mut installed = AppliedState::default();
    for round in 1..=3 {
        let upto = 600 * round;
        apply(&mut leader, &mut applied, upto);
        let mut building = leader.build_snapshot();
        // Entries are applied between the request for the snapshot and its completion.
        let polled = futures::FutureExt::now_or_never(&mut building);
        apply(&mut leader, &mut applied, upto + 50);
        let meta = match polled {
            Some(built) => built.unwrap(),
            None => block_on(building).unwrap(),
        };
        apply(&mut leader, &mut applied, upto + 100);
        assert_eq!(meta.last.index, upto);
        let snapshot = block_on(leader.current_snapshot()).unwrap().unwrap();
        assert_eq!(snapshot.meta, meta);
        let chunks: Vec<Bytes> = block_on(snapshot.data.try_collect()).unwrap();

        // A truncated stream, an empty one, one with a repeated chunk and one with a flipped bit must each
        // leave the state and the applied index unchanged, whether or not the stream ends with an error.
        let before = (values(&follower), installed.clone());
        let half = chunks.len() / 2;
        let mixed = [&chunks[..half], &chunks[half - 1..]].concat();
        let flipped: Vec<Bytes> = chunks
            .iter()
            .enumerate()
            .map(|(position, chunk)| {
                let mut bytes = chunk.to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= u8::from(position == half);
                Bytes::from(bytes)
            })
            .collect();
        for broken in [chunks[..half].to_vec(), vec![], mixed, flipped] {
            for ends_cleanly in [true, false] {
                let died = || io::Error::new(io::ErrorKind::ConnectionReset, "the sender crashed");
                let end = if ends_cleanly { None } else { Some(Err(died())) };
                let parts = broken.iter().cloned().map(Ok).chain(end).collect::<Vec<_>>();
                let data = snapshot_stream(stream::iter(parts));
                block_on(follower.install_snapshot(Snapshot { meta: meta.clone(), data })).unwrap_err();
                assert_eq!((values(&follower), block_on(follower.applied_state()).unwrap()), before);
            }
        }
        block_on(follower.install_snapshot(snapshot_of(&meta, &chunks))).unwrap();
        installed = block_on(follower.applied_state()).unwrap();
        assert_eq!((values(&follower), installed.last_applied.index), (both(upto), upto));
        assert_eq!(values(&leader), both(upto + 100), "the leader must keep applying");
    }
}

/// vesoft-inc/nebula#3710, opencurve/curve#217; databendlabs/openraft (fixes 2eccb9e1 and eee8e534),
/// camunda/zeebe#19862.
///
/// A snapshot was written in two passes over a changing state, so it matched no log index. Or the applied
/// index advanced without the data, or with chunks of two snapshots. Here a snapshot is a point-in-time view,
/// however long it takes to write, and is installed only after all of it has been verified.
#[test]
fn memstore_snapshot_is_point_in_time() {
    let machine = || MemStateMachine::persistent(&KvDisk::new());
    check_consistency(machine(), machine(), |machine| {
        let view = machine.reader().view();
        (view.get("a"), view.get("z"))
    });
}

/// vesoft-inc/nebula#3710, opencurve/curve#217: the same check on disk.
#[test]
fn redb_snapshot_is_point_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let machine = |id: u64| {
        let dir = dir.path().join(id.to_string());
        let identity = Identity::new("known bugs", id);
        RedbStateMachine::open_with_codec(
            dir.join("state.redb"),
            dir.join("snapshots"),
            &identity,
            KvApplication,
            PostcardCodec,
            &openconsensus_redb::Options::default(),
        )
        .unwrap()
    };
    check_consistency(machine(1), machine(2), |machine| {
        let reader = KvReader::new(machine);
        (reader.get("a").unwrap(), reader.get("z").unwrap())
    });
}
