//! Multi-Raft in a simulation: creating and deleting groups, and checking their liveness.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::{
    AsyncRuntime, BoxFuture, GroupId, Groups, Host, HostOptions, MaybeSend, MaybeSync, Owner, Standing,
    StartError, TypeConfig,
};

use super::group::{RECOVERY_MAX, SimGroup};
use super::hosts::{self, SimHosts, lock};
use super::losses::ObservedLog;
use super::options::SimOptions;
use super::oracle::ObservedStateMachine;
use super::program::{Disks, Process, Program, Start};
use super::runtime::{Sim, SimRuntime};
use crate::client::Outcome;
use crate::faulty_log::FaultyLog;
use crate::faulty_state_machine::FaultyStateMachine;

/// The interval for discovering new nodes and for retrying writes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An upper bound on the network hops and disk writes that a write needs once its group has a leader.
const HOPS_MAX: u32 = 20;

impl<C, G> SimHosts<C, G>
where
    C: TypeConfig<NodeId = u64>,
    C::Node: MaybeSync,
    G: Groups<C> + Clone,
    G::Log: MaybeSync,
    G::StateMachine: MaybeSync,
{
    /// Starts the hosts in `addresses`. `open` returns the stores of a host and is called at every start, so
    /// it must return the same storage for the same host each time.
    ///
    /// Production stores work unchanged if they stay on the polling thread and use no system clock or
    /// randomness.
    pub async fn start_all(
        sim: &Sim,
        options: SimOptions,
        addresses: BTreeMap<u64, C::Node>,
        open: impl Fn(u64) -> G + MaybeSend + MaybeSync + 'static,
    ) -> Self {
        let ids: Vec<u64> = addresses.keys().copied().collect();
        let hosts = Self::of(sim, options, ManyGroups { addresses, open });
        for id in ids {
            hosts.start(id).await;
        }
        hosts
    }

    /// The handle of host `id`.
    ///
    /// # Panics
    ///
    /// If the host is not running.
    pub fn host(&self, id: u64) -> Host<C> {
        match self.running_host(id).map(|running| running.process) {
            Some(Process::Host(host)) => host,
            Some(Process::Node(_)) | None => panic!("host {id} is not running"),
        }
    }

    /// Bootstraps a group with one voter on each host in `on`, and waits for a leader.
    ///
    /// # Panics
    ///
    /// If that takes more than a minute of virtual time, or the group already exists.
    #[doc(alias = "bootstrap")]
    pub async fn begin(&self, group: GroupId, on: &[u64]) -> SimGroup<C, G> {
        let members = on.iter().map(|host| (*host, self.shared.program.address(*host))).collect();
        let first = on[0];
        let raft = self.host(first).open(group, first).await.expect("a node can be opened");
        raft.initialize(members).await.expect("a fresh node can be initialized");
        let group = self.group(group);
        group.leader().await;
        group
    }

    /// Deletes a group's nodes and stores. All of its hosts must be running.
    ///
    /// # Panics
    ///
    /// If the stores cannot be deleted.
    pub async fn end(&self, group: GroupId) {
        if let Some(observed) = lock(&self.shared.groups).get(&group) {
            observed.is_operated.store(false, Ordering::SeqCst);
        }
        for id in self.hosts_running() {
            let host = self.host(id);
            let node = host.get(group).map_or(id, |raft| raft.id());
            host.remove(group, node).await.expect("stores can be removed");
        }
        lock(&self.shared.groups).remove(&group);
    }

    /// Asserts that every group applies a write within [`soon`](Self::soon). This must hold shortly after a
    /// repair, and also right after a host dies, which quiesced groups have to detect.
    ///
    /// # Panics
    ///
    /// If a group takes longer.
    #[doc(alias = "assert_available")]
    pub async fn answer_soon(&self, command: impl Fn(GroupId) -> C::Command)
    where
        C::Command: Clone,
    {
        let limit = self.soon();
        let begin = self.world().elapsed();
        let write = async |group: SimGroup<C, G>| {
            loop {
                let outcome = group.write_within(command(group.id()), limit).await;
                let (id, took) = (group.id(), self.world().elapsed() - begin);
                assert!(
                    took <= limit,
                    "{outcome:?} of group {id} after {took:?}, not within {limit:?}: {group:?}"
                );
                if matches!(outcome, Outcome::Applied(_)) {
                    return;
                }
                self.world().let_pass(POLL_INTERVAL).await;
            }
        };
        join_all(self.groups().into_iter().map(write)).await;
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Waits until all groups have quiesced.
    ///
    /// # Panics
    ///
    /// If that takes more than a minute of virtual time.
    #[doc(alias = "quiesce")]
    pub async fn rest(&self) {
        let is_quiesced = |group: SimGroup<C, S>| {
            let mut nodes = group.nodes().into_iter().map(|node| node.raft.metrics().latest());
            // A removed node only waits for its stores to be deleted. So does an empty one, whose addition
            // ended after its invitation. One whose addition was discarded keeps asking the members, because
            // the addition may be repeated.
            let members = group.find_leader().map(|id| group.metrics(id).membership.membership.clone());
            let is_unlisted = |id| members.as_ref().is_some_and(|members| !members.is_member(id));
            nodes.all(|node| {
                let is_discarded = node.standing == Standing::Outsider && is_unlisted(node.id);
                node.is_resting || node.standing == Standing::Removed || node.term == 0 || is_discarded
            })
        };
        let all_quiesced = || self.groups().into_iter().all(is_quiesced).then_some(());
        self.until(RECOVERY_MAX, "all groups to quiesce", all_quiesced).await;
    }

    /// The failover bound: two election timeouts, plus network and disk latency. A group must serve writes
    /// again within this time after its leader, or the leader's host, has died.
    pub fn soon(&self) -> Duration {
        let options = &self.shared.options;
        let hop_latency =
            options.link_faults.delay.end + options.log_latency.end + options.machine_latency.end;
        2 * Duration::from_millis(options.config.election_timeout_ms_max()) + HOPS_MAX * hop_latency
    }

    /// Has the oracles watch every node of a host, including those opened later, until the host stops.
    pub(super) async fn watch_nodes(self, id: u64, host: Host<C>, runtime: SimRuntime) {
        let watched: Arc<Mutex<BTreeSet<GroupId>>> = Arc::default();
        while self.running_host(id).is_some_and(|running| running.runtime.is(&runtime)) {
            for group in self.groups() {
                let raft = host.get(group.id()).filter(|raft| raft.metrics().latest().fatal.is_none());
                if let Some(raft) = raft.filter(|_| lock(&watched).insert(group.id())) {
                    let (watched, id) = (watched.clone(), group.id());
                    // A failed node may be reopened, and must then be watched again.
                    group.watch(&raft, move || {
                        lock(&watched).remove(&id);
                    });
                }
            }
            self.world().let_pass(POLL_INTERVAL).await;
        }
    }

    /// Reopens the nodes on host `id` that have failed or could not be opened. Returns whether there were
    /// any.
    pub(super) fn reopen(&self, id: u64, host: &Host<C>) -> bool {
        let mut is_any = false;
        for group in self.groups() {
            let (host, name) = (host.clone(), group.id());
            let failed = host.get(name).is_none_or(|raft| raft.metrics().latest().fatal.is_some());
            let Some(node) = group.observed.stored_on(id).filter(|_| failed) else { continue };
            is_any = true;
            // An error is ignored, because the next call tries again.
            let mut opening: BoxFuture<'static, ()> =
                Box::pin(async move { drop(host.open(name, node).await) });
            // Poll once now: by the time a spawned task runs, the node may have been deleted.
            if (&mut opening).now_or_never().is_none() {
                self.world().spawn(opening);
            }
        }
        is_any
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// Deletes the stores of nodes that are no longer members.
    pub(super) fn delete_removed_nodes(&self) {
        for node in self.nodes() {
            if let Some(Process::Host(host)) = self.running_host(node.host).map(|running| running.process)
                && !self.observed.may_be_member(node.raft.id())
            {
                self.world().note(format_args!("group {} leaves n{}", self.id(), node.host));
                self.observed.on_deleted(node.host);
                let (group, id) = (self.id(), node.raft.id());
                // If the host dies meanwhile, the node restarts with it and is deleted later.
                node.runtime.spawn(async move { drop(host.remove(group, id).await) });
            }
        }
    }
}

/// Runs a [`Host`] on each simulated host.
struct ManyGroups<N, F> {
    addresses: BTreeMap<u64, N>,
    open: F,
}

impl<C, G, F> Program<C, G> for ManyGroups<C::Node, F>
where
    C: TypeConfig<NodeId = u64>,
    C::Node: MaybeSync,
    G: Groups<C> + Clone,
    G::Log: MaybeSync,
    G::StateMachine: MaybeSync,
    F: Fn(u64) -> G + MaybeSend + MaybeSync + 'static,
{
    fn start(&self, start: Start<C>) -> (G, BoxFuture<'static, Result<Process<C>, StartError>>) {
        let Start { id, runtime, config, network, disks, groups } = start;
        let stores = (self.open)(id);
        let watched = ObservedGroups::new(id, stores.clone(), disks, groups, runtime.clone());
        let options = HostOptions::default().workers(runtime.generator().usize(1..=3));
        let start = async move {
            Host::start_with(id, config, runtime, network, watched, options).await.map(Process::Host)
        };
        (stores, Box::pin(start))
    }

    fn address(&self, host: u64) -> C::Node {
        self.addresses[&host].clone()
    }

    fn has_many_groups(&self) -> bool {
        true
    }

    fn replace_disk(&self, _host: u64, _copied: Option<u64>) {
        unreachable!("hosts with many groups keep their disks")
    }
}

/// Wraps a host's stores with fault injection and the oracles.
pub(super) struct ObservedGroups<C: TypeConfig, G> {
    host: u64,
    inner: G,
    disks: Disks,
    groups: hosts::Groups<C>,
    runtime: SimRuntime,
    /// The groups that this process has been told of or has tried to open, and has not deleted since.
    known: Mutex<BTreeSet<GroupId>>,
}

impl<C: TypeConfig, G> ObservedGroups<C, G> {
    pub(super) fn new(
        host: u64,
        inner: G,
        disks: Disks,
        groups: hosts::Groups<C>,
        runtime: SimRuntime,
    ) -> Self {
        Self { host, inner, disks, groups, runtime, known: Mutex::default() }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C, G> Groups<C> for ObservedGroups<C, G>
where
    C: TypeConfig<NodeId = u64>,
    G: Groups<C>,
    G::Log: MaybeSync,
    G::StateMachine: MaybeSync,
{
    type Log = ObservedLog<C, FaultyLog<G::Log>>;
    type StateMachine = ObservedStateMachine<FaultyStateMachine<G::StateMachine>>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        let listed = self.inner.load().await?;
        lock(&self.known).extend(listed.iter().map(|(group, _)| *group));
        Ok(listed)
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Self::StateMachine)> {
        self.open_with_data(group, id, &[]).await
    }

    async fn open_with_data(
        &self,
        group: GroupId,
        id: u64,
        data: &[u8],
    ) -> io::Result<(Self::Log, Self::StateMachine)> {
        lock(&self.known).insert(group);
        let (log, machine) = self.inner.open_with_data(group, id, data).await?;
        let observed = lock(&self.groups).entry(group).or_default().clone();
        observed.on_opened(id);
        Ok(self.disks.watched(id, log, machine, &observed))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let observed = lock(&self.groups).get(&group).cloned().unwrap_or_default();
        let _in_use = observed.use_stores(self.host, "deleted");
        // Record this before deleting anything, so that the simulation never reopens the node.
        observed.on_deleted(self.host);
        if !lock(&self.known).contains(&group) {
            observed.oracle.report(format!("host {} deletes stores whose node it does not know", self.host));
        }
        let is_operated = observed.is_operated.load(Ordering::SeqCst);
        if let Some(node) = observed.last_on(self.host).filter(|node| is_operated && observed.needs(*node)) {
            observed.oracle.report(format!("node {node} is deleted, but its removal is not committed"));
        }
        let removed = self.inner.remove(group).await;
        if removed.is_ok() {
            lock(&self.known).remove(&group);
        }
        if is_operated {
            // Gives other calls time to overlap the deletion.
            self.runtime.let_pass(POLL_INTERVAL).await;
        }
        removed
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        let listed = self.inner.unfinished_removals().await?;
        lock(&self.known).extend(&listed);
        Ok(listed)
    }

    fn application_data(&self, group: GroupId) -> Vec<u8> {
        self.inner.application_data(group)
    }

    fn was_removed(&self, group: GroupId, id: u64) -> bool {
        self.inner.was_removed(group, id)
    }

    fn invited(&self, group: GroupId, id: u64) -> bool {
        self.inner.invited(group, id)
    }

    fn owner(&self) -> Option<Owner> {
        self.inner.owner()
    }
}
