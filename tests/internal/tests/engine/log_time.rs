//! Log time: the timestamps that leaders put on entries when clocks differ, jump or stop.

use openconsensus::engine::Input;
use openconsensus::wire::Body;
use openconsensus::{Config, LogTime};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, split_off};

use super::known_bugs::common::purging;

const NOON: LogTime = LogTime::from_millis(43_200_000);

/// An upper bound on the duration of an election.
const ELECTION_MS: i64 = 10 * ELECTION_TIMEOUT_MS as i64;

/// Three voters whose clocks start `ms` milliseconds before noon. Node 1 leads.
fn with_clock_lag(config: Config, ms: [u64; 3]) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    for (id, ms) in (1..).zip(ms) {
        set_clock(&mut cluster, id, LogTime::from_millis(NOON.as_millis() - ms));
    }
    cluster.elect(1);
    cluster
}

fn set_clock(cluster: &mut Cluster, id: u64, time: LogTime) {
    cluster.step(id, Input::TimeOfDay { time });
}

/// Writes a command, and returns the time of its entry in milliseconds after noon.
fn write(cluster: &mut Cluster, id: u64) -> i64 {
    cluster.write(id, 1);
    cluster.settle();
    let entries = cluster.node(id).disk.entries();
    assert!(entries.is_sorted_by_key(|entry| entry.time), "{entries:?}");
    entries.last().unwrap().time.as_millis().cast_signed() - NOON.as_millis().cast_signed()
}

#[test]
fn leader_stamps_entries_with_its_clock() {
    let mut cluster = with_clock_lag(Config::default(), [0; 3]);
    let first = write(&mut cluster, 1);
    assert!((0..ELECTION_MS).contains(&first), "{first}");
    cluster.run(5_000);
    assert_eq!(write(&mut cluster, 1), first + 5_000);
    assert_eq!(cluster.node(2).disk.entries(), cluster.node(1).disk.entries());
}

/// If log time paused until the new leader's clock caught up, no lease would expire meanwhile: for a year, if
/// the old clock was a year ahead.
#[test]
fn leader_with_lagging_clock_continues_from_last_entry() {
    let mut cluster = with_clock_lag(Config::default(), [0, 60_000, 60_000]);
    let before = write(&mut cluster, 1);
    cluster.elect_until(2);
    let first = write(&mut cluster, 2);
    assert!((before..before + ELECTION_MS).contains(&first), "{before}, {first}");
    cluster.run(1_000);
    assert_eq!(write(&mut cluster, 2), first + 1_000);
}

#[test]
fn sole_voter_ignores_clock_steps() {
    let mut cluster = Cluster::of(1);
    set_clock(&mut cluster, 1, NOON);
    cluster.elect(1);
    let before = write(&mut cluster, 1);
    for time in [LogTime::ZERO, LogTime::from_millis(u64::MAX)] {
        set_clock(&mut cluster, 1, time);
        assert_eq!(write(&mut cluster, 1), before);
    }
}

/// After the restart, the log or the snapshot is the only source of the time.
#[test]
fn log_time_survives_full_restart_without_clock() {
    for has_log in [true, false] {
        let mut cluster = with_clock_lag(purging(), [0; 3]);
        let before = write(&mut cluster, 1);
        if !has_log {
            for id in 1..=3 {
                cluster.build_snapshot(id);
            }
            cluster.settle();
            assert_eq!(cluster.node(1).disk.entries(), []);
        }
        (1..=3).for_each(|id| cluster.crash(id));
        (1..=3).for_each(|id| cluster.restart(id));
        cluster.elect(1);
        let time = write(&mut cluster, 1);
        assert!((before..before + ELECTION_MS).contains(&time), "{before}, {time}");
    }
}

/// A partitioned node catches up from a snapshot alone, and is elected before it receives an entry.
#[test]
fn log_time_continues_from_snapshot() {
    let mut cluster = with_clock_lag(purging(), [0, 60_000, 60_000]);
    cluster.isolate(&[3]);
    cluster.run(20_000);
    let before = write(&mut cluster, 1);
    cluster.build_snapshot(1);
    cluster.settle();
    cluster.heal();
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(3).disk.entries(), []);
    cluster.elect_until(3);
    let time = write(&mut cluster, 3);
    assert!((before..before + 2 * ELECTION_MS).contains(&time), "{before}, {time}");
}

#[test]
fn idle_time_counts_across_leader_change_while_log_is_ahead_of_clocks() {
    let mut cluster = with_clock_lag(Config::default(), [0, 3_600_000, 3_600_000]);
    let before = write(&mut cluster, 1);
    cluster.run(10_000);
    cluster.transfer(1, Some(2));
    cluster.settle();
    assert_eq!(write(&mut cluster, 2), before + 10_000);
}

