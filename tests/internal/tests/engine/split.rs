//! Groups created by a split, which start with a designated leader.

use openconsensus::wire::Body;
use openconsensus::{Config, RoleName};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Outcome, split_off};

/// Three nodes that have never run. Node 1 is the designated leader.
fn new_group() -> Cluster {
    let mut cluster = Cluster::empty(Config::default());
    cluster.place_split_off(&split_off(3));
    cluster
}

#[test]
fn split_group_starts_without_election() {
    let mut cluster = new_group();
    (1..=3).for_each(|id| cluster.restart(id));
    let has_vote_request =
        |cluster: &Cluster| cluster.letters().any(|msg| matches!(msg.body(), Some(Body::VoteRequest { .. })));
    assert!(
        cluster.is_leader(1) && cluster.term(1) == 2 && !has_vote_request(&cluster),
        "{}",
        cluster.describe()
    );
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    assert!((1..=3).all(|id| cluster.term(id) == 2));
}

/// A node that forgot that it had led could lead the same term again with different entries.
#[test]
fn designated_leader_waits_for_durable_term() {
    let mut cluster = new_group();
    cluster.node_mut(1).is_disk_slow = true;
    (1..=3).for_each(|id| cluster.restart(id));
    assert_eq!(cluster.role(1), RoleName::Candidate);
    for _ in 0..2 {
        cluster.crash(1);
        cluster.restart(1);
        assert_eq!(cluster.role(1), RoleName::Candidate, "no peer has heard from node 1 yet");
    }
    cluster.node_mut(1).is_disk_slow = false;
    cluster.crash(1);
    cluster.restart(1);
    assert!(cluster.is_leader(1));
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.role(1), RoleName::Follower);
    cluster.elect_any();
}

/// Appends to a node that has not started are lost. Clients must not wait for the next heartbeat to reveal
/// that.
#[test]
fn late_starter_catches_up_immediately() {
    let mut cluster = new_group();
    cluster.restart(1);
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Open);
    cluster.restart(2);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied, "{}", cluster.describe());
}

#[test]
fn others_elect_if_designated_leader_never_starts() {
    let mut cluster = new_group();
    [2, 3].into_iter().for_each(|id| cluster.restart(id));
    cluster.run(ELECTION_TIMEOUT_MS / 3);
    assert_eq!(cluster.leader(), None, "the designated leader may still start");
    let leader = cluster.elect_any();
    cluster.restart(1);
    assert!(cluster.term(1) == 2 && 2 < cluster.term(leader));
    cluster.recover();
}
