//! `WalGroups`: what it asks of the application, and which directories it rejects. `examples/sqlite-groups`
//! tests it with power loss.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{assert_matches, fs};

use futures::executor::block_on;
use openconsensus::{DeploymentId, Entry, Groups, LogId, Payload, PostcardCodec, RaftLogStorage, StoreId};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemStateMachine};
use openconsensus_wal::{HostedNode, OpenError, StateMachines, WalGroups};
use tempfile::TempDir;

use crate::helpers::{identity, options};

type Stores = WalGroups<Kv, PostcardCodec, Recorder>;

#[derive(Default)]
struct Recorder {
    calls: Mutex<Vec<String>>,
    fails: AtomicBool,
}

impl Recorder {
    fn record(&self, call: &str, HostedNode { group, id, data, .. }: &HostedNode<Kv>) -> io::Result<()> {
        self.calls.lock().unwrap().push(format!("{call} {group} {id} {}", String::from_utf8_lossy(data)));
        if self.fails.load(Ordering::Relaxed) { Err(io::Error::other("injected")) } else { Ok(()) }
    }
}

impl StateMachines<Kv> for Recorder {
    type StateMachine = MemStateMachine;

    async fn open(&self, node: &HostedNode<Kv>) -> io::Result<MemStateMachine> {
        self.record("open", node).map(|()| MemStateMachine::volatile(&KvDisk::new()))
    }

    async fn delete(&self, node: &HostedNode<Kv>) -> io::Result<()> {
        self.record("delete", node)
    }

    fn check(&self, node: &HostedNode<Kv>) -> io::Result<()> {
        if node.data == b"unknown" { Err(ErrorKind::NotFound.into()) } else { Ok(()) }
    }
}

fn open(dir: &TempDir) -> Result<Stores, OpenError> {
    WalGroups::open_with(dir, &identity(), Recorder::default(), PostcardCodec, &options(1 << 16))
}

fn calls(groups: &Stores) -> Vec<String> {
    std::mem::take(&mut groups.state_machines().calls.lock().unwrap())
}

/// Creates a node with one entry.
fn create(groups: &Stores, group: u64, id: u64, data: &str) {
    let (mut log, _) = block_on(groups.open_with_data(group, id, data.as_bytes())).unwrap();
    block_on(log.append(vec![Entry::new(LogId::new(1, 1), Payload::Blank)].into(), 0)).unwrap();
}

#[test]
fn node_keeps_the_data_that_it_was_created_with() {
    let dir = TempDir::new().unwrap();
    create(&open(&dir).unwrap(), 7, 1, "acme");
    let groups = open(&dir).unwrap();
    block_on(groups.open(7, 1)).unwrap();
    block_on(groups.open_with_data(7, 1, b"other")).unwrap();
    assert_eq!(calls(&groups), ["open 7 1 acme"; 2]);
    assert_eq!(groups.application_data(7), b"acme");
}

#[test]
fn rejected_node_leaves_nothing_to_delete() {
    let dir = TempDir::new().unwrap();
    let groups = open(&dir).unwrap();
    let kind = |data: &[u8]| block_on(groups.open_with_data(7, 1, data)).err().map(|error| error.kind());
    assert_eq!([kind(b"unknown"), kind(&[0; 257])], [ErrorKind::NotFound, ErrorKind::InvalidInput].map(Some));
    block_on(groups.remove(7)).unwrap();
    assert!(calls(&groups).is_empty() && groups.invited(7, 1));
    assert_eq!(kind(&[0; 256]), None);
}

#[test]
fn node_that_failed_to_open_is_listed_and_deleted() {
    let dir = TempDir::new().unwrap();
    let groups = open(&dir).unwrap();
    groups.state_machines().fails.store(true, Ordering::Relaxed);
    assert!(block_on(groups.open_with_data(7, 1, b"acme")).is_err());
    drop(groups);
    let groups = open(&dir).unwrap();
    assert_eq!(block_on(groups.load()).unwrap(), [(7, 1)]);
    (0..2).for_each(|_| block_on(groups.remove(7)).unwrap());
    assert_eq!(calls(&groups), ["delete 7 1 acme"]);
}

