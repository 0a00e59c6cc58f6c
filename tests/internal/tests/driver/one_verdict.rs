//! One verdict about a state: the library finds it, it outlives terms, restarts and recoveries, and a correct
//! program never gets one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{assert_matches, io};

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::unstable::digesting_values;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, GroupId, Groups, HealthFault, MaybeSend, MaybeSync, Raft,
    RaftStateMachine, ReadError, Sessions, Snapshot, SnapshotMeta, StateDigest, latest_log, recover_cluster,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::sim_runtime::{
    Sim, SimApplication, SimCluster, SimGroup, SimHosts, SimOptions, SimRuntime, for_seeds,
};
use openconsensus_tests::{MemNetwork, put};
use serde::Serialize;

const INTERVAL: Duration = Duration::from_secs(1);
const SCAN: Duration = Duration::from_millis(50);
const GROUP: GroupId = 1;

/// What the test has done to the nodes, and what it sees of their digests.
#[derive(Default)]
struct Facts {
    /// What a node's state has beside its rows.
    extras: BTreeMap<u64, u8>,
    /// The nodes whose build has an added field.
    upgraded: BTreeSet<u64>,
    /// Every digest fails, so no comparison can repeat a verdict.
    is_blind: bool,
    /// The group, the node and the start of each digest.
    scans: Vec<(GroupId, u64, Duration)>,
}

/// The stores of nodes 1 to 5.
#[derive(Clone)]
struct Disks {
    world: SimRuntime,
    groups: [MemGroups; 6],
    facts: Arc<Mutex<Facts>>,
    host: u64,
}

impl Disks {
    fn new(sim: &Sim) -> Self {
        Self {
            world: sim.world(),
            groups: [(); 6].map(|()| MemGroups::new()),
            facts: Arc::default(),
            host: 0,
        }
    }

    fn stores(&self, group: GroupId, id: u64) -> (MemLog<Kv>, Machine) {
        let (log, inner) = self.groups[id as usize].open(group, id).now_or_never().unwrap().unwrap();
        (log, Machine { inner, group, id, disks: self.clone() })
    }

    async fn on_hosts(&self, sim: &Sim, count: u64, options: SimOptions) -> SimHosts<Kv, Self> {
        let (addresses, disks) = ((1..=count).map(|id| (id, self.address(id))).collect(), self.clone());
        SimHosts::start_all(sim, options, addresses, move |host| Self { host, ..disks.clone() }).await
    }
}

impl SimApplication for Disks {
    type Types = Kv;
    type Log = MemLog<Kv>;
    type Machine = Machine;
    type Reader = ();
    type State = ();

    fn open(&self, id: u64) -> (MemLog<Kv>, Machine, ()) {
        let (log, machine) = self.stores(GROUP, id);
        (log, machine, ())
    }

    fn state(&self, (): &()) {}

    fn address(&self, id: u64) -> String {
        format!("node-{id}")
    }
}

impl Groups<Kv> for Disks {
    type Log = MemLog<Kv>;
    type StateMachine = Machine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        self.groups[self.host as usize].load().await
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(MemLog<Kv>, Machine)> {
        Ok(self.stores(group, id))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.groups[self.host as usize].remove(group).await
    }
}

/// A state machine whose digest is one of values, as that of the snapshot store.
struct Machine {
    inner: MemStateMachine,
    group: GroupId,
    id: u64,
    disks: Disks,
}

#[derive(Serialize)]
struct State {
    rows: u128,
    extra: u8,
}

#[derive(Serialize)]
#[serde(rename = "State")]
struct UpgradedState {
    rows: u128,
    extra: u8,
    notes: Vec<String>,
}

impl RaftStateMachine<Kv> for Machine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.inner.applied_state().await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(self.inner.sessions().await?.map(digesting_values))
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        self.inner.apply(batch).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.inner.build_snapshot()
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let (rows, world) = (self.inner.state_digest(), self.disks.world.clone());
        let mut facts = self.disks.facts.lock().unwrap();
        facts.scans.push((self.group, self.id, world.elapsed()));
        let extra = facts.extras.get(&self.id).copied().unwrap_or(0);
        let (is_upgraded, is_blind) = (facts.upgraded.contains(&self.id), facts.is_blind);
        Box::pin(async move {
            world.let_pass(SCAN).await;
            match rows.await?.bits() {
                _ if is_blind => Err(io::Error::other("blind")),
                rows if is_upgraded => StateDigest::of(&UpgradedState { rows, extra, notes: Vec::new() }),
                rows => StateDigest::of(&State { rows, extra }),
            }
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.inner.install_snapshot(snapshot).await
    }
}

