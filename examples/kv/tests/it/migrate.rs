//! `kv migrate` on data directories of the first release. `stores/migrate/golden/make.sh` describes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kv::client::{Client, ClientOptions};
use openconsensus_service::proto::{ADMIN_SERVICE, MemberResponse, MoveMemberRequest};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::nodes::{Cluster, CommandResult, Node, kv, until};

const ID: &str = "6f1c1b0e-52f4-4a55-9d0b-3a1f0c7e9b21";
const MISTYPED_ID: &str = "6f1c1b0e-52f4-4a55-9d0b-3a1f0c7e9b12";

fn golden() -> TempDir {
    let dir = TempDir::new().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../stores/migrate/golden/format-1.tar.gz");
    assert!(
        std::process::Command::new("tar")
            .args(["-xzf", archive])
            .current_dir(&dir)
            .status()
            .unwrap()
            .success()
    );
    dir
}

fn migrate(node: &Node, extra: &[&str]) -> CommandResult {
    kv(&[&["migrate", "--data-dir", node.dir.to_str().unwrap()], extra].concat())
}

/// The content of every file under `path`.
pub(crate) fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => [(path.into(), fs::read(path).unwrap())].into(),
    }
}

#[test]
fn a_single_node_is_rejected_unchanged_and_has_all_keys_after_migration() {
    let golden = golden();
    let expected = fs::read_to_string(golden.path().join("single.tsv")).unwrap();
    for name in ["wal", "redb", "wal-killed", "redb-killed"] {
        let mut node = Node::new(golden.path(), 1);
        fs::rename(golden.path().join(name), &node.dir).unwrap();
        let (dir, before) = (node.dir.to_str().unwrap(), files(&node.dir));
        let advice = format!("`kv migrate --data-dir {dir}`");
        node.start_fails(&[]).fails(5, &advice);
        let new = format!("{dir}-new");
        kv(&["recover", dir, "--data-dir", &new, "--address", &node.address, "--yes"]).fails(5, &advice);
        if name.starts_with("wal") {
            let verified = kv(&["log", "verify", dir]);
            assert_eq!(verified.out, "unsupported\n");
            verified.fails(1, &advice);
        }
        assert!(before == files(&node.dir), "{name} changed");
        assert!(migrate(&node, &[]).ok().contains("is migrated"));
        node.start(&["--election-timeout-ms", "200"]);
        migrate(&node, &[]).fails(5, "in use");
        assert!(node.kv(&["export"]).ok() == expected, "{name} differs");
        node.kv(&["put", "later", "1"]).ok();
        node.kill();
        assert!(migrate(&node, &[]).ok().contains("already in the current format"));
        migrate(&node, &["--undo"]).fails(5, "could lose acknowledged writes");
        node.start(&["--election-timeout-ms", "200"]);
        assert_eq!(node.kv(&["get", "later"]).ok(), "1\n");
        node.kill();
        fs::remove_dir_all(&node.dir).unwrap();
    }
}

#[test]
fn interrupted_migration_blocks_start_until_repeated() {
    let golden = golden();
    let node = Node::new(golden.path(), 1);
    fs::rename(golden.path().join("wal"), &node.dir).unwrap();
    migrate(&node, &[]).ok();
    fs::create_dir(node.dir.join("migration.new")).unwrap();
    fs::rename(node.dir.join("state.redb"), node.dir.join("migration.new/state.redb")).unwrap();
    node.start_fails(&[]).fails(5, "a migration was interrupted");
    assert!(migrate(&node, &[]).ok().contains("is migrated"));
}

fn old_cluster(name: &str) -> Cluster {
    let directory = golden();
    Cluster {
        nodes: (1..=4).map(|id| Node::new(&directory.path().join(name), id)).collect(),
        folder: directory,
    }
}

/// The stored addresses may be taken on this machine, so peers are reached at free ones.
fn start(cluster: &mut Cluster, id: usize) {
    let list = cluster.list();
    cluster.nodes[id - 1].start(&["--peer-via", &list, "--election-timeout-ms", "1000"]);
}

