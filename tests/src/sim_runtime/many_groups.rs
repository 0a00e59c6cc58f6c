//! What is special about simulated hosts with many groups: groups begin, lose nodes and end, and all of them answer soon.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::{
    AsyncRuntime, BoxFuture, GroupId, Groups, Host, HostOptions, MaybeSend, MaybeSync, Standing, StartError,
    TypeConfig,
};

use super::group::{RECOVERY_MAX, SimGroup};
use super::hosts::{self, SimHosts, lock};
use super::losses::WatchedLog;
use super::options::SimOptions;
use super::oracle::WatchedStateMachine;
use super::program::{Disks, Process, Program, Start};
use super::runtime::{Sim, SimRuntime};
use crate::client::Outcome;
use crate::faulty_log::FaultyLog;
use crate::faulty_state_machine::FaultyStateMachine;

/// How soon a new node is watched, and how often a client asks again that has got no answer.
const PAUSE: Duration = Duration::from_millis(5);

/// A write goes through so many links and writes of disks, at most, after its group has found a leader.
const WAYS: u32 = 20;

impl<C, G> SimHosts<C, G>
where
    C: TypeConfig<NodeId = u64>,
    C::Node: MaybeSync,
    G: Groups<C> + Clone,
    G::Log: MaybeSync,
    G::StateMachine: MaybeSync,
{
    /// Starts the hosts that `addresses` names, each with what `open` finds on its disk. `open` is called again when a host is started again. All
    /// that it returns for one host must be the same store.
    ///
    /// The stores may be those of an application as they are, as long as they keep to the thread that polls them and ask nobody for time or
    /// chance.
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

    /// Host `id`, to do with it what an application does.
    ///
    /// # Panics
    ///
    /// When it does not run.
    pub fn host(&self, id: u64) -> Host<C> {
        match self.running_host(id).map(|running| running.process) {
            Some(Process::Host(host)) => host,
            Some(Process::Node(_)) | None => panic!("host {id} does not run"),
        }
    }

    /// Begins a group with a voter on each of `on`, and waits until it has a leader.
    ///
    /// # Panics
    ///
    /// When that takes longer than a minute of virtual time, or the group was begun before.
    pub async fn begin(&self, group: GroupId, on: &[u64]) -> SimGroup<C, G> {
        let members = on.iter().map(|host| (*host, self.shared.program.address(*host))).collect();
        let first = on[0];
        let raft = self.host(first).open(group, first).await.expect("a node can be opened");
        raft.initialize(members).await.expect("a fresh node can be initialized");
        let group = self.group(group);
        group.leader().await;
        group
    }

    /// Ends a group: removes its nodes and all that they have stored. All of its hosts must run.
    ///
    /// # Panics
    ///
    /// When the stores cannot be removed.
    pub async fn end(&self, group: GroupId) {
        if let Some(seen) = lock(&self.shared.groups).get(&group) {
            seen.is_operated.store(false, Ordering::SeqCst);
        }
        for id in self.hosts_running() {
            let host = self.host(id);
            let node = host.get(group).map_or(id, |raft| raft.id());
            host.remove(group, node).await.expect("stores can be removed");
        }
        lock(&self.shared.groups).remove(&group);
    }

    /// Insists that every group answers a write [soon](Self::soon). That is what clients may expect when all has been well for a moment, and
    /// also when a host has just died: most groups rest, and their nodes must notice.
    ///
    /// # Panics
    ///
    /// When one does not.
    pub async fn answer_soon(&self, command: impl Fn(GroupId) -> C::Command)
    where
        C::Command: Clone,
    {
        let limit = self.soon();
        let begin = self.world().elapsed();
        let answer = async |group: SimGroup<C, G>| {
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
                self.world().let_pass(PAUSE).await;
            }
        };
        join_all(self.groups().into_iter().map(answer)).await;
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Waits until no group has anything to do: all its members rest.
    ///
    /// # Panics
    ///
    /// When that takes longer than a minute of virtual time.
    pub async fn rest(&self) {
        let rests = |group: SimGroup<C, S>| {
            let mut nodes = group.nodes().into_iter().map(|node| node.raft.metrics().latest());
            // One that was removed waits for nothing but the removal of its stores.
            nodes.all(|node| node.is_resting || node.standing == Standing::Removed)
        };
        let all_rest = || self.groups().into_iter().all(rests).then_some(());
        self.until(RECOVERY_MAX, "all groups to rest", all_rest).await;
    }

    /// Two election timeouts, and what links and disks take: so long may a group take to answer after the host of its leader has died, or its
    /// leader alone.
    pub fn soon(&self) -> Duration {
        let options = &self.shared.options;
        let on_its_way =
            options.link_faults.delay.end + options.log_latency.end + options.machine_latency.end;
        2 * Duration::from_millis(options.config.election_timeout_ms_max()) + WAYS * on_its_way
    }

    /// Watches all nodes of a host, also those that are opened later, until it runs no more.
    pub(super) async fn watch_nodes(self, id: u64, host: Host<C>, runtime: SimRuntime) {
        let watched: Arc<Mutex<BTreeSet<GroupId>>> = Arc::default();
        while self.running_host(id).is_some_and(|running| running.runtime.is(&runtime)) {
            for group in self.groups() {
                let raft = host.get(group.id()).filter(|raft| raft.metrics().latest().fatal.is_none());
                if let Some(raft) = raft.filter(|_| lock(&watched).insert(group.id())) {
                    let (watched, id) = (watched.clone(), group.id());
                    // If it has failed, it may be opened again.
                    group.watch(&raft, move || {
                        lock(&watched).remove(&id);
                    });
                }
            }
            self.world().let_pass(PAUSE).await;
        }
    }

    /// Opens the nodes again on host `id` that have failed, or could not be opened. Returns whether there are any.
    pub(super) fn reopen(&self, id: u64, host: &Host<C>) -> bool {
        let mut is_any = false;
        for group in self.groups() {
            let (host, name) = (host.clone(), group.id());
            let failed = host.get(name).is_none_or(|raft| raft.metrics().latest().fatal.is_some());
            let Some(node) = group.seen.stored_on(id).filter(|_| failed) else { continue };
            is_any = true;
            // Whoever wants to know why it cannot be opened asks again.
            let mut opening: BoxFuture<'static, ()> =
                Box::pin(async move { drop(host.open(name, node).await) });
            // It begins now: a moment later the node may have been removed for good.
            if (&mut opening).now_or_never().is_none() {
                self.world().spawn(opening);
            }
        }
        is_any
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// Removes the stores of nodes that are no members any more.
    pub(super) fn clear_away(&self) {
        for node in self.nodes() {
            if let Some(Process::Host(host)) = self.running_host(node.host).map(|running| running.process)
                && !self.seen.may_be_member(node.raft.id())
            {
                self.world().note(format_args!("group {} leaves n{}", self.id(), node.host));
                self.seen.leaves(node.host);
                let (group, id) = (self.id(), node.raft.id());
                // If the host dies meanwhile, the node comes back with it, and is removed later.
                node.runtime.spawn(async move { drop(host.remove(group, id).await) });
            }
        }
    }
}

/// What runs on hosts with many groups.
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
        let watched =
            WatchedGroups { host: id, inner: stores.clone(), disks, groups, runtime: runtime.clone() };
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

/// The stores of a host, on disks that fail, and with everything seen that comes into them.
struct WatchedGroups<C: TypeConfig, G> {
    host: u64,
    inner: G,
    disks: Disks,
    groups: hosts::Groups<C>,
    runtime: SimRuntime,
}

impl<C, G> Groups<C> for WatchedGroups<C, G>
where
    C: TypeConfig<NodeId = u64>,
    G: Groups<C>,
    G::Log: MaybeSync,
    G::StateMachine: MaybeSync,
{
    type Log = WatchedLog<C, FaultyLog<G::Log>>;
    type StateMachine = WatchedStateMachine<FaultyStateMachine<G::StateMachine>>;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        self.inner.load().await
    }

    async fn open(&self, group: GroupId, id: u64) -> io::Result<(Self::Log, Self::StateMachine)> {
        let (log, machine) = self.inner.open(group, id).await?;
        let seen = lock(&self.groups).entry(group).or_default().clone();
        seen.arrives(id);
        Ok(self.disks.watched(id, log, machine, &seen))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let seen = lock(&self.groups).get(&group).cloned().unwrap_or_default();
        let _in_use = seen.use_stores(self.host, "deleted");
        // Before anything of it is gone: nobody may open the node again.
        seen.leaves(self.host);
        if !seen.is_operated.load(Ordering::SeqCst) {
            return self.inner.remove(group).await;
        }
        if let Some(node) = seen.last_on(self.host).filter(|node| seen.needs(*node)) {
            seen.oracle.report(format!("node {node} is deleted, but its removal is not committed"));
        }
        let removed = self.inner.remove(group).await;
        // Gives other calls time to overlap the deletion.
        self.runtime.let_pass(PAUSE).await;
        removed
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        self.inner.unfinished_removals().await
    }

    fn invited(&self, group: GroupId, id: u64) -> bool {
        self.inner.invited(group, id)
    }
}
