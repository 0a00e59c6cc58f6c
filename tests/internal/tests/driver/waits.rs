//! No call waits in silence: it ends before the stall timeout, or the node logs one warning with the cause.

use std::fmt::Debug;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{assert_matches, io};

use futures::StreamExt;
use futures::future::{Either, join, join_all, select};
use openconsensus::{Condition, Config, Freshness, MembershipChange, Raft, SessionNumbers, WriteError};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::put;
use openconsensus_tests::sim_runtime::{Sim, SimApplication, SimCluster, SimOptions};
use tracing::Dispatch;

use crate::witnesses::{App, app};

type Cluster = SimCluster<App>;

const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the calls that take one.
const TIMEOUT: Duration = Duration::from_secs(7);
/// A call that takes longer counts as waiting for good.
const PATIENCE: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Uninitialized,
    Removed,
    Wiped,
    Witness,
    Learner,
    CutOff,
}

impl Place {
    const ALL: [Self; 6] =
        [Self::Uninitialized, Self::Removed, Self::Wiped, Self::Witness, Self::Learner, Self::CutOff];

    fn cause(self) -> &'static str {
        match self {
            Self::Uninitialized => "this node is not initialized",
            Self::Removed => "this node was removed",
            Self::Wiped => "this node has lost its data",
            Self::Witness => "this node is a witness",
            Self::Learner => "a learner serves every call at once",
            Self::CutOff => "check that the other voters run and reach each other: node 1 at",
        }
    }

    /// Node 3 is in this place. Node 1 leads, and node 4 is empty.
    async fn arrange(self, sim: &Sim) -> Cluster {
        let options = SimOptions { config: Config::default(), ..SimOptions::default() };
        let voters = if matches!(self, Self::Uninitialized | Self::Learner) { 2 } else { 3 };
        let witnesses = if self == Self::Witness { &[3][..] } else { &[] };
        let cluster = Cluster::of_voters(sim, voters, options, app(witnesses)).await;
        let leader = cluster.raft(1);
        leader.write(put("k", "v")).await.unwrap();
        match self {
            Self::Uninitialized => cluster.start(3).await,
            Self::Removed => {
                leader.change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
            }
            Self::Wiped => {
                cluster.kill(3);
                cluster.app().replace_disk(3, None);
                cluster.start(3).await;
            }
            Self::Witness => {}
            Self::Learner => {
                cluster.start(3).await;
                leader.add_learner(3, address(3), Some(TIMEOUT)).await.unwrap();
            }
            Self::CutOff => cluster.network().isolate(3),
        }
        cluster.start(4).await;
        cluster.world().let_pass(Duration::from_secs(1)).await;
        cluster
    }
}

/// The outcome of each call in each [`Place`]. `!` marks those that follow a warning, and `-` is a call that
/// keeps waiting.
const TABLE: &str = "
call                   Uninitialized Removed            Wiped         Witness            Learner            CutOff
Session::write         -!            WrongNode          WrongNode!    WrongNode          Ok                 -!
write                  NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
write_until_committed  NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
try_write              NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
write_if               NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
write_many             NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
try_write_many         NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
write_in_session       NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
write_stream           NotLeader     NotLeader          NotLeader     NotLeader          Ok                 NotLeader
read                   NotConfirmed! Removed            NotConfirmed! Witness            Ok                 NotConfirmed!
read_by_lease          NotConfirmed! Removed            NotConfirmed! Witness            Ok                 NotConfirmed!
read_with              Behind!       Ok                 Behind!       Witness            Ok                 Ok
read_time              NotConfirmed! Removed            NotConfirmed! Witness            Ok                 NotConfirmed!
advance_log_time       NotLeader     NotLeader          NotLeader     NotLeader          NotLeader          NotLeader
catch_up               NotConfirmed! Removed            NotConfirmed! Ok                 Ok                 NotConfirmed!
initialize             Join          AlreadyInitialized Join          AlreadyInitialized AlreadyInitialized AlreadyInitialized
wait_for_learner       NotLeader     NotLeader          NotLeader     NotLeader          NotLeader          NotLeader
watch_learner          NotLeader     NotLeader          NotLeader     NotLeader          NotLeader          NotLeader
compare_replicas       NotLeader     NotLeader          NotLeader     NotLeader          NotLeader          NotLeader
schema_version         Ok            Ok                 Ok            Ok                 Ok                 Ok
member_schemas         Ok            Ok                 Ok            Ok                 Ok                 Ok
purge_log              NotInSnapshot NotInSnapshot      NotInSnapshot Ok                 NotInSnapshot      NotInSnapshot
snapshot               Empty         Ok                 Empty         Ok                 Ok                 Ok
open_snapshot          Empty         Ok                 Empty         Failed             Ok                 Ok
change_membership      NotLeader     NotLeader          NotLeader     Ok                 Ok                 NotLeader
change_membership_once NotLeader     NotLeader          NotLeader     Ok                 Ok                 NotLeader
add_learner            NotLeader     NotLeader          NotLeader     Ok                 Ok                 NotLeader
promote                NotLeader     NotLeader          NotLeader     Ok                 Ok                 NotLeader
replace                NotLeader!    NotLeader          NotLeader!    Ok                 Ok                 NotLeader!
transfer_leadership    NotLeader     NotLeader          NotLeader     Ok                 Ok                 NotLeader
forget_leader          Ok            Ok                 Ok            Ok                 Ok                 Ok
clear_divergence       Ok            Ok                 Ok            Ok                 Ok                 Ok
leave                  Ok            Ok                 Ok            Ok                 Ok                 Ok
shutdown               Ok            Ok                 Ok            Ok                 Ok                 Ok
";

