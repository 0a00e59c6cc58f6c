//! Disaster recovery: building a new cluster from a survivor or a backup after the quorum is lost.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{
    AppliedState, ApplyBatch, Entry, HardState, LogId, LogState, MembershipChange, Payload, RaftLogStorage,
    RaftStateMachine, RepairError, RoleName, import_cluster, latest_log, recover_cluster, restore_cluster,
};
use openconsensus_memstore::MemStateMachine;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, CrashRuntime, LinkFaults, StateKind, eventually, put};

use crate::{options, other_than, write_bulk};

/// Makes `voters` the only members, and waits until all of them are voters.
async fn set_voters(cluster: &Cluster, leader: u64, voters: &[u64]) {
    let ids: BTreeSet<u64> = voters.iter().copied().collect();
    let nodes: BTreeMap<u64, String> = ids.iter().map(|id| (*id, Cluster::address(*id))).collect();
    let change = MembershipChange::Set { voters: ids.clone(), nodes };
    cluster.raft(leader).change_membership(change, None).await.unwrap();
    let wait = cluster.raft(leader).wait(Duration::from_mins(1));
    wait.until("all members to be voters", |metrics| *metrics.membership.membership.voters() == ids)
        .await
        .unwrap();
}

/// Turns the stores of the stopped node `id` into a new single-node cluster.
async fn recover(cluster: &Cluster, id: u64) {
    let state_machine = MemStateMachine::persistent(&cluster.machine_disk(id));
    recover_cluster(id, Cluster::address(id), CrashRuntime::new(7), cluster.log(id), state_machine)
        .await
        .unwrap();
}

