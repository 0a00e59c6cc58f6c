//! Quiescence: an idle group stops its heartbeats and relies on those between hosts, without losing liveness.

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::{
    AppendResult, Body, ChangeMembershipError, Config, MembershipChange, Message, Rest, Standing, Tuning,
};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes};

const HEARTBEAT_MS: u64 = 30;

/// Three quiesced voters. Node 1 leads.
fn quiesced(config: Config) -> Cluster {
    let mut cluster = Cluster::of_hosts(3, config);
    cluster.elect(1);
    quiesce(&mut cluster);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    cluster
}

fn quiesce(cluster: &mut Cluster) {
    cluster.run_until(10 * ELECTION_TIMEOUT_MS, "quiescence", |cluster| cluster.metrics(1).is_resting);
}

fn reply(cluster: &mut Cluster, request: RequestId) -> Reply<Test> {
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "a reply", |cluster| cluster.reply(request).is_some());
    cluster.reply(request).unwrap().clone()
}

fn is_offer(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::Rest(Rest::Offered { .. })))
}

#[test]
fn leader_quiesced_by_late_responses_confirms_reads() {
    let mut cluster = quiesced(Config::default());
    cluster.step(1, Input::Wake);
    cluster.time_out(1);
    let late = cluster.intercept(is_offer);
    cluster.time_out(1);
    cluster.lose_all();
    late.into_iter().for_each(|offer| cluster.deliver(offer));
    cluster.settle();
    assert!(cluster.node(1).engine().is_resting());
    let read = cluster.read(1);
    cluster.settle();
    assert!(matches!(cluster.reply(read), Some(Reply::ReadReady { .. })));
}

#[test]
fn ack_from_before_wake_does_not_quiesce_leader() {
    let mut cluster = quiesced(Config::default());
    cluster.read(1);
    cluster.intercept(is_offer).into_iter().for_each(|offer| cluster.deliver(offer));
    let stale = cluster.intercept(|msg| msg.to == 1);
    stale.iter().for_each(|response| cluster.deliver(response.clone()));
    cluster.step(1, Input::Wake);
    stale.into_iter().for_each(|response| cluster.deliver(response));
    assert!(!cluster.node(1).engine().is_resting());
}

#[test]
fn membership_change_detects_voter_that_failed_while_quiesced() {
    for requester in [1, 2] {
        let mut cluster = quiesced(Config::default());
        cluster.crash_alone(3);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        let change = cluster.change(requester, MembershipChange::Remove([2].into()));
        let rejection = reply(&mut cluster, change);
        assert!(
            matches!(rejection, Reply::ChangeMembershipFailed(ChangeMembershipError::QuorumSilent { .. })),
            "{rejection:?}"
        );
        assert!(!cluster.metrics(1).peers[&3].active);
        let change = cluster.change(requester, MembershipChange::Remove([3].into()));
        assert!(matches!(reply(&mut cluster, change), Reply::MembershipChanged { .. }));
    }
}

#[test]
fn quiesced_learner_is_promoted_only_if_it_responds() {
    for has_failed in [false, true] {
        let mut cluster = quiesced(Config::default());
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        if has_failed {
            cluster.crash_alone(4);
        }
        let change = cluster.change(1, MembershipChange::Promote([4].into()));
        cluster.run(1);
        assert_eq!(cluster.membership(1).is_voter(4), !has_failed);
        assert_eq!(matches!(reply(&mut cluster, change), Reply::MembershipChanged { .. }), !has_failed);
    }
}

#[test]
fn writes_reveal_a_follower_that_failed_while_quiesced() {
    let mut cluster = quiesced(Config::default());
    cluster.crash_alone(3);
    cluster.write(1, 7);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert!(!cluster.metrics(1).peers[&3].active);
    quiesce(&mut cluster);
}

#[test]
fn follower_that_misses_purged_entries_gets_snapshot() {
    let tuning = Tuning { log_hold_entries_max: 0, ..Tuning::default() };
    let config = Config { snapshot_after_entries: Some(5), log_keep_entries: 0, tuning, ..Config::default() };
    let mut cluster = quiesced(config);
    for command in 0..20 {
        cluster.write(1, command);
        cluster.run_but(5, |msg| msg.to == 3 && (msg.is_append() || msg.is_snapshot()));
    }
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3).len(), 20);
}

