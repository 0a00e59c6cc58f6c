//! Everything at once and at random: clients that write and read while nodes are killed, links are cut, disks fail and
//! members change. What they saw must be linearizable, and the cluster must become well again by itself.

use openconsensus_tests::sim_runtime::{KvCampaign, for_seeds};

/// Whole nodes on simulated disks and links. `SEEDS` asks for more than these few; `simulate_driver` runs hundreds, and looks
/// whether everything that can go wrong has gone wrong in them.
#[test]
#[ignore = "needs a long run"]
fn what_clients_see_is_linearizable_whatever_goes_wrong() {
    for_seeds(
        "cargo test -p openconsensus-tests --test driver whatever_goes_wrong -- --include-ignored",
        6,
        |sim| {
            let report = KvCampaign::of_seed(sim.seed()).run(sim);
            println!("seed {}: {report:?}", sim.seed());
        },
    );
}
