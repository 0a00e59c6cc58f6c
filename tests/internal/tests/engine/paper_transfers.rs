//! Leadership transfers requested on any node, and their replies when messages are lost, delayed or
//! duplicated.

use std::assert_matches;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::{Body, TransferStatus};
use openconsensus::{Config, Message, RoleName, TransferError, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

use super::known_bugs::common::{purging, with_learners};

fn is_request(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::TransferRequest { .. }))
}

fn is_response(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::TransferResponse { .. }))
}

fn error(
    cluster: &Cluster,
    request: RequestId,
) -> TransferError<openconsensus_internal_tests::engines::Test> {
    match cluster.reply(request) {
        Some(Reply::TransferFailed(error)) => error.clone(),
        other => panic!("not rejected: {other:?}"),
    }
}

fn transfers_started(cluster: &Cluster, id: u64) -> u64 {
    cluster.metrics(id).counters.transfers_begun
}

/// The longest wait for a reply that `Raft::transfer_leadership` documents.
fn reply_deadline_ms(config: &Config) -> u64 {
    2 * (config.tuning.transfer_timeout_ms + config.election_timeout_ms_max())
}

/// For every requester and target, the reply is correct and on time, whichever single message is lost or
/// duplicated.
#[test]
fn transfer_reply_is_correct_under_any_single_message_fault() {
    for requester in 1..=4 {
        for target in [None, Some(1), Some(2), Some(3), Some(4)] {
            for lost in 0..14 {
                for is_duplicated in [false, true] {
                    check_transfer_with_fault(requester, target, lost, is_duplicated);
                }
            }
        }
    }
}

fn check_transfer_with_fault(requester: u64, target: Option<u64>, lost: usize, is_duplicated: bool) {
    let mut cluster = with_learners(3, [4]);
    let config = Config::default();
    let request = cluster.transfer(requester, target);
    let mut position = 0;
    while let Some(msg) = cluster.take_oldest() {
        match (position == lost, is_duplicated) {
            (true, false) => cluster.lose(msg),
            (true, true) => {
                cluster.deliver(msg.clone());
                cluster.deliver(msg);
            }
            (false, _) => cluster.deliver(msg),
        }
        position += 1;
        if 100 < position {
            break;
        }
    }
    let deadline = cluster.now + std::time::Duration::from_millis(reply_deadline_ms(&config));
    while cluster.reply(request).is_none() && cluster.now < deadline {
        cluster.run(30);
    }
    let leader = cluster.leader().expect("no leader");
    let case =
        format!("requester {requester}, target {target:?}, message {lost}, duplicated: {is_duplicated}");
    match (target, cluster.reply(request)) {
        (Some(4), Some(Reply::TransferFailed(TransferError::NotAVoter { target: 4, .. }))) => {
            assert_eq!((leader, transfers_started(&cluster, 1)), (1, 0), "{case}");
        }
        (target, Some(Reply::Transferred { leader: reported })) => {
            assert!(target.is_none_or(|target| target == *reported), "{case}: {reported}");
            assert_eq!(*reported, leader, "{case}: the reply names the current leader");
            assert_eq!(
                transfers_started(&cluster, 1),
                u64::from(target != Some(1)),
                "{case}: at most one transfer starts"
            );
        }
        (_, reply) => panic!("{case}: {reply:?}\n{}", cluster.describe()),
    }
}

/// A duplicate of a request whose transfer has failed is rejected, and starts no new transfer.
#[test]
fn duplicate_request_starts_no_second_transfer() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(1, 3);
    let request = cluster.transfer(2, Some(3));
    let copies: Vec<Letter> = cluster.letters().filter(|msg| is_request(msg)).cloned().collect();
    cluster.run(2 * Config::default().tuning.transfer_timeout_ms);
    assert_eq!(error(&cluster, request), TransferError::TimedOut { target: 3 });
    assert_eq!(transfers_started(&cluster, 1), 1);
    // A transfer would now succeed.
    cluster.heal();
    cluster.run(4 * Config::default().heartbeat_interval_ms());
    assert!(cluster.metrics(1).peers[&3].active);
    for msg in copies.iter().cycle().take(3) {
        cluster.deliver(msg.clone());
        let responses = cluster.intercept(is_response);
        assert_matches!(
            responses.last().and_then(Letter::body),
            Some(Body::TransferResponse { answer: TransferStatus::Refused(_), .. }),
            "{responses:?}"
        );
    }
    assert_eq!((transfers_started(&cluster, 1), cluster.is_leader(1)), (1, true));
    // In a later term the request is ignored.
    cluster.elect(2);
    cluster.elect(1);
    copies.into_iter().for_each(|msg| cluster.deliver(msg));
    assert_eq!(transfers_started(&cluster, 1), 1);
}

/// A response must match the request's id and come from the leader that received it.
#[test]
fn mismatched_response_is_ignored() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let request = cluster.transfer(2, Some(3));
    let requests = cluster.intercept(is_request);
    let Some(Body::TransferRequest { transfer, .. }) = requests[0].body() else { panic!("{requests:?}") };
    let (transfer, term) = (*transfer, cluster.term(1));
    let leads = |transfer| {
        let answer = TransferStatus::Leads { leader: 3 };
        Message::new(term, Body::TransferResponse { transfer, answer })
    };
    cluster.receive(2, 1, leads(transfer - 1));
    cluster.receive(2, 3, leads(transfer));
    assert!(cluster.reply(request).is_none());
    requests.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 3 }));
}

