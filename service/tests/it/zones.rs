//! Witnesses, zones and compression in a service.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use openconsensus_harness::poll;
use openconsensus_service::process::progress::Progress;
use openconsensus_service::repair::BackupFile;
use openconsensus_service::{Admin, Client, InMemory, Node, NodeBuilder, Program};

use crate::common::{Counters, INTERVAL, TIMEOUT, add, addresses, builder, options};

/// Three nodes that find each other by address, in the zones a, b and c. The last is a witness.
fn builders(dir: &Path, addresses: &[String]) -> Vec<NodeBuilder<Counters>> {
    let node = |(zone, address): (&str, &String)| {
        let builder = builder(&dir.join(zone), address).peers(addresses).zone(zone).compress();
        if zone == "c" { builder.witness() } else { builder }
    };
    ["a", "b", "c"].into_iter().zip(addresses).map(node).collect()
}

async fn start_all(builders: &[NodeBuilder<Counters>], admin: &Admin) -> Vec<Node<Counters>> {
    let mut nodes = Vec::new();
    for builder in builders {
        nodes.push(builder.start().await.unwrap());
    }
    let all_zones = async || {
        admin.zones().await.ok().filter(|zones| zones.zones.len() == 3).ok_or("not all zones are recorded")
    };
    poll(TIMEOUT, INTERVAL, all_zones).await.unwrap();
    nodes
}

#[tokio::test]
async fn a_cluster_with_a_witness_outlives_a_zone() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(3));
    let (builders, admin) = (builders(dir.path(), &addresses), Admin::new(addresses.clone(), options()));
    let mut nodes = start_all(&builders, &admin).await;
    let kinds: BTreeSet<_> =
        admin.member_list().await.unwrap().members.into_iter().map(|member| member.kind).collect();
    assert_eq!(kinds, ["voter".into(), "witness".into()].into());

    // The client starts at the witness.
    let client = Client::<Counters>::with_options(addresses.iter().rev(), options());
    assert_eq!(client.write(&add("n", 1)).await.unwrap(), 1);
    admin.set_commit_zones(2).await.unwrap();
    let losses: Vec<_> = admin.zones().await.unwrap().zones.into_iter().map(|zone| zone.loss).collect();
    assert_eq!(losses, ["blocks_writes", "blocks_writes", "survives"]);

    nodes.remove(0).shutdown().await;
    let impatient = client.with_timeout(Duration::from_millis(500));
    let rejected = async || {
        impatient
            .write(&add("other", 1))
            .await
            .err()
            .filter(|error| error.to_string().contains("requires 2 zones"))
            .ok_or("no cause")
    };
    poll(TIMEOUT, INTERVAL, rejected).await.unwrap();
    let reported = async || {
        let conditions = admin.any_status().await.unwrap().conditions;
        conditions.iter().any(|text| text.contains("no member responds in zone a")).ok_or(conditions)
    };
    poll(TIMEOUT, INTERVAL, reported).await.unwrap();
    for _ in 0..2 {
        admin.set_commit_zones(1).await.unwrap();
    }
    assert_eq!(client.write(&add("n", 1)).await.unwrap(), 2);

    // The quorum now needs the witness, which restarts from its own snapshot.
    admin.snapshot(&addresses[2]).await.unwrap();
    nodes.pop().unwrap().shutdown().await;
    let as_full = builder(&dir.path().join("c"), &addresses[2]).start().await.unwrap_err();
    assert!(as_full.text.contains("start it with --witness"), "{as_full}");
    let as_witness = builder(&dir.path().join("a"), &addresses[0]).witness().start().await.unwrap_err();
    assert!(as_witness.text.contains("start it without --witness"), "{as_witness}");
    nodes.push(builders[2].start().await.unwrap());
    assert_eq!(client.write(&add("n", 1)).await.unwrap(), 3);
    assert_eq!(client.query(&"n".to_owned()).await.unwrap(), 3);
    assert!(nodes[1].query("n".into()).await.unwrap_err().to_string().contains("witness"));
    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test]
async fn a_compressed_backup_is_smaller_and_verified() {
    type File = BackupFile<InMemory<Counters>>;
    let cluster = crate::common::Cluster::start(1, |builder| builder).await;
    let client = Client::<Counters>::with_options(&cluster.addresses, options());
    client.write(&add(&"long".repeat(10_000), 1)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (path, parts) = (dir.path().join("backup"), cluster.admin().backup_from_any().await.unwrap());
    let saved =
        File::download_compressed(parts, &path, &Counters::PROFILE, &Progress::hidden()).await.unwrap();
    assert!(saved.size_bytes < 1000, "{saved}");
    assert_eq!(*File::open(&path, &Counters::PROFILE).unwrap().info(), saved);

    let whole = std::fs::read(&path).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for corrupt in [&whole[..whole.len() - 1], &flipped] {
        std::fs::write(&path, corrupt).unwrap();
        let error = File::open(&path, &Counters::PROFILE).map(drop).unwrap_err();
        assert!(error.text.contains("is not a valid backup: cannot decompress"), "{error}");
    }
    cluster.shutdown().await;
}
