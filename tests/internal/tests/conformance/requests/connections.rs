//! Connections that work in one direction, have died silently, or make calls wait for each other.

use std::time::Duration;

use futures::join;
use openconsensus_tests::conformance::{NetworkFactory, check_network};
use openconsensus_tests::sim_runtime::Sim;

use super::wire::{Api, Wire};
use super::{Cluster, ELECTION_TIMEOUT, ms, on_both};

#[test]
fn a_leader_that_no_peer_can_call_is_replaced() {
    for is_refused in [false, true] {
        on_both(&|wire| {
            Box::pin(async move {
                let mut cluster = Cluster::of(&wire, 3).await;
                let (_leader, endpoint) = cluster.nodes.remove(0);
                if is_refused {
                    wire.stop(endpoint).await;
                } else {
                    wire.set(|link| link.unreachable = Some(1));
                }
                assert_writes_within(&cluster, 10 * ELECTION_TIMEOUT, "no calls").await;
                let term = cluster.term();
                wire.world.let_pass(ms(2000)).await;
                assert_eq!(cluster.term(), term, "{:?}: the former leader disturbs no other", wire.api);
            })
        });
    }
}

#[test]
fn dead_connections_delay_a_failover_only_briefly() {
    for connections_max in [1, 3] {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| link.connections_max = Some(connections_max));
                let mut cluster = Cluster::of(&wire, 3).await;
                for route in [(2, 3, false), (2, 3, true), (3, 2, false), (3, 2, true)] {
                    wire.link().idle_connections.insert(route, vec![false; connections_max]);
                }
                wire.set(|link| link.unreachable = Some(1));
                cluster.nodes.remove(0).0.shutdown().await;
                assert_writes_within(&cluster, ms(3000), &format!("{connections_max} dead")).await;
            })
        });
    }
}

#[test]
fn dead_connections_under_mutexes_cause_no_election() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Requests);
    wire.set(|link| link.connections_max = Some(1));
    sim.run(async {
        let cluster = Cluster::of(&wire, 3).await;
        for _ in 0..5 {
            wire.set(|link| link.idle_connections.values_mut().for_each(|idle| idle.fill(false)));
            assert!(cluster.try_write(10, 4 * ELECTION_TIMEOUT).await);
            wire.world.let_pass(ms(500)).await;
        }
        assert_eq!(cluster.term(), cluster.first_term);
    });
}

#[test]
fn a_command_of_two_calls_is_not_blocked_by_later_ones_in_a_small_pool() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.bytes_max, link.is_declared) = (Some(1000), true));
    wire.set(|link| (link.connections_max, link.delay) = (Some(3), ms(5)));
    sim.run(async {
        let cluster = Cluster::of(&wire, 2).await;
        let write = async |number| {
            wire.world.let_pass(ms(number)).await;
            assert!(cluster.try_write(1100, ELECTION_TIMEOUT).await);
        };
        futures::future::join_all((0..8).map(write)).await;
    });
}

#[test]
fn unanswered_calls_do_not_hold_a_pool_after_an_outage() {
    for connections_max in [1, 3] {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| link.connections_max = Some(connections_max));
                let cluster = Cluster::of(&wire, 3).await;
                for outage in [50, 400, 1000, 4000].map(ms) {
                    wire.set(|link| link.is_down = true);
                    join!(cluster.try_write(10, ms(10)), wire.world.let_pass(outage));
                    wire.set(|link| link.is_down = false);
                    assert_writes_within(&cluster, ms(1500), &format!("{connections_max}, {outage:?}")).await;
                    wire.world.let_pass(ms(2000)).await;
                }
            })
        });
    }
}

#[test]
fn a_slow_connect_ends_although_calls_wait_for_each_other() {
    for connect in [200, 500, 1000].map(ms) {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| link.connections_max = Some(1));
                let mut cluster = Cluster::of(&wire, 3).await;
                wire.set(|link| link.connect = connect);
                cluster.nodes.remove(0).0.shutdown().await;
                assert_writes_within(&cluster, 6 * connect + ms(1500), &format!("{connect:?}")).await;
            })
        });
    }
}

#[test]
#[ignore = "needs a long run"]
fn a_transport_with_two_connections_under_mutexes_conforms() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Requests);
    wire.set(|link| link.connections_max = Some(1));
    sim.run(check_network(&wire)).assert_passed_except(&[]);
}

/// Some node of `cluster` must lead and commit in time.
async fn assert_writes_within(cluster: &Cluster, limit: Duration, case: &str) {
    let Wire { api, world, .. } = &cluster.wire;
    let began = world.elapsed();
    while !cluster.try_write(10, ms(50)).await {
        assert!(world.elapsed() - began < limit, "{api:?}, {case}: no write succeeds within {limit:?}");
        world.let_pass(ms(5)).await;
    }
    println!("{api:?}, {case}: {:?}", world.elapsed() - began);
}
