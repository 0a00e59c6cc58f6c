//! The time of the log: what leaders write on their entries when their clocks differ, jump or stand still.

use openconsensus::engine::Input;
use openconsensus::{Config, LogTime, Tuning};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS};

const NOON: LogTime = LogTime::from_millis(43_200_000);

/// An election may take so long.
const ELECTION_MS: i64 = 10 * ELECTION_TIMEOUT_MS as i64;

/// Nothing is kept behind a snapshot, so that only the snapshot tells the time.
fn purging() -> Config {
    Config {
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
        ..Config::default()
    }
}

/// Three voters whose clocks begin so many milliseconds behind noon. Node 1 leads.
fn behind_noon(config: Config, ms: [u64; 3]) -> Cluster {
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
fn a_leader_writes_the_time_of_its_clock_on_its_entries() {
    let mut cluster = behind_noon(Config::default(), [0; 3]);
    let first = write(&mut cluster, 1);
    assert!((0..ELECTION_MS).contains(&first), "{first}");
    cluster.run(5_000);
    assert_eq!(write(&mut cluster, 1), first + 5_000);
    assert_eq!(cluster.node(2).disk.entries(), cluster.node(1).disk.entries());
}

/// If its clock only waited for the other one, no lease would run out meanwhile: for a year where that had been a year ahead.
#[test]
fn a_leader_whose_clock_is_behind_goes_on_from_the_last_entry() {
    let mut cluster = behind_noon(Config::default(), [0, 60_000, 60_000]);
    let before = write(&mut cluster, 1);
    cluster.elect_until(2);
    let first = write(&mut cluster, 2);
    assert!((before..before + ELECTION_MS).contains(&first), "{before}, {first}");
    cluster.run(1_000);
    assert_eq!(write(&mut cluster, 2), first + 1_000);
}

#[test]
fn a_leader_takes_no_notice_when_its_clock_is_set() {
    let mut cluster = behind_noon(Config::default(), [0; 3]);
    let before = write(&mut cluster, 1);
    for time in [LogTime::ZERO, LogTime::from_millis(u64::MAX)] {
        set_clock(&mut cluster, 1, time);
        assert_eq!(write(&mut cluster, 1), before);
    }
}

/// All have forgotten the time, and only the log or the snapshot in its place tells it.
#[test]
fn the_time_goes_on_when_all_have_been_started_again_without_a_clock() {
    for has_log in [true, false] {
        let mut cluster = behind_noon(purging(), [0; 3]);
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

/// A node that was away gets a snapshot and no entry, and leads before it has seen one.
#[test]
fn the_time_goes_on_where_a_leader_has_it_from_a_snapshot_only() {
    let mut cluster = behind_noon(purging(), [0, 60_000, 60_000]);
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
fn idle_time_counts_across_a_leader_change_while_the_log_is_ahead_of_the_clocks() {
    let mut cluster = behind_noon(Config::default(), [0, 3_600_000, 3_600_000]);
    let before = write(&mut cluster, 1);
    cluster.run(10_000);
    cluster.transfer(1, Some(2));
    cluster.settle();
    assert_eq!(write(&mut cluster, 2), before + 10_000);
}
