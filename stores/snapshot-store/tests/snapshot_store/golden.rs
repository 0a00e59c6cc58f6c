//! Golden files still open, and the same state is still written as the same bytes.
//!
//! `RECORD=1` creates the directory for a new format version. Existing golden files never change.

use std::collections::BTreeMap;
use std::path::Path;
use std::{assert_matches, fs};

use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, MessagePackCodec, Payload, RaftStateMachine, SessionId,
    SessionWrite, Stamp,
};
use openconsensus_snapshot_store::{Backup, State};
use serde::{Deserialize, Serialize};

use crate::helpers::{Node, image, open, restore, snapshot_file, write_image};

const WRITE: SessionWrite =
    SessionWrite { session: SessionId { after: 0, random: 7 }, number: 1, oldest_open: 1 };

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Stock {
    items: BTreeMap<String, u64>,
}

impl State for Stock {
    type Command = (String, u64);
    type Response = u64;

    fn apply(&mut self, (item, count): &Self::Command, _: Stamp) -> u64 {
        let total = self.items.entry(item.clone()).or_default();
        *total += count;
        *total
    }
}

async fn record(golden: &Path, is_compacted: bool) {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Stock>::alone(dir.path()).await;
    node.raft.write_in_session(WRITE, ("bolt".into(), 3)).await.unwrap();
    node.raft.write(("nut".into(), 5)).await.unwrap();
    if is_compacted {
        node.compact().await;
    }
    node.raft.write(("bolt".into(), 4)).await.unwrap();
    openconsensus::unstable::abort(&node.raft).await;
    write_image(&image(dir.path()), golden);
}

#[tokio::test]
async fn version_1_reads_and_writes_golden_bytes() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/1");
    if std::env::var_os("RECORD").is_some() && !golden.exists() {
        record(&golden, true).await;
    }
    let dir = restore(&image(&golden));
    let (log, mut state) = open::<Stock>(dir.path(), 1).unwrap();
    state.build_snapshot().await.unwrap();
    drop((log, state));
    assert_eq!(fs::read(snapshot_file(dir.path())).unwrap(), fs::read(snapshot_file(&golden)).unwrap());

    let dir = restore(&image(&golden));
    let node = Node::<Stock>::alone(dir.path()).await;
    let items = BTreeMap::from([("bolt".into(), 7), ("nut".into(), 5)]);
    assert_eq!(node.state().await.items, items);
    // The retry either finds its session expired or gets the cached response. It is never applied again.
    let retried = node.raft.write_in_session(WRITE, ("bolt".into(), 3)).await;
    assert_matches!(retried, Ok(3) | Err(openconsensus::WriteError::SessionOver));
    assert_eq!(node.state().await.items, items);
}

#[tokio::test]
async fn version_2_reads_and_writes_golden_bytes() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/2");
    if std::env::var_os("RECORD").is_some() && !golden.exists() {
        record(&golden, false).await;
    }
    let new = tempfile::tempdir().unwrap();
    drop(open::<Stock>(new.path(), 1).unwrap());
    let [written, expected] = [new.path(), &golden].map(|dir| fs::read(dir.join("snapshot-store")).unwrap());
    assert_eq!(written, expected);

    let dir = restore(&image(&golden));
    let items = BTreeMap::from([("bolt".into(), 7), ("nut".into(), 5)]);
    assert_eq!(Node::<Stock>::alone(dir.path()).await.state().await.items, items);
}

#[tokio::test]
async fn snapshot_with_supplement_reads_and_writes_golden_bytes() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Nested(Vec<Option<Option<()>>>);
    const VALUES: [Option<Option<()>>; 3] = [Some(None), None, Some(Some(()))];
    impl State for Nested {
        type Command = ();
        type Response = ();

        fn apply(&mut self, (): &(), _: Stamp) {
            self.0 = VALUES.into();
        }
    }
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/supplement.snapshot");
    let [dir, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (_log, mut state) = open::<Nested>(dir.path(), 1).unwrap();
    let entries = vec![Entry::new(LogId::new(1, 1), Payload::Command(()))];
    state.apply(ApplyBatch::new(&AppliedState::default(), entries.into())).await.unwrap();
    state.build_snapshot().await.unwrap();
    let written = fs::read(snapshot_file(dir.path())).unwrap();
    if std::env::var_os("RECORD").is_some() && !golden.exists() {
        fs::write(&golden, &written).unwrap();
    }
    assert_eq!(written, fs::read(&golden).unwrap());

    let (_log, mut state) = open::<Nested>(restored.path(), 1).unwrap();
    let backup = Backup::open_with_codec(&golden, MessagePackCodec).unwrap();
    state.install_snapshot(backup.snapshot().unwrap()).await.unwrap();
    assert_eq!(state.reader().read(Nested::clone).unwrap().0, VALUES);
}
