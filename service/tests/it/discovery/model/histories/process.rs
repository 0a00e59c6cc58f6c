//! A node's process: it asks the product's guards, keeps their files, and fences.

use std::collections::{BTreeMap, BTreeSet};

use super::super::guards::{Action, Finding};
use super::super::rivals::{Rivals, quorums_are_majorities};
use super::super::rules::responses;
use super::super::startup::Startup;
use super::oracle::Limit;
use super::world::{List, World, addresses};

#[derive(Clone, Default)]
pub(super) struct Files {
    pub(super) targets: BTreeSet<(usize, char)>,
    pub(super) source: Option<usize>,
    pub(super) former_members: List,
    pub(super) passed: Option<Vec<String>>,
    pub(super) refused: BTreeSet<Vec<String>>,
    pub(super) foreign: BTreeMap<String, String>,
    pub(super) is_fenced: bool,
}

pub(super) struct Process {
    rivals: Rivals,
    pub(super) is_open: bool,
}

impl World {
    pub(super) fn spawn(&mut self, at: char) {
        let node = &self.nodes[&at];
        if node.files.is_fenced || self.clusters[node.cluster].origin.is_some() && !self.passes_check(at) {
            return;
        }
        let node = self.node(at);
        let rivals = Rivals::resume(node.files.foreign.clone(), &addresses(&node.list));
        node.process = Some(Process { rivals, is_open: node.list.is_empty() });
        node.last_list = node.list.clone();
    }

    fn passes_check(&mut self, at: char) -> bool {
        let (own, files) = (self.report(at), &self.nodes[&at].files);
        let checked = [vec![own.address.clone()], own.peers.clone()].concat();
        let startup = Startup {
            own,
            members: self.members(at),
            passed: files.passed.clone(),
            was_refused: files.refused.contains(&checked),
            former_members: addresses(&files.former_members),
        };
        let probes = self.probe(startup.addresses_to_probe());
        let claimants =
            responses(&probes).filter(|(_, it)| self.voters(it.cluster_id.parse().unwrap()).contains(&at));
        let Some(verdict) = startup.judge(&probes, &Vec::from_iter(claimants.map(|(at, _)| at)), true) else {
            self.node(at).files.passed = Some(checked);
            return true;
        };
        self.log.push(format!("    {at} exits for {:?}: {}", verdict.finding, verdict.detail));
        self.node(at).files.refused.extend(startup.is_final(verdict.finding).then_some(checked));
        false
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
                self.running(*cluster).iter().filter(|old| *old == target || node.list.contains(old)),
            );
        }
        for old in &reached {
            self.log.push(format!("    {at} fences {old}"));
            let source = self.nodes[old].cluster;
            if self.clusters[source].is_wanted && self.nodes[&at].mistaken_for.is_some_and(|it| it != source)
            {
                self.limits.insert(Limit::FencingRehearsal);
            }
            let old = self.node(*old);
            (old.process, old.files.is_fenced) = (None, true);
        }
        !reached.is_empty()
    }
}
