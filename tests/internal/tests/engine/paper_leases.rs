//! Leases (thesis 6.4.1). With each heartbeat response, a voter promises not to elect another node for an
//! election timeout. The leader holds a lease while it has the promises of a quorum.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, Index, LogId, MembershipChange, Message, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, What};
use openconsensus_tests::panics;

/// The duration of a promise: the minimum election timeout.
const PROMISE_MS: u64 = 150;
/// The promise, less 1% for clock drift and a safety margin of one sixteenth.
const LEASE_MS: u64 = 139;
/// The first millisecond after the lease.
const EXPIRED_MS: u64 = LEASE_MS + 1;

fn config() -> Config {
    Config { lease_clock_drift_ppm_max: Some(10_000), ..Config::default() }
}

/// A cluster in which node 1 leads and holds a lease.
fn led_by_node_1(voters: u64) -> Cluster {
    let mut cluster = Cluster::with_config(voters, config());
    cluster.elect(1);
    assert_eq!(lease(&cluster, 1), Some(LEASE_MS));
    cluster
}

fn lease(cluster: &Cluster, id: u64) -> Option<u64> {
    cluster.metrics(id).lease_ms
}

fn index(cluster: &Cluster, request: RequestId) -> Option<Index> {
    match cluster.reply(request) {
        Some(Reply::ReadReady { index }) => Some(*index),
        None => None,
        Some(other) => panic!("unexpected reply to a read: {other:?}"),
    }
}

/// Whether node `id` serves a lease read immediately.
fn serves(cluster: &mut Cluster, id: u64) -> bool {
    let before = cluster.metrics(id).counters.reads_by_lease;
    let read = cluster.read_by_lease(id);
    let has_served = index(cluster, read).is_some();
    assert_eq!(cluster.metrics(id).counters.reads_by_lease, before + u64::from(has_served));
    has_served
}

/// Whether `voter` grants a vote to `candidate`, given an up-to-date log and a higher term.
fn would_vote(cluster: &mut Cluster, voter: u64, candidate: u64, kind: VoteKind) -> bool {
    let term = cluster.term(voter) + 10;
    let body = Body::VoteRequest { kind, campaign: 99, last: LogId::new(term - 1, 1_000) };
    cluster.receive(voter, candidate, Message::new(term, body));
    let responses = cluster.intercept(|msg| msg.from == voter && msg.is_vote_response());
    let [Letter { what: What::Message(response), .. }] = &responses[..] else { panic!("{responses:?}") };
    matches!(response.body, Body::VoteResponse { granted: true, .. })
}

fn response(promise_ms: u64, round: u64, term: u64) -> Message<openconsensus_internal_tests::engines::Test> {
    Message::new(term, Body::HeartbeatResponse { round, promise_ms, election_timeout_ms: 0, log_time: None })
}

// ---- promises ----

#[test]
fn promise_blocks_votes_until_it_expires() {
    let mut cluster = led_by_node_1(3);
    cluster.skip(PROMISE_MS - 1);
    for kind in [VoteKind::Pre, VoteKind::Normal] {
        assert!(!would_vote(&mut cluster, 2, 3, kind), "{kind:?}");
    }
    let term = cluster.term(2);
    cluster.step(2, Input::ForceCampaign);
    assert_eq!((cluster.term(2), cluster.metrics(2).counters.campaigns_refused), (term, 1));
    cluster.skip(1);
    assert!(would_vote(&mut cluster, 2, 3, VoteKind::Normal));
}

