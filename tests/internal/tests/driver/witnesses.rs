//! Clusters with a witness. `liveness::placement` has those with sick nodes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use openconsensus::{
    ChangeMembershipError, MembershipChange, OrWitness, ReadError, StartError, TransferError, Witness,
    WriteError,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvReader, MemLog, MemStateMachine, MemWitnessStorage};
use openconsensus_tests::sim_runtime::{
    KvApplication, Sim, SimApplication, SimCluster, SimOptions, for_seeds,
};
use openconsensus_tests::{Outcome, StateKind, put};

pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

type Machine = OrWitness<Kv, MemStateMachine>;

/// The key-value store, on all nodes but the witnesses.
pub(crate) struct App {
    kv: KvApplication,
    witnesses: Mutex<BTreeMap<u64, MemWitnessStorage<Kv>>>,
}

impl SimApplication for App {
    type Types = Kv;
    type Log = MemLog<Kv>;
    type Machine = Machine;
    type Reader = KvReader;
    type State = Vec<(String, Vec<u8>)>;

    fn open(&self, id: u64) -> (MemLog<Kv>, Machine, KvReader) {
        let (log, machine, reader) = self.kv.open(id);
        let witness = self.witnesses.lock().unwrap().get(&id).cloned().map(Witness::new);
        (log, witness.map_or(OrWitness::Full(machine), OrWitness::Witness), reader)
    }

    /// Always gives an empty disk: a node does not start on a copy of the other kind.
    fn replace_disk(&self, id: u64, _: Option<u64>) {
        self.kv.replace_disk(id, None);
        self.witnesses
            .lock()
            .unwrap()
            .entry(id)
            .and_modify(|storage| *storage = MemWitnessStorage::default());
    }

    fn state(&self, reader: &KvReader) -> Self::State {
        self.kv.state(reader)
    }

    fn address(&self, id: u64) -> String {
        self.kv.address(id)
    }
}

pub(crate) fn app(witnesses: &[u64]) -> App {
    let witnesses = witnesses.iter().map(|id| (*id, MemWitnessStorage::default())).collect();
    App { kv: KvApplication::new(StateKind::Volatile), witnesses: Mutex::new(witnesses) }
}

/// Returns once a full voter leads all `voters`.
pub(crate) async fn start(sim: &Sim, voters: u64, witnesses: &[u64], options: SimOptions) -> SimCluster<App> {
    let cluster = SimCluster::of_voters(sim, voters, options, app(witnesses)).await;
    write(&cluster, 0..1).await;
    cluster.converge().await;
    cluster
}

pub(crate) async fn write(cluster: &SimCluster<App>, keys: std::ops::Range<u64>) {
    for key in keys {
        let outcome =
            cluster.write_once(&cluster.session().unwrap(), put(format!("row{key}"), "v"), TIMEOUT).await;
        assert_matches!(outcome, Outcome::Applied(_), "{outcome:?}: {cluster:?}");
    }
}

/// Only the leader and the witness have the writes, and the leader is lost with its disk.
#[test]
fn a_witness_passes_its_log_to_the_lagging_full_voter() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver a_witness_passes", 5, |sim| {
        sim.run(async {
            let cluster = start(sim, 3, &[3], SimOptions::default()).await;
            let leader = cluster.leader().await;
            let lagging = 3 - leader;
            cluster.kill(lagging);
            // More than a full node retains before its snapshot.
            write(&cluster, 1..100).await;
            cluster.kill(leader);
            cluster.app().replace_disk(leader, None);
            cluster.start(lagging).await;

            write(&cluster, 100..101).await;
            assert_eq!(cluster.leader().await, lagging);
            cluster.start(4).await;
            cluster.raft(lagging).replace(leader, 4, "node-4".into(), TIMEOUT).await.unwrap();
            cluster.converge().await;
            assert_eq!(cluster.state(4).len(), 101);
        });
    });
}

#[test]
fn a_full_voter_beyond_the_log_of_the_witness_waits_for_the_other() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver a_full_voter_beyond", 2, |sim| {
        sim.run(async {
            let options = SimOptions::default();
            let bound = options.config.tuning.log_hold_entries_max
                + 2 * options.config.snapshot_after_entries.unwrap();
            let cluster = start(sim, 3, &[3], options).await;
            let leader = cluster.leader().await;
            let lagging = 3 - leader;
            cluster.kill(lagging);
            write(&cluster, 1..400).await;
            let witness = cluster.metrics(3);
            assert!(witness.last.index - witness.purged.index <= bound, "{witness:?}");

            cluster.kill(leader);
            cluster.start(lagging).await;
            assert_eq!(cluster.write(put("blocked", "v")).await, Outcome::Absent);
            assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 0);

            cluster.start(leader).await;
            write(&cluster, 400..401).await;
            cluster.converge().await;
            assert_eq!(cluster.state(lagging).len(), 401);
        });
    });
}

