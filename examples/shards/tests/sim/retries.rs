//! Writes that are retried while regions split and merge take effect exactly once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::lock::Mutex;
use openconsensus::{BoxFuture, GroupId, Host};
use openconsensus_tests::sim_runtime::{Sim, SimRuntime};
use shards::Shard;
use shards::client::{Client, Error};
use shards::command::{Answer, Command};
use shards::directory::replica_id;
use shards::limits::RETENTION_MIN;
use shards::protocol::{Failure, Reply, Request, Transport};
use shards::region::Region;
use shards::replica::Response;
use shards::scheduler::Goals;
use shards::transaction::Write;
use shards::versions::LATEST;

use crate::scenario;
use crate::world::{Links, World};

mod timeouts;

const HOST: &str = "host-1";
const KEYS: &[u8] = b"abcdef";

/// A single host whose regions the test splits and merges directly, so that it controls the timing.
struct Cluster {
    host: Host<Shard>,
    links: Links,
    runtime: SimRuntime,
    /// In key order, each with the id of its replica.
    regions: Vec<(Region, u64)>,
    next_id: u64,
}

impl Cluster {
    async fn start(sim: &Sim) -> (World, Self) {
        let world = World::start(sim, 1, Goals { kept_for: RETENTION_MIN, ..Goals::default() }).await;
        let regions = vec![(Region::of_all_keys(1), replica_id(2, 1))];
        let cluster = Self {
            host: world.hosts.host(1),
            links: world.links.clone(),
            runtime: sim.world(),
            regions,
            next_id: 10_000,
        };
        (world, cluster)
    }

    /// Sends a request until its region has a leader.
    async fn send(&self, request: &Request) -> Result<Reply, Failure> {
        for _ in 0..1000 {
            let copy = postcard::from_bytes(&postcard::to_vec(request).unwrap()).unwrap();
            match self.links.ask(HOST, copy).await {
                Err(Failure::NotLeader(_)) => self.runtime.let_pass(Duration::from_millis(5)).await,
                response => return response,
            }
        }
        panic!("no leader for {request:?}");
    }

    /// Logs a command that hosts do not accept from clients.
    async fn log(&self, region: GroupId, command: Command) -> Response {
        // This waits for the region's leader.
        drop(self.send(&Request::Get { region, key: Vec::new(), at: 0 }).await);
        self.host.get(region).unwrap().write(command).await.unwrap()
    }

    fn position(&self, key: u8) -> usize {
        self.regions.iter().position(|(region, _)| region.contains(&[key])).unwrap()
    }

    fn region(&self, key: u8) -> GroupId {
        self.regions[self.position(key)].0.id
    }

    /// Merges the regions that meet at `key`, or splits the region there.
    async fn toggle_boundary(&mut self, key: u8) {
        let position = self.position(key);
        let (region, leader) = self.regions.remove(position);
        if region.start == [key] {
            let Ok(Reply::Closed(right)) = self.send(&Request::Close(region.id)).await else { panic!() };
            let Ok(Reply::Time(now)) = self.send(&Request::Time).await else { panic!() };
            let left = &mut self.regions[position - 1].0;
            *left = left.joined(&region.closed().unwrap()).unwrap();
            let left = left.id;
            // The scheduler may have completed the merge first.
            drop(self.log(left, Command::Join { now, right }).await);
        } else {
            self.next_id += 1;
            let (group, replica) = (self.next_id, replica_id(2 * self.next_id + 1, 1));
            let (version, replicas) = (region.version, [(leader, replica)].into());
            let command = Command::Split { version, key: vec![key], bytes: 0, group, replicas, leader };
            let response = self.log(region.id, command).await;
            let Ok(Answer::Split(left, right)) = response else { panic!("{response:?}") };
            self.regions.splice(position..position, [(left, leader), (right, replica)]);
        }
    }

    async fn get(&self, key: u8) -> (Option<Vec<u8>>, u64) {
        match self.send(&Request::Get { region: self.region(key), key: vec![key], at: LATEST }).await {
            Ok(Reply::Value(value, commit)) => (value, commit),
            response => panic!("{response:?}"),
        }
    }
}

/// Decides what happens to each write request of a client.
trait Faults: Send + 'static {
    fn deliver(&mut self, request: Request) -> impl Future<Output = Result<Reply, Failure>> + Send;

    /// Whether the directory tells the client where a key is.
    fn locates(&self) -> bool {
        true
    }
}

struct Faulty<F>(Links, Arc<Mutex<F>>);

impl<F> Clone for Faulty<F> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<F> std::fmt::Debug for Faulty<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Faulty")
    }
}

impl<F: Faults> Transport for Faulty<F> {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        match request {
            Request::Change { .. } => Box::pin(async { self.1.lock().await.deliver(request).await }),
            Request::Locate(_) => Box::pin(async {
                let locates = self.1.lock().await.locates();
                if locates { self.0.ask(address, request).await } else { Err(Failure::Unknown) }
            }),
            request => self.0.ask(address, request),
        }
    }
}

