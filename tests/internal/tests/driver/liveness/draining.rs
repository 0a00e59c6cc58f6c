//! Drains that are repeated, or meet a hung store or a stale replica.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::wire::Body;
use openconsensus::{Membership, Raft};

use super::fleet::{Counter, Fleet, TIMEOUT, on_hosts};

/// The policy that `Host::drain` asks for: a new id on the first of `hosts` that has no replica.
fn vacant(hosts: &[u64]) -> impl Fn(u64, &Membership<Counter>) -> Option<(u64, u32)> {
    let calls = Cell::new(0);
    move |_, membership| {
        let host = hosts.iter().find(|host| membership.nodes().keys().all(|id| id % 10 != **host))?;
        Some((10 * calls.replace(calls.get() + 1) + host, 0))
    }
}

/// The voters and the learners, once no change is pending.
async fn members(fleet: &Fleet, group: u64) -> (Vec<u64>, Vec<u64>) {
    let is_settled =
        |membership: &Membership<Counter>| !membership.is_joint() && membership.goal().is_empty();
    fleet
        .soon("a leader", || fleet.leader(group).is_some_and(|it| is_settled(&it.membership.membership)))
        .await;
    let membership = fleet.leader(group).unwrap().membership.membership.clone();
    (membership.voters().iter().copied().collect(), membership.learners().collect())
}

/// Bootstraps voters 1 to 3, led by node 2, and drains host 1. Its successor, node 4, gets no entries.
async fn begin_slow_replacement(fleet: &Fleet) -> Raft<Counter> {
    let leader = fleet.bootstrap(1, &[2, 1, 3]).await;
    fleet.set_filter(|_, to, message| to != 4 || !matches!(message.body, Body::Append { .. }));
    let error = fleet.host(1).drain(1, TIMEOUT, |_, _| Some((4, 0))).await[&1].to_string();
    assert!(error.starts_with("node 1 stays until nodes {4} have caught up"), "{error}");
    leader
}

#[test]
fn repeated_drain_waits_for_the_replacement_in_progress() {
    for (hosts, crashes) in [(&[4][..], false), (&[4], true), (&[4, 5], false)] {
        on_hosts(async |fleet| {
            begin_slow_replacement(fleet).await;
            if crashes {
                fleet.restart(1).await;
            }
            assert!(fleet.host(1).drain(1, TIMEOUT * 4, vacant(hosts)).await.contains_key(&1));
            fleet.set_filter(|_, _, _| true);
            assert!(fleet.host(1).drain(1, TIMEOUT * 40, vacant(hosts)).await.is_empty());
            assert_eq!(members(fleet, 1).await, (vec![2, 3, 4], vec![]));
        });
    }
}

#[test]
fn drain_does_not_undo_a_replacement_that_its_node_has_not_heard_of() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[2, 1, 3]).await;
        fleet.quiesced(1).await;
        fleet.set_filter(|_, to, message| to == 3 || !matches!(message.body, Body::Append { .. }));
        leader.replace(1, 4, 0, TIMEOUT).await.unwrap_err();
        let error = fleet.host(1).drain(1, TIMEOUT * 40, |_, _| None).await[&1].to_string();
        assert!(error.starts_with("node 1 lags behind its group's membership"), "{error}");
        fleet.set_filter(|_, _, _| true);
        assert!(fleet.host(1).drain(1, TIMEOUT * 40, |_, _| None).await.is_empty());
        assert_eq!(members(fleet, 1).await, (vec![2, 3, 4], vec![]));
    });
}

#[test]
fn drain_without_a_successor_does_not_cancel_the_replacement_of_another_node() {
    on_hosts(async |fleet| {
        begin_slow_replacement(fleet).await;
        assert!(fleet.host(3).drain(1, TIMEOUT, |_, _| None).await.contains_key(&1));
        fleet.set_filter(|_, _, _| true);
        assert!(fleet.host(1).drain(1, TIMEOUT * 40, |_, _| None).await.is_empty());
        assert!(fleet.host(3).drain(1, TIMEOUT * 40, |_, _| None).await.is_empty());
        assert_eq!(members(fleet, 1).await, (vec![2, 4], vec![]));
    });
}

#[test]
fn repeated_drain_replaces_a_failed_successor_but_does_not_shrink_the_group() {
    for is_wiped in [false, true] {
        on_hosts(async |fleet| {
            begin_slow_replacement(fleet).await;
            fleet.wipe(4);
            if is_wiped {
                fleet.restart(4).await;
                fleet.open(1, 4).await;
            }
            fleet.set_filter(|_, _, _| true);
            fleet.world.let_pass(TIMEOUT * 5).await;
            let error = fleet.host(1).drain(1, TIMEOUT * 10, vacant(&[4])).await[&1].to_string();
            assert!(error.starts_with("node 1 waits for its successor 4, which is unreachable"), "{error}");
            assert!(fleet.host(1).drain(1, TIMEOUT * 10, vacant(&[4, 5])).await.is_empty());
            assert_eq!(members(fleet, 1).await, (vec![2, 3, 5], vec![]));
        });
    }
}

