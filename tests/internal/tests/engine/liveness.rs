//! A leader that loses its quorum or its disk neither serves nor blocks an election. Also covers steady-state
//! traffic.

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, MembershipChange, Message, RoleName, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

const INTERVAL_MS: u64 = 30;

fn led_by_node_1(voters: u64, config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(voters, config);
    cluster.elect(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    cluster
}

/// Checks the condition every millisecond until it holds, and returns the elapsed milliseconds.
fn run_until(cluster: &mut Cluster, limit_ms: u64, condition: impl Fn(&Cluster) -> bool) -> u64 {
    for ms in 0..=limit_ms {
        if condition(cluster) {
            return ms;
        }
        cluster.run(1);
    }
    panic!("not within {limit_ms} ms:\n{}", cluster.describe());
}

fn has_other_leader(cluster: &Cluster) -> bool {
    cluster.alive().any(|id| id != 1 && cluster.is_leader(id))
}

// ---- quorum ----

/// Thesis 6.2: in whichever direction its links fail, the leader steps down within an election timeout, and
/// the others elect a new one soon after.
#[test]
fn leader_without_quorum_steps_down_within_election_timeout() {
    for voters in [3, 5] {
        for (from, to) in [(true, true), (true, false), (false, true)] {
            for later_ms in [0, 1, INTERVAL_MS - 1] {
                let mut cluster = led_by_node_1(voters, Config::default());
                cluster.run(later_ms);
                for other in 2..=voters {
                    if from {
                        cluster.cut_one_way(1, other);
                    }
                    if to {
                        cluster.cut_one_way(other, 1);
                    }
                }
                let started = cluster.now;
                let led = run_until(&mut cluster, 2 * ELECTION_TIMEOUT_MS, |cluster| !cluster.is_leader(1));
                assert!(led <= ELECTION_TIMEOUT_MS, "{voters} voters, cut {from} {to}: it led {led} ms");
                run_until(&mut cluster, 3 * ELECTION_TIMEOUT_MS, has_other_leader);
                assert!(cluster.now - started <= Duration::from_millis(4 * ELECTION_TIMEOUT_MS));
            }
        }
    }
}

/// Node 2 is the only node that reaches the others. Heartbeats from a leader without a quorum must not keep
/// it from being elected.
#[test]
fn bridge_node_is_elected() {
    for pre_vote in [true, false] {
        let mut cluster = led_by_node_1(
            5,
            Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
        );
        for one in [1, 3, 4, 5] {
            for other in [1, 3, 4, 5] {
                if one < other {
                    cluster.cut(one, other);
                }
            }
        }
        run_until(&mut cluster, 20 * ELECTION_TIMEOUT_MS, |cluster| cluster.is_leader(2));
        let write = cluster.write(2, 7);
        cluster.run(100);
        assert_eq!(cluster.outcome(write), Outcome::Applied);
    }
}

/// Node 2 reaches nodes 1 and 3, which cannot reach each other. The leader is stable: a node that cannot
/// reach it loses its campaigns, and with pre-vote does not raise its term.
#[test]
fn partial_partition_keeps_leader_and_commits() {
    for leader in [1, 2] {
        for pre_vote in [true, false] {
            let mut cluster = Cluster::with_config(
                3,
                Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
            );
            cluster.elect(leader);
            cluster.cut(1, 3);
            cluster.run(2 * ELECTION_TIMEOUT_MS);
            let term = cluster.term(leader);
            for command in 0..40 {
                let write = cluster.write(leader, command);
                cluster.run(ELECTION_TIMEOUT_MS / 2);
                assert_eq!(cluster.outcome(write), Outcome::Applied);
            }
            assert!(cluster.is_leader(leader), "{}", cluster.describe());
            assert_eq!(cluster.term(leader), term);
            if pre_vote {
                assert_eq!(cluster.term(3), term, "pre-vote does not raise the term");
            }
        }
    }
}

fn leader_grants_vote(cluster: &mut Cluster, kind: VoteKind) -> bool {
    let (term, last) = (cluster.term(1), cluster.metrics(1).last);
    let term = if kind == VoteKind::Pre { term } else { term + 1 };
    cluster.receive(1, 3, Message::new(term, Body::VoteRequest { kind, campaign: 4_711, last }));
    let responses = cluster.intercept(Letter::is_vote_response);
    matches!(responses[0].body(), Some(Body::VoteResponse { granted: true, .. }))
}

/// Thesis 4.2.3: a leader with an active quorum rejects votes in every configuration, or a removed node that
/// is unaware of its removal would depose one leader after another. A leader without a quorum must grant
/// them, even with check-quorum off.
#[test]
fn leader_rejects_votes_only_while_quorum_is_active() {
    for (pre_vote, check_quorum) in [(true, true), (true, false), (false, true), (false, false)] {
        for kind in [VoteKind::Pre, VoteKind::Normal] {
            let config = Config {
                tuning: Tuning { pre_vote, check_quorum, ..Tuning::default() },
                ..Config::default()
            };
            let mut cluster = led_by_node_1(3, config);
            let term = cluster.term(1);
            assert!(!leader_grants_vote(&mut cluster, kind), "{kind:?}, check_quorum {check_quorum}");
            assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
            // Advance the clock without firing the leader's timer.
            cluster.isolate(&[1]);
            cluster.skip(ELECTION_TIMEOUT_MS);
            assert!(cluster.is_leader(1));
            assert!(leader_grants_vote(&mut cluster, kind), "{kind:?}, check_quorum {check_quorum}");
        }
    }
}

/// Duplicate or delayed responses do not satisfy check-quorum.
#[test]
fn stale_responses_do_not_satisfy_check_quorum() {
    let mut cluster = led_by_node_1(3, Config::default());
    cluster.time_out(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    let responses = cluster.intercept(Letter::is_heartbeat_response);
    assert_eq!(responses.len(), 2);
    cluster.isolate(&[1]);
    let started = cluster.now;
    while cluster.is_leader(1) {
        cluster.run(10);
        for msg in responses.clone() {
            let Some(body) = msg.body().cloned() else { continue };
            let term = msg.term().unwrap_or_default();
            cluster.receive(1, msg.from, Message::new(term, body));
        }
        assert!(cluster.now - started <= Duration::from_millis(ELECTION_TIMEOUT_MS));
    }
}

/// Both candidates know immediately that the vote is split, because the third node did not respond to their
/// pre-votes.
#[test]
fn split_vote_is_retried_before_election_timeout() {
    let (mut longest, mut sum, mut rounds) = (0, 0, 0);
    for start in 0..40 {
        let mut cluster = Cluster::of(3);
        cluster.elect(3);
        cluster.run(start);
        cluster.crash(3);
        cluster.skip(ELECTION_TIMEOUT_MS);
        // Both nodes start a pre-vote at the same time, grant each other's, and become candidates.
        cluster.step(1, Input::Timeout);
        cluster.step(2, Input::Timeout);
        let asked = cluster.intercept(Letter::is_vote_request);
        asked.into_iter().for_each(|msg| cluster.deliver(msg));
        let granted = cluster.intercept(Letter::is_vote_response);
        granted.into_iter().for_each(|msg| cluster.deliver(msg));
        assert_eq!([1, 2].map(|id| cluster.role(id)), [RoleName::Candidate; 2]);
        let ms = run_until(&mut cluster, 2 * ELECTION_TIMEOUT_MS, |cluster| cluster.leader().is_some());
        longest = longest.max(ms);
        sum += ms;
        rounds += 1;
    }
    let min = Config::default().election_timeout_ms;
    assert!(sum / rounds < min, "mean {} ms", sum / rounds);
    assert!(longest <= 2 * min, "maximum {longest} ms");
}

// ---- disk failures ----

/// A leader whose disk stalls transfers leadership at its next tick, even with heartbeats paused. Until the
/// disk recovers, the node neither campaigns nor accepts a transfer.
#[test]
fn leader_with_stalled_disk_transfers_and_recovers() {
    for paused in [false, true] {
        let config = Config {
            tuning: Tuning { write_stall_timeout_ms: 200, ..Tuning::default() },
            ..Config::default()
        };
        let mut cluster = led_by_node_1(3, config);
        cluster.step(1, Input::PauseHeartbeats { paused });
        cluster.slow_disk(1);
        cluster.write(1, 7);
        cluster.run(199);
        assert!(cluster.is_leader(1) && !cluster.metrics(1).disk_stalled);
        cluster.run(1 + INTERVAL_MS);
        assert!(has_other_leader(&cluster), "no immediate transfer:\n{}", cluster.describe());
        assert!(cluster.metrics(1).disk_stalled);
        // The stalled node obeys neither `ForceCampaign` nor `TimeoutNow`.
        cluster.step(1, Input::ForceCampaign);
        let (leader, term) = (cluster.leader().expect("no new leader"), cluster.term(1));
        cluster.receive(1, leader, Message::new(term, Body::TimeoutNow));
        cluster.run(4 * ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.role(1), cluster.term(leader)), (RoleName::Follower, term));
        cluster.speed_up(1);
        assert!(!cluster.metrics(1).disk_stalled);
        cluster.run(100);
        cluster.transfer(leader, Some(1));
        cluster.run(100);
        assert!(cluster.is_leader(1), "{}", cluster.describe());
    }
}

/// Lagging voters, unresponsive voters and learners are not transfer targets.
#[test]
fn transfer_picks_most_up_to_date_active_voter() {
    let mut cluster = led_by_node_1(5, Config::default());
    cluster.change(1, MembershipChange::Demote([4].into()));
    cluster.run(100);
    // Node 2 lags. Nodes 3, 4 and 5 are up to date, but node 4 is a learner and node 5 is down.
    cluster.slow_disk(2);
    cluster.write(1, 7);
    cluster.run(100);
    cluster.crash(5);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    cluster.step(1, Input::StorageFailed);
    let asked = |cluster: &Cluster| -> Vec<u64> {
        let is_timeout_now = |msg: &&Letter| matches!(msg.body(), Some(Body::TimeoutNow));
        cluster.letters().filter(is_timeout_now).map(|msg| msg.to).collect()
    };
    assert_eq!(asked(&cluster), [3]);
    // There is no target if no voter responds.
    let mut cluster = led_by_node_1(
        3,
        Config { tuning: Tuning { check_quorum: false, ..Tuning::default() }, ..Config::default() },
    );
    cluster.isolate(&[1]);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    cluster.step(1, Input::StorageFailed);
    assert_eq!(asked(&cluster), [0; 0]);
}

// ---- heartbeats ----

/// Appends do not replace heartbeats, because the leader cannot assume how long a follower will wait.
#[test]
fn heartbeats_continue_under_load() {
    let mut cluster = led_by_node_1(3, Config::default());
    let before = cluster.metrics(1).counters.sent.heartbeats;
    for command in 0..400 {
        cluster.write(1, command);
        cluster.run(5);
    }
    let sent = cluster.metrics(1).counters.sent.heartbeats - before;
    assert!((130..=136).contains(&sent), "{sent} in 2 s, 2 each 30 ms");
}

/// No later append reveals the loss of the last one.
#[test]
fn lost_last_append_is_detected_under_load() {
    let mut cluster = led_by_node_1(3, Config::default());
    for command in 0..20 {
        cluster.write(1, command);
        cluster.run(5);
    }
    let last = cluster.write(1, 20);
    cluster.lose_all();
    let ms =
        run_until(&mut cluster, ELECTION_TIMEOUT_MS, |cluster| cluster.outcome(last) == Outcome::Applied);
    assert!(ms <= 5 * INTERVAL_MS, "{ms} ms");
}

// ---- unreachable peers ----

/// An unreachable peer still gets heartbeats, so on its return it hears from the leader before it campaigns,
/// and counts towards the quorum.
#[test]
fn unreachable_peer_rejoins_without_election() {
    for pre_vote in [true, false] {
        let mut cluster = led_by_node_1(
            3,
            Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
        );
        let term = cluster.term(1);
        cluster.crash(3);
        for _ in 0..100 {
            cluster.step(1, Input::Unreachable { peer: 3 });
            cluster.run(10);
        }
        let peer = &cluster.metrics(1).peers[&3];
        assert!(peer.unreachable && !peer.active, "{peer:?}");
        cluster.restart(3);
        run_until(&mut cluster, INTERVAL_MS, |cluster| !cluster.metrics(1).peers[&3].unreachable);
        // The quorum now depends on node 3.
        cluster.crash(2);
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
    }
}

/// The link passes only small messages. The leader probes with an empty append on each heartbeat, and resumes
/// sending entries once the peer responds.
#[test]
fn peer_that_ignores_appends_gets_only_empty_probes() {
    let mut cluster = led_by_node_1(3, Config::default());
    let is_lost = |msg: &Letter| msg.is_append() && msg.to == 3;
    cluster.write(1, 1);
    cluster.settle_but(is_lost);
    cluster.step(1, Input::Unreachable { peer: 3 });
    cluster.run_but(10, is_lost);
    let before = cluster.metrics(1).counters.sent;
    cluster.run_but(3_000, is_lost);
    let after = cluster.metrics(1).counters.sent;
    assert_eq!(after.entries, before.entries);
    assert!((99..=101).contains(&(after.appends - before.appends)), "one probe per heartbeat");
    assert!(cluster.metrics(1).peers[&3].active && cluster.is_leader(1));
    run_until(&mut cluster, INTERVAL_MS, |cluster| cluster.commands(3) == [1]);
}
