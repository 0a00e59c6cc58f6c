//! Known bugs in leadership transfer.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, Message, TransferError, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

use super::common::is_timeout_now;
use super::network::in_all_delivery_modes;

/// databendlabs/openraft#1747 and #2088, hashicorp/raft#581, canonical/raft#477, tikv/tikv#19922,
/// baidu/braft#262.
///
/// During a transfer to a dead node, writes were redirected to it while the heartbeats for reads suppressed
/// elections. No write succeeded for hours. Here a transfer has a deadline, after which the leader resumes.
#[test]
fn transfer_to_dead_node_times_out() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        cluster.crash(2);
        let request = cluster.transfer(1, Some(2));
        let rejected = cluster.write(1, 1);
        assert_eq!(cluster.outcome(rejected), Outcome::NotLeader);
        let steps = Config::default().tuning.transfer_timeout_ms / 10;
        for _ in 0..=steps {
            cluster.read(1);
            cluster.read(3);
            network.run(&mut cluster, 10);
        }
        let timed_out = TransferError::TimedOut { target: 2 };
        assert_matches!(cluster.reply(request), Some(Reply::TransferFailed(error)) if *error == timed_out);
        let write = cluster.write(1, 2);
        network.settle(&mut cluster);
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        // The failed transfer does not block the next one.
        let request = cluster.transfer(1, Some(3));
        network.run(&mut cluster, 100);
        assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 3 }));
    });
}

/// rabbitmq/ra (3.1.8), RedisLabs/raft#88, camunda/camunda#62873.
///
/// The target ignored `TimeoutNow` because its writes were pending, and it was never resent. Or continuous
/// writes kept the target from catching up. Here the leader accepts no writes, sends `TimeoutNow` once the
/// target has acknowledged the whole log, and repeats it with every heartbeat round.
#[test]
fn timeout_now_waits_for_catch_up_and_is_retried() {
    in_all_delivery_modes(|network| {
        for lost in 0..4 {
            let mut cluster = Cluster::of(3);
            network.elect(&mut cluster, 1);
            cluster.slow_disk(2);
            for command in 0..5 {
                cluster.write(1, command);
            }
            network.settle(&mut cluster);
            let request = cluster.transfer(1, Some(2));
            network.run_but(&mut cluster, 100, |msg| {
                assert!(!is_timeout_now(msg), "the target's log is not durable yet");
                false
            });
            let term = cluster.term(1);
            cluster.speed_up(2);
            for _ in 0..lost {
                // Drop as many `TimeoutNow` messages as the transfer timeout allows.
                while !cluster.letters().any(is_timeout_now) {
                    let letters = cluster.intercept(|_| true);
                    if letters.is_empty() {
                        cluster.time_out(1);
                    }
                    letters.into_iter().for_each(|msg| cluster.deliver(msg));
                }
                cluster.intercept(is_timeout_now);
            }
            network.run(&mut cluster, 100);
            assert!(cluster.is_leader(2), "after {lost} losses:\n{}", cluster.describe());
            assert_eq!(cluster.term(2), term + 1, "repeats cause only one election");
            assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 2 }));
        }
    });
}

/// hashicorp/raft#306, canonical/raft#477.
///
/// The target started with a pre-vote, which nodes in contact with the leader rejected, or a heartbeat of the
/// same term made it a follower again. With five nodes, the voters shielded the leader against its own
/// transfer. Here the target skips the pre-vote and marks its requests as a transfer, which bypasses leader
/// stickiness.
#[test]
fn transfer_bypasses_leader_stickiness() {
    in_all_delivery_modes(|network| {
        for pre_vote in [true, false] {
            let mut cluster = Cluster::with_config(
                5,
                Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
            );
            network.elect(&mut cluster, 1);
            cluster.step(1, Input::Timeout);
            network.settle(&mut cluster);
            let begun = cluster.now;
            let request = cluster.transfer(1, Some(4));
            // Deliver the old leader's heartbeats after `TimeoutNow` but before the vote requests.
            let timeout_now = cluster.intercept(is_timeout_now);
            assert_eq!(timeout_now.len(), 1);
            timeout_now.into_iter().for_each(|msg| cluster.deliver(msg));
            let asked = cluster.intercept(Letter::is_vote_request);
            assert_eq!(asked.len(), 4);
            assert!(
                asked.iter().all(|msg| matches!(
                    msg.body(),
                    Some(Body::VoteRequest { kind: VoteKind::Transfer, .. })
                ))
            );
            cluster.time_out(1);
            let heartbeats = cluster.intercept(Letter::is_heartbeat);
            assert!(!heartbeats.is_empty());
            heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
            cluster.lose_all();
            asked.into_iter().for_each(|msg| cluster.deliver(msg));
            network.settle(&mut cluster);
            assert!(cluster.is_leader(4), "{}", cluster.describe());
            assert!((cluster.now - begun).as_millis() <= 60, "the transfer waited for an election timeout");
            network.run(&mut cluster, 100);
            assert_matches!(cluster.reply(request), Some(Reply::Transferred { leader: 4 }));
        }
    });
}

/// baidu/braft#262, databendlabs/openraft#2088.
///
/// A `TimeoutNow` that arrived after another election, or after the transfer was aborted, deposed the current
/// leader. Here it is valid only in its own term and from the node's leader. One from an aborted transfer of
/// the same term is obeyed at most once, by a caught-up target.
#[test]
fn stale_timeout_now_is_ignored() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        let request = cluster.transfer(1, Some(2));
        let late = cluster.intercept(is_timeout_now);
        cluster.isolate(&[2]);
        network.run(&mut cluster, 2 * Config::default().tuning.transfer_timeout_ms);
        assert_matches!(cluster.reply(request), Some(Reply::TransferFailed(_)));
        cluster.heal();
        network.elect(&mut cluster, 3);
        let term = cluster.term(3);
        for msg in late {
            cluster.deliver(msg.clone());
            cluster.deliver(msg);
        }
        // A `TimeoutNow` of the current term, but not from its leader.
        cluster.receive(2, 1, Message::new(term, Body::TimeoutNow));
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.is_leader(3), cluster.term(3)), (true, term));
        cluster.recover();
    });
}
