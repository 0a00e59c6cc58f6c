//! Rules that delay a change of leader or choose the successor, each in a situation that goes wrong without
//! it.

use std::assert_matches;
use std::cell::RefCell;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::Body;
use openconsensus::{Config, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Priorities};

const STALL: u64 = 1500;

fn config() -> Config {
    Config { tuning: Tuning { write_stall_timeout_ms: STALL, ..Tuning::default() }, ..Config::default() }
}

fn led_by_1(mut cluster: Cluster) -> Cluster {
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(4 * TIMEOUT);
    cluster
}

fn layout(letters: &str, zones: u32) -> Cluster {
    led_by_1(Cluster::with_layout(letters, zones, config()))
}

/// Runs until node `id` leads.
#[track_caller]
fn await_leader(cluster: &mut Cluster, id: u64, ms: u64, is_lost: impl Fn(&Letter) -> bool) {
    for _ in 0..ms / 10 {
        if cluster.is_leader(id) {
            return;
        }
        cluster.run_but(10, &is_lost);
    }
    panic!("node {id} does not lead:\n{}", cluster.describe());
}

/// Each invitation starts the trial election again.
#[test]
fn invited_voter_claims_although_a_round_trip_outlasts_a_heartbeat_interval() {
    let mut cluster = layout("aab", 2);
    cluster.cut(1, 3);
    let (sent, mut delayed) = (RefCell::new(Vec::new()), Vec::new());
    for _ in 0..STALL / 40 {
        cluster.run_but(40, |letter| {
            let is_delayed = (letter.from, letter.to) == (3, 2);
            sent.borrow_mut().extend(is_delayed.then(|| letter.clone()));
            is_delayed
        });
        std::mem::replace(&mut delayed, sent.take()).into_iter().for_each(|letter| cluster.deliver(letter));
    }
    assert!(cluster.is_leader(2), "{}", cluster.describe());
}

/// Neither full voter sees that the other's disk is full too, and both commit through the witness.
#[test]
fn leadership_settles_if_it_keeps_returning_from_an_invited_witness() {
    let mut cluster = layout("abC", 0);
    cluster.cut(1, 2);
    [1, 2].into_iter().for_each(|id| cluster.step(id, Input::DiskFull { is_full: true }));
    let term = cluster.term(3);
    for command in 0..10 * STALL / 100 {
        if let Some(leader) = cluster.leader() {
            cluster.write(leader, command);
        }
        cluster.run(100);
    }
    let changes = cluster.term(3) - term;
    assert!((2..=16).contains(&changes), "{changes} changes of leader");
}

/// Node 2 would transfer leadership at once. No node could then vouch for its term.
#[test]
fn new_leader_in_a_zone_outage_learns_the_commit_index_before_it_transfers() {
    let mut cluster = layout("aab", 2);
    cluster.crash(3);
    cluster.write(1, 7);
    cluster.step(2, Input::DiskFull { is_full: true });
    cluster.transfer(1, Some(2));
    let is_commit_index = |body: &Body<_>| matches!(body, Body::CommitQueryResponse { .. });
    cluster.run_but(TIMEOUT / 4, |letter| letter.body().is_some_and(is_commit_index));
    cluster.run(2 * TIMEOUT);
    let read = cluster.read(1);
    cluster.run(TIMEOUT);
    assert!(cluster.is_leader(1), "{}", cluster.describe());
    assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
}

/// The operator's transfer has held writes for its whole timeout, and the leader's own would hold them again.
#[test]
fn sick_leader_takes_writes_for_a_while_after_a_failed_transfer() {
    let mut cluster = led_by_1(Cluster::with_config(3, config()));
    let is_lost = |letter: &Letter| letter.to == 3 && matches!(letter.body(), Some(Body::TimeoutNow));
    let transfer = cluster.transfer(1, Some(3));
    cluster.step(1, Input::DiskFull { is_full: true });
    while cluster.reply(transfer).is_none() {
        cluster.run_but(10, is_lost);
    }
    cluster.run_but(TIMEOUT / 2, is_lost);
    assert!(cluster.is_leader(1) && cluster.metrics(1).transfer_to.is_none(), "{}", cluster.describe());
    await_leader(&mut cluster, 2, STALL, is_lost);
}