fn options(compare_interval_ms: Option<u64>) -> SimOptions {
    let options = SimOptions::default();
    SimOptions { config: Config { compare_interval_ms, ..options.config }, ..options }
}

/// Which nodes may serve.
#[derive(Debug)]
enum Verdict {
    /// Those with the state of the majority.
    Majority(BTreeSet<u64>),
    /// The one that led, or else one other.
    Disputed { led: u64 },
}

async fn serves(raft: &Raft<Kv>) -> bool {
    let read = raft.read().await;
    assert_matches!(read, Ok(_) | Err(ReadError::Diverged), "node {}: {read:?}", raft.id());
    read.is_ok()
}

fn shows_fault(raft: &Raft<Kv>) -> bool {
    raft.metrics().health().own().fault == Some(HealthFault::Diverged)
}

impl Verdict {
    async fn check<S: Clone + MaybeSend + MaybeSync + 'static>(&self, group: &SimGroup<Kv, S>, when: &str) {
        group.world().let_pass(2 * INTERVAL).await;
        let (running, mut serving) = (BTreeSet::from_iter(group.running()), BTreeSet::new());
        for raft in running.iter().map(|id| group.raft(*id)) {
            let (id, is_serving) = (raft.id(), serves(&raft).await);
            serving.extend(is_serving.then_some(id));
            assert_eq!(raft.write(put("any", "")).await.is_ok(), is_serving, "{when}: a write on node {id}");
        }
        let is_right = match self {
            Self::Majority(equal) => serving == equal & &running,
            Self::Disputed { led } if running.contains(led) => serving == BTreeSet::from([*led]),
            Self::Disputed { .. } => serving.len() == 1,
        };
        assert!(is_right, "{when}: {serving:?} of {running:?} serve, despite {self:?}");
        for id in running {
            assert_eq!(shows_fault(&group.raft(id)), self.affects(id), "{when}: the fault of node {id}");
        }
    }

    fn affects(&self, id: u64) -> bool {
        !matches!(self, Self::Majority(equal) if equal.contains(&id))
    }

    /// Whether clients may have seen the state of node `id` since the verdict, with all nodes running.
    fn trusts(&self, id: u64) -> bool {
        matches!(self, Self::Disputed { led } if *led == id) || !self.affects(id)
    }

    /// Recovers a cluster from the stopped `survivors`.
    async fn check_recovery(&self, disks: &Disks, survivors: &[u64]) {
        let logs = Vec::from_iter(survivors.iter().map(|id| disks.stores(GROUP, *id).0.state()));
        let latest = latest_log(&logs).unwrap();
        let id = survivors[latest.place];
        let mut equal = survivors.iter().zip(&logs).filter(|(_, log)| log.last == latest.last);
        let is_best = self.trusts(id) || !equal.any(|(id, _)| self.trusts(*id));
        assert!(is_best, "a recovery picks node {id} of {survivors:?}, despite {self:?}");

        let (world, (log, machine)) = (disks.world.clone(), disks.stores(GROUP, id));
        recover_cluster(id, disks.address(id), world.clone(), log, machine).await.unwrap();
        let (network, (log, machine)) = (MemNetwork::on(world.any(), 1), disks.stores(GROUP, id));
        let raft = Raft::start(id, Config::default(), world.clone(), network.node(id), log, machine);
        let raft = raft.await.unwrap();
        raft.skip_start_wait();
        // One replica always agrees with itself.
        disks.facts.lock().unwrap().is_blind = false;
        raft.compare_replicas(INTERVAL).await.unwrap();
        world.let_pass(SCAN).await;
        let expected = (self.affects(id), !self.affects(id) || matches!(self, Self::Disputed { .. }));
        assert_eq!(
            (shows_fault(&raft), serves(&raft).await),
            expected,
            "node {id} is recovered, with {self:?}"
        );
        raft.shutdown().await;
    }
}

