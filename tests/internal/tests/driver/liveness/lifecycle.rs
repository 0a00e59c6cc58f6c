//! Opening, removing and shutting down when stores misbehave.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{Config, Host, OpenError, Tuning};

use super::fleet::{Fleet, Mode, TIMEOUT, config, on_hosts, simulate};

const HOUR: Duration = Duration::from_hours(1);

/// With a stall timeout of 600 ms, so that a starting host waits 3.6 s for the next group.
fn on_impatient_hosts(test: impl AsyncFn(&Fleet)) {
    let tuning = Tuning { write_stall_timeout_ms: 600, ..config().tuning };
    simulate(&[Mode::Hosted], Config { tuning, ..config() }, test);
}

/// Makes the node of `group` on machine 1 take `time` to start.
fn delay_start(fleet: &Fleet, group: u64, time: Duration) {
    fleet.disks[&1].replica(group, 1);
    fleet.disks[&1].lock().replicas.get_mut(&group).unwrap().count.start_time =
        Some((time, fleet.world.any()));
}

#[test]
fn hung_stores_do_not_keep_other_groups_from_starting() {
    // A host opens 64 groups at once.
    for hung in [1, 64] {
        on_impatient_hosts(async |fleet| {
            fleet.bootstrap(100, &[1, 2]).await.write(1).await.unwrap();
            (1..=hung).for_each(|group| delay_start(fleet, group, HOUR));
            fleet.restart(1).await;
            assert_eq!(fleet.host(1).nodes().len(), 1);
            fleet.soon("a leader", || fleet.leader(100).is_some()).await;
            assert_eq!(fleet.leading(100).unwrap().write(1).await.unwrap(), 2);
        });
    }
}

#[test]
fn slow_store_serves_after_the_host_has_started_without_it() {
    on_impatient_hosts(async |fleet| {
        join_all([1, 2].map(|group| fleet.bootstrap(group, &[1, 2]))).await;
        delay_start(fleet, 1, TIMEOUT * 12);
        fleet.restart(1).await;
        assert!(fleet.host(1).get(1).is_none());
        fleet.soon("the slow node", || fleet.live(1, 1).is_some()).await;
        fleet.soon("a leader", || fleet.leader(1).is_some()).await;
        fleet.leading(1).unwrap().write(1).await.unwrap();
    });
}

#[test]
fn start_waits_for_slow_stores_while_they_keep_opening_or_none_runs() {
    on_impatient_hosts(async |fleet| {
        for (group, seconds) in [(1, 20), (2, 23), (3, 26)] {
            delay_start(fleet, group, Duration::from_secs(seconds));
        }
        fleet.kill(1);
        let (network, disk) = (fleet.network.node(1), fleet.disks[&1].clone());
        let host = Host::start(1, fleet.config.clone(), fleet.world.clone(), network, disk).await.unwrap();
        assert_eq!(host.nodes().len(), 3);
        host.shutdown().await;
    });
}

#[test]
fn failed_node_stays_listed_after_a_failed_open() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1]).await.shutdown().await;
        let host = fleet.host(1);
        fleet.disks[&1].lock().interrupts_opens = true;
        host.open(1, 1).await.unwrap_err();
        assert!(host.get(1).is_some_and(|raft| raft.metrics().latest().fatal.is_some()));
        fleet.disks[&1].lock().interrupts_opens = false;
        host.open(1, 1).await.unwrap();
        assert!(fleet.live(1, 1).is_some());
    });
}

#[test]
fn failed_open_of_an_invited_node_blocks_no_later_id() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1]).await;
        fleet.disks[&2].lock().interrupts_opens = true;
        leader.add_learner(2, 0, None).await.unwrap_err();
        fleet.disks[&2].lock().interrupts_opens = false;
        leader.add_learner(12, 0, None).await.unwrap();
        assert_eq!(fleet.replica(1, 2).unwrap().id, 12);
    });
}

#[test]
fn repeated_addition_succeeds_while_the_leader_applies() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1]).await;
        leader.add_learner(2, 0, None).await.unwrap();
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        let mut write = Box::pin(leader.write(1));
        assert!(futures::poll!(&mut write).is_pending());
        fleet.world.let_pass(TIMEOUT).await;
        leader.add_learner(2, 0, None).await.unwrap();
    });
}

