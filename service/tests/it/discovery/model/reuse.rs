//! Tries the check of a starting node on used directories, and on clusters whose former machines were reused.
//!
//! A letter stands for an address, and a word for a list.

use super::proto::{Ancestor, Report};
use super::rivals::Rivals;
use super::rules::{Members, Probe, Probes};

#[test]
fn used_machine_that_is_added_to_a_cluster_does_not_serve() {
    for (running, list) in [("abc", "abcd"), ("ab", "abcd"), ("abc", "abcde"), ("abc", "abc"), ("a", "ad")] {
        let live = cluster("live", running, running);
        assert!(!serves("d", list, &live), "a single node with {list}, beside {running}");
        assert!(!serves("dxy", list, &live), "a node of a stopped cluster with {list}, beside {running}");
    }
}

#[test]
fn member_of_a_moved_or_shrunk_cluster_serves_whichever_nodes_run() {
    for voters in ["de", "def"] {
        let list = format!("abc{voters}");
        for reused in ["a", "ab", "abc"] {
            for running in (1..=voters.len()).map(|first| &voters[first..]) {
                let nodes = [cluster("new", reused, reused), cluster("own", running, &list)].concat();
                assert!(serves(voters, &list, &nodes), "{voters} with {running} running, beside {reused}");
            }
        }
    }
}

#[test]
fn first_node_of_a_move_serves_with_its_first_list() {
    for list in ["abcde", "def"] {
        assert!(serves("def", "abcd", &[cluster("new", "abc", "abc"), cluster("own", "e", list)].concat()));
    }
}

#[test]
fn last_node_of_a_cluster_serves_unless_one_cluster_has_most_of_its_former_machines() {
    assert!(serves("d", "abd", &cluster("new", "a", "a")));
    assert!(serves("d", "abd", &[cluster("new", "a", "a"), cluster("drill", "b", "b")].concat()));
    assert!(!serves("d", "abd", &cluster("new", "ab", "ab")));
}

#[test]
fn restored_node_leaves_its_ancestor_to_fencing() {
    assert!(serves("d", "abd", &cluster("ancestor", "ab", "abd")));
}

#[test]
fn cluster_that_stops_responding_counts_until_its_addresses_are_empty() {
    let mut seen = Rivals::default();
    let mut live = cluster("live", "abc", "abc");
    assert!(!passes(&mut seen, "d", "abcd", &live));
    assert!(!passes(&mut seen, "d", "abcd", &[]));
    for node in &mut live {
        node.is_empty = true;
    }
    assert!(passes(&mut seen, "d", "abcd", &live));
}

#[test]
fn cluster_counts_after_a_restart_unless_its_addresses_are_unlisted_or_those_of_members() {
    for (voters, list, serves) in [("d", "abcd", false), ("d", "de", true), ("abcd", "abcd", true)] {
        let mut seen = Rivals::default();
        assert!(!passes(&mut seen, voters, "abcd", &cluster("live", "abc", "abc")));
        let listed = Vec::from_iter(list.chars().map(String::from));
        let mut resumed = Rivals::resume(seen.foreign, &listed);
        assert_eq!(passes(&mut resumed, voters, list, &[]), serves, "{voters} with {list}");
    }
}

#[test]
fn confirmation_outranks_a_new_list_only_if_that_has_a_running_member() {
    for (is_list_new, list, serves) in [(false, "abcd", true), (true, "abcd", false), (true, "abcde", true)] {
        let own = Report { leader: Some("e".into()), ..cluster("own", "d", list).remove(0) };
        let nodes = [cluster("live", "abc", "abc"), cluster("own", "e", "def")].concat();
        let listed = nodes.into_iter().filter(|node| list.contains(&node.address));
        let probes = listed.map(|node| (node.address.clone(), Probe::Up(node))).collect();
        let verdict = Rivals { is_list_new, ..Rivals::default() }.judge(&own, &members("def"), &probes);
        assert_eq!(verdict.is_none(), serves, "{list}, new: {is_list_new}");
    }
}

fn members(voters: &str) -> Members {
    Members {
        nodes: voters.chars().map(|at| (at.into(), at.into())).collect(),
        voters: voters.chars().map(u64::from).collect(),
        ..Members::default()
    }
}

fn cluster(id: &str, running: &str, list: &str) -> Vec<Report> {
    let node = |at: char| Report {
        id: at.into(),
        address: at.into(),
        cluster_id: id.into(),
        peers: list.chars().map(String::from).collect(),
        ..Report::default()
    };
    running.chars().map(node).collect()
}

/// Whether node `d` of the cluster `own`, which has these `voters`, serves if it starts beside the `others`.
fn serves(voters: &str, list: &str, others: &[Report]) -> bool {
    passes(&mut Rivals::default(), voters, list, others)
}

fn passes(seen: &mut Rivals, voters: &str, list: &str, others: &[Report]) -> bool {
    let mut own = cluster("own", "d", list).remove(0);
    own.voters = members(voters).voters.into_iter().collect();
    own.ancestors.push(Ancestor { cluster_id: "ancestor".into(), address: String::new() });
    let mut probes: Probes = list.chars().map(|at| (at.into(), Probe::Down(String::new()))).collect();
    probes.extend(others.iter().chain([&own]).map(|node| (node.address.clone(), Probe::Up(node.clone()))));
    seen.judge(&own, &members(voters), &probes).is_none()
}