const HOUR_MS: i64 = 3_600_000;

fn after_noon(ms: i64) -> LogTime {
    LogTime::from_millis(NOON.as_millis().saturating_add_signed(ms))
}

/// Restarts a node with its clock at `ms` after noon.
fn reboot(cluster: &mut Cluster, id: u64, ms: i64) {
    cluster.crash(id);
    cluster.restart(id);
    set_clock(cluster, id, after_noon(ms));
}

/// Sets clocks to `ms` after the log time of a command that `leader` writes first. Returns that time.
fn step_clocks(cluster: &mut Cluster, leader: u64, ids: &[u64], ms: i64) -> i64 {
    let before = write(cluster, leader);
    let time = LogTime::from_millis(NOON.as_millis().saturating_add_signed(before + ms));
    ids.iter().for_each(|id| set_clock(cluster, *id, time));
    before
}

#[test]
fn steps_of_any_clocks_neither_move_log_time_nor_delay_a_write() {
    for ids in [&[1][..], &[2, 3], &[2, 3, 1]] {
        for ms in [-HOUR_MS, 300, 600_000, 50 * 365 * 24 * HOUR_MS] {
            let mut cluster = reporting(3);
            let before = step_clocks(&mut cluster, 1, ids, ms);
            assert_eq!(write_to_leader(&mut cluster), before);
            cluster.run(1_000);
            assert_eq!((write_to_leader(&mut cluster), cluster.leader()), (before + 1_000, Some(1)));
            fail_over_to(&mut cluster, 3);
            cluster.settle();
            assert_eq!(write_to_leader(&mut cluster), before + 1_000 + TIMEOUT_MS, "{ids:?} by {ms} ms");
        }
    }
}

/// Each node has stored the step.
#[test]
fn only_downtime_counts_after_a_step_of_all_clocks() {
    for (voters, ms) in [(1, HOUR_MS), (1, -HOUR_MS), (3, HOUR_MS), (3, -HOUR_MS)] {
        let (mut cluster, ids) = (reporting(voters), Vec::from_iter(1..=voters));
        let before = step_clocks(&mut cluster, 1, &ids, ms);
        cluster.settle();
        ids.iter().for_each(|id| reboot(&mut cluster, *id, before + ms + 100_000));
        cluster.elect(1);
        let downtime_ms = write(&mut cluster, 1) - before;
        assert!((100_000..=100_000 + TIMEOUT_MS).contains(&downtime_ms), "{voters}, {ms}: {downtime_ms}");
    }
}

#[test]
fn rolling_restart_with_corrected_clocks_expires_nothing() {
    let mut cluster = reporting(3);
    let before = write(&mut cluster, 1);
    for (id, elapsed_ms) in [(2, 0), (3, 1_000)] {
        reboot(&mut cluster, id, before + elapsed_ms + HOUR_MS);
        cluster.run(1_000);
    }
    fail_over_to(&mut cluster, 3);
    cluster.settle();
    assert_eq!(write_to_leader(&mut cluster), before + 2_000 + TIMEOUT_MS);
}

#[test]
fn log_time_advances_on_request_and_stays_advanced() {
    let mut cluster = reporting(3);
    let before = step_clocks(&mut cluster, 1, &[1, 2, 3], HOUR_MS);
    let request = cluster.request();
    cluster.step(1, Input::AdvanceLogTime { request, to: after_noon(before + HOUR_MS) });
    assert_eq!(write_to_leader(&mut cluster), before + HOUR_MS);
    (1..=3).for_each(|id| reboot(&mut cluster, id, before + 2 * HOUR_MS));
    cluster.elect(2);
    assert_eq!(write(&mut cluster, 2), before + 2 * HOUR_MS + TIMEOUT_MS);
}

#[test]
fn readers_of_log_time_cost_one_entry_per_tolerance() {
    let mut cluster = reporting(3);
    let before = cluster.metrics(1).last.index;
    for _ in 0..100 {
        (1..=3).for_each(|id| cluster.step(id, Input::RequestTimestamp));
        cluster.run(10);
    }
    assert_eq!(cluster.metrics(1).last.index - before, 5);
}

#[test]
fn downtime_counts_after_a_full_restart() {
    let mut cluster = reporting(3);
    let before = write(&mut cluster, 1);
    (1..=3).for_each(|id| reboot(&mut cluster, id, before + HOUR_MS));
    cluster.elect(2);
    assert_eq!(write(&mut cluster, 2), before + HOUR_MS + TIMEOUT_MS);
}

