//! Another program deletes or adds files in the directory of open stores.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use futures::FutureExt;
use futures::executor::block_on;
use openconsensus::{HardState, RaftLogStorage, RaftStateMachine};
use openconsensus_tests::eventually_blocking;

use super::node::{Node, Store};

thread_local! {
    /// Whether the logs that this thread opens work while they are idle, as in production.
    pub(super) static HAS_TIMERS: Cell<bool> = const { Cell::new(false) };
}

/// A node with a purged log, a snapshot and later entries, which has just started.
fn used<S: Store>(root: &Path) -> Node<S> {
    let mut node = Node::<S>::open(root).unwrap();
    let work = async {
        node.append_and_apply().await?;
        let built = node.machine.build_snapshot().await?;
        node.purge(built.last).await?;
        node.append_and_apply().await?;
        node.append_and_apply().await
    };
    block_on(work).unwrap();
    drop(node);
    Node::open(root).unwrap()
}

/// All files and directories below `root`, as relative paths.
fn paths(root: &Path) -> Vec<PathBuf> {
    let (mut found, mut next) = (vec![PathBuf::new()], 0);
    while let Some(dir) = found.get(next).cloned() {
        let entries = fs::read_dir(root.join(&dir)).into_iter().flatten();
        found.extend(entries.map(|entry| dir.join(entry.unwrap().file_name())));
        next += 1;
    }
    found.split_off(1)
}

fn remove(path: &Path) {
    // Unlike a recursive removal, a rename does not race with the store's threads.
    let bin = tempfile::tempdir_in(
        path.ancestors().find(|dir| dir.ends_with("cluster")).unwrap().parent().unwrap(),
    );
    fs::rename(path, bin.unwrap().path().join("lost")).unwrap();
}

fn wait_for_failure<S: Store>(node: &mut Node<S>, what: &str) -> io::Error {
    let mut failed = node.machine.failed();
    eventually_blocking(what, || failed.as_mut().now_or_never().ok_or(()))
}

/// Loses each file and directory in turn. If a restart would then fail or lack entries, the idle node must
/// stop. If it is part of the log, no vote may be saved either.
pub(super) fn assert_losses_are_noticed<S: Store>() {
    let sample = super::temporary().unwrap();
    let (node, dir) = (used::<S>(sample.path()), sample.path().join("cluster/node"));
    // Each copy would resume an unfinished compaction, and so not be idle.
    eventually_blocking("the end of compaction", || (!S::is_compacting(&dir)).ok_or(()));
    drop(node);
    let copy = |root: &Path| {
        for path in paths(sample.path()) {
            let (from, to) = (sample.path().join(&path), root.join(&path));
            if from.is_dir() { fs::create_dir(to) } else { fs::copy(from, to).map(drop) }.unwrap();
        }
    };
    let is_needed = |path: &Path| {
        let root = super::temporary().unwrap();
        copy(root.path());
        remove(&root.path().join(path));
        !Node::<S>::open(root.path())
            .is_ok_and(|mut node| block_on(node.log.load()).unwrap().last.index == 12)
    };
    let needed: Vec<_> = paths(sample.path()).into_iter().filter(|path| is_needed(path)).collect();
    assert!(4 <= needed.len(), "{needed:?}");
    let check = |path: &Path, is_idle: bool| {
        let root = super::temporary().unwrap();
        copy(root.path());
        HAS_TIMERS.set(true);
        let mut node = Node::<S>::open(root.path()).unwrap();
        remove(&root.path().join(path));
        let what = format!("{} to miss {}", std::any::type_name::<S>(), path.display());
        let error = if is_idle {
            wait_for_failure(&mut node, &what)
        } else {
            let vote = HardState { term: 9, voted_for: Some(1), ..HardState::default() };
            block_on(node.log.save_hard_state(vote)).expect_err(&what)
        };
        assert!(error.to_string().contains("was deleted or moved"), "{what}: {error}");
    };
    thread::scope(|scope| {
        for path in &needed {
            scope.spawn(|| check(path, true));
            if path.ends_with("node") || path.to_string_lossy().contains("/log") {
                scope.spawn(|| check(path, false));
            }
        }
    });
}

pub(super) fn assert_restart_after_lost_snapshots<S: Store>() {
    let root = super::temporary().unwrap();
    let mut node = used::<S>(root.path());
    remove(&root.path().join("cluster/node/snapshots"));
    block_on(node.append_and_apply()).unwrap_err();
    assert!(wait_for_failure(&mut node, "the failure").to_string().contains("is saved in a new snapshot"));
    drop(node);
    let mut node = Node::<S>::open(root.path()).unwrap();
    assert_eq!(block_on(node.machine.applied_state()).unwrap().last_applied.index, 4);
}

pub(super) fn assert_foreign_files_stay<S: Store>() {
    let root = super::temporary().unwrap();
    drop(used::<S>(root.path()));
    let node = root.path().join("cluster/node");
    let dirs = ["", "log", "snapshots", "snapshots/7", "snapshots/2030"].map(|dir| node.join(dir));
    let names = ["monday.snapshot", "2030-01-01.snapshot", "copy.tmp", "notes"];
    let foreign: Vec<_> = dirs.iter().flat_map(|dir| names.map(|name| dir.join(name))).collect();
    for file in &foreign {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "mine").unwrap();
    }
    drop(used::<S>(root.path()));
    let lost: Vec<_> = foreign.iter().filter(|file| !file.exists()).collect();
    assert!(lost.is_empty(), "{lost:?}");
}
