//! The directories of a host keep each group's node, application data and whole hard state.

use std::io;
use std::path::Path;

use openconsensus::{Entry, Groups, HardState, LogId, MessagePackCodec, Payload, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemStateMachine};
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{GroupsOptions, RedbGroups};
use openconsensus_wal::{HostedNode, StateMachines, WalGroups};

use crate::stores::{identity, redb_stores, unpack, wal};

const RELEASES: [&str; 1] = ["0fd09305"];

struct InMemory;

impl StateMachines<Kv> for InMemory {
    type StateMachine = MemStateMachine;

    async fn open(&self, _: &HostedNode<Kv>) -> io::Result<MemStateMachine> {
        Ok(MemStateMachine::volatile(&KvDisk::new()))
    }

    async fn delete(&self, _: &HostedNode<Kv>) -> io::Result<()> {
        Ok(())
    }
}

/// It has every field of version 2.
fn hard_state() -> HardState<Kv> {
    const JSON: &str = r#"{
        "term": 4, "voted_for": 2, "commit": 1, "store": 1237940039285380274899124224,
        "cluster": 1267650600228229401496703205376, "promise_ms": 150,
        "contradicted_at": { "term": 4, "index": 9 }, "diverged_at": 1, "forfeited_ms": 600
    }"#;
    serde_json::from_str(JSON).unwrap()
}

async fn fill(log: &mut impl RaftLogStorage<Kv>) {
    log.load().await.unwrap();
    log.append(vec![Entry::new(LogId::new(1, 1), Payload::Blank)].into(), 0).await.unwrap();
    log.save_hard_state(hard_state()).await.unwrap();
}

async fn assert_filled(log: &mut impl RaftLogStorage<Kv>) {
    let found = log.load().await.unwrap();
    assert_eq!((found.hard_state, found.last), (hard_state(), LogId::new(1, 1)));
}

/// With `RECORD_STORES` set, writes the directory there instead.
async fn check<G: Groups<Kv>>(name: &str, open: impl Fn(&Path) -> G) {
    if let Some(root) = std::env::var_os("RECORD_STORES") {
        let groups = open(&Path::new(&root).join(name));
        groups.open_with_data(7, 1, b"earlier").await.unwrap();
        groups.remove(7).await.unwrap();
        return fill(&mut groups.open_with_data(7, 1001, b"acme").await.unwrap().0).await;
    }
    for release in RELEASES {
        let golden = unpack(release, name);
        for nodes in [&[(7, 1001)][..], &[(7, 1001), (8, 1)]] {
            let groups = open(&golden.path().join(name));
            assert_eq!(groups.load().await.unwrap(), nodes, "{name} of {release}");
            assert_eq!((groups.application_data(7), groups.was_removed(7, 1)), (b"acme".into(), true));
            assert_filled(&mut groups.open(7, 1001).await.unwrap().0).await;
            groups.open_with_data(8, 1, b"globex").await.unwrap();
        }
    }
}

#[tokio::test]
async fn the_registry_of_wal_groups_opens_intact() {
    let open =
        |path: &Path| WalGroups::open_with(path, &identity(), InMemory, MessagePackCodec, &wal()).unwrap();
    check("wal-groups", open).await;
}

#[tokio::test]
async fn redb_groups_with_application_data_open_intact() {
    let options = GroupsOptions::default().wal(wal());
    let open = |path: &Path| {
        RedbGroups::open_with(path, &identity(), KvApplication, MessagePackCodec, &options).unwrap()
    };
    check("groups-with-data", open).await;
}

/// The hosts above have it in the WAL.
#[tokio::test]
async fn a_whole_hard_state_in_the_redb_log_opens_intact() {
    const NAME: &str = "redb-log-hard-state";
    let open = |root: &Path| redb_stores(&root.join(NAME)).open_in_redb(KvApplication).unwrap();
    if let Some(root) = std::env::var_os("RECORD_STORES") {
        return fill(&mut open(root.as_ref()).0).await;
    }
    for release in RELEASES {
        assert_filled(&mut open(unpack(release, NAME).path()).0).await;
    }
}