/// All nodes restart after 100 s, one of them with a wrong clock. Node 3 returns only after node 1 or 2 has
/// granted a lease.
#[test]
fn one_wrong_clock_after_a_full_restart_cuts_no_lease() {
    const DOWN_MS: i64 = 100_000;
    for (wrong, winner) in [(1, 1), (1, 2), (3, 1)] {
        for error_ms in [2 * HOUR_MS, -2 * HOUR_MS, -50_000] {
            let case = format!("node {wrong} is off by {error_ms} ms, and node {winner} wins");
            let mut cluster = reporting(3);
            let before = write(&mut cluster, 1);
            let clock =
                |id, elapsed_ms| before + DOWN_MS + elapsed_ms + if id == wrong { error_ms } else { 0 };
            cluster.crash(3);
            (1..=2).for_each(|id| reboot(&mut cluster, id, clock(id, 0)));
            cluster.elect(winner);
            cluster.run(1_000);
            let (granted, mut elapsed_ms) = (write_to_leader(&mut cluster), TIMEOUT_MS + 1_000);
            assert!(granted <= before + DOWN_MS + elapsed_ms, "{case}");

            cluster.restart(3);
            set_clock(&mut cluster, 3, after_noon(clock(3, elapsed_ms)));
            let granted_at = elapsed_ms;
            for next in [3, 1, 2, 3] {
                cluster.run(1_000);
                cluster.transfer(cluster.leader().unwrap(), Some(next));
                cluster.run(1_000);
                elapsed_ms += 2_000;
                assert_eq!(write_to_leader(&mut cluster), granted + elapsed_ms - granted_at, "{case}");
                assert_eq!(cluster.leader(), Some(next), "{case}");
            }
        }
    }
}

/// Node 3 has missed the loss, so its offset is an hour ahead although its clock is right.
#[test]
fn offset_from_before_a_loss_of_time_confirms_nothing() {
    for error_ms in [0, 2 * HOUR_MS] {
        let mut cluster = reporting(3);
        let before = write(&mut cluster, 1);
        cluster.crash(3);
        reboot(&mut cluster, 1, before + HOUR_MS);
        reboot(&mut cluster, 2, before);
        cluster.elect(1);
        cluster.run(1_000);
        let granted = write_to_leader(&mut cluster);
        cluster.crash(2);
        reboot(&mut cluster, 1, granted + HOUR_MS + error_ms);
        cluster.restart(3);
        set_clock(&mut cluster, 3, after_noon(granted + HOUR_MS));
        cluster.elect(1);
        cluster.run(1_000);
        assert_eq!(write_to_leader(&mut cluster), granted + TIMEOUT_MS + 1_000);
    }
}

/// Node 3 gets the entries of the new epoch, but is never told its time.
#[test]
fn node_drops_its_offset_with_the_first_entry_of_a_new_epoch() {
    let mut cluster = reporting(3);
    let before = write(&mut cluster, 1);
    for (id, down_ms) in [(1, HOUR_MS), (2, 0), (3, HOUR_MS)] {
        reboot(&mut cluster, id, before + down_ms);
    }
    cluster.cut(1, 3);
    cluster.elect(1);
    cluster.heal();
    let is_time = |letter: &Letter| matches!(letter.body(), Some(Body::LogTime { .. }));
    cluster.run_but(1_000, is_time);
    cluster.intercept(is_time);
    assert_eq!(cluster.node(3).disk.entries(), cluster.node(1).disk.entries());
    assert!(1 << 50 < cluster.node(3).disk.hard_state.clock_offset_ms);
}

#[test]
fn offset_from_before_an_election_confirms_downtime() {
    let mut cluster = reporting(3);
    let before = write(&mut cluster, 1);
    fail_over_to(&mut cluster, 2);
    cluster.run(1_000);
    cluster.crash(3);
    reboot(&mut cluster, 2, before + HOUR_MS);
    cluster.restart(1);
    set_clock(&mut cluster, 1, after_noon(before + HOUR_MS));
    cluster.elect(2);
    assert_eq!(write(&mut cluster, 2), before + HOUR_MS + TIMEOUT_MS);
}

/// Voters with right clocks. Node 1 leads.
fn reporting(voters: u64) -> Cluster {
    let mut cluster = Cluster::of(voters);
    cluster.sends_advisories = true;
    (1..=voters).for_each(|id| set_clock(&mut cluster, id, NOON));
    cluster.elect(1);
    cluster
}

/// Crashes node 1, and lets `id` win the election. Its first entry stays in flight. Takes one election
/// timeout.
fn fail_over_to(cluster: &mut Cluster, id: u64) {
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(id, Input::ForceCampaign);
    while !cluster.is_leader(id) {
        let letter = cluster.take_oldest().expect("the election is undecided");
        cluster.deliver(letter);
    }
}

/// The time of a command that the current leader writes.
fn write_to_leader(cluster: &mut Cluster) -> i64 {
    let leader = cluster.leader().unwrap();
    let commands = cluster.commands(leader).len();
    let time = write(cluster, leader);
    assert_eq!(cluster.commands(leader).len(), commands + 1);
    time
}

