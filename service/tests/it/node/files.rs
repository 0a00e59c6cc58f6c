//! The data directory: lost files, leftovers of a first start, and an operator's files.

use std::fs;
use std::path::{Path, PathBuf};

use openconsensus_service::repair::{OldNodes, Survey, Target, recover};
use openconsensus_service::{Error, Exit, InMemory, Node};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect;
use tokio::time::timeout;

use crate::common::{Counters, TIMEOUT, add, addresses, builder};

pub(super) async fn start(dir: &Path, is_witness: bool) -> Result<Node<Counters>, Error> {
    let builder = builder(dir, "127.0.0.1:0").wait_to_be_added();
    if is_witness { builder.witness() } else { builder }.start().await
}

async fn start_and_stop(dir: &Path, is_witness: bool) -> u64 {
    let node = start(dir, is_witness).await.unwrap();
    let id = node.id();
    node.shutdown().await;
    id
}

fn write(file: &Path) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, "").unwrap();
}

fn segment(log: &Path, number: u64) -> PathBuf {
    log.join(format!("{number:020}.segment"))
}

#[cfg(unix)]
#[tokio::test]
async fn idle_node_stops_when_its_log_is_deleted() {
    let check = async |log: &str, is_witness| {
        let dir = tempfile::tempdir().unwrap();
        let node = start(dir.path(), is_witness).await.unwrap();
        fs::remove_file(segment(&dir.path().join(log), 1)).unwrap();
        let failure = timeout(TIMEOUT, node.failed()).await.expect(log);
        assert!(failure.exit == Exit::Fatal && failure.text.contains("1.segment was deleted"), "{failure}");
        node.shutdown().await;
    };
    tokio::join!(check("log", false), check("witness/log", true));
}

#[tokio::test]
async fn witness_without_its_log_does_not_start_as_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("witness/0.witness"));
    assert!(start(dir.path(), true).await.unwrap_err().text.contains("the log is missing"));
}

#[tokio::test]
async fn leftovers_of_a_first_start_and_fence_targets_do_not_prevent_one() {
    for names in [
        &["first-start", "of-any-store"][..],
        &["state.redb.new"],
        &["fence-targets", ".fence-targets.12345678.part"],
    ] {
        let dir = tempfile::tempdir().unwrap();
        for name in names {
            write(&dir.path().join(name));
        }
        start_and_stop(dir.path(), false).await;
        assert!(!dir.path().join("first-start").exists());
    }
}

#[tokio::test]
async fn rejoins_neither_move_nor_delete_an_operators_files() {
    for is_witness in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (dir, copy) = (dir.path(), dir.path().join("retired/cluster"));
        let mut id = start_and_stop(dir, is_witness).await;
        let foreign = [
            "fence-targets",
            "a.backup",
            "certs/key",
            "log/node.log",
            "snapshots/a.snapshot",
            "witness/log/notes",
            "log.new/notes",
        ];
        for name in foreign {
            write(&dir.join(name));
        }
        // Earlier releases moved such files.
        write(&copy.join("log/earlier.log"));
        for _ in 0..2 {
            fs::create_dir(copy.with_extension("incomplete")).unwrap();
            let former = std::mem::replace(&mut id, start_and_stop(dir, is_witness).await);
            assert_ne!(id, former);
            assert_eq!(start_and_stop(&copy, is_witness).await, former);
            fs::remove_file(copy.join("node-id.lock")).unwrap();
        }
        for name in foreign.into_iter().chain(["retired/cluster.kept-1/log/earlier.log"]) {
            assert!(dir.join(name).exists(), "{name}");
        }
        assert_eq!(fs::read_dir(dir.join("retired")).unwrap().count(), 2, "an earlier copy was kept");
    }
}

#[tokio::test]
async fn rejoin_keeps_the_check_that_guards_fence_targets() {
    let dir = tempfile::tempdir().unwrap();
    let former = start_and_stop(dir.path(), false).await;
    let check = dir.path().join("fence-check");
    let text =
        r#"{"version":1,"cluster_id":"07","former_members":[],"last_check":{"passed":["127.0.0.1:0"]}}"#;
    fs::write(&check, text).unwrap();
    fs::create_dir_all(dir.path().join("retired/cluster.incomplete")).unwrap();
    assert_ne!(start_and_stop(dir.path(), false).await, former);
    assert!(check.exists());
}

#[tokio::test]
async fn node_without_its_newest_segment_does_not_start_but_is_recovered_up_to_there() {
    let (root, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let [old, new] = ["old", "new"].map(|name| root.path().join(name));
    let node_in = |dir| builder(dir, &address).log_segment_bytes(64 << 10).id(1);
    let node = node_in(&old).initial_members([(1, address.clone())]).start().await.unwrap();
    node.raft().wait(TIMEOUT).leader().await.unwrap();
    for name in ["early", &"a".repeat(40_000), &"b".repeat(40_000), "late"] {
        node.raft().write(add(name, 1)).await.unwrap();
    }
    // Unlike a graceful stop, this builds no snapshot.
    openconsensus::unstable::abort(node.raft()).await;
    node.shutdown().await;
    let log = old.join("log");
    let found = inspect::verify(&ReadOnly::new(&log)).unwrap().unwrap();
    for number in found.segments..=found.segments + found.segments_ready {
        fs::remove_file(segment(&log, number)).unwrap();
    }
    assert!(
        node_in(&old).start().await.unwrap_err().text.contains("2.segment is corrupt: the file is missing")
    );

    let (store, target) = (InMemory::<Counters>::default(), Target::new(&new, &address));
    let survey = Survey::take(&store, std::slice::from_ref(&old), &target).await.unwrap();
    recover(&store, survey.choose().unwrap().unwrap().survivor, OldNodes::Ignore, &target).await.unwrap();
    let node = node_in(&new).start().await.unwrap();
    node.raft().wait(TIMEOUT).leader().await.unwrap();
    assert_eq!(node.raft().write(add("early", 0)).await.unwrap(), 1);
    assert_eq!(node.raft().write(add("late", 0)).await.unwrap(), 0);
    node.shutdown().await;
    inspect::verify(&ReadOnly::new(&log)).expect_err("the survivor was changed");
}
