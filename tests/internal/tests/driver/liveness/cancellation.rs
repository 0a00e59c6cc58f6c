//! `Host` calls that are cancelled, repeated or concurrent.

use futures::future::join;

use super::fleet::{Fleet, TIMEOUT, ms, on_hosts};

/// Bootstraps group 1 with node 1 as its only voter, and stalls `apply` on one write.
async fn stall_apply(fleet: &Fleet) {
    let raft = fleet.bootstrap(1, &[1]).await;
    raft.read().await.unwrap();
    fleet.replica(1, 1).unwrap().apply_faults.stall();
    fleet.cancel_after(ms(10), "a write", raft.write(1)).await;
}

#[test]
fn calls_after_cancelled_remove_wait_for_stores_to_close() {
    on_hosts(async |fleet| {
        stall_apply(fleet).await;
        let (host, replica) = (fleet.host(1), fleet.replica(1, 1).unwrap());
        fleet.cancel_after(TIMEOUT, "remove", host.remove(1, 1)).await;
        fleet.cancel_after(TIMEOUT, "a second remove", host.remove(1, 1)).await;
        fleet.cancel_after(TIMEOUT, "open", host.open(1, 1)).await;
        replica.apply_faults.release();
        let raft = host.open(1, 1).await.unwrap();
        raft.wait(TIMEOUT * 10).leader().await.unwrap();
        assert_eq!(raft.write(1).await.unwrap(), 2);
    });
}

#[test]
fn shutdown_waits_for_deletion_of_cancelled_remove() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1]).await;
        fleet.disks[&1].lock().removal_time = TIMEOUT;
        let host = fleet.host(1);
        fleet.cancel_after(ms(100), "remove", host.remove(1, 1)).await;
        host.shutdown().await;
        assert!(fleet.replica(1, 1).is_none());
    });
}

#[test]
fn every_shutdown_waits_for_the_stores_to_close() {
    on_hosts(async |fleet| {
        stall_apply(fleet).await;
        let host = fleet.host(1);
        let shutdown = || fleet.cancel_after(TIMEOUT, "shutdown", host.shutdown());
        join(shutdown(), shutdown()).await;
        shutdown().await;
        fleet.replica(1, 1).unwrap().apply_faults.release();
        fleet.within(TIMEOUT, "shutdown", host.shutdown()).await;
    });
}

#[test]
fn cancelled_shutdown_stops_every_node() {
    on_hosts(async |fleet| {
        let running = fleet.bootstrap(2, &[1]).await;
        stall_apply(fleet).await;
        let host = fleet.host(1);
        fleet.cancel_after(ms(10), "shutdown", host.get(1).unwrap().shutdown()).await;
        fleet.cancel_after(ms(10), "open", host.open(1, 1)).await;
        fleet.cancel_after(ms(10), "shutdown", host.shutdown()).await;
        assert!(running.metrics().latest().fatal.is_some());
        fleet.replica(1, 1).unwrap().apply_faults.release();
        fleet.world.let_pass(TIMEOUT).await;
        assert!(fleet.live(1, 1).is_none(), "the node that was opening survived the shutdown");
    });
}

#[test]
fn stopped_host_deletes_stores_on_remove_but_not_on_drain() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1]).await;
        let host = fleet.host(1);
        host.shutdown().await;
        assert!(host.drain(1, TIMEOUT, |_, _| None).await.contains_key(&1));
        assert!(fleet.replica(1, 1).is_some());
        host.remove(1, 1).await.unwrap();
        assert!(fleet.replica(1, 1).is_none());
    });
}
