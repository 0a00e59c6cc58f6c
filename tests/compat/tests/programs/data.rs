//! Data directories and backups that releases wrote open intact, accept writes, and open again.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::program::{Program, SMALL, golden, until};

/// The addresses that `record-data` stored in the memberships.
const ADDRESSES: [&str; 3] = ["127.0.0.1:19471", "127.0.0.1:19472", "127.0.0.1:19473"];
const ADDRESS: &str = ADDRESSES[0];

async fn check(program: &Program, name: &str, serve: &str, client: &str, expected: &str) {
    let serve = format!("{serve} --listen {ADDRESS}");
    let run = async |args| program.run(&format!("{args} {client} {ADDRESS}")).await;
    let mut server = program.serve(name, &serve).await;
    assert_eq!(run("export").await, expected, "{name}");
    run("put later 1").await;
    server.process.kill().await.unwrap();
    let mut server = program.serve(name, &serve).await;
    assert_eq!(run("export").await, format!("{expected}later\t1\n"), "{name}, reopened");
    server.stop().await;
}

/// The data of a release, and the pairs that each of its stores has.
fn unpack(release: &str) -> (TempDir, String) {
    println!("the data of {release}");
    let (directory, archive) = (tempfile::tempdir().unwrap(), golden(release).join("data.tar.xz"));
    let tar = Command::new("tar").arg("-xJf").arg(archive).current_dir(&directory).status();
    assert!(tar.is_ok_and(|status| status.success()), "cannot unpack the golden data: tar and xz are needed");
    let expected = fs::read_to_string(directory.path().join("expected.tsv")).unwrap();
    (directory, expected)
}

#[tokio::test]
async fn released_data_opens_intact() {
    for release in ["ab677ea", "6790a9c"] {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        kv.run("log verify kv-wal-sigterm").await;
        kv.run("log verify kv-wal-sigkill").await;
        kv.run(&format!("restore kv-backup --id 1 --address {ADDRESS} --data-dir restored")).await;
        for name in ["kv-wal-sigterm", "kv-wal-sigkill", "kv-redb-sigterm", "kv-redb-sigkill", "restored"] {
            check(&kv, name, &format!("--id 1 {SMALL}"), "--endpoints", &expected).await;
        }
        let shards = Program::from_env("SHARDS", directory.path());
        for name in ["shards-sigterm", "shards-sigkill"] {
            check(&shards, name, "1", "--hosts", &expected).await;
        }
    }
}

#[tokio::test]
async fn a_released_deployment_of_shards_restarts_recovers_and_restores() {
    let (directory, expected) = unpack("6790a9c");
    let shards = Program::from_env("SHARDS", directory.path());
    shards
        .run(&format!("recover shards-host-1 shards-host-2 --data-dir recovered --address {ADDRESS}"))
        .await;
    check(&shards, "recovered", "1", "--hosts", &expected).await;

    let mut empty = shards.serve("restored", &format!("1 --listen {ADDRESS}")).await;
    shards.run(&format!("restore shards-backup --hosts {ADDRESS}")).await;
    assert_eq!(shards.run(&format!("export --hosts {ADDRESS}")).await, expected);
    empty.stop().await;

    let (shards, hosts) = (&shards, ADDRESSES.join(","));
    let serve = async |(id, address): (u64, &str)| {
        shards.serve(&format!("shards-host-{id}"), &format!("{id} --listen {address} --join {hosts}")).await
    };
    let mut servers = futures::future::join_all((1..).zip(ADDRESSES).map(serve)).await;
    let run =
        async |args| until(args, async || shards.try_run(&format!("{args} --hosts {hosts}")).await).await;
    assert_eq!(run("export").await, expected);
    // The hosts that joined form a quorum in every region.
    servers[0].process.kill().await.unwrap();
    run("txn a=1 z=2").await;
    assert_eq!(run("export").await, format!("a\t1\n{expected}z\t2\n"));
}