/// The settings that determine a promise cannot change at runtime.
#[test]
fn promise_survives_reconfiguration() {
    let mut cluster = led_by_node_1(3);
    let running = config().validate().unwrap();
    for election_timeout_ms in [PROMISE_MS - 1, PROMISE_MS + 1] {
        assert!(running.change(Config { election_timeout_ms, ..config() }).is_err());
    }
    for lease_clock_drift_ppm_max in [None, Some(9_999)] {
        assert!(running.change(Config { lease_clock_drift_ppm_max, ..config() }).is_err());
    }
    let tuning = Tuning {
        election_timeout_ms_max: Some(PROMISE_MS * 3 / 2),
        heartbeat_interval_ms: Some(1),
        ..Tuning::default()
    };
    let next = running.change(Config { tuning, ..config() }).unwrap();
    cluster.step(2, Input::Reconfigure { config: Box::new(next) });
    cluster.skip(PROMISE_MS - 1);
    assert!(!would_vote(&mut cluster, 2, 3, VoteKind::Normal));
    cluster.skip(1);
    assert!(would_vote(&mut cluster, 2, 3, VoteKind::Normal));
}

#[test]
fn engine_rejects_config_that_shortens_promise() {
    let mut cluster = led_by_node_1(3);
    let shorter = Config { election_timeout_ms: PROMISE_MS - 1, ..config() }.validate().unwrap();
    let caught =
        panics::catch(|| cluster.step(2, Input::Reconfigure { config: Box::new(shorter) })).unwrap_err();
    assert!(caught.message.contains("not made with ValidConfig::change"), "{caught:?}");
}

/// The leader may be re-elected, because it serves no reads while it campaigns. A transfer target may be
/// elected, because the leader has given up its lease.
#[test]
fn promise_allows_reelection_and_transfer() {
    let mut cluster = led_by_node_1(3);
    assert!(would_vote(&mut cluster, 2, 1, VoteKind::Normal));
    assert!(would_vote(&mut cluster, 3, 2, VoteKind::Transfer));
}

/// A late response can move the voter to a higher term with no known leader. If that cleared the promise, the
/// voter would grant the next request while the old leader still relies on its lease.
#[test]
fn promise_outlives_its_term() {
    let mut cluster = led_by_node_1(3);
    let term = cluster.term(2) + 5;
    let late = Body::VoteResponse { kind: VoteKind::Pre, campaign: 7, granted: false, clock: None };
    cluster.receive(2, 3, Message::new(term, late));
    assert_eq!((cluster.term(2), cluster.metrics(2).leader), (term, None));
    assert!(!would_vote(&mut cluster, 2, 3, VoteKind::Normal));
    cluster.step(2, Input::ForceCampaign);
    assert_eq!(cluster.term(2), term, "the voter does not campaign either");
    assert!(serves(&mut cluster, 1), "node 1 has not seen the higher term");
    cluster.skip(PROMISE_MS);
    assert!(would_vote(&mut cluster, 2, 3, VoteKind::Normal));
}

/// etcd-io/raft, test data forget_leader_read_only_lease_based; bakwc/PySyncObj#98.
///
/// The time of a promise is not persisted, so a restarted voter must assume that it has made one.
#[test]
fn restarted_voter_rejects_all_candidates() {
    let mut cluster = led_by_node_1(3);
    cluster.isolate(&[1]);
    cluster.crash(3);
    cluster.restart(3);
    let restarted_at = cluster.now;
    for kind in [VoteKind::Pre, VoteKind::Normal] {
        assert!(!would_vote(&mut cluster, 3, 2, kind));
        assert!(!would_vote(&mut cluster, 3, 1, kind), "the voter does not know which leader it promised");
    }
    cluster.step(3, Input::ForceCampaign);
    assert_eq!(cluster.metrics(3).counters.campaigns_refused, 1);
    cluster.run(PROMISE_MS - 1);
    assert!(!would_vote(&mut cluster, 3, 2, VoteKind::Normal));
    assert!(!serves(&mut cluster, 1));
    cluster.now = restarted_at + std::time::Duration::from_millis(PROMISE_MS);
    assert!(would_vote(&mut cluster, 3, 2, VoteKind::Normal));
}

fn restart_with(cluster: &mut Cluster, id: u64, config: &Config) {
    cluster.crash(id);
    cluster.restart_with(id, &config.clone().validate().unwrap());
}

