//! Writes in sessions on whole nodes: what is known of them survives whatever brings a node its state.

use std::time::Duration;

use openconsensus::{Config, SessionNumbers, Sessions, Tuning};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimCluster, SimOptions};
use openconsensus_tests::{StateKind, put};

/// A follower that gets a snapshot has none of the entries in it. It leads later, and a client asks it for a write that is in the
/// snapshot.
#[test]
fn a_leader_knows_sessions_from_a_snapshot() {
    for kind in [StateKind::Volatile, StateKind::Persistent] {
        let sim = Sim::new(1);
        sim.run(async {
            let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
            let config = Config { log_keep_entries: 0, tuning, ..SimOptions::default().config };
            let options = SimOptions { config, ..SimOptions::default() };
            let cluster = SimCluster::of_voters(&sim, 3, options, KvApplication::new(kind)).await;
            let leader = cluster.raft(cluster.leader().await);
            let away = cluster.running().into_iter().find(|id| *id != leader.id()).expect("three nodes run");
            cluster.kill(away);

            let numbers = SessionNumbers::new(leader.new_session());
            let write = numbers.begin();
            let first = leader.write_in_session(write.name(), put("key", "first")).await;
            assert_eq!(first, Ok(Response::Previous(None)));
            leader.write(put("key", "second")).await.expect("it leads");
            leader.snapshot().await.expect("something was applied");

            cluster.start(away).await;
            let has_caught_up =
                || (leader.metrics().latest().applied == cluster.metrics(away).applied).then_some(());
            cluster.until(Duration::from_secs(10), "the snapshot to be installed", has_caught_up).await;
            assert_eq!(cluster.metrics(away).counters.snapshots_installed, 1);
            leader.transfer_leadership(Some(away)).await.expect("it has everything");
            let again = cluster.raft(away).write_in_session(write.name(), put("key", "first")).await;
            assert_eq!(again, first);
            assert_eq!(cluster.read(away).await.expect("it leads").get("key"), Some(b"second".to_vec()));
        });
    }
}

/// The first write expires all earlier sessions, and with them every id from before the node has replayed its log.
#[test]
fn a_session_works_right_after_a_long_downtime() {
    for kind in [StateKind::Volatile, StateKind::Persistent] {
        let sim = Sim::new(1);
        sim.run(async {
            // The metrics lag, as they do on a host.
            let tuning = Tuning { metrics_interval_ms: 1000, ..Tuning::default() };
            let config = Config { tuning, ..SimOptions::default().config };
            let options = SimOptions { config, ..SimOptions::default() };
            let cluster = SimCluster::of_voters(&sim, 1, options, KvApplication::new(kind)).await;
            let id = cluster.leader().await;
            cluster.raft(id).wait(Duration::from_secs(10)).applied(2).await.expect("it leads");
            cluster.raft(id).session().write(&put("key", "first")).await.expect("it leads");
            cluster.kill(id);
            sim.world().let_pass(2 * Sessions::<Kv>::IDLE).await;
            cluster.start(id).await;
            let written = cluster.raft(id).session().write(&put("key", "second")).await;
            assert_eq!(written, Ok(Response::Previous(Some(b"first".to_vec()))));
        });
    }
}
