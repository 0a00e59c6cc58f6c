//! Checks that `/ready` lets a stopped cluster start one node at a time, whatever else its list has.

use std::collections::BTreeMap;

use super::proto::{Links, Report};
use super::ready::{Facts, awaits_other_nodes};
use super::rules::{Members, Probe};

const RETIRED: &str = "retired";

#[test]
fn ordered_restart_reaches_the_last_node_beside_a_standby_and_a_retired_machine() {
    let other = Report { cluster_id: "other".into(), leader: Some(RETIRED.into()), ..Report::default() };
    let failures = [Probe::Down, Probe::Silent, Probe::Rejected].map(|kind| Some(kind(String::new())));
    for retired in failures.into_iter().chain([Some(Probe::Up(other)), None]) {
        for count in 4..=6 {
            for standby in (0..count).map(Some).chain([None]) {
                for started in 1..=count {
                    let start = Start { count, standby, started, retired: retired.clone() };
                    assert!((0..started).all(|id| start.is_ready(id)), "{start:?}");
                }
            }
        }
    }
}

#[test]
fn new_learner_is_not_ready_in_place_of_a_missing_voter() {
    let facts = Start { count: 4, standby: Some(2), started: 3, retired: None }.facts(2, 0);
    assert!(!facts.awaits_last_node(&facts.objections()[0], true));
}

#[test]
fn missing_voter_that_is_not_listed_is_not_awaited() {
    let mut facts = Start { count: 4, standby: None, started: 3, retired: None }.facts(2, 0);
    facts.own.peers.pop();
    assert!(!facts.awaits_last_node(&facts.objections()[0], false));
}

#[test]
fn node_is_not_ready_if_its_cluster_has_a_leader_at_an_address_that_it_only_lists() {
    let leader = Report { leader: Some(RETIRED.into()), ..Report::default() };
    assert!(!Start { count: 3, standby: None, started: 1, retired: Some(Probe::Up(leader)) }.is_ready(0));
}

/// The members start in the order of their ids, which are also their addresses.
#[derive(Debug)]
struct Start {
    count: u64,
    standby: Option<u64>,
    started: u64,
    /// What responds at a listed address that no member has, if the list has one.
    retired: Option<Probe>,
}

impl Start {
    fn is_ready(&self, id: u64) -> bool {
        let members = self.members();
        let running = Vec::from_iter(members.voters.range(..self.started).copied());
        if members.voters.len() < 2 * running.len() {
            let facts = self.facts(id, running[0]);
            return facts.objections().iter().all(|objection| facts.awaits_last_node(objection, false));
        }
        let retired = self.retired.clone().map(|probe| (RETIRED.into(), probe));
        let probes = (0..self.count).map(|id| (id.to_string(), self.probe(id))).chain(retired);
        awaits_other_nodes(&self.report(id), &members, &probes.collect())
    }

    fn members(&self) -> Members {
        let nodes = (0..self.count).map(|id| (id, id.to_string())).collect();
        let voters = (0..self.count).filter(|id| Some(*id) != self.standby).collect();
        Members { nodes, voters, ..Members::default() }
    }

    fn report(&self, id: u64) -> Report {
        let retired = self.retired.as_ref().map(|_| RETIRED.into());
        let peers = (0..self.count).map(|id| id.to_string()).chain(retired).collect();
        let links = Some(Links { reached: (0..self.started).collect(), ..Links::default() });
        Report { id, address: id.to_string(), peers, links, ..Report::default() }
    }

    fn probe(&self, id: u64) -> Probe {
        if id < self.started { Probe::Up(self.report(id)) } else { Probe::Down(String::new()) }
    }

    fn facts(&self, id: u64, leader: u64) -> Facts {
        let members = self.members();
        Facts {
            own: self.report(id),
            leader,
            is_settled: true,
            awaits_zone: false,
            first_zones: BTreeMap::new(),
            probes: members.voters.iter().map(|id| (*id, self.probe(*id))).collect(),
            members,
        }
    }
}
