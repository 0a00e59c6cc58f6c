//! `Sharded`: hosts of `shards`, whose regions split and move while money goes from one to the other.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::time::Duration;

use shards::directory::{DIRECTORY, HOSTS_MAX};
use shards::grpc::Grpc;
use shards::load::GrpcClient;
use shards::protocol::{Map, Reply, Request, Wish};
use tokio::time::{Instant, timeout};

use crate::Error;
use crate::load::Reads;
use crate::processes::{CLIENTS, Processes};
use crate::target::Target;
use bank::Money;
use client::ShardsClient;
use fault::Mishap;
use operator::Operator;

mod bank;
mod client;
mod fault;
mod operator;

/// How long the directory may take to answer under faults.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A host that was drained stays so for so long. In less time it would lose few of its regions.
const DRAINED_FOR: Duration = Duration::from_secs(10);

/// One round of so many has a [`Mishap`].
const MISHAP_ROUNDS: usize = 4;

/// How many replicas each region has, when all is well.
const REPLICAS: usize = 3;

/// Small regions, so that there are many. Hosts are given up soon: some faults last longer.
const SETTINGS: [&str; 4] = ["--region-mib", "1", "--gone-after", "3"];

/// Hosts of `shards`, and those who use them beside the clients of the campaign.
#[derive(Debug)]
pub(crate) struct Sharded {
    processes: Processes,
    client: GrpcClient,
    drained: Vec<(u64, Instant)>,
    money: Option<Money>,
    operator: Option<Operator>,
    /// The host whose place a process of another deployment has taken.
    stranger: Option<u64>,
    mishaps: BTreeMap<Mishap, u64>,
}

/// All that the directory knows.
async fn map(client: &GrpcClient) -> Result<Map, Error> {
    match client.ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => Ok(*map),
        Ok(reply) => Err(format!("an answer to another question: {reply:?}")),
        Err(error) => Err(format!("the directory does not answer: {error}")),
    }
}

async fn wish(client: &GrpcClient, wish: &Wish) -> Result<(), Error> {
    match client.ask_directory(|| Request::Wish(wish.clone())).await {
        Ok(Reply::Reason(reason)) => Err(format!("{wish:?} was refused: {reason}")),
        Ok(_) => Ok(()),
        Err(error) => Err(format!("{wish:?} was not noted: {error}")),
    }
}

/// What is missing for all regions to be well, if anything is.
fn trouble(map: &Map, hosts: usize) -> Result<(), Error> {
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
    fn spawn(&mut self, id: u64) -> Result<(), Error> {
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
        if id != 1 || self.mishaps.contains_key(&Mishap::LoseDisk) {
            args.extend(["--join", &self.processes.addresses().join(",")].map(OsString::from));
        }
        self.processes.start(id, &args)
    }

    /// Lets hosts that were drained have regions again, if that was at least so long ago.
    async fn undrain(&mut self, ago: Duration) -> Result<(), Error> {
        for (host, at) in std::mem::take(&mut self.drained) {
            if ago <= at.elapsed() {
                wish(&self.client, &Wish::Leave(host, false)).await?;
            } else {
                self.drained.push((host, at));
            }
        }
        Ok(())
    }

    /// Until the first clients come there is one region with one replica.
    fn money(&self) -> &Money {
        self.money.as_ref().expect("clients were asked for")
    }
}

impl Target for Sharded {
    type Client = ShardsClient;

    /// Some last until hosts are given up.
    const FAULT_MS: Range<u64> = 100..6_000;

    /// They give up after some seconds.
    const ARE_WRITES_CERTAIN: bool = false;

    fn begin(mut processes: Processes) -> Result<Self, Error> {
        processes.mount_small_disk()?;
        let client = Grpc::default().client(processes.addresses());
        let mut hosts = Self {
            processes,
            client,
            drained: Vec::new(),
            money: None,
            operator: None,
            stranger: None,
            mishaps: BTreeMap::new(),
        };
        for id in hosts.processes.ids() {
            hosts.spawn(id)?;
        }
        Ok(hosts)
    }

    fn processes(&mut self) -> &mut Processes {
        &mut self.processes
    }

    fn restart(&mut self, id: u64) -> Result<(), Error> {
        self.spawn(id)
    }

