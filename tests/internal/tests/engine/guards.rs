//! Checks that matter only when a slow disk, a lost message or a dead voter coincides with another event.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::Body;
use openconsensus::{ChangeMembershipError, Config, LogId, MembershipChange, Message, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

/// The default `election_timeout_ms`.
const PROMISE_MS: u64 = 150;

/// Moves leadership from 1 to 2 while the disk of 3 is slow, then partitions 1 from 2 until the promise of 1
/// has expired. Also returns a delayed heartbeat from 1 to 3.
fn leader_that_reaches_only_a_slow_voter() -> (Cluster, Letter) {
    let config = Config { lease_clock_drift_ppm_max: Some(10_000), ..Config::default() };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.time_out(1);
    let delayed = cluster.intercept(|msg| msg.is_heartbeat() && msg.to == 3).remove(0);
    cluster.slow_disk(3);
    cluster.transfer(1, Some(2));
    cluster.settle();
    cluster.cut(1, 2);
    cluster.run(PROMISE_MS);
    assert!(cluster.is_leader(2));
    assert!(cluster.node(3).disk.hard_state.term < cluster.term(3));
    (cluster, delayed)
}

#[test]
fn lease_read_is_not_stale_after_voter_restarts_in_older_term() {
    let (mut cluster, delayed) = leader_that_reaches_only_a_slow_voter();
    cluster.isolate(&[2]);
    cluster.crash(3);
    cluster.restart(3);
    cluster.speed_up(3);
    cluster.deliver(delayed);
    // Elect node 1 as early as node 3 allows.
    for _ in 0..=PROMISE_MS {
        if !cluster.is_leader(1) {
            cluster.skip(1);
            cluster.step(1, Input::ForceCampaign);
            cluster.settle();
        }
    }
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    assert!(cluster.is_leader(2), "node 2 has not noticed the election");
    let read = cluster.read_by_lease(2);
    assert!(cluster.reply(read).is_none());
}

#[test]
fn voter_grants_lease_only_once_term_is_durable() {
    let (mut cluster, _) = leader_that_reaches_only_a_slow_voter();
    assert_eq!(cluster.metrics(2).lease_ms, None);
    cluster.speed_up(3);
    cluster.run_until(PROMISE_MS, "a lease", |cluster| cluster.metrics(2).lease_ms.is_some());
}

#[test]
fn joining_node_reports_store_id_only_once_durable() {
    let mut cluster = Cluster::empty(Config::default());
    cluster.add_fresh(2);
    cluster.slow_disk(2);
    // The node learns that it has lost an acknowledged entry, and changes its store id.
    let heartbeat = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::new(1, 1), epoch: 0 };
    cluster.receive(2, 1, Message::new(2, heartbeat));
    assert_ne!(cluster.metrics(2).store, cluster.node(2).disk.hard_state.store);
    cluster.receive(
        2,
        1,
        Message::new(
            2,
            Body::IdentityRequest {
                request_id: 7,
                application_data: Vec::new(),
                deployment: Default::default(),
            },
        ),
    );
    let is_response =
        |msg: &Letter| matches!(msg.body(), Some(Body::IdentityResponse { request_id: Some(7), .. }));
    assert!(cluster.intercept(is_response).is_empty());
    cluster.speed_up(2);
    assert_eq!(cluster.intercept(is_response).len(), 1);
}

#[test]
fn adding_voter_is_rejected_without_quorum() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.add_fresh(4);
    cluster.crash(3);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    let change = cluster.change(1, MembershipChange::Set { voters: [3, 4].into(), nodes: nodes(1..=4) });
    cluster.run(ELECTION_TIMEOUT_MS);
    let reply = cluster.reply(change);
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::QuorumSilent { .. })));
}

#[test]
fn change_of_voters_does_not_count_on_a_node_that_failed_just_before_the_request() {
    let changes = [
        (3, 3, MembershipChange::Remove([2].into())),
        (3, 3, MembershipChange::Demote([1].into())),
        (3, 3, MembershipChange::SetVoters([1, 3].into())),
        (1, 4, MembershipChange::Promote([4].into())),
    ];
    for (voters, failed, change) in changes {
        let mut cluster = Cluster::of(voters);
        cluster.elect(1);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        cluster.run(ELECTION_TIMEOUT_MS);
        cluster.crash(failed);
        cluster.run(1);
        let request = cluster.change(1, change.clone());
        cluster.run(5 * ELECTION_TIMEOUT_MS);
        assert_matches!(
            cluster.reply(request),
            Some(Reply::ChangeMembershipFailed(
                ChangeMembershipError::QuorumSilent { .. } | ChangeMembershipError::NotActive { .. }
            )),
            "{change:?}"
        );
        let write = cluster.write(1, 7);
        cluster.settle();
        assert_eq!(cluster.outcome(write), Outcome::Applied, "{change:?}");
    }
}