fn client<F: Faults>(world: &World, faults: F) -> (Client<SimRuntime, Faulty<F>>, Arc<Mutex<F>>) {
    let faults = Arc::new(Mutex::new(faults));
    let transport = Faulty(world.links.clone(), faults.clone());
    (Client::new(world.hosts.world().clone(), transport, vec![HOST.into()]), faults)
}

/// Moves boundaries, drops responses and delivers old requests again, at random.
struct Random {
    cluster: Cluster,
    random: fastrand::Rng,
    faults_left: u32,
    sent: Vec<Request>,
    /// Every version seen during this batch: key, value and commit timestamp.
    versions: BTreeSet<(u8, Option<Vec<u8>>, u64)>,
}

impl Random {
    async fn send(&mut self, index: usize) -> Result<Reply, Failure> {
        let response = self.cluster.send(&self.sent[index]).await;
        if response.is_ok() {
            for key in KEYS {
                let (value, commit) = self.cluster.get(*key).await;
                self.versions.insert((*key, value, commit));
            }
        }
        response
    }
}

impl Faults for Random {
    async fn deliver(&mut self, request: Request) -> Result<Reply, Failure> {
        self.sent.push(request);
        let last = self.sent.len() - 1;
        if self.faults_left == 0 {
            return self.send(last).await;
        }
        self.faults_left -= 1;
        // At most one boundary remains, so that old requests often fit a region again.
        let kept = self.random.choice(KEYS.iter().copied()).filter(|_| self.random.u8(..4) != 0);
        for key in KEYS[1..].iter().copied() {
            let is_boundary = self.cluster.region(key) != self.cluster.region(key - 1);
            if is_boundary != (kept == Some(key)) {
                self.cluster.toggle_boundary(key).await;
            }
        }
        if self.random.bool() {
            let old = self.random.usize(..=last);
            drop(self.send(old).await);
        }
        match self.random.u8(..4) {
            0 => Err(Failure::Unknown),
            1 => self.send(last).await.and(Err(Failure::Unknown)),
            _ => self.send(last).await,
        }
    }
}