/// `TimeoutNowDeclined` counts only from the target of a pending transfer.
#[test]
fn only_the_target_can_decline() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    let declined = || Message::new(term, Body::TimeoutNowDeclined);
    cluster.receive(1, 2, declined());
    let request = cluster.transfer(1, Some(2));
    let timeout_now = cluster.intercept(|msg| matches!(msg.body(), Some(Body::TimeoutNow)));
    cluster.receive(1, 3, declined());
    assert!(cluster.reply(request).is_none());
    cluster.receive(1, 2, declined());
    assert_eq!(error(&cluster, request), TransferError::Declined { target: 2 });
    let metrics = cluster.metrics(1);
    assert_eq!((metrics.role, metrics.transfer_to), (RoleName::Leader, None));
    assert_eq!((metrics.counters.transfers_begun, metrics.counters.transfers_failed), (1, 1));
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    // The target cannot know that the transfer was aborted, so it obeys the delayed `TimeoutNow`. No write is
    // lost.
    timeout_now.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    cluster.run(100);
    assert_eq!(cluster.commands(cluster.leader().expect("no leader")), [7]);
}

/// An up-to-date target whose disk is stalled on another write declines the transfer.
#[test]
fn stalled_target_declines_immediately() {
    let mut cluster = Cluster::with_config(
        3,
        Config { tuning: Tuning { write_stall_timeout_ms: 50, ..purging().tuning }, ..purging() },
    );
    cluster.elect(1);
    cluster.slow_disk(2);
    cluster.build_snapshot(2);
    cluster.run(60);
    assert!(cluster.has_writes(2), "the purge is in flight");
    let request = cluster.transfer(1, Some(2));
    cluster.settle();
    assert_eq!(error(&cluster, request), TransferError::Declined { target: 2 });
    assert!(cluster.is_leader(1));
    cluster.speed_up(2);
    let request = cluster.transfer(1, Some(2));
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 2 }));
}

/// The driver holds writes until the new leader is known, so that clients get an accurate hint. A write that
/// is stepped in anyway gets the transfer target as its hint.
#[test]
fn writes_are_held_until_new_leader_is_known() {
    let mut cluster = Cluster::with_config(3, Config { forward_writes: false, ..Config::default() });
    cluster.elect(1);
    cluster.transfer(1, Some(2));
    let holds = |cluster: &Cluster| cluster.node(1).engine().holds_writes();
    assert!(holds(&cluster));
    assert_eq!(cluster.metrics(1).transfer_to, Some(2));
    // Node 1 votes for the target and steps down, but has not heard from the new leader yet.
    while cluster.is_leader(1) {
        cluster.deliver_oldest();
    }
    assert!(holds(&cluster), "the target is about to lead");
    assert_eq!((cluster.metrics(1).leader, cluster.metrics(1).transfer_to), (None, None));
    let write = cluster.write(1, 7);
    assert_matches!(cluster.reply(write), Some(Reply::NotLeader { leader: Some(hint) }) if hint.id == 2);
    cluster.settle();
    assert!(!holds(&cluster));
    assert_eq!(cluster.metrics(1).counters.transfers_succeeded, 1);
    let write = cluster.write(1, 8);
    assert_matches!(cluster.reply(write), Some(Reply::NotLeader { leader: Some(hint) }) if hint.id == 2);
}

/// Writes are released even if no new leader is ever heard from.
#[test]
fn writes_are_held_no_longer_than_transfer_timeout() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let request = cluster.transfer(1, Some(2));
    while cluster.is_leader(1) {
        cluster.deliver_oldest();
    }
    cluster.lose_all();
    cluster.isolate(&[1]);
    let config = Config::default();
    cluster.run(config.tuning.transfer_timeout_ms + config.election_timeout_ms_max() + 1);
    assert!(!cluster.node(1).engine().holds_writes());
    assert_eq!(error(&cluster, request), TransferError::Failed { target: 2, leader: None });
    assert_eq!(cluster.metrics(1).counters.transfers_failed, 1);
}

/// Without an explicit target, the leader picks the most up-to-date active voter that needs no snapshot.
#[test]
fn default_target_is_most_up_to_date_active_voter() {
    // Node 5 is as up to date as nodes 3 and 4, but down. Node 2 lags, and node 6 is a learner.
    let mut cluster = with_learners(5, [6]);
    cluster.cut(1, 2);
    cluster.write(1, 7);
    cluster.settle();
    cluster.crash(5);
    cluster.run(Config::default().election_timeout_ms_max());
    assert_eq!(cluster.metrics(1).peers[&5].matched, cluster.metrics(1).peers[&4].matched);
    assert!(cluster.metrics(1).peers[&2].matched < cluster.metrics(1).peers[&4].matched);
    let request = cluster.transfer(1, None);
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 4 }), "{}", cluster.describe());
}

/// A follower that shuts down must not transfer another node's leadership.
#[test]
fn follower_rejects_hand_over() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let request = cluster.request();
    cluster.step(2, Input::HandOver { request });
    assert_matches!(error(&cluster, request), TransferError::NotLeader { .. });
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), transfers_started(&cluster, 1)), (Some(1), 0));
}