const TIMEOUT_MS: i64 = ELECTION_TIMEOUT_MS as i64;

#[test]
fn winner_whose_clock_is_ahead_of_the_log_time_that_it_has_seen_expires_nothing() {
    for (voters, fast, ms) in [(3, &[3][..], 501), (3, &[3], 2 * HOUR_MS), (5, &[3, 4], 2 * HOUR_MS)] {
        let mut cluster = reporting(voters);
        let before = step_clocks(&mut cluster, 1, fast, ms);
        cluster.run(5_000);
        fail_over_to(&mut cluster, 3);
        cluster.settle();
        assert_eq!(cluster.leader(), Some(3));
        assert_eq!(write_to_leader(&mut cluster), before + 5_000 + TIMEOUT_MS);
    }
}

/// A skew of a second is ordinary on a machine without NTP, and must not veto an operator or a balancer.
#[test]
fn voter_whose_clock_is_ahead_keeps_leadership_after_a_transfer_and_expires_nothing() {
    let mut cluster = reporting(3);
    let before = step_clocks(&mut cluster, 1, &[3], 1_000);
    for (round, target) in (1..).zip([3, 1, 3]) {
        cluster.transfer(cluster.leader().unwrap(), Some(target));
        cluster.run(1_000);
        assert!(cluster.is_leader(target), "round {round}");
        assert_eq!(write_to_leader(&mut cluster), before + round * 1_000);
    }
}

/// The time of its last entry is ten seconds old, so it must not continue from that either.
#[test]
fn winner_that_has_rebooted_takes_log_time_from_a_voter_that_knows_it() {
    for error_ms in [2 * HOUR_MS, 0, -2 * HOUR_MS] {
        let mut cluster = reporting(3);
        let before = write(&mut cluster, 1);
        cluster.run(10_000);
        reboot(&mut cluster, 3, before + 10_000 + error_ms);
        cluster.run(1_000);
        fail_over_to(&mut cluster, 3);
        cluster.settle();
        assert_eq!(write_to_leader(&mut cluster), before + 11_000 + TIMEOUT_MS, "{error_ms}");
    }
}

#[test]
fn idle_time_counts_if_all_remaining_voters_have_rebooted() {
    let mut cluster = reporting(3);
    let before = write(&mut cluster, 1);
    cluster.run(10_000);
    (2..=3).for_each(|id| reboot(&mut cluster, id, before + 10_000));
    cluster.run(1_000);
    fail_over_to(&mut cluster, 3);
    cluster.settle();
    assert_eq!(write_to_leader(&mut cluster), before + 11_000 + TIMEOUT_MS);
}

/// The parent group has lost an hour, and its leases move with the split.
#[test]
fn split_off_group_does_not_make_up_for_the_time_that_its_parent_has_lost() {
    for (first, slow) in [(1, None), (1, Some(1)), (1, Some(2)), (2, None), (2, Some(2))] {
        let case = format!("node {first} leads first, and the clock of {slow:?} is slow");
        let (mut cluster, mut state) = (Cluster::empty(Config::default()), split_off(3));
        state.applied.time = NOON;
        cluster.place_split_off(&state);
        for id in 1..=3 {
            cluster.slow_disk(id);
            cluster.restart(id);
            set_clock(&mut cluster, id, after_noon(if Some(id) == slow { 0 } else { HOUR_MS }));
        }
        if first != 1 {
            cluster.crash(1);
        }
        cluster.alive().collect::<Vec<_>>().into_iter().for_each(|id| cluster.speed_up(id));
        if first != 1 {
            cluster.elect(first);
        }
        cluster.run(1_000);
        let time = write(&mut cluster, first);
        assert!((1_000..1_000 + ELECTION_MS).contains(&time), "{case}: {time}");
    }
}

#[test]
fn split_off_group_with_right_clocks_counts_downtime_and_holds_no_write() {
    let (mut cluster, mut state) = (Cluster::empty(Config::default()), split_off(3));
    state.applied.time = NOON;
    cluster.place_split_off(&state);
    for id in 1..=3 {
        cluster.restart(id);
        set_clock(&mut cluster, id, after_noon(100));
    }
    let last = cluster.metrics(1).last;
    cluster.write(1, 1);
    assert_eq!(cluster.metrics(1).last.index, last.index + 1);
    cluster.run(1_000);
    assert!(cluster.metrics(1).is_resting);
    (1..=3).for_each(|id| reboot(&mut cluster, id, HOUR_MS));
    cluster.elect(2);
    assert_eq!(write(&mut cluster, 2), HOUR_MS + TIMEOUT_MS, "downtime counts");
}
