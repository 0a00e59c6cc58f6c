//! The `shards` target: hosts whose regions split and move while a bank workload runs across them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::time::Duration;

use openconsensus_tests::linearizability::KvModel;
use shards::directory::{DIRECTORY, HOSTS_MAX};
use shards::grpc::Grpc;
use shards::load::GrpcClient;
use shards::protocol::{Map, Reply, Request, Wish};
use tokio::time::{Instant, timeout};

use crate::Error;
use crate::load::Reads;
use crate::processes::{CLIENTS, Processes};
use crate::target::Target;
use bank::BankWorkload;
use client::ShardsClient;
use fault::ShardsFault;
use operator::Operator;

mod bank;
mod client;
mod fault;
mod operator;

/// The timeout of a request to the placement driver (`DIRECTORY`) while faults are active.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a host stays drained. In less time, few of its regions would move.
const DRAINED_FOR: Duration = Duration::from_secs(10);

/// One round in this many injects a [`ShardsFault`].
const SPECIFIC_FAULT_PERIOD: usize = 4;

/// The number of replicas of a healthy region.
const REPLICAS: usize = 3;

/// Small regions, so that there are many. Hosts are declared dead after 3 s, which some faults outlast. Lease
/// reads are on, because they have more ways to fail.
const SETTINGS: [&str; 6] = ["--region-mib", "1", "--gone-after", "3", "--lease-drift-ppm", "1000"];

/// The hosts, and the workloads that run concurrently with the key-value clients.
#[derive(Debug)]
pub(crate) struct Sharded {
    processes: Processes,
    client: GrpcClient,
    drained: Vec<(u64, Instant)>,
    bank: Option<BankWorkload>,
    operator: Option<Operator>,
    /// The host that a process of another deployment is impersonating.
    impostor: Option<u64>,
    faults: BTreeMap<ShardsFault, u64>,
}

/// Fetches the placement driver's metadata.
async fn fetch_map(client: &GrpcClient) -> Result<Map, Error> {
    match client.ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => Ok(*map),
        Ok(reply) => Err(format!("unexpected response: {reply:?}")),
        Err(error) => Err(format!("the placement driver does not respond: {error}")),
    }
}

async fn admin_request(client: &GrpcClient, wish: &Wish) -> Result<(), Error> {
    match client.ask_directory(|| Request::Wish(wish.clone())).await {
        Ok(Reply::Reason(reason)) => Err(format!("{wish:?} was rejected: {reason}")),
        Ok(_) => Ok(()),
        Err(error) => Err(format!("{wish:?} failed: {error}")),
    }
}

/// Checks that all hosts are registered, the regions cover the key space, and each has a leader and all its
/// voters.
fn check_regions(map: &Map, hosts: usize) -> Result<(), Error> {
    if map.directory.hosts.len() < hosts {
        return Err(format!("{} of {hosts} hosts are known", map.directory.hosts.len()));
    }
    let mut next = Some(Vec::new());
    for placed in map.directory.map().into_values() {
        if next.as_ref() != Some(&placed.region.start) {
            return Err(format!("no region has the keys before {}", placed.region));
        }
        next = Some(placed.region.end.clone()).filter(|end| !end.is_empty());
    }
    if next.is_some() {
        return Err("no region has the last keys".into());
    }
    for (group, placed) in &map.directory.regions {
        let voters: Vec<u64> =
            placed.replicas.iter().filter(|(_, votes)| **votes).map(|(id, _)| *id).collect();
        let leader = map.conditions.get(group).map(|condition| condition.leader);
        if voters.len() != REPLICAS || placed.replicas.len() != REPLICAS {
            return Err(format!("region {group} has the replicas {:?}", placed.replicas));
        }
        if let Some(id) = map.conditions.get(group).and_then(|condition| condition.silent.first()) {
            return Err(format!("replica {id} of region {group} is unhealthy"));
        }
        if !leader.is_some_and(|leader| voters.contains(&leader)) {
            return Err(format!("region {group} with the voters {voters:?} is led by {leader:?}"));
        }
    }
    Ok(())
}

