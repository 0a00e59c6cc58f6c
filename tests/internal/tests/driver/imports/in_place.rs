//! Every replica imports its own data, and they form one cluster only if they agree.

use std::assert_matches;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join, join_all, select};
use openconsensus::{
    AppliedState, ApplyBatch, ClusterId, Entry, Groups, LogId, MembershipChange, Payload, RaftLogStorage,
    RaftStateMachine, RepairError, ReplicaReport, StoreId, import_replica, report_replica,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::sim_runtime::{
    Disturbances, KvApplication, Sim, SimApplication, SimHosts, SimOptions, SimRuntime, for_seeds,
};
use openconsensus_tests::{FaultyLog, FaultyStateMachine, StateKind, put};

use super::{Cluster, IMPORTED, TIMEOUT, grow, pause, write_until};

type Report = ReplicaReport<Kv>;

const COMMAND: &str = "cargo test -p openconsensus-internal-tests --test driver in_place";

#[test]
fn cluster_moves_in_place_under_faults_and_loses_nothing() {
    for_seeds(COMMAND, 20, |sim| sim.run(simulate(sim)));
}

async fn simulate(sim: &Sim) {
    let mut random = sim.world().generator();
    let kind = [StateKind::Volatile, StateKind::Persistent, StateKind::Lagging(5)][random.usize(..3)];
    let voters = random.u64(1..=5);
    let cluster = stopped(sim, kind, voters).await;
    let reports = report_all(&cluster, voters).await;
    join_all((1..=voters).map(async |id| {
        pause(&cluster, 1000).await;
        import_despite_crashes(&cluster, id, &reports).await;
    }))
    .await;

    let is_done = Cell::new(false);
    let operator = async {
        let faults = Disturbances { stops: true, cuts: true, messages: true, ..Disturbances::none() };
        cluster.disturb(faults, Duration::from_millis(random.u64(..3000))).await;
        cluster.repair().await;
        cluster.start(voters + 1).await;
        grow(&cluster, voters + 1).await;
        is_done.set(true);
    };
    let ((), acknowledged) = join(operator, write_until(&cluster, &is_done)).await;
    cluster.converge().await;
    for id in 1..=voters + 1 {
        let state = BTreeMap::from_iter(cluster.state(id));
        for key in acknowledged.iter().map(String::as_str).chain(IMPORTED) {
            assert_eq!(state.get(key).map(Vec::as_slice), Some(key.as_bytes()), "{key} on node {id}");
        }
    }
}

/// Imports on node `id` and starts it. After a crash, the operator sometimes starts the node without
/// repeating the import.
async fn import_despite_crashes(cluster: &Cluster, id: u64, reports: &[Report]) {
    for crashes in 0.. {
        let (log, state) = old_stores(cluster, id, &IMPORTED).await;
        let log = FaultyLog::new(log, cluster.log_faults(id));
        let state = FaultyStateMachine::new(state, cluster.machine_faults(id));
        match select(pin!(import_replica(id, reports, log, state)), pin!(pause(cluster, 15))).await {
            Either::Left((Ok(_), _)) => break,
            Either::Left((Err(RepairError::AlreadyInitialized { .. }), _)) if 0 < crashes => break,
            Either::Left((Err(error), _)) => panic!("the import fails after {crashes} crashes: {error}"),
            Either::Right(_) => cluster.world().note(format_args!("the import of node {id} crashes")),
        }
        let has_claim = !cluster.app().log(id).load().await.unwrap().hard_state.cluster.is_none();
        if has_claim && cluster.world().random().is_multiple_of(2) {
            cluster.start(id).await;
            pause(cluster, 2000).await;
            cluster.kill(id);
        }
    }
    cluster.start(id).await;
}

#[test]
fn replicas_elect_a_leader_at_once_and_send_no_snapshot() {
    for_seeds(COMMAND, 5, |sim| {
        sim.run(async {
            let cluster = stopped(sim, StateKind::Persistent, 3).await;
            let reports = report_all(&cluster, 3).await;
            assert_eq!(report(&cluster, 1, 3, &IMPORTED).await, reports[0], "a report can be repeated");
            let begin = cluster.world().elapsed();
            import_and_start(&cluster, 1..=3, &reports).await;
            cluster.leader().await;
            let took = cluster.world().elapsed() - begin;
            assert!(took < Duration::from_secs(1), "{took:?}");
            cluster.raft(2).write(put("d", "d")).await.unwrap();
            cluster.converge().await;
            assert_eq!((cluster.state(3).len(), cluster.coverage().snapshots_installed), (4, 0));

            // An import at every start is harmless, also after the loss of the log.
            cluster.stop(1).await;
            for log in [cluster.app().log(1), MemLog::new()] {
                let again = import_replica(1, &reports, log, cluster.app().open(1).1).await;
                assert_matches!(again, Err(RepairError::AlreadyInitialized { .. }));
            }
        });
    });
}

#[test]
fn state_that_reports_no_entry_moves_too() {
    for_seeds(COMMAND, 1, |sim| {
        sim.run(async {
            let cluster = stopped(sim, StateKind::Volatile, 2).await;
            let reports = join_all([1, 2].map(|id| report(&cluster, id, 2, &[]))).await;
            for id in [1, 2] {
                import(&cluster, id, &[], &reports).await.unwrap();
                cluster.start(id).await;
            }
            cluster.raft(cluster.leader().await).write(put("d", "d")).await.unwrap();
            cluster.converge().await;
            assert_eq!((cluster.state(2).len(), cluster.metrics(2).purged), (1, LogId::new(1, 1)));
        });
    });
}

#[test]
fn replicas_that_differ_are_named_and_can_be_corrected() {
    for_seeds(COMMAND, 1, |sim| {
        sim.run(async {
            let (behind, other) = (&IMPORTED[..2], &["a", "b", "x"][..]);
            for (data, named) in [
                ([&IMPORTED[..], &IMPORTED, behind], &["3"][..]),
                ([behind, behind, &IMPORTED], &["1", "2"]),
                ([other, &IMPORTED, &IMPORTED], &["1"]),
            ] {
                let cluster = stopped(sim, StateKind::Persistent, 3).await;
                let reports = join_all((1..).zip(data).map(|(id, keys)| report(&cluster, id, 3, keys))).await;
                for (id, keys) in (1..).zip(data) {
                    let before = cluster.app().log(id).load().await.unwrap();
                    let error = import(&cluster, id, keys, &reports).await.unwrap_err();
                    assert_matches!(&error, RepairError::ReplicasDiffer { ids, .. } if ids == named);
                    assert!(error.to_string().contains(&format!("differ: node {} has", named[0])), "{error}");
                    assert_eq!(cluster.app().log(id).load().await.unwrap(), before);
                    assert_eq!(report(&cluster, id, 3, keys).await, reports[id as usize - 1]);
                }
                if !data.contains(&other) {
                    import_and_start(&cluster, 1..=3, &report_all(&cluster, 3).await).await;
                    cluster.converge().await;
                    assert_eq!(cluster.state(1).len(), IMPORTED.len());
                    join_all((1..=3).map(|id| cluster.stop(id))).await;
                }
            }
        });
    });
}

#[test]
fn import_needs_one_current_report_of_each_replica() {
    for_seeds(COMMAND, 1, |sim| {
        sim.run(async {
            let cluster = stopped(sim, StateKind::Persistent, 3).await;
            let reports = report_all(&cluster, 3).await;
            type Mistake = fn(&mut Vec<Report>);
            let mistakes: [(Mistake, &str); 10] = [
                (|all| all.truncate(2), "node 3 has no report, and may have writes"),
                (|all| _ = all.remove(0), "node 1 has no report"),
                (|all| all.push(all[1].clone()), "node 2 has two reports"),
                (|all| all[2].store = all[1].store, "nodes 2 and 3 have the same store id"),
                (|all| all[2].store = StoreId::NONE, "node 3 lacks the store id"),
                (|all| all[0].store = StoreId::new(7), "of another log"),
                (|all| all[2].last.term = 0, "begin with 1"),
                (|all| _ = all[2].replicas.remove(&3), "node 3 does not list itself"),
                (|all| _ = all[2].replicas.remove(&2), "nodes 1 and 3 list different replicas"),
                (|all| all.iter_mut().for_each(|it| it.digest = Default::default()), "node 1 has changed"),
            ];
            for (mistake, text) in mistakes {
                let mut reports = reports.clone();
                mistake(&mut reports);
                let error = import(&cluster, 1, &IMPORTED, &reports).await;
                assert_matches!(error, Err(RepairError::Reports(it)) if it.contains(text), "{text}");
            }
        });
    });
}

/// The operator imports the old data again on wiped nodes, with the others' reports from the first time.
#[test]
fn wiped_replicas_cannot_bring_the_old_data_back() {
    for_seeds(COMMAND, 3, |sim| {
        for wiped in [3..=3, 2..=3] {
            sim.run(async {
                let cluster = stopped(sim, StateKind::Persistent, 3).await;
                let mut reports = report_all(&cluster, 3).await;
                import_and_start(&cluster, 1..=3, &reports).await;
                cluster.raft(cluster.leader().await).write(put("d", "d")).await.unwrap();
                cluster.converge().await;
                for id in wiped.clone() {
                    cluster.stop(id).await;
                    cluster.app().replace_disk(id, None);
                    assert_matches!(
                        import(&cluster, id, &IMPORTED, &reports).await,
                        Err(RepairError::Reports(_))
                    );
                    reports[id as usize - 1] = report(&cluster, id, 3, &IMPORTED).await;
                }
                import_and_start(&cluster, wiped.clone(), &reports).await;
                cluster.world().let_pass(Duration::from_secs(10)).await;
                for id in wiped.clone() {
                    assert_eq!(
                        cluster.metrics(id).leader,
                        None,
                        "node {id} serves without an acknowledged write"
                    );
                }
                if wiped == (3..=3) {
                    replace_with_empty_node(&cluster, 3).await;
                }
                join_all((1..=3).map(|id| cluster.stop(id))).await;
            });
        }
    });
}

async fn replace_with_empty_node(cluster: &Cluster, id: u64) {
    cluster.stop(id).await;
    cluster.app().replace_disk(id, None);
    let leader = cluster.raft(cluster.leader().await);
    leader.change_membership(MembershipChange::Remove([id].into()), None).await.unwrap();
    cluster.start(id).await;
    leader.add_learner(id, cluster.app().address(id), Some(TIMEOUT)).await.unwrap();
    assert_eq!(cluster.state(id).len(), IMPORTED.len() + 1);
}

#[test]
fn replicas_that_were_given_different_addresses_do_not_form_one_cluster() {
    for_seeds(COMMAND, 1, |sim| {
        sim.run(async {
            let cluster = stopped(sim, StateKind::Persistent, 2).await;
            let mut reports = report_all(&cluster, 2).await;
            let first = import(&cluster, 1, &IMPORTED, &reports).await.unwrap();
            reports[0].node += "0";
            assert_ne!(import(&cluster, 2, &IMPORTED, &reports).await.unwrap(), first);
        });
    });
}

#[test]
fn only_the_first_election_needs_every_replica() {
    for_seeds(COMMAND, 3, |sim| {
        sim.run(async {
            let cluster = stopped(sim, StateKind::Persistent, 3).await;
            let reports = report_all(&cluster, 3).await;
            import_and_start(&cluster, 1..=2, &reports).await;
            cluster.world().let_pass(Duration::from_secs(5)).await;
            assert_eq!(cluster.some_leader(), None);
            import_and_start(&cluster, 3..=3, &reports).await;
            let first = cluster.leader().await;
            cluster.raft(first).read().await.unwrap();
            cluster.kill(first);
            assert_ne!(cluster.leader().await, first);
        });
    });
}

#[test]
fn groups_of_hosts_move_in_place() {
    for_seeds(COMMAND, 2, |sim| {
        sim.run(async {
            let disks: BTreeMap<u64, MemGroups> = (1..=3).map(|host| (host, MemGroups::new())).collect();
            let mut clusters = BTreeSet::new();
            for group in 1..=10 {
                let mut reports = Vec::new();
                for (host, disk) in &disks {
                    let (log, mut state) = disk.open(group, *host).await.unwrap();
                    catch_up(&mut state, &IMPORTED).await;
                    reports.push(report_stores(&sim.world(), *host, 3, (log, state)).await);
                }
                for (host, disk) in &disks {
                    let (log, state) = disk.open(group, *host).await.unwrap();
                    clusters.insert(import_replica(*host, &reports, log, state).await.unwrap());
                }
            }
            assert_eq!(clusters.len(), 10, "groups with equal data are different clusters");
            let (addresses, stores) =
                ((1..=3).map(|host| (host, format!("node-{host}"))).collect(), disks.clone());
            let hosts =
                SimHosts::start_all(sim, SimOptions::default(), addresses, move |host| stores[&host].clone())
                    .await;
            assert_eq!(hosts.groups().len(), 10);
            hosts.answer_soon(|_| put("d", "d")).await;
            for group in hosts.groups() {
                group.converge().await;
                assert_eq!(group.coverage().snapshots_installed, 0);
                assert!(disks.values().all(|disk| disk.reader(group.id()).unwrap().scan(.., 9).len() == 4));
            }
        });
    });
}

/// Nodes `1..=count`, with empty disks. Their hosts exist, and have the latency in which a crash can fall.
async fn stopped(sim: &Sim, kind: StateKind, count: u64) -> Cluster {
    let cluster = Cluster::new(sim, SimOptions::default(), KvApplication::new(kind));
    for id in 1..=count {
        cluster.start(id).await;
        cluster.stop(id).await;
        cluster.app().replace_disk(id, None);
    }
    cluster
}

/// Applies those of `keys` that the state lacks, as the old system does.
async fn catch_up(state: &mut MemStateMachine, keys: &[&str]) {
    let applied: AppliedState<Kv> = state.applied_state().await.unwrap();
    let row =
        |(index, key): (u64, &&str)| Entry::new(LogId::new(4, index), Payload::Command(put(*key, *key)));
    let rows: Vec<_> = (1..).zip(keys).skip(applied.last_applied.index as usize).map(row).collect();
    if !rows.is_empty() {
        state.apply(ApplyBatch::new(&applied, rows.into())).await.unwrap();
    }
}

async fn old_stores(cluster: &Cluster, id: u64, keys: &[&str]) -> (MemLog<Kv>, MemStateMachine) {
    let (log, mut state, _) = cluster.app().open(id);
    catch_up(&mut state, keys).await;
    (log, state)
}

async fn report_stores(
    world: &SimRuntime,
    id: u64,
    count: u64,
    stores: (MemLog<Kv>, MemStateMachine),
) -> Report {
    let replicas = (1..=count).collect();
    report_replica(id, format!("node-{id}"), replicas, world.clone(), stores.0, stores.1).await.unwrap()
}

async fn report(cluster: &Cluster, id: u64, count: u64, keys: &[&str]) -> Report {
    report_stores(cluster.world(), id, count, old_stores(cluster, id, keys).await).await
}

async fn report_all(cluster: &Cluster, count: u64) -> Vec<Report> {
    join_all((1..=count).map(|id| report(cluster, id, count, &IMPORTED))).await
}

async fn import(
    cluster: &Cluster,
    id: u64,
    keys: &[&str],
    reports: &[Report],
) -> Result<ClusterId, RepairError> {
    let (log, state) = old_stores(cluster, id, keys).await;
    import_replica(id, reports, log, state).await
}

async fn import_and_start(cluster: &Cluster, ids: impl IntoIterator<Item = u64>, reports: &[Report]) {
    for id in ids {
        import(cluster, id, &IMPORTED, reports).await.unwrap();
        cluster.start(id).await;
    }
}
