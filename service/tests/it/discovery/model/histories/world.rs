//! Machines, their directories, and what the operator knows of each cluster.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::super::proto::{Ancestor, Report};
use super::super::rules::{Members, Probe, Probes};
use super::oracle::Limit;
use super::process::{Files, Process};

pub(super) const MACHINES: &str = "abcdefgh";

/// A letter stands for a machine and its address.
pub(super) type List = BTreeSet<char>;

/// Which nodes and clients the operator has pinned to the cluster that they are meant for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Pins {
    None,
    All,
}

pub(super) struct World {
    pub(super) pins: Pins,
    pub(super) rng: Rng,
    /// A cluster's id is its index.
    pub(super) clusters: Vec<Cluster>,
    pub(super) nodes: BTreeMap<char, Node>,
    pub(super) log: Vec<String>,
    pub(super) limits: BTreeSet<Limit>,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) voters: BTreeMap<u64, char>,
    /// The operator's `--peers`, which keeps retired machines until it is corrected.
    pub(super) list: List,
    /// The members in its latest backup.
    pub(super) backup: List,
    pub(super) origin: Option<usize>,
    /// Whether the operator has neither replaced it nor shut it down.
    pub(super) is_wanted: bool,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) cluster: usize,
    pub(super) list: List,
    /// The list with which it has last run.
    pub(super) last_list: List,
    pub(super) files: Files,
    pub(super) process: Option<Process>,
    /// Whether it starts when its machine boots.
    pub(super) is_enabled: bool,
    /// For a stray: the cluster whose clients have this machine among their endpoints.
    pub(super) mistaken_for: Option<usize>,
    /// Whether the operator has pinned a stray to the id that `restore` has printed, instead of that
    /// cluster's.
    pub(super) has_own_pin: bool,
    /// The limit that the node has reached with its present list.
    pub(super) limit: Option<Limit>,
    /// The lists with which it has reached [`Limit::ListGainsOldCluster`].
    pub(super) gaining_lists: BTreeSet<List>,
}

impl Node {
    /// The list of its process, which may omit addresses.
    pub(super) fn running_list(&self) -> &List {
        self.process.as_ref().map_or(&self.list, |process| &process.list)
    }
}

impl World {
    pub(super) fn new(seed: u64, pins: Pins) -> Self {
        let (clusters, nodes, log, limits) = Default::default();
        Self { pins, rng: Rng::with_seed(seed), clusters, nodes, log, limits }
    }

    pub(super) fn node(&mut self, at: char) -> &mut Node {
        self.nodes.get_mut(&at).unwrap()
    }

    /// The node's `--require-cluster-id`.
    pub(super) fn pin(&self, at: char) -> Option<usize> {
        let node = &self.nodes[&at];
        (self.pins == Pins::All)
            .then(|| node.mistaken_for.filter(|_| !node.has_own_pin).unwrap_or(node.cluster))
    }

    pub(super) fn machines(&self, select: impl Fn(&Node) -> bool) -> List {
        self.nodes.iter().filter(|(_, node)| select(node)).map(|(at, _)| *at).collect()
    }

    pub(super) fn running(&self, cluster: usize) -> List {
        self.machines(|node| node.cluster == cluster && node.process.is_some())
    }

    pub(super) fn voters(&self, cluster: usize) -> List {
        self.clusters[cluster].voters.values().copied().collect()
    }

    pub(super) fn leader(&self, cluster: usize) -> Option<char> {
        let running = self.running(cluster);
        running.first().copied().filter(|_| self.clusters[cluster].voters.len() < 2 * running.len())
    }

    pub(super) fn serves(&self, at: char) -> bool {
        let node = &self.nodes[&at];
        node.process.as_ref().is_some_and(|process| process.is_open) && self.leader(node.cluster).is_some()
    }

    pub(super) fn report(&self, at: char) -> Report {
        let node = &self.nodes[&at];
        let leader = node.process.as_ref().and_then(|_| self.leader(node.cluster));
        let ancestor =
            |(id, at): &(usize, char)| Ancestor { cluster_id: id.to_string(), address: (*at).into() };
        Report {
            id: node.id,
            address: at.into(),
            peers: addresses(node.running_list()),
            cluster_id: node.cluster.to_string(),
            is_leader: leader == Some(at),
            leader: leader.map(String::from),
            ancestors: node.files.targets.iter().map(ancestor).collect(),
            sources: node.files.source.iter().map(ToString::to_string).collect(),
            voters: self.clusters[node.cluster].voters.keys().copied().collect(),
            is_suspended: node.process.as_ref().is_none_or(|process| !process.is_open),
            ..Report::default()
        }
    }

    pub(super) fn members(&self, at: char) -> Members {
        let cluster = self.nodes[&at].cluster;
        let voters = &self.clusters[cluster].voters;
        let active = if self.leader(cluster) == Some(at) { self.running(cluster) } else { [at].into() };
        Members {
            nodes: voters.iter().map(|(id, at)| (*id, (*at).into())).collect(),
            voters: voters.keys().copied().collect(),
            active: active.iter().map(|at| self.nodes[at].id).collect(),
            ..Members::default()
        }
    }

    pub(super) fn probe(&self, addresses: impl IntoIterator<Item = String>) -> Probes {
        let probe = |address: String| {
            let at = address.parse().unwrap();
            let is_up = self.nodes.get(&at).is_some_and(|node| node.process.is_some());
            (address, if is_up { Probe::Up(self.report(at)) } else { Probe::Down(String::new()) })
        };
        addresses.into_iter().map(probe).collect()
    }
}

pub(super) fn addresses(list: &List) -> Vec<String> {
    list.iter().copied().map(String::from).collect()
}