impl Sharded {
    fn start_host(&mut self, id: u64) -> Result<(), Error> {
        self.start_host_with(id, &["--join", &self.processes.addresses().join(",")])
    }

    fn start_host_with(&mut self, id: u64, flags: &[&str]) -> Result<(), Error> {
        let address = self.processes.address(id);
        let via =
            self.processes.links_from(id).map(|(to, at)| format!("{}={at}", self.processes.address(to)));
        let via = via.collect::<Vec<_>>().join(",");
        let mut args: Vec<OsString> =
            ["shards", "serve", &id.to_string(), "--listen", &address, "--peer-via", &via]
                .map(OsString::from)
                .to_vec();
        args.extend(["--data-dir".into(), self.processes.data_dir(id).as_os_str().to_owned()]);
        args.extend(SETTINGS.map(OsString::from));
        args.extend(flags.iter().map(OsString::from));
        self.processes.start(id, &args)
    }

    /// Stops draining the hosts that have been drained for at least `min_age`.
    async fn undrain(&mut self, min_age: Duration) -> Result<(), Error> {
        for (host, at) in std::mem::take(&mut self.drained) {
            if min_age <= at.elapsed() {
                admin_request(&self.client, &Wish::Leave(host, false)).await?;
            } else {
                self.drained.push((host, at));
            }
        }
        Ok(())
    }

    /// The bank workload, which [`Target::clients`] starts.
    fn bank(&self) -> &BankWorkload {
        self.bank.as_ref().expect("the clients have been started")
    }
}

impl Target for Sharded {
    type Workload = KvModel;
    type Client = ShardsClient;

    /// Some faults last until their hosts are declared dead.
    const FAULT_MS: Range<u64> = 100..6_000;

    /// Clients stop retrying after a few seconds.
    const WRITE_OUTCOMES_ARE_KNOWN: bool = false;

    async fn bootstrap(mut processes: Processes) -> Result<Self, Error> {
        processes.mount_small_disk()?;
        let client = Grpc::default().client(processes.addresses());
        let mut hosts = Self {
            processes,
            client,
            drained: Vec::new(),
            bank: None,
            operator: None,
            impostor: None,
            faults: BTreeMap::new(),
        };
        hosts.start_host_with(1, &[])?;
        let serves =
            async |this: &mut Self| this.client.get(b"").await.map(drop).map_err(|error| error.to_string());
        // The caller's check of health finds a failure too, and retries after a conflict of ports.
        drop(hosts.wait_until("the first host to bootstrap", BOOTSTRAP_TIMEOUT, serves).await);
        hosts.processes.kill(1).await?;
        for id in hosts.processes.ids() {
            hosts.start_host(id)?;
        }
        Ok(hosts)
    }

    fn processes(&mut self) -> &mut Processes {
        &mut self.processes
    }

    fn restart(&mut self, id: u64) -> Result<(), Error> {
        self.start_host(id)
    }

