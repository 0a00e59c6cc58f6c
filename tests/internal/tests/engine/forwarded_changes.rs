//! Membership changes that a follower forwards, or whose leader is deposed.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::Body;
use openconsensus::{ChangeMembershipError, Config, JoinError, LogId, MembershipChange, Message};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Test, nodes};

use super::known_bugs::common::change_error;

fn is_request(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::ChangeRequest { .. }))
}

fn is_response(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::ChangeResponse { .. }))
}

fn remove(id: u64) -> MembershipChange<Test> {
    MembershipChange::Remove([id].into())
}

fn changed(cluster: &Cluster, request: RequestId) -> LogId {
    match cluster.reply(request) {
        Some(Reply::MembershipChanged { log_id }) => *log_id,
        other => panic!("the change did not complete: {other:?}"),
    }
}

/// Three voters, led by node 1.
fn led_by_node_1(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster
}

/// The receiving node replies once it knows that the final membership is committed, even if the change
/// removes that node or goes through joint consensus.
#[test]
fn any_member_accepts_change_and_replies_on_completion() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    for (asked, change, voters) in [
        (2, remove(5), [1, 2, 3, 4].as_slice()),
        (3, MembershipChange::SetVoters([1, 3].into()), &[1, 3]),
        (3, remove(3), &[1]),
    ] {
        let request = cluster.change(asked, change.clone());
        assert!(cluster.reply(request).is_none(), "{change:?}");
        cluster.settle();
        let log_id = changed(&cluster, request);
        let at = cluster.metrics(asked).membership;
        assert_eq!((at.log_id, at.membership.voters()), (log_id, &voters.iter().copied().collect()));
        assert!(log_id.index <= cluster.committed(asked) && !at.membership.is_joint());
    }
}

/// The leader verifies the identity of the new node and reports the result to the forwarding node.
#[test]
fn leader_verifies_identity_of_new_members() {
    let mut cluster = led_by_node_1(Config::default());
    cluster.add_fresh(4);
    let [added, rejected] = [4, 9].map(|id| {
        let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([id])));
        cluster.step(2, Input::ChangeMembership { request, change, expected: None });
        cluster.run(3 * ELECTION_TIMEOUT_MS);
        request
    });
    changed(&cluster, added);
    let silent = JoinError::Silent { nodes: [9].into(), reason: None };
    assert_eq!(change_error(&cluster, rejected), &ChangeMembershipError::Join(silent));
}

#[test]
fn follower_relays_leader_rejections() {
    let mut cluster = led_by_node_1(Config::default());
    let asked = [
        (remove(9), ChangeMembershipError::UnknownNode { id: 9, members: BTreeSet::from([1, 2, 3]) }),
        (MembershipChange::AddLearners([].into()), ChangeMembershipError::Empty),
        (MembershipChange::Remove([1, 2, 3].into()), ChangeMembershipError::NoVoters),
    ];
    for (change, error) in asked {
        let request = cluster.change(3, change);
        cluster.settle();
        assert_eq!(change_error(&cluster, request), &error);
    }
    let (expected, request) = (LogId::new(1, 7), cluster.request());
    cluster.step(3, Input::ChangeMembership { request, change: remove(2), expected: Some(expected) });
    cluster.settle();
    assert_eq!(
        change_error(&cluster, request),
        &ChangeMembershipError::Mismatch { expected, actual: LogId::new(1, 1) }
    );
}

#[test]
fn follower_returns_leader_hint_if_forwarding_is_off() {
    let mut cluster = led_by_node_1(Config { forward_writes: false, ..Config::default() });
    let request = cluster.change(2, remove(3));
    let rejected = change_error(&cluster, request);
    assert_matches!(
        rejected,
        ChangeMembershipError::NotLeader { leader: Some(hint) } if hint.id == 1,
        "{rejected}"
    );
}

