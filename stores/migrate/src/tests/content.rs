//! A migration preserves what the old release reads.

use std::assert_matches;

use futures::executor::block_on;
use openconsensus::{
    HardState, LogState, Payload, PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine,
};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Identity, RedbLog, RedbStateMachine};
use openconsensus_wal::WalLog;
use serde_json::json;

use super::*;
use crate::{MembershipV1, migrate_log, migrate_state, migrate_wal_with_codec, store_id};

fn open_wal(path: PathBuf, node: u64) -> WalLog<Kv, PostcardCodec> {
    WalLog::open(path, &Identity::new("kv", node), &wal_options()).unwrap()
}

fn open_state(dir: &Path) -> RedbStateMachine<Kv, KvApplication> {
    RedbStateMachine::open_with_codec(
        dir.join("state.redb"),
        dir.join("snapshots"),
        &Identity::new("kv", 1),
        KvApplication,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap()
}

#[test]
fn random_histories_are_preserved() {
    for seed in 0..12 {
        let (old, new) = (golden(&format!("histories/{seed}")), TempDir::new().unwrap());
        let (before, to) = (files(old.path()), new.path().join("log"));
        fs::create_dir_all(new.path().join("log.migration/store/left-by-a-crash")).unwrap();
        migrate_log::<Texts>(&old, &to, CLUSTER, 1).unwrap();
        assert_matches!(migrate_log::<Texts>(&old, &to, CLUSTER, 1), Err(MigrateError::Exists(_)));
        assert!(before == files(old.path()) && !to.join("left-by-a-crash").exists());
        let log =
            WalLog::<Texts, PostcardCodec>::open(to, &Identity::new("texts", 1), &wal_options()).unwrap();
        let LogState { hard_state: HardState { term, voted_for, commit, .. }, purged, last } =
            log.opened_state();
        let mut text = format!("{term} {voted_for:?} {commit} {purged} {last}\n");
        for entry in block_on(log.reader().read(purged.index + 1..last.index + 1, u64::MAX)).unwrap().iter() {
            let Payload::Command(command) = &entry.payload else { panic!("{entry:?}") };
            text += &format!("{} {}\n", entry.log_id, command.len());
        }
        assert_eq!(
            text,
            String::from_utf8_lossy(&GOLDEN[Path::new(&format!("histories/{seed}.txt"))]),
            "{seed}"
        );
    }
}

#[test]
fn term_vote_commit_index_and_log_bounds_are_preserved() {
    for (name, node) in
        [("wal", 1), ("wal-killed", 1), ("cluster/node1", 1), ("cluster/node3", 3), ("cluster/node4", 4)]
    {
        let dir = golden(name);
        migrate(&dir).unwrap();
        let LogState { hard_state, purged, last } = *open_wal(dir.path().join("log"), node).opened_state();
        let HardState { term, voted_for, commit, store, .. } = hard_state;
        let found = json!({ "group": 0, "term": term, "vote": voted_for, "commit": commit, "purged": purged, "last": last });
        assert_eq!(found, inspected(name)["groups"][0], "{name}");
        assert_eq!(store, store_id(CLUSTER, node));
    }
}

#[test]
fn both_log_stores_yield_the_same_log() {
    let (wal, redb) = (golden("wal-killed"), golden("redb-killed"));
    migrate(&wal).unwrap();
    migrate_log::<Kv>(redb.path().join("log.redb"), redb.path().join("new.redb"), CLUSTER, 1).unwrap();
    let applied = block_on(open_state(wal.path()).applied_state()).unwrap().last_applied;
    let wal = open_wal(wal.path().join("log"), 1);
    let redb = RedbLog::<Kv>::open_with_codec(
        redb.path().join("new.redb"),
        &Identity::new("kv", 1),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap();
    assert_eq!(wal.opened_state(), redb.opened_state());
    let LogState { purged, last, .. } = wal.opened_state();
    assert!(applied.index < last.index, "the golden node has no unapplied entries");
    let live = purged.index + 1..last.index + 1;
    let expected = block_on(wal.reader().read(live.clone(), u64::MAX)).unwrap();
    let found = block_on(redb.reader().read(live, u64::MAX)).unwrap();
    // The two nodes received concurrent batches in different orders.
    assert_eq!(found.len(), expected.len());
    assert!(expected.iter().all(|entry| found.iter().any(|other| other.payload == entry.payload)));
}

#[test]
fn members_convert_memberships_identically() {
    let (leader, learner) = (golden("joint/node1"), golden("joint/node2"));
    migrate(&leader).unwrap();
    let upgrade = |bytes: bytes::Bytes| PostcardCodec::decode::<MembershipV1<Kv>>(&bytes)?.upgrade(CLUSTER);
    let (from, to) = (learner.path().join("log"), learner.path().join("new"));
    migrate_wal_with_codec::<Kv, PostcardCodec>(from, &to, CLUSTER, 2, "postcard/1", upgrade).unwrap();
    let memberships =
        |path, node| block_on(open_wal(path, node).reader().memberships(1..99)).unwrap().unwrap();
    let mut all = memberships(leader.path().join("log"), 1);
    let joint = all.pop().unwrap().membership;
    assert_eq!(joint.to_string(), "voters {1,2,3} outgoing {1}");
    assert_eq!((joint.cluster(), joint.store(3)), (CLUSTER, Some(store_id(CLUSTER, 3))));
    assert_eq!(all, memberships(to, 2));
}

#[test]
fn converted_snapshot_can_be_installed() {
    let (old, follower) = (golden("wal"), TempDir::new().unwrap());
    let [state, snapshots, to] = ["state.redb", "snapshots", "new"].map(|name| old.path().join(name));
    assert!(migrate_state::<Kv>(state, snapshots, &to, CLUSTER).unwrap().is_empty());
    let (mut leader, mut follower) = (open_state(&to), open_state(follower.path()));
    let snapshot = block_on(leader.current_snapshot()).unwrap().unwrap();
    block_on(follower.install_snapshot(snapshot)).unwrap();
    let value = block_on(KvReader::new(&follower).fresh_view()).unwrap().get("key000").unwrap();
    assert_eq!(value, Some(format!("{:01000}", 150).into()));
}

#[test]
fn corrupt_snapshot_is_skipped() {
    for offset in [0, 13, 20, 5000] {
        let (dir, name) = (golden("wal"), Path::new("00000001-at-17.snapshot"));
        flip(&dir.path().join("snapshots").join(name), offset);
        assert_eq!(migrate(&dir).unwrap().skipped_snapshots, [name]);
        assert!(files(&dir.path().join("snapshots")).is_empty());
        block_on(open_state(dir.path()).build_snapshot()).unwrap();
    }
}

#[test]
fn store_ids_never_change() {
    assert_eq!(format!("{:032x}", store_id(CLUSTER, 1).bits()), "e90566c1a212bb4e4d95470b0bd93d93");
}
