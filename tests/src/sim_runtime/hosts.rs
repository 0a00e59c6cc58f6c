//! `SimHosts`: simulated hosts that can be started, stopped, killed, paused and partitioned.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;
use openconsensus::{AsyncRuntime, Fatal, GroupId, MaybeSend, MaybeSync, StartError, TypeConfig};

use super::cancel::cancel_and_repeat;
use super::clock::NodeClock;
use super::group::{Observed, SimGroup};
use super::options::SimOptions;
use super::program::{Disks, ONLY_GROUP, Process, Program, Start};
use super::runtime::{Sim, SimRuntime};
use crate::network::MemNetwork;
use crate::store_faults::StoreFaults;

/// The polling interval of [`SimHosts::until`], in virtual time.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Hosts in a [`Sim`], each with its own clock and disks, and the network between them. Clones are cheap and
/// share the hosts.
///
/// Each runs a [`Host`](openconsensus::Host) with nodes of many groups, over an application's own stores:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::time::Duration;
///
/// use openconsensus_memstore::MemGroups;
/// use openconsensus_tests::put;
/// use openconsensus_tests::sim_runtime::{Disturbances, Sim, SimHosts, SimOptions, for_seeds};
///
/// async fn groups_survive(sim: &Sim) {
///     // The disks of four hosts, which survive restarts. Use your own `Groups` here.
///     let disks: BTreeMap<u64, MemGroups> = (1..=4).map(|host| (host, MemGroups::new())).collect();
///     let addresses = (1..=4).map(|host| (host, format!("host-{host}"))).collect();
///     let hosts = SimHosts::start_all(sim, SimOptions::default(), addresses, move |host| disks[&host].clone()).await;
///     for group in 1..=5 {
///         hosts.begin(group, &[1, 2, 3]).await;
///     }
///     hosts.group(3).write(put("key", "value")).await;
///
///     hosts.disturb(Disturbances::all(), Duration::from_secs(2)).await;
///     hosts.repair().await;
///     hosts.answer_soon(|_group| put("alive", "yes")).await;
///
///     let group = hosts.group(3);
///     let stores = group.read(group.leader().await).await.expect("all faults are repaired");
///     assert_eq!(stores.reader(3).unwrap().get("key"), Some(b"value".to_vec()));
/// }
///
/// for_seeds("cargo test groups_survive", 1, |sim| sim.run(groups_survive(sim)));
/// ```
///
/// A killed host keeps its completed writes, and none, part or all of the write in flight.
/// [`check`](Self::check) reports two leaders in one term of a group, a term, commit index or state that
/// regresses, replicas that differ in their applied entries or responses, and stores that are opened or
/// deleted while in use, or still open after a shutdown.
///
/// `S` is the handle through which a test reads a host's stores. Here it is your
/// [`Groups`](openconsensus::Groups). In a [`SimCluster`](super::SimCluster), where each host runs a single
/// node without a `Host`, it is the application's reader.
pub struct SimHosts<C: TypeConfig<NodeId = u64>, S> {
    pub(super) shared: Arc<Shared<C, S>>,
}

pub(super) struct Shared<C: TypeConfig<NodeId = u64>, S> {
    pub(super) world: SimRuntime,
    pub(super) options: SimOptions,
    pub(super) network: MemNetwork<C>,
    pub(super) program: Box<dyn Program<C, S>>,
    /// The groups that were created and not deleted.
    pub(super) groups: Groups<C>,
    /// The number of requests that have not completed.
    pub(super) open_requests: Arc<AtomicU64>,
    /// Whether [`SimHosts::stop`] cancels and repeats its shutdown.
    pub(super) repeats_shutdowns: AtomicBool,
    /// Hosts that failed to start without an injected disk failure.
    violations: Mutex<Vec<String>>,
    slots: Mutex<BTreeMap<u64, Slot<C, S>>>,
}

/// The observations of each group.
pub(super) type Groups<C> = Arc<Mutex<BTreeMap<GroupId, Observed<C>>>>;

/// The state of a host, whether it is running or not.
struct Slot<C: TypeConfig<NodeId = u64>, S> {
    clock: NodeClock,
    disks: Disks,
    /// The process of a host that is still starting.
    starting: Option<SimRuntime>,
    is_stopping: bool,
    /// Whether its disk is a copy of another host's.
    has_copy: bool,
    running: Option<Running<C, S>>,
}

