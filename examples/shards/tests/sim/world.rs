//! Simulated hosts with their servers, and clients that reach them over lossy links.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use openconsensus::{AsyncRuntime, BoxFuture, Config, Host};
use openconsensus_tests::sim_runtime::{Sim, SimHosts, SimOptions, SimRuntime};
use shards::Shard;
use shards::client::Client;
use shards::control::{ControlRequest, ControlResponse, Delivery, DeploymentId, LinkError};
use shards::directory::HostInfo;
use shards::protocol::{Failure, Reply, Request, Transport, Wish};
use shards::replicas::{MemLogs, Replicas};
use shards::scheduler::Goals;
use shards::server::Server;
use shards::store::Store;

use crate::oracle::Oracle;

mod disk;

use disk::Disk;

pub(crate) type SimClient = Client<SimRuntime, Links>;
type SimServer = Server<SimRuntime, MemLogs, Links>;

/// How long a caller waits for a response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Delivers requests from clients and hosts to hosts.
#[derive(Clone)]
pub(crate) struct Links {
    world: SimRuntime,
    /// Each server and its process, by address.
    servers: Arc<Mutex<BTreeMap<String, (SimServer, SimRuntime)>>>,
    random: Arc<Mutex<fastrand::Rng>>,
    /// The percentage of requests and responses that are lost.
    loss_percent: Arc<Mutex<u8>>,
    /// Addresses whose requests and responses are all lost. Raft messages still pass.
    cut: Arc<Mutex<BTreeSet<String>>>,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Links {
    fn is_lost(&self, address: &str) -> bool {
        let loss_percent = *lock(&self.loss_percent);
        lock(&self.random).u8(..100) < loss_percent || lock(&self.cut).contains(address)
    }

    async fn delay(&self) {
        let us = lock(&self.random).u64(..1000);
        self.world.sleep_until(self.world.now() + Duration::from_micros(us)).await;
    }
}

impl Transport for Links {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move { self.ask_in(None, address, request).await? })
    }

    fn ask_in<'a>(
        &'a self,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        Box::pin(self.deliver(address, move |server| async move {
            server.check_deployment(deployment)?;
            Ok(server.answer(request).await)
        }))
    }

    fn control<'a>(
        &'a self,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: ControlRequest,
    ) -> BoxFuture<'a, Delivery<ControlResponse>> {
        Box::pin(
            self.deliver(address, move |server| async move { server.control(deployment, request).await }),
        )
    }
}

impl Links {
    async fn deliver<V: Send + 'static, F: Future<Output = Delivery<V>> + Send + 'static>(
        &self,
        address: &str,
        handle: impl FnOnce(SimServer) -> F,
    ) -> Delivery<V> {
        self.delay().await;
        let server = lock(&self.servers).get(address).cloned();
        let Some((server, process)) = server.filter(|(_, process)| !process.is_killed()) else {
            return Err(LinkError::Unreachable("connection refused".into()));
        };
        let (response_tx, response_rx) = oneshot::channel();
        if !self.is_lost(address) {
            // The handler is cancelled if the host is killed.
            let response = handle(server);
            process.spawn(async move { drop(response_tx.send(response.await)) });
        }
        let timeout = Box::pin(self.world.sleep_until(self.world.now() + TIMEOUT));
        match select(response_rx, timeout).await {
            Either::Left((Ok(reply), _)) if !self.is_lost(address) => {
                self.delay().await;
                reply
            }
            Either::Left((Ok(_), timeout)) => {
                timeout.await;
                Err(LinkError::NoResponse("timed out".into()))
            }
            Either::Left((Err(_), _)) | Either::Right(_) => Err(LinkError::NoResponse("timed out".into())),
        }
    }
}

/// A simulated deployment.
pub(crate) struct World {
    pub(crate) hosts: SimHosts<Shard, Replicas<MemLogs>>,
    pub(crate) links: Links,
    goals: Goals,
    disks: Arc<Mutex<BTreeMap<u64, (Disk, MemLogs)>>>,
    started: Arc<Mutex<BTreeMap<u64, Replicas<MemLogs>>>>,
    oracle: Arc<Mutex<Oracle>>,
    /// The `--join` of each host that a test has [restarted](Self::restart).
    joins: Arc<Mutex<BTreeMap<u64, Vec<String>>>>,
}

fn address(host: u64) -> String {
    format!("host-{host}")
}