/// Without health reports, nodes 4 and 5 each rank the other first.
#[test]
fn two_leaders_that_cannot_commit_do_not_keep_choosing_each_other() {
    let mut cluster = Cluster::with_config(5, config());
    cluster.elect(5);
    let is_lost = |letter: &Letter| 4 <= letter.from && letter.is_append();
    cluster.write(5, 7);
    cluster.run_but(6 * STALL, is_lost);
    assert_matches!(cluster.leader(), Some(1..=3), "{}", cluster.describe());
}

/// The late recovery that the book lists. Each of nodes 4 and 5 has the other's entries and reports no fault,
/// so it ranks first.
#[test]
fn two_leaders_whose_appends_reach_only_each_other_stop_writes_for_four_stall_timeouts() {
    let stall = Tuning::default().write_stall_timeout_ms;
    let mut cluster = Cluster::with_config(5, Config::default());
    cluster.sends_advisories = true;
    cluster.elect(4);
    cluster.run(4 * TIMEOUT);
    let is_lost = |letter: &Letter| letter.to < 4 && 4 <= letter.from && letter.is_append();
    cluster.write(4, 7);
    await_leader(&mut cluster, 5, stall + TIMEOUT, is_lost);
    await_leader(&mut cluster, 4, stall + TIMEOUT, is_lost);
    // Node 4 backs off, and then tries the next successor in rank.
    cluster.run_but(2 * stall + TIMEOUT, is_lost);
    let Some(leader @ 1..=3) = cluster.leader() else { panic!("{}", cluster.describe()) };
    cluster.write(leader, 8);
    cluster.run_but(TIMEOUT, is_lost);
    assert_eq!(cluster.commands(leader), [8], "{}", cluster.describe());
}

#[test]
fn witness_returns_leadership_to_a_former_leader_if_no_other_voter_catches_up() {
    let mut cluster = layout("abC", 0);
    let is_lost = |letter: &Letter| letter.to == 2 && letter.is_append();
    cluster.write(1, 7);
    cluster.settle_but(is_lost);
    cluster.crash(1);
    await_leader(&mut cluster, 3, 4 * TIMEOUT, is_lost);
    cluster.restart(1);
    await_leader(&mut cluster, 1, 2 * TIMEOUT, is_lost);
}

/// Node 1 reports no fault. It only does not reach the other zone.
#[test]
fn witness_waits_for_a_lagging_voter_rather_than_return_leadership_to_its_predecessor() {
    let mut cluster = layout("abcDE", 2);
    let is_lost = |letter: &Letter| [2, 3].contains(&letter.to) && letter.is_append();
    [2, 3].into_iter().for_each(|id| cluster.cut(1, id));
    let term = cluster.term(1);
    cluster.write(1, 7);
    cluster.run_but(STALL, is_lost);
    cluster.run(2 * TIMEOUT);
    assert_matches!(cluster.leader(), Some(2 | 3), "{}", cluster.describe());
    assert_eq!((cluster.term(2), cluster.commands(2)), (term + 2, vec![7]));
}

#[test]
fn preferred_voter_lets_its_group_stay_quiesced_during_its_back_off() {
    let _priorities = Priorities::set(&[0, 1, 0, 0]);
    let mut cluster = led_by_1(Cluster::of_hosts(3, config()));
    cluster.transfer(1, Some(2));
    cluster.run(4 * TIMEOUT);
    let epoch = cluster.node(2).engine().quiescence_epoch();
    cluster.run(20 * TIMEOUT);
    assert!(cluster.is_leader(2) && cluster.metrics(2).is_resting);
    assert_eq!(cluster.node(2).engine().quiescence_epoch(), epoch);
}