#[test]
fn change_of_voters_waits_only_for_a_round_trip_to_its_quorum() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.crash(5);
    cluster.run(1);
    let request = cluster.change(1, MembershipChange::Remove([2].into()));
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::MembershipChanged { .. }));
}

#[test]
fn repeated_change_succeeds_on_any_node_without_a_new_entry() {
    let mut cluster = Cluster::with_layout("aaa", 0, Config::default());
    cluster.elect(1);
    cluster.add_fresh(4);
    for change in [
        MembershipChange::AddLearners(nodes([4])),
        MembershipChange::Promote([4].into()),
        MembershipChange::Demote([3].into()),
        MembershipChange::Remove([3].into()),
        MembershipChange::SetVoters([1, 2].into()),
    ] {
        let entries = [1, 1, 2].map(|id| {
            let request = cluster.change(id, change.clone());
            cluster.run(ELECTION_TIMEOUT_MS);
            match cluster.reply(request) {
                Some(Reply::MembershipChanged { log_id }) => *log_id,
                reply => panic!("{change:?} on node {id}: {reply:?}"),
            }
        });
        assert_eq!(entries, [cluster.metrics(1).last; 3], "{change:?}");
    }
}

#[test]
fn deposed_leader_does_not_confirm_a_change_that_its_successor_has_undone() {
    let tuning = Tuning { check_quorum: false, ..Tuning::default() };
    let mut cluster = Cluster::with_config(5, Config { tuning, ..Config::default() });
    cluster.elect(1);
    cluster.isolate(&[1]);
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |it| (2..=5).any(|id| it.is_leader(id)));
    let leader = (2..=5).find(|id| cluster.is_leader(*id)).unwrap();
    cluster.run(5 * ELECTION_TIMEOUT_MS);
    let demotion = cluster.change(leader, MembershipChange::Demote([1].into()));
    cluster.settle();
    assert_matches!(cluster.reply(demotion), Some(Reply::MembershipChanged { .. }));
    let request = cluster.change(1, MembershipChange::Promote([1].into()));
    cluster.run(Tuning::default().read_timeout_ms + ELECTION_TIMEOUT_MS);
    assert_matches!(
        cluster.reply(request),
        Some(Reply::ChangeMembershipFailed(ChangeMembershipError::NotLeader { .. }))
    );
}

#[test]
fn deferred_promotion_waits_for_quorum() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.change(1, MembershipChange::Set { voters: [3, 4].into(), nodes: nodes(1..=4) });
    cluster.settle();
    // Node 3 fails before node 4 catches up.
    cluster.crash(3);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    cluster.add_fresh(4);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    cluster.restart(3);
    cluster.run_until(3 * ELECTION_TIMEOUT_MS, "the new voters", |cluster| {
        let membership = cluster.membership(4);
        !membership.is_joint() && membership.voters().iter().eq(&[3, 4])
    });
}

#[test]
fn timeout_now_is_repeated_only_while_target_is_up_to_date() {
    let is_timeout_now = |msg: &Letter| matches!(msg.body(), Some(Body::TimeoutNow));
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.change(1, MembershipChange::SetVoters([1, 2, 3].into()));
    let delayed = cluster.intercept(|msg| msg.to != 2);
    cluster.settle();
    cluster.transfer(1, Some(2));
    assert_eq!(cluster.intercept(is_timeout_now).len(), 1);
    // The joint membership commits, and the leader appends the final one, which node 2 misses.
    delayed.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle_but(|msg| msg.to == 2);
    assert!(cluster.metrics(2).last < cluster.metrics(1).last);
    cluster.time_out(1);
    assert!(cluster.intercept(is_timeout_now).is_empty(), "node 2 would depose the leader and could lose");
    cluster.run_until(ELECTION_TIMEOUT_MS, "the transfer", |cluster| cluster.is_leader(2));
}