#[test]
fn drain_rejects_a_successor_that_already_has_the_role() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[2, 1, 3]).await;
        for learner in [4, 5] {
            leader.add_learner(learner, 0, Some(TIMEOUT * 10)).await.unwrap();
        }
        for (host, successor) in [(1, 1), (1, 3), (4, 5), (4, 3)] {
            let error = fleet.host(host).drain(1, TIMEOUT, |_, _| Some((successor, 0))).await[&1].to_string();
            assert!(error.contains("is a member already"), "{error}");
        }
        assert!(fleet.host(1).drain(1, TIMEOUT * 10, |_, _| Some((4, 0))).await.is_empty());
        assert!(fleet.host(5).drain(1, TIMEOUT * 10, |_, _| Some((11, 0))).await.is_empty());
        assert_eq!(members(fleet, 1).await, (vec![2, 3, 4], vec![11]));
    });
}

#[test]
fn drain_replaces_every_node_of_a_host_whose_stores_hang() {
    for hangs_in_apply in [false, true] {
        on_hosts(async |fleet| {
            let groups = [1, 2, 3, 4];
            let faults = |group| {
                let replica = fleet.replica(group, 1).unwrap();
                if hangs_in_apply { replica.apply_faults } else { replica.log_faults }
            };
            for group in groups {
                let leader = fleet.bootstrap(group, &[2, 1, 3]).await;
                faults(group).stall();
                leader.write(1).await.unwrap();
            }
            // A hung group must not keep its turn for the whole timeout.
            let (host, timeout) = (fleet.host(1), Duration::from_secs(20));
            let drain =
                || fleet.within(2 * timeout, "the drain", host.drain(1, timeout, |_, _| Some((4, 0))));
            for _ in 0..2 {
                let left = drain().await;
                assert!(left.keys().eq(&groups), "{left:?}");
                assert!(
                    left.values().all(|error| error.to_string().contains("has not returned")),
                    "{left:?}"
                );
            }
            for group in groups {
                assert_eq!(members(fleet, group).await, (vec![2, 3, 4], vec![]));
                faults(group).release();
            }
            assert!(drain().await.is_empty());
        });
    }
}

#[test]
fn drain_passes_a_group_whose_open_hangs() {
    on_hosts(async |fleet| {
        join_all([1, 2].map(|group| fleet.bootstrap(group, &[2, 1, 3]))).await;
        let host = fleet.host(1);
        host.get(1).unwrap().shutdown().await;
        fleet.disks[&1].lock().replicas.get_mut(&1).unwrap().count.start_time =
            Some((Duration::from_hours(1), fleet.world.any()));
        fleet.cancel_after(TIMEOUT, "open", host.open(1, 1)).await;
        let left = fleet.within(TIMEOUT * 20, "the drain", host.drain(1, TIMEOUT, |_, _| Some((4, 0)))).await;
        assert_eq!(left.into_keys().collect::<BTreeSet<_>>(), [1].into());
    });
}

#[test]
fn drain_waits_for_a_slow_deletion() {
    on_hosts(async |fleet| {
        join_all([1, 2].map(|group| fleet.bootstrap(group, &[2, 1, 3]))).await;
        fleet.disks[&1].lock().removal_time = TIMEOUT * 30;
        assert!(fleet.host(1).drain(1, TIMEOUT * 40, |_, _| Some((4, 0))).await.is_empty());
    });
}

/// As on a disk that deletes one store at a time, each deletion ends later than the previous one.
#[test]
fn drain_waits_for_as_long_as_deletions_keep_ending() {
    on_hosts(async |fleet| {
        join_all([1, 2, 3, 4].map(|group| fleet.bootstrap(group, &[2, 1, 3]))).await;
        let successor = |group: u64, _: &Membership<Counter>| {
            fleet.disks[&1].lock().removal_time = TIMEOUT * 7 * group as u32;
            Some((4, 0))
        };
        let left = fleet.host(1).drain(1, TIMEOUT * 8, successor).await;
        assert!(left.is_empty(), "{left:?}");
    });
}

#[test]
fn drain_names_the_way_out_for_a_node_whose_peers_have_all_moved() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.kill(3);
        fleet.leading(1).unwrap().replace(3, 4, 0, TIMEOUT * 20).await.unwrap();
        for (host, successor) in [(2, 5), (1, 12)] {
            assert!(fleet.host(host).drain(1, TIMEOUT * 20, |_, _| Some((successor, 0))).await.is_empty());
        }
        fleet.restart(3).await;
        for timeout in [TIMEOUT, TIMEOUT * 40] {
            let error = fleet.host(3).drain(1, timeout, vacant(&[5])).await[&1].to_string();
            assert!(
                error.contains("call `Host::remove` once a current member's `is_removed` holds"),
                "{error}"
            );
        }
        assert!(fleet.leader(1).unwrap().is_removed(3));
        fleet.remove(1, 3).await;
        assert!(fleet.host(3).drain(1, TIMEOUT, vacant(&[5])).await.is_empty());
        fleet.leading(1).unwrap().add_learner(13, 0, Some(TIMEOUT * 10)).await.unwrap();
    });
}