impl World {
    /// Starts hosts 1 to `count`. The first one bootstraps, and the others join it.
    pub(crate) async fn start(sim: &Sim, count: u64, goals: Goals) -> Self {
        let this = Self::empty(sim, count, goals).await;
        this.running(1).await.begin().await.unwrap();
        this
    }

    /// Starts hosts 1 to `count` without bootstrapping.
    pub(crate) async fn empty(sim: &Sim, count: u64, goals: Goals) -> Self {
        let world = sim.world();
        let links = Links {
            world: world.clone(),
            servers: Arc::default(),
            random: Arc::new(Mutex::new(world.generator())),
            loss_percent: Arc::default(),
            cut: Arc::default(),
        };
        let disks: Arc<Mutex<BTreeMap<u64, (Disk, MemLogs)>>> = Arc::default();
        let oracle: Arc<Mutex<Oracle>> = Arc::default();
        let started: Arc<Mutex<BTreeMap<u64, Replicas<MemLogs>>>> = Arc::default();
        let (latest, stored, watcher) = (started.clone(), disks.clone(), oracle.clone());
        let open = move |host: u64| {
            let mut disks = lock(&stored);
            let (disk, logs) = disks.entry(host).or_default();
            *disk = disk.after_power_loss();
            lock(&watcher).restart(host);
            let replicas = Replicas::new(Store::simulated(disk.clone()).unwrap(), logs.clone());
            lock(&latest).insert(host, replicas.clone());
            replicas
        };
        let options = SimOptions::default();
        let config = Config {
            election_timeout_ms: 300,
            // The maximum drift between the clocks of simulated hosts.
            lease_clock_drift_ppm_max: Some(106_000),
            forward_writes: false,
            ..options.config
        };
        let addresses = (1..=count).map(|host| (host, address(host))).collect();
        let hosts = SimHosts::start_all(sim, SimOptions { config, ..options }, addresses, open).await;
        let this =
            Self { hosts, links, goals, disks, started: started.clone(), oracle, joins: Arc::default() };
        world.spawn(this.serve(started));
        this
    }

    /// Restarts a host with these hosts in `--join`, and does what `shards serve` does then.
    pub(crate) async fn restart(&self, host: u64, join: &[u64]) -> Result<(), String> {
        self.hosts.kill(host);
        lock(&self.joins).insert(host, join.iter().copied().map(address).collect());
        self.hosts.start(host).await;
        if join.is_empty() { self.running(host).await.begin().await } else { Ok(()) }
    }

    /// Waits for the server of a host that was started.
    pub(crate) async fn running(&self, host: u64) -> SimServer {
        let server = || {
            lock(&self.links.servers).get(&address(host)).filter(|(_, process)| !process.is_killed()).cloned()
        };
        self.hosts.until(Duration::from_secs(5), "a server", server).await.0
    }

    pub(crate) fn store(&self, host: u64) -> Store {
        lock(&self.started)[&host].store().clone()
    }

    /// Kills a host and restarts it with an empty disk.
    pub(crate) async fn wipe(&self, host: u64) {
        let replicas = self.hosts.host(host).nodes();
        self.hosts.kill(host);
        lock(&self.disks).remove(&host);
        self.hosts.start(host).await;
        for (group, raft) in replicas {
            // Tells the harness, which would otherwise reopen the replica.
            self.hosts.host(host).remove(group, raft.id()).await.unwrap();
        }
    }

    /// Copies the disk of `host`. The returned function starts a second process on the copy, which advertises
    /// the given address. Raft messages for `host` still reach the first process, and so do requests if the
    /// address is taken.
    pub(crate) fn copy(&self, host: u64) -> impl AsyncFnOnce(&str) -> SimServer {
        let (disk, logs) = lock(&self.disks)[&host].clone();
        let replicas = Replicas::new(Store::simulated(disk.after_power_loss()).unwrap(), logs.copy());
        let config = self.hosts.host(host).nodes()[0].1.config();
        async move |at| {
            let (runtime, network) = (self.hosts.world().clone(), self.hosts.network().node(host));
            let copy = Host::start(host, config, runtime.clone(), network, replicas.clone()).await.unwrap();
            let info = HostInfo { address: at.into(), zone: String::new(), leaves: false };
            let transport = (runtime.clone(), self.links.clone());
            let server = Server::start(copy, info, replicas, transport, vec![address(1)], self.goals);
            lock(&self.links.servers).entry(at.into()).or_insert((server.clone(), runtime));
            server
        }
    }