#[test]
fn every_key_of_a_batch_is_written_exactly_once() {
    async fn run(sim: &Sim) {
        let (world, cluster) = Cluster::start(sim).await;
        let (random, sent, versions) = (sim.world().generator(), Vec::new(), BTreeSet::new());
        let (client, faults) = client(&world, Random { cluster, random, faults_left: 0, sent, versions });
        for batch in 0..30 {
            let value = Some(vec![batch]);
            // Unsorted, and with each key twice: the later value wins.
            let stale = KEYS.iter().rev().map(|key| (vec![*key], None));
            let writes = stale.chain(KEYS.iter().map(|key| (vec![*key], value.clone())));
            client.put_all(writes.collect()).await.unwrap();
            let mut faults = faults.lock().await;
            let versions = std::mem::take(&mut faults.versions).into_iter();
            let written: Vec<u8> =
                versions.filter(|version| version.1 == value).map(|(key, ..)| key).collect();
            assert_eq!(str::from_utf8(&written), str::from_utf8(KEYS), "batch {batch}");
            (faults.faults_left, faults.sent) = (6, Vec::new());
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Applies the first request, drops its response and splits the region at `b`. Later it rejects the chosen
/// commands.
struct SplitAfterFirst {
    cluster: Cluster,
    rejects: fn(&Command) -> bool,
}

impl Faults for SplitAfterFirst {
    async fn deliver(&mut self, request: Request) -> Result<Reply, Failure> {
        if matches!(&request, Request::Change { command, .. } if (self.rejects)(command)) {
            return Err(Failure::Unavailable("overloaded".into()));
        }
        let response = self.cluster.send(&request).await;
        if self.cluster.regions.len() == 1 {
            self.cluster.toggle_boundary(b'b').await;
            return Err(Failure::Unknown);
        }
        response
    }
}

#[test]
fn a_batch_that_was_applied_is_never_reported_as_not_applied() {
    async fn run(sim: &Sim) {
        let (world, cluster) = Cluster::start(sim).await;
        let rejects =
            |command: &Command| matches!(command, Command::Write { writes, .. } if writes.len() == 1);
        let (client, _) = client(&world, SplitAfterFirst { cluster, rejects });
        let writes = [b"a", b"b"].map(|key| (key.to_vec(), Some(vec![1])));
        assert_eq!(client.put_all(writes.into()).await, Err(Error::Unknown));
        assert_eq!(client.get(b"b").await, Ok(Some(vec![1])));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Returns the result of a transaction whose one-phase commit is applied but not acknowledged, and its true
/// commit timestamp.
async fn commit_across_split(sim: &Sim, rejects: fn(&Command) -> bool) -> (Result<u64, Error>, u64) {
    let (world, cluster) = Cluster::start(sim).await;
    let (client, faults) = client(&world, SplitAfterFirst { cluster, rejects });
    let mut transaction = client.begin().await.unwrap();
    transaction.put(b"a", Some(vec![1]));
    transaction.put(b"b", Some(vec![1]));
    let result = transaction.commit().await;
    let (value, commit) = faults.lock().await.cluster.get(b'b').await;
    assert_eq!(value, Some(vec![1]));
    (result, commit)
}

#[test]
fn a_transaction_that_was_applied_is_never_reported_as_not_applied() {
    scenario(|sim| {
        let rejects = |command: &Command| matches!(command, Command::Commit { .. });
        assert_eq!(sim.run(commit_across_split(sim, rejects)).0, Err(Error::Unknown));
    });
}

#[test]
fn a_transaction_retried_across_a_split_returns_its_true_commit_timestamp() {
    scenario(|sim| {
        let (result, commit) = sim.run(commit_across_split(sim, |_| false));
        assert_eq!(result, Ok(commit));
    });
}

/// Older clients combine written and unwritten keys under one writer id. Older replicas skip such an entry,
/// so all replicas must.
#[test]
fn a_host_does_not_acknowledge_a_retry_whose_keys_it_skips() {
    async fn run(sim: &Sim) {
        let (_world, cluster) = Cluster::start(sim).await;
        let write = async |keys: &[u8]| {
            let writes = keys.iter().map(|key| Write { key: vec![*key], value: Some(vec![1]) }).collect();
            let command =
                Command::Write { writer: 7, after: 0, is_transaction: false, commit: 0, term: 0, writes };
            cluster.send(&Request::Change { region: 1, command }).await.map(drop)
        };
        assert_eq!(write(b"ab").await, Ok(()));
        assert_eq!(write(b"bc").await, Err(Failure::Unknown));
        assert_eq!(cluster.get(b'c').await.0, None);
        assert_eq!(write(b"b").await, Ok(()));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Delays the first request and splits the region at `b`. Delivers that request after the first successful
/// one, and a merge.
struct DelayFirst {
    cluster: Cluster,
    is_first: bool,
    delayed: Option<Request>,
}

impl Faults for DelayFirst {
    async fn deliver(&mut self, request: Request) -> Result<Reply, Failure> {
        if std::mem::take(&mut self.is_first) {
            self.delayed = Some(request);
            self.cluster.toggle_boundary(b'b').await;
            return Err(Failure::Unknown);
        }
        let response = self.cluster.send(&request).await?;
        if let Some(delayed) = self.delayed.take() {
            self.cluster.toggle_boundary(b'b').await;
            let before = [self.cluster.get(b'a').await, self.cluster.get(b'b').await];
            drop(self.cluster.send(&delayed).await);
            assert_eq!([self.cluster.get(b'a').await, self.cluster.get(b'b').await], before);
        }
        Ok(response)
    }
}

#[test]
fn a_delayed_copy_of_a_divided_batch_changes_nothing_after_a_merge() {
    async fn run(sim: &Sim) {
        let (world, cluster) = Cluster::start(sim).await;
        let (client, _) = client(&world, DelayFirst { cluster, is_first: true, delayed: None });
        client.put_all([b"a", b"b"].map(|key| (key.to_vec(), Some(vec![1]))).into()).await.unwrap();
        assert_eq!(client.get(b"b").await, Ok(Some(vec![1])));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Splits the region at `b` under the first request, and holds that request for `delay`. The directory does
/// not learn of the split.
struct SplitUnderFirst {
    cluster: Cluster,
    delay: Duration,
    /// The first request that starts with this key is lost.
    lost: Option<u8>,
}

impl Faults for SplitUnderFirst {
    async fn deliver(&mut self, request: Request) -> Result<Reply, Failure> {
        if self.locates() {
            self.cluster.toggle_boundary(b'b').await;
            self.cluster.runtime.let_pass(self.delay).await;
        }
        let Request::Change { command: Command::Write { writes, .. }, .. } = &request else { panic!() };
        if self.lost.take_if(|key| writes[0].key == [*key]).is_some() {
            return Err(Failure::Unknown);
        }
        self.cluster.send(&request).await
    }

    fn locates(&self) -> bool {
        self.cluster.regions.len() == 1
    }
}

async fn write_across_split(sim: &Sim, batches: &[&[u8]], delay: Duration, lost: Option<u8>) {
    let (world, cluster) = Cluster::start(sim).await;
    let (client, faults) = client(&world, SplitUnderFirst { cluster, delay, lost });
    assert_eq!(client.get(b"a").await, Ok(None));
    let write = |keys: &&[u8]| client.put_all(keys.iter().map(|key| (vec![*key], Some(vec![1]))).collect());
    assert_eq!(join_all(batches.iter().map(write)).await, vec![Ok(()); batches.len()]);
    for key in batches.concat() {
        assert_eq!(faults.lock().await.cluster.get(key).await.0, Some(vec![1]));
    }
}

/// The first rejection reveals the new routes. Later rejections and timeouts must not discard them.
#[test]
fn concurrent_batches_follow_a_split_without_the_directory() {
    for lost in [None, Some(b'a')] {
        scenario(|sim| sim.run(write_across_split(sim, &[b"cd", b"ab", b"ef"], Duration::ZERO, lost)));
    }
}

#[test]
fn a_batch_follows_a_split_after_a_slow_first_attempt() {
    scenario(|sim| sim.run(write_across_split(sim, &[b"ab"], Duration::from_secs(10), None)));
}
