//! `Server`: a host with its regions. Answers clients, carries out what the directory orders, and is the directory if it leads group 0.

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
use crate::desk::Desk;
use crate::directory::{DIRECTORY, HostInfo};
use crate::heat::Heat;
use crate::limits::invalid;
use crate::merging::close;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::replica::Born;
use crate::replicas::{Logs, Replicas};
use crate::scheduler::Goals;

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

use control::Control;
use data::DataPlane;
use reporting::Led;

/// The group of the first region, which has all keys.
pub(crate) const FIRST_REGION: GroupId = 1;

/// So long a request waits for the end of an election.
const CANDIDACY_MAX: Duration = Duration::from_millis(50);

/// A host that serves. Cheap to clone; all clones are one.
pub struct Server<R, L, T> {
    inner: Arc<Inner<R, L, T>>,
}

struct Inner<R, L, T> {
    host: Host<Shard>,
    info: HostInfo,
    replicas: Replicas<L>,
    runtime: R,
    /// Asks the directory.
    client: Client<R, T>,
    clocks: Mutex<BTreeMap<GroupId, Arc<Clock>>>,
    control: Control,
    desk: Desk,
    goals: Goals,
    /// The latest time that the directory has told, and what it was when this host looked for old locks last.
    time: AtomicU64,
    surveyed: AtomicU64,
    /// What this host leads, and what it has reported of it.
    led: Mutex<BTreeMap<GroupId, Led>>,
    /// Regions of which a replica is here, and that have no leader.
    leaderless: Mutex<BTreeSet<GroupId>>,
    heat: Heat,
    /// Something about the groups of this host has changed since the last report.
    has_changed: AtomicBool,
    /// Held while [`note_changes`](Server::note_changes) waits for a timestamp.
    noting: Arc<futures::lock::Mutex<()>>,
    /// Whoever has something to tell the directory at once says so here.
    news: Sender<()>,
    data: DataPlane,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Serves on a host that runs with these replicas. `directory` are hosts that keep the directory, or know who does.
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
        client.learn_directory(directory);
        let control = Control::new(replicas.store(), &runtime);
        let desk = Desk::new(replicas.directory(), goals);
        let (clocks, led) = (Mutex::default(), Mutex::default());
        let (data, queues) = DataPlane::new(&goals);
        let (news, has_news) = channel(0);
        let inner = Inner {
            host,
            info,
            replicas,
            runtime: runtime.clone(),
            client,
            clocks,
            control,
            desk,
            goals,
            time: AtomicU64::new(0),
            surveyed: AtomicU64::new(0),
            led,
            leaderless: Mutex::default(),
            heat: Heat::default(),
            has_changed: AtomicBool::new(true),
            noting: Arc::default(),
            news,
            data,
        };
        let server = Self { inner: Arc::new(inner) };
        server.start_control();
        queues.serve(&server);
        if let Some(born) = born {
            runtime.spawn(server.clone().open_born(born));
        }
        runtime.spawn(server.clone().watch());
        runtime.spawn(server.clone().report_always(has_news));
        server
    }

    /// The number of the host.
    pub fn id(&self) -> u64 {
        self.inner.host.id()
    }

    /// The host.
    pub fn host(&self) -> &Host<Shard> {
        &self.inner.host
    }

    /// Answers a client or another host.
    ///
    /// # Errors
    ///
    /// Why it was not done, see [`Failure`].
    pub async fn answer(&self, request: Request) -> Result<Reply, Failure> {
        match request {
            Request::Get { region: DIRECTORY, .. } => self.read_local_oracle().await.map(Reply::Time),
            Request::Get { region, key, at } => self.get(region, &key, at).await,
            Request::Scan { region, from, to, at, limit } => self.scan(region, (&from, &to), at, limit).await,
            Request::Change { region, command } => self.change(region, command).await.map(Reply::Changed),
            Request::Close(region) => {
                close(&self.raft(region).await?, region, self.inner.replicas.store()).await
            }
            Request::Time => self.issue_timestamp().await.map(Reply::Time),
            Request::Report(report) => self.take_report_without_id(report).await,
            Request::Locate(_) | Request::Map | Request::Why(_) | Request::Wish(_) => {
                let raft = self.directory()?;
                self.check_registered()?;
                self.inner.desk.answer(&raft, self.inner.runtime.now(), request).await
            }
        }
    }

    /// The replica of a region that is here. If a split has just made it, it may not have been opened yet.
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

    /// The replica of the directory. Where there is none, whoever asks is sent to a host that has one.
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

    /// Finds out in which term this host leads a region, and how late it is.
    async fn learn_term(&self, region: GroupId, raft: &Raft<Shard>) -> Result<(), Failure> {
        let metrics = after_election(raft).await;
        if metrics.role != RoleName::Leader {
            let leader = metrics.leader.filter(|leader| *leader != raft.id());
            let address = leader.and_then(|leader| metrics.membership.membership.node(leader).cloned());
            return Err(Failure::NotLeader(address));
        }
        let clock = self.clock(region);
        let now = match clock.inherited(metrics.term) {
            Some(latest) => latest,
            // Asked for after it is known that this host leads: nobody can read from the leader before it any more.
            None => {
                let now = self.inner.client.time().await;
                now.map_err(|error| Failure::Unavailable(error.to_string()))?
            }
        };
        clock.begin(metrics.term, now);
        Ok(())
    }

    /// Opens the replicas that splits make.
    async fn open_born(self, mut born: UnboundedReceiver<Born>) {
        while let Some(Born { group, id, parent, term }) = born.next().await {
            self.clock(group).inherit(&self.clock(parent), term);
            let host = self.inner.host.clone();
            self.inner.runtime.spawn(async move {
                if let Err(error) = host.open(group, id).await {
                    tracing::error!(group, id, %error, "a new region cannot be opened");
                }
            });
        }
    }
}

/// Waits while a replica is a candidate, and returns what it knows then. The first leader of a new region is a candidate for a millisecond.
async fn after_election(raft: &Raft<Shard>) -> Arc<RaftMetrics<Shard>> {
    let wait = raft.wait(CANDIDACY_MAX);
    let is_over = wait.until("the election to be over", |metrics| metrics.role != RoleName::Candidate);
    is_over.await.unwrap_or_else(|_| raft.metrics().latest())
}

/// Writes to the log of a region that this host leads.
pub(crate) async fn write(raft: &Raft<Shard>, command: Command) -> Result<Answer, Failure> {
    match raft.write(command).await {
        Ok(response) => response.map_err(Failure::Refused),
        Err(WriteError::NotLeader { leader }) => {
            let other = leader.filter(|leader| leader.id != raft.id());
            Err(Failure::NotLeader(other.and_then(|leader| leader.node)))
        }
        // A node that has stopped may have appended it before.
        Err(WriteError::Unknown { .. } | WriteError::Fatal(_)) => Err(Failure::Unknown),
        Err(error @ WriteError::TooLarge { .. }) => Err(invalid(error)),
        // It certainly has not happened, and may be sent again.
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