    /// Copies the disk of `host`. The returned function kills the host, and restarts it on the copy.
    pub(crate) fn snapshot_disk(&self, host: u64) -> impl AsyncFnOnce() {
        let (disk, logs) = lock(&self.disks)[&host].clone();
        let copy = (disk.after_power_loss(), logs.copy());
        async move || {
            self.hosts.kill(host);
            lock(&self.disks).insert(host, copy);
            self.hosts.start(host).await;
        }
    }

    /// Routes requests for the address of `host` to host 1 of another deployment, until `host` restarts.
    pub(crate) fn cross(&self, host: u64, other: &Self) {
        let foreign = lock(&other.links.servers)[&address(1)].clone();
        lock(&self.links.servers).insert(address(host), foreign);
    }

    /// Cuts the client traffic of exactly these hosts.
    pub(crate) fn cut_clients(&self, hosts: &[u64]) {
        *lock(&self.links.cut) = hosts.iter().copied().map(address).collect();
    }

    /// Starts a server for each host, also after a restart, and checks the invariants periodically.
    fn serve(
        &self,
        started: Arc<Mutex<BTreeMap<u64, Replicas<MemLogs>>>>,
    ) -> impl Future<Output = ()> + use<> {
        let (hosts, links, goals) = (self.hosts.clone(), self.links.clone(), self.goals);
        let (oracle, joins) = (self.oracle.clone(), self.joins.clone());
        async move {
            let mut serving: BTreeMap<u64, SimRuntime> = BTreeMap::new();
            let mut steps = 0_u64;
            loop {
                for id in hosts.hosts_running() {
                    let process = hosts.runtime(id);
                    if serving.get(&id).is_some_and(|known| known.is(&process)) {
                        continue;
                    }
                    let info = HostInfo { address: address(id), zone: String::new(), leaves: false };
                    let replicas = lock(&started)[&id].clone();
                    // Every host joins the first, which needs another one after a wipe.
                    let is_wiped =
                        serving.contains_key(&id) && replicas.store().regions().unwrap().is_empty();
                    let first = (1..=1 + u64::from(id == 1 && is_wiped)).map(address).collect();
                    let first = lock(&joins).get(&id).cloned().unwrap_or(first);
                    let server = Server::start(
                        hosts.host(id),
                        info,
                        replicas,
                        (process.clone(), links.clone()),
                        first,
                        goals,
                    );
                    lock(&links.servers).insert(address(id), (server, process.clone()));
                    serving.insert(id, process);
                }
                steps += 1;
                if steps.is_multiple_of(10) {
                    lock(&oracle).check(&lock(&started));
                }
                hosts.world().let_pass(Duration::from_millis(2)).await;
            }
        }
    }

    pub(crate) fn server(&self, host: u64) -> Option<SimServer> {
        lock(&self.links.servers).get(&address(host)).map(|(server, _)| server.clone())
    }

    pub(crate) fn client(&self) -> SimClient {
        Client::new(self.hosts.world().clone(), self.links.clone(), vec![address(1), address(2), address(3)])
    }

    /// A client that knows only this host.
    pub(crate) fn client_of(&self, host: u64) -> SimClient {
        Client::new(self.hosts.world().clone(), self.links.clone(), vec![address(host)])
    }

    /// Requests random splits and merges for `time`. Many of the requests have no effect.
    pub(crate) async fn reshape(&self, keys: &[&str], time: Duration) {
        let (client, runtime) = (self.client(), self.hosts.world().clone());
        let mut random = runtime.generator();
        let end = runtime.elapsed() + time;
        while runtime.elapsed() < end {
            if let Ok(Reply::Map(map)) = client.ask_directory(|| Request::Map).await {
                let regions = map.directory.map().into_values().map(|placed| placed.region.id);
                let wish = match random.choice(regions).filter(|_| random.bool()) {
                    Some(region) => Wish::Merge(region),
                    None => Wish::Split(keys[random.usize(..keys.len())].into()),
                };
                let _ = client.ask_directory(|| Request::Wish(wish.clone())).await;
            }
            runtime.let_pass(Duration::from_millis(random.u64(..300))).await;
        }
    }

    /// Sets the percentage of requests and responses that are lost.
    pub(crate) fn set_loss_percent(&self, percent: u8) {
        *lock(&self.links.loss_percent) = percent;
    }
}
