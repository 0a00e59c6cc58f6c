//! Writes that the followers of complete nodes forward.

use std::time::Duration;

use futures::future::try_join_all;
use openconsensus::Config;
use openconsensus_memstore::kv::Response;
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimCluster, SimOptions};
use openconsensus_tests::{LinkFaults, StateKind, put};

/// Each message has a delay of its own, as if a task carried it. The writes leave in many batches.
#[test]
fn forwarded_writes_succeed_in_order_although_all_messages_overtake_each_other() {
    for seed in 0..5 {
        let sim = Sim::new(seed);
        sim.run(async {
            let options = SimOptions { config: Config::default(), ..SimOptions::default() };
            let application = KvApplication::new(StateKind::Volatile);
            let cluster = SimCluster::of_voters(&sim, 3, options, application).await;
            sim.world().let_pass(Duration::from_secs(1)).await;
            let follower = cluster.raft(cluster.leader().await % 3 + 1);
            follower.write(put("last", "0")).await.unwrap();
            let hold = Duration::from_millis(30);
            cluster.network().set_faults(LinkFaults { reorder: 1.0, hold, ..LinkFaults::default() });
            let writes = (1..=100).map(async |number| {
                sim.world().let_pass(Duration::from_millis(2 * number)).await;
                follower.write(put("last", number.to_string())).await
            });
            let responses = try_join_all(writes).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let in_order = (0..100).map(|number: u64| Response::Previous(Some(number.to_string().into())));
            assert_eq!(responses, Vec::from_iter(in_order), "seed {seed}");
        });
    }
}