/// The variant of the outcome, and the text of an error.
fn describe<T>(outcome: Result<T, impl Debug + ToString>) -> (String, String) {
    let Err(error) = outcome else { return ("Ok".into(), String::new()) };
    (format!("{error:?}").chars().take_while(char::is_ascii_alphabetic).collect(), error.to_string())
}

async fn call(name: &str, raft: &Raft<Kv>) -> (String, String) {
    let (command, demotion) = (put("k", "w"), MembershipChange::Demote([2].into()));
    match name {
        "Session::write" => describe(raft.session().write(&command).await),
        "write" => describe(raft.write(command).await),
        "write_until_committed" => describe(raft.write_until_committed(command).await),
        "try_write" => describe(raft.try_write(command).await),
        "write_if" => describe(raft.write_if(Condition::NothingAfter(u64::MAX), command).await),
        "write_many" => describe(raft.write_many(vec![command]).await),
        "try_write_many" => describe(raft.try_write_many(vec![command]).await),
        "write_in_session" => describe(
            raft.write_in_session(SessionNumbers::new(raft.new_session()).begin().name(), command).await,
        ),
        "write_stream" => describe(pin!(raft.write_stream([command])).next().await.unwrap()),
        "read" => describe(raft.read().await),
        "read_by_lease" => describe(raft.read_with(Freshness::LatestByLease).await),
        "read_with" => describe(raft.read_with(Freshness::Entry(1)).await),
        "read_time" => describe(raft.read_time(Freshness::Latest).await),
        "advance_log_time" => describe(raft.advance_log_time().await),
        "catch_up" => describe(raft.catch_up().await),
        "initialize" => describe(raft.initialize([1, 2, 3].map(|id| (id, address(id))).into()).await),
        "change_membership" => describe(raft.change_membership(demotion, None).await),
        "change_membership_once" => {
            describe(openconsensus::unstable::change_membership_once(raft, demotion, None).await)
        }
        "add_learner" => describe(raft.add_learner(4, address(4), None).await),
        "wait_for_learner" => describe(raft.wait_for_learner(3, TIMEOUT).await),
        "watch_learner" => describe(raft.watch_learner(3, TIMEOUT, |_| {}).await),
        "promote" => describe(raft.promote([3]).await),
        "replace" => describe(raft.replace(2, 4, address(4), TIMEOUT).await),
        "transfer_leadership" => describe(raft.transfer_leadership(Some(2)).await),
        "forget_leader" => describe(raft.forget_leader().await),
        "snapshot" => describe(raft.snapshot().await),
        "open_snapshot" => describe(raft.open_snapshot(0).await),
        "purge_log" => describe(raft.purge_log(1).await),
        "compare_replicas" => describe(raft.compare_replicas(TIMEOUT).await),
        "schema_version" => describe(raft.schema_version().await),
        "member_schemas" => describe(raft.member_schemas().await),
        "clear_divergence" => describe(raft.clear_divergence().await),
        "leave" => describe(raft.leave().await),
        "shutdown" => {
            raft.shutdown().await;
            ("Ok".into(), String::new())
        }
        _ => panic!("the test does not call {name}"),
    }
}

