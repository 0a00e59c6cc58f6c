//! The book's listing joins new nodes through any member.

#[path = "../../../listings/joining.rs"]
mod listing;

use std::io;
use std::time::Duration;

use fastrand::Rng;
use openconsensus::{Config, MembershipChange};
use openconsensus_tests::{Cluster, LinkFaults, put};
use tokio::time::timeout;

use crate::{membership_entry, options, run_for_ms};

async fn cluster() -> Cluster {
    let cluster = Cluster::of_voters(3, options(|config| *config = Config::default())).await;
    cluster.raft(1).session().write(&put("key", "value")).await.unwrap();
    cluster
}

/// Whether node `id` joins. Each request goes to one of the first three nodes, and some are cancelled or lose
/// their response.
async fn joins(cluster: &Cluster, id: u64, seed: u64, within_s: u64) -> bool {
    let (raft, mut rng) = (cluster.raft(id), Rng::with_seed(seed << 8 | id));
    let ask = |request| {
        let (member, limit_ms, is_lost) =
            (rng.u64(1..=3), if rng.u8(..4) == 0 { 5 } else { 1000 }, rng.u8(..4) == 0);
        async move {
            let member = cluster.running().contains(&member).then(|| cluster.raft(member));
            let member = member.ok_or(io::ErrorKind::ConnectionRefused)?;
            let response = timeout(Duration::from_millis(limit_ms), listing::admit(&member, request)).await?;
            if is_lost { Err(io::ErrorKind::ConnectionReset.into()) } else { response }
        }
    };
    timeout(Duration::from_secs(within_s), listing::join(&raft, Cluster::address(id), ask)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn nodes_join_concurrently_while_the_leader_fails_at_any_step() {
    for seed in 0..12 {
        let cluster = cluster().await;
        let leader = cluster.leader().await;
        tokio::join!(cluster.start(4), cluster.start(5));
        cluster.network().set_faults(LinkFaults::rough());
        let failure = async {
            // Just after the leader has appended one of the two additions or promotions.
            let (raft, index) = (cluster.raft(leader), membership_entry(&cluster, leader).index + seed % 4);
            let wait = raft.wait(Duration::from_mins(1));
            wait.until("the step", |metrics| index < metrics.membership.log_id.index).await.unwrap();
            match seed / 4 {
                0 => cluster.crash(leader).await,
                1 => cluster.network().isolate(leader),
                _ => (1..=3).filter(|id| *id != leader).for_each(|id| cluster.network().cut(leader, id)),
            }
        };
        let joined = tokio::join!(joins(&cluster, 4, seed, 120), joins(&cluster, 5, seed, 120), failure);
        assert_eq!(joined, (true, true, ()), "seed {seed}");
        cluster.network().calm();
        for id in [4, 5] {
            cluster.raft(id).session().write(&put("joined", "yes")).await.unwrap();
            assert_eq!(cluster.metrics(id).membership.membership.voters().len(), 5, "seed {seed}");
            assert!(cluster.reader(id).get("key").is_some());
        }
        for id in cluster.running() {
            cluster.stop(id).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_join_changes_nothing_and_admits_no_wiped_or_removed_node() {
    let cluster = cluster().await;
    let remove =
        async || cluster.raft(1).change_membership(MembershipChange::Remove([4].into()), None).await.unwrap();
    cluster.start(4).await;
    assert!(joins(&cluster, 4, 1, 5).await);
    run_for_ms(100).await;
    let joined = membership_entry(&cluster, 1);
    for is_wiped in [false, true] {
        cluster.stop(4).await;
        if is_wiped {
            cluster.wipe(4);
        }
        cluster.start(4).await;
        assert_eq!((joins(&cluster, 4, 2, 5).await, membership_entry(&cluster, 1)), (!is_wiped, joined));
    }
    remove().await;
    assert!(joins(&cluster, 4, 3, 5).await);
    remove().await;
    assert!(!joins(&cluster, 4, 4, 5).await);
}
