//! Starts, finds and stops the nodes of the machines.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use openconsensus::{ByteNetwork, Config, GroupId, Groups, Host, PostcardCodec, Raft, RoleName, TypeConfig};

use super::stores::{App, Disk};
use super::transport::Transport;
use super::world::{POLL, Runtime, machine, now, sleep, surroundings, world};

/// The group of a machine that runs no host.
const SOLE_GROUP: GroupId = 1;
const TRANSFERS_AT_ONCE: usize = 16;

pub(super) type Network = ByteNetwork<App, PostcardCodec>;

/// What runs on a machine.
#[derive(Clone)]
pub(super) struct Process {
    pub network: Network,
    nodes: Nodes,
}

#[derive(Clone)]
enum Nodes {
    One(Raft<App>),
    Many(Host<App>),
}

impl Process {
    fn node(&self, group: GroupId) -> Option<Raft<App>> {
        match &self.nodes {
            Nodes::One(raft) => Some(raft.clone()),
            Nodes::Many(host) => host.get(group),
        }
    }
}

/// The address of a node with the priority of `id`.
pub(super) fn address(id: u64) -> String {
    surroundings().priority(id).to_string()
}

/// The measured groups. They come after the neighbours, so a queue in the order of the ids does them no
/// favour.
pub(super) fn groups() -> RangeInclusive<GroupId> {
    neighbours().end() + 1..=*all_groups().end()
}

pub(super) fn neighbours() -> RangeInclusive<GroupId> {
    SOLE_GROUP..=surroundings().neighbours.groups
}

pub(super) fn all_groups() -> RangeInclusive<GroupId> {
    SOLE_GROUP..=neighbours().end() + surroundings().groups
}

/// The first voters of a group, beginning with the one that leads after the setup.
pub(super) fn members(group: GroupId) -> Vec<u64> {
    let it = surroundings();
    if neighbours().contains(&group) { it.neighbours.hosts.to_vec() } else { Vec::from_iter(1..=it.voters) }
}

/// The machines that have those voters.
pub(super) fn first_machines() -> RangeInclusive<u64> {
    1..=all_groups().flat_map(members).max().unwrap_or(0)
}

pub(super) fn node(id: u64, group: GroupId) -> anyhow::Result<Raft<App>> {
    let node = machine(id, |machine| machine.process.as_ref()?.node(group));
    node.with_context(|| format!("machine {id} runs no node of group {group}"))
}

/// The running nodes of a group.
pub(super) fn nodes(group: GroupId) -> Vec<Raft<App>> {
    world(|world| {
        world.machines.values().filter_map(|machine| machine.process.as_ref()?.node(group)).collect()
    })
}

/// The node that leads in the latest term.
pub(super) fn leader(group: GroupId) -> Option<Raft<App>> {
    let leaders = nodes(group).into_iter().filter(|node| node.metrics().latest().role == RoleName::Leader);
    leaders.max_by_key(|node| node.metrics().latest().term)
}

/// Whether each group has a leader that satisfies `condition`.
pub(super) fn all_leaders(condition: impl Fn(&Raft<App>) -> bool) -> bool {
    groups().all(|group| leader(group).is_some_and(|leader| condition(&leader)))
}

/// Whether each group has a leader that no voter outranks.
pub(super) fn preferred_voter_leads() -> bool {
    all_leaders(|leader| {
        let metrics = leader.metrics().latest();
        let priority =
            |id| metrics.membership.membership.node(id).map(|address| App::election_priority(id, address));
        world(|world| world.machines.keys().all(|id| priority(*id) <= priority(leader.id())))
    })
}

pub(super) async fn start(id: u64) -> anyhow::Result<()> {
    let it = surroundings();
    let network = Network::new(Runtime, Transport(id), "scorecard", id, address(id));
    let config = Config { election_timeout_ms: it.election_timeout, ..Config::default() };
    let nodes = if it.groups == 1 {
        let (log, state) = Disk(id).open(SOLE_GROUP, id).await?;
        let raft = Raft::start(id, config, Runtime, network.clone(), log, state).await?;
        raft.pause_elections(it.paused == Some(id))?;
        network.attach(&raft);
        Nodes::One(raft)
    } else {
        let host = Host::start(id, config, Runtime, network.clone(), Disk(id)).await?;
        network.attach_host(&host);
        Nodes::Many(host)
    };
    machine(id, |machine| {
        machine.process = Some(Process { network, nodes });
        machine.back_at = machine.back_at.max(now());
    });
    Ok(())
}

/// Stops a machine's nodes without notice to their peers, as a crash does.
pub(super) async fn stop(id: u64) {
    match machine(id, |machine| machine.process.take()).map(|process| process.nodes) {
        Some(Nodes::One(raft)) => raft.shutdown().await,
        Some(Nodes::Many(host)) => host.shutdown().await,
        None => {}
    }
}

/// Transfers a machine's leaderships, and stops it.
pub(super) async fn stop_gracefully(id: u64) -> anyhow::Result<()> {
    match machine(id, |machine| machine.process.clone()).context("the machine is down")?.nodes {
        Nodes::One(raft) => drop(raft.leave().await?),
        Nodes::Many(host) => {
            let failures = host.hand_over(TRANSFERS_AT_ONCE).await;
            ensure!(failures.is_empty(), "transfers have failed: {failures:?}");
        }
    }
    stop(id).await;
    Ok(())
}

/// Transfers a host's leaderships, and returns how many transfers have failed.
pub(super) async fn hand_over(id: u64) -> anyhow::Result<usize> {
    Ok(host(id)?.hand_over(TRANSFERS_AT_ONCE).await.len())
}

/// Asks each group of a host to go on without it, and returns how many have not.
pub(super) async fn drain(id: u64, timeout: u64) -> anyhow::Result<usize> {
    Ok(host(id)?.drain(TRANSFERS_AT_ONCE, Duration::from_millis(timeout), |_, _| None).await.len())
}

fn host(id: u64) -> anyhow::Result<Host<App>> {
    match machine(id, |machine| machine.process.clone()).map(|process| process.nodes) {
        Some(Nodes::Many(host)) => Ok(host),
        _ => anyhow::bail!("machine {id} runs no host"),
    }
}

/// Waits until each running node with a state has served a linearizable read, and so has applied all that was
/// committed.
pub(super) async fn until_all_serve() {
    let serves = async |node: Raft<App>| {
        while node.read().await.is_err() {
            sleep(POLL).await;
        }
    };
    join_all(all_groups().flat_map(nodes).filter(|node| !node.is_witness()).map(serves)).await;
}