#[test]
fn a_witness_serves_no_client_and_keeps_its_kind() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver a_witness_serves", 1, |sim| {
        sim.run(async {
            let cluster = start(sim, 3, &[3], SimOptions::default()).await;
            let (leader, witness) = (cluster.raft(cluster.leader().await), cluster.raft(3));
            assert_matches!(witness.read().await, Err(ReadError::Witness));
            assert_matches!(
                witness.write(put("k", "v")).await,
                Err(WriteError::NotLeader { leader: Some(_) })
            );
            assert!(witness.open_snapshot(0).await.is_err());
            assert_matches!(leader.transfer_leadership(Some(3)).await, Err(TransferError::NotAVoter { .. }));
            let alone = leader.change_membership(MembershipChange::SetVoters([3].into()), None).await;
            assert_matches!(alone, Err(ChangeMembershipError::Placement { .. }));

            cluster.stop(3).await;
            cluster.app().witnesses.lock().unwrap().clear();
            assert_matches!(cluster.try_start(3).await, Err(StartError::Incompatible(_)));
        });
    });
}

#[test]
fn witnesses_cannot_drop_the_only_current_state() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver witnesses_cannot_drop", 1, |sim| {
        sim.run(async {
            let cluster = start(sim, 4, &[3, 4], SimOptions::default()).await;
            let leader = cluster.leader().await;
            cluster.kill(3 - leader);
            cluster.world().let_pass(Duration::from_secs(2)).await;
            let removal =
                cluster.raft(leader).change_membership(MembershipChange::Remove([leader].into()), None).await;
            assert!(removal.unwrap_err().to_string().contains("no remaining full voter is up to date"));
        });
    });
}

#[test]
fn witnesses_alone_cannot_bootstrap() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver witnesses_alone", 1, |sim| {
        sim.run(async {
            let cluster = SimCluster::new(sim, SimOptions::default(), app(&[1]));
            cluster.start(1).await;
            let error = cluster.raft(1).initialize([(1, "node-1".to_owned())].into()).await.unwrap_err();
            assert!(error.to_string().contains("full voter"), "{error}");
        });
    });
}

/// Node 3 is the witness. Returns the leader and the other full voter too.
async fn with_exact_clocks(sim: &Sim) -> (SimCluster<App>, u64, u64) {
    let cluster = start(sim, 3, &[3], SimOptions { has_skewed_clocks: false, ..SimOptions::default() }).await;
    let leader = cluster.leader().await;
    (cluster, leader, 3 - leader)
}

/// The clock skew of a node in whole seconds, after a write.
async fn skew_after_write(cluster: &SimCluster<App>, id: u64) -> Option<i64> {
    write(cluster, 1..2).await;
    cluster.world().let_pass(Duration::from_secs(1)).await;
    cluster.raft(id).metrics().clock_skew_ms().map(|ms| (ms + 500).div_euclid(1000))
}

/// If it stepped down, it would only be elected again.
#[test]
fn leader_whose_clock_steps_keeps_leading_while_only_the_witness_responds() {
    let sim = Sim::new(1);
    sim.run(async {
        let (cluster, leader, other) = with_exact_clocks(&sim).await;
        let term = cluster.metrics(leader).term;
        cluster.kill(other);
        cluster.world().let_pass(Duration::from_secs(1)).await;
        cluster.runtime(leader).set_wall_clock(600_000);
        assert_eq!(skew_after_write(&cluster, 3).await, Some(0));
        assert_eq!(skew_after_write(&cluster, leader).await, Some(600));
        assert_eq!(cluster.metrics(leader).term, term);

        cluster.start(other).await;
        cluster.world().let_pass(Duration::from_secs(1)).await;
        assert_eq!(skew_after_write(&cluster, 3).await, Some(0));
    });
}

#[test]
fn voter_whose_clock_is_ahead_takes_over_from_a_witness() {
    let sim = Sim::new(1);
    sim.run(async {
        let (cluster, leader, other) = with_exact_clocks(&sim).await;
        cluster.runtime(leader).set_wall_clock(600_000);
        assert_eq!(skew_after_write(&cluster, 3).await, Some(0));
        // Only the witness can win the next election.
        cluster.network().isolate(leader);
        write(&cluster, 2..3).await;
        cluster.kill(other);
        cluster.network().heal();
        assert_eq!(skew_after_write(&cluster, leader).await, Some(600), "log time does not jump");
        assert_eq!(cluster.metrics(3).leader, Some(leader));
    });
}