/// The configurations under which a node would promise less than under [`config`], with the length of their
/// promises.
fn lesser_configs() -> [(Config, u64); 2] {
    [(Config { election_timeout_ms: 60, ..config() }, 60), (Config::default(), 0)]
}

#[test]
fn promise_survives_restarts_with_a_shorter_timeout_or_without_leases() {
    for (lesser, _) in lesser_configs() {
        let mut cluster = led_by_node_1(3);
        cluster.isolate(&[1]);
        restart_with(&mut cluster, 3, &lesser);
        // A save of the hard state must not shorten it either.
        let term = cluster.term(3) + 1;
        cluster.receive(3, 2, response(0, 0, term));
        assert_eq!(cluster.node(3).disk.hard_state.term, term);
        restart_with(&mut cluster, 3, &lesser);
        cluster.skip(PROMISE_MS - 1);
        assert!(!would_vote(&mut cluster, 3, 2, VoteKind::Normal));
        cluster.skip(1);
        assert!(would_vote(&mut cluster, 3, 2, VoteKind::Normal));
    }
}

#[test]
fn stored_promise_follows_the_configuration() {
    for (lesser, promise_ms) in lesser_configs() {
        let mut cluster = led_by_node_1(3);
        restart_with(&mut cluster, 3, &lesser);
        cluster.run(2 * PROMISE_MS);
        assert_eq!(cluster.node(3).disk.hard_state.promise_ms, promise_ms);
        // The oracle checks that no response reports the longer promise before it is durable.
        restart_with(&mut cluster, 3, &config());
        cluster.run(PROMISE_MS);
        assert_eq!(cluster.node(3).disk.hard_state.promise_ms, PROMISE_MS);
    }
}

#[test]
fn heartbeats_write_nothing() {
    let mut cluster = led_by_node_1(3);
    cluster.node_mut(2).is_disk_slow = true;
    cluster.run(10 * PROMISE_MS);
    assert!(cluster.node(2).writes.is_empty());
}

#[test]
fn heartbeat_does_not_change_startup_promise() {
    let mut cluster = led_by_node_1(3);
    cluster.crash(3);
    cluster.restart(3);
    cluster.run(PROMISE_MS - 1);
    assert_eq!(cluster.metrics(3).leader, Some(1));
    assert!(!would_vote(&mut cluster, 3, 1, VoteKind::Normal));
    cluster.skip(1);
    assert!(would_vote(&mut cluster, 3, 1, VoteKind::Normal));
}

/// A new voter may respond to a heartbeat and crash before its first term is durable. It then restarts as a
/// fresh node, without a startup promise. That is safe only because a node without a log never votes.
#[test]
fn voter_without_log_does_not_vote() {
    let mut cluster = led_by_node_1(3);
    cluster.crash(2);
    cluster.add_fresh(2);
    assert!(!would_vote(&mut cluster, 2, 3, VoteKind::Normal));
}

/// A voter with leases disabled also responds to heartbeats. The leader must not count that as a promise.
#[test]
fn voter_without_leases_promises_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.step(1, Input::Timeout);
    cluster.skip(30);
    cluster.step(1, Input::Timeout);
    let (heartbeats, term) = (cluster.intercept(Letter::is_heartbeat), cluster.term(1));
    assert_eq!(heartbeats.len(), 2);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    for msg in cluster.intercept(Letter::is_heartbeat_response) {
        assert_matches!(msg.body(), Some(Body::HeartbeatResponse { promise_ms: 0, .. }), "{msg:?}");
    }
    assert_eq!(term, cluster.term(1));
    // A leader with leases uses the duration in the response, not its own configuration.
    let mut cluster = led_by_node_1(3);
    cluster.run_but(30, Letter::is_heartbeat_response);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.skip(EXPIRED_MS);
    cluster.receive(1, 2, response(0, round, term));
    cluster.receive(1, 3, response(0, round, term));
    assert_eq!(lease(&cluster, 1), None);
}