/// A group that has quiesced without learner 4, which crashed before its first entry.
fn with_absent_learner() -> Cluster {
    let mut cluster = quiesced(Config::default());
    cluster.write(1, 7);
    cluster.read(1);
    cluster.settle();
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.crash(4);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).is_resting && cluster.membership(1).is_member(4));
    cluster
}

#[test]
fn leader_finds_returning_learner_with_empty_log() {
    let mut cluster = with_absent_learner();
    cluster.restart(4);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

#[test]
fn learner_removed_while_down_learns_of_removal() {
    for timeouts in [3, 20] {
        let mut cluster = quiesced(Config::default());
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        quiesce(&mut cluster);
        cluster.crash(4);
        cluster.change(1, MembershipChange::Remove([4].into()));
        cluster.run(timeouts * ELECTION_TIMEOUT_MS);
        cluster.restart(4);
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.metrics(4).standing, Standing::Removed);
    }
}

#[test]
fn follower_woken_for_write_stays_awake_until_leader_responds() {
    let mut cluster = quiesced(Config::default());
    cluster.step(2, Input::Wake);
    cluster.skip(2 * HEARTBEAT_MS);
    cluster.run(1);
    let engine = cluster.node(2).engine();
    assert!(!engine.holds_writes() && !engine.is_resting());
    quiesce(&mut cluster);
}

#[test]
fn later_term_in_response_wakes_any_role() {
    for id in [1, 2] {
        let mut cluster = quiesced(Config::default());
        let body = Body::AppendResponse { result: AppendResult::StaleTerm };
        cluster.receive(id, 3, Message::new(cluster.term(id) + 1, body));
        let engine = cluster.node(id).engine();
        assert!(!engine.is_resting());
        assert!((engine.next_deadline().unwrap() - cluster.now).as_millis() <= ELECTION_TIMEOUT_MS.into());
    }
}

#[test]
fn idle_time_does_not_count_as_a_commit_stall() {
    let tuning = Tuning { write_stall_timeout_ms: HEARTBEAT_MS, ..Tuning::default() };
    let mut cluster = Cluster::with_config(3, Config { tuning, ..Config::default() });
    cluster.elect(1);
    cluster.run(4 * HEARTBEAT_MS - 1);
    let write = cluster.write(1, 7);
    cluster.time_out(1);
    assert!(cluster.is_leader(1));
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

#[test]
fn leader_sleeps_while_host_of_absent_member_is_down() {
    let mut cluster = with_absent_learner();
    assert_eq!(cluster.node(1).engine().absent_peers(), [4]);
    cluster.step(1, Input::HostDown { host: 4 });
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(1).engine().next_deadline(), None);
    cluster.restart(4);
    cluster.step(1, Input::HostUp { host: 4 });
    cluster.run(HEARTBEAT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

#[test]
fn steady_writes_do_not_starve_probes_of_absent_member() {
    let mut cluster = with_absent_learner();
    for command in 0..100 {
        if command == 50 {
            cluster.restart(4);
        }
        cluster.write(1, command);
        cluster.run_timers(10);
        cluster.run(0);
    }
    assert_eq!(cluster.commands(4).len(), 101);
}

#[test]
fn read_overlapping_write_wakes_no_node() {
    let mut cluster = quiesced(Config::default());
    let epochs = |cluster: &Cluster| [1, 2, 3].map(|id| cluster.node(id).engine().quiescence_epoch());
    let before = epochs(&cluster);
    cluster.write(1, 7);
    cluster.settle_but(|msg| msg.to == 3);
    let read = cluster.read(1);
    assert!(matches!(reply(&mut cluster, read), Reply::ReadReady { .. }));
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((epochs(&cluster), cluster.commands(3)), (before, vec![7]));
}

#[test]
fn hosted_node_caches_only_needed_entries() {
    let mut cluster = quiesced(Config::default());
    let before = cluster.metrics(1).log_bytes;
    for command in 0..100 {
        cluster.write(1, command);
        cluster.settle_but(|msg| msg.to == 3);
    }
    let written = cluster.metrics(1).log_bytes - before;
    assert_eq!([1, 2].map(|id| cluster.metrics(id).tail_bytes), [written, 0]);
    quiesce(&mut cluster);
    for metrics in [1, 2, 3].map(|id| cluster.metrics(id)) {
        assert_eq!((metrics.tail_bytes, metrics.log_bytes), (0, before + written));
    }
}
