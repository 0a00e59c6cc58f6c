//! A sole voter's start without the start wait: it leads at once, unless it may owe a lease promise.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{ClusterId, Config, MembershipChange, Message};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, nodes};

use crate::identity::{add, initialize, place_store};

/// The duration of a promise: the minimum election timeout.
const PROMISE_MS: u64 = 150;

fn leases() -> Config {
    Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() }
}

fn led_alone(config: Config) -> Cluster {
    let mut cluster = Cluster::empty(config);
    place_store(&mut cluster, 1, 10);
    initialize(&mut cluster, 1, 70, [1]);
    cluster
}

fn restart(cluster: &mut Cluster, id: u64) {
    cluster.crash(id);
    cluster.restart(id);
}

#[track_caller]
fn assert_serves_at_once(cluster: &mut Cluster, id: u64) {
    cluster.run(0);
    let read = cluster.read_by_lease(id);
    assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }), "{}", cluster.describe());
}

#[test]
fn sole_voter_serves_at_once_after_each_restart() {
    for (config, has_learner) in [(Config::default(), false), (leases(), false), (leases(), true)] {
        let mut cluster = led_alone(config);
        if has_learner {
            place_store(&mut cluster, 2, 20);
            add(&mut cluster, 1, 2);
        }
        for _ in 0..2 {
            restart(&mut cluster, 1);
            assert_serves_at_once(&mut cluster, 1);
        }
    }
}

#[test]
fn founder_that_has_never_led_serves_at_once() {
    let mut cluster = Cluster::empty(leases());
    place_store(&mut cluster, 1, 10);
    let request = cluster.request();
    cluster.step(1, Input::Initialize { request, cluster: ClusterId::new(70), nodes: nodes([1]) });
    restart(&mut cluster, 1);
    assert_eq!(cluster.term(1), 1);
    assert_serves_at_once(&mut cluster, 1);
}

#[test]
fn sole_voter_that_is_paused_or_waits_campaigns_only_on_request() {
    for is_paused in [false, true] {
        let mut cluster = led_alone(leases());
        cluster.crash(1);
        if is_paused {
            cluster.restart(1);
            cluster.step(1, Input::PauseElections { paused: true });
        } else {
            cluster.node_mut(1).has_start_wait = true;
            cluster.restart(1);
        }
        cluster.run(PROMISE_MS / 2);
        assert!(!cluster.is_leader(1));
        cluster.step(1, Input::Campaign);
        assert_serves_at_once(&mut cluster, 1);
    }
}

/// Node 1 has appended the membership in which node 2 votes alone, and has a lease because it gets no
/// acknowledgement. Node 2 has voted for itself in that term, if it `has_lost` the election.
fn left_alone(has_lost: bool) -> Cluster {
    let mut cluster = Cluster::with_config(3, leases());
    cluster.skip(ELECTION_TIMEOUT_MS);
    if has_lost {
        cluster.step(2, Input::ForceCampaign);
        cluster.lose_all();
    }
    cluster.elect(1);
    cluster.change(1, MembershipChange::Demote([3].into()));
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.change(1, MembershipChange::Remove([1].into()));
    cluster.settle_but(Letter::is_append_response);
    assert_eq!(cluster.membership(2).voters(), &[2].into());
    assert_eq!(cluster.metrics(2).voted_for, Some(if has_lost { 2 } else { 1 }));
    cluster.isolate(&[2]);
    cluster
}

/// The harness fails a read that misses a committed entry.
#[test]
fn sole_voter_keeps_its_promise_to_the_leader_that_has_removed_itself() {
    for has_lost in [false, true] {
        let mut cluster = left_alone(has_lost);
        restart(&mut cluster, 2);
        cluster.step(2, Input::Campaign);
        cluster.run(PROMISE_MS / 2);
        let read = cluster.read_by_lease(1);
        assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
        cluster.run(PROMISE_MS / 2 - 1);
        assert!(!cluster.is_leader(2));
        cluster.run(1);
        assert!(cluster.is_leader(2), "it waits for nothing but the promise");
        restart(&mut cluster, 2);
        assert_serves_at_once(&mut cluster, 2);
    }
}

/// A late response raises the term, so the membership is of an earlier one, as if this node had led since.
#[test]
fn sole_voter_keeps_its_promise_from_an_earlier_term() {
    let mut cluster = left_alone(false);
    let late = Body::VoteResponse { kind: VoteKind::Pre, campaign: 7, granted: false, clock: None };
    cluster.receive(2, 3, Message::new(9, late));
    restart(&mut cluster, 2);
    cluster.run(PROMISE_MS - 1);
    assert_eq!((cluster.term(2), cluster.is_leader(2)), (9, false));
}

/// A transfer suspends the lease, and one that was requested can fail without a step-down in the same step.
#[test]
fn leader_has_no_lease_once_its_removal_is_committed() {
    let mut cluster = left_alone(true);
    cluster.heal();
    let removal = cluster.metrics(1).last.index;
    cluster.write(1, 7);
    cluster.transfer(1, Some(2));
    cluster.lose_all();
    let (term, result) = (cluster.term(1), AppendResult::Matched { matched: removal });
    cluster.receive(1, 2, Message::new(term, Body::AppendResponse { result }));
    assert_eq!(cluster.committed(1), removal);
    let request = cluster.read_later();
    let declined = Input::Receive { from: 2, message: Message::new(term, Body::TimeoutNowDeclined) };
    cluster.step_all(1, [declined, Input::ReadByLease { request }]);
    assert_eq!(cluster.metrics(1).counters.transfers_failed, 1);
    assert_eq!(cluster.metrics(1).counters.reads_by_lease, 0);
}

#[test]
fn leader_that_has_removed_the_other_voters_serves_at_once() {
    let mut cluster = Cluster::with_config(3, leases());
    cluster.elect(1);
    cluster.change(1, MembershipChange::SetVoters([1].into()));
    cluster.settle();
    restart(&mut cluster, 1);
    assert_serves_at_once(&mut cluster, 1);
}

/// The leader that has removed itself has uncommitted entries that the sole voter lacks, and its messages
/// arrive late.
#[test]
fn late_messages_of_the_previous_leader_do_not_stop_a_sole_voter() {
    let mut cluster = left_alone(false);
    cluster.heal();
    cluster.write(1, 7);
    cluster.run_timers(PROMISE_MS / 2);
    let late = cluster.intercept(|letter| letter.to == 2);
    assert!(late.iter().any(Letter::is_append) && late.iter().any(Letter::is_heartbeat));
    cluster.isolate(&[2]);
    restart(&mut cluster, 2);
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.heal();
    late.into_iter().for_each(|letter| cluster.deliver(letter));
    assert_serves_at_once(&mut cluster, 2);
}