// ---- computing the lease ----

/// Starts a heartbeat round, drops its messages and returns its number.
fn next_round(cluster: &mut Cluster) -> u64 {
    cluster.time_out(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    let Some(Body::Heartbeat { round, .. }) = heartbeats[0].body() else { panic!("{heartbeats:?}") };
    *round
}

/// sofastack/sofa-jraft#34.
///
/// The voter makes its promise before the response arrives. A lease measured from the arrival would outlast
/// the promise.
#[test]
fn lease_starts_when_heartbeat_is_sent() {
    let mut cluster = led_by_node_1(3);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.skip(100);
    next_round(&mut cluster);
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    assert_eq!(lease(&cluster, 1), Some(LEASE_MS - 100));
    // A duplicate response, or one to an earlier round, does not extend the lease.
    cluster.skip(20);
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    cluster.receive(1, 3, response(PROMISE_MS, round - 1, term));
    assert_eq!(lease(&cluster, 1), Some(LEASE_MS - 120));
    cluster.skip(20);
    assert!(!serves(&mut cluster, 1));
}

#[test]
fn response_to_unknown_round_grants_no_lease() {
    let mut cluster = led_by_node_1(3);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.skip(EXPIRED_MS);
    cluster.receive(1, 2, response(PROMISE_MS, round + 1, term));
    cluster.receive(1, 2, response(PROMISE_MS, u64::MAX, term));
    cluster.receive(1, 2, response(PROMISE_MS, round, term - 1));
    cluster.receive(1, 9, response(PROMISE_MS, round, term));
    assert_eq!(lease(&cluster, 1), None);
    // An append response shows that the voter is alive, but not when it heard from the leader.
    cluster.write(1, 1);
    cluster.settle_but(Letter::is_heartbeat);
    assert_eq!(lease(&cluster, 1), None);
    assert!(!serves(&mut cluster, 1));
}

/// A duration from the network must not overflow, or extend the lease beyond the period for which this node
/// monitors its clock.
#[test]
fn promise_is_capped_at_leader_duration() {
    let mut cluster = led_by_node_1(3);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.receive(1, 2, response(u64::MAX, round, term));
    assert_eq!(lease(&cluster, 1), Some(LEASE_MS));
}

#[test]
fn lease_needs_quorum_of_promises() {
    let mut cluster = led_by_node_1(5);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.skip(LEASE_MS - 1);
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    cluster.skip(1);
    assert_eq!(lease(&cluster, 1), None, "two of five are not a quorum");
    let round = next_round(&mut cluster);
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    cluster.skip(10);
    let round = next_round(&mut cluster);
    cluster.receive(1, 3, response(PROMISE_MS, round, term));
    // The lease ends with the earlier of the two promises that it needs.
    let until_2 = lease(&cluster, 1).unwrap();
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    assert!(until_2 < lease(&cluster, 1).unwrap());
}

/// A removed voter cannot sustain a lease, and a learner's promise counts as soon as it is promoted.
#[test]
fn lease_uses_effective_membership() {
    let mut cluster = led_by_node_1(3);
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(openconsensus_internal_tests::engines::nodes([4])));
    cluster.run(60);
    cluster.isolate(&[2, 3]);
    cluster.run(EXPIRED_MS);
    assert_eq!(lease(&cluster, 1), None, "a learner does not vote");
    cluster.heal();
    cluster.run(60);
    assert!(lease(&cluster, 1).is_some());
    let promoted = cluster.change(1, MembershipChange::Promote(BTreeSet::from([4])));
    assert!(lease(&cluster, 1).is_some(), "the promise that node 4 made as a learner counts");
    cluster.settle();
    assert_matches!(cluster.reply(promoted), Some(Reply::MembershipChanged { .. }));
    // Remove nodes 3 and 4, so that the quorum needs both 1 and 2.
    for id in [3, 4] {
        cluster.change(1, MembershipChange::Remove(BTreeSet::from([id])));
        cluster.settle();
    }
    cluster.isolate(&[2]);
    cluster.run(EXPIRED_MS);
    assert_eq!(lease(&cluster, 1), None, "promises of removed nodes do not count");
}

