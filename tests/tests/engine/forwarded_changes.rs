//! Changes of the membership that are asked of a node which does not lead, and those whose leader is lost.

use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::{Body, ChangeMembershipError, Config, JoinError, LogId, MembershipChange, Message};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Test, nodes};

fn is_request(letter: &Letter) -> bool {
    matches!(letter.body(), Some(Body::ChangeRequest { .. }))
}

fn is_answer(letter: &Letter) -> bool {
    matches!(letter.body(), Some(Body::ChangeResponse { .. }))
}

fn remove(id: u64) -> MembershipChange<Test> {
    MembershipChange::Remove([id].into())
}

fn changed(cluster: &Cluster, request: RequestId) -> LogId {
    match cluster.reply(request) {
        Some(Reply::MembershipChanged { log_id }) => *log_id,
        other => panic!("it is not done: {other:?}"),
    }
}

fn refusal(cluster: &Cluster, request: RequestId) -> &ChangeMembershipError<Test> {
    match cluster.reply(request) {
        Some(Reply::ChangeMembershipFailed(error)) => error,
        other => panic!("it was not refused: {other:?}"),
    }
}

/// Three voters, led by node 1.
fn led(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster
}

/// The client is answered when the node that it has asked knows the new membership to be committed: also one that the change removes, and
/// after a joint membership.
#[test]
fn any_member_takes_a_change_and_answers_when_it_is_done() {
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

/// The leader asks the new node who it is, and tells the one that was asked how that went.
#[test]
fn new_members_are_asked_who_they_are_by_the_leader() {
    let mut cluster = led(Config::default());
    cluster.add_fresh(4);
    let [added, refused] = [4, 9].map(|id| {
        let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([id])));
        cluster.step(2, Input::ChangeMembership { request, change, expected: None });
        cluster.run(3 * ELECTION_TIMEOUT_MS);
        request
    });
    changed(&cluster, added);
    let silent = JoinError::Silent { nodes: [9].into(), reason: None };
    assert_eq!(refusal(&cluster, refused), &ChangeMembershipError::Join(silent));
}

#[test]
fn the_refusals_of_the_leader_are_those_of_the_node_that_was_asked() {
    let mut cluster = led(Config::default());
    let asked = [
        (remove(9), ChangeMembershipError::UnknownNode { id: 9, members: BTreeSet::from([1, 2, 3]) }),
        (MembershipChange::Promote([2].into()), ChangeMembershipError::WrongRole { id: 2, is_voter: true }),
        (MembershipChange::SetVoters([1, 2, 3].into()), ChangeMembershipError::Empty),
    ];
    for (change, error) in asked {
        let request = cluster.change(3, change);
        cluster.settle();
        assert_eq!(refusal(&cluster, request), &error);
    }
    let (expected, request) = (LogId::new(1, 7), cluster.request());
    cluster.step(3, Input::ChangeMembership { request, change: remove(2), expected: Some(expected) });
    cluster.settle();
    assert_eq!(
        refusal(&cluster, request),
        &ChangeMembershipError::Mismatch { expected, actual: LogId::new(1, 1) }
    );
}

#[test]
fn a_node_that_passes_nothing_on_names_the_leader() {
    let mut cluster = led(Config { forward_writes: false, ..Config::default() });
    let request = cluster.change(2, remove(3));
    let refused = refusal(&cluster, request);
    assert!(
        matches!(refused, ChangeMembershipError::NotLeader { leader: Some(hint) } if hint.id == 1),
        "{refused}"
    );
}

/// An operator has changed his mind when a copy of the request comes, or the request itself.
#[test]
fn a_change_that_arrives_twice_or_after_its_term_is_not_made_again() {
    let mut cluster = led(Config::default());
    let demote = || MembershipChange::Demote([3].into());
    let request = cluster.change(2, demote());
    let letter = cluster.intercept(is_request).pop().unwrap();
    cluster.deliver(letter.clone());
    cluster.settle();
    changed(&cluster, request);
    let back = cluster.change(1, MembershipChange::Promote([3].into()));
    cluster.settle();
    changed(&cluster, back);
    cluster.deliver(letter);
    cluster.settle();
    assert!(cluster.membership(1).is_voter(3));
    let request = cluster.change(2, demote());
    let letter = cluster.intercept(is_request).pop().unwrap();
    cluster.elect(3);
    cluster.elect(1);
    cluster.deliver(letter);
    cluster.settle();
    assert!(cluster.membership(1).is_voter(3));
    assert_eq!(refusal(&cluster, request), &ChangeMembershipError::Unknown { log_id: LogId::ZERO });
}

#[test]
fn an_answer_that_no_leader_can_give_is_refused() {
    let mut cluster = led(Config::default());
    let request = cluster.change(2, remove(3));
    let letter = cluster.intercept(is_request).pop().unwrap();
    let Some(&Body::ChangeRequest { number, .. }) = letter.body() else { panic!("{letter:?}") };
    let term = cluster.term(1);
    for first in [LogId::new(term - 1, 3), LogId::new(term, u64::MAX)] {
        cluster.receive(2, 1, Message::new(term, Body::ChangeResponse { number, answer: Ok(first) }));
    }
    assert_eq!(cluster.metrics(2).counters.messages_refused, 2);
    cluster.deliver(letter);
    cluster.settle();
    changed(&cluster, request);
}

/// The client was told that the outcome is unknown as soon as the leader was deposed.
#[test]
fn a_leader_that_is_deposed_waits_for_what_the_next_one_makes_of_the_change() {
    for has_arrived in [true, false] {
        let mut cluster = Cluster::of(5);
        cluster.elect(1);
        if !has_arrived {
            cluster.isolate(&[1]);
        }
        let request = cluster.change(1, MembershipChange::SetVoters([1, 2, 3].into()));
        // The others have the entry, and the leader does not hear that.
        cluster.settle_but(|letter| letter.to == 1);
        cluster.isolate(&[1]);
        cluster.elect(2);
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(cluster.reply(request).is_none(), "{:?}", cluster.reply(request));
        cluster.heal();
        cluster.run(ELECTION_TIMEOUT_MS);
        if has_arrived {
            changed(&cluster, request);
        } else {
            assert_eq!(refusal(&cluster, request), &ChangeMembershipError::Dropped);
        }
        assert_eq!(cluster.membership(2).is_member(5), !has_arrived);
    }
}

#[test]
fn the_end_of_a_change_is_waited_for_no_longer_than_configured() {
    let timeout = Config::default().tuning.read_timeout_ms;
    let mut cluster = led(Config::default());
    // The answer is lost.
    let unanswered = cluster.change(2, remove(3));
    cluster.settle_but(is_answer);
    cluster.run(timeout - 100);
    assert!(cluster.reply(unanswered).is_none());
    cluster.run(200);
    assert_eq!(refusal(&cluster, unanswered), &ChangeMembershipError::Unknown { log_id: LogId::ZERO });
    // It has begun, and its leader does not reach the others.
    let mut cluster = led(Config::default());
    cluster.isolate(&[1]);
    let begun = cluster.change(1, remove(2));
    let log_id = cluster.metrics(1).membership.log_id;
    cluster.run(timeout);
    assert!(cluster.reply(begun).is_none());
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(refusal(&cluster, begun), &ChangeMembershipError::Unknown { log_id });
}

#[test]
fn a_truncated_change_is_dropped_when_its_node_leads_again_with_a_shorter_log() {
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
    assert!(
        matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Dropped))),
        "{reply:?}"
    );
}
