//! Starts one group or many, on three nodes or hosts with their logs in memory. They run in virtual time,
//! until their runtime is dropped.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::{
    ByteNetwork, Config, GroupId, Host, InitializeError, MessagePackCodec, Raft, RaftNetwork, TokioRuntime,
};
use openconsensus_bench::Failure;
use openconsensus_harness::free_addresses;
use openconsensus_memstore::MemLog;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_versus::load::payload;
use openconsensus_versus::session_rows::Keeping;

use crate::clients::{Target, Time};
use crate::echo::{Echo, EchoGroups, Types};
use crate::networks::{Direct, DirectBytes, Known, Network, Peer};

const CLUSTER: &str = "benchmark";
const COMMAND_BYTES: u64 = 256;
const TIMEOUT: Duration = Duration::from_mins(2);
/// The virtual time per operation, which is about the real time of a plain write.
const GROUP_PACE: Duration = Duration::from_micros(2);
const GROUPS_PACE: Duration = Duration::from_micros(7);
/// The number of groups that start concurrently.
const STARTED_AT_ONCE: usize = 100;
/// After this time, new groups have quiesced, and no longer publish metrics for the waits of their start.
const SETTLING_TIME: Duration = Duration::from_secs(20);

type Members = BTreeMap<u64, String>;

pub(crate) async fn group(
    calls_follower: bool,
    response_bytes: u32,
    keeping: Keeping,
    has_leases: bool,
) -> Result<Target<Types>, Failure> {
    let lease_clock_drift_ppm_max = has_leases.then_some(1000);
    let config = Config { election_timeout_ms: 2000, lease_clock_drift_ppm_max, ..Config::default() };
    let (peers, mut nodes) = (Known::default(), Vec::new());
    for id in 1..=3 {
        let (network, state) = (Direct { id, peers: peers.clone() }, Echo::new(response_bytes, keeping));
        nodes.push(Raft::start(id, config.clone(), TokioRuntime, network, MemLog::new(), state).await?);
    }
    peers.get_or_init(|| nodes.iter().cloned().map(Peer::Node).collect());
    nodes[0].initialize(members()?).await?;
    let leader = nodes[0].wait(TIMEOUT).leader().await? as usize - 1;
    let called = nodes[(leader + usize::from(calls_follower)) % nodes.len()].clone();
    called.read().await?;
    Ok(target(vec![called], GROUP_PACE))
}

pub(crate) async fn groups(count: u64, network: Network, is_watched: bool) -> Result<Target<Types>, Failure> {
    let members = members()?;
    let hosts = hosts(network, &members).await?;
    let leaders = stream::iter(0..count).map(|group| bootstrap(&hosts, group, &members));
    let leaders = leaders.buffered(STARTED_AT_ONCE).try_collect().await?;
    if is_watched {
        for (_, raft) in hosts.iter().flat_map(Host::nodes) {
            let mut watch = raft.metrics();
            tokio::spawn(async move { while black_box(watch.changed().await).fatal.is_none() {} });
        }
    }
    tokio::time::sleep(SETTLING_TIME).await;
    keep(hosts);
    Ok(target(leaders, GROUPS_PACE))
}

async fn hosts(network: Network, members: &Members) -> Result<Vec<Host<Types>>, Failure> {
    let (peers, byte_networks) = (Known::default(), Known::default());
    let (mut hosts, mut attached) = (Vec::new(), Vec::new());
    for (&id, address) in members {
        hosts.push(match network {
            Network::Direct => host(id, Direct { id, peers: peers.clone() }).await?,
            Network::Grpc => {
                let network = GrpcNetwork::with_codec(GrpcConfig::new(CLUSTER), id, MessagePackCodec)?;
                let host = host(id, network.clone()).await?;
                keep(GrpcServer::bind(address).await?.serve(network.service(host.clone()), None));
                host
            }
            Network::Bytes => {
                let transport = DirectBytes(byte_networks.clone());
                let network = ByteNetwork::new(TokioRuntime, transport, CLUSTER, id, address.clone());
                let host = host(id, network.clone()).await?;
                network.attach_host(&host);
                attached.push(network);
                host
            }
        });
    }
    peers.get_or_init(|| hosts.iter().cloned().map(Peer::Host).collect());
    byte_networks.get_or_init(|| attached);
    Ok(hosts)
}

async fn host(id: u64, network: impl RaftNetwork<Types>) -> Result<Host<Types>, Failure> {
    let config = Config { election_timeout_ms: 500, ..Config::default() };
    Ok(Host::start(id, config, TokioRuntime, network, EchoGroups).await?)
}

/// Bootstraps a group and returns its leader.
async fn bootstrap(hosts: &[Host<Types>], group: GroupId, members: &Members) -> Result<Raft<Types>, Failure> {
    let host = &hosts[group as usize % hosts.len()];
    let raft = host.open(group, host.id()).await?;
    // Virtual time can pass the deadline while a connection is being made.
    loop {
        match raft.initialize(members.clone()).await {
            Err(InitializeError::Join(_)) => {}
            result => break result?,
        }
    }
    let leader = raft.wait(TIMEOUT).leader().await?;
    Ok(hosts[leader as usize - 1].get(group).ok_or("a leader has stopped")?)
}

/// Real addresses, because their length counts towards the bytes of messages.
fn members() -> Result<Members, Failure> {
    Ok((1..).zip(free_addresses(3)?.iter().map(ToString::to_string)).collect())
}

fn target(nodes: Vec<Raft<Types>>, pace: Duration) -> Target<Types> {
    let command = payload(0, COMMAND_BYTES);
    Target { nodes, command: Box::new(move |_| command.clone()), time: Time::Virtual(pace) }
}

/// Keeps `value` until the runtime is dropped.
fn keep(value: impl Send + 'static) {
    tokio::spawn(async move {
        let _kept = value;
        std::future::pending::<()>().await;
    });
}
