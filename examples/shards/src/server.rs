//! `Server`: a host and its replicas. It serves clients, executes the directory's orders, and acts as the
//! placement driver while it leads group 0.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::channel::mpsc::{Sender, UnboundedReceiver, channel};
use futures::future::{Either, select};
use openconsensus::{AsyncRuntime, GroupId, Host, Raft, RaftMetrics, RoleName, WriteError};

use crate::Shard;
use crate::client::Client;
use crate::clock::Clock;
use crate::command::{Answer, Command};
use crate::coordinator::Coordinator;
use crate::directory::{DIRECTORY, HostInfo};
use crate::hotspot::LoadTracker;
use crate::limits::{check_lookup, invalid};
use crate::merging::close;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::replica::Born;
use crate::replicas::{Logs, Replicas};
use crate::scheduler::Goals;
use crate::versions::Timestamp;

mod admission;
mod advertised;
mod bootstrap;
mod confirm;
mod control;
mod copies;
mod data;
mod deletion;
mod gc;
mod health;
mod heartbeat;
mod oracle;
mod peers;
mod reads;
mod reporting;
mod writes;

use admission::Writer;
use control::Control;
use data::DataPlane;
use reporting::LedRegion;

/// The group id of the region that bootstrap creates for the whole key space.
pub(crate) const FIRST_REGION: GroupId = 1;

/// How long a request waits for an election in progress.
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(50);

/// A running host. Clones are cheap and share its state.
pub struct Server<R, L, T> {
    inner: Arc<Inner<R, L, T>>,
}

struct Inner<R, L, T> {
    host: Host<Shard>,
    info: HostInfo,
    /// Whether it was given no host to join, so that it would bootstrap after losing its disk.
    founds_alone: bool,
    replicas: Replicas<L>,
    runtime: R,
    /// For requests to the directory and to other hosts.
    client: Client<R, T>,
    clocks: Mutex<BTreeMap<GroupId, Arc<Clock>>>,
    control: Control,
    coordinator: Coordinator,
    goals: Goals,
    /// The latest timestamp that this host has received from the oracle.
    time: AtomicU64,
    /// The value of `time` at the last complete scan for old locks.
    locks_scanned_at: AtomicU64,
    /// The regions that this host leads, or has led since its last report.
    led: Mutex<BTreeMap<GroupId, LedRegion>>,
    /// Regions whose local replica has no leader, was removed or has failed.
    leaderless: Mutex<BTreeSet<GroupId>>,
    load_tracker: LoadTracker,
    /// Whether a local group has changed since the last report.
    has_changed: AtomicBool,
    /// The latest timestamp that [`track_data_changes`](Server::track_data_changes) has seen, and since when.
    /// Held while it waits for one.
    change_tracking: Arc<futures::lock::Mutex<Option<(Timestamp, Instant)>>>,
    /// Triggers a report before the next interval.
    report_trigger: Sender<()>,
    data: DataPlane,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Starts serving on `host`, which must run on `replicas`. `directory` lists addresses of hosts that have
    /// a directory replica or can redirect to one. If it is empty, call [`begin`](Self::begin): the host is
    /// then the only one of its deployment, and admits no other.
    pub fn start(
        host: Host<Shard>,
        info: HostInfo,
        replicas: Replicas<L>,
        (runtime, transport): (R, T),
        directory: Vec<String>,
        goals: Goals,
    ) -> Self {
        let born = replicas.born();
        // The stored hosts come first, because `directory` may name another deployment.
        let stored = replicas.store().read().and_then(|view| view.hosts()).unwrap_or_default();
        let client = Client::new(runtime.clone(), transport, stored);
        let founds_alone = directory.is_empty();
        client.learn_directory(if founds_alone { vec![info.address.clone()] } else { directory });
        let control = Control::new(replicas.store(), &runtime);
        let coordinator = Coordinator::new(replicas.directory(), goals);
        let (clocks, led) = (Mutex::default(), Mutex::default());
        let (data, queues) = DataPlane::new(&goals);
        let (report_trigger, triggers) = channel(0);
        let inner = Inner {
            host,
            info,
            founds_alone,
            replicas,
            runtime: runtime.clone(),
            client,
            clocks,
            control,
            coordinator,
            goals,
            time: AtomicU64::new(0),
            locks_scanned_at: AtomicU64::new(0),
            led,
            leaderless: Mutex::default(),
            load_tracker: LoadTracker::default(),
            has_changed: AtomicBool::new(true),
            change_tracking: Arc::default(),
            report_trigger,
            data,
        };
        let server = Self { inner: Arc::new(inner) };
        server.start_control();
        queues.serve(&server);
        if let Some(born) = born {
            runtime.spawn(server.clone().open_split_replicas(born));
        }
        runtime.spawn(server.clone().watch_groups());
        runtime.spawn(server.clone().report_loop(triggers));
        server
    }

    /// The host id.
    pub fn id(&self) -> u64 {
        self.inner.host.id()
    }

    /// The underlying Multi-Raft host.
    pub fn host(&self) -> &Host<Shard> {
        &self.inner.host
    }