/// Two of three nodes are lost. The survivor forms a new cluster, whose new nodes reuse the lost ids.
#[tokio::test(start_paused = true)]
async fn survivor_recovers_cluster_with_its_data() {
    for takes_snapshot in [false, true] {
        let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
        let leader = cluster.leader().await;
        write_bulk(&cluster, leader, "k", 500).await;
        cluster.wait_equal(&[1, 2, 3]).await;
        let survivor = other_than(&cluster, leader);
        if takes_snapshot {
            cluster.raft(survivor).snapshot().await.unwrap();
        }
        for id in 1..=3 {
            cluster.stop(id).await;
        }
        recover(&cluster, survivor).await;
        cluster.start(survivor).await;
        assert_eq!(cluster.elect_among(&[survivor]).await, survivor);
        let before = cluster.reader(survivor).view().len();
        cluster.raft(survivor).write(put("new", "v")).await.unwrap();
        assert_eq!(cluster.reader(survivor).view().len(), before + 1);
        for id in (1..=3).filter(|id| *id != survivor) {
            cluster.wipe(id);
            cluster.start(id).await;
        }
        set_voters(&cluster, survivor, &[1, 2, 3]).await;
        cluster.wait_equal(&[1, 2, 3]).await;
        // The new nodes are a quorum without the survivor.
        cluster.crash(survivor).await;
        cluster.elect_instead_of(survivor).await;
        cluster.client().must_write(put("new", "w")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sole_voter_with_leases_serves_at_once_after_a_restart_or_recovery() {
    let leases = options(|config| config.lease_clock_drift_ppm_max = Some(1000));
    let cluster = Cluster::of_voters(1, leases).await;
    for (is_recovered, has_lost_log) in [(false, false), (true, false), (true, true), (false, false)] {
        cluster.raft(1).write(put("key", "v")).await.unwrap();
        cluster.raft(1).snapshot().await.unwrap();
        cluster.stop(1).await;
        if has_lost_log {
            cluster.wipe_log(1);
        }
        if is_recovered {
            recover(&cluster, 1).await;
        }
        let start = tokio::time::Instant::now();
        let raft = cluster.start(1).await;
        raft.read().await.unwrap();
        raft.write(put("key", "w")).await.unwrap();
        assert!(start.elapsed() < Duration::from_millis(20), "served after {:?}", start.elapsed());
    }
}

/// Otherwise log time would jump by that amount, and end leases early.
#[tokio::test(start_paused = true)]
async fn recovery_keeps_the_offset_of_the_clock() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    cluster.stop(1).await;
    let mut log = cluster.log(1);
    let hard_state = log.load().await.unwrap().hard_state;
    log.save_hard_state(HardState { clock_offset_ms: 100_000, ..hard_state }).await.unwrap();
    recover(&cluster, 1).await;
    assert_eq!(cluster.log(1).load().await.unwrap().hard_state.clock_offset_ms, 100_000);
}

/// An intact state machine is enough to recover, even if the log is lost.
#[tokio::test(start_paused = true)]
async fn recovers_from_state_without_log() {
    for state in [StateKind::Persistent, StateKind::Volatile] {
        let cluster = Cluster::of_voters(1, ClusterOptions { state, ..ClusterOptions::default() }).await;
        write_bulk(&cluster, 1, "k", 500).await;
        if state == StateKind::Volatile {
            // A volatile state machine retains only its snapshot.
            cluster.raft(1).snapshot().await.unwrap();
        }
        let (applied, before) = (cluster.wait_equal(&[1]).await, cluster.reader(1).view().checksum());
        cluster.stop(1).await;
        cluster.wipe_log(1);
        recover(&cluster, 1).await;
        let log = cluster.log(1).load().await.unwrap();
        assert_eq!((log.purged.index, log.last.index), (applied, applied + 1));
        cluster.start(1).await;
        cluster.elect_among(&[1]).await;
        assert_eq!(cluster.reader(1).view().checksum(), before);
        cluster.start(2).await;
        set_voters(&cluster, 1, &[1, 2]).await;
        cluster.client().must_write(put("new", "v")).await;
        cluster.wait_equal(&[1, 2]).await;
    }
}

/// The recovered log starts with the old cluster's membership, so a new node at first addresses its responses
/// to the leader's old store id. If the leader rejected those, replication would stop once the in-flight
/// window was full.
#[tokio::test(start_paused = true)]
async fn new_node_replicates_log_from_before_recovery() {
    let one_by_one = options(|config| {
        (config.tuning.append_bytes_max, config.tuning.inflight_appends_max) = (1024, 1);
    });
    let cluster = Cluster::of_voters(1, one_by_one).await;
    write_bulk(&cluster, 1, "k", 500).await;
    cluster.stop(1).await;
    recover(&cluster, 1).await;
    cluster.start(1).await;
    cluster.elect_among(&[1]).await;
    cluster.start(2).await;
    set_voters(&cluster, 1, &[1, 2]).await;
    cluster.wait_equal(&[1, 2]).await;
}

/// After the restart, the node's log shows only the old cluster.
#[tokio::test(start_paused = true)]
async fn node_that_restarts_while_it_joins_a_recovered_cluster_resumes_at_once() {
    let one_by_one = options(|config| {
        (config.tuning.append_bytes_max, config.tuning.inflight_appends_max) = (1024, 1);
    });
    let cluster = Cluster::of_voters(1, one_by_one).await;
    write_bulk(&cluster, 1, "k", 500).await;
    cluster.stop(1).await;
    recover(&cluster, 1).await;
    cluster.start(1).await;
    cluster.elect_among(&[1]).await;
    cluster.start(2).await;
    cluster.network().set_faults(LinkFaults {
        delay: Duration::from_millis(1)..Duration::from_millis(2),
        ..LinkFaults::default()
    });
    let change = MembershipChange::AddLearners([(2, Cluster::address(2))].into());
    cluster.raft(1).change_membership(change, None).await.unwrap();
    let wait = cluster.raft(2).wait(Duration::from_secs(1));
    wait.until("some of the old entries", |metrics| 50 < metrics.last.index).await.unwrap();
    cluster.stop(2).await;
    let restarted = cluster.start(2).await.metrics().latest();
    let old = restarted.membership.membership.cluster();
    assert!(!old.is_none() && old != cluster.metrics(1).membership.membership.cluster());
    let last = cluster.metrics(1).last;
    let wait = cluster.raft(2).wait(Duration::from_secs(1));
    wait.until("the whole log", |metrics| metrics.last == last).await.unwrap();
}

/// Two of five nodes survive, and one of them missed the last write.
#[tokio::test(start_paused = true)]
async fn latest_log_finds_most_up_to_date_survivor() {
    let cluster = Cluster::of_voters(5, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let mut others = (1..=5).filter(|id| *id != leader);
    let (lagging, survivor) = (others.next().unwrap(), others.next().unwrap());
    cluster.client().must_write(put("k", "old")).await;
    cluster.wait_equal(&[1, 2, 3, 4, 5]).await;
    cluster.stop(lagging).await;
    cluster.client().must_write(put("k", "new")).await;
    cluster.wait_equal(&[leader, survivor]).await;
    for id in (1..=5).filter(|id| *id != lagging) {
        cluster.stop(id).await;
    }
    let mut logs = Vec::new();
    for id in [lagging, survivor] {
        logs.push(cluster.log(id).load().await.unwrap());
    }
    let latest = latest_log(&logs).unwrap();
    assert_eq!((latest.place, latest.last), (1, logs[1].last));
    let known = logs[0].last.index..=latest.last.index;
    assert!(known.contains(&latest.complete_upto), "{latest:?} of {logs:?}");
    recover(&cluster, survivor).await;
    cluster.start(survivor).await;
    cluster.leader_among(&[survivor]).await;
    assert_eq!(cluster.reader(survivor).view().get("k").as_deref(), Some(&b"new"[..]));
}

#[test]
fn latest_log_prefers_higher_term_to_longer_log() {
    let log = |term, index, commit| LogState::<Kv> {
        hard_state: HardState { term, commit, ..HardState::default() },
        purged: LogId::ZERO,
        last: LogId::new(term, index),
    };
    let found = |logs: &[LogState<Kv>]| latest_log(logs).map(|latest| (latest.place, latest.complete_upto));
    assert_eq!(found(&[log(2, 9, 5), log(3, 7, 4), log(3, 6, 6)]), Some((1, 6)));
    assert_eq!(found(&[log(3, 7, 9)]), Some((0, 7)), "the commit hint must be capped at the last index");
    assert_eq!(found(&[LogState { purged: LogId::new(1, 8), ..log(1, 8, 3) }]), Some((0, 8)));
    assert_eq!(found(&[LogState::default()]), None);
    assert_eq!(found(&[]), None);
}

/// The nodes that were presumed lost restart with their old data.
#[tokio::test(start_paused = true)]
async fn old_quorum_stops_and_keeps_its_data_when_it_calls_the_recovered_cluster() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.client().must_write(put("k", "old")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    recover(&cluster, 3).await;
    cluster.start(3).await;
    cluster.elect_among(&[3]).await;
    cluster.raft(3).write(put("k", "new")).await.unwrap();
    let term = cluster.metrics(3).term;
    cluster.start(1).await;
    cluster.start(2).await;
    eventually("the old nodes to be fenced", || {
        let stopped = [1, 2].map(|id| cluster.metrics(id).fatal.clone());
        let are_fenced = stopped.iter().all(|it| matches!(it, Some(openconsensus::Fatal::Fenced(_))));
        are_fenced.ok_or_else(|| format!("{stopped:?}"))
    })
    .await;
    let metrics = cluster.metrics(3);
    assert_eq!((metrics.role, metrics.term), (RoleName::Leader, term));
    assert_eq!(cluster.reader(3).view().get("k").as_deref(), Some(&b"new"[..]));
    // The operator may still choose the old history.
    cluster.stop(3).await;
    cluster.stop(1).await;
    recover(&cluster, 1).await;
    cluster.start(1).await.read().await.unwrap();
    assert_eq!(cluster.reader(1).view().get("k").as_deref(), Some(&b"old"[..]));
}

#[tokio::test(start_paused = true)]
async fn backup_restores_to_cluster_with_other_members() {
    let old = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = old.leader().await;
    write_bulk(&old, leader, "k", 500).await;
    let view = old.reader(leader).view();
    let backup = old.raft(leader).open_snapshot(0).await.unwrap();
    // Writes made after the backup was opened are not part of it.
    old.client().must_write(put("later", "v")).await;
    old.raft(leader).snapshot().await.unwrap();

    let new = Cluster::new(ClusterOptions { seed: 2, ..ClusterOptions::default() });
    // Starting a node once creates its stores.
    for id in [2, 5, 6] {
        new.start(id).await;
    }
    new.stop(5).await;
    let state_machine = || MemStateMachine::persistent(&new.machine_disk(5));
    let (log, node) = (new.log(5), Cluster::address(5));
    restore_cluster(
        5,
        [(5, node.clone())].into(),
        CrashRuntime::new(7),
        log.clone(),
        state_machine(),
        backup,
    )
    .await
    .unwrap();
    new.start(5).await;
    assert_eq!(new.elect_among(&[5]).await, 5);
    assert_eq!(new.reader(5).view().checksum(), view.checksum());
    set_voters(&new, 5, &[2, 5, 6]).await;
    new.wait_equal(&[2, 5, 6]).await;

    // A restore never overwrites existing data.
    new.stop(5).await;
    let backup = old.raft(leader).open_snapshot(0).await.unwrap();
    let rejected =
        restore_cluster(5, [(5, node)].into(), CrashRuntime::new(7), log, state_machine(), backup).await;
    assert_matches!(rejected, Err(RepairError::NotEmpty { .. }));
    new.start(5).await;
    new.elect_among(&[2, 5, 6]).await;
    new.wait_equal(&[2, 5, 6]).await;
}

/// Log ids serve as fencing tokens. The old cluster issued some in later terms than the backup or the
/// survivor has seen.
#[tokio::test(start_paused = true)]
async fn log_ids_increase_across_restore_and_recovery() {
    for is_restore in [true, false] {
        let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
        cluster.wait_equal(&[1, 2, 3]).await;
        let backup = cluster.raft(cluster.leader().await).open_snapshot(0).await.unwrap();
        cluster.stop(3).await;
        for id in [1, 2, 1, 2, 1] {
            cluster.elect_among(&[1, 2]).await;
            cluster.client().must_write(put("k", "v")).await;
            cluster.stop(id).await;
            cluster.start(id).await;
        }
        let issued = cluster.metrics(2).last;
        for id in [1, 2] {
            cluster.stop(id).await;
            cluster.wipe(id);
        }
        if is_restore {
            cluster.wipe(3);
            cluster.start(3).await;
            cluster.stop(3).await;
            let (node, state) = (Cluster::address(3), MemStateMachine::persistent(&cluster.machine_disk(3)));
            restore_cluster(3, [(3, node)].into(), CrashRuntime::new(7), cluster.log(3), state, backup)
                .await
                .unwrap();
        } else {
            recover(&cluster, 3).await;
        }
        let first = cluster.log(3).load().await.unwrap().last;
        assert!(first.index < issued.index && issued.term < first.term, "{first} after {issued}");
        // Empty nodes accept that term.
        for id in 1..=3 {
            cluster.start(id).await;
        }
        cluster.elect_among(&[3]).await;
        set_voters(&cluster, 3, &[1, 2, 3]).await;
    }
}

/// A snapshot that is already being built when a backup is requested may lack acknowledged writes. It must
/// not become the backup.
#[tokio::test(start_paused = true)]
async fn backup_includes_acknowledged_writes() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    cluster.client().must_write(put("before", "1")).await;
    let (raft, faults) = (cluster.raft(1), cluster.machine_faults(1));
    let writes = faults.writes();
    faults.slow_down(Duration::from_secs(1));
    let building = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await.unwrap() }
    });
    eventually("the snapshot build to start", || {
        if writes < faults.writes() { Ok(()) } else { Err(faults.writes()) }
    })
    .await;
    faults.slow_down(Duration::ZERO);
    cluster.client().must_write(put("acknowledged", "1")).await;
    let read = raft.read().await.unwrap();
    let backup = raft.open_snapshot(read).await.unwrap();
    assert!(building.await.unwrap().last.index < read, "the first snapshot must predate the write");
    assert!(read <= backup.meta.last.index, "{:?} lacks entry {read}", backup.meta);
    let error = raft.open_snapshot(read + 100).await.unwrap_err();
    assert!(error.to_string().contains("has been applied"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn recovery_rejects_empty_stores() {
    let cluster = Cluster::new(ClusterOptions::default());
    cluster.start(1).await;
    cluster.stop(1).await;
    let state_machine = MemStateMachine::persistent(&cluster.machine_disk(1));
    let rejected =
        recover_cluster(1, Cluster::address(1), CrashRuntime::new(7), cluster.log(1), state_machine);
    assert_matches!(rejected.await, Err(RepairError::Empty));
}

/// Node 1 leads a cluster with one imported key. Nodes 2 and 3 run, and are empty.
async fn imported() -> Cluster {
    let cluster = Cluster::new(ClusterOptions::default());
    cluster.start(1).await;
    cluster.stop(1).await;
    let mut state = MemStateMachine::persistent(&cluster.machine_disk(1));
    let row = Entry::new(LogId::new(1, 1), Payload::Command(put("old", "v")));
    state.apply(ApplyBatch::new(&AppliedState::default(), vec![row].into())).await.unwrap();
    import_cluster(1, Cluster::address(1), CrashRuntime::new(7), cluster.log(1), state).await.unwrap();
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.elect_among(&[1]).await;
    cluster
}

/// The snapshot of an import has no members, and the leader may promote a node that has only that snapshot.
#[tokio::test(start_paused = true)]
async fn voter_with_only_the_imported_snapshot_votes() {
    let cluster = imported().await;
    let delay = Duration::from_millis(20);
    cluster.network().set_faults(LinkFaults { delay: delay..2 * delay, ..LinkFaults::default() });
    let nodes = [1, 2].map(|id| (id, Cluster::address(id))).into();
    let (leader, change) = (cluster.raft(1), MembershipChange::Set { voters: [1, 2].into(), nodes });
    leader.change_membership(change, None).await.unwrap();
    let wait = || leader.wait(Duration::from_secs(10));
    wait().until("the promotion", |metrics| metrics.membership.membership.is_voter(2)).await.unwrap();
    cluster.crash(2).await;
    wait().until("the step-down", |metrics| metrics.role != RoleName::Leader).await.unwrap();
    cluster.start(2).await;
    assert!(cluster.raft(2).metrics().latest().membership.membership.is_empty());
    leader.campaign().unwrap();
    wait().until("an election", |metrics| metrics.role == RoleName::Leader).await.unwrap();
    leader.write(put("new", "v")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn imported_data_reaches_every_member() {
    let cluster = imported().await;
    set_voters(&cluster, 1, &[1, 2, 3]).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    cluster.crash(1).await;
    cluster.crash(2).await;
    cluster.start(2).await;
    cluster.elect_instead_of(1).await;
    assert!([2, 3].iter().all(|id| cluster.reader(*id).get("old").is_some()));
}
