//! `Server`: a host with its regions. Answers clients, carries out what the directory orders, and is the directory if it leads group 0.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc::{Sender, UnboundedReceiver, channel};
use futures::channel::oneshot;
use openconsensus::{
    AsyncRuntime, Freshness, GroupId, Host, InitializeError, Raft, RaftMetrics, ReadError, RoleName,
    WriteError,
};

use crate::Shard;
use crate::client::Client;
use crate::clock::Clock;
use crate::command::{Answer, Command, Refused};
use crate::desk::Desk;
use crate::directory::{DIRECTORY, HostInfo, replica_id};
use crate::heat::Heat;
use crate::merging::close;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::region::{Key, Region};
use crate::replica::Born;
use crate::replicas::{Logs, Replicas};
use crate::scheduler::Goals;
use crate::store::KeyReader;
use crate::transaction::Refusal;
use crate::versions::{LATEST, Timestamp};

mod reporting;

use reporting::Led;

/// The group of the first region, which has all keys.
const FIRST_REGION: GroupId = 1;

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
    /// Whoever has something to tell the directory at once says so here.
    news: Sender<()>,
    /// Those who want to know how late it is. Whoever comes first asks for all of them.
    times: Mutex<Vec<oneshot::Sender<Result<Timestamp, Failure>>>>,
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
        let client = Client::new(runtime.clone(), transport, directory);
        client.learn_directory(replicas.store().read().and_then(|view| view.hosts()).unwrap_or_default());
        let desk = Desk::new(replicas.directory(), goals);
        let (clocks, led, times) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (news, has_news) = channel(0);
        let inner = Inner {
            host,
            info,
            replicas,
            runtime: runtime.clone(),
            client,
            clocks,
            desk,
            goals,
            time: AtomicU64::new(0),
            surveyed: AtomicU64::new(0),
            led,
            leaderless: Mutex::default(),
            heat: Heat::default(),
            has_changed: AtomicBool::new(true),
            news,
            times,
        };
        let server = Self { inner: Arc::new(inner) };
        if let Some(born) = born {
            runtime.spawn(server.clone().open_born(born));
        }
        runtime.spawn(server.clone().watch());
        runtime.spawn(server.clone().report_always(has_news));
        server
    }

    /// Begins the store: the directory and a region with all keys, on this host alone. More hosts join it. Does nothing if that was done before.
    ///
    /// # Errors
    ///
    /// What is wrong with the host.
    pub async fn begin(&self) -> Result<(), String> {
        for group in [DIRECTORY, FIRST_REGION] {
            let id = replica_id(2, self.id());
            let view = self.inner.replicas.store().read().map_err(|error| error.to_string())?;
            if view.was_removed(group, id).map_err(|error| error.to_string())? {
                // It was begun, and has left this host since.
                continue;
            }
            drop(view);
            let raft = self.inner.host.open(group, id).await.map_err(|error| error.to_string())?;
            match raft.initialize([(id, self.inner.info.address.clone())].into()).await {
                Ok(()) => {}
                Err(InitializeError::AlreadyInitialized { .. }) => continue,
                Err(error) => return Err(error.to_string()),
            }
            if group == FIRST_REGION {
                let begin = Command::Begin(Region::of_all_keys(group));
                let begun = raft.write(begin).await.map_err(|error| error.to_string())?;
                begun.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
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
            Request::Get { region, key, at } => {
                self.inner.heat.count(region, &key);
                self.clock(region).read(at, &key, |other| other == key).await;
                let read = self.read(region, (&key, at), |keys, _| keys.get(&key, at)).await?;
                read.0.map(|(value, commit)| Reply::Value(value, commit)).map_err(Failure::Locked)
            }
            Request::Scan { region, from, to, at, limit } => {
                self.inner.heat.count(region, &from);
                let is_inside = |key: &[u8]| to.is_empty() || key < to.as_slice();
                self.clock(region).read(at, &from, is_inside).await;
                let scan = |keys: &KeyReader<'_>, region: &Region| {
                    let end = if to.is_empty() || !region.is_before_end(&to) { &region.end } else { &to };
                    keys.scan(&from, end, at, limit as usize)
                };
                let (pairs, region) = self.read(region, (&from, at), scan).await?;
                Ok(Reply::Pairs(pairs, region))
            }
            Request::Change { region, command } => self.change(region, command).await.map(Reply::Changed),
            Request::Close(region) => {
                close(&self.raft(region).await?, region, self.inner.replicas.store()).await
            }
            Request::Time => self.time().await.map(Reply::Time),
            Request::Locate(_) | Request::Map | Request::Report(_) | Request::Why(_) | Request::Wish(_) => {
                let raft = self.directory()?;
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

    fn clock(&self, region: GroupId) -> Arc<Clock> {
        lock(&self.inner.clocks).entry(region).or_default().clone()
    }

    /// Reads a region as it was at a time. It contains everything that was acknowledged before.
    async fn read<V>(
        &self,
        region: GroupId,
        (key, at): (&Key, Timestamp),
        read: impl FnOnce(&KeyReader<'_>, &Region) -> std::io::Result<V>,
    ) -> Result<(V, Region), Failure> {
        let raft = self.raft(region).await?;
        // Only the leader knows which writes have begun that may take effect before that time.
        let clock = self.clock(region);
        if at != LATEST && clock.term().is_none() {
            self.learn_term(region, &raft).await?;
        }
        let term = clock.term();
        raft.read_with(Freshness::LatestByLease).await.map_err(|error| match error {
            ReadError::NotConfirmed { leader } => Failure::NotLeader(leader.and_then(|leader| leader.node)),
            error => Failure::Unavailable(error.to_string()),
        })?;
        if at != LATEST {
            let metrics = raft.metrics().latest();
            if metrics.role != RoleName::Leader || Some(metrics.term) != term {
                term.iter().for_each(|term| clock.end(*term));
                return Err(Failure::NotLeader(None));
            }
        }
        let broken = |error: std::io::Error| Failure::Unavailable(error.to_string());
        let view = self.inner.replicas.store().read().map_err(broken)?;
        let replica = view.replica(region).map_err(broken)?.ok_or(Failure::NotHere)?;
        if at < replica.collected {
            return Err(Failure::Unavailable(
                "the read timestamp is too old: its versions were garbage-collected".into(),
            ));
        }
        if !replica.region.contains(key) {
            return Err(Refused::OtherRegion(replica.region).into());
        }
        let value = view.keys(replica.space, |keys| read(keys, &replica.region)).map_err(broken)?;
        Ok((value, replica.region))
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

    async fn change(&self, region: GroupId, command: Command) -> Result<Answer, Failure> {
        let raft = self.raft(region).await?;
        command.keys().for_each(|key| self.inner.heat.count(region, key));
        // Long before anything about it may be forgotten.
        let oldest = self.ago(self.inner.time.load(Ordering::Relaxed), 2);
        if command.locks_for().is_some_and(|start| start < oldest) {
            return Err(Refused::Transaction(Refusal::GivenUp).into());
        }
        let clock = self.clock(region);
        if let Command::Commit { commit, .. } = &command {
            clock.hear(*commit);
        }
        let Command::Write { writer, after, is_transaction, writes, .. } = command else {
            return write(&raft, command).await;
        };
        let keys = || writes.iter().map(|write| write.key.clone());
        // Without this, the clock of a region whose past nobody reads would fall behind the directory. Versions would be forgotten as soon as they are replaced.
        let floor = after.max(self.inner.time.load(Ordering::Relaxed));
        let writing = match clock.write(floor, keys()) {
            Some(writing) => writing,
            None => {
                self.learn_term(region, &raft).await?;
                clock.write(floor, keys()).ok_or(Failure::NotLeader(None))?
            }
        };
        let (term, commit) = (writing.term, writing.commit);
        let command = Command::Write { writer, after, is_transaction, commit, term, writes };
        // Beside the client, which may go away: readers must wait for the write all the same.
        let (answer, answered) = oneshot::channel();
        self.inner.runtime.spawn(async move {
            let result = write(&raft, command).await;
            if matches!(
                result,
                Err(Failure::NotLeader(_) | Failure::Unknown | Failure::Refused(Refused::OldTerm))
            ) {
                clock.end(term);
            }
            if let Ok(Answer::Written(commit)) = &result {
                // It may have taken effect later than it was to.
                clock.hear(*commit);
            }
            drop(writing);
            drop(answer.send(result));
        });
        match answered.await.unwrap_or(Err(Failure::Unknown)) {
            Err(Failure::Refused(Refused::Transaction(Refusal::Conflict { .. }))) if !is_transaction => {
                tracing::warn!(
                    region,
                    "a retried batch mixes written and unwritten keys; upgrade the client"
                );
                Err(Failure::Unknown)
            }
            result => result,
        }
    }

    /// A time that nobody has had. All who ask at the same time are answered by one entry of the log.
    async fn time(&self) -> Result<Timestamp, Failure> {
        let raft = self.directory()?;
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut times = lock(&self.inner.times);
            times.push(answer);
            times.len() == 1
        };
        if is_first {
            let server = self.clone();
            self.inner.runtime.spawn(async move {
                loop {
                    let count = lock(&server.inner.times).len();
                    let command = Command::Directory(crate::directory::Command::Times(count as u64));
                    let first = match write(&raft, command).await {
                        Ok(Answer::Directory(crate::directory::Answer::Times(first))) => Ok(first),
                        Ok(_) => Err(Failure::Unknown),
                        Err(failure) => Err(failure),
                    };
                    let mut times = lock(&server.inner.times);
                    for (number, asker) in times.drain(..count).enumerate() {
                        drop(asker.send(first.clone().map(|first| first + 2 * number as u64)));
                    }
                    if times.is_empty() {
                        return;
                    }
                }
            });
        }
        answered.await.unwrap_or(Err(Failure::Unknown))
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