async fn keeps_one_verdict<S: Clone + MaybeSend + MaybeSync + 'static>(
    group: &SimGroup<Kv, S>,
    disks: &Disks,
) {
    let (mut random, all) = (group.world().generator(), group.running());
    group.world().let_pass(INTERVAL / 2).await;
    let led = group.leader().await;
    // The program is correct and partly upgraded, or its nodes have up to four states.
    let states = random.u8(1..=4);
    let extras = BTreeMap::from_iter(all.iter().map(|id| (*id, random.u8(..states))));
    let upgraded = BTreeSet::from_iter(all.iter().copied().filter(|_| states == 1 && random.bool()));
    let equal_to = |extra| BTreeSet::from_iter(all.iter().copied().filter(|id| extras[id] == extra));
    let majority = (0..states).map(equal_to).find(|equal| all.len() < 2 * equal.len());
    let verdict = majority.map_or(Verdict::Disputed { led }, Verdict::Majority);
    let mut when = format!("with the upgraded nodes {upgraded:?}, ");
    *disks.facts.lock().unwrap() = Facts { extras, upgraded, ..Facts::default() };
    group.raft(led).write(put("key", "value")).await.unwrap();
    if random.bool() {
        group.raft(led).compare_replicas(INTERVAL).await.unwrap();
        when += "after a call";
    } else {
        when += "without a call";
    }
    verdict.check(group, &when).await;

    disks.facts.lock().unwrap().is_blind = random.bool();
    for _ in 0..3 {
        let (leader, any) = (group.leader().await, random.choice(&all).copied().unwrap());
        let fault = random.choice(["a transfer", "a power cut", "a crash", "a partition"]).unwrap();
        let victim = if random.bool() { leader } else { any };
        match fault {
            "a transfer" => drop(group.raft(leader).transfer_leadership(Some(any)).await),
            "a power cut" => all.iter().for_each(|id| group.kill(*id)),
            "a crash" => group.kill(victim),
            _ => group.network().isolate(victim),
        }
        if fault == "a crash" && 2 < all.len() {
            verdict.check(group, "while a node is down").await;
        }
        group.world().let_pass(INTERVAL).await;
        group.repair().await;
        verdict.check(group, &format!("after {fault}")).await;
    }

    group.world().let_pass(INTERVAL / 2).await;
    all.iter().for_each(|id| group.kill(*id));
    let mut survivors = all.clone();
    random.shuffle(&mut survivors);
    verdict.check_recovery(disks, &survivors[..random.usize(1..=all.len())]).await;
}

#[test]
fn a_verdict_is_found_and_kept_and_spares_correct_programs() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver a_verdict_is_found", 12, |sim| {
        sim.run(async {
            let (mut random, disks) = (sim.world().generator(), Disks::new(sim));
            let (count, options) = (random.u64(2..=5), options(Some(INTERVAL.as_millis() as u64)));
            if random.bool() {
                let cluster = SimCluster::of_voters(sim, count, options, disks.clone()).await;
                keeps_one_verdict(&cluster, &disks).await;
            } else {
                let hosts = disks.on_hosts(sim, count, options).await;
                keeps_one_verdict(&hosts.begin(GROUP, &Vec::from_iter(1..=count)).await, &disks).await;
            }
        });
    });
}

#[test]
fn member_that_has_missed_a_dispute_is_compared_when_it_returns() {
    let sim = Sim::new(1);
    sim.run(async {
        let disks = Disks::new(&sim);
        let cluster = SimCluster::of_voters(&sim, 3, options(Some(0)), disks.clone()).await;
        let led = cluster.leader().await;
        disks.facts.lock().unwrap().extras = [(1, 1), (2, 2), (3, 3)].into();
        cluster.kill(led % 3 + 1);
        cluster.raft(led).compare_replicas(Duration::from_mins(1)).await.unwrap();
        sim.world().let_pass(Duration::from_secs(31)).await;
        let scans = disks.facts.lock().unwrap().scans.len();
        cluster.repair().await;
        Verdict::Disputed { led }.check(&cluster, "after the return").await;
        sim.world().let_pass(Duration::from_secs(31)).await;
        assert_eq!(disks.facts.lock().unwrap().scans.len(), scans + 3, "one more comparison");
    });
}

