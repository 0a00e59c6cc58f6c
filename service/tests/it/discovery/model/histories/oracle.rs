//! The two properties, and their limits. It judges by what runs where, and never asks a guard.

use super::operations::Outcome;
use super::world::{List, Pins, World};

/// A history that looks the same to a node as another, in which the opposite decision is right. The table
/// "What no guard can tell apart", in the README of the guards, has each pair. None excuses a pinned node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// A restored node knows no address of a present member, and serves.
    UnknownMembers,
    /// A used machine finds the live cluster at no more than half of its other addresses, and serves.
    MostlyStaleList,
    /// A used machine lists a member of its old cluster, which confirms it, and serves.
    UsedQuorum,
    /// A single node stops, because it lists another cluster that lists it too, or that has most of its list.
    /// Of two single nodes that list each other, the first to boot serves until it sees the other.
    SingleNode,
    /// Two clusters of several nodes have the same list, and stop.
    SameList,
    /// A restored cluster's list gains machines on which the old one serves, and its nodes exit.
    ListGainsOldCluster,
    /// A single node has taken a member's address with `--no-fence`, and exits once the old quorum is back.
    UnfencedQuorum,
    /// A rehearsal without `--no-fence` runs with a list into which its source grows, and fences it.
    FencingRehearsal,
}

impl World {
    /// The first property.
    pub(super) fn check_clients(&mut self) -> Outcome {
        for (at, node) in &self.nodes {
            let Some(cluster) = node.mistaken_for.filter(|_| self.serves(*at)) else { continue };
            if self.pin(*at).is_some_and(|pin| pin != cluster) {
                // A client with the id of `cluster` rejects it.
                continue;
            }
            let lists_member = 1 < self.running(node.cluster).len()
                && self.voters(node.cluster).iter().any(|it| it != at && node.list.contains(it));
            let limit =
                if lists_member && self.pins == Pins::None { Some(Limit::UsedQuorum) } else { node.limit };
            self.limits
                .insert(limit.ok_or_else(|| format!("the stray {at} serves the clients of {cluster}"))?);
        }
        Ok(())
    }

    /// The second property. At a limit, the manual's remedy must work: a restart with only the members
    /// listed, after an unfenced old cluster has been shut down.
    pub(super) fn check_availability(&mut self) -> Outcome {
        let members = self.machines(|node| self.clusters[node.cluster].is_wanted);
        for at in &members {
            let node = &self.nodes[at];
            if let Some(limit) = node.limit.filter(|_| !node.process.as_ref().is_some_and(|it| it.is_open)) {
                self.limits.insert(limit);
                self.start(*at, self.voters(node.cluster))?;
            }
        }
        for at in &members {
            let node = &self.nodes[at];
            let has_exited_alone =
                node.process.is_none() && self.voters(node.cluster).len() == 1 && self.pins == Pins::None;
            if let Some(old) =
                node.files.source.filter(|old| has_exited_alone && self.voters(*old).contains(at))
            {
                self.limits.insert(Limit::UnfencedQuorum);
                self.shut_down(old)?;
                // The node's message asks for this, if it has moved or has a new address in its list.
                self.node(*at).files.refused.clear();
                self.start(*at, [*at].into())?;
            }
        }
        let stopped = members.into_iter().find(|at| !self.serves(*at));
        stopped.map_or(Ok(()), |at| Err(format!("the member {at} does not serve")))
    }

    /// A pinned member that has served, or one of a cluster of several, must not even exit once, since no
    /// service manager restarts it then.
    pub(super) fn check_started(&self, at: char) -> Outcome {
        let (node, cluster) = (&self.nodes[&at], &self.clusters[self.nodes[&at].cluster]);
        let is_unchecked = cluster.origin.is_some() && node.files.passed.is_none();
        let may_exit =
            cluster.voters.len() == 1 && (self.pins == Pins::None || is_unchecked) || node.limit.is_some();
        let must_run = cluster.is_wanted && node.mistaken_for.is_none() && !may_exit;
        if must_run && node.process.is_none() { Err(format!("the member {at} exits")) } else { Ok(()) }
    }