    /// Every region has a leader and all of its replicas, and can be read.
    async fn is_well(&self) -> Result<(), Error> {
        let map = map(&self.client).await?;
        trouble(&map, self.processes.ids().len())?;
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
        self.money = Some(Money::open(connect()).await?);
        self.operator = Some(Operator::start(connect(), seed));
        Ok(((0..count).map(|_| ShardsClient::new(connect(), reads)).collect(), Vec::new()))
    }

    /// The host that leads the directory.
    async fn leader(&self) -> Option<u64> {
        let map = timeout(ANSWER_TIMEOUT, map(&self.client)).await.ok()?.ok()?;
        Some(map.conditions.get(&DIRECTORY)?.leader % HOSTS_MAX)
    }

    /// That of the directory.
    async fn transfer(&self) {
        let transfer = async {
            let map = map(&self.client).await?;
            let leader = map.conditions.get(&DIRECTORY).map(|condition| condition.leader % HOSTS_MAX);
            let mut hosts =
                map.directory.regions.get(&DIRECTORY).into_iter().flat_map(|placed| placed.hosts());
            let Some(next) = hosts.find(|host| Some(*host) != leader) else { return Ok(()) };
            wish(&self.client, &Wish::Lead(DIRECTORY, next)).await
        };
        // It may well fail: then leadership stays, or is elected.
        let _ = timeout(ANSWER_TIMEOUT, transfer).await;
    }

    /// Hosts without votes are such that leave. Those that have left before come back first.
    async fn demote(&mut self, ids: &[u64]) {
        // Both may well fail, or succeed later.
        let _ = timeout(ANSWER_TIMEOUT, self.undrain(Duration::ZERO)).await;
        for id in ids {
            self.drained.push((*id, Instant::now()));
            let _ = timeout(ANSWER_TIMEOUT, wish(&self.client, &Wish::Leave(*id, true))).await;
        }
    }

    /// All regions with money must serve.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error> {
        self.money().wait_counted(timeout).await?;
        self.undrain(DRAINED_FOR).await
    }

    async fn inject_own(
        &mut self,
        round: usize,
        rng: &mut fastrand::Rng,
        timeout: Duration,
    ) -> Result<Option<&'static str>, Error> {
        if !(round + 1).is_multiple_of(MISHAP_ROUNDS) {
            return Ok(None);
        }
        let mishap = Mishap::ALL[round / MISHAP_ROUNDS % Mishap::ALL.len()];
        *self.mishaps.entry(mishap).or_default() += 1;
        self.cause(mishap, rng, timeout).await?;
        Ok(Some(mishap.name()))
    }

    async fn end_own(&mut self) -> Result<(), Error> {
        let Some(id) = self.stranger.take() else { return Ok(()) };
        self.processes.check_running()?;
        self.processes.kill(id).await
    }

    /// The operator looks all the time.
    async fn look(&mut self) {}

    async fn check(&mut self, timeout: Duration) -> Result<u64, Error> {
        if let Some(operator) = &mut self.operator {
            operator.stop();
        }
        self.undrain(Duration::ZERO).await?;
        if let Some(money) = &mut self.money {
            money.close(timeout).await?;
        }
        self.wait_healthy("all regions to have all replicas", timeout).await?;
        let pairs = self.client.scan(b"", b"", usize::MAX).await;
        pairs.map(|pairs| pairs.len() as u64).map_err(|error| format!("the end cannot be read: {error}"))
    }

    fn last_readers(&self, _timeout: Duration) -> Vec<ShardsClient> {
        let client = Grpc::default().client(self.processes.addresses());
        vec![ShardsClient::new(client, Reads::Linearizable)]
    }

    fn seen(&self) -> String {
        let operator = self.operator.as_ref().map(Operator::to_string).unwrap_or_default();
        let mishaps = Mishap::ALL
            .map(|mishap| format!("{}: {}", mishap.name(), self.mishaps.get(&mishap).unwrap_or(&0)));
        format!("{}\n{operator}\n{}", mishaps.join(", "), self.money())
    }

    fn missing(&self) -> Vec<&'static str> {
        self.operator.as_ref().map(Operator::missing).unwrap_or_default()
    }
}
