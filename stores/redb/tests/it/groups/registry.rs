//! Creating and removing nodes, and the ids of a host.

use std::io::ErrorKind;

use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::{DeploymentId, LogState};

use super::*;
use crate::helpers::copy_of;

#[test]
fn each_group_has_its_own_state_and_node_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    drop([0, 1, 11, u64::MAX].map(|group| named(&groups, group)));
    block_on(groups.open(5, 1005)).unwrap();
    let stale = reader(&groups, 1);
    drop(groups);
    assert!(stale.get("name").unwrap_err().to_string().contains("closed"));
    let groups = open(&dir).unwrap();
    assert_eq!(block_on(groups.load()).unwrap(), [(0, 1), (1, 1), (5, 1005), (11, 1), (u64::MAX, 1)]);
    for group in [0, 1, 11, u64::MAX] {
        assert_eq!(name(&groups, group), Some(format!("group {group}")));
    }
    assert_eq!(name(&groups, 5), None);
    assert!(groups.reader(6).is_none());
    assert!(block_on(groups.open(5, 5)).unwrap_err().to_string().contains("has node 1005 here"));
}

#[test]
fn open_group_cannot_be_reopened_or_removed() {
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    let assert_busy = || {
        assert_eq!(block_on(groups.open(7, 1)).unwrap_err().kind(), ErrorKind::ResourceBusy);
        assert_eq!(block_on(groups.remove(7)).unwrap_err().kind(), ErrorKind::ResourceBusy);
        assert_eq!(name(&groups, 7).unwrap(), "group 7");
    };
    let (log, machine) = named(&groups, 7);
    drop(machine);
    assert_busy();
    drop(log);
    let (log, _machine) = block_on(groups.open(7, 1)).unwrap();
    drop(log);
    assert_busy();
}

#[test]
fn removed_node_leaves_no_data_and_is_not_invited_again() {
    let dir = tempfile::tempdir().unwrap();
    let groups = open(&dir).unwrap();
    let (_, mut machine) = named(&groups, 7);
    let (old_reader, old_build) = (reader(&groups, 7), machine.build_snapshot());
    drop(machine);
    for group in [7, 7, 8] {
        block_on(groups.remove(group)).unwrap();
    }
    let (mut log, mut machine) = block_on(groups.open(7, 2)).unwrap();
    assert!(block_on(old_build).is_err());
    assert_eq!(old_reader.get("name").unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!((name(&groups, 7), block_on(log.load()).unwrap()), (None, LogState::default()));
    assert!(
        block_on(machine.current_snapshot()).unwrap().is_none() && !dir.path().join("snapshots/7").exists()
    );
    drop((log, machine, groups));
    let groups = open(&dir).unwrap();
    assert_eq!(
        [(7, 1), (7, 2), (7, 3), (8, 1)].map(|(group, id)| groups.invited(group, id)),
        [false, true, true, true]
    );
    assert_eq!(block_on(groups.unfinished_removals()).unwrap(), [0; 0]);
}

#[test]
fn crash_during_removal_keeps_the_node_or_resumes() {
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let groups = open_on(&disk, &dir, &options());
    drop([7, 77].map(|group| named(&groups, group)));
    disk.record();
    block_on(groups.remove(7)).unwrap();
    let mut points = disk.take_crash_points();
    points.push(disk.crash_point());
    let (mut intact, mut unfinished) = (0, 0);
    after_crashes(points, |groups, dir, _| {
        assert_eq!(name(groups, 77).unwrap(), "group 77");
        if block_on(groups.load()).unwrap().contains(&(7, 1)) {
            let (mut log, mut machine) = block_on(groups.open(7, 1)).unwrap();
            assert_eq!(
                (name(groups, 7).unwrap(), block_on(log.load()).unwrap().last.index),
                ("group 7".into(), 1)
            );
            assert!(block_on(machine.current_snapshot()).unwrap().is_some());
            intact += 1;
            return;
        }
        assert_eq!(block_on(groups.unfinished_removals()).unwrap(), [7]);
        assert!(!groups.invited(7, 1) && !dir.join("snapshots/7").exists());
        // Opening the group also completes the removal.
        if unfinished % 2 == 1 {
            block_on(groups.remove(7)).unwrap();
        }
        let (mut log, _) = block_on(groups.open(7, 2)).unwrap();
        assert_eq!((name(groups, 7), block_on(log.load()).unwrap()), (None, LogState::default()));
        unfinished += 1;
    });
    assert!(2 <= intact && 4 <= unfinished, "{intact} intact, {unfinished} unfinished");
}

#[test]
fn concurrent_opens_are_durable_and_share_fsyncs() {
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let groups = open_on(&disk, &dir, &options());
    block_on(groups.open(0, 1)).unwrap();
    block_on(groups.remove(0)).unwrap();
    disk.record();
    let opened = block_on(join_all((0..200).map(|group| groups.open(group, 2))));
    assert!(opened.iter().all(Result::is_ok));
    // Without sharing, each open would cost two fsyncs, with two crash points each.
    assert!(disk.crash_points() < 400, "{} points", disk.crash_points());
    after_crashes(vec![disk.crash_point()], |groups, _, _| {
        assert_eq!(block_on(groups.load()).unwrap().len(), 200);
        assert_eq!(block_on(groups.unfinished_removals()).unwrap(), [0; 0]);
    });
}

#[test]
fn host_ids_survive_a_kill() {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (groups, deployment) = (open(&dir).unwrap(), DeploymentId::new(5));
    let store = groups.store_id();
    assert!(!store.is_none() && store != open(&other).unwrap().store_id() && groups.deployment().is_none());
    block_on(groups.set_deployment(deployment)).unwrap();
    let killed = copy_of(dir.path());
    let groups = open(&killed).unwrap();
    assert_eq!(groups.deployment(), deployment);
    block_on(groups.set_deployment(deployment)).unwrap();
    for other in [DeploymentId::NONE, DeploymentId::new(6)] {
        assert_eq!(block_on(groups.set_deployment(other)).unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    assert_eq!((groups.store_id(), groups.deployment()), (store, deployment));
}

/// With `--nocapture`, it prints how long opening takes.
#[test]
#[ignore = "needs a long run"]
fn reopens_ten_thousand_groups() {
    let (dir, options) = (tempfile::tempdir().unwrap(), GroupsOptions::default());
    let open = || RedbGroups::open_with(&dir, &identity(), KvApplication, PostcardCodec, &options).unwrap();
    let groups = open();
    let create =
        async |group: u64| write(&mut groups.open(group, 1).await?, [put("name", group.to_string())]).await;
    block_on(stream::iter(0..10_000).map(create).buffer_unordered(1000).try_collect::<Vec<_>>()).unwrap();
    drop(groups);
    let started = std::time::Instant::now();
    let groups = open();
    let verified = started.elapsed();
    // Use the same concurrency as a host.
    let stores = stream::iter(block_on(groups.load()).unwrap()).map(|(group, id)| groups.open(group, id));
    let stores: Vec<_> = block_on(stores.buffer_unordered(64).try_collect()).unwrap();
    println!("verified after {verified:?}, all groups open after {:?}", started.elapsed());
    assert_eq!(stores.len(), 10_000);
    assert!((0..10_000).all(|group| name(&groups, group) == Some(group.to_string())));
}
