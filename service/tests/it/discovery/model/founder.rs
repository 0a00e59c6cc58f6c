//! Checks that a cluster which began with one node never gets a second history, whichever nodes lose their
//! disks or start first.
//!
//! A node keeps its command when it is wiped. An operator may change the first node's command while that node
//! has data, and undoes a change with which it does not start.

use std::collections::{BTreeMap, BTreeSet};

use super::ADDRESSES;
use super::founding::FoundsAlone;
use super::proto::Report;
use super::rules::{self, Probe, Probes, Step};

#[test]
fn wiped_first_node_founds_no_second_cluster() {
    let states = explore(Guards::All).unwrap();
    assert!(states.iter().any(|world| world.has_data == [true; 3]), "the cluster never grows");
}

#[test]
fn either_guard_alone_lets_the_first_node_found_a_second_cluster() {
    assert!(explore(Guards::GrowsAnyway).is_err() && explore(Guards::StartsAnyway).is_err());
}

#[test]
fn only_a_command_that_names_no_other_node_founds_alone() {
    let init = |count| (1..).zip(list(count)).collect::<BTreeMap<u64, String>>();
    assert_eq!(FoundsAlone::of("a", &list(1), &init(0), false), Some(FoundsAlone::Peers));
    assert_eq!(FoundsAlone::of("a", &[], &init(1), false), Some(FoundsAlone::Init));
    for (address, peers, members, forbids_bootstrap) in [
        ("a", 0, 0, false),
        ("a", 2, 0, false),
        ("a", 0, 2, false),
        ("b", 1, 0, false),
        ("b", 0, 1, false),
        ("a", 1, 0, true),
        ("a", 0, 1, true),
    ] {
        assert_eq!(FoundsAlone::of(address, &list(peers), &init(members), forbids_bootstrap), None);
    }
    let refusal = FoundsAlone::Init.growth_refusal(1);
    assert!(refusal.contains("--join in place of --init"), "{refusal}");
}

#[derive(Clone, Copy, PartialEq)]
enum Guards {
    All,
    GrowsAnyway,
    StartsAnyway,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    /// How many addresses the first node lists, and whether it is pinned. The others list all three.
    command: (usize, bool),
    is_running: [bool; 3],
    /// Whether each has the data of the one cluster.
    has_data: [bool; 3],
}

fn list(count: usize) -> Vec<String> {
    ADDRESSES[..count].iter().map(ToString::to_string).collect()
}

impl World {
    fn report(&self, node: usize) -> Report {
        let (listed, forbids_bootstrap) = if node == 0 { self.command } else { (3, false) };
        let has_data = self.has_data[node];
        Report {
            id: node as u64,
            address: ADDRESSES[node].into(),
            peers: list(listed),
            forbids_bootstrap,
            is_empty: !has_data,
            is_outsider: !has_data,
            // Any node with data may lead.
            is_leader: has_data,
            leader: has_data.then(|| ADDRESSES[node].into()),
            ..Report::default()
        }
    }

    fn founds_alone(&self, node: usize) -> Option<FoundsAlone> {
        let Report { address, peers, forbids_bootstrap, .. } = self.report(node);
        FoundsAlone::of(&address, &peers, &BTreeMap::new(), forbids_bootstrap)
    }

    /// The world after a round of the empty `node`.
    fn step(mut self, node: usize, guards: Guards) -> Result<Self, Self> {
        let own = self.report(node);
        let probe = |at: usize| {
            if self.is_running[at] { Probe::Up(self.report(at)) } else { Probe::Down(String::new()) }
        };
        let probes: Probes = own.peers.iter().cloned().zip((0..3).map(probe)).collect();
        match rules::decide(&own, None, &probes) {
            Step::Initialize(_) if self.has_data.contains(&true) => return Err(self),
            Step::Initialize(members) => members.keys().for_each(|id| self.has_data[*id as usize] = true),
            Step::Join(leader) => {
                let leader = ADDRESSES.iter().position(|address| *address == leader).unwrap();
                self.has_data[node] = guards == Guards::GrowsAnyway || self.founds_alone(leader).is_none();
            }
            Step::Abandon | Step::Wait(_) | Step::Blocked(_) => {}
        }
        Ok(self)
    }

    fn successors(self, guards: Guards) -> Result<Vec<Self>, Self> {
        let mut next = Vec::new();
        for node in 0..3 {
            let (mut toggled, mut wiped) = (self, self);
            toggled.is_running[node] ^= true;
            wiped.has_data[node] = false;
            next.extend([toggled, wiped]);
            if self.is_running[node] && !self.has_data[node] {
                next.push(self.step(node, guards)?);
            }
        }
        let members = self.has_data.iter().filter(|has_data| **has_data).count();
        let starts = |world: &Self| {
            guards == Guards::StartsAnyway
                || world.founds_alone(0).is_none_or(|command| command.check_member(0, members).is_ok())
        };
        let changed = [(1, false), (1, true), (3, false), (3, true)].map(|command| Self { command, ..self });
        next.extend(changed.into_iter().filter(|world| self.has_data[0] && starts(world)));
        Ok(next)
    }
}

/// All reachable states, or one in which a second cluster is founded.
fn explore(guards: Guards) -> Result<BTreeSet<World>, World> {
    let first = World { command: (1, false), is_running: [false; 3], has_data: [false; 3] };
    let (mut seen, mut pending) = (BTreeSet::from([first]), vec![first]);
    while let Some(world) = pending.pop() {
        pending.extend(world.successors(guards)?.into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(seen)
}