/// The groups of a host that has restarted would otherwise all pause their writes together.
#[test]
fn probations_that_begin_together_end_at_different_times() {
    let times = [[0, 0, 1, 0, 0], [0, 0, 0, 1, 0], [0, 0, 0, 0, 1]].map(|table| {
        let _priorities = Priorities::set(&table);
        let mut cluster = led_by_1(Cluster::with_config(4, config()));
        (0..12).find(|_| {
            cluster.run(TIMEOUT);
            !cluster.is_leader(1)
        })
    });
    assert!(times.iter().all(Option::is_some) && times.iter().any(|time| *time != times[0]), "{times:?}");
}

/// Node 1 has the longest log. If it campaigned as early as the others, it would often win, and stall again.
#[test]
fn leader_that_steps_down_for_a_successor_campaigns_last() {
    for rounds in 0..12 {
        let mut cluster = led_by_1(Cluster::with_config(3, config()));
        // Varies the election timeouts that the nodes draw.
        cluster.run(rounds * 30);
        cluster.node_mut(1).is_machine_slow = true;
        cluster.write(1, 7);
        cluster.settle();
        // Its followers now lag, so it steps down instead of transferring.
        let is_lost = |letter: &Letter| {
            letter.from == 1 && (letter.is_append() || matches!(letter.body(), Some(Body::TimeoutNow)))
        };
        cluster.run(STALL / 2);
        cluster.write(1, 8);
        cluster.run_but(STALL / 2 + 3 * TIMEOUT, is_lost);
        assert_eq!(cluster.metrics(1).counters.elections_won, 1, "{}", cluster.describe());
        assert_matches!(cluster.leader(), Some(2 | 3), "{}", cluster.describe());
    }
}

/// With node 3 down, the leader cannot tell that all voters share its delay.
#[test]
fn leader_stays_if_the_other_voter_applies_only_a_little_sooner() {
    let mut cluster = led_by_1(Cluster::with_config(3, config()));
    cluster.crash(3);
    [1, 2].into_iter().for_each(|id| cluster.node_mut(id).is_machine_slow = true);
    cluster.write(1, 7);
    cluster.run(STALL - 100);
    cluster.speed_up(2);
    cluster.run(2 * TIMEOUT);
    assert!(cluster.is_leader(1), "{}", cluster.describe());
}

/// Each state machine hangs while its node leads, and recovers a little later.
#[test]
fn leadership_moves_ever_more_rarely_if_every_leader_applies_late() {
    let mut cluster = led_by_1(Cluster::with_config(3, config()));
    let (term, mut previous) = (cluster.term(1), 1);
    for command in 0..20 * STALL / TIMEOUT {
        let leader = cluster.leader().expect("a transfer takes no time");
        cluster.node_mut(leader).is_machine_slow = true;
        cluster.write(leader, command);
        if previous != leader {
            cluster.speed_up(previous);
        }
        previous = leader;
        cluster.run(TIMEOUT);
    }
    let changes = cluster.term(1) - term;
    assert!((2..=10).contains(&changes), "{changes} changes of leader");
}

/// The followers finish a long command a little sooner, and report no delay after the next one.
#[test]
fn leader_stays_if_all_voters_have_just_had_its_delay() {
    let mut cluster = led_by_1(Cluster::with_config(3, config()));
    (1..=3).for_each(|id| cluster.node_mut(id).is_machine_slow = true);
    cluster.write(1, 7);
    cluster.run(STALL - 100);
    [2, 3].into_iter().for_each(|id| cluster.speed_up(id));
    cluster.write(1, 8);
    cluster.run(TIMEOUT);
    assert!(cluster.is_leader(1), "{}", cluster.describe());
    cluster.run(STALL);
    assert!(!cluster.is_leader(1), "{}", cluster.describe());
}
