//! Writes that the followers of complete nodes forward.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join, try_join_all};
use openconsensus::{Config, Tuning};
use openconsensus_memstore::kv::Response;
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimCluster, SimOptions};
use openconsensus_tests::{LinkFaults, StateKind, put};

/// Each message has a delay of its own, as if a task carried it. The writes leave in many batches.
#[test]
fn forwarded_writes_get_their_responses_although_all_messages_overtake_each_other() {
    for seed in 0..5 {
        let sim = Sim::new(seed);
        sim.run(async {
            let tuning = Tuning { append_bytes_max: 1024, ..Tuning::default() };
            let options =
                SimOptions { config: Config { tuning, ..Config::default() }, ..SimOptions::default() };
            let application = KvApplication::new(StateKind::Volatile);
            let cluster = SimCluster::of_voters(&sim, 3, options, application).await;
            sim.world().let_pass(Duration::from_secs(1)).await;
            let follower = cluster.raft(cluster.leader().await % 3 + 1);
            follower
                .write_many((0..=100).map(|key| put(key.to_string(), key.to_string())).collect::<Vec<_>>())
                .await
                .unwrap();
            let hold = Duration::from_millis(30);
            cluster.network().set_faults(LinkFaults { reorder: 1.0, hold, ..LinkFaults::default() });
            let writes = (1..=100).map(async |number| {
                sim.world().let_pass(Duration::from_millis(2 * number)).await;
                // A read makes the follower apply entries before it knows that they are those of its writes.
                join(follower.write(put(number.to_string(), "")), follower.read()).await.0
            });
            let stream = follower.write_stream((1..=100).map(|number: u64| put("0", number.to_string())));
            let (written, streamed) = join(try_join_all(writes), stream.try_collect::<Vec<_>>()).await;
            let previous = |number: u64| Response::Previous(Some(number.to_string().into()));
            assert_eq!(written, Ok((1..=100).map(previous).collect()), "seed {seed}");
            assert_eq!(streamed, Ok((0..100).map(previous).collect()), "seed {seed}");
        });
    }
}
