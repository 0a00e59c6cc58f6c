//! Election priority, rule by rule. The simulator covers unhealthy voters and random faults.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::monitoring::PriorityWait;
use openconsensus::wire::Body;
use openconsensus::{Config, MembershipChange, Message, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Outcome, Priorities,
};

const PERIOD: u64 = 10 * TIMEOUT;
/// The longest probation of the highest-priority voter, plus one transfer.
const PROBATION: u64 = 16 * TIMEOUT;
const BACKOFF: u64 = 100 * TIMEOUT;

/// Few heartbeats keep long runs short.
fn config() -> Config {
    Config { tuning: Tuning { heartbeat_interval_ms: Some(75), ..Tuning::default() }, ..Config::default() }
}

fn led_by_1(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster
}

fn is_request(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::LeadershipClaim { .. }))
}

/// Runs until a message satisfies `predicate`, and intercepts it.
fn next_message(cluster: &mut Cluster, predicate: impl Fn(&Letter) -> bool) -> Letter {
    let found = std::cell::RefCell::new(None);
    for _ in 0..2 * PROBATION {
        cluster.run_but(1, |msg| {
            predicate(msg) && {
                found.replace(Some(msg.clone()));
                true
            }
        });
        if let Some(msg) = found.take() {
            return msg;
        }
    }
    panic!("no matching message was sent:\n{}", cluster.describe());
}

/// Asserts that node `id` takes over after `ms`, within one probation.
#[track_caller]
fn takes_over_after(cluster: &mut Cluster, id: u64, ms: u64) {
    let term = cluster.term(id);
    cluster.run(ms - TIMEOUT);
    assert_eq!(cluster.term(id), term, "too early");
    cluster.run(TIMEOUT + PROBATION);
    assert_eq!((cluster.leader(), cluster.term(id)), (Some(id), term + 1));
}

fn transfer(cluster: &mut Cluster, from: u64, to: u64) {
    let request = cluster.transfer(from, Some(to));
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::Transferred { .. }));
}

#[test]
fn leadership_moves_once_to_the_highest_priority() {
    for (table, best) in [([0, 0, 1, 2], 3), ([0, 0, 2, 1], 2)] {
        let _priorities = Priorities::set(&table);
        takes_over_after(&mut led_by_1(config()), best, PERIOD);
    }
}

#[test]
fn equal_priorities_never_move_leadership() {
    let _priorities = Priorities::set(&[0, 5, 5, 4]);
    let mut cluster = led_by_1(config());
    cluster.run(2 * BACKOFF);
    assert_eq!((cluster.leader(), cluster.metrics(1).counters.received.transfer_requests), (Some(1), 0));
}

#[test]
fn learner_takes_over_only_after_its_promotion() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    cluster.change(1, MembershipChange::Demote([3].into()));
    cluster.run(2 * PROBATION);
    assert_eq!(cluster.metrics(3).counters.sent.vote_requests, 0);
    cluster.change(1, MembershipChange::Promote([3].into()));
    takes_over_after(&mut cluster, 3, PERIOD);
}

#[test]
fn voter_with_paused_elections_requests_no_transfer() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    cluster.step(3, Input::PauseElections { paused: true });
    cluster.run(2 * PROBATION);
    cluster.step(3, Input::PauseElections { paused: false });
    takes_over_after(&mut cluster, 3, PERIOD);
}

#[test]
fn flapping_voter_requests_no_transfer() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    for _ in 0..5 {
        cluster.run(PERIOD / 2);
        cluster.isolate(&[3]);
        cluster.run(2 * TIMEOUT);
        cluster.heal();
    }
    takes_over_after(&mut cluster, 3, PERIOD);
}

#[test]
fn operator_transfer_starts_backoff_and_ignores_it() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    transfer(&mut cluster, 1, 2);
    takes_over_after(&mut cluster, 3, PERIOD);
    transfer(&mut cluster, 3, 2);
    takes_over_after(&mut cluster, 3, BACKOFF);
    transfer(&mut cluster, 3, 1);
    cluster.run(TIMEOUT);
    transfer(&mut cluster, 3, 3);
}

