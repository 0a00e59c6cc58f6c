//! Multi-Raft: many groups in one process.

mod drain;
mod failover;
mod groups;
mod heartbeat;
mod identity;
mod opener;
mod options;
mod placement;
mod receive;
mod removal;
mod stall;
mod start_wait;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

use anyerror::AnyError;
use futures::channel::oneshot;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::config::Config;
use crate::driver::log_budget::LogBudget;
use crate::driver::monitor::Monitor;
use crate::driver::{HostState, Workers, is_other_creation};
use crate::error::{OpenError, StartError};
use crate::network::RaftNetwork;
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, Binding};
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::{GroupId, HostIdentity, TypeConfig};

pub use crate::driver::monitor::PeerHost;
pub use groups::Groups;
pub use identity::DeploymentMismatch;
use opener::{NodeOpener, Opener, check_data};
pub use options::HostOptions;
pub use placement::GroupChanges;
use start_wait::StartWait;
use waiting::{STORES_ARE_BUSY, Waiting};

/// How many groups a starting host opens concurrently, to overlap their disk I/O.
const CONCURRENT_OPENS_MAX: usize = 64;

/// For how many stall timeouts a starting host waits for the next group to open. An open may restore a whole
/// state, so it gets more time than a write.
const OPEN_STALL_TIMEOUTS: u32 = 6;

/// More workers would make batches smaller.
const DEFAULT_WORKERS_MAX: usize = 16;

/// A Multi-Raft host, which runs nodes of up to thousands of groups in one process.
///
/// Each group has its own leader, log and state machine, and [`open`](Self::open) returns its local [`Raft`].
/// Groups share connections and failure detection. Idle groups [quiesce](crate::RaftMetrics::is_resting), and
/// one heartbeat per pair of hosts replaces theirs.
///
/// A host is identified by a node id, and [`TypeConfig::host`] maps nodes to hosts.
///
/// Cheap to clone and usable from [any task, thread or
/// executor](crate::guide::custom_parts#calling-from-other-threads). Dropping the last clone stops all nodes
/// that have no other handle, once no open or removal is in progress.
///
/// See [the guide](crate::guide::groups), including its [known
/// limitations](crate::guide::groups#known-limitations).
///
/// # Cancelling and repeating calls
///
/// Every call is safe to cancel and to repeat. `start` and `shutdown` then behave like [those of a
/// node](Raft#cancelling-and-repeating-calls).
///
/// | call | after it is cancelled | when it is repeated |
/// | --- | --- | --- |
/// | `open` | The node starts | It returns the same node. After a `remove`, it fails if the stores [remember that](crate::Groups::was_removed), and otherwise creates an empty node |
/// | `remove` | The node may be stopped with its stores intact. A deletion that has begun finishes | It waits for the earlier call, and deletes what is left of that node |
/// | `drain` | Replacements continue | It waits for them, whatever `successor` returns |
#[doc(alias = "MultiRaft", alias = "Multi-Raft")]
pub struct Host<C: TypeConfig> {
    inner: Arc<Inner<C>>,
}

type Unopened<Id> = BTreeMap<(GroupId, Id), Box<[u8]>>;

struct Inner<C: TypeConfig> {
    id: C::NodeId,
    /// A node is removed only once its stores are closed, or while its group is in `opening`.
    nodes: RwLock<BTreeMap<GroupId, Raft<C>>>,
    stored: Mutex<BTreeMap<GroupId, Stored<C>>>,
    /// The nodes whose [`Groups::open`] has failed, and may have left stores that `stored` lacks, with their
    /// application data.
    unopened: Mutex<Unopened<C::NodeId>>,
    /// The latest invited node that found its group occupied, so that a repeated invitation is logged once.
    blocked: Mutex<BTreeMap<GroupId, C::NodeId>>,
    /// The groups that are being opened or removed, each with the callers that wait for that to finish.
    opening: Mutex<BTreeMap<GroupId, Vec<Waiter<C>>>>,
    /// The host has been shut down and opens no more groups.
    is_closed: AtomicBool,
    /// The heartbeat interval.
    interval: Duration,
    election_timeout: Duration,
    /// The maximum election timeout.
    timeout: Duration,
    /// `None` until the start returns.
    start_wait: Mutex<Option<StartWait>>,
    waiting: Waiting<C>,
    state: Arc<HostState<C>>,
    workers: Workers<C>,
    opener: Arc<dyn Opener<C>>,
    binding: Binding,
}

