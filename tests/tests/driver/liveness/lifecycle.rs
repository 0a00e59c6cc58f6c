//! Opening, removing and shutting down when stores misbehave.

use openconsensus::OpenError;

use super::fleet::{TIMEOUT, on_hosts};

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
        assert!(matches!(fleet.within(TIMEOUT, "open", host.open(1, 1)).await, Err(OpenError::Stopped)));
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
        assert!(matches!(host.open(1, 3).await, Err(OpenError::OtherNode { id: 3, present: 13 })));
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
