//! Clients read and write under random faults. Their history must be linearizable, and the cluster must
//! recover without an operator. The `simulate_driver` program runs thousands of seeds.

use openconsensus_tests::FeaturePairs;
use openconsensus_tests::sim_runtime::{FeatureCampaign, KvCampaign, Sim, for_seeds};

#[test]
fn few_seeds_combine_every_pair_of_features() {
    let mut pairs = FeaturePairs::default();
    (1..=200).for_each(|seed| pairs.record(FeatureCampaign::of_seed(seed).features()));
    assert_eq!(pairs.never_met(), []);
}

#[test]
#[ignore = "needs a long run"]
fn history_is_linearizable_under_random_faults() {
    for_seeds(
        "cargo test -p openconsensus-internal-tests --test driver churn -- --include-ignored",
        2,
        |sim| {
            KvCampaign::of_seed(sim.seed()).run(sim);
        },
    );
}

/// A named seed must meet the bound for one fault, even if it has several.
fn check_seed(seed: u64) {
    assert_eq!(FeatureCampaign::of_seed(seed).run(&Sim::new(seed)).delay, None);
}

/// A node with a slow disk becomes leader just after the repair, and the clients stop.
#[test]
fn idle_leader_stays_although_its_disk_was_slow() {
    check_seed(14_000_551);
}

/// A former leader with a slow disk keeps needing snapshots, and has a queue of writes.
#[test]
fn writes_queued_on_a_lagging_follower_get_a_response() {
    check_seed(90_002_465);
}

/// The state machine of a former leader hangs in a call other than `apply`, and writes queue after that call.
#[test]
fn writes_that_wait_for_any_hung_call_get_a_response() {
    check_seed(43_112_012);
}

/// A leader with a slow state machine also retains entries for a learner that lags.
#[test]
fn lagging_peer_and_slow_state_machine_share_the_held_log() {
    check_seed(97_538_788);
}

/// The leader's build for a peer takes seconds: with the default limit, and then with a limit of one second.
#[test]
fn leader_stays_until_its_build_counts_as_hung() {
    [144, 180].into_iter().for_each(check_seed);
}

/// A leader with a full disk hears only the witness, and the other voter has lost an election in a later
/// term.
#[test]
fn full_leader_gives_way_although_a_voter_is_in_a_later_term() {
    check_seed(42_885_880);
}

/// The transport delivers a forwarded write long after it has ended as `Unknown`, when the members are equal
/// already.
#[test]
fn group_converges_after_a_late_forwarded_write() {
    check_seed(42_886_366);
}

/// The build for a peer blocks the `apply` of all groups on the leader's host, and the only other full voter
/// cannot build.
#[test]
fn leader_that_builds_for_a_peer_stays_on_its_stalled_host() {
    check_seed(28_450_227);
}

/// A majority's clocks run faster than the leader's in an idle group.
#[test]
fn group_converges_although_clocks_run_faster_than_log_time() {
    check_seed(28_449_951);
}
