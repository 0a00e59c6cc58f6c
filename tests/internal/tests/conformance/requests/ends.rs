//! Connections end when their node stops, or is no longer needed.

use std::collections::BTreeMap;

use openconsensus::MembershipChange;
use openconsensus_tests::sim_runtime::Sim;

use super::wire::{Api, Wire};
use super::{Cluster, ms, on_both};

#[test]
fn a_kept_connection_does_not_hide_the_successor_of_a_stopped_node() {
    for successor in [2, 3] {
        let sim = Sim::new(1);
        let wire = Wire::new(&sim, Api::Bytes);
        wire.set(|link| link.kept = Some(BTreeMap::new()));
        sim.run(async {
            let mut cluster = Cluster::of(&wire, 2).await;
            let leader = cluster.nodes[0].0.clone();
            leader.change_membership(MembershipChange::Remove([2].into()), None).await.unwrap();
            wire.world.let_pass(ms(2000)).await;
            cluster.nodes[1].0.shutdown().await;
            cluster.start_at(successor, "2").await;
            leader.add_learner(successor, "2".into(), Some(ms(1000))).await.unwrap();
        });
    }
}

#[test]
fn kept_connections_to_the_wrong_nodes_do_not_outlast_swapped_addresses() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    sim.run(async {
        let cluster = Cluster::of(&wire, 3).await;
        wire.swap("2", "3");
        wire.set(|link| link.kept = Some(BTreeMap::new()));
        wire.world.let_pass(ms(2000)).await;
        wire.swap("2", "3");
        wire.world.let_pass(ms(3000)).await;
        for (raft, _) in &cluster.nodes {
            raft.read().await.unwrap();
        }
    });
}

#[test]
fn a_transport_is_told_once_to_forget_a_removed_member() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            cluster.nodes[1].0.read().await.unwrap();
            cluster.nodes[0].0.change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
            wire.world.let_pass(ms(31_000)).await;
            wire.set(|link| link.forgotten.retain(|(caller, _)| *caller != 3));
            assert_eq!(wire.link().forgotten, [(1, 3)], "{:?}", wire.api);
        })
    });
}