/// A duplicate or delayed request must not undo a later change.
#[test]
fn duplicate_or_stale_change_is_ignored() {
    let mut cluster = led_by_node_1(Config::default());
    let demote = || MembershipChange::Demote([3].into());
    let request = cluster.change(2, demote());
    let msg = cluster.intercept(is_request).pop().unwrap();
    cluster.deliver(msg.clone());
    cluster.settle();
    changed(&cluster, request);
    let promotion = cluster.change(1, MembershipChange::Promote([3].into()));
    cluster.settle();
    changed(&cluster, promotion);
    cluster.deliver(msg);
    cluster.settle();
    assert!(cluster.membership(1).is_voter(3));
    let request = cluster.change(2, demote());
    let msg = cluster.intercept(is_request).pop().unwrap();
    cluster.elect(3);
    cluster.elect(1);
    cluster.deliver(msg);
    cluster.settle();
    assert!(cluster.membership(1).is_voter(3));
    assert_eq!(change_error(&cluster, request), &ChangeMembershipError::Unknown { log_id: LogId::ZERO });
}

#[test]
fn impossible_response_is_rejected() {
    let mut cluster = led_by_node_1(Config::default());
    let request = cluster.change(2, remove(3));
    let msg = cluster.intercept(is_request).pop().unwrap();
    let Some(&Body::ChangeRequest { number, .. }) = msg.body() else { panic!("{msg:?}") };
    let term = cluster.term(1);
    for first in [LogId::new(term - 1, 3), LogId::new(term, u64::MAX)] {
        cluster.receive(2, 1, Message::new(term, Body::ChangeResponse { number, answer: Ok(first) }));
    }
    assert_eq!(cluster.metrics(2).counters.messages_refused, 2);
    cluster.deliver(msg);
    cluster.settle();
    changed(&cluster, request);
}

/// Being deposed is no reason to report an unknown outcome: the next leader commits or drops the entry.
#[test]
fn deposed_leader_waits_for_outcome_of_change() {
    for has_arrived in [true, false] {
        let mut cluster = Cluster::of(5);
        cluster.elect(1);
        if !has_arrived {
            cluster.isolate(&[1]);
        }
        let request = cluster.change(1, MembershipChange::SetVoters([1, 2, 3].into()));
        // The followers receive the entry, but their acknowledgements are lost.
        cluster.settle_but(|msg| msg.to == 1);
        cluster.isolate(&[1]);
        cluster.elect(2);
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(cluster.reply(request).is_none(), "{:?}", cluster.reply(request));
        cluster.heal();
        cluster.run(ELECTION_TIMEOUT_MS);
        if has_arrived {
            changed(&cluster, request);
        } else {
            assert_eq!(change_error(&cluster, request), &ChangeMembershipError::Dropped);
        }
        assert_eq!(cluster.membership(2).is_member(5), !has_arrived);
    }
}

#[test]
fn change_times_out() {
    let timeout = Config::default().tuning.read_timeout_ms;
    let mut cluster = led_by_node_1(Config::default());
    // The response is lost.
    let response_lost = cluster.change(2, remove(3));
    cluster.settle_but(is_response);
    cluster.run(timeout - 100);
    assert!(cluster.reply(response_lost).is_none());
    cluster.run(200);
    assert_eq!(
        change_error(&cluster, response_lost),
        &ChangeMembershipError::Unknown { log_id: LogId::ZERO }
    );
    // The change is appended, but the leader is partitioned.
    let mut cluster = led_by_node_1(Config::default());
    cluster.isolate(&[1]);
    let appended = cluster.change(1, remove(2));
    let log_id = cluster.metrics(1).membership.log_id;
    cluster.run(timeout);
    assert!(cluster.reply(appended).is_none());
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(change_error(&cluster, appended), &ChangeMembershipError::Unknown { log_id });
}

#[test]
fn truncated_change_is_dropped_after_reelection_with_shorter_log() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(&[1]);
    cluster.write_many(1, &[1, 2, 3, 4]);
    let change = cluster.change(1, MembershipChange::Demote([3].into()));
    cluster.elect(2);
    cluster.heal();
    cluster.run(100);
    cluster.transfer(2, Some(1));
    cluster.run(100);
    assert!(cluster.is_leader(1));
    let reply = cluster.reply(change);
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Dropped)));
}
