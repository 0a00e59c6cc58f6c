//! Writes that a node which does not lead passes on to its leader.

use openconsensus::engine::{Input, Reply};
use openconsensus::{Body, Commands, Condition, Config, Entry, LogId, Message, Payload};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

fn is_request(letter: &Letter) -> bool {
    matches!(letter.body(), Some(Body::WriteRequest { .. }))
}

fn is_answer(letter: &Letter) -> bool {
    matches!(letter.body(), Some(Body::WriteResponse { .. }))
}

/// The client of a follower sees its entries applied there, as that of a leader does.
#[test]
fn a_follower_passes_writes_on_and_applies_them_itself() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let requests =
        [(2, [1, 2]), (3, [3, 4]), (1, [5, 6])].map(|(id, commands)| cluster.write_many(id, &commands));
    cluster.settle();
    assert_eq!(requests.map(|request| cluster.outcome(request)), [Outcome::Applied; 3]);
    assert_eq!(cluster.commands(2), cluster.commands(1));
    assert_eq!(cluster.commands(1).len(), 6);
}

/// A network may repeat messages, and bring them in another order. Appended twice, a command would be carried out twice.
#[test]
fn a_write_that_arrives_twice_or_late_is_not_appended_again() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let writes = [7, 8].map(|command| cluster.write(2, command));
    let [first, second] = cluster.intercept(is_request).try_into().unwrap();
    // While a copy is under way, the original counts as lost.
    let copy = second.clone();
    cluster.deliver(second);
    assert_eq!(cluster.metrics(1).last, cluster.metrics(2).last);
    cluster.deliver(copy);
    cluster.deliver(first);
    cluster.settle();
    assert_eq!(
        cluster.commands(1),
        [8],
        "an earlier one would break the order in which a client has written"
    );
    assert_eq!(writes.map(|write| cluster.outcome(write)), [Outcome::Open, Outcome::Applied]);
    // The same request, word for word, after it was carried out.
    cluster.write(2, 9);
    let Some(Body::WriteRequest { process, number, .. }) =
        cluster.letters().find(|letter| is_request(letter)).and_then(Letter::body)
    else {
        panic!("nothing was passed on")
    };
    let (process, number) = (*process, *number);
    cluster.settle();
    let commands = vec![Entry::new(LogId::new(0, 1), Payload::Command(9))];
    let again = Body::WriteRequest { process, number, condition: None, commands: commands.into() };
    cluster.receive(1, 2, Message::new(cluster.term(1), again));
    cluster.settle();
    assert_eq!(cluster.commands(1), [8, 9]);
}

#[test]
fn the_outcome_of_a_write_whose_leader_is_gone_is_unknown_at_once() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert!(matches!(cluster.reply(write), Some(Reply::WriteUnanswered)), "{:?}", cluster.reply(write));
}

#[test]
fn a_lost_answer_is_waited_for_no_longer_than_configured() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    cluster.settle_but(is_answer);
    drop(cluster.intercept(is_answer));
    cluster.run(Config::default().tuning.read_timeout_ms - 100);
    assert!(cluster.reply(write).is_none());
    cluster.run(200);
    assert!(matches!(cluster.reply(write), Some(Reply::WriteUnanswered)), "{:?}", cluster.reply(write));
}

#[test]
fn a_leader_that_hands_over_takes_nothing_from_others() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let write = cluster.write(2, 7);
    // The target does not hear of it.
    cluster.isolate(&[3]);
    cluster.transfer(1, Some(3));
    cluster.settle();
    assert!(matches!(cluster.reply(write), Some(Reply::NotLeader { .. })), "{:?}", cluster.reply(write));
    assert!(cluster.commands(1).is_empty());
}

/// The conditions of a write are those of the leader, wherever the client is.
#[test]
fn a_condition_is_looked_at_where_the_command_is_appended() {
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

#[test]
fn a_forwarded_write_waits_for_the_voters_of_a_new_cluster() {
    let mut cluster = Cluster::empty(Config::default());
    (1..=5).for_each(|id| cluster.add_fresh(id));
    let (request, nodes) = (cluster.request(), nodes(1..=5));
    cluster.step(1, Input::Initialize { request, cluster: openconsensus::ClusterId::new(7), nodes });
    let is_lost = |letter: &Letter| 2 < letter.to && letter.is_append();
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.metrics(2).leader, Some(1));
    let write = cluster.write(2, 7);
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.outcome(write), Outcome::NotLeader);
    assert!(cluster.node(2).engine().holds_writes());
    cluster.run(100);
    assert!(!cluster.node(2).engine().holds_writes());
}
