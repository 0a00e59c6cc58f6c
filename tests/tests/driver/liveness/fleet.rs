//! Five machines that run their replicas either on a `Host` or as standalone nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{Either, select};
use openconsensus::{
    AsyncRuntime, Config, GroupId, Groups, Host, HostOptions, Message, NodeOptions, Raft, RaftMetrics,
    Receiver, RoleName, Term, Tuning, TypeConfig,
};
use openconsensus_tests::sim_runtime::{NodeClock, Sim, SimRuntime, for_seeds};
use openconsensus_tests::{LinkFaults, MemNetwork};

use super::network::{Filter, Port, Router};
use super::stores::{Counter, Disk, Replica};

pub(super) const MACHINES: RangeInclusive<u64> = 1..=5;
/// The election timeout.
pub(super) const TIMEOUT: Duration = ms(500);

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn delay(millis: u64) -> LinkFaults {
    LinkFaults { delay: ms(millis)..ms(millis + 1), ..LinkFaults::default() }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Mode {
    Standalone,
    Hosted,
}

#[derive(Clone)]
enum Program {
    Standalone(Arc<Router>),
    Hosted(Host<Counter>),
}

pub(super) struct Fleet {
    pub(super) mode: Mode,
    pub(super) config: Config,
    pub(super) world: SimRuntime,
    pub(super) network: MemNetwork<Counter>,
    /// If set, it carries the entries, so that they delay no heartbeat. The supplied transports work so.
    pub(super) bulk: Option<MemNetwork<Counter>>,
    options: NodeOptions,
    pub(super) disks: BTreeMap<u64, Disk>,
    filter: Arc<Mutex<Filter>>,
    /// A machine whose address has changed. Peers reach it only over routes learned from its own messages.
    pub(super) moved: Arc<Mutex<Option<u64>>>,
    running: RefCell<BTreeMap<u64, (SimRuntime, Program)>>,
}

/// Runs `test` on hosts, with one seed unless `SEEDS` is set.
pub(super) fn on_hosts(test: impl AsyncFn(&Fleet)) {
    for_seeds("cargo test -p openconsensus-tests --test driver liveness", 1, |sim| {
        sim.run(async { test(&Fleet::new(sim, Mode::Hosted).await).await });
    });
}

/// Runs `test` on hosts, and on standalone nodes.
pub(super) fn in_both_modes(test: impl AsyncFn(&Fleet)) {
    for mode in [Mode::Hosted, Mode::Standalone] {
        for_seeds("cargo test -p openconsensus-tests --test driver liveness", 1, |sim| {
            sim.run(async { test(&Fleet::new(sim, mode).await).await });
        });
    }
}

fn config() -> Config {
    let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
    Config {
        election_timeout_ms: 500,
        snapshot_after_bytes: Some(30 << 20),
        log_keep_entries: 0,
        tuning,
        ..Config::default()
    }
}

impl Fleet {
    pub(super) async fn new(sim: &Sim, mode: Mode) -> Self {
        Self::with_config(sim, mode, config()).await
    }

    pub(super) async fn with_config(sim: &Sim, mode: Mode, config: Config) -> Self {
        Self::start(sim, mode, config, NodeOptions::default(), None).await
    }

    /// The default configuration, and a [lane for entries](Self::bulk).
    pub(super) async fn with_two_lanes(sim: &Sim, mode: Mode, options: NodeOptions) -> Self {
        let bulk = MemNetwork::on(sim.world().any(), sim.world().random());
        Self::start(sim, mode, Config::default(), options, Some(bulk)).await
    }

    async fn start(
        sim: &Sim,
        mode: Mode,
        config: Config,
        options: NodeOptions,
        bulk: Option<MemNetwork<Counter>>,
    ) -> Self {
        let world = sim.world();
        let network = MemNetwork::on(world.any(), world.random());
        network.set_faults(delay(1));
        let disks =
            MACHINES.map(|machine| (machine, Disk::new(world.any(), world.generator().bool()))).collect();
        let filter: Filter = Box::new(|_, _, _| true);
        let fleet = Self {
            mode,
            config,
            world,
            network,
            bulk,
            options,
            disks,
            filter: Arc::new(filter.into()),
            moved: Arc::default(),
            running: RefCell::default(),
        };
        for machine in MACHINES {
            fleet.restart(machine).await;
        }
        fleet
    }

    pub(super) async fn restart(&self, machine: u64) {
        self.restart_with(machine, HostOptions::default().nodes(self.options.clone())).await;
    }

    pub(super) async fn restart_with(&self, machine: u64, options: HostOptions) {
        self.kill(machine);
        let runtime = self.world.process(format!("machine {machine}"), NodeClock::exact());
        let (disk, port) = (self.disks[&machine].clone(), self.port(machine, None));
        if self.mode == Mode::Hosted {
            let options = options.workers(self.world.generator().usize(1..=3));
            let host = Host::start_with(machine, self.config.clone(), runtime.clone(), port, disk, options);
            let host = self.within(TIMEOUT * 20, "the host to start", host).await.unwrap();
            self.connect(machine, Arc::new(host.clone()));
            self.running.borrow_mut().insert(machine, (runtime, Program::Hosted(host)));
            return;
        }
        let router = Arc::new(Router::default());
        self.connect(machine, router.clone());
        self.running.borrow_mut().insert(machine, (runtime, Program::Standalone(router)));
        for (group, id) in disk.load().await.unwrap() {
            self.open(group, id).await;
        }
    }

    pub(super) fn lanes(&self) -> impl Iterator<Item = &MemNetwork<Counter>> {
        std::iter::once(&self.network).chain(&self.bulk)
    }

    fn connect(&self, machine: u64, receiver: Arc<dyn Receiver<Counter>>) {
        self.lanes().for_each(|lane| lane.connect_receiver(machine, receiver.clone()));
    }

    pub(super) fn kill(&self, machine: u64) {
        self.lanes().for_each(|lane| lane.disconnect(machine));
        if let Some((runtime, _program)) = self.running.borrow_mut().remove(&machine) {
            runtime.kill();
        }
    }

    pub(super) fn wipe(&self, machine: u64) {
        self.kill(machine);
        drop(std::mem::take(&mut *self.disks[&machine].lock()));
    }

    fn port(&self, machine: u64, node: Option<(GroupId, u64)>) -> Port {
        Port {
            machine,
            inner: self.network.node(machine),
            bulk: self.bulk.as_ref().map(|bulk| bulk.node(machine)),
            node,
            filter: self.filter.clone(),
            moved: self.moved.clone(),
        }
    }

    pub(super) fn set_filter(
        &self,
        filter: impl FnMut(u64, u64, &mut Message<Counter>) -> bool + Send + 'static,
    ) {
        *self.filter.lock().unwrap() = Box::new(filter);
    }

    pub(super) fn runtime(&self, machine: u64) -> Option<SimRuntime> {
        Some(self.running.borrow().get(&machine)?.0.clone())
    }

    fn program(&self, machine: u64) -> Option<Program> {
        Some(self.running.borrow().get(&machine)?.1.clone())
    }

    pub(super) fn host(&self, machine: u64) -> Host<Counter> {
        let Some(Program::Hosted(host)) = self.program(machine) else { panic!("no host {machine}") };
        host
    }

    /// Starts a node unless it is running.
    pub(super) async fn open(&self, group: GroupId, id: u64) -> Raft<Counter> {
        let machine = Counter::host(id);
        let router = match self.program(machine).unwrap() {
            Program::Hosted(host) => return host.open(group, id).await.unwrap(),
            Program::Standalone(router) => router,
        };
        if let Some(raft) = self.live(group, machine) {
            return raft;
        }
        if let Some(stopped) = router.get(group) {
            stopped.shutdown().await;
        }
        let (log, count) = self.disks[&machine].open(group, id).await.unwrap();
        let (runtime, port) = (self.runtime(machine).unwrap(), self.port(machine, Some((group, id))));
        let (config, options) = (self.config.clone(), self.options.clone());
        let raft = Raft::start_with(id, config, runtime, port, log, count, options).await.unwrap();
        router.0.lock().unwrap().insert(group, raft.clone());
        raft
    }

    pub(super) async fn remove(&self, group: GroupId, id: u64) {
        match self.program(Counter::host(id)).unwrap() {
            Program::Hosted(host) => host.remove(group, id).await.unwrap(),
            Program::Standalone(router) => {
                let raft = router.0.lock().unwrap().remove(&group).unwrap();
                raft.shutdown().await;
                self.disks[&Counter::host(id)].remove(group).await.unwrap();
            }
        }
    }

    /// Bootstraps a group whose first voter leads.
    pub(super) async fn bootstrap(&self, group: GroupId, voters: &[u64]) -> Raft<Counter> {
        self.bootstrap_with_priorities(group, &voters.iter().map(|id| (*id, 0)).collect::<Vec<_>>()).await
    }

    pub(super) async fn bootstrap_with_priorities(
        &self,
        group: GroupId,
        voters: &[(u64, u32)],
    ) -> Raft<Counter> {
        for (id, _) in voters {
            self.open(group, *id).await;
        }
        let leader = self.open(group, voters[0].0).await;
        leader.initialize(voters.iter().copied().collect()).await.unwrap();
        leader
    }

    /// The running node of a group on a machine.
    pub(super) fn live(&self, group: GroupId, machine: u64) -> Option<Raft<Counter>> {
        let raft = match self.program(machine)? {
            Program::Hosted(host) => host.get(group),
            Program::Standalone(router) => router.get(group),
        };
        raft.filter(|raft| raft.metrics().latest().fatal.is_none())
    }

    pub(super) fn replica(&self, group: GroupId, machine: u64) -> Option<Replica> {
        self.disks[&machine].lock().replicas.get(&group).cloned()
    }

    pub(super) fn metrics(&self, group: GroupId) -> impl Iterator<Item = Arc<RaftMetrics<Counter>>> {
        MACHINES.filter_map(move |machine| Some(self.live(group, machine)?.metrics().latest()))
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<Arc<RaftMetrics<Counter>>> {
        self.metrics(group).filter(|node| node.role == RoleName::Leader).max_by_key(|node| node.term)
    }

    /// The id and term of the leader.
    pub(super) fn leadership(&self, group: GroupId) -> Option<(u64, Term)> {
        self.leader(group).map(|leader| (leader.id, leader.term))
    }

    /// The handle of the leader.
    pub(super) fn leading(&self, group: GroupId) -> Option<Raft<Counter>> {
        self.live(group, Counter::host(self.leader(group)?.id))
    }

    /// The time in which writes must resume after a node becomes sick: the stall timeout plus ten maximum election timeouts.
    pub(super) fn recovery_max(&self) -> Duration {
        ms(self.config.tuning.write_stall_timeout_ms + 10 * self.config.election_timeout_ms_max())
    }

    /// Runs a call in the background and ignores its result.
    pub(super) fn spawn<T>(&self, call: impl Future<Output = T> + Send + 'static) {
        self.world.spawn(async move { drop(call.await) });
    }

    pub(super) async fn within<T>(&self, limit: Duration, what: &str, call: impl Future<Output = T>) -> T {
        match select(pin!(call), pin!(self.world.let_pass(limit))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => panic!("{:?}: waited {limit:?} for {what}", self.mode),
        }
    }

    /// Cancels a call that must still be pending after `delay`.
    pub(super) async fn cancel_after(&self, delay: Duration, what: &str, call: impl Future) {
        let has_ended = matches!(select(pin!(call), pin!(self.world.let_pass(delay))).await, Either::Left(_));
        assert!(!has_ended, "{what} returned too early");
    }

    /// Waits at most ten election timeouts for a condition.
    pub(super) async fn soon(&self, what: &str, holds: impl Fn() -> bool) {
        let poll = async {
            while !holds() {
                self.world.let_pass(ms(20)).await;
            }
        };
        self.within(TIMEOUT * 10, what, poll).await;
    }

    pub(super) async fn quiesced(&self, group: GroupId) {
        self.world.let_pass(TIMEOUT * 3).await;
        self.soon("quiescence", || self.metrics(group).all(|node| node.is_resting)).await;
    }
}

impl Drop for Fleet {
    /// Breaks the cycles between nodes and the network.
    fn drop(&mut self) {
        self.lanes().for_each(|lane| MACHINES.for_each(|machine| lane.disconnect(machine)));
    }
}
