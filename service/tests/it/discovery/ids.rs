//! Generated ids, and the data directory of a node that has one.

use std::fs;
use std::path::Path;

use clap::Parser;
use openconsensus_service::cli::ServeArgs;
use openconsensus_service::{Error, Exit, InMemory};

use crate::common::{Counters, TIMEOUT, addresses, builder};

/// Version 1 of the file.
const GOLDEN: &str = "openconsensus node id, version 1\nid 123456789012\ncrc32 c23b565d\n";
const GOLDEN_ID: u64 = 123_456_789_012;
const ANY_PORT: &str = "127.0.0.1:0";

async fn start(dir: &Path, id: Option<u64>) -> Result<u64, Error> {
    let builder =
        id.into_iter().fold(builder(dir, ANY_PORT).wait_to_be_added(), |builder, id| builder.id(id));
    let node = builder.start().await?;
    let id = node.id();
    node.shutdown().await;
    Ok(id)
}

#[tokio::test]
async fn id_lasts_as_long_as_the_stores() {
    let (dir, wiped) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let id = start(dir.path(), None).await.unwrap();
    assert!(id < 1_000_000_000_000);
    assert_eq!(start(dir.path(), None).await, Ok(id));

    fs::copy(dir.path().join("node-id"), wiped.path().join("node-id")).unwrap();
    fs::write(wiped.path().join("node-id.new"), "torn").unwrap();
    assert_ne!(start(wiped.path(), None).await.unwrap(), id);
}

#[tokio::test]
async fn id_file_is_read_as_edited_and_repaired_from_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, file) = (dir.path(), dir.path().join("node-id"));
    start(dir, Some(GOLDEN_ID)).await.unwrap();
    assert!(!file.exists());
    assert_eq!(start(dir, None).await, Ok(GOLDEN_ID));

    let edited = format!("\u{feff}{}\r\n", GOLDEN.replace('\n', "\r\n"));
    for (before, after) in
        [(edited.as_str(), edited.as_str()), (&GOLDEN.replace("9012", "9013"), GOLDEN), ("", GOLDEN)]
    {
        fs::write(&file, before).unwrap();
        assert_eq!(start(dir, None).await, Ok(GOLDEN_ID));
        assert_eq!(fs::read_to_string(&file).unwrap(), after);
    }
    fs::write(&file, GOLDEN.replace("version 1", "version 2")).unwrap();
    assert!(start(dir, None).await.unwrap_err().text.contains("has version 2"));

    fs::remove_file(&file).unwrap();
    fs::remove_dir_all(dir.join("log")).unwrap();
    assert!(start(dir, None).await.unwrap_err().text.contains("start with --id"));
}

#[tokio::test]
async fn one_of_two_concurrent_starts_wins() {
    let dir = tempfile::tempdir().unwrap();
    let builder = builder(dir.path(), ANY_PORT).wait_to_be_added();
    let ((Ok(node), Err(error)) | (Err(error), Ok(node))) = tokio::join!(builder.start(), builder.start())
    else {
        panic!("both starts succeeded, or both failed");
    };
    assert!(error.text.contains("in use"), "{error}");
    let id = node.id();
    node.shutdown().await;
    assert!(fs::read_to_string(dir.path().join("node-id")).unwrap().contains(&format!("id {id}\n")));
}

#[tokio::test]
async fn interrupted_retirement_is_finished_and_spares_other_clusters() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, retired) = (dir.path(), dir.path().join("retired"));
    let id = start(dir, None).await.unwrap();
    for name in ["same.incomplete", "same/state.fjall", "other/log"] {
        fs::create_dir_all(retired.join(name)).unwrap();
    }
    fs::rename(dir.join("log"), retired.join("same.incomplete/log")).unwrap();

    assert_ne!(start(dir, None).await.unwrap(), id);
    assert!(!retired.join("same/state.fjall").exists() && retired.join("other/log").exists());
    assert_eq!(start(&retired.join("same"), None).await, Ok(id));
}

#[tokio::test]
async fn unusable_settings_are_usage_errors() {
    let dir = tempfile::tempdir().unwrap();
    let builder = || builder(dir.path(), ANY_PORT);
    for (builder, says) in [
        (builder(), "has no data: list the addresses of all nodes with --peers"),
        (builder().peers(["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:1"]), "has 127.0.0.1:1 twice"),
        (builder().peers(["0.0.0.0:1"]), "cannot connect"),
        (builder().peers([""; 0]), "is empty"),
        (builder().initial_members([(1, "127.0.0.1:1".into())]), "needs --id"),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(error.exit == Exit::Usage && error.text.contains(says), "{error}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    serve: ServeArgs<Counters>,
}

#[tokio::test]
async fn serve_needs_only_peers() {
    let (dir, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let parse = |more: &[&str]| {
        let common = ["serve", "--disk-reserve-bytes", "0", "--data-dir", dir.path().to_str().unwrap()];
        Line::try_parse_from([&common, &["--listen", &address, "--peers"][..], more].concat())
    };
    for wrong in
        [&["127.0.0.1:1", "--join"][..], &["127.0.0.1:1", "--init", "1=127.0.0.1:1"], &["127.0.0.1:1,"]]
    {
        assert!(parse(wrong).is_err(), "{wrong:?}");
    }
    let builder = parse(&[&format!(" {address}")]).unwrap().serve.builder(InMemory::default()).unwrap();
    let node = builder.start().await.unwrap();
    assert_eq!(node.raft().wait(TIMEOUT).leader().await.unwrap(), node.id());
    node.shutdown().await;
}
