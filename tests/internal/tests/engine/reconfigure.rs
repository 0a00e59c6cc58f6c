//! Changing timeouts and limits at runtime. `paper_leases` covers the settings that leases depend on.

use openconsensus::Config;
use openconsensus::engine::Input;
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS};

/// Timeouts for a cluster that spans continents.
fn long() -> Config {
    Config { election_timeout_ms: 60_000, ..Config::default() }
}

fn shorten(cluster: &mut Cluster, id: u64) {
    let config = long().validate().unwrap().change(Config::default()).unwrap();
    cluster.step(id, Input::Reconfigure { config: Box::new(config) });
}

/// Under the new timeouts, the gap since the last heartbeat looks like a failure.
#[test]
fn leader_survives_shorter_timeouts() {
    let mut cluster = Cluster::with_config(3, long());
    cluster.elect(1);
    cluster.run(10_000);
    let term = cluster.term(1);
    for id in 1..=3 {
        shorten(&mut cluster, id);
    }
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term), "{}", cluster.describe());
}

/// The running election timer must be shortened too.
#[test]
fn shorter_timeouts_apply_to_running_election_timer() {
    let mut cluster = Cluster::with_config(3, long());
    cluster.elect(1);
    cluster.crash(1);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), None);
    for id in [2, 3] {
        shorten(&mut cluster, id);
    }
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.leader().is_some(), "{}", cluster.describe());
}

/// Reconfiguring must not reset the election timer, or frequent calls would prevent elections.
#[test]
fn changing_limits_does_not_delay_election() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(1);
    let running = Config::default().validate().unwrap();
    for log_keep_entries in 0..20 {
        let config = running.change(Config { log_keep_entries, ..Config::default() }).unwrap();
        for id in [2, 3] {
            cluster.step(id, Input::Reconfigure { config: Box::new(config.clone()) });
        }
        cluster.run(ELECTION_TIMEOUT_MS / 4);
    }
    assert!(cluster.leader().is_some(), "{}", cluster.describe());
}