    pub(super) fn note_limit_of_start(&mut self, at: char) {
        let node = &self.nodes[&at];
        let Some(live) = node.mistaken_for else {
            let is_repeated = node.gaining_lists.contains(&node.list) && !self.is_vouched_for(at);
            let gains = is_repeated || self.gains_old_cluster(at);
            let node = self.node(at);
            node.limit.take_if(|limit| *limit == Limit::ListGainsOldCluster);
            if gains {
                node.gaining_lists.insert(node.list.clone());
                node.limit = Some(Limit::ListGainsOldCluster);
            }
            return;
        };
        let members = &self.voters(live) - &self.machines(|node| node.cluster != live);
        let limit = if self.voters(live).contains(&at) {
            members.is_disjoint(&(&node.list | &node.files.former_members)).then_some(Limit::UnknownMembers)
        } else {
            let knows_origin =
                self.clusters[node.cluster].origin == Some(live) && !members.is_disjoint(&self.gained(at));
            let is_listed_by_single =
                members.len() == 1 && members.iter().all(|it| self.nodes[it].list.contains(&at));
            let stale = (!has_most(&members, &node.list)).then_some(Limit::MostlyStaleList);
            stale.or(is_listed_by_single.then_some(Limit::SingleNode)).filter(|_| !knows_origin)
        };
        self.node(at).limit = limit.or(node.limit);
    }

    pub(super) fn note_limits_of_lists(&mut self) {
        for node in self.nodes.values_mut().filter(|node| node.mistaken_for.is_none()) {
            node.limit
                .take_if(|limit| *limit == Limit::SingleNode && 1 < self.clusters[node.cluster].voters.len());
        }
        for at in self.machines(|node| self.clusters[node.cluster].is_wanted && node.limit.is_none()) {
            let node = &self.nodes[&at];
            let listed = node.list.iter().filter_map(|at| self.nodes.get(at));
            let mut others = listed.filter(|other| other.cluster != node.cluster && other.process.is_some());
            let limit = if self.clusters[node.cluster].voters.len() == 1 {
                others
                    .any(|it| it.list.contains(&at) || has_most(&self.running(it.cluster), &node.list))
                    .then_some(Limit::SingleNode)
            } else {
                others
                    .any(|it| it.list == node.list && 1 < self.running(it.cluster).len())
                    .then_some(Limit::SameList)
            };
            self.node(at).limit = limit;
        }
    }

    fn gains_old_cluster(&self, at: char) -> bool {
        let node = &self.nodes[&at];
        let old = node.files.targets.iter().map(|(old, _)| *old).chain(node.files.source);
        let mut found = old
            .filter(|old| self.leader(*old).is_some())
            .map(|old| (old, &self.gained(at) & &self.running(old)));
        let needs_quorum = node.files.source.is_some() && 1 < self.voters(node.cluster).len();
        !self.is_vouched_for(at)
            && found.any(|(old, nodes)| {
                if needs_quorum { self.voters(old).len() < 2 * nodes.len() } else { !nodes.is_empty() }
            })
    }

    /// Whether other members run, and have the same addresses already.
    fn is_vouched_for(&self, at: char) -> bool {
        let others = self.running(self.nodes[&at].cluster);
        let is_listed = |new: &char| others.iter().any(|other| self.nodes[other].list.contains(new));
        !others.is_empty() && self.gained(at).iter().all(is_listed)
    }

    /// The addresses that the node has not listed in its last run, other than those of members. A single node
    /// with any such address may be a used machine, so its whole list counts.
    fn gained(&self, at: char) -> List {
        let node = &self.nodes[&at];
        let others = &node.list - &self.voters(node.cluster);
        let gained = &others - &node.last_list;
        if self.voters(node.cluster).len() == 1 && !gained.is_empty() { others } else { gained }
    }
}

/// Whether `machines` are more than half of the other addresses in a node's `list`.
fn has_most(machines: &List, list: &List) -> bool {
    list.len() <= 2 * (machines & list).len()
}
