//! `Cluster`: the nodes of a test, on free loopback ports and in a temporary directory.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::try_join_all;
use openconsensus_network_grpc::unstable::Listener;
use tempfile::TempDir;

use crate::client::Connection;
use crate::process::outcome::{Failure, Result};
use crate::{ClientOptions, Node, NodeBuilder, Service};

/// Far above what any step needs, so that a loaded machine fails no test.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Below the ephemeral range, so that no outgoing connection takes the port of a stopped node.
/// Above the ports that the golden data names, whose tests run beside others.
const PORTS: Range<u16> = 28_000..32_000;

/// Real nodes on the current tokio runtime, with the ids 1, 2, and so on. Dropping it stops them and deletes
/// their data.
#[must_use = "the nodes stop when this is dropped"]
pub struct Cluster<P: Service> {
    members: Vec<Member<P>>,
    addresses: Vec<String>,
    _directory: TempDir,
}

struct Member<P: Service> {
    builder: NodeBuilder<P>,
    node: Option<Node<P>>,
}

impl<P: Service> Cluster<P> {
    /// Starts `count` nodes, and returns when all are voters.
    ///
    /// # Errors
    ///
    /// `count` is zero, a node cannot start, or the cluster does not form within a minute.
    pub async fn start(count: usize) -> Result<Self>
    where
        P::Store: Default,
    {
        Self::start_with(count, P::Store::default, |builder| builder).await
    }

    /// As [`start`](Self::start). Each node gets a `store`, and `configure` adds its leader tasks, services
    /// and settings.
    ///
    /// # Errors
    ///
    /// As for `start`.
    pub async fn start_with<S: Into<P::Store>>(
        count: usize,
        store: impl Fn() -> S,
        configure: impl Fn(NodeBuilder<P>) -> NodeBuilder<P>,
    ) -> Result<Self> {
        if count == 0 {
            return Err(Failure::usage("a cluster needs at least one node"));
        }
        let directory = tempfile::tempdir()?;
        let ports = try_join_all((0..count).map(|_| free_port())).await?;
        let (listeners, addresses): (Vec<_>, Vec<_>) = ports.into_iter().unzip();
        let mut members = Vec::new();
        for ((id, address), listener) in (1_u64..).zip(&addresses).zip(listeners) {
            let builder =
                NodeBuilder::new(store(), P::PROFILE.name(), directory.path().join(id.to_string()), address);
            let builder = builder.id(id).initial_members((1..).zip(addresses.clone()));
            let builder = configure(builder.disk_reserve_bytes(0).log_segment_bytes(1 << 20));
            drop(listener);
            members.push(Member { node: Some(start(&builder).await?), builder });
        }
        for node in members.iter().filter_map(|member| member.node.as_ref()) {
            let wait = node.raft().wait(TIMEOUT);
            let all_vote =
                wait.membership("all nodes to vote", |now| now.voters().len() == count && !now.is_joint());
            all_vote.await.map_err(Failure::fatal)?;
        }
        Ok(Self { members, addresses, _directory: directory })
    }

    /// A new client of all nodes, with a timeout of a minute.
    pub fn client(&self) -> P::Client {
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        Connection::new(P::PROFILE, self.addresses.clone(), options).into()
    }

    /// The addresses of all nodes, in the order of their ids.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The node `id`, unless it is stopped or does not exist.
    pub fn node(&self, id: u64) -> Option<&Node<P>> {
        self.members.iter().filter_map(|member| member.node.as_ref()).find(|node| node.id() == id)
    }

    /// Waits for a running node that leads a quorum, and returns its id.
    ///
    /// # Errors
    ///
    /// There is none within a minute.
    pub async fn leader(&self) -> Result<u64> {
        let find = async {
            loop {
                for node in self.members.iter().filter_map(|member| member.node.as_ref()) {
                    let leads = || node.raft().metrics().latest().leader == Some(node.id());
                    if leads() && node.raft().read().await.is_ok() && leads() {
                        return node.id();
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, find).await.map_err(|_| Failure::fatal("no node leads a quorum"))
    }

    /// Shuts the node `id` down, if it runs, and keeps its data.
    ///
    /// # Errors
    ///
    /// There is no such node.
    pub async fn stop(&mut self, id: u64) -> Result<()> {
        if let Some(node) = self.member(id)?.node.take() {
            node.shutdown().await;
        }
        Ok(())
    }

    /// Stops the node `id`, if it runs, and starts it on its data. It may not have caught up when this
    /// returns.
    ///
    /// # Errors
    ///
    /// There is no such node, or it cannot start.
    pub async fn restart(&mut self, id: u64) -> Result<()> {
        self.stop(id).await?;
        let member = self.member(id)?;
        member.node = Some(start(&member.builder).await?);
        Ok(())
    }

    fn member(&mut self, id: u64) -> Result<&mut Member<P>> {
        let count = self.members.len();
        let found = (1..).zip(&mut self.members).find_map(|(own, member)| (id == own).then_some(member));
        found.ok_or_else(|| Failure::usage(format!("there is no node {id}: the ids are 1 to {count}")))
    }
}

impl<P: Service> fmt::Debug for Cluster<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// These nodes lose no data, so a sole voter need not wait for a message from its cluster.
async fn start<P: Service>(builder: &NodeBuilder<P>) -> Result<Node<P>> {
    let node = builder.start().await?;
    node.raft().skip_start_wait();
    Ok(node)
}

/// Binds a port that this process has not handed out before, because a stopped node does not hold its own.
async fn free_port() -> Result<(Listener, String)> {
    static USED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let first = fastrand::u16(PORTS);
    for port in (first..PORTS.end).chain(PORTS.start..first) {
        let is_unused = USED.lock().unwrap_or_else(PoisonError::into_inner).insert(port);
        if is_unused && let Ok(listener) = Listener::bind((Ipv4Addr::LOCALHOST, port)).await {
            let address = listener.local_addr()?.to_string();
            return Ok((listener, address));
        }
    }
    Err(Failure::fatal(format!("no loopback port in {PORTS:?} is free")))
}
