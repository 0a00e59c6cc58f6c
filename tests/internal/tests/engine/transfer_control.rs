//! A leadership transfer in progress: cancelling or redirecting it, and the writes that followers forward
//! meanwhile.

use std::assert_matches;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::{Config, MembershipChange, TransferError};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Outcome, is_advisory,
};

use super::known_bugs::common::is_timeout_now;

fn led_by_1(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(2 * TIMEOUT);
    cluster
}

fn holds_writes(cluster: &Cluster, id: u64) -> bool {
    cluster.node(id).engine().holds_writes()
}

/// Starts a transfer to node 3, and intercepts its `TimeoutNow`.
fn after_timeout_now() -> (Cluster, RequestId, Letter) {
    let mut cluster = led_by_1(Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() });
    assert!(cluster.metrics(1).lease_ms.is_some());
    let request = cluster.transfer(1, Some(3));
    let timeout_now = cluster.intercept(is_timeout_now).pop().expect("the target has the whole log");
    cluster.settle();
    (cluster, request, timeout_now)
}

fn is_aborted(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.reply(request), Some(Reply::TransferFailed(TransferError::TimedOut { target: 3 })))
}

#[test]
fn cancelled_transfer_resumes_writes_but_not_the_lease() {
    let (mut cluster, first, timeout_now) = after_timeout_now();
    assert!((1..=3).all(|id| holds_writes(&cluster, id)));
    let cancel = cluster.transfer(1, Some(1));
    cluster.settle();
    assert!(is_aborted(&cluster, first));
    assert_matches!(cluster.reply(cancel), Some(Reply::Transferred { leader: 1 }));
    assert!(!(1..=3).any(|id| holds_writes(&cluster, id)));
    let write = cluster.write(2, 7);
    cluster.run(2 * TIMEOUT);
    assert_eq!((cluster.outcome(write), cluster.metrics(1).lease_ms), (Outcome::Applied, None));
    // The delayed message still starts an election, which loses nothing.
    cluster.deliver(timeout_now);
    cluster.recover();
    assert_eq!((cluster.leader(), cluster.commands(3)), (Some(3), vec![7]));
}

#[test]
fn transfer_is_redirected_after_timeout_now() {
    let (mut cluster, first, _) = after_timeout_now();
    let second = cluster.transfer(1, Some(2));
    cluster.settle();
    assert!(is_aborted(&cluster, first));
    assert_matches!(cluster.reply(second), Some(Reply::Transferred { leader: 2 }));
    assert!(!(1..=3).any(|id| holds_writes(&cluster, id)));
}

#[test]
fn removing_the_target_aborts_the_transfer() {
    let (mut cluster, first, _) = after_timeout_now();
    cluster.change(1, MembershipChange::Remove([3, 9].into()));
    assert!(cluster.reply(first).is_none(), "an invalid change has aborted the transfer");
    let removal = cluster.change(1, MembershipChange::Remove([3].into()));
    cluster.settle();
    assert!(is_aborted(&cluster, first));
    assert_matches!(cluster.reply(removal), Some(Reply::MembershipChanged { .. }));
}

#[test]
fn rejected_write_is_redirected_neither_to_an_unreachable_target_nor_to_the_same_node() {
    let (mut cluster, _, _) = after_timeout_now();
    cluster.step(1, Input::Unreachable { peer: 3 });
    let write = cluster.write(1, 7);
    assert_matches!(cluster.reply(write), Some(Reply::NotLeader { leader: None }));
}

#[test]
fn write_that_crosses_the_notice_is_committed() {
    let mut cluster = led_by_1(Config::default());
    cluster.write(2, 6);
    cluster.settle();
    let write = cluster.write(2, 7);
    let delayed = cluster.intercept(|_| true);
    cluster.transfer(1, Some(3));
    cluster.settle();
    assert!(cluster.is_leader(1) && holds_writes(&cluster, 2));
    delayed.into_iter().for_each(|letter| cluster.deliver(letter));
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.outcome(write)), (Some(3), Outcome::Applied));
    assert!(!holds_writes(&cluster, 2));
}

#[test]
fn follower_that_ignores_notices_delays_a_transfer_by_one_heartbeat_interval() {
    let mut cluster = led_by_1(Config::default());
    cluster.write(2, 6);
    cluster.settle();
    cluster.transfer(1, Some(3));
    cluster
        .run_but(Config::default().heartbeat_interval_ms(), |letter| letter.body().is_some_and(is_advisory));
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn follower_resumes_writes_if_the_abort_is_lost() {
    let (mut cluster, _, _) = after_timeout_now();
    cluster.transfer(1, Some(1));
    cluster.lose_all();
    assert!(holds_writes(&cluster, 2));
    cluster.run(Config::default().tuning.transfer_timeout_ms + TIMEOUT);
    assert!(!holds_writes(&cluster, 2));
    assert_eq!(cluster.metrics(1).counters.transfers_begun, 1);
}