#[test]
fn leader_backs_off_while_a_member_can_get_no_verdict_in_a_dispute() {
    let sim = Sim::new(1);
    sim.run(async {
        let disks = Disks::new(&sim);
        let cluster = SimCluster::of_voters(&sim, 3, options(Some(0)), disks.clone()).await;
        sim.world().let_pass(INTERVAL).await;
        let led = cluster.leader().await;
        let (extras, upgraded) = ([(1, 1), (2, 2), (3, 3)].into(), led % 3 + 1);
        *disks.facts.lock().unwrap() = Facts { extras, upgraded: [upgraded].into(), ..Facts::default() };
        cluster.raft(led).compare_replicas(Duration::from_mins(1)).await.unwrap();
        sim.world().let_pass(Duration::from_mins(4)).await;
        let scans = disks.facts.lock().unwrap().scans.iter().filter(|(_, id, _)| *id == led).count();
        assert_eq!(scans, 4, "the call, and comparisons after 30, 90 and 210 s");
        assert!(shows_fault(&cluster.raft(led)) && !shows_fault(&cluster.raft(upgraded)));

        // The member returns with the types of the others.
        cluster.kill(upgraded);
        disks.facts.lock().unwrap().upgraded.clear();
        sim.world().let_pass(Duration::from_secs(31)).await;
        cluster.repair().await;
        Verdict::Disputed { led }.check(&cluster, "after the return").await;
    });
}

#[test]
fn digests_of_values_are_compared_hourly_by_default() {
    let sim = Sim::new(1);
    sim.run(async {
        let (disks, mut options) = (Disks::new(&sim), options(None));
        options.config.election_timeout_ms = 60_000;
        let cluster = SimCluster::new(&sim, options, disks.clone());
        join_all((1..=3).map(|id| cluster.start(id))).await;
        cluster.raft(1).skip_start_wait();
        cluster.raft(1).initialize((1..=3).map(|id| (id, disks.address(id))).collect()).await.unwrap();
        sim.world().let_pass(Duration::from_mins(10)).await;
        disks.facts.lock().unwrap().extras.insert(3, 1);
        for (minutes, has_verdict) in [(45, false), (10, true)] {
            sim.world().let_pass(Duration::from_mins(minutes)).await;
            assert_eq!(shows_fault(&cluster.raft(3)), has_verdict);
        }
    });
}

#[test]
fn host_compares_changed_groups_in_turns_and_wakes_none() {
    let sim = Sim::new(2);
    sim.run(async {
        let (disks, options) = (Disks::new(&sim), options(Some(5000)));
        let limit = options.config.tuning.snapshots_max as usize;
        let hosts = disks.on_hosts(&sim, 3, options).await;
        let on = |group: u64| [1, 2, 3].map(|host| 1 + (host + group) % 3);
        let groups = join_all((1..=30).map(async |group| hosts.begin(group, &on(group)).await)).await;
        let heartbeats = || {
            let nodes = groups.iter().flat_map(|group| [1, 2, 3].map(|id| group.metrics(id)));
            nodes.map(|metrics| metrics.counters.sent.heartbeats).sum::<u64>()
        };
        for changed in [Vec::from_iter(1..=30), vec![], vec![7]] {
            for group in &changed {
                hosts.group(*group).write(put("key", "value")).await;
            }
            hosts.rest().await;
            sim.world().let_pass(INTERVAL).await;
            let before = heartbeats();
            sim.world().let_pass(Duration::from_secs(7)).await;
            assert_eq!(heartbeats(), before);

            let mut scans = std::mem::take(&mut disks.facts.lock().unwrap().scans);
            scans.retain(|(_, id, _)| *id == 1);
            let most = scans
                .iter()
                .map(|(.., at)| scans.iter().filter(|it| *at <= it.2 && it.2 < *at + SCAN).count());
            assert!(most.max() <= Some(limit), "{scans:?}");
            scans.sort_unstable();
            assert_eq!(Vec::from_iter(scans.iter().map(|(group, ..)| *group)), changed);
        }
    });
}