fn address(id: u64) -> String {
    format!("node-{id}")
}

fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    TABLE.trim().lines().skip(1).map(|row| row.split_whitespace().collect())
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The output of `call`, unless it keeps waiting, and the warnings about waits.
async fn observe<T>(cluster: &Cluster, call: impl Future<Output = T>) -> (Option<T>, Vec<String>) {
    warnings_with("has waited for", cluster, call).await
}

async fn warnings_with<T>(
    phrase: &str,
    cluster: &Cluster,
    call: impl Future<Output = T>,
) -> (Option<T>, Vec<String>) {
    let log = Log::default();
    let writer = log.clone();
    // With a single dispatcher, `tracing` caches the interest of whichever thread reaches an event first.
    let _second = Dispatch::new(tracing_subscriber::registry());
    let subscriber =
        tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(move || writer.clone());
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    let output = match select(pin!(call), pin!(cluster.world().let_pass(PATIENCE))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    };
    let text = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    (output, text.lines().filter(|line| line.contains(phrase)).map(str::to_owned).collect())
}

#[track_caller]
fn assert_one(warnings: &[String], text: &str) {
    assert_matches!(warnings, [warning] if warning.contains(text), "expected {text:?}: {warnings:#?}");
}

async fn outcome(cluster: &Cluster, name: &str, place: Place) -> String {
    let began = cluster.world().elapsed();
    let (outcome, warnings) = observe(cluster, call(name, &cluster.raft(3))).await;
    let (variant, text) = outcome.unwrap_or(("-".into(), String::new()));
    assert!(variant != "WrongNode" || text.contains(place.cause()), "{place:?}: {text}");
    if warnings.is_empty() {
        assert!(cluster.world().elapsed() < began + STALL_TIMEOUT, "{name} waits in silence if {place:?}");
        return variant;
    }
    assert_one(&warnings, place.cause());
    variant + "!"
}

#[test]
fn every_call_ends_or_names_its_cause() {
    let first_change = rows().position(|row| row[0] == "change_membership").unwrap();
    for (column, place) in (1..).zip(Place::ALL) {
        let mut rows = rows().enumerate().peekable();
        while rows.peek().is_some() {
            let sim = Sim::new(1);
            sim.run(async {
                let cluster = place.arrange(&sim).await;
                for (number, row) in rows.by_ref() {
                    assert_eq!(
                        outcome(&cluster, row[0], place).await,
                        row[column],
                        "{} if {place:?}",
                        row[0]
                    );
                    // The call has changed the cluster, so the next one gets a new cluster.
                    if first_change <= number && row[column] == "Ok" {
                        break;
                    }
                    cluster.world().let_pass(Duration::from_millis(1)).await;
                }
            });
        }
    }
}

#[test]
fn table_has_every_call() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../openconsensus/src/raft");
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    // The network makes the calls in the first, and the others watch a node for as long as their caller asks.
    let others = ["receive.rs", "wait.rs", "watch.rs", "leadership.rs"];
    for path in files
        .filter(|path| !others.iter().any(|it| path.ends_with(it)))
        .chain([format!("{directory}.rs").into()])
    {
        for rest in std::fs::read_to_string(&path).unwrap().split("pub async fn ").skip(1) {
            let name = rest.split(['(', '<']).next().unwrap();
            assert!(name.starts_with("start") || rows().any(|row| row[0] == name), "add {name} to the table");
        }
    }
}

/// Runs `test` on a healthy cluster, whose node 3 is a learner.
fn with_cluster(test: impl AsyncFn(&Cluster)) {
    let sim = Sim::new(1);
    sim.run(async { test(&Place::Learner.arrange(&sim).await).await });
}

#[test]
fn session_keeps_an_unknown_outcome_when_its_node_is_removed() {
    with_cluster(async |cluster| {
        cluster.network().isolate(3);
        let (session, command) = (cluster.raft(3).session(), put("k", "w"));
        let removal = async {
            cluster.raft(1).change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
            cluster.network().heal();
        };
        let (outcome, _) = observe(cluster, join(session.write(&command), removal)).await;
        assert_matches!(outcome, Some((Err(WriteError::Unknown { .. }), ())));
    });
}

