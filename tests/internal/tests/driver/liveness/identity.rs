//! Hosts of other deployments, and wiped or moved hosts.

use openconsensus::wire::{Recipient, SnapshotPart};
use openconsensus::{DeploymentId, HostOptions, InstallSnapshot, StoreId};

use super::fleet::{TIMEOUT, ms, on_hosts};

const OURS: DeploymentId = DeploymentId::new(1);
const THEIRS: DeploymentId = DeploymentId::new(2);

#[test]
fn invitation_from_other_deployment_creates_no_replica() {
    for loses_heartbeats in [false, true] {
        on_hosts(async |fleet| {
            fleet.set_filter(move |_, _, message| !loses_heartbeats || message.route.is_some());
            for (machine, deployment) in [(1, OURS), (2, THEIRS), (3, OURS)] {
                fleet.restart_with(machine, HostOptions::default().deployment(deployment)).await;
            }
            let leader = fleet.bootstrap(1, &[1]).await;
            let error = leader.add_learner(2, 0, None).await.unwrap_err().to_string();
            assert!(fleet.replica(1, 2).is_none());
            if !loses_heartbeats {
                assert!(error.contains(&format!("deployment {THEIRS}, not {OURS}")), "{error}");
                assert_eq!(fleet.host(1).peers()[&2].rejected, Some(THEIRS));
                assert_eq!(fleet.host(2).peers()[&1].rejected, Some(OURS));
            }
            // Host 4 has no deployment id.
            for id in [3, 4] {
                leader.add_learner(id, 0, Some(TIMEOUT)).await.unwrap();
            }
        });
    }
}

#[test]
fn replica_in_other_deployment_gets_no_entry_or_snapshot() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        for (machine, deployment) in [(1, OURS), (2, OURS), (3, THEIRS), (3, THEIRS)] {
            fleet.host(machine).set_deployment(deployment).unwrap();
        }
        assert_eq!(fleet.host(3).set_deployment(OURS).unwrap_err().local, THEIRS);
        fleet.world.let_pass(ms(110)).await;
        leader.write(1).await.unwrap();
        fleet.world.let_pass(TIMEOUT * 10).await;
        let (snapshot, metrics) = (leader.open_snapshot(0).await.unwrap(), leader.metrics().latest());
        let membership = &metrics.membership.membership;
        let recipient =
            Recipient { cluster: membership.cluster(), store: membership.store(3).unwrap(), group: 1 };
        let (term, meta, part) = (metrics.term, snapshot.meta, SnapshotPart::default());
        let request = InstallSnapshot { recipient, term, leader: 1, meta, part };
        assert_eq!(fleet.host(3).receive_snapshot(request, snapshot.data).await.unwrap().installed, None);
        assert_eq!(fleet.replica(1, 3).unwrap().count.get(), 0);

        fleet.restart_with(3, HostOptions::default().deployment(OURS)).await;
        fleet.soon("node 3 to catch up", || fleet.replica(1, 3).unwrap().count.get() == 1).await;
        fleet.soon("the rejection to end", || fleet.host(1).peers()[&3].rejected.is_none()).await;
    });
}

#[test]
fn wiped_host_is_detected_at_first_heartbeat() {
    on_hosts(async |fleet| {
        let (old, new) = (StoreId::new(1), StoreId::new(2));
        fleet.restart_with(3, HostOptions::default().store(old)).await;
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        let peer = || fleet.host(1).peers()[&3];
        for store in [old, new] {
            fleet.quiesced(1).await;
            if store == new {
                fleet.wipe(3);
            }
            fleet.restart_with(3, HostOptions::default().store(store)).await;
            fleet.soon("a heartbeat", || peer().identity == Some(fleet.host(3).identity())).await;
            assert_eq!((peer().is_alive, peer().lost_store), (true, (store == new).then_some(old)));
        }
        fleet.soon("node 3 to be inactive", || !leader.metrics().latest().peers[&3].active).await;
        leader.replace(3, 13, 0, TIMEOUT * 10).await.unwrap();
        fleet.host(1).expect_store(3, new);
        assert_eq!(peer().lost_store, None);
    });
}

#[test]
fn host_joins_at_once_after_its_deployment_id_is_corrected() {
    on_hosts(async |fleet| {
        fleet.host(1).set_deployment(OURS).unwrap();
        fleet.host(2).set_deployment(THEIRS).unwrap();
        // Over gRPC, host 1 has no route for heartbeats until the two share a group.
        fleet.set_filter(|from, _, message| from != 1 || message.route.is_some());
        let leader = fleet.bootstrap(1, &[1]).await;
        leader.add_learner(2, 0, None).await.unwrap_err();
        fleet.restart_with(2, HostOptions::default().deployment(OURS)).await;
        fleet.within(TIMEOUT, "node 2 to join", leader.add_learner(2, 0, None)).await.unwrap();
        fleet.set_filter(|_, _, _| true);
        leader.write(1).await.unwrap();
        fleet.soon("node 2 to catch up", || fleet.replica(1, 2).unwrap().count.get() == 1).await;
        fleet.soon("the rejection to end", || fleet.host(1).peers()[&2].rejected.is_none()).await;
    });
}

#[test]
fn moved_host_stays_quiesced_and_receives_writes() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        *fleet.moved.lock().unwrap() = Some(3);
        fleet.restart(3).await;
        for step in 0..60 {
            (1..=2).for_each(|machine| fleet.host(machine).report_unreachable(3));
            fleet.world.let_pass(TIMEOUT).await;
            if (20..40).contains(&step) {
                assert!(fleet.host(3).peers()[&1].is_alive);
                assert!(fleet.metrics(1).all(|node| node.is_resting));
            } else if step == 40 {
                leader.write(1).await.unwrap();
            }
        }
        assert_eq!(fleet.replica(1, 3).unwrap().count.get(), 1);
    });
}
