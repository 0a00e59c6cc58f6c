//! An upgrade must not break the lease promises that the previous release has recorded in a file.

use std::fs;
use std::path::Path;
use std::time::Duration;

use openconsensus::Config;
use openconsensus_service::{Error, Exit};
use tokio::time::Instant;

use crate::common::builder;

const GOLDEN: &str = "openconsensus lease promise, version 1\nms 4000\ncrc32 8036b967\n";
const PROMISE: Duration = Duration::from_secs(4);

/// Starts and stops a node. Returns whether the start took as long as the promise.
async fn waits(dir: &Path, election_timeout_ms: u64, drift_ppm: Option<u64>) -> Result<bool, Error> {
    let mut config =
        Config { election_timeout_ms, lease_clock_drift_ppm_max: drift_ppm, ..Config::default() };
    config.tuning.transfer_timeout_ms = 10_000;
    config.tuning.write_stall_timeout_ms = 10_000;
    let began = Instant::now();
    let node = builder(dir, "127.0.0.1:0").wait_to_be_added().config(config).start().await?;
    let has_waited = PROMISE <= began.elapsed();
    node.shutdown().await;
    Ok(has_waited)
}

#[tokio::test(start_paused = true)]
async fn node_waits_once_for_the_promises_of_the_previous_release() {
    for (timeout_ms, drift_ppm) in [(4000, Some(1000)), (150, Some(1000)), (150, None)] {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(waits(dir.path(), 4000, Some(1000)).await, Ok(false));
        fs::write(dir.path().join("lease-promise"), GOLDEN).unwrap();
        for must_wait in [true, false] {
            let has_waited = waits(dir.path(), timeout_ms, drift_ppm).await;
            assert_eq!(has_waited, Ok(must_wait), "{timeout_ms} ms, {drift_ppm:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stored_promise_is_read_as_edited_and_never_guessed() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, file) = (dir.path(), dir.path().join("lease-promise"));
    waits(dir, 4000, Some(1000)).await.unwrap();
    for (text, reason) in [
        (GOLDEN.replace("4000", "1000"), "is corrupt"),
        (String::new(), "is corrupt"),
        (GOLDEN.replace("version 1", "version 2"), "has version 2"),
    ] {
        fs::write(&file, &text).unwrap();
        let error = waits(dir, 150, None).await.unwrap_err();
        assert!(error.exit == Exit::Refused && error.text.contains(reason), "{error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    fs::write(&file, format!("\u{feff}{}\r\n", GOLDEN.replace('\n', "\r\n"))).unwrap();
    assert_eq!(waits(dir, 150, None).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn interrupted_wait_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    waits(dir.path(), 4000, Some(1000)).await.unwrap();
    fs::write(dir.path().join("lease-promise"), GOLDEN).unwrap();
    tokio::time::timeout(PROMISE / 2, waits(dir.path(), 150, None)).await.unwrap_err();
    assert_eq!(waits(dir.path(), 150, None).await, Ok(true));
}
