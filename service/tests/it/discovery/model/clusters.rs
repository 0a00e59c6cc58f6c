//! Checks that at most one cluster serves, for every placement of restored, recovered and unrelated clusters
//! on one list.

use std::collections::BTreeSet;

use super::guards::Finding;
use super::proto::{Ancestor, Report};
use super::rivals::Rivals;
use super::rules::{Members, Probe, Probes};

/// Each cluster, and the one that it fences. `a` and `b` were restored from `old`, and `c` from `a`.
const CLUSTERS: [(&str, &str); 4] = [("old", ""), ("a", "old"), ("b", "old"), ("c", "a")];

#[test]
fn at_most_one_cluster_serves_on_three_addresses() {
    check(3);
}

#[test]
#[ignore = "needs some seconds"]
fn at_most_one_cluster_serves_on_four_or_five_addresses() {
    check(4);
    check(5);
}

#[test]
fn rival_that_stops_responding_counts_until_its_address_is_empty() {
    let world = |clusters: [_; 3]| World { clusters: clusters.into(), absent_voters: 0 };
    let (own, mut rivals) = (world([Some(1), None, None]).report(0), Rivals::default());
    let members = world([Some(1), None, None]).members(1);
    let mut serves = |probes: Probes| rivals.judge(&own, &members, &probes).is_none();
    assert!(serves(world([Some(1), None, None]).probes()));
    assert!(!serves(world([Some(1), Some(2), None]).probes()));
    assert!(!serves(world([Some(1), None, None]).probes()));
    assert!(serves([("1".into(), Probe::Up(Report { is_empty: true, ..Report::default() }))].into()));
}

#[test]
fn other_cluster_stops_only_an_unconfirmed_node_that_it_lists() {
    // The other cluster, at 2, has each possible list.
    for (second, listed) in [None, Some(1)].into_iter().flat_map(|it| (0..16).map(move |listed| (it, listed)))
    {
        let world = World { clusters: vec![Some(1), second, Some(2), None], absent_voters: 0 };
        let peers = world.addresses().filter(|at| listed & 1 << at != 0).map(|at| at.to_string()).collect();
        let (mut rivals, mut probes) = (Rivals::default(), world.probes());
        for probe in [Probe::Up(Report { peers, ..world.report(2) }), Probe::Down(String::new())] {
            probes.insert("2".into(), probe);
            let verdict = rivals.judge(&world.report(0), &world.members(1), &probes);
            assert_eq!(verdict.is_none(), second.is_some() || listed % 2 == 0, "{listed:04b}: {verdict:?}");
            // The node warns of what it has seen.
            assert!(rivals.seen.contains_key("2") || matches!(probes["2"], Probe::Down(_)), "{listed:04b}");
        }
    }
}

#[test]
fn two_clusters_of_two_on_one_list_both_stop_even_before_their_elections() {
    for (at, cluster) in [(0, 1), (2, 2)] {
        let world = World { clusters: vec![Some(1), Some(1), Some(2), Some(2)], absent_voters: 0 };
        let electing = |at: usize| (at.to_string(), Probe::Up(Report { leader: None, ..world.report(at) }));
        let probes = world.addresses().map(electing).collect();
        let verdict = Rivals::default().judge(&world.report(at), &world.members(cluster), &probes);
        assert_eq!(verdict.unwrap().finding, Finding::SharedList);
    }
}

#[test]
fn rival_that_is_gone_does_not_stop_a_cluster_that_shrinks_to_one_node() {
    let mut rivals = Rivals::default();
    for clusters in [vec![Some(1), Some(1), Some(2), None], vec![Some(1), None, None, None]] {
        let world = World { clusters, absent_voters: 0 };
        assert!(rivals.judge(&world.report(0), &world.members(1), &world.probes()).is_none());
    }
}

#[test]
fn node_outside_its_list_yields_to_the_cluster_with_that_list() {
    let world = World { clusters: vec![Some(1); 3], absent_voters: 0 };
    let own = Report { address: "3".into(), cluster_id: "b".into(), ..world.report(0) };
    let mut rivals = Rivals { has_served: true, ..Rivals::default() };
    assert!(rivals.judge(&own, &Members::default(), &world.probes()).is_some());
}

struct World {
    /// The cluster of the node at each address, if one runs.
    clusters: Vec<Option<usize>>,
    /// Each cluster has up to this many further voters, whose addresses it has lost.
    absent_voters: usize,
}

impl World {
    fn addresses(&self) -> impl Iterator<Item = usize> + Clone {
        0..self.clusters.len()
    }

    fn members(&self, cluster: usize) -> Members {
        let (present, absent): (Vec<_>, Vec<_>) =
            self.addresses().partition(|at| self.clusters[*at] == Some(cluster));
        let voters: BTreeSet<u64> =
            present.iter().chain(absent.iter().take(self.absent_voters)).map(|at| *at as u64).collect();
        let (nodes, active) =
            (voters.iter().map(|id| (*id, id.to_string())), present.iter().map(|at| *at as u64));
        Members { nodes: nodes.collect(), voters, active: active.collect(), ..Members::default() }
    }

    fn has_quorum(&self, cluster: usize) -> bool {
        let members = self.members(cluster);
        members.voters.len() < 2 * members.active.len()
    }

    fn report(&self, at: usize) -> Report {
        let cluster = self.clusters[at].unwrap();
        let (own, ancestor) = CLUSTERS[cluster];
        Report {
            id: at as u64,
            voters: self.members(cluster).voters.into_iter().collect(),
            is_leader: self.has_quorum(cluster) && !self.clusters[..at].contains(&Some(cluster)),
            address: at.to_string(),
            peers: self.addresses().map(|at| at.to_string()).collect(),
            cluster_id: own.into(),
            leader: self.has_quorum(cluster).then(String::new),
            ancestors: vec![Ancestor { cluster_id: ancestor.into(), address: String::new() }],
            ..Report::default()
        }
    }

    fn probes(&self) -> Probes {
        let probe =
            |at: usize| self.clusters[at].map_or(Probe::Down(String::new()), |_| Probe::Up(self.report(at)));
        self.addresses().map(|at| (at.to_string(), probe(at))).collect()
    }
}

fn check(addresses: u32) {
    let choices = CLUSTERS.len() + 1;
    for (number, absent_voters) in
        (0..choices.pow(addresses)).flat_map(|number| [0, 1, 2].map(|absent| (number, absent)))
    {
        let clusters = (0..addresses).map(|at| (number / choices.pow(at) % choices).checked_sub(1)).collect();
        let world = World { clusters, absent_voters };
        let (probes, present) =
            (world.probes(), BTreeSet::from_iter(world.clusters.iter().flatten().copied()));
        let mut serving = BTreeSet::new();
        for (at, cluster) in world.addresses().filter_map(|at| Some((at, world.clusters[at]?))) {
            let own = world.report(at);
            let mut rivals = Rivals { has_served: true, ..Rivals::default() };
            let finding = rivals.judge(&own, &world.members(cluster), &probes).map(|verdict| verdict.finding);
            let has_descendant = present.iter().any(|other| CLUSTERS[*other].1 == own.cluster_id);
            assert_eq!(finding == Some(Finding::Successor), has_descendant, "{:?}", world.clusters);
            assert!(finding.is_none() || 1 < present.len(), "{:?}", world.clusters);
            if finding.is_none() && world.has_quorum(cluster) {
                serving.insert(cluster);
            }
        }
        assert!(serving.len() <= 1, "{serving:?} serve in {:?}, with {absent_voters} absent", world.clusters);
    }
}
