//! Writes that a follower forwards to the leader.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::Body;
use openconsensus::{Commands, Condition, Config, Entry, LogId, Message, Payload, SessionId, SessionWrite};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

fn is_request(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::WriteRequest { .. }))
}

fn is_response(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::WriteResponse { .. }))
}

/// A follower's client sees its entries applied locally, as a leader's client does.
#[test]
fn follower_forwards_and_applies_writes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let requests =
        [(2, [1, 2]), (3, [3, 4]), (1, [5, 6])].map(|(id, commands)| cluster.write_many(id, &commands));
    cluster.settle();
    assert_eq!(requests.map(|request| cluster.outcome(request)), [Outcome::Applied; 3]);
    assert_eq!(cluster.commands(2), cluster.commands(1));
    assert_eq!(cluster.commands(1).len(), 6);
}

/// The network may duplicate and reorder messages. A command that is appended twice would be applied twice.
#[test]
fn duplicate_or_reordered_write_is_not_appended() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let writes = [7, 8].map(|command| cluster.write(2, command));
    let [first, second] = cluster.intercept(is_request).try_into().unwrap();
    // The original counts as lost while a clone of it exists.
    let copy = second.clone();
    cluster.deliver(second);
    assert_eq!(cluster.metrics(1).last, cluster.metrics(2).last);
    cluster.deliver(copy);
    cluster.deliver(first);
    cluster.settle();
    assert_eq!(cluster.commands(1), [8], "appending the earlier write now would reorder the client's writes");
    assert_eq!(writes.map(|write| cluster.outcome(write)), [Outcome::Open, Outcome::Applied]);
    // Replay the request after it was applied.
    cluster.write(2, 9);
    let Some(Body::WriteRequest { process, number, .. }) =
        cluster.letters().find(|msg| is_request(msg)).and_then(Letter::body)
    else {
        panic!("the write was not forwarded")
    };
    let (process, number) = (*process, *number);
    cluster.settle();
    let commands = vec![Entry::new(LogId::new(0, 1), Payload::Command(9))];
    let duplicate = Body::WriteRequest { process, number, condition: None, commands: commands.into() };
    cluster.receive(1, 2, Message::new(cluster.term(1), duplicate));
    cluster.settle();
    assert_eq!(cluster.commands(1), [8, 9]);
}

#[test]
fn leader_change_fails_forwarded_write_immediately() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert_matches!(cluster.reply(write), Some(Reply::WriteUnanswered));
}

#[test]
fn forwarded_write_times_out_if_response_is_lost() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    cluster.settle_but(is_response);
    drop(cluster.intercept(is_response));
    cluster.run(Config::default().tuning.read_timeout_ms - 100);
    assert!(cluster.reply(write).is_none());
    cluster.run(200);
    assert_matches!(cluster.reply(write), Some(Reply::WriteUnanswered));
}

#[test]
fn forwarded_write_ends_early_after_a_sign_of_its_loss() {
    let timeout_ms = Config::default().election_timeout_ms;
    for is_overtaken in [true, false] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        let write = cluster.write(2, 7);
        drop(cluster.intercept(is_request));
        cluster.step(2, Input::Unreachable { peer: 3 });
        cluster.run(2 * timeout_ms);
        if is_overtaken {
            cluster.write(2, 8);
        } else {
            cluster.step(2, Input::Unreachable { peer: 1 });
        }
        cluster.run(timeout_ms / 2);
        assert!(cluster.reply(write).is_none(), "its response may still be in flight");
        cluster.run(timeout_ms);
        assert_matches!(cluster.reply(write), Some(Reply::WriteUnanswered));
    }
}

#[test]
fn each_unanswered_session_write_waits_twice_as_long() {
    let timeout_ms = Config::default().election_timeout_ms;
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for timeouts in [1, 2, 4] {
        let (request, mut commands) = (cluster.request(), Commands::default());
        let session = SessionId { after: 0, random: 1 };
        commands.push(7, Some(SessionWrite { session, number: 1, oldest_open: 1 }));
        cluster.step(2, Input::Write { request, commands });
        drop(cluster.intercept(is_request));
        cluster.run(timeouts * timeout_ms - 10);
        assert!(cluster.reply(request).is_none());
        cluster.run(20);
        assert_matches!(cluster.reply(request), Some(Reply::WriteUnanswered));
    }
}

#[test]
fn leader_rejects_forwarded_writes_during_transfer() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    // The target never receives `TimeoutNow`.
    cluster.isolate(&[3]);
    cluster.transfer(1, Some(3));
    cluster.settle();
    assert_matches!(cluster.reply(write), Some(Reply::NotLeader { .. }));
    assert!(cluster.commands(1).is_empty());
}

/// The leader evaluates the condition, whichever node the client uses.
#[test]
fn leader_evaluates_condition_of_forwarded_write() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (term, last) = (cluster.term(1), cluster.metrics(1).last.index);
    let mut write = |condition: Condition| {
        let request = cluster.request();
        let commands = Commands::from(vec![7]).only_if(condition);
        cluster.step(2, Input::Write { request, commands });
        cluster.settle();
        cluster.outcome(request)
    };
    assert_eq!(write(Condition::NothingAfter(last - 1)), Outcome::Outdated);
    assert_eq!(write(Condition::NothingAfter(last)), Outcome::Applied);
    assert_eq!(write(Condition::NothingAfter(last)), Outcome::Outdated);
    assert_eq!(write(Condition::Term(term - 1)), Outcome::Outdated);
    assert_eq!(write(Condition::Term(term)), Outcome::Applied);
}

/// After `Outdated`, the caller would look for its first attempt in the deposed leader's log, and conclude that there was none.
#[test]
fn deposed_leader_does_not_judge_a_session_write_of_a_later_term() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.isolate(&[1, 2]);
    cluster.elect(3);
    // The harness cannot apply session writes.
    (3..=5).for_each(|id| cluster.node_mut(id).is_machine_slow = true);
    let term = cluster.term(3);
    let mut write = |id, term| {
        let (request, mut commands) = (cluster.request(), Commands::default().only_if(Condition::Term(term)));
        let session = SessionId { after: 0, random: 1 };
        commands.push(7, Some(SessionWrite { session, number: 1, oldest_open: 1 }));
        cluster.step(id, Input::Write { request, commands });
        cluster.settle();
        cluster.outcome(request)
    };
    assert_eq!(write(3, term), Outcome::Applied);
    assert_eq!([write(1, term), write(2, term)], [Outcome::NotLeader; 2]);
    assert_eq!(write(3, term - 1), Outcome::Outdated);
}

#[test]
fn forwarded_write_waits_for_bootstrap() {
    let mut cluster = Cluster::empty(Config::default());
    (1..=5).for_each(|id| cluster.add_fresh(id));
    let (request, nodes) = (cluster.request(), nodes(1..=5));
    cluster.step(1, Input::Initialize { request, cluster: openconsensus::ClusterId::new(7), nodes });
    let is_lost = |msg: &Letter| 2 < msg.to && msg.is_append();
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.metrics(2).leader, Some(1));
    let write = cluster.write(2, 7);
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.outcome(write), Outcome::NotLeader);
    assert!(cluster.node(2).engine().holds_writes());
    cluster.run(100);
    assert!(!cluster.node(2).engine().holds_writes());
}