    /// Every region has a leader and all of its replicas, and can be read.
    async fn check_health(&self) -> Result<(), Error> {
        let map = fetch_map(&self.client).await?;
        check_regions(&map, self.processes.ids().len())?;
        for placed in map.directory.map().into_values() {
            let read = self.client.get(&placed.region.start).await;
            read.map_err(|error| format!("{} cannot be read: {error}", placed.region))?;
        }
        Ok(())
    }

    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<ShardsClient>, Vec<ShardsClient>), Error> {
        let addresses = self.processes.addresses();
        let links = self.processes.links_from(CLIENTS);
        let via: BTreeMap<_, _> =
            links.map(|(to, at)| (self.processes.address(to), at.to_string())).collect();
        let connect = || Grpc::default().via(via.clone()).client(addresses.clone());
        self.bank = Some(BankWorkload::open(connect()).await?);
        self.operator = Some(Operator::start(connect(), seed));
        Ok(((0..count).map(|_| ShardsClient::new(connect(), reads)).collect(), Vec::new()))
    }

    /// The host that leads the placement driver.
    async fn leader(&self) -> Option<u64> {
        let map = timeout(REQUEST_TIMEOUT, fetch_map(&self.client)).await.ok()?.ok()?;
        Some(map.conditions.get(&DIRECTORY)?.leader % HOSTS_MAX)
    }

    /// Transfers the leadership of the placement driver.
    async fn transfer(&self) {
        let transfer = async {
            let map = fetch_map(&self.client).await?;
            let leader = map.conditions.get(&DIRECTORY).map(|condition| condition.leader % HOSTS_MAX);
            let mut hosts =
                map.directory.regions.get(&DIRECTORY).into_iter().flat_map(|placed| placed.hosts());
            let Some(next) = hosts.find(|host| Some(*host) != leader) else { return Ok(()) };
            admin_request(&self.client, &Wish::Lead(DIRECTORY, next)).await
        };
        // Failure is expected under faults.
        let _ = timeout(REQUEST_TIMEOUT, transfer).await;
    }

    /// Drains the hosts, which is the closest that `shards` has to a demotion. Hosts that were drained
    /// earlier return first.
    async fn demote(&mut self, ids: &[u64]) {
        // Under faults, either request may fail, or time out and take effect later.
        let _ = timeout(REQUEST_TIMEOUT, self.undrain(Duration::ZERO)).await;
        for id in ids {
            self.drained.push((*id, Instant::now()));
            let _ = timeout(REQUEST_TIMEOUT, admin_request(&self.client, &Wish::Leave(*id, true))).await;
        }
    }

    /// Waits until every region with an account serves reads.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error> {
        self.bank().wait_audited(timeout).await?;
        self.undrain(DRAINED_FOR).await
    }

    async fn inject_specific(
        &mut self,
        round: usize,
        rng: &mut fastrand::Rng,
        timeout: Duration,
    ) -> Result<Option<&'static str>, Error> {
        if !(round + 1).is_multiple_of(SPECIFIC_FAULT_PERIOD) {
            return Ok(None);
        }
        let fault = ShardsFault::ALL[round / SPECIFIC_FAULT_PERIOD % ShardsFault::ALL.len()];
        *self.faults.entry(fault).or_default() += 1;
        self.inject(fault, rng, timeout).await?;
        Ok(Some(fault.name()))
    }

    async fn heal_specific(&mut self) -> Result<(), Error> {
        let Some(id) = self.impostor.take() else { return Ok(()) };
        self.processes.check_running()?;
        self.processes.kill(id).await
    }

    /// The operator samples continuously instead.
    async fn sample(&mut self) {}

    async fn check(&mut self, timeout: Duration) -> Result<Option<u64>, Error> {
        if let Some(operator) = &mut self.operator {
            operator.stop();
        }
        self.undrain(Duration::ZERO).await?;
        if let Some(bank) = &mut self.bank {
            bank.close(timeout).await?;
        }
        self.wait_healthy("all regions to have all replicas", timeout).await?;
        let pairs = self.client.scan(b"", b"", usize::MAX).await;
        pairs.map(|pairs| Some(pairs.len() as u64)).map_err(|error| format!("the final scan failed: {error}"))
    }

    fn final_readers(&self, _timeout: Duration) -> Vec<ShardsClient> {
        let client = Grpc::default().client(self.processes.addresses());
        vec![ShardsClient::new(client, Reads::Linearizable)]
    }

    fn statistics(&self) -> String {
        let operator = self.operator.as_ref().map_or_default(Operator::to_string);
        let faults = ShardsFault::ALL
            .map(|fault| format!("{}: {}", fault.name(), self.faults.get(&fault).unwrap_or(&0)));
        format!("{}\n{operator}\n{}", faults.join(", "), self.bank())
    }

    fn missing(&self) -> Vec<&'static str> {
        self.operator.as_ref().map_or_default(Operator::missing)
    }
}
