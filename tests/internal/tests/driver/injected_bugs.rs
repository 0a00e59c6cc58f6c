//! Injects bugs into stores and clients, and checks that the simulation detects each. Without these tests, a
//! simulation that checks nothing would pass too.

use std::io;
use std::time::Duration;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, CommandGuard, Entries, HardState, Index, LogId, LogState,
    RaftLogStorage, RaftStateMachine, Sessions, Snapshot, SnapshotMeta,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{KvReader, MemLog, MemLogReader, MemStateMachine};
use openconsensus_tests::linearizability::{KvModel, KvRequest, KvResponse, Limits, Recorder, check};
use openconsensus_tests::sim_runtime::{
    Disturbances, KvApplication, Sim, SimApplication, SimCluster, SimOptions, run_seed,
};
use openconsensus_tests::{Outcome, StateKind, put};

/// The number of seeds within which a bug must be detected.
const SEEDS: u64 = 30;

/// Returns the panic message of the first seed that fails.
fn first_failure(what: &str, simulation: impl Fn(&Sim)) -> String {
    let mut failures = (1..=SEEDS).filter_map(|seed| run_seed(seed, &simulation).err());
    failures.next().unwrap_or_else(|| panic!("none of {SEEDS} seeds detected {what}")).panic
}

/// The bug to inject into the stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The log acknowledges an append before it is durable. Only the next write persists it.
    AcknowledgesTooEarly,
    /// The state machine's responses depend on the node id.
    NondeterministicResponse,
    /// The state machine of node 2 omits a response.
    OmitsResponse,
}

struct BuggyApp {
    stores: KvApplication,
    bug: Bug,
}

impl SimApplication for BuggyApp {
    type Types = Kv;
    type Log = BuggyLog;
    type Machine = BuggyMachine;
    type Reader = KvReader;
    type State = Vec<(String, Vec<u8>)>;

    fn open(&self, id: u64) -> (BuggyLog, BuggyMachine, KvReader) {
        let (log, machine, reader) = self.stores.open(id);
        let bug = self.bug;
        (BuggyLog { log, bug, buffered: None }, BuggyMachine { machine, bug, id, applied: 0 }, reader)
    }

    fn state(&self, reader: &KvReader) -> Vec<(String, Vec<u8>)> {
        self.stores.state(reader)
    }

    fn address(&self, id: u64) -> String {
        self.stores.address(id)
    }
}

struct BuggyLog {
    log: MemLog<Kv>,
    bug: Bug,
    buffered: Option<(Entries<Kv>, Index)>,
}

impl BuggyLog {
    async fn flush(&mut self) -> io::Result<()> {
        match self.buffered.take() {
            Some((entries, commit)) => self.log.append(entries, commit).await,
            None => Ok(()),
        }
    }
}

impl RaftLogStorage<Kv> for BuggyLog {
    type Reader = MemLogReader<Kv>;

    fn reader(&self) -> MemLogReader<Kv> {
        self.log.reader()
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        self.log.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        self.flush().await?;
        self.log.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        self.flush().await?;
        if self.bug == Bug::AcknowledgesTooEarly {
            self.buffered = Some((entries, commit));
            return Ok(());
        }
        self.log.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.flush().await?;
        self.log.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.flush().await?;
        self.log.purge(upto).await
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

struct BuggyMachine {
    machine: MemStateMachine,
    bug: Bug,
    id: u64,
    applied: u64,
}

impl RaftStateMachine<Kv> for BuggyMachine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.machine.applied_state().await
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        self.applied += batch.entries().len() as u64;
        let mut responses = self.machine.apply(batch).await?;
        if self.bug == Bug::NondeterministicResponse && 20 < self.applied {
            responses.fill(Response::Batch(self.id));
        }
        if self.bug == Bug::OmitsResponse && 20 < self.applied && self.id == 2 {
            responses.pop();
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.machine.build_snapshot()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.machine.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.machine.install_snapshot(snapshot).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}

/// Writes to three nodes under faults, then checks that every acknowledged write is in the final state.
async fn keep_writing(sim: &Sim, bug: Bug, what: Disturbances) {
    let app = BuggyApp { stores: KvApplication::new(StateKind::Volatile), bug };
    let cluster = SimCluster::of_voters(sim, 3, SimOptions::default(), app).await;
    let mut acknowledged = Vec::new();
    let faults = async {
        cluster.disturb(what, Duration::from_secs(5)).await;
        cluster.repair().await;
    };
    let writes = async {
        for number in 0..150 {
            let key = format!("{number:03}");
            if let Outcome::Applied(_) = cluster.write(put(&*key, "there")).await {
                acknowledged.push(key);
            }
        }
    };
    futures::join!(faults, writes);
    cluster.converge().await;
    let state = cluster.state(cluster.leader().await);
    for key in acknowledged {
        assert!(state.iter().any(|(stored, _)| *stored == key), "key {key} was acknowledged and is lost");
    }
}

#[test]
fn correct_stores_pass() {
    for seed in 1..=5 {
        run_seed(seed, |sim| sim.run(keep_writing(sim, Bug::None, Disturbances::all()))).unwrap();
    }
}

#[test]
fn detects_append_acknowledged_before_durable() {
    let what = Disturbances { stops: true, cuts: true, ..Disturbances::none() };
    let panic = first_failure("a log that acknowledges too early", |sim| {
        sim.run(keep_writing(sim, Bug::AcknowledgesTooEarly, what));
    });
    // The leader does not resend entries that a follower acknowledged and then lost, so the members may also
    // never converge.
    let symptoms =
        ["is lost", "differ at index", "has stopped", "does not start", "has fallen", "to be equal"];
    assert!(symptoms.iter().any(|symptom| panic.contains(symptom)), "{panic}");
}

#[test]
fn detects_nondeterministic_response() {
    let panic = first_failure("a state machine that depends on its node", |sim| {
        sim.run(keep_writing(sim, Bug::NondeterministicResponse, Disturbances::none()));
    });
    assert!(panic.contains("differ at index") && panic.contains("`apply` is not deterministic"), "{panic}");
}

#[test]
fn detects_missing_response() {
    let panic = first_failure("a state machine with too few responses", |sim| {
        sim.run(keep_writing(sim, Bug::OmitsResponse, Disturbances::none()));
    });
    assert!(panic.contains("responses") || panic.contains("has stopped"), "{panic}");
}

/// Writes one key and reads it from the local state of a random node, without a ReadIndex barrier.
async fn read_without_barrier(sim: &Sim) {
    let app = KvApplication::new(StateKind::Volatile);
    let cluster = SimCluster::of_voters(sim, 3, SimOptions::default(), app).await;
    let recorder = Recorder::with_clock(sim.world().clock());
    for number in 0..50 {
        let call = recorder.call(1, KvRequest::put("key", number.to_string()));
        match cluster.write(put("key", number.to_string())).await {
            Outcome::Applied(_) => call.returned(KvResponse::Done),
            Outcome::Absent => call.absent(),
            Outcome::Unknown => call.unknown(),
        }
        let call = recorder.call(2, KvRequest::get("key"));
        let Some(node) = cluster.some_node() else { continue };
        let value = cluster.state(node).into_iter().find(|(key, _)| key == "key");
        call.returned(KvResponse::Value(value.map(|(_, value)| String::from_utf8(value).unwrap())));
    }
    check(&KvModel::new(), &recorder.history(), &Limits::default()).assert_linearizable();
}

#[test]
fn detects_stale_read() {
    let panic = first_failure("reads that are not linearizable", |sim| sim.run(read_without_barrier(sim)));
    assert!(panic.contains("no order explains"), "{panic}");
}
