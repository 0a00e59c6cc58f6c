//! The start of a cluster, in virtual time.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use openconsensus::{InitializeError, JoinError, WriteError};
use openconsensus_tests::sim_runtime::{
    KvApplication, Sim, SimApplication, SimCluster, SimOptions, for_seeds,
};
use openconsensus_tests::{LinkFaults, StateKind, put};

const REPEAT: &str = "cargo test -p openconsensus-internal-tests --test driver bootstrap";

fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeMap<u64, String> {
    ids.into_iter().map(|id| (id, format!("node-{id}"))).collect()
}

async fn empty_nodes(sim: &Sim, count: u64) -> SimCluster<KvApplication> {
    let cluster = SimCluster::new(sim, SimOptions::default(), KvApplication::new(StateKind::Persistent));
    for id in 1..=count {
        cluster.start(id).await;
    }
    cluster
}

async fn assert_one_cluster(cluster: &SimCluster<KvApplication>) {
    let all = BTreeSet::from_iter(cluster.running());
    let membership = |id: &u64| cluster.metrics(*id).membership.membership.clone();
    let all_vote = || all.iter().all(|id| *membership(id).voters() == all).then_some(());
    cluster.until(Duration::from_mins(1), "all nodes to vote", all_vote).await;
    cluster.converge().await;
    assert!(all.iter().all(|id| membership(id) == membership(&1) && cluster.raft(*id).is_initialized()));
}

#[test]
fn concurrent_calls_form_one_cluster_without_a_retry() {
    for_seeds(REPEAT, 12, |sim| {
        sim.run(async {
            let (count, spread_us) = (2 + sim.seed() % 4, [0, 4_000, 10_000][sim.seed() as usize % 3]);
            let cluster = empty_nodes(sim, count).await;
            assert!(!cluster.raft(1).is_initialized());
            let call = async |id| {
                sim.world().let_pass(Duration::from_micros(sim.world().generator().u64(..=spread_us))).await;
                match cluster.raft(id).initialize(nodes(1..=count)).await {
                    Err(InitializeError::AlreadyInitialized { .. }) if 0 < spread_us => {}
                    result => result.unwrap(),
                }
            };
            join_all((1..=count).map(call)).await;
            assert_one_cluster(&cluster).await;
        });
    });
}

#[test]
fn call_succeeds_if_the_first_entry_arrives_during_its_handshake() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = empty_nodes(&sim, 3).await;
        let ms = Duration::from_millis;
        let delayed = |by| LinkFaults { delay: ms(by)..ms(by + 1), ..LinkFaults::default() };
        // Node 2 calls after it has responded to node 1, and while node 1 still waits for node 3.
        cluster.network().set_link_faults(3, 1, delayed(10));
        cluster.network().set_link_faults(3, 2, delayed(25));
        let late = async {
            sim.world().let_pass(ms(6)).await;
            // Its request to node 1 is lost, so the first response is the outdated one of node 3.
            cluster.network().cut_one_way(2, 1);
            let heal = async {
                sim.world().let_pass(ms(3)).await;
                cluster.network().heal();
            };
            join(cluster.raft(2).initialize(nodes(1..=3)), heal).await.0
        };
        let results = join(cluster.raft(1).initialize(nodes(1..=3)), late).await;
        assert_matches!(results, (Ok(()), Ok(())));
    });
}

#[test]
fn nodes_that_start_in_any_order_on_lossy_links_form_one_cluster() {
    for_seeds(REPEAT, 4, |sim| {
        sim.run(async {
            let cluster = empty_nodes(sim, 0).await;
            cluster.network().set_faults(LinkFaults::rough());
            let run = async |id| {
                let delay_ms = sim.world().generator().u64(..[20, 3000][sim.seed() as usize % 2]);
                sim.world().let_pass(Duration::from_millis(delay_ms)).await;
                cluster.start(id).await;
                while let Err(InitializeError::Join(error)) = cluster.raft(id).initialize(nodes(1..=3)).await
                {
                    assert_matches!(error, JoinError::Silent { .. } | JoinError::Founding { .. }, "{error}");
                    assert!(sim.elapsed() < Duration::from_secs(10), "{error}");
                }
            };
            join_all((1..=3).map(run)).await;
            assert_one_cluster(&cluster).await;
        });
    });
}

#[test]
fn node_that_joins_with_another_list_does_not_report_success() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = empty_nodes(&sim, 3).await;
        let results =
            join_all([1, 2].map(async |id| cluster.raft(id).initialize(nodes(1..=id + 1)).await)).await;
        assert_matches!(results[..], [Ok(()), Err(InitializeError::AlreadyInitialized { .. })]);
    });
}

#[test]
fn wiped_node_does_not_bootstrap_while_its_cluster_calls() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = empty_nodes(&sim, 3).await;
        cluster.raft(1).initialize(nodes(1..=3)).await.unwrap();
        cluster.raft(1).write(put("k", "v")).await.unwrap();
        cluster.stop(1).await;
        cluster.app().replace_disk(1, None);
        cluster.start(1).await;
        for seconds in [1, 10] {
            sim.world().let_pass(Duration::from_secs(seconds)).await;
            let result = cluster.raft(1).initialize(nodes([1])).await;
            assert_matches!(result, Err(InitializeError::Join(JoinError::NotEmpty { .. })));
        }
        assert!(!cluster.raft(1).is_initialized());

        [2, 3].into_iter().for_each(|id| cluster.kill(id));
        sim.world().let_pass(Duration::from_secs(4)).await;
        cluster.raft(1).initialize(nodes([1])).await.unwrap();
    });
}

#[test]
fn first_write_of_a_restarted_sole_voter_waits_for_its_election() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = empty_nodes(&sim, 1).await;
        cluster.raft(1).initialize(nodes([1])).await.unwrap();
        for is_paused in [false, true] {
            cluster.stop(1).await;
            cluster.start(1).await;
            assert!(cluster.raft(1).is_initialized());
            cluster.raft(1).pause_elections(is_paused).unwrap();
            let error = cluster.raft(1).write(put("k", "v")).await.err();
            assert_eq!(error, is_paused.then_some(WriteError::NotLeader { leader: None }));
        }
    });
}