/// A leader that is no longer a voter does not count itself.
#[test]
fn leader_counts_itself_only_as_voter() {
    let mut cluster = led_by_node_1(3);
    cluster.isolate(&[3]);
    cluster.run(60);
    assert!(lease(&cluster, 1).is_some(), "nodes 1 and 2 are a quorum");
    cluster.change(1, MembershipChange::Remove(BTreeSet::from([1])));
    // The change needs responses from both new voters. These promise nothing.
    let (round, term) = (next_round(&mut cluster), cluster.term(1));
    [2, 3].into_iter().for_each(|id| cluster.receive(1, id, response(0, round, term)));
    cluster.intercept(|_| true);
    assert!(cluster.is_leader(1) && !cluster.membership(1).is_voter(1));
    // Let the last promise of node 3 expire.
    cluster.skip(EXPIRED_MS - 60);
    let round = next_round(&mut cluster);
    let term = cluster.term(1);
    cluster.receive(1, 2, response(PROMISE_MS, round, term));
    assert_eq!(lease(&cluster, 1), None, "node 2 alone is not a quorum of 2 and 3");
}

/// Reads can start rounds as fast as the network allows, so the leader keeps the send times of only a bounded
/// number of rounds.
#[test]
fn round_history_is_bounded() {
    let mut cluster = led_by_node_1(3);
    let term = cluster.term(1);
    let first = next_round(&mut cluster);
    for round in first..first + 1024 {
        cluster.read(1);
        cluster.receive(1, 2, response(0, round, term));
        cluster.intercept(Letter::is_heartbeat);
    }
    cluster.skip(60);
    cluster.receive(1, 3, response(PROMISE_MS, first, term));
    assert!(lease(&cluster, 1).unwrap() <= LEASE_MS - 60);
    cluster.skip(LEASE_MS - 60 - 1);
    cluster.receive(1, 3, response(PROMISE_MS, first + 1024, term));
    assert_eq!(lease(&cluster, 1), Some(1), "the latest round is retained, with the same send time");
}

// ---- losing the lease ----

/// tikv/tikv#964, sofastack/sofa-jraft#25.
///
/// While the leader's machine is suspended, the others may elect a new leader. On resumption, its clock shows
/// no elapsed time.
#[test]
fn clock_jump_invalidates_earlier_rounds() {
    let mut cluster = led_by_node_1(3);
    let before = next_round(&mut cluster);
    let term = cluster.term(1);
    // The responses are already queued, but the driver checks the clock first.
    let message = response(PROMISE_MS, before, term);
    let read = cluster.read_later();
    let inputs = [
        Input::ClockJumped,
        Input::Receive { from: 2, message: message.clone() },
        Input::Receive { from: 3, message },
        Input::ReadByLease { request: read },
    ];
    cluster.step_all(1, inputs);
    assert_eq!((lease(&cluster, 1), index(&cluster, read)), (None, None));
    assert_eq!(cluster.metrics(1).counters.clock_jumps, 1);
    cluster.settle();
    assert!(
        index(&cluster, read).is_some() && serves(&mut cluster, 1),
        "the read's own round renews the lease"
    );
}