#[test]
fn failed_deletion_is_repeated_before_the_next_node_opens() {
    let dir = TempDir::new().unwrap();
    let groups = open(&dir).unwrap();
    // A restore has brought node 1 back, so it is not the first to be removed.
    for id in [1, 2] {
        create(&groups, 7, id, "earlier");
        block_on(groups.remove(7)).unwrap();
    }
    create(&groups, 7, 1, "acme");
    groups.state_machines().fails.store(true, Ordering::Relaxed);
    assert!(block_on(groups.remove(7)).is_err());
    drop(groups);
    let groups = open(&dir).unwrap();
    assert_eq!(block_on(groups.unfinished_removals()).unwrap(), [7]);
    assert!(block_on(groups.load()).unwrap().is_empty() && !groups.invited(7, 1));
    let (log, _) = block_on(groups.open_with_data(7, 3, b"globex")).unwrap();
    assert_eq!(calls(&groups), ["delete 7 1 acme", "open 7 3 globex"]);
    assert_eq!(log.opened_state().last, LogId::ZERO);
}

#[test]
fn open_group_is_neither_opened_again_nor_removed() {
    let dir = TempDir::new().unwrap();
    let groups = open(&dir).unwrap();
    let _stores = block_on(groups.open(7, 1)).unwrap();
    assert_eq!(block_on(groups.open(7, 1)).err().unwrap().kind(), ErrorKind::ResourceBusy);
    assert_eq!(block_on(groups.remove(7)).unwrap_err().kind(), ErrorKind::ResourceBusy);
    assert_eq!(calls(&groups), ["open 7 1 "]);
    assert_matches!(open(&dir), Err(OpenError::Locked { .. }));
}

#[test]
fn rejects_a_missing_corrupt_or_newer_part() {
    let rejects = |cause: &str, damage: &dyn Fn(&Path) -> io::Result<()>| {
        let dir = TempDir::new().unwrap();
        create(&open(&dir).unwrap(), 7, 1, "acme");
        damage(dir.path()).unwrap();
        // The first attempt must not make the second one succeed.
        for _ in 0..2 {
            let error = open(&dir).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    };
    rejects("the log is missing", &|dir| fs::remove_dir_all(dir.join("log")));
    rejects("it lacks group 7", &|dir| fs::remove_dir_all(dir.join("registry")));
    rejects("it lacks group 7", &|dir| fs::remove_file(dir.join("registry/7.group")));
    rejects("the file is missing", &|dir| fs::remove_file(dir.join("registry/host")));
    rejects("checksum", &|dir| fs::write(dir.join("registry/7.group"), ""));
    rejects("checksum", &|dir| {
        fs::copy(dir.join("registry/7.group"), dir.join("registry/8.group")).map(drop)
    });
    rejects("version 2 of the registry", &|dir| fs::write(dir.join("registry/host"), file("host", 2, b"")));
}

/// A file as FORMAT.md specifies it.
fn file(name: &str, version: u8, body: &[u8]) -> Vec<u8> {
    let bytes = [b"OCGROUPS", &[version, 0, 0, 0][..], body].concat();
    let checksum = crc32fast::hash(&[name.as_bytes(), &bytes].concat());
    [bytes, checksum.to_le_bytes().into()].concat()
}

#[test]
fn golden_registry_opens_and_matches_a_fresh_one() {
    let golden = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/registry-1"));
    let dir = TempDir::new().unwrap();
    let (groups, registry) = (open(&dir).unwrap(), dir.path().join("registry"));
    create(&groups, 7, 1, "earlier");
    block_on(groups.remove(7)).unwrap();
    create(&groups, 7, 1001, "acme");
    create(&groups, 8, 1, "globex");
    groups.state_machines().fails.store(true, Ordering::Relaxed);
    block_on(groups.remove(8)).unwrap_err();
    block_on(groups.set_deployment(DeploymentId::new(5))).unwrap();
    let ids = [groups.store_id().bits(), 5].map(u128::to_le_bytes).concat();
    assert_eq!(fs::read(registry.join("host")).unwrap(), file("host", 1, &ids));
    drop(groups);
    for name in ["7.group", "8.group"] {
        assert_eq!(fs::read(registry.join(name)).unwrap(), fs::read(golden.join(name)).unwrap(), "{name}");
    }
    fs::copy(golden.join("host"), registry.join("host")).unwrap();
    let groups = open(&dir).unwrap();
    assert_eq!((groups.store_id(), groups.deployment()), (StoreId::new(1 << 100 | 3), DeploymentId::new(5)));
    assert_eq!(
        (block_on(groups.load()).unwrap(), groups.application_data(7)),
        (vec![(7, 1001)], b"acme".into())
    );
    assert_eq!((groups.was_removed(7, 1), block_on(groups.unfinished_removals()).unwrap()), (true, vec![8]));
}
