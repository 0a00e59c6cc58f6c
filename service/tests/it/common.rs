//! The application of all tests, and a cluster of its nodes. Each further application compiles the driver
//! again.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use openconsensus_harness::free_addresses;
use openconsensus_service::{
    Admin, Application, BoxError, ClientOptions, InMemory, Node, NodeBuilder, Stamp, State,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// Far above what any step needs, so that a loaded machine fails no test.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counters(pub(crate) BTreeMap<String, i64>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) name: String,
    pub(crate) amount: i64,
}

pub(crate) fn add(name: &str, amount: i64) -> Add {
    Add { name: name.into(), amount }
}

impl State for Counters {
    type Command = Add;
    type Response = i64;

    fn apply(&mut self, Add { name, amount }: &Add, _: Stamp) -> i64 {
        let sum = self.0.entry(name.clone()).or_default();
        *sum += amount;
        *sum
    }
}

impl Application for Counters {
    const NAME: &str = "counters";
    type Store = InMemory<Self>;
    type Query = String;
    type Output = i64;

    fn query(state: &Self, name: String) -> Result<i64, BoxError> {
        state.0.get(&name).copied().ok_or_else(|| format!("there is no counter {name}").into())
    }
}

/// A builder whose node needs little disk space.
pub(crate) fn builder(dir: &Path, address: &str) -> NodeBuilder<Counters> {
    Node::builder("test", dir, address).disk_reserve_bytes(0).log_segment_bytes(1 << 20)
}

pub(crate) fn addresses(count: usize) -> Vec<String> {
    free_addresses(count).unwrap().iter().map(ToString::to_string).collect()
}

pub(crate) fn options() -> ClientOptions {
    ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() }
}

/// Nodes with the ids 1, 2, and so on.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node<Counters>>,
    pub(crate) addresses: Vec<String>,
    _dir: TempDir,
}

impl Cluster {
    /// Returns when all nodes are voters.
    pub(crate) async fn start(
        count: u64,
        configure: impl Fn(NodeBuilder<Counters>) -> NodeBuilder<Counters>,
    ) -> Self {
        let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(count as usize));
        let mut nodes = Vec::new();
        for (id, address) in (1..).zip(&addresses) {
            let builder = builder(&dir.path().join(format!("{id}")), address).id(id);
            nodes.push(
                configure(builder.initial_members((1..).zip(addresses.clone()))).start().await.unwrap(),
            );
        }
        nodes[0].raft().skip_start_wait();
        for node in &nodes {
            let wait = node.raft().wait(TIMEOUT);
            let all_vote = wait.membership("all nodes to vote", |members| {
                members.voters().len() == nodes.len() && !members.is_joint()
            });
            all_vote.await.unwrap();
        }
        Self { nodes, addresses, _dir: dir }
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new(self.addresses.clone(), options())
    }

    pub(crate) async fn shutdown(self) {
        for node in self.nodes {
            node.shutdown().await;
        }
    }
}