type Waiter<C> = oneshot::Sender<Result<Raft<C>, OpenError<C>>>;

/// What a group has on disk, whether or not its node runs.
#[derive(Clone, Copy)]
enum Stored<C: TypeConfig> {
    Node(C::NodeId),
    /// The removal must finish before the group opens again.
    PartlyRemoved,
}

impl<C: TypeConfig> Host<C> {
    /// Starts host `id` and all nodes that have stores here. A node that fails to open is logged and skipped;
    /// [`open`](Self::open) retries it and returns the error.
    ///
    /// One hung store must not keep the other groups from serving. So if a node runs, and no further one has
    /// opened for six [stall timeouts](crate::Tuning::write_stall_timeout_ms), the call returns. The
    /// remaining nodes start once their stores respond. Until then [`get`](Self::get) returns `None`, and
    /// `open` waits. After one stall timeout, the call logs `raft.host.waiting` with the group.
    ///
    /// All nodes use `config`. With thousands of groups, use an election timeout of 500 ms or more, since a
    /// host failure starts many elections at once.
    ///
    /// # Errors
    ///
    /// `config` is invalid, the stores [belong to another host](StartError::WrongId), or [`Groups::load`]
    /// fails.
    pub async fn start<R, N, G>(
        id: C::NodeId,
        config: Config,
        runtime: R,
        network: N,
        groups: G,
    ) -> Result<Self, StartError>
    where
        R: AsyncRuntime,
        N: RaftNetwork<C>,
        G: Groups<C>,
    {
        Self::start_with(id, config, runtime, network, groups, HostOptions::default()).await
    }

    /// Like [`start`](Self::start), with options.
    ///
    /// # Errors
    ///
    /// As for `start`.
    pub async fn start_with<R, N, G>(
        id: C::NodeId,
        config: Config,
        runtime: R,
        network: N,
        groups: G,
        options: HostOptions,
    ) -> Result<Self, StartError>
    where
        R: AsyncRuntime,
        N: RaftNetwork<C>,
        G: Groups<C>,
    {
        let config = config.validate()?;
        let binding = Binding::current();
        let runtime = binding.bind(runtime);
        let waiting = Waiting::new(id, Arc::new(runtime.clone()), config.stall_timeout());
        let cause = || "`Groups::load` or `Groups::unfinished_removals` has not returned".into();
        let stored = waiting.warn_if_slow("start", list_stored(id, &groups), cause).await?;
        crate::storage::owner::warn_of_mismatches(
            id,
            &[("stores", groups.owner()), ("network", network.owner())],
        );
        let timeout = Duration::from_millis(config.election_timeout_ms);
        let longest = Duration::from_millis(config.election_timeout_ms_max());
        let interval = Duration::from_millis(config.heartbeat_interval_ms());
        let identity = HostIdentity {
            deployment: options.deployment,
            store: options.store,
            incarnation: runtime.seed(),
        };
        let state = HostState::new(Monitor::new(id, identity, timeout, runtime.now()));
        // A quiesced leader probes an absent member once per maximum election timeout.
        let start_wait = config.start_wait(network.reconnect_delay() + longest);
        let (network, log_allowance) = (Arc::new(network), LogBudget::allowance(&config));
        let workers = options.workers.unwrap_or_else(|| (runtime.threads() / 2).min(DEFAULT_WORKERS_MAX));
        let workers = Workers::spawn(id, workers, &config, &runtime, &network);
        let opener = NodeOpener {
            config,
            runtime: runtime.clone(),
            network: network.clone(),
            groups: Arc::new(groups),
        };
        let inner = Arc::new(Inner {
            id,
            nodes: RwLock::default(),
            stored: Mutex::new(stored.clone()),
            unopened: Mutex::default(),
            blocked: Mutex::default(),
            opening: Mutex::default(),
            is_closed: AtomicBool::new(false),
            interval,
            election_timeout: timeout,
            timeout: longest,
            start_wait: Mutex::default(),
            waiting,
            state,
            workers,
            opener: Arc::new(opener),
            binding,
        });
        runtime.spawn(heartbeat::run(Arc::downgrade(&inner), runtime.clone(), network, log_allowance));
        let host = Self { inner };
        host.recover_all(stored).await;
        host.begin_start_wait(start_wait);
        Ok(host)
    }

