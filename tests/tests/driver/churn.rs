//! Clients read and write under random crashes, partitions, disk faults and membership changes. Their history must be
//! linearizable, and the cluster must recover without an operator.

use openconsensus_tests::sim_runtime::{KvCampaign, for_seeds};

/// Runs only a few seeds unless `SEEDS` is set. The `simulate_driver` program runs hundreds, and also checks that every
/// kind of fault occurred.
#[test]
#[ignore = "needs a long run"]
fn history_is_linearizable_under_random_faults() {
    for_seeds("cargo test -p openconsensus-tests --test driver churn -- --include-ignored", 6, |sim| {
        let report = KvCampaign::of_seed(sim.seed()).run(sim);
        println!("seed {}: {report:?}", sim.seed());
    });
}
