//! Writes that a follower forwards to the leader.

use std::assert_matches;
use std::ops::Range;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::unstable::keep_order;
use openconsensus::wire::{AppendResult, Body, WriteResult};
use openconsensus::{Commands, Condition, Config, Entry, LogId, Message, Payload, SessionId, SessionWrite};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, What, nodes, sized_command,
};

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

/// A duplicate with its own commands, as from a real network.
fn duplicate(letter: &Letter) -> Letter {
    let mut copy = letter.clone();
    if let What::Message(Message { body: Body::WriteRequest { commands, .. }, .. }) = &mut copy.what {
        *commands = Vec::from_iter(commands.iter().cloned()).into();
    }
    copy
}

/// Forwards each command as a write of its own from node 2, and returns the writes and their requests.
fn forward(cluster: &mut Cluster, commands: Range<u64>) -> (Vec<RequestId>, Vec<Letter>) {
    (commands.map(|command| cluster.write(2, command)).collect(), cluster.intercept(is_request))
}

/// Like [`forward`], for the writes of a stream.
fn stream(cluster: &mut Cluster, commands: impl Iterator<Item = u64>) -> (Vec<RequestId>, Vec<Letter>) {
    let mut write = |command| {
        let (request, commands) = (cluster.request(), keep_order(vec![command].into()));
        cluster.step(2, Input::Write { request, commands });
        request
    };
    (commands.map(&mut write).collect(), cluster.intercept(is_request))
}

/// Delivers all messages in a random order, each request twice.
fn settle_in_any_order(cluster: &mut Cluster, random: &mut fastrand::Rng) {
    let mut letters = Vec::new();
    loop {
        let sent = cluster.intercept(|_| true);
        letters.extend(sent.iter().filter(|letter| is_request(letter)).map(duplicate));
        letters.extend(sent);
        if letters.is_empty() {
            return;
        }
        cluster.deliver(letters.swap_remove(random.usize(..letters.len())));
    }
}

/// A transport with a task for each message does that.
#[test]
fn writes_that_overtake_each_other_are_applied_once() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        let writes = Vec::from_iter((0..100).map(|command| cluster.write(2, command)));
        settle_in_any_order(&mut cluster, &mut fastrand::Rng::with_seed(seed));
        cluster.run(ELECTION_TIMEOUT_MS);
        let mut commands = cluster.commands(2);
        commands.sort_unstable();
        assert_eq!(commands, Vec::from_iter(0..100), "seed {seed}");
        assert!(writes.iter().all(|write| cluster.outcome(*write) == Outcome::Applied), "seed {seed}");
    }
}

#[test]
fn copy_that_shares_its_commands_counts_as_lost() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (writes, requests) = forward(&mut cluster, 7..8);
    cluster.deliver(requests[0].clone());
    assert_eq!(cluster.metrics(1).last, cluster.metrics(2).last);
    requests.into_iter().for_each(|request| cluster.deliver(request));
    cluster.settle();
    assert_eq!(cluster.outcome(writes[0]), Outcome::Applied);
}

/// Appending it would reorder the writes of a stream. A duplicate of an executed write must get no rejection,
/// which could overtake the first response.
#[test]
fn write_that_the_leader_has_stopped_waiting_for_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (writes, requests) = stream(&mut cluster, 0..5);
    [3, 1, 4].into_iter().for_each(|at| cluster.deliver(duplicate(&requests[at])));
    cluster.run(Config::default().election_timeout_ms / 2 + 1);
    assert_eq!(cluster.commands(1), [1, 3, 4]);
    for _ in 0..2 {
        requests.iter().for_each(|request| cluster.deliver(duplicate(request)));
        assert_eq!(cluster.letters().filter(|letter| is_response(letter)).count(), 2);
        cluster.settle();
    }
    assert_eq!(cluster.commands(1), [1, 3, 4]);
    let (no, yes) = (Outcome::NotLeader, Outcome::Applied);
    assert_eq!(Vec::from_iter(writes.iter().map(|write| cluster.outcome(*write))), [no, yes, no, yes, yes]);
}

#[test]
fn leader_does_not_wait_for_a_write_that_the_follower_has_given_up() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    drop(stream(&mut cluster, 0..1));
    cluster.run(Config::default().tuning.read_timeout_ms + 100);
    stream(&mut cluster, 1..2).1.into_iter().for_each(|request| cluster.deliver(request));
    cluster.settle();
    assert_eq!(cluster.commands(1), [1]);
    // Nor does the next leader wait for one of an earlier term.
    drop(stream(&mut cluster, 2..3));
    cluster.transfer(1, Some(3));
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    stream(&mut cluster, 3..4).1.into_iter().for_each(|request| cluster.deliver(request));
    cluster.settle();
    assert_eq!(cluster.commands(3), [1, 3]);
}

