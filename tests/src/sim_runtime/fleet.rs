//! `Fleet`: machines that a test scripts, with their replicas on a `Host` or as standalone nodes.
//!
//! It has the oracle of [`SimHosts`](super::SimHosts), but not its random latencies or the tasks that poll
//! its nodes. So a test can measure time, and can leave a group without any caller. Dropping a fleet asserts
//! that the oracle has found no violation.

mod device;
mod network;
mod stores;
mod watch;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{Either, select};
use openconsensus::{
    AsyncRuntime, Config, GroupId, Groups, Host, HostOptions, Message, Raft, RaftMetrics, RoleName, Term,
    Tuning, TypeConfig,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::hosts::lock;
use super::{NodeClock, Sim, SimRuntime};
use crate::network::{LinkFaults, MemNetwork};
pub use device::{Device, StoreCall, Trap};
pub use network::Links;
use network::{Port, Program};
pub use stores::{Contents, Count, Disk, Replica, State};
use watch::Oracles;

/// The machines of [`Fleet::with_config`] and [`Fleet::with_two_lanes`].
pub const MACHINES: RangeInclusive<u64> = 1..=5;
/// The election timeout that a fleet's waits assume.
pub const TIMEOUT: Duration = ms(500);

pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub fn delay(millis: u64) -> LinkFaults {
    LinkFaults { delay: ms(millis)..ms(millis + 1), ..LinkFaults::default() }
}

/// One build of an application. A response is the number of commands applied.
pub trait App:
    TypeConfig<
        NodeId = u64,
        Node = u32,
        Response = u64,
        Command: Copy + Default + Serialize + DeserializeOwned,
    > + Send
    + Sync
{
    /// Whether the [`State`] lists the applied commands.
    const KEEPS_COMMANDS: bool = false;

    /// Converts a value between the types of two builds. The default serves an application with one build.
    fn convert<T: DeserializeOwned + 'static>(value: impl Serialize + 'static) -> T {
        let value: &mut dyn Any = &mut Some(value);
        value.downcast_mut().and_then(Option::take).expect("the application has one build")
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mode {
    Standalone,
    Hosted,
}

/// The runtime of a machine, and its [`Program`] of any build.
type Process = (SimRuntime, Box<dyn Any>);

/// Links and disks hold the types of the build `W`. Methods that name no build expect machines to run `W`.
pub struct Fleet<W: App> {
    pub mode: Mode,
    pub config: Config,
    pub world: SimRuntime,
    pub network: MemNetwork<W>,
    /// If set, it carries the entries, so that they delay no heartbeat. The supplied transports work so.
    pub bulk: Option<MemNetwork<W>>,
    pub disks: BTreeMap<u64, Disk<W>>,
    /// A machine whose address has changed. Peers reach it only over routes learned from its own messages.
    pub moved: Arc<Mutex<Option<u64>>>,
    links: Arc<Mutex<Box<dyn Links<W>>>>,
    oracles: Oracles<W>,
    has_several_histories: Cell<bool>,
    running: RefCell<BTreeMap<u64, Process>>,
    /// By how much each wall clock is ahead.
    clocks_ms: RefCell<BTreeMap<u64, i64>>,
}

impl<W: App> Fleet<W> {
    /// Creates machines that are not running yet.
    pub fn stopped(sim: &Sim, mode: Mode, config: Config, machines: RangeInclusive<u64>) -> Self {
        let (world, oracles) = (sim.world(), Oracles::new(config.clone()));
        let network = MemNetwork::on(world.any(), world.random());
        network.set_faults(delay(1));
        let disks = machines.map(|machine| (machine, Disk::new(machine, &world, oracles.clone()))).collect();
        let links: Box<dyn Links<W>> = Box::new(|_, _, _: &mut Message<W>| true);
        let (bulk, moved, has_several_histories, running, clocks_ms) = Default::default();
        let links = Arc::new(links.into());
        Self {
            mode,
            config,
            world,
            network,
            bulk,
            disks,
            moved,
            links,
            oracles,
            has_several_histories,
            running,
            clocks_ms,
        }
    }

    pub async fn with_config(sim: &Sim, mode: Mode, config: Config) -> Self {
        Self::stopped(sim, mode, config, MACHINES).started().await
    }

    /// The default configuration with `tuning`, and a [lane for entries](Self::bulk).
    pub async fn with_two_lanes(sim: &Sim, mode: Mode, tuning: Tuning) -> Self {
        let bulk = MemNetwork::on(sim.world().any(), sim.world().random());
        let mut fleet = Self::stopped(sim, mode, Config { tuning, ..Config::default() }, MACHINES);
        fleet.bulk = Some(bulk);
        fleet.started().await
    }

    async fn started(self) -> Self {
        for machine in MACHINES {
            self.restart(machine).await;
        }
        self
    }

    pub async fn restart(&self, machine: u64) {
        self.restart_with(machine, HostOptions::default()).await;
    }

    pub async fn restart_with(&self, machine: u64, options: HostOptions) {
        self.restart_as::<W>(machine, options).await.unwrap();
    }

    /// Starts or restarts a machine with the build `C`. Fails if one of its standalone nodes does not start.
    pub async fn restart_as<C>(&self, machine: u64, options: HostOptions) -> Result<(), String>
    where
        C: App<Command = W::Command>,
    {
        self.kill(machine);
        let runtime = self.world.process(format!("machine {machine}"), NodeClock::exact());
        runtime.set_wall_clock(self.clocks_ms.borrow().get(&machine).copied().unwrap_or(0));
        let (disk, port) = (self.disks[&machine].clone(), self.port(machine, None));
        let (program, stored) = if self.mode == Mode::Hosted {
            let options = options.workers(self.world.generator().usize(1..=3));
            let host = Host::start_with(machine, self.config.clone(), runtime.clone(), port, disk, options);
            let host: Host<C> = self.within(TIMEOUT * 20, "the host to start", host).await.unwrap();
            runtime.observe(self.oracles.clone().watch_host(runtime.clone(), host.clone()));
            (Program::Hosted(host), Vec::new())
        } else {
            (Program::Standalone(Arc::default()), Groups::<C>::load(&disk).await.unwrap())
        };
        self.lanes().for_each(|lane| lane.connect_receiver(machine, Arc::new(program.clone())));
        self.running.borrow_mut().insert(machine, (runtime, Box::new(program)));
        for (group, id) in stored {
            self.open_as::<C>(group, id).await?;
        }
        Ok(())
    }

    fn port(&self, machine: u64, node: Option<(GroupId, u64)>) -> Port<W> {
        let (inner, bulk) = (self.network.node(machine), self.bulk.as_ref().map(|bulk| bulk.node(machine)));
        Port { machine, inner, bulk, node, links: self.links.clone(), moved: self.moved.clone() }
    }

    pub fn lanes(&self) -> impl Iterator<Item = &MemNetwork<W>> {
        std::iter::once(&self.network).chain(&self.bulk)
    }

    pub fn kill(&self, machine: u64) {
        self.lanes().for_each(|lane| lane.disconnect(machine));
        if let Some((runtime, _program)) = self.running.borrow_mut().remove(&machine) {
            runtime.kill();
        }
    }

    pub fn wipe(&self, machine: u64) {
        self.kill(machine);
        drop(std::mem::take(&mut *self.disks[&machine].lock()));
    }

    /// Moves the wall clock of a machine, which may be down. A restart keeps the change.
    pub fn step_wall_clock(&self, machine: u64, step_ms: i64) {
        let mut clocks_ms = self.clocks_ms.borrow_mut();
        let ahead_ms = clocks_ms.entry(machine).or_default();
        *ahead_ms += step_ms;
        self.runtime(machine).inspect(|runtime| runtime.set_wall_clock(*ahead_ms));
    }

    /// Ignores the oracle, which allows each group one history: for a test that restores a group, or starts a
    /// copy of a node.
    pub fn allow_several_histories(&self) {
        self.has_several_histories.set(true);
    }

    pub fn set_links(&self, links: impl Links<W>) {
        *lock(&self.links) = Box::new(links);
    }

    /// Sets links that have only [`Links::delivers`].
    pub fn set_filter(&self, filter: impl FnMut(u64, u64, &mut Message<W>) -> bool + Send + 'static) {
        self.set_links(filter);
    }

    pub fn runtime(&self, machine: u64) -> Option<SimRuntime> {
        Some(self.running.borrow().get(&machine)?.0.clone())
    }

    fn program<C: App>(&self, machine: u64) -> Option<Program<C>> {
        self.running.borrow().get(&machine)?.1.downcast_ref().cloned()
    }

    pub fn host(&self, machine: u64) -> Host<W> {
        let Some(Program::Hosted(host)) = self.program(machine) else { panic!("no host {machine}") };
        host
    }

    /// Starts a node unless it is running.
    pub async fn open(&self, group: GroupId, id: u64) -> Raft<W> {
        self.open_as(group, id).await.unwrap()
    }

    /// Like [`open`](Self::open), on a machine that runs the build `C`.
    pub async fn open_as<C>(&self, group: GroupId, id: u64) -> Result<Raft<C>, String>
    where
        C: App<Command = W::Command>,
    {
        let machine = W::host(id);
        let nodes = match self.program(machine).unwrap() {
            Program::Hosted(host) => return host.open(group, id).await.map_err(|error| error.to_string()),
            Program::Standalone(nodes) => nodes,
        };
        let known = lock(&nodes).get(&group).cloned();
        match known {
            Some(raft) if is_live(&raft) => return Ok(raft),
            Some(stopped) => stopped.shutdown().await,
            None => {}
        }
        let (log, count) = Groups::<C>::open(&self.disks[&machine], group, id).await.unwrap();
        let (runtime, port) = (self.runtime(machine).unwrap(), self.port(machine, Some((group, id))));
        let config = self.config.clone();
        let raft = Raft::start(id, config, runtime.clone(), port, log, count).await;
        let raft = raft.map_err(|error| error.to_string())?;
        self.oracles.watch(&runtime, group, &raft);
        lock(&nodes).insert(group, raft.clone());
        Ok(raft)
    }

    pub async fn remove(&self, group: GroupId, id: u64) {
        match self.program::<W>(W::host(id)).unwrap() {
            Program::Hosted(host) => host.remove(group, id).await.unwrap(),
            Program::Standalone(nodes) => {
                let raft = lock(&nodes).remove(&group).unwrap();
                raft.shutdown().await;
                Groups::<W>::remove(&self.disks[&W::host(id)], group).await.unwrap();
            }
        }
    }

    /// Bootstraps a group whose first voter leads.
    pub async fn bootstrap(&self, group: GroupId, voters: &[u64]) -> Raft<W> {
        self.bootstrap_with_priorities(group, &voters.iter().map(|id| (*id, 0)).collect::<Vec<_>>()).await
    }

    pub async fn bootstrap_with_priorities(&self, group: GroupId, voters: &[(u64, u32)]) -> Raft<W> {
        for (id, _) in voters {
            self.open(group, *id).await;
        }
        let leader = self.open(group, voters[0].0).await;
        leader.initialize(voters.iter().copied().collect()).await.unwrap();
        leader
    }

    /// The running node of a group on a machine.
    pub fn live(&self, group: GroupId, machine: u64) -> Option<Raft<W>> {
        self.program(machine)?.get(group).filter(is_live)
    }

    pub fn replica(&self, group: GroupId, machine: u64) -> Option<Replica<W>> {
        self.disks[&machine].lock().replicas.get(&group).cloned()
    }

    pub fn metrics(&self, group: GroupId) -> impl Iterator<Item = Arc<RaftMetrics<W>>> {
        self.disks.keys().filter_map(move |machine| Some(self.live(group, *machine)?.metrics().latest()))
    }

    pub fn leader(&self, group: GroupId) -> Option<Arc<RaftMetrics<W>>> {
        self.metrics(group).filter(|node| node.role == RoleName::Leader).max_by_key(|node| node.term)
    }

    /// The id and term of the leader.
    pub fn leadership(&self, group: GroupId) -> Option<(u64, Term)> {
        self.leader(group).map(|leader| (leader.id, leader.term))
    }

    /// The handle of the leader.
    pub fn leading(&self, group: GroupId) -> Option<Raft<W>> {
        self.live(group, W::host(self.leader(group)?.id))
    }

    /// The time in which writes must resume after a node becomes sick: the stall timeout plus ten maximum
    /// election timeouts.
    pub fn recovery_max(&self) -> Duration {
        ms(self.config.tuning.write_stall_timeout_ms + 10 * self.config.election_timeout_ms_max())
    }

    /// Runs a call in the background and ignores its result.
    pub fn spawn<T>(&self, call: impl Future<Output = T> + Send + 'static) {
        self.world.spawn(async move { drop(call.await) });
    }

    pub async fn within<T>(&self, limit: Duration, what: &str, call: impl Future<Output = T>) -> T {
        match select(pin!(call), pin!(self.world.let_pass(limit))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => panic!("{:?}: waited {limit:?} for {what}", self.mode),
        }
    }

    /// Cancels a call that must still be pending after `delay`.
    pub async fn cancel_after(&self, delay: Duration, what: &str, call: impl Future) {
        let has_ended = matches!(select(pin!(call), pin!(self.world.let_pass(delay))).await, Either::Left(_));
        assert!(!has_ended, "{what} returned too early");
    }

    /// Waits at most ten election timeouts for a condition.
    pub async fn soon(&self, what: &str, holds: impl Fn() -> bool) {
        self.until(TIMEOUT * 10, ms(20), what, &holds).await;
    }

    /// Checks a condition every `interval`, for at most `limit`.
    pub async fn until(&self, limit: Duration, interval: Duration, what: &str, holds: &dyn Fn() -> bool) {
        let poll = async {
            while !holds() {
                self.world.let_pass(interval).await;
            }
        };
        self.within(limit, what, poll).await;
    }

    pub async fn quiesced(&self, group: GroupId) {
        self.world.let_pass(TIMEOUT * 3).await;
        self.soon("quiescence", || self.metrics(group).all(|node| node.is_resting)).await;
    }
}

fn is_live<C: App>(raft: &Raft<C>) -> bool {
    raft.metrics().latest().fatal.is_none()
}

impl<W: App> Drop for Fleet<W> {
    /// Breaks the cycles between nodes and the network, and reports the oracle's violations.
    fn drop(&mut self) {
        self.lanes().for_each(|lane| self.disks.keys().for_each(|machine| lane.disconnect(*machine)));
        let violations =
            if self.has_several_histories.get() { Vec::new() } else { self.oracles.violations() };
        // If the test has failed already, its trace ends with them.
        violations.iter().for_each(|violation| self.world.note(format_args!("{violation}")));
        assert!(violations.is_empty() || std::thread::panicking(), "{}", violations.join("\n"));
    }
}