#[test]
fn session_waits_until_its_node_is_added() {
    with_cluster(async |cluster| {
        let (session, command) = (cluster.raft(4).session(), put("k", "w"));
        let addition = async {
            cluster.world().let_pass(TIMEOUT).await;
            cluster.raft(1).add_learner(4, address(4), None).await.unwrap();
        };
        let (outcome, warnings) = observe(cluster, join(session.write(&command), addition)).await;
        assert_matches!(outcome, Some((Ok(_), ())));
        assert_one(&warnings, Place::Uninitialized.cause());
    });
}

#[test]
fn session_waits_while_its_node_is_healed() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = Place::Wiped.arrange(&sim).await;
        let (leader, session, command) = (cluster.raft(1), cluster.raft(3).session(), put("k", "w"));
        let healing = async {
            cluster.world().let_pass(Duration::from_secs(1)).await;
            leader.change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
            leader.add_learner(3, address(3), None).await.unwrap();
        };
        join(session.write(&command), healing).await.0.unwrap();
    });
}

#[test]
fn waiting_writes_share_a_warning_and_a_later_one_gets_its_own() {
    with_cluster(async |cluster| {
        let (session, command) = (cluster.raft(4).session(), put("k", "w"));
        for count in [5, 1] {
            let (_, warnings) = observe(cluster, join_all((0..count).map(|_| session.write(&command)))).await;
            assert_one(&warnings, "a write has waited for 5s");
        }
    });
}

#[test]
fn wait_for_a_learner_names_its_fault() {
    with_cluster(async |cluster| {
        cluster.kill(3);
        cluster.raft(1).write(put("k", "w")).await.unwrap();
        cluster.world().let_pass(Duration::from_secs(1)).await;
        let (_, warnings) = observe(cluster, cluster.raft(1).wait_for_learner(3, TIMEOUT)).await;
        assert_one(&warnings, "node 3 is unhealthy: it does not respond");
    });
}

#[test]
fn leader_warns_of_a_peer_only_if_its_lag_or_absence_lasts() {
    with_cluster(async |cluster| {
        // Without a reader, a node examines its health only every few seconds.
        let watch = async |seconds: u64| {
            let leader = cluster.raft(1);
            leader.wait(Duration::from_secs(seconds)).until("the timeout", |_| false).await.unwrap_err();
        };
        let brief = async {
            cluster.log_faults(3).stall();
            cluster.raft(1).write(put("k", "w")).await.unwrap();
            watch(2).await;
            cluster.log_faults(3).release();
            watch(2).await;
            cluster.kill(3);
            watch(2).await;
        };
        assert_eq!(warnings_with("is unhealthy", cluster, brief).await, (Some(()), Vec::new()));
        let (_, warnings) = warnings_with("is unhealthy", cluster, watch(5)).await;
        assert_one(&warnings, "node 3 is unhealthy: it does not respond");
    });
}

#[test]
fn calls_that_wait_for_a_hung_state_machine_say_so() {
    let sim = Sim::new(1);
    sim.run(async {
        let options = SimOptions { config: Config::default(), ..SimOptions::default() };
        let cluster = Cluster::of_voters(&sim, 1, options, app(&[])).await;
        let raft = cluster.raft(1);
        raft.write(put("k", "v")).await.unwrap();
        cluster.machine_faults(1).stall();
        assert_one(&observe(&cluster, raft.write(put("k", "w"))).await.1, "a write has waited");
        assert_one(&observe(&cluster, raft.snapshot()).await.1, "its state machine is stalled");
        assert_one(&observe(&cluster, raft.shutdown()).await.1, "the shutdown has waited");
        cluster.machine_faults(1).release();
    });
}

#[test]
fn bootstrap_and_its_writes_name_the_missing_node() {
    let sim = Sim::new(1);
    sim.run(async {
        let options = SimOptions { config: Config::default(), ..SimOptions::default() };
        let cluster = Cluster::new(&sim, options, app(&[]));
        join_all([1, 2].map(|id| cluster.start(id))).await;
        let raft = cluster.raft(1);
        cluster.log_faults(2).stall();
        let (_, warnings) =
            observe(&cluster, raft.initialize([1, 2].map(|id| (id, address(id))).into())).await;
        assert_one(&warnings, "the bootstrap waits for nodes {2}");
        assert_one(
            &observe(&cluster, raft.write(put("k", "v"))).await.1,
            "the bootstrap waits for nodes {2}",
        );
    });
}