/// A host that was running when this value was created.
pub(super) struct Running<C: TypeConfig<NodeId = u64>, S> {
    pub(super) process: Process<C>,
    pub(super) stores: S,
    pub(super) runtime: SimRuntime,
    /// The number of injected write failures before this start.
    failed_before: u64,
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Creates an empty set of hosts that will run `program`.
    pub(super) fn of(sim: &Sim, options: SimOptions, program: impl Program<C, S>) -> Self {
        let world = sim.world();
        let network = MemNetwork::on(world.any(), world.random());
        network.set_faults(options.link_faults.clone());
        let shared = Shared {
            world,
            options,
            network,
            program: Box::new(program),
            groups: Arc::default(),
            open_requests: Arc::default(),
            repeats_shutdowns: AtomicBool::new(false),
            violations: Mutex::default(),
            slots: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// The runtime for everything outside the hosts; see [`Sim::world`].
    pub fn world(&self) -> &SimRuntime {
        &self.shared.world
    }

    /// The network between the hosts.
    pub fn network(&self) -> &MemNetwork<C> {
        &self.shared.network
    }

    /// Starts host `id`: with empty stores the first time, and from its disk after that.
    ///
    /// # Panics
    ///
    /// If the host is already running, or fails to start.
    pub async fn start(&self, id: u64) {
        let runs =
            self.try_start(id).await.unwrap_or_else(|error| panic!("host {id} does not start: {error}"));
        assert!(runs, "host {id} was killed while it started");
    }

    /// Like [`start`](Self::start), but returns the error. Returns `Ok(false)` if the host was killed while
    /// starting.
    ///
    /// # Errors
    ///
    /// Those of [`Raft::start`](openconsensus::Raft::start) or [`Host::start`](openconsensus::Host::start).
    ///
    /// # Panics
    ///
    /// If the host is already running.
    pub async fn try_start(&self, id: u64) -> Result<bool, StartError> {
        match self.start_once(id).await {
            // The node has rejected another node's disk. An operator would wipe it and try again.
            Err(error) if self.is_rejected_copy(id, &error) => {
                self.replace_disk(id, None);
                self.start_once(id).await
            }
            started => started,
        }
    }

    /// Gives host `id` an empty disk, or a copy of that of host `copied`.
    pub(super) fn replace_disk(&self, id: u64, copied: Option<u64>) {
        self.shared.program.replace_disk(id, copied);
        self.slot(id, |slot| slot.has_copy = copied.is_some());
    }

    fn is_rejected_copy(&self, id: u64, error: &StartError) -> bool {
        matches!(error, StartError::WrongId(_)) && self.slot(id, |slot| slot.has_copy)
    }

    async fn start_once(&self, id: u64) -> Result<bool, StartError> {
        let shared = &self.shared;
        let (runtime, disks) = self.begin_start(id);
        let failed_before = disks.failed();
        let start = Start {
            id,
            runtime: runtime.clone(),
            config: shared.options.config.clone(),
            network: shared.network.node(id),
            disks,
            groups: shared.groups.clone(),
        };
        let (stores, start) = shared.program.start(start);
        let (reply, started) = oneshot::channel();
        // Start in the host's own process, so that it can be killed meanwhile.
        runtime.spawn(async move { drop(reply.send(start.await)) });
        let started = started.await;
        self.slot(id, |slot| slot.starting = None);
        let process = match started {
            Ok(Ok(process)) if !runtime.is_killed() => process,
            Ok(Ok(_)) | Err(oneshot::Canceled) => return Ok(false),
            Ok(Err(error)) => {
                shared.world.note(format_args!("n{id} does not start: {error}"));
                if self.slot(id, |slot| slot.disks.failed()) == failed_before
                    && !self.is_rejected_copy(id, &error)
                {
                    lock(&shared.violations).push(format!("host {id} does not start: {error}"));
                }
                return Err(error);
            }
        };
        shared.world.note(format_args!("n{id} starts"));
        shared.network.connect_receiver(id, process.receiver());
        match process.clone() {
            Process::Node(raft) => self.group(ONLY_GROUP).watch(&raft, || {}),
            Process::Host(host) => {
                shared.world.spawn(self.clone().watch_nodes(id, host, runtime.clone()));
            }
        }
        let running = Running { process, stores, runtime, failed_before };
        self.slot(id, |slot| slot.running = Some(running));
        Ok(true)
    }

    /// Creates the process for a new incarnation of host `id`, and returns it with the host's disks.
    fn begin_start(&self, id: u64) -> (SimRuntime, Disks) {
        let shared = &self.shared;
        let mut slots = self.slots();
        let slot = slots.entry(id).or_insert_with(|| Slot::new(shared, id));
        assert!(slot.running.is_none(), "host {id} runs already");
        assert!(slot.starting.is_none() && !slot.is_stopping, "host {id} is being started or stopped");
        let runtime = shared.world.process(format!("n{id}"), slot.clock);
        slot.starting = Some(runtime.clone());
        (runtime, slot.disks.clone())
    }

    /// Shuts host `id` down gracefully.
    pub async fn stop(&self, id: u64) {
        self.shared.world.note(format_args!("n{id} stops"));
        let host = self.take_running(id);
        self.slot(id, |slot| slot.is_stopping = true);
        let shutdown = || async {
            host.process.shutdown().await;
            for observed in lock(&self.shared.groups).values().filter(|observed| observed.uses.is_in_use(id))
            {
                observed.oracle.report(format!("host {id} has shut down, but its stores are in use"));
            }
        };
        if self.shared.repeats_shutdowns.load(Ordering::SeqCst) {
            cancel_and_repeat(self.world(), shutdown).await;
        } else {
            shutdown().await;
        }
        self.shared.network.disconnect(id);
        self.slot(id, |slot| slot.is_stopping = false);
    }

    /// Kills host `id`, even while it is starting. A write in flight reaches the disk completely, as a prefix
    /// of its entries, or not at all.
    pub fn kill(&self, id: u64) {
        self.shared.world.note(format_args!("n{id} is killed"));
        if let Some(starting) = self.slot(id, |slot| slot.starting.clone()) {
            starting.kill();
            return;
        }
        let host = self.take_running(id);
        self.shared.network.disconnect(id);
        host.runtime.kill();
    }

    /// Pauses all tasks of host `id` until [`resume`](Self::resume). Its peers are not notified.
    pub fn pause(&self, id: u64) {
        self.shared.world.note(format_args!("n{id} is paused"));
        self.runtime(id).pause();
    }

    /// Suspends the machine of host `id`, including its clock, until [`resume`](Self::resume). See
    /// [`SimRuntime::suspend`].
    pub fn suspend(&self, id: u64) {
        self.shared.world.note(format_args!("n{id} is suspended"));
        self.runtime(id).suspend();
    }

    /// Ends a [`pause`](Self::pause) or a [`suspend`](Self::suspend).
    pub fn resume(&self, id: u64) {
        self.shared.world.note(format_args!("n{id} goes on"));
        self.runtime(id).resume();
    }

    /// The runtime of the current incarnation of host `id`.
    ///
    /// # Panics
    ///
    /// If the host is not running.
    pub fn runtime(&self, id: u64) -> SimRuntime {
        self.running_host(id).unwrap_or_else(|| panic!("host {id} is not running")).runtime
    }

    /// The fault controls for the logs of host `id`. They persist across restarts.
    pub fn log_faults(&self, id: u64) -> StoreFaults {
        self.slot(id, |slot| slot.disks.log.clone())
    }

    /// The fault controls for the state machines of host `id`. They persist across restarts.
    pub fn machine_faults(&self, id: u64) -> StoreFaults {
        self.slot(id, |slot| slot.disks.machine.clone())
    }

    /// The ids of the running hosts, sorted.
    pub fn hosts_running(&self) -> Vec<u64> {
        self.slots().iter().filter(|(_, slot)| slot.running.is_some()).map(|(id, _)| *id).collect()
    }

    /// The ids of all hosts, sorted.
    pub fn hosts(&self) -> Vec<u64> {
        self.slots().keys().copied().collect()
    }

    /// One of the groups.
    ///
    /// # Panics
    ///
    /// If the group was never created, or was deleted.
    pub fn group(&self, id: GroupId) -> SimGroup<C, S> {
        let observed = lock(&self.shared.groups).get(&id).cloned();
        SimGroup::new(self.clone(), id, observed.unwrap_or_else(|| panic!("there is no group {id}")))
    }

    /// All groups, sorted by id.
    pub fn groups(&self) -> Vec<SimGroup<C, S>> {
        let observed = lock(&self.shared.groups).clone();
        observed.into_iter().map(|(id, observed)| SimGroup::new(self.clone(), id, observed)).collect()
    }

    /// Calls `poll` until it returns a value.
    ///
    /// # Panics
    ///
    /// After `limit` of virtual time, with `what` and the metrics of all nodes.
    pub async fn until<T>(&self, limit: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = self.shared.world.elapsed() + limit;
        loop {
            if let Some(found) = poll() {
                return found;
            }
            let now = self.shared.world.elapsed();
            assert!(now < deadline, "still waiting for {what} after {limit:?}: {self:?}");
            self.shared.world.let_pass(POLL_INTERVAL).await;
        }
    }

    pub(super) fn running_host(&self, id: u64) -> Option<Running<C, S>> {
        self.slots().get(&id)?.running.clone()
    }

    /// Whether host `id` is being started or shut down.
    pub(super) fn is_starting_or_stopping(&self, id: u64) -> bool {
        self.slots().get(&id).is_some_and(|slot| slot.starting.is_some() || slot.is_stopping)
    }

    fn take_running(&self, id: u64) -> Running<C, S> {
        self.slot(id, |slot| slot.running.take()).unwrap_or_else(|| panic!("host {id} is not running"))
    }

    fn slot<T>(&self, id: u64, poll: impl FnOnce(&mut Slot<C, S>) -> T) -> T {
        poll(self.slots().get_mut(&id).unwrap_or_else(|| panic!("there is no host {id}")))
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<u64, Slot<C, S>>> {
        lock(&self.shared.slots)
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Slot<C, S> {
    fn new(shared: &Shared<C, S>, id: u64) -> Self {
        let (world, options) = (&shared.world, &shared.options);
        let disks = Disks::new(world, options, id);
        let is_skewed = options.has_skewed_clocks;
        let clock = if is_skewed { NodeClock::skewed(&mut world.generator()) } else { NodeClock::exact() };
        Self { clock, disks, starting: None, is_stopping: false, has_copy: false, running: None }
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Drop for Shared<C, S> {
    /// Breaks the reference cycle between each `Host` and the network.
    fn drop(&mut self) {
        lock(&self.slots).keys().for_each(|id| self.network.disconnect(*id));
    }
}

impl<C: TypeConfig<NodeId = u64>, S> Clone for SimHosts<C, S> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone> Clone for Running<C, S> {
    fn clone(&self) -> Self {
        let Self { process, stores, runtime, failed_before } = self;
        let (process, stores, runtime) = (process.clone(), stores.clone(), runtime.clone());
        Self { process, stores, runtime, failed_before: *failed_before }
    }
}

impl<C: TypeConfig<NodeId = u64>, S> fmt::Debug for SimHosts<C, S> {
    /// Prints the metrics of each node.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.shared.network)?;
        for host in lock(&self.shared.slots).values().filter_map(|slot| slot.running.as_ref()) {
            for (group, raft) in host.process.nodes() {
                writeln!(f, "group {group}: {:?}", raft.metrics().latest())?;
            }
        }
        Ok(())
    }
}

/// Ignores poisoning: every update is complete before the lock is released.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Asserts that no oracle has found a violation.
    ///
    /// # Panics
    ///
    /// With all violations, such as two leaders in one term, a commit index that regressed, nodes that
    /// applied different entries or computed different responses, or a node that panicked or stopped without
    /// an injected fault.
    pub fn check(&self) {
        let mut violations = lock(&self.shared.violations).clone();
        let groups = lock(&self.shared.groups).clone();
        for (id, observed) in &groups {
            let found = observed.oracle.violations();
            violations.extend(found.into_iter().map(|violation| format!("group {id}: {violation}")));
        }
        for (id, slot) in &*self.slots() {
            let Some(host) = &slot.running else { continue };
            for (group, raft) in host.process.nodes() {
                let metrics = raft.metrics().latest();
                // This feeds the trace hash, so that nondeterminism in any metric is detected.
                self.shared.world.note(format_args!("n{id} shows {metrics:?}"));
                let is_operated =
                    groups.get(&group).is_some_and(|observed| observed.is_operated.load(Ordering::SeqCst));
                let fatal = metrics.fatal.clone().filter(|fatal| !(is_operated && *fatal == Fatal::Stopped));
                if let Some(fatal) = fatal.filter(|_| slot.disks.failed() == host.failed_before) {
                    violations.push(format!("the node of group {group} on host {id} has stopped: {fatal}"));
                }
            }
        }
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}
