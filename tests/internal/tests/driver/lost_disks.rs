//! Nodes that restart with an empty disk and are then replaced. The `churn` module does the same at random.

use std::time::Duration;

use openconsensus::{MembershipChange, RoleName};
use openconsensus_tests::sim_runtime::{KvApplication, SimApplication, SimCluster, SimOptions, for_seeds};
use openconsensus_tests::{StateKind, put};

const TIMEOUT: Duration = Duration::from_mins(1);

/// One follower lacks the committed entries, the leader is down, and the only other node that had them
/// restarts empty. The two must not elect a leader.
#[test]
fn wiped_node_loses_no_committed_write_and_can_be_replaced() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver wiped_node", 10, |sim| {
        sim.run(async {
            let app = KvApplication::new(StateKind::Volatile);
            let cluster = SimCluster::of_voters(sim, 3, SimOptions::default(), app).await;
            let voters = |id| cluster.metrics(id).membership.membership.voters().len();
            cluster.until(TIMEOUT, "three voters", || (1..=3).all(|id| voters(id) == 3).then_some(())).await;
            let leader = cluster.leader().await;
            let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
            let (lost, lagging) = (others[0], others[1]);

            cluster.network().isolate(lagging);
            for n in 0..5 {
                let outcome = cluster.write_at(leader, put(format!("k{n}"), "v"), TIMEOUT).await;
                assert!(outcome.is_ok(), "{outcome:?}");
            }
            cluster.kill(leader);
            cluster.kill(lost);
            cluster.app().replace_disk(lost, None);
            cluster.network().heal();
            cluster.start(lost).await;
            cluster.world().let_pass(Duration::from_secs(10)).await;
            assert!(others.iter().all(|id| cluster.metrics(*id).role != RoleName::Leader), "{cluster:?}");

            cluster.start(leader).await;
            assert_eq!(cluster.leader().await, leader, "only the old leader has the committed entries");
            let is_reported = || cluster.metrics(leader).peers.get(&lost).is_some_and(|peer| peer.replaced);
            cluster.until(TIMEOUT, "the data loss to be reported", || is_reported().then_some(())).await;
            let raft = cluster.raft(leader);
            raft.change_membership(MembershipChange::Remove([lost].into()), None)
                .await
                .expect("the wiped node can be removed");
            cluster.kill(lost);
            cluster.start(4).await;
            let voters = [leader, lagging, 4].into();
            let nodes = [leader, lagging, 4].map(|id| (id, format!("node-{id}"))).into();
            raft.change_membership(MembershipChange::Set { voters, nodes }, None)
                .await
                .expect("node 4 can join");
            cluster.converge().await;
            assert_eq!(cluster.state(4).len(), 5);
        });
    });
}

/// `replace` must not return once the final membership is merely appended. If the leader crashed then, the
/// entry could be lost, and the quorum would still need the old node, which the operator believes to be
/// removed.
#[test]
fn replace_returns_only_after_commit() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver replace_returns", 10, |sim| {
        sim.run(async {
            let app = KvApplication::new(StateKind::Volatile);
            let cluster = SimCluster::of_voters(sim, 3, SimOptions::default(), app).await;
            let leader = cluster.leader().await;
            cluster.start(4).await;
            let old = 1 + leader % 3;
            let replaced = cluster.raft(leader).replace(old, 4, "node-4".to_owned(), TIMEOUT).await;
            let committed = cluster.metrics(leader).committed;
            let log_id = replaced.expect("no faults are injected");
            assert!(log_id.index <= committed, "{log_id} is beyond the commit index {committed}");
        });
    });
}
