//! A process that writes, builds snapshots and purges its log is killed at random moments, and loses no
//! acknowledged write.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus::Stamp;
use openconsensus_snapshot_store::State;
use serde::{Deserialize, Serialize};

use crate::helpers::{Node, TIMEOUT};

/// When this environment variable is set, the test runs as the child process that gets killed.
const CHILD_DIR: &str = "SNAPSHOT_STORE_CHILD_DIR";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Numbers(Vec<u64>);

impl State for Numbers {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, number: &u64, _: Stamp) {
        self.0.push(*number);
    }
}

/// Appends 0, 1, 2 and so on, and prints each length that was acknowledged.
async fn write_and_compact(dir: &Path) {
    let node = Node::<Numbers>::alone(dir).await;
    let first = node.state().await.0.len() as u64;
    let writing = async {
        for number in first..u64::MAX {
            node.raft.write(number).await.unwrap();
            println!("\nacknowledged {}", number + 1);
        }
    };
    let compacting = async {
        loop {
            node.compact().await;
        }
    };
    futures::future::select(Box::pin(writing), Box::pin(compacting)).await;
}

#[tokio::test]
async fn a_killed_node_keeps_every_acknowledged_write_once() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        return tokio::time::timeout(TIMEOUT, write_and_compact(dir.as_ref())).await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let rounds = std::env::var("KILLS").map_or(12, |kills| kills.parse().unwrap());
    for round in 0..rounds {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--nocapture", "--exact", "kill::a_killed_node_keeps_every_acknowledged_write_once"])
            .env(CHILD_DIR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut lengths = lines.filter_map(|line| line.strip_prefix("acknowledged ")?.parse::<usize>().ok());
        let seen = lengths.nth(2 + round % 8).expect("the child stopped");
        std::thread::sleep(Duration::from_micros(fastrand::u64(0..5000))); // paces the kill
        child.kill().unwrap();
        child.wait().unwrap();
        let acknowledged = lengths.last().unwrap_or(seen);

        let node = Node::<Numbers>::alone(dir.path()).await;
        let Numbers(numbers) = node.state().await;
        node.raft.shutdown().await;
        assert!((acknowledged..=acknowledged + 1).contains(&numbers.len()), "{acknowledged}: {numbers:?}");
        assert!(numbers.iter().copied().eq(0..numbers.len() as u64), "{numbers:?}");
    }
}