    async fn recover_all(&self, mut stored: BTreeMap<GroupId, Stored<C>>) {
        let Waiting { clock, stall_timeout, .. } = &self.inner.waiting;
        let patience = stall_timeout.saturating_mul(OPEN_STALL_TIMEOUTS);
        let mut pending = FuturesUnordered::new();
        while !(stored.is_empty() && pending.is_empty()) {
            while pending.len() < CONCURRENT_OPENS_MAX
                && let Some((group, stored)) = stored.pop_first()
            {
                pending.push(self.clone().recover(group, stored));
            }
            let is_stalled = within(&**clock, patience, pending.next()).await.is_none();
            // The stores may only be slow, so the host keeps waiting unless that delays another group.
            if is_stalled && !(stored.is_empty() && self.inner.nodes().is_empty()) {
                self.inner.opener.spawn(Box::pin(std::mem::take(&mut pending).collect()));
            }
        }
    }

    async fn recover(self, group: GroupId, stored: Stored<C>) {
        match stored {
            Stored::Node(id) => {
                if let Err(error) = self.open(group, id).await {
                    tracing::error!(name: "raft.group.closed", group, node = %id, %error, "failed to open a group");
                }
            }
            Stored::PartlyRemoved => {
                let removal = self.remove_stored(group, None);
                if let Err(error) = self.inner.waiting.for_stores("start", group, removal).await {
                    tracing::error!(name: "raft.group.not_removed", group, %error, "an unfinished removal failed again");
                }
            }
        }
    }

    /// The host's id.
    pub fn id(&self) -> C::NodeId {
        self.inner.id
    }

    /// The local node of `group`, even if it has [stopped](crate::RaftMetrics::fatal). [`open`](Self::open)
    /// restarts it.
    pub fn get(&self, group: GroupId) -> Option<Raft<C>> {
        self.inner.nodes().get(&group).cloned()
    }

    /// All local nodes, including stopped ones, with their groups.
    pub fn nodes(&self) -> Vec<(GroupId, Raft<C>)> {
        self.inner.nodes().iter().map(|(group, raft)| (*group, raft.clone())).collect()
    }

    /// Returns node `id` of `group`. Starts or restarts it and creates its stores as needed. A new node waits
    /// to be [initialized](Raft::initialize) or added. Nodes that a remote leader adds open automatically:
    /// see [`Groups::invited`].
    ///
    /// It waits for as long as the stores take, and logs `raft.host.waiting` after the stall timeout.
    ///
    /// # Errors
    ///
    /// The stores cannot be opened, the group has another node here, or this node was removed here. Other
    /// groups are unaffected.
    pub async fn open(&self, group: GroupId, id: C::NodeId) -> Result<Raft<C>, OpenError<C>> {
        self.open_with_data(group, id, &[]).await
    }

    /// Like [`open`](Self::open), and gives a new node its application data: what a host must know to open
    /// the group's state machine, such as a tenant's name. An existing node keeps the data that it was
    /// created with.
    ///
    /// The node's invitations carry the data, so each node that it adds is created with the same. It is not
    /// in the log, and never changes. The stores must [keep it](Groups::open_with_data), as the supplied ones
    /// do.
    ///
    /// # Errors
    ///
    /// `data` exceeds [`APPLICATION_DATA_BYTES_MAX`](crate::APPLICATION_DATA_BYTES_MAX), the node is no
    /// member yet and has other data, or as for `open`.
    pub async fn open_with_data(
        &self,
        group: GroupId,
        id: C::NodeId,
        data: &[u8],
    ) -> Result<Raft<C>, OpenError<C>> {
        check_data(data)?;
        if C::host(id) != self.inner.id {
            return Err(OpenError::OtherHost { id, host: self.inner.id });
        }
        let raft = self.inner.waiting.for_stores("open", group, self.find_or_open(group, id, data)).await?;
        if raft.id() != id {
            return Err(OpenError::OtherNode { id, present: raft.id() });
        }
        if !data.is_empty() && self.is_left_over(group, &raft, data) {
            return Err(OpenError::OtherData { id });
        }
        Ok(raft)
    }