#[test]
fn repeated_remove_keeps_the_unopened_stores_of_a_newer_node() {
    for crashes in [false, true] {
        on_hosts(async |fleet| {
            fleet.bootstrap(1, &[1]).await;
            fleet.remove(1, 1).await;
            if crashes {
                fleet.restart(1).await;
            }
            fleet.disks[&1].replica(1, 11);
            fleet.remove(1, 1).await;
            assert!(fleet.replica(1, 1).is_some());
        });
    }
}

#[test]
fn remove_deletes_what_a_failed_open_has_left_only_once() {
    on_hosts(async |fleet| {
        fleet.disks[&1].lock().interrupts_opens = true;
        fleet.host(1).open(1, 1).await.unwrap_err();
        fleet.remove(1, 11).await;
        assert!(fleet.replica(1, 1).is_some());
        fleet.remove(1, 1).await;
        assert!(fleet.replica(1, 1).is_none());
        fleet.disks[&1].replica(1, 11);
        fleet.remove(1, 1).await;
        assert!(fleet.replica(1, 1).is_some());
    });
}

#[test]
fn panic_while_opening_a_group_blocks_no_call() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1]).await;
        fleet.bootstrap(2, &[1]).await;
        fleet.disks[&1].lock().replicas.get_mut(&1).unwrap().count.panics_at_start = true;
        fleet.restart(1).await;
        let host = fleet.host(1);
        let error = fleet.within(TIMEOUT, "open", host.open(1, 1)).await.unwrap_err();
        assert!(error.to_string().contains("injected panic"), "{error}");
        fleet.soon("the other group", || fleet.leader(2).is_some()).await;
        fleet.within(TIMEOUT, "remove", host.remove(1, 1)).await.unwrap();
        fleet.within(TIMEOUT, "shutdown", host.shutdown()).await;
    });
}

#[test]
fn open_fails_once_the_runtime_has_stopped() {
    on_hosts(async |fleet| {
        let host = fleet.host(1);
        fleet.kill(1);
        assert_matches!(fleet.within(TIMEOUT, "open", host.open(1, 1)).await, Err(OpenError::Stopped));
    });
}

#[test]
fn shutdown_stops_heartbeats_although_a_handle_remains() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        fleet.host(1).shutdown().await;
        fleet.set_filter(|from, _, message| from != 1 || panic!("sent after shutdown: {message:?}"));
        fleet.soon("a new leader", || fleet.leader(1).is_some()).await;
    });
}

#[test]
fn stale_node_id_cannot_open_or_delete_successor_stores() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[13]).await.write(1).await.unwrap();
        let host = fleet.host(3);
        host.get(1).unwrap().shutdown().await;
        assert_matches!(host.open(1, 3).await, Err(OpenError::OtherNode { id: 3, present: 13 }));
        fleet.disks[&3].lock().replicas.get_mut(&1).unwrap().count.panics_at_start = true;
        fleet.restart(3).await;
        fleet.remove(1, 3).await;
        assert_eq!(fleet.replica(1, 3).unwrap().count.get(), 1);
    });
}

#[test]
fn stale_remove_after_shutdown_keeps_successor_stores() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[13]).await;
        fleet.host(3).shutdown().await;
        fleet.remove(1, 3).await;
        assert!(fleet.replica(1, 3).is_some());
    });
}

#[test]
fn interrupted_removal_is_finished_and_never_reopened() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1]).await;
        fleet.disks[&1].lock().interrupts_removals = true;
        fleet.host(1).remove(1, 1).await.unwrap_err();
        fleet.restart(1).await;
        fleet.host(1).open(1, 1).await.unwrap_err();
        fleet.disks[&1].lock().interrupts_removals = false;
        fleet.restart(1).await;
        assert!(fleet.replica(1, 1).is_none() && fleet.host(1).nodes().is_empty());
    });
}

#[test]
fn replacement_needs_host_without_replica_of_the_group() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.quiesced(1).await;
        fleet.kill(5);
        for (id, start) in [(12, "cannot add node 12: host 2 already has node 2"), (5, "nodes {5} are")] {
            let error = fleet.host(3).drain(1, TIMEOUT * 10, |_, _| Some((id, 0))).await[&1].to_string();
            assert!(error.starts_with(start), "{error}");
        }
        leader.replace(3, 4, 0, TIMEOUT * 10).await.unwrap();
        leader.replace(4, 13, 0, TIMEOUT * 10).await.unwrap_err();
        fleet.remove(1, 3).await;
        leader.replace(4, 13, 0, TIMEOUT * 10).await.unwrap();
    });
}