/// tikv/tikv#1593, #1595 and #4680, databendlabs/openraft#1747.
///
/// Voters elect a transfer target despite their promises, so sending `TimeoutNow` revokes the lease. It stays
/// revoked after the transfer times out, because the message may still be in flight.
#[test]
fn lease_stays_revoked_after_timeout_now() {
    let mut cluster = led_by_node_1(3);
    let transfer = cluster.transfer(1, Some(2));
    let sent = cluster.intercept(|msg| matches!(msg.body(), Some(Body::TimeoutNow)));
    assert_eq!(sent.len(), 1);
    cluster.run_but(600, |msg| matches!(msg.body(), Some(Body::TimeoutNow)));
    assert_matches!(cluster.reply(transfer), Some(Reply::TransferFailed(_)));
    assert!(cluster.is_leader(1));
    assert_eq!(lease(&cluster, 1), None);
    cluster.isolate(&[1]);
    cluster.heal();
    // The delayed `TimeoutNow` starts an election, although the voters have just responded to a heartbeat.
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    let late = sent.into_iter().next().unwrap();
    cluster.heal();
    cluster.deliver(late);
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    cluster.settle();
    assert!(cluster.is_leader(2) && cluster.is_leader(1));
    let write = cluster.write(2, 5);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    assert!(!serves(&mut cluster, 1));
}

/// A re-elected leader starts without a lease, because its promises were for the earlier term.
#[test]
fn lease_ends_with_the_term() {
    let mut cluster = led_by_node_1(3);
    let term = cluster.term(1) + 1;
    let rejection = Body::VoteResponse { kind: VoteKind::Normal, campaign: 0, granted: false, clock: None };
    cluster.receive(1, 2, Message::new(term, rejection));
    assert!(!cluster.is_leader(1));
    assert_eq!(lease(&cluster, 1), None);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle_but(Letter::is_heartbeat);
    assert!(cluster.is_leader(1));
    assert_eq!(lease(&cluster, 1), None);
}

// ---- reads ----

/// A follower retries a read until it gets a response. A leader without a quorum must not queue every retry:
/// with check-quorum off, the queue would grow without bound.
#[test]
fn leader_without_quorum_does_not_queue_read_retries() {
    let config = Config {
        tuning: Tuning { check_quorum: false, read_timeout_ms: 1000, ..Tuning::default() },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(5, config);
    cluster.elect(1);
    cluster.isolate(&[1, 2]);
    let read = cluster.read(2);
    let (mut undelivered, end) = (0, cluster.now + std::time::Duration::from_millis(900));
    while cluster.now < end {
        cluster.run_but(10, |msg| msg.is_vote_request());
        undelivered += cluster.intercept(|msg| matches!(msg.body(), Some(Body::ReadRequest { .. }))).len();
    }
    assert_eq!(
        (undelivered, index(&cluster, read)),
        (0, None),
        "the requests were delivered but not confirmed"
    );
    cluster.heal();
    cluster.settle();
    cluster.time_out(1);
    let responses = |msg: &Letter| matches!(msg.body(), Some(Body::ReadResponse { .. }));
    let mut response_count = 0;
    for _ in 0..100 {
        response_count += cluster.intercept(responses).len();
        cluster.deliver_oldest();
    }
    assert_eq!(response_count, 1);
}

/// A restarted node re-applies up to its commit hint before it serves a read, because clients may have seen
/// that state.
#[test]
fn read_index_is_never_below_saved_commit_index() {
    for by_lease in [false, true] {
        let mut cluster = led_by_node_1(3);
        for command in 1..=5 {
            cluster.write(1, command);
            cluster.run(60);
        }
        let hint = cluster.node(3).disk.hard_state.commit;
        assert!(3 <= hint, "the hint is saved together with entries");
        cluster.crash(3);
        cluster.node_mut(3).lose_state();
        cluster.node_mut(3).is_machine_slow = true;
        cluster.restart(3);
        assert_eq!(cluster.committed(3), hint);
        let read = if by_lease { cluster.read_by_lease(3) } else { cluster.read(3) };
        cluster.run(60);
        let index = index(&cluster, read).expect("no read index from the leader");
        assert!(
            hint <= index && cluster.metrics(3).applied.index < hint,
            "the read must wait for the state machine"
        );
    }
}