#[test]
fn priority_request_does_not_redirect_operator_transfer() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    let request = next_message(&mut cluster, is_request);
    cluster.write(1, 7);
    cluster.transfer(1, Some(2));
    cluster.deliver(request);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn priority_request_does_not_disturb_membership_change() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    let request = next_message(&mut cluster, is_request);
    cluster.change(1, MembershipChange::Demote([2].into()));
    cluster.deliver(request);
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.metrics(1).counters.transfers_begun), (Some(1), 0));
}

#[test]
fn stale_request_is_ignored_and_keeps_lease() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(Config { lease_clock_drift_ppm_max: Some(1_000), ..config() });
    let request = next_message(&mut cluster, is_request);
    let _equal = Priorities::set(&[0, 1, 0, 1]);
    cluster.deliver(request);
    cluster.settle();
    assert!(cluster.metrics(1).lease_ms.is_some());
}

#[test]
fn failed_transfer_pauses_writes_once_and_starts_backoff() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    let is_timeout_now = |msg: &Letter| matches!(msg.body(), Some(Body::TimeoutNow));
    next_message(&mut cluster, is_timeout_now);
    assert!(cluster.node(1).engine().holds_writes());
    cluster.run_but(config().tuning.transfer_timeout_ms + config().heartbeat_interval_ms(), is_timeout_now);
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    takes_over_after(&mut cluster, 3, BACKOFF);
}

#[test]
fn later_term_in_probe_response_does_not_depose_leader() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    let term = cluster.term(1);
    let probe = next_message(&mut cluster, Letter::is_vote_request);
    let Some(&Body::TrialRequest { trial }) = probe.body() else { panic!("{probe:?}") };
    let response = Body::TrialResponse { trial };
    cluster.receive(3, 2, Message::new(term + 5, response));
    cluster.run(2 * TIMEOUT);
    assert_eq!((cluster.leader(), cluster.term(3)), (Some(1), term));
}

#[test]
fn burst_of_lost_elections_counts_as_one_failure() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    for leader in [3, 1, 3, 2, 3, 1] {
        cluster.run(TIMEOUT);
        cluster.elect_until(leader);
    }
    takes_over_after(&mut cluster, 3, BACKOFF);
}

#[test]
#[ignore = "needs a long run"]
fn backoff_doubles_to_limit_and_resets_after_stable_leadership() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    takes_over_after(&mut cluster, 3, PERIOD);
    for factor in [1, 2, 4, 8, 16, 32, 32] {
        transfer(&mut cluster, 3, 1);
        takes_over_after(&mut cluster, 3, factor * BACKOFF);
    }
    cluster.run(32 * BACKOFF);
    transfer(&mut cluster, 3, 1);
    takes_over_after(&mut cluster, 3, BACKOFF);
}

/// Node 3 applies one entry `ms` late.
fn apply_late(cluster: &mut Cluster, ms: u64) {
    cluster.node_mut(3).is_machine_slow = true;
    cluster.write(1, 7);
    cluster.run(ms);
    cluster.speed_up(3);
}

/// An idle voter has no way to show that it has recovered.
#[test]
fn late_apply_starts_a_backoff_that_a_prompt_apply_ends() {
    let _priorities = Priorities::set(&[0, 0, 0, 5]);
    for is_idle in [true, false] {
        for mut cluster in [Cluster::with_config(3, config()), Cluster::of_hosts(3, config())] {
            cluster.sends_advisories = true;
            cluster.elect(1);
            cluster.run(TIMEOUT);
            apply_late(&mut cluster, TIMEOUT * 3 / 4);
            if is_idle {
                takes_over_after(&mut cluster, 3, BACKOFF);
            } else {
                cluster.run(2 * PROBATION);
                assert_eq!(cluster.leader(), Some(1));
                cluster.write(1, 8);
                cluster.run(PROBATION);
                assert_eq!(cluster.leader(), Some(3));
            }
        }
    }
}

