//! Elections on disks whose fsync outlasts the election timeout.

use openconsensus::{Config, HealthFault, Tuning};

use super::fleet::{BOTH_MODES, Fleet, Mode, ms, simulate};

/// A voter may save the term before its vote. Then come the candidate's vote, its no-op, and one lost
/// election.
const FSYNCS_MAX: u32 = 8;

#[test]
fn slow_disks_replace_a_lost_leader() {
    let clusters: [&[u64]; 6] =
        [&[200, 200], &[2000, 2000], &[1, 1000], &[300, 1500], &[700; 4], &[1, 1, 400, 2000]];
    for fsyncs_ms in clusters {
        simulate(BOTH_MODES, Config::default(), async |fleet| {
            let voters = Vec::from_iter(1..=1 + fsyncs_ms.len() as u64);
            fleet.bootstrap(1, &voters).await.write(1).await.unwrap();
            for (id, fsync_ms) in (2..).zip(fsyncs_ms) {
                fleet.replica(1, id).unwrap().log_faults.slow_down(ms(*fsync_ms));
            }
            fleet.kill(1);
            await_leader(fleet, fsyncs_ms).await;
        });
    }
}

#[test]
fn sole_voter_with_a_slow_disk_elects_itself() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        fleet.bootstrap(1, &[1]).await.write(1).await.unwrap();
        fleet.replica(1, 1).unwrap().log_faults.slow_down(ms(1000));
        fleet.restart(1).await;
        await_leader(fleet, &[1000]).await;
    });
}

#[test]
fn without_pre_vote_a_slow_leader_stays_if_no_election_could_succeed() {
    let config = Config { tuning: Tuning { pre_vote: false, ..Tuning::default() }, ..Config::default() };
    simulate(&[Mode::Standalone], config, async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        let before = fleet.leadership(1);
        for (id, fsync_ms) in [(1, 800), (2, 280), (3, 280)] {
            fleet.replica(1, id).unwrap().log_faults.slow_down(ms(fsync_ms));
        }
        for _ in 0..60 {
            leader.write(1).await.unwrap();
        }
        assert_eq!(leader.metrics().health().own().fault, Some(HealthFault::DiskSlow));
        assert_eq!(fleet.leadership(1), before);
    });
}

/// Waits for a leader that has applied an entry of its term.
async fn await_leader(fleet: &Fleet, fsyncs_ms: &[u64]) {
    let limit =
        ms(4 * fleet.config.election_timeout_ms_max()) + FSYNCS_MAX * ms(*fsyncs_ms.iter().max().unwrap());
    let is_led = || fleet.leader(1).is_some_and(|leader| leader.term <= leader.applied.term);
    fleet.until(limit, ms(50), &format!("a leader, with fsyncs of {fsyncs_ms:?} ms"), &is_led).await;
}