#[test]
fn writes_from_before_a_restart_are_ordered_apart() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (_, old) = stream(&mut cluster, 0..2);
    cluster.crash(2);
    cluster.restart(2);
    cluster.run(ELECTION_TIMEOUT_MS);
    let (writes, new) = stream(&mut cluster, 2..4);
    for request in [&old[1], &new[1], &new[0], &old[0], &old[0], &old[1], &new[0], &new[1]] {
        cluster.deliver(duplicate(request));
    }
    cluster.settle();
    assert_eq!(cluster.commands(1), [2, 3, 0, 1]);
    assert!(writes.iter().all(|write| cluster.outcome(*write) == Outcome::Applied));
}

#[test]
fn leader_that_steps_down_rejects_the_writes_that_wait_for_their_turn() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (writes, requests) = stream(&mut cluster, 0..2);
    cluster.deliver(duplicate(&requests[1]));
    let response = Body::AppendResponse { result: AppendResult::StaleTerm };
    cluster.receive(1, 3, Message::new(cluster.term(1) + 1, response));
    cluster.settle();
    assert_eq!(cluster.outcome(writes[1]), Outcome::NotLeader);
    cluster.elect(1);
    requests.into_iter().for_each(|request| cluster.deliver(request));
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.commands(1).is_empty());
}

#[test]
fn leader_stops_waiting_once_the_later_writes_reach_its_limit() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let half = Config::default().uncommitted_bytes_max / 2;
    let count = half.div_ceil(1 << 20);
    drop(forward(&mut cluster, 0..1));
    let last = cluster.metrics(1).last;
    for expected in [true, false] {
        let (_, requests) = stream(&mut cluster, (0..count).map(|number| sized_command(number, 1 << 20)));
        requests.into_iter().for_each(|request| cluster.deliver(request));
        assert_eq!(cluster.metrics(1).last == last, expected);
    }
}

/// Its numbers have gaps, and do not tell whether an earlier write is under way.
#[test]
fn overtaken_write_of_an_earlier_release_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for (number, is_appended) in
        [(11, Some(true)), (17, Some(true)), (13, Some(false)), (11, None), (5, Some(false)), (17, None)]
    {
        let commands = vec![Entry::new(LogId::new(0, 1), Payload::Command(number))].into();
        let request = Body::WriteRequest { process: 1, number, condition: None, commands };
        cluster.receive(1, 2, Message::new(cluster.term(1), request));
        let answer = cluster.intercept(is_response).pop().map(|response| {
            matches!(response.body(), Some(Body::WriteResponse { answer: WriteResult::Appended { .. }, .. }))
        });
        assert_eq!(answer, is_appended, "request {number}");
    }
    cluster.settle();
    assert_eq!(cluster.commands(1), [11, 17]);
}

/// A leader of an earlier release executes only a request whose number exceeds all before it.
#[test]
fn numbers_of_forwarded_writes_increase() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let mut numbers = Vec::new();
    for count in [1, 3, 1, 2] {
        for request in forward(&mut cluster, 0..count).1 {
            let Some(&Body::WriteRequest { number, .. }) = request.body() else { panic!("{request:?}") };
            numbers.push(number);
            cluster.deliver(request);
        }
        cluster.settle();
    }
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
}

#[test]
fn stream_keeps_its_order_among_other_writes() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        let writes = Vec::from_iter((0..100).map(|command| {
            let (request, commands) = (cluster.request(), Commands::from(vec![command]));
            let commands = if command % 3 == 1 { keep_order(commands) } else { commands };
            cluster.step(2, Input::Write { request, commands });
            request
        }));
        settle_in_any_order(&mut cluster, &mut fastrand::Rng::with_seed(seed));
        let commands = cluster.commands(1);
        assert_eq!(commands.len(), 100, "seed {seed}");
        assert!(commands.iter().filter(|command| *command % 3 == 1).is_sorted(), "seed {seed}: {commands:?}");
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(writes.iter().all(|write| cluster.outcome(*write) == Outcome::Applied), "seed {seed}");
    }
}

#[test]
fn lost_write_delays_neither_later_writes_nor_the_state_of_its_follower() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    drop(forward(&mut cluster, 0..1));
    cluster.write(2, 1);
    cluster.settle();
    cluster.write(1, 2);
    cluster.settle();
    assert_eq!(cluster.commands(2), [1, 2]);
}

/// Its caller may have written again, and the old value would then replace the new one.
#[test]
fn write_that_has_ended_unknown_does_not_follow_a_later_one() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (writes, mut late) = forward(&mut cluster, 0..1);
    cluster.run(Config::default().tuning.read_timeout_ms - 10);
    drop(forward(&mut cluster, 1..2));
    cluster.run(20);
    assert_matches!(cluster.reply(writes[0]), Some(Reply::WriteUnanswered));
    cluster.write(2, 2);
    cluster.settle();
    cluster.deliver(late.remove(0));
    cluster.settle();
    assert_eq!(cluster.commands(1), [2]);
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

/// After `Outdated`, the caller would look for its first attempt in the deposed leader's log, and conclude
/// that there was none.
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