/// Stores the new addresses, without following a redirect to an old one.
fn move_members(cluster: &Cluster) {
    let runtime = Runtime::new().unwrap();
    let mut endpoints = cluster.nodes[..3].iter().map(|node| format!("http://{}", node.address)).cycle();
    for node in &cluster.nodes[..3] {
        until("a new address", || {
            runtime.block_on(async {
                let endpoint = tonic::transport::Channel::from_shared(endpoints.next().unwrap()).unwrap();
                let request = MoveMemberRequest { id: node.id, address: node.address.clone() };
                let mut grpc = tonic::client::Grpc::new(endpoint.connect_lazy());
                grpc.ready().await.map_err(|error| error.to_string())?;
                let path = format!("/{ADMIN_SERVICE}/MoveMember").parse().unwrap();
                let codec = tonic_prost::ProstCodec::<_, MemberResponse>::default();
                let response = grpc.unary(tonic::Request::new(request), path, codec).await;
                let failure = response.map_err(|status| status.to_string())?.into_inner().failure;
                failure.map_or(Ok(()), |failure| Err(failure.text))
            })
        });
    }
}

fn wait_for_content(node: &Node, expected: &str) {
    until("the migrated keys", || {
        let found = node.kv(&["scan", "--local", "--limit", "0"]).out;
        if found == expected {
            Ok(())
        } else {
            Err(format!("node {} has {} keys", node.id, found.lines().count()))
        }
    });
}

#[test]
fn a_cluster_with_a_lagging_member_survives_a_forgotten_and_a_mistyped_id() {
    let mut cluster = old_cluster("cluster");
    // Node 1 has the longest log, so it wins against node 3 and commits its last entry.
    let expected =
        fs::read_to_string(cluster.folder.path().join("cluster.tsv")).unwrap() + "uncommitted\t1\n";
    for (node, id) in cluster.nodes.iter().zip([ID, MISTYPED_ID, ID]) {
        migrate(node, &[]).fails(2, "--cluster-id on every member");
        migrate(node, &["--cluster-id", &id[1..]]).fails(2, "32 hexadecimal digits");
        migrate(node, &["--cluster-id", id]).ok();
    }
    (1..=3).for_each(|id| start(&mut cluster, id));
    wait_for_content(&cluster.nodes[2], &expected);
    move_members(&cluster);
    let (runtime, mistyped) = (Runtime::new().unwrap(), &mut cluster.nodes[1]);
    until("node 2 to reject its leader", || {
        let status = runtime.block_on(async {
            Client::new(vec![], ClientOptions::default()).status(&mistyped.address).await
        });
        status.map_err(|error| error.to_string())?.stranger.ok_or_else(|| "no message yet".into())
    });
    mistyped.kill();
    migrate(mistyped, &["--cluster-id", ID]).fails(5, "kv migrate --undo");
    migrate(mistyped, &["--undo"]).ok();
    migrate(mistyped, &["--cluster-id", ID]).ok();
    start(&mut cluster, 2);
    cluster.nodes[0].kv(&["put", "with-three", "1"]).ok();
    for node in &cluster.nodes[..3] {
        wait_for_content(node, &format!("{expected}with-three\t1\n"));
    }
    cluster.nodes[0].kill();
    cluster.nodes[1].kv(&["put", "without-node-1", "1"]).ok();
}

#[test]
fn a_cluster_completes_joint_consensus_after_migration_and_accepts_a_new_member() {
    let mut cluster = old_cluster("joint");
    for id in 1..=3 {
        migrate(&cluster.nodes[id - 1], &["--cluster-id", ID]).ok();
        start(&mut cluster, id);
    }
    move_members(&cluster);
    let list = cluster.list();
    cluster.nodes[3].start(&["--join", "--peer-via", &list]);
    cluster.nodes[0].kv(&["member", "add", &format!("4={}", cluster.nodes[3].address)]).ok();
    assert_eq!(cluster.nodes[0].kv(&["member", "list"]).ok().matches("voter").count(), 3);
    let expected = fs::read_to_string(cluster.folder.path().join("joint.tsv")).unwrap();
    cluster.nodes.iter().for_each(|node| wait_for_content(node, &expected));
}
