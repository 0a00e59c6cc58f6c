//! Data directories and a backup that ab677ea wrote open whole, accept writes, and open again.

use std::fs;
use std::process::Command;

use crate::program::{Program, SMALL, golden};

/// The address that `record-data` stored in the memberships.
const ADDRESS: &str = "127.0.0.1:19471";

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

#[tokio::test]
async fn released_data_opens_whole() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let tar =
        Command::new("tar").arg("-xJf").arg(golden("ab677ea/data.tar.xz")).current_dir(directory).status();
    assert!(tar.is_ok_and(|status| status.success()), "cannot unpack the golden data: tar and xz are needed");
    let expected = fs::read_to_string(directory.join("expected.tsv")).unwrap();

    let kv = Program::from_env("KV", directory);
    kv.run("log verify kv-wal-sigterm").await;
    kv.run("log verify kv-wal-sigkill").await;
    kv.run(&format!("restore kv-backup --id 1 --address {ADDRESS} --data-dir restored")).await;
    for name in ["kv-wal-sigterm", "kv-wal-sigkill", "kv-redb-sigterm", "kv-redb-sigkill", "restored"] {
        check(&kv, name, &format!("--id 1 {SMALL}"), "--endpoints", &expected).await;
    }
    let shards = Program::from_env("SHARDS", directory);
    for name in ["shards-sigterm", "shards-sigkill"] {
        check(&shards, name, "1", "--hosts", &expected).await;
    }
}
