//! Client sessions on complete nodes: deduplication survives a snapshot install, and sessions work after a
//! restart.

use std::time::Duration;

use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, Config, Entry, LogId, Payload, PostcardCodec, SessionId, SessionNumbers,
    SessionWrite, Sessions, Tuning,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimCluster, SimOptions};
use openconsensus_tests::{StateKind, put};

/// A follower catches up by snapshot, so it never applies the original write. It then becomes leader and must
/// deduplicate the client's retry.
#[test]
fn new_leader_deduplicates_with_sessions_from_snapshot() {
    for kind in [StateKind::Volatile, StateKind::Persistent] {
        let sim = Sim::new(1);
        sim.run(async {
            let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
            let config = Config { log_keep_entries: 0, tuning, ..SimOptions::default().config };
            let options = SimOptions { config, ..SimOptions::default() };
            let cluster = SimCluster::of_voters(&sim, 3, options, KvApplication::new(kind)).await;
            let leader = cluster.raft(cluster.leader().await);
            let lagging =
                cluster.running().into_iter().find(|id| *id != leader.id()).expect("three nodes run");
            cluster.kill(lagging);

            let numbers = SessionNumbers::new(leader.new_session());
            let write = numbers.begin();
            let first = leader.write_in_session(write.name(), put("key", "first")).await;
            assert_eq!(first, Ok(Response::Previous(None)));
            leader.write(put("key", "second")).await.expect("the leader accepts writes");
            leader.snapshot().await.expect("there are applied entries");

            cluster.start(lagging).await;
            let has_caught_up =
                || (leader.metrics().latest().applied == cluster.metrics(lagging).applied).then_some(());
            cluster.until(Duration::from_secs(10), "the snapshot to be installed", has_caught_up).await;
            assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 1);
            leader.transfer_leadership(Some(lagging)).await.expect("the target has caught up");
            let retried = cluster.raft(lagging).write_in_session(write.name(), put("key", "first")).await;
            assert_eq!(retried, first);
            assert_eq!(
                cluster.read(lagging).await.expect("the new leader serves reads").get("key"),
                Some(b"second".to_vec())
            );
        });
    }
}

/// After a long downtime, the first write expires all earlier sessions. That includes any session id that the
/// node issues before it has replayed its log.
#[test]
fn session_works_right_after_long_downtime() {
    for kind in [StateKind::Volatile, StateKind::Persistent] {
        let sim = Sim::new(1);
        sim.run(async {
            // The metrics lag, as they do on a host.
            let tuning = Tuning { metrics_interval_ms: 1000, ..Tuning::default() };
            let config = Config { tuning, ..SimOptions::default().config };
            let options = SimOptions { config, ..SimOptions::default() };
            let cluster = SimCluster::of_voters(&sim, 1, options, KvApplication::new(kind)).await;
            let id = cluster.leader().await;
            cluster.raft(id).wait(Duration::from_secs(10)).applied(2).await.expect("the sole voter commits");
            cluster.raft(id).session().write(&put("key", "first")).await.expect("the sole voter commits");
            cluster.kill(id);
            sim.world().let_pass(2 * Sessions::<Kv>::IDLE).await;
            cluster.start(id).await;
            let written = cluster.raft(id).session().write(&put("key", "second")).await;
            assert_eq!(written, Ok(Response::Previous(Some(b"first".to_vec()))));
        });
    }
}

#[test]
fn responses_to_short_lived_clients_take_at_most_32_mib() {
    let write = |random| SessionWrite { session: SessionId { after: 0, random }, number: 1, oldest_open: 1 };
    let entry = |index| {
        let command = SessionCommand { write: write(index), command: put("key", "value") };
        Entry::new(LogId::new(1, index), Payload::InSession(Box::new(command)))
    };
    let (mut sessions, entries) = (Sessions::<Kv>::default(), Vec::from_iter((1..=40).map(entry)));
    let batch = ApplyBatch::in_sessions(&AppliedState::default(), entries.into(), &mut sessions);
    let responses = vec![Response::Previous(Some(vec![0; 1_000_000])); 40];
    let rows = batch.session_rows::<PostcardCodec>(&responses).unwrap();
    assert!(rows.iter().flat_map(|row| &row.value).map(Vec::len).sum::<usize>() <= 32 << 20);
    assert!(sessions.outcomes(&batch, responses).iter().all(Option::is_some));
    assert!(sessions.recall(&write(7)).is_err() && sessions.recall(&write(8)).unwrap().is_some());
}
