//! `kv` is killed after each step of a first start, a rejoin, a restore and a recovery.

#![cfg(target_os = "linux")]

use std::assert_matches;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::nodes::{Cluster, Node, kv, shared_library};

struct Killer {
    root: TempDir,
    shim: PathBuf,
}

impl Killer {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let shim = shared_library(root.path(), include_str!("../../../../../service/tests/it/node/kill.c"));
        Self { root, shim }
    }

    /// Returns whether `kv` was killed after `step`, and did not finish or become ready first.
    fn kills(&self, args: &[&str], step: u32) -> bool {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
        command.args(args).env("LD_PRELOAD", &self.shim).env("KILL_AFTER", step.to_string());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let is_ready = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .any(|line| line.unwrap().starts_with("ready"));
        if is_ready {
            child.kill().unwrap();
        }
        let status = child.wait().unwrap();
        assert_matches!(status.code(), None | Some(0), "{args:?}, step {step}: {status}");
        let is_killed = !is_ready && status.signal().is_some();
        assert!(is_killed || 10 < step, "the shim saw only {step} steps");
        is_killed
    }
}

#[test]
#[ignore = "needs cc"]
fn node_that_is_killed_at_any_step_of_a_first_start_or_rejoin_starts_again() {
    let killer = Killer::new();
    let mut node = Node::new(killer.root.path(), 1);
    let (dir, address) = (node.dir.to_str().unwrap().to_owned(), node.address.clone());
    for kind in [&["--log-store", "wal"][..], &["--log-store", "redb"], &["--witness"]] {
        let flags =
            [&["--join", "--log-segment-bytes", "65536", "--disk-reserve-bytes", "4096"], kind].concat();
        let args = [&["serve", "--id", "1", "--listen", &address, "--data-dir", &dir], &flags[..]].concat();
        for is_rejoin in [false, true] {
            for step in 1.. {
                if is_rejoin {
                    node.start(&flags);
                    node.kill();
                    fs::write(node.dir.join("backup"), "mine").unwrap();
                    fs::create_dir_all(node.dir.join("retired/cluster.incomplete")).unwrap();
                }
                let is_killed = killer.kills(&args, step);
                node.start(&flags);
                node.kill();
                assert_eq!(
                    ["backup", "retired/cluster"].map(|name| node.dir.join(name).exists()),
                    [is_rejoin; 2]
                );
                fs::remove_dir_all(&node.dir).unwrap();
                if !is_killed {
                    break;
                }
            }
        }
    }
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

#[test]
#[ignore = "needs cc"]
fn restore_or_recovery_that_is_killed_at_any_step_never_starts_incomplete_and_can_be_repeated() {
    let (killer, mut cluster) = (Killer::new(), Cluster::start(1, &[]));
    let backup = killer.root.path().join("backup");
    cluster.kv(&["put", "k", "v"]).ok();
    cluster.kv(&["backup", backup.to_str().unwrap()]).ok();
    cluster.nodes[0].terminate();
    let mut node = Node::new(killer.root.path(), 1);
    let (dir, address) = (node.dir.clone(), node.address.clone());
    let target = ["--address", &address, "--data-dir", dir.to_str().unwrap()];
    let restore = [&["restore", backup.to_str().unwrap(), "--id", "1"][..], &target].concat();
    let recover =
        [&["recover", cluster.nodes[0].dir.to_str().unwrap(), "--yes", "--no-fence"][..], &target].concat();
    // An empty node would accept `--join`.
    let flags = ["--join", "--election-timeout-ms", "300"];
    let assert_complete = |node: &mut Node| {
        node.start(&flags);
        assert_eq!(node.kv(&["get", "k"]).ok(), "v\n");
        node.kill();
        fs::remove_dir_all(&dir).unwrap();
    };
    let has = |name: &str| dir.join(name).exists();
    // Background threads make the order of steps vary, so the test keeps copies of the states that it needs
    // again.
    let [uncommitted, committed] = ["uncommitted", "committed"].map(|name| killer.root.path().join(name));
    for args in [restore, recover] {
        for step in 1.. {
            if !killer.kills(&args, step) {
                assert_complete(&mut node);
                break;
            }
            if has("restore.incomplete") {
                node.start_fails(&flags).fails(5, "run it again");
                if has("restore.incomplete/restore.names") {
                    copy(&dir, &uncommitted);
                }
            } else if is_empty(&dir) {
                assert_eq!(step, 1, "the directory looks new");
            } else if has("restore.complete/restore.names") {
                copy(&dir, &committed);
                assert_complete(&mut node);
                copy(&committed, &dir);
            } else {
                // All files are in place.
                assert_complete(&mut node);
                continue;
            }
            kv(&args).ok();
            assert_complete(&mut node);
        }
        // The repetition is killed too, while it undoes and clears the first attempt.
        for (first, step) in
            [&uncommitted, &committed].into_iter().flat_map(|first| (1..20).map(move |step| (first, step)))
        {
            copy(first, &dir);
            assert!(killer.kills(&args, step));
            if !has("restore.incomplete") {
                assert_complete(&mut node);
            }
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}

/// Replaces the directory `to`.
fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}
