//! `RedbGroups` under a running `Host`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use openconsensus::{Config, Host, PostcardCodec, Raft, SessionWrite, TokioRuntime, restore_cluster};
use openconsensus_redb::{Backup, Identity};
use openconsensus_tests::{ClusterOptions, MemNetwork, eventually};

use super::*;
use crate::helpers::copy_of;

const TIMEOUT: Duration = Duration::from_mins(1);

async fn start(
    dir: &TempDir,
    id: u64,
    network: &MemNetwork<Kv>,
) -> (Host<Kv>, RedbGroups<Kv, PostcardCodec>) {
    let identity = Identity::new("test", id);
    let groups = RedbGroups::open_with(dir, &identity, KvApplication, PostcardCodec, &options()).unwrap();
    let config = Config { election_timeout_ms: 500, log_keep_entries: 0, ..ClusterOptions::config() };
    let started =
        Host::start_with(id, config, TokioRuntime, network.node(id), groups.clone(), groups.host_options());
    let host = started.await.unwrap();
    host.skip_start_wait();
    network.connect_receiver(id, Arc::new(host.clone()));
    (host, groups)
}

async fn bootstrap(host: &Host<Kv>, group: u64) -> Raft<Kv> {
    let raft = host.open(group, host.id()).await.unwrap();
    raft.initialize(BTreeMap::from([(host.id(), "first".into())])).await.unwrap();
    raft.session().write(&put("name", format!("group {group}"))).await.unwrap();
    raft
}

#[tokio::test]
async fn hosts_transfer_snapshots_and_survive_a_kill() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let (first, _) = start(&dirs[0], 1, &network).await;
    let (second, groups) = start(&dirs[1], 2, &network).await;
    let raft = bootstrap(&first, 7).await;
    let once = SessionWrite { session: raft.new_session(), number: 1, oldest_open: 1 };
    let response = raft.write_in_session(once, put("once", "value")).await.unwrap();
    raft.purge_log(raft.snapshot().await.unwrap().last.index).await.unwrap();
    raft.add_learner(2, "second".into(), Some(TIMEOUT)).await.unwrap();
    raft.write(put("late", "value")).await.unwrap();
    eventually("the learner's write", || reader(&groups, 7).get("late").unwrap().ok_or(())).await;
    assert_eq!(name(&groups, 7).unwrap(), "group 7");
    bootstrap(&first, 8).await;
    let comparison = raft.compare_replicas(TIMEOUT).await.unwrap();
    assert!(comparison.is_consistent() && comparison.digests.len() == 2, "{comparison}");
    second.remove(7, 2).await.unwrap();
    assert!(groups.reader(7).is_none() && !groups.invited(7, 2));
    assert_matches!(second.open(7, 2).await, Err(openconsensus::OpenError::Removed { id: 2 }));
    assert!(groups.reader(7).is_none());

    let killed = copy_of(dirs[0].path());
    first.shutdown().await;
    let (first, groups) = start(&killed, 1, &MemNetwork::new(2)).await;
    let raft = first.get(7).expect("the host opens it");
    raft.wait(TIMEOUT).leader().await.unwrap();
    assert_eq!(
        raft.write_in_session(once, put("once", "value")).await.unwrap(),
        response,
        "a retry must be deduplicated"
    );
    assert!(reader(&groups, 7).get("late").unwrap().is_some());
}

#[tokio::test]
async fn backup_restores_as_another_group() {
    let dir = tempfile::tempdir().unwrap();
    let (host, groups) = start(&dir, 1, &MemNetwork::new(1)).await;
    let raft = bootstrap(&host, 7).await;
    let snapshot = raft.open_snapshot(raft.read().await.unwrap()).await.unwrap();
    let file = dir.path().join("backup");
    std::fs::write(&file, snapshot.data.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();

    // The restore reuses the ids of a removed node.
    host.open(8, 1).await.unwrap();
    host.remove(8, 1).await.unwrap();
    host.open(8, 1).await.unwrap_err();
    let (log, machine) = groups.open(8, 1).await.unwrap();
    let backup = Backup::<Kv>::open_with_codec(&file, PostcardCodec).unwrap().snapshot().unwrap();
    restore_cluster(1, [(1, "first".into())].into(), TokioRuntime, log, machine, backup).await.unwrap();
    host.open(8, 1).await.unwrap().session().write(&put("new", "value")).await.unwrap();
    assert_eq!(name(&groups, 8).unwrap(), "group 7");
    assert_eq!([7, 8].map(|group| reader(&groups, group).len().unwrap()), [1, 2]);
}

/// Re-executes itself in a separate process, because concurrent tests also have threads and open files.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn threads_and_open_files_do_not_grow_with_the_groups() {
    if std::env::var_os("ALONE").is_none() {
        let name = "groups::hosts::threads_and_open_files_do_not_grow_with_the_groups";
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        let output = test.args(["--exact", name]).env("ALONE", "1").output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        assert!(output.contains("1 passed"), "{output}");
        return;
    }
    let count = |what| std::fs::read_dir(format!("/proc/self/{what}")).unwrap().count();
    let dir = tempfile::tempdir().unwrap();
    let (host, _) = start(&dir, 1, &MemNetwork::new(1)).await;
    let (threads, files) = (count("task"), count("fd"));
    futures::future::join_all((0..100).map(async |group| {
        let raft = bootstrap(&host, group).await;
        raft.snapshot().await.unwrap();
        assert_eq!(count("task"), threads);
    }))
    .await;
    // The log may have more segments.
    assert!(count("fd") < files + 10, "{files} files before, {} after", count("fd"));
}