    /// Whether `raft` is no member, and stems from another creation of `group` than that with `data`.
    fn is_left_over(&self, group: GroupId, raft: &Raft<C>, data: &[u8]) -> bool {
        !raft.is_initialized() && is_other_creation(&self.inner.opener.application_data(group), data)
    }

    /// The running node of `group`, whatever its id. Opens node `id` if there is none.
    async fn find_or_open(
        &self,
        group: GroupId,
        id: C::NodeId,
        data: &[u8],
    ) -> Result<Raft<C>, OpenError<C>> {
        loop {
            let receiver = match self.inner.find(group) {
                Found::Running(raft) => return Ok(raft),
                Found::Busy(receiver) => receiver,
                Found::Absent(receiver) => {
                    self.inner.opener.open(self.inner.clone(), group, id, data.into());
                    receiver
                }
            };
            match receiver.await {
                // The error concerns a concurrent attempt to open another node.
                Ok(Err(OpenError::OtherNode { present, .. })) if present == id => {}
                Ok(opened) => return opened,
                Err(_) if self.inner.is_closed.load(Ordering::Relaxed) => return Err(OpenError::Stopped),
                // The group was being removed, and the removal has ended. Try again.
                Err(_) => {}
            }
        }
    }

    /// Whether [`shutdown`](Self::shutdown) was called. Tasks that use the host should then exit.
    pub fn has_stopped(&self) -> bool {
        self.inner.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn binding(&self) -> &Binding {
        &self.inner.binding
    }

    /// A handle that does not keep the nodes running.
    pub(crate) fn downgrade(&self) -> WeakHost<C> {
        WeakHost { inner: Arc::downgrade(&self.inner) }
    }

    /// Stops all nodes, like [`Raft::shutdown`], and waits until their stores are closed. The host cannot be
    /// used again.
    ///
    /// A hung store keeps the call from returning. It logs `raft.host.waiting` with the groups after the
    /// stall timeout.
    pub async fn shutdown(&self) {
        let stop = std::mem::DropGuard::new((), |()| {
            self.inner.is_closed.store(true, Ordering::Relaxed);
            self.inner.nodes().values().for_each(Raft::stop_gracefully);
        });
        join_all(self.nodes().iter().map(|(_, raft)| raft.confirm_commit())).await;
        drop(stop);
        let closed = async {
            join_all(self.inner.all_busy()).await;
            // The nodes stay listed meanwhile, so that a concurrent or repeated call waits for them too.
            let nodes = self.nodes();
            join_all(nodes.iter().map(|(_, raft)| raft.shutdown())).await;
        };
        let cause = || format!("groups {:?}: {STORES_ARE_BUSY}", self.unclosed_groups());
        self.inner.waiting.warn_if_slow("shutdown", closed, cause).await;
        self.inner.nodes_mut().clear();
    }

    /// The groups whose stores a host that is shutting down still uses.
    fn unclosed_groups(&self) -> BTreeSet<GroupId> {
        let open = self.nodes().into_iter().filter(|(_, raft)| raft.shutdown().now_or_never().is_none());
        let mut groups: BTreeSet<_> = open.map(|(group, _)| group).collect();
        groups.extend(lock(&self.inner.opening).keys());
        groups
    }
}

/// A [`Host`] that does not keep its nodes running.
pub(crate) struct WeakHost<C: TypeConfig> {
    inner: Weak<Inner<C>>,
}

impl<C: TypeConfig> WeakHost<C> {
    pub(crate) fn upgrade(&self) -> Option<Host<C>> {
        self.inner.upgrade().map(|inner| Host { inner })
    }
}

/// The state of a group that a caller wants to open.
enum Found<C: TypeConfig> {
    Running(Raft<C>),
    /// Another call is opening or removing it. A removal or shutdown drops the sender without a result.
    Busy(oneshot::Receiver<Result<Raft<C>, OpenError<C>>>),
    /// The caller must open it. The receiver gets the result.
    Absent(oneshot::Receiver<Result<Raft<C>, OpenError<C>>>),
}

impl<C: TypeConfig> Inner<C> {
    fn nodes(&self) -> RwLockReadGuard<'_, BTreeMap<GroupId, Raft<C>>> {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn nodes_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<GroupId, Raft<C>>> {
        self.nodes.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, group: GroupId) -> Found<C> {
        // Hold this lock while reading `nodes`. An opened node enters `nodes` before it leaves `opening`, so
        // it is found in at least one.
        let mut opening = lock(&self.opening);
        let running = self.nodes().get(&group).filter(|raft| !raft.has_stopped()).cloned();
        if let Some(raft) = running {
            return Found::Running(raft);
        }
        if self.is_closed.load(Ordering::Relaxed) {
            // Dropping the waiter tells the caller that the host has stopped.
            return Found::Busy(oneshot::channel().1);
        }
        let is_busy = opening.contains_key(&group);
        let receiver = add_waiter(opening.entry(group).or_default());
        if is_busy { Found::Busy(receiver) } else { Found::Absent(receiver) }
    }

