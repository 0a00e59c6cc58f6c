//! One group whose nodes can restart with another build.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Deref, RangeInclusive};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use openconsensus::{BoxFuture, Config, HostOptions, MembershipChange, Tuning};
pub(super) use openconsensus_tests::sim_runtime::fleet::ms;
use openconsensus_tests::sim_runtime::fleet::{Fleet, Mode, Replica};
use openconsensus_tests::sim_runtime::{Sim, for_seeds};

use super::builds::{AnyApp, App, Build, Command, Node, Outcome, Status, Wire};
use super::network::{Links, SharedLinks};
use super::oracle::Oracle;

const GROUP: u64 = 7;
/// Enough for a rollout that adds a node in each step.
const MACHINES: RangeInclusive<u64> = 1..=50;

/// A fleet with one node on each running machine.
pub(super) struct Cluster {
    fleet: Fleet<Wire>,
    links: Arc<Mutex<Links>>,
    oracle: Arc<Mutex<Oracle>>,
    running: RefCell<BTreeMap<u64, Arc<dyn Node>>>,
    calls: Cell<u64>,
}

/// Runs `test` on standalone nodes for odd seeds and on hosts for even ones.
pub(super) fn simulate(seeds: u64, test: impl AsyncFn(&Cluster)) {
    for_seeds("cargo test -p openconsensus-internal-tests --test mixed_builds", seeds, |sim| run(sim, &test));
}

/// Runs `test`, then checks the oracle of versions and the fleet's safety oracle.
pub(super) fn run(sim: &Sim, test: impl AsyncFn(&Cluster)) {
    let cluster = Cluster::new(sim);
    sim.run(test(&cluster));
    cluster.oracle().check();
}

impl Cluster {
    fn new(sim: &Sim) -> Self {
        let tuning = Tuning { log_hold_entries_max: 0, metrics_interval_ms: 1, ..Tuning::default() };
        let config = Config { election_timeout_ms: 300, log_keep_entries: 0, tuning, ..Config::default() };
        let mode = if sim.seed().is_multiple_of(2) { Mode::Hosted } else { Mode::Standalone };
        let fleet = Fleet::stopped(sim, mode, config, MACHINES);
        let links = Arc::new(Mutex::new(Links { handshake: ms(2), ..Links::default() }));
        fleet.set_links(SharedLinks(links.clone(), sim.world()));
        let oracle = Arc::<Mutex<Oracle>>::default();
        for (&id, disk) in &fleet.disks {
            let (oracle, mut disk) = (oracle.clone(), disk.lock());
            disk.keeps_sessions = true;
            disk.on_apply =
                Some(Arc::new(move |schema, entries| oracle.lock().unwrap().applies(id, schema, &entries)));
        }
        Self { fleet, links, oracle, running: RefCell::default(), calls: Cell::default() }
    }

    /// Decides whether nodes that are created from now on store client sessions.
    pub(super) fn keep_sessions(&self, keeps_sessions: bool) {
        self.disks.values().for_each(|disk| disk.lock().keeps_sessions = keeps_sessions);
    }

    /// Starts the voters 1, 2 and so on. Node 1 leads.
    pub(super) async fn bootstrap(&self, builds: &[Build]) {
        for (id, build) in (1..).zip(builds) {
            self.start(id, *build).await.unwrap();
        }
        self.node(1).initialize(self.running()).await.unwrap();
        self.converge().await;
    }

    /// Starts or restarts a node.
    pub(super) async fn start(&self, id: u64, build: Build) -> Outcome {
        self.kill(id);
        let node = match build {
            Build::Old => self.start_app::<App<1, 1>>(id).await,
            Build::New => self.start_app::<App<1, 2>>(id).await,
            Build::NewOnly => self.start_app::<App<2, 2>>(id).await,
        }?;
        self.running.borrow_mut().insert(id, node);
        self.links().builds.insert(id, build);
        if build != Build::Old {
            self.oracle().new_until.insert(id, Duration::MAX);
        }
        Ok(())
    }

    async fn start_app<C: AnyApp>(&self, id: u64) -> Result<Arc<dyn Node>, String> {
        self.restart_as::<C>(id, HostOptions::default()).await?;
        Ok(Arc::new(self.open_as::<C>(GROUP, id).await?))
    }

    pub(super) fn kill(&self, id: u64) {
        self.fleet.kill(id);
        self.running.borrow_mut().remove(&id);
        self.links().builds.remove(&id);
        self.oracle().new_until.entry(id).and_modify(|until| *until = self.world.elapsed().min(*until));
    }

    pub(super) fn disk(&self, id: u64) -> Replica<Wire> {
        self.disks[&id].replica(GROUP, id)
    }

    pub(super) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap()
    }

    pub(super) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock().unwrap()
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.running.borrow().keys().copied().collect()
    }

    pub(super) fn node(&self, id: u64) -> Arc<dyn Node> {
        self.running.borrow()[&id].clone()
    }

    pub(super) fn status(&self, id: u64) -> Status {
        self.node(id).status()
    }

    /// Pipelines one command for each of `versions`.
    pub(super) fn write_all(&self, via: u64, versions: &[u32]) -> BoxFuture<'static, Vec<Outcome>> {
        let (call, submitted) = (self.calls.replace(self.calls.get() + 1), self.world.elapsed());
        let command = |(position, &version)| Command { version, id: (call, position), submitted };
        let oracle = self.oracle.clone();
        let outcomes = self.node(via).write(versions.iter().enumerate().map(command).collect());
        Box::pin(outcomes.inspect(move |outcomes| {
            let ids = (0..).map(|position| (call, position));
            oracle.lock().unwrap().outcomes.extend(ids.zip(outcomes.iter().cloned()));
        }))
    }

    pub(super) fn write(&self, via: u64, version: u32) -> BoxFuture<'static, Outcome> {
        self.write_all(via, &[version]).map(|mut outcomes| outcomes.remove(0)).boxed()
    }

    pub(super) fn add_learner(&self, via: u64, id: u64) -> BoxFuture<'static, Outcome> {
        self.node(via).change(MembershipChange::AddLearners([(id, 0)].into()))
    }

    /// Waits until every member has applied the leader's log, and compares their states.
    pub(super) async fn converge(&self) {
        let members = || {
            let nodes = self.running().into_iter().map(|id| self.status(id));
            let leader = nodes.filter(|node| node.leads.is_some()).max_by_key(|node| node.leads)?;
            let members: Vec<u64> = leader.membership.nodes().keys().copied().collect();
            // The metrics of a host may be stale.
            let has_applied = |id: &u64| {
                self.status(*id).applied == leader.last
                    && self.disk(*id).log.state().last.index == leader.last
            };
            members.iter().all(has_applied).then_some(members)
        };
        let members = self.until("the members to converge", members).await;
        let state = |id: &u64| self.disk(*id).count.state();
        members.iter().for_each(|id| assert_eq!(state(id), state(&members[0])));
    }

    pub(super) async fn until<T>(&self, what: &str, found: impl Fn() -> Option<T>) -> T {
        for _ in 0..3000 {
            self.world.let_pass(ms(10)).await;
            if let Some(found) = found() {
                return found;
            }
        }
        self.oracle().check();
        panic!("timed out waiting for {what}");
    }
}

impl Deref for Cluster {
    type Target = Fleet<Wire>;

    fn deref(&self) -> &Fleet<Wire> {
        &self.fleet
    }
}