    /// Handles a request from a client or another host.
    ///
    /// # Errors
    ///
    /// The request was rejected, or its outcome is unknown; see [`Failure`].
    #[doc(alias("handle"))]
    pub async fn answer(&self, request: Request) -> Result<Reply, Failure> {
        match &request {
            Request::Get { key, .. } | Request::Locate(key) => check_lookup(key),
            Request::Scan { from, to, .. } => check_lookup(from).and(check_lookup(to)),
            _ => Ok(()),
        }
        .map_err(Failure::Invalid)?;
        match request {
            Request::Get { region: DIRECTORY, .. } => self.read_local_oracle().await.map(Reply::Time),
            Request::Get { region, key, at } => self.get(region, &key, at).await,
            Request::Scan { region, from, to, at, limit } => self.scan(region, (&from, &to), at, limit).await,
            Request::Change { region, command } => {
                self.change(region, command, Writer::Client).await.map(Reply::Changed)
            }
            Request::Restore { region, command } => {
                self.change(region, command, Writer::Restore).await.map(Reply::Changed)
            }
            Request::Close(region) => {
                close(&self.raft(region).await?, region, self.inner.replicas.store()).await
            }
            Request::Time => self.issue_timestamp().await.map(Reply::Time),
            Request::Report(_) => Err(invalid("the report has no deployment id: upgrade its host")),
            Request::Locate(_) | Request::Map | Request::Why(_) | Request::Wish(_) => {
                let raft = self.directory()?;
                self.check_registered()?;
                self.inner.coordinator.handle(&raft, self.inner.runtime.now(), request).await
            }
        }
    }

    /// The local replica of a region. Opens it if a split has just created it.
    async fn raft(&self, region: GroupId) -> Result<Raft<Shard>, Failure> {
        let Inner { host, replicas, .. } = &*self.inner;
        if let Some(raft) = host.get(region) {
            return Ok(raft);
        }
        let view = replicas.store().read().map_err(|error| Failure::Unavailable(error.to_string()))?;
        let replica = view.replica(region).ok().flatten().filter(|replica| replica.is_new);
        let replica = replica.ok_or(Failure::NotHere)?;
        let raft = host.open(region, replica.id).await.map_err(|_| Failure::NotHere)?;
        after_election(&raft).await;
        Ok(raft)
    }

    /// The local directory replica, or a redirect to a host that has one.
    fn directory(&self) -> Result<Raft<Shard>, Failure> {
        let Inner { host, client, info, .. } = &*self.inner;
        host.get(DIRECTORY).ok_or_else(|| Failure::NotLeader(client.directory_but(&info.address)))
    }

    /// The output of `future`, or `None` at the deadline.
    async fn before<V>(&self, deadline: Instant, future: impl Future<Output = V>) -> Option<V> {
        match select(pin!(future), pin!(self.inner.runtime.sleep_until(deadline))).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    fn clock(&self, region: GroupId) -> Arc<Clock> {
        lock(&self.inner.clocks).entry(region).or_default().clone()
    }

    /// Starts the region's clock for the term in which this host leads. Fails if it does not lead.
    async fn start_clock(&self, region: GroupId, raft: &Raft<Shard>) -> Result<(), Failure> {
        let metrics = as_leader(raft).await?;
        let clock = self.clock(region);
        let now = match clock.inherited(metrics.term) {
            Some(latest) => latest,
            // Fetched after this host has become leader, so it is later than every read that an earlier
            // leader served.
            None => {
                let now = self.inner.client.time().await;
                now.map_err(|error| Failure::Unavailable(error.to_string()))?
            }
        };
        clock.begin(metrics.term, now);
        Ok(())
    }

    /// Opens the replicas that splits create.
    async fn open_split_replicas(self, mut born: UnboundedReceiver<Born>) {
        while let Some(Born { group, id, parent, term }) = born.next().await {
            self.clock(group).inherit(&self.clock(parent), term);
            let host = self.inner.host.clone();
            self.inner.runtime.spawn(async move {
                if let Err(error) = host.open(group, id).await {
                    tracing::error!(group, id, %error, "cannot open the replica created by a split");
                }
            });
        }
    }
}

/// Waits briefly while the replica is a candidate, then returns its metrics. The first leader of a new region
/// is a candidate for about a millisecond.
async fn after_election(raft: &Raft<Shard>) -> Arc<RaftMetrics<Shard>> {
    let wait = raft.wait(ELECTION_WAIT_MAX);
    let ended = wait.until("the election to end", |metrics| metrics.role != RoleName::Candidate);
    ended.await.unwrap_or_else(|_| raft.metrics().latest())
}

/// The metrics of a replica that leads, or else a redirect.
async fn as_leader(raft: &Raft<Shard>) -> Result<Arc<RaftMetrics<Shard>>, Failure> {
    let metrics = after_election(raft).await;
    if metrics.role == RoleName::Leader {
        return Ok(metrics);
    }
    let leader = metrics.leader.filter(|leader| *leader != raft.id());
    Err(Failure::NotLeader(leader.and_then(|leader| metrics.membership.membership.node(leader).cloned())))
}

/// Proposes a command to a region that this host leads, and waits until it is applied.
pub(crate) async fn write(raft: &Raft<Shard>, command: Command) -> Result<Answer, Failure> {
    match raft.write(command).await {
        Ok(response) => response.map_err(Failure::Refused),
        Err(WriteError::NotLeader { leader }) => {
            let other = leader.filter(|leader| leader.id != raft.id());
            Err(Failure::NotLeader(other.and_then(|leader| leader.node)))
        }
        // A replica may have appended the entry before it failed.
        Err(WriteError::Unknown { .. } | WriteError::Fatal(_)) => Err(Failure::Unknown),
        Err(error @ WriteError::TooLarge { .. }) => Err(invalid(error)),
        // The write had no effect, so the client can retry it.
        Err(WriteError::Dropped | WriteError::Transferring) => Err(Failure::NotLeader(None)),
        Err(error) => Err(Failure::Unavailable(error.to_string())),
    }
}

impl<R, L, T> Clone for Server<R, L, T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<R, L, T> fmt::Debug for Server<R, L, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("host", &self.inner.host).finish_non_exhaustive()
    }
}