    /// Returns a receiver for each open or removal in progress, which resolves when that ends.
    fn all_busy(&self) -> Vec<oneshot::Receiver<Result<Raft<C>, OpenError<C>>>> {
        lock(&self.opening).values_mut().map(add_waiter).collect()
    }

    /// Records the result of opening a group, and passes it to the waiters.
    fn opened(&self, group: GroupId, result: &Result<Raft<C>, OpenError<C>>) {
        if let Ok(raft) = result {
            {
                // Under this lock, so that the node misses no change of the wait, and gets no request before
                // this.
                let mut nodes = self.nodes_mut();
                self.limit_start_wait(group, raft);
                nodes.insert(group, raft.clone());
            }
            // The caller of the shutdown may no longer be waiting for this node.
            if self.is_closed.load(Ordering::Relaxed) {
                raft.stop();
            }
            self.state.watchers.notify(group);
        }
        let waiters = lock(&self.opening).remove(&group).unwrap_or_default();
        for waiter in waiters {
            // A cancelled caller finds the node on its next call.
            let _ = waiter.send(result.clone());
        }
    }
}

/// What each group has on the disk of host `id`.
async fn list_stored<C: TypeConfig>(
    id: C::NodeId,
    groups: &impl Groups<C>,
) -> Result<BTreeMap<GroupId, Stored<C>>, StartError> {
    let failed = |error| StartError::LogStorage(AnyError::new(&error).add_context(|| "listing the groups"));
    let listed = groups.load().await.map_err(failed)?;
    crate::storage::owner::check_host::<C>(id, listed.iter().map(|(_, node)| *node))?;
    let mut stored: BTreeMap<_, _> =
        listed.into_iter().map(|(group, id)| (group, Stored::Node(id))).collect();
    let unfinished = groups.unfinished_removals().await.map_err(failed)?;
    stored.extend(unfinished.into_iter().map(|group| (group, Stored::PartlyRemoved)));
    Ok(stored)
}

/// Also forgets cancelled callers, which would pile up while a store hangs.
fn add_waiter<T>(waiters: &mut Vec<oneshot::Sender<T>>) -> oneshot::Receiver<T> {
    let (waiter, receiver) = oneshot::channel();
    waiters.retain(|waiter| !waiter.is_canceled());
    waiters.push(waiter);
    receiver
}

impl<C: TypeConfig> Clone for Host<C> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<C: TypeConfig> fmt::Debug for Host<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("id", &self.inner.id)
            .field("nodes", &self.inner.nodes().len())
            .finish_non_exhaustive()
    }
}