#[test]
fn slow_catch_up_starts_no_backoff() {
    let _priorities = Priorities::set(&[0, 0, 0, 5]);
    let mut cluster = led_by_1(config());
    cluster.sends_advisories = true;
    cluster.isolate(&[3]);
    cluster.write(1, 7);
    cluster.run(2 * TIMEOUT);
    cluster.node_mut(3).is_machine_slow = true;
    cluster.heal();
    cluster.run(3 * TIMEOUT);
    cluster.speed_up(3);
    takes_over_after(&mut cluster, 3, PERIOD);
}

/// Commands take `leader_ms` on node 1, and `voter_ms` on node 3. Returns whether node 3 takes over between
/// them.
fn takes_over_between_long_commands(mut cluster: Cluster, leader_ms: u64, voter_ms: u64) -> bool {
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(TIMEOUT);
    (0..6).any(|_| {
        cluster.node_mut(1).is_machine_slow = true;
        cluster.node_mut(3).is_machine_slow = true;
        cluster.write(1, 7);
        cluster.run(leader_ms.min(voter_ms));
        cluster.speed_up(if leader_ms < voter_ms { 1 } else { 3 });
        cluster.run(leader_ms.abs_diff(voter_ms));
        cluster.speed_up(1);
        cluster.speed_up(3);
        cluster.run(PERIOD / 3);
        cluster.is_leader(3)
    })
}

#[test]
fn long_commands_keep_a_voter_from_leading_only_if_the_leader_is_much_faster() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    for (leader_ms, voter_ms, expected) in [
        (200, 200, true),
        (140, 160, true),
        (1000, 800, true),
        (2000, 2500, true),
        (10, 200, false),
        (200, 500, false),
        (2000, 3500, false),
    ] {
        for cluster in [Cluster::with_config(3, config()), Cluster::of_hosts(3, config())] {
            let takes_over = takes_over_between_long_commands(cluster, leader_ms, voter_ms);
            assert_eq!(takes_over, expected, "{leader_ms} ms on the leader, {voter_ms} ms on the voter");
        }
    }
}

#[test]
fn slow_disk_of_the_leader_excuses_no_slow_state_machine() {
    let _priorities = Priorities::set(&[0, 0, 0, 1]);
    let mut cluster = led_by_1(config());
    cluster.sends_advisories = true;
    for _ in 0..10 {
        cluster.slow_disk(1);
        apply_late(&mut cluster, TIMEOUT);
        cluster.run(4 * TIMEOUT);
        cluster.speed_up(1);
    }
    assert_eq!((cluster.leader(), cluster.metrics(1).counters.transfers_begun), (Some(1), 0));
}

#[test]
fn leader_says_what_a_preferred_voter_waits_for() {
    let _priorities = Priorities::set(&[0, 0, 1, 2]);
    let mut cluster = led_by_1(config());
    cluster.sends_advisories = true;
    let waits = |cluster: &mut Cluster| {
        cluster.run(2 * TIMEOUT);
        let health = cluster.node(cluster.leader().unwrap()).engine().health(cluster.now);
        [2, 3].map(|id| health.condition(id)?.priority_wait())
    };
    assert_eq!(waits(&mut cluster), [Some(PriorityWait::Probation); 2]);
    transfer(&mut cluster, 1, 3);
    assert_eq!(waits(&mut cluster), [None; 2]);
    transfer(&mut cluster, 3, 1);
    assert_eq!(waits(&mut cluster), [PriorityWait::Probation, PriorityWait::Backoff].map(Some));
    cluster.step(2, Input::PauseElections { paused: true });
    cluster.crash(3);
    assert_eq!(waits(&mut cluster), [PriorityWait::Paused, PriorityWait::Unhealthy].map(Some));
}
