//! One group whose nodes can restart with another build.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use openconsensus::{BoxFuture, Config, Groups, Host, MembershipChange, Raft, Tuning};
use openconsensus_memstore::MemLog;
use openconsensus_tests::sim_runtime::{NodeClock, Sim, SimRuntime, for_seeds};
use openconsensus_tests::{LinkFaults, MemNetwork, StoreFaults};

use super::builds::{AnyApp, App, Build, Command, Node, Outcome, Status, Wire};
use super::network::{Inlet, Links, Port};
use super::oracle::Oracle;
use super::stores::Disk;

const GROUP: u64 = 7;

type Process = (SimRuntime, Arc<dyn Node>);

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) struct Cluster {
    pub(super) world: SimRuntime,
    pub(super) network: MemNetwork<Wire>,
    /// Whether disks created from now on store client sessions.
    pub(super) keeps_sessions: Cell<bool>,
    is_hosted: bool,
    links: Arc<Mutex<Links>>,
    oracle: Arc<Mutex<Oracle>>,
    disks: RefCell<BTreeMap<u64, Disk>>,
    running: RefCell<BTreeMap<u64, Process>>,
    calls: Cell<u64>,
}

/// Runs `test` on standalone nodes for odd seeds and on hosts for even ones, then checks the oracle.
pub(super) fn simulate(seeds: u64, test: impl AsyncFn(&Cluster)) {
    for_seeds("cargo test -p openconsensus-tests --test mixed_builds", seeds, |sim| {
        let cluster = Cluster::new(sim);
        sim.run(test(&cluster));
        cluster.oracle().check();
    });
}

impl Cluster {
    fn new(sim: &Sim) -> Self {
        let world = sim.world();
        let network = MemNetwork::on(world.any(), world.random());
        network.set_faults(LinkFaults { delay: ms(1)..ms(2), ..LinkFaults::default() });
        Self {
            world,
            network,
            keeps_sessions: true.into(),
            is_hosted: sim.seed().is_multiple_of(2),
            links: Arc::new(Links { handshake: ms(2), ..Links::default() }.into()),
            oracle: Arc::default(),
            disks: RefCell::default(),
            running: RefCell::default(),
            calls: Cell::default(),
        }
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
        let runtime = self.world.process(format!("node {id}, {build:?}"), NodeClock::exact());
        let node = match build {
            Build::Old => self.start_app::<App<1, 1>>(id, runtime.clone()).await,
            Build::New => self.start_app::<App<1, 2>>(id, runtime.clone()).await,
            Build::NewOnly => self.start_app::<App<2, 2>>(id, runtime.clone()).await,
        }?;
        self.running.borrow_mut().insert(id, (runtime, node));
        self.links().builds.insert(id, build);
        if build != Build::Old {
            self.oracle().new_until.insert(id, Duration::MAX);
        }
        Ok(())
    }

    async fn start_app<C: AnyApp>(&self, id: u64, runtime: SimRuntime) -> Result<Arc<dyn Node>, String> {
        let tuning = Tuning { log_hold_entries_max: 0, metrics_interval_ms: 1, ..Tuning::default() };
        let config = Config { election_timeout_ms: 300, log_keep_entries: 0, tuning, ..Config::default() };
        let (links, world) = (self.links.clone(), self.world.clone());
        let (port, disk) = (Port { id, inner: self.network.node(id), links, world }, self.disk(id));
        if self.is_hosted {
            let host = Host::<C>::start(id, config, runtime, port, disk).await.unwrap();
            let raft = host.open(GROUP, id).await.map_err(|error| error.to_string())?;
            self.network.connect_receiver(id, Arc::new(Inlet(host, PhantomData)));
            return Ok(Arc::new(raft));
        }
        let (log, machine) = Groups::<C>::open(&disk, GROUP, id).await.unwrap();
        let raft = Raft::<C>::start(id, config, runtime, port, log, machine).await;
        let raft = raft.map_err(|error| error.to_string())?;
        self.network.connect_receiver(id, Arc::new(Inlet(raft.clone(), PhantomData)));
        Ok(Arc::new(raft))
    }

    pub(super) fn kill(&self, id: u64) {
        self.network.disconnect(id);
        if let Some((runtime, _node)) = self.running.borrow_mut().remove(&id) {
            runtime.kill();
        }
        self.links().builds.remove(&id);
        self.oracle().new_until.entry(id).and_modify(|until| *until = self.world.elapsed().min(*until));
    }

    pub(super) fn disk(&self, id: u64) -> Disk {
        let new = || Disk {
            id,
            log: MemLog::new(),
            state: Arc::default(),
            snapshot: Arc::default(),
            apply_faults: StoreFaults::on(self.world.any(), format!("node {id}"), id),
            keeps_sessions: self.keeps_sessions.get(),
            oracle: self.oracle.clone(),
        };
        self.disks.borrow_mut().entry(id).or_insert_with(new).clone()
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
        self.running.borrow()[&id].1.clone()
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
        self.node(via).change(MembershipChange::AddLearners([(id, ())].into()))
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
        members.iter().for_each(|id| assert_eq!(self.disk(*id).state(), self.disk(members[0]).state()));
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

impl Drop for Cluster {
    /// Breaks the cycles between nodes and the network.
    fn drop(&mut self) {
        self.running().into_iter().for_each(|id| self.network.disconnect(id));
    }
}
