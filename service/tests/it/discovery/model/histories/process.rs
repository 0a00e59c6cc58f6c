//! A node's process: it asks the product's guards, keeps their files, and fences.

use std::collections::{BTreeMap, BTreeSet};

use super::super::guards::{Action, Finding};
use super::super::pinned::check_directory;
use super::super::rivals::{Rivals, quorums_are_majorities};
use super::super::rules::responses;
use super::super::startup::Startup;
use super::oracle::Limit;
use super::world::{List, Pins, World, addresses};

#[derive(Clone, Default)]
pub(super) struct Files {
    pub(super) targets: BTreeSet<(usize, char)>,
    pub(super) source: Option<usize>,
    pub(super) former_members: List,
    pub(super) passed: Option<Vec<String>>,
    pub(super) refused: BTreeSet<Vec<String>>,
    pub(super) foreign: BTreeMap<String, String>,
    pub(super) last_peers: List,
    pub(super) is_fenced: bool,
}

pub(super) struct Process {
    rivals: Rivals,
    pub(super) list: List,
    pub(super) is_open: bool,
}

impl World {
    pub(super) fn spawn(&mut self, at: char) {
        let node = &self.nodes[&at];
        let (cluster, pin) = (node.cluster.to_string(), self.pin(at).map(|id| id.to_string()));
        if node.files.is_fenced
            || pin.as_ref().is_some_and(|pin| check_directory(Some(&cluster), pin).is_err())
        {
            return;
        }
        let is_restored = self.clusters[node.cluster].origin.is_some();
        let Some(list) = (if is_restored { self.check_restored(at) } else { Some(node.list.clone()) }) else {
            return;
        };
        let node = self.node(at);
        let rivals = Rivals {
            is_list_new: list != node.files.last_peers,
            is_pinned: pin.is_some(),
            ..Rivals::resume(node.files.foreign.clone(), &addresses(&list))
        };
        node.process = Some(Process { rivals, is_open: list.is_empty(), list });
        node.last_list = node.list.clone();
    }

    /// Returns the list with which the node starts, if it does.
    fn check_restored(&mut self, at: char) -> Option<List> {
        let (own, files) = (self.report(at), &self.nodes[&at].files);
        let checked = [vec![own.address.clone()], own.peers.clone()].concat();
        let startup = Startup {
            own,
            members: self.members(at),
            passed: files.passed.clone(),
            was_refused: files.refused.contains(&checked),
            former_members: addresses(&files.former_members),
            is_pinned: self.pin(at).is_some(),
        };
        let probes = self.probe(startup.addresses_to_probe());
        let claimants =
            responses(&probes).filter(|(_, it)| self.voters(it.cluster_id.parse().unwrap()).contains(&at));
        let Some(verdict) = startup.judge(&probes, &Vec::from_iter(claimants.map(|(at, _)| at)), true) else {
            self.node(at).files.passed = Some(checked);
            return Some(self.nodes[&at].list.clone());
        };
        self.log.push(format!("    {at} is refused for {:?}: {}", verdict.finding, verdict.detail));
        self.node(at).files.refused.extend(startup.is_final(verdict.finding).then_some(checked));
        Some(startup.list_despite_verdict(&probes)?.concat().chars().collect())
    }

    /// Runs a round of probes. Returns whether the node has opened or closed its gate, or has exited.
    pub(super) fn watch(&mut self, at: char) -> bool {
        let (own, members) = (self.report(at), self.members(at));
        if !own.is_suspended && quorums_are_majorities(&members, &own.peers) {
            return false;
        }
        let probes = self.probe(own.peers.clone());
        let node = self.node(at);
        let Some(process) = &mut node.process else { return false };
        let verdict = process.rivals.judge(&own, &members, &probes);
        node.files.foreign.clone_from(&process.rivals.foreign);
        if process.rivals.has_served {
            node.files.last_peers.clone_from(&process.list);
        }
        process.is_open = verdict.is_none();
        let Some(verdict) = verdict else { return own.is_suspended };
        if verdict.action == Action::Exit {
            (node.process, node.files.is_fenced) = (None, verdict.finding == Finding::Successor);
        }
        self.log.push(format!("    {at}: {:?} for {:?}", verdict.action, verdict.finding));
        !own.is_suspended || verdict.action == Action::Exit
    }

    /// Returns whether the node has fenced another.
    pub(super) fn fence(&mut self, at: char) -> bool {
        let node = &self.nodes[&at];
        let mut reached = List::new();
        for (cluster, target) in node.files.targets.iter().filter(|_| node.process.is_some()) {
            reached.extend(
                self.running(*cluster)
                    .iter()
                    .filter(|old| *old == target || node.running_list().contains(old)),
            );
        }
        for old in &reached {
            self.log.push(format!("    {at} fences {old}"));
            let source = self.nodes[old].cluster;
            let is_rehearsal = self.nodes[&at].mistaken_for.is_some_and(|it| it != source);
            if self.clusters[source].is_wanted && is_rehearsal && self.pins == Pins::None {
                self.limits.insert(Limit::FencingRehearsal);
            }
            let old = self.node(*old);
            (old.process, old.files.is_fenced) = (None, true);
        }
        !reached.is_empty()
    }
}
