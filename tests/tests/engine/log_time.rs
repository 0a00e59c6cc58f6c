//! Log time: the timestamps that leaders put on entries when clocks differ, jump or stop.

use openconsensus::engine::Input;
use openconsensus::{Config, LogTime, Tuning};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS};

const NOON: LogTime = LogTime::from_millis(43_200_000);

/// An upper bound on the duration of an election.
const ELECTION_MS: i64 = 10 * ELECTION_TIMEOUT_MS as i64;

/// Purges the whole log up to the snapshot, which is then the only source of the log time.
fn purging() -> Config {
    Config {
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
        ..Config::default()
    }
}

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

/// If log time paused until the new leader's clock caught up, no lease would expire meanwhile: for a year, if the old
/// clock was a year ahead.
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
fn leader_ignores_clock_steps() {
    let mut cluster = with_clock_lag(Config::default(), [0; 3]);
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
