//! The store on simulated hosts, and as real processes.

mod access;
mod alerts;
mod backup;
mod bank;
mod control;
mod data_dir;
mod full_disk;
mod histories;
mod host;
mod isolation;
mod operations;
mod oracle;
mod oversized;
mod page;
mod removal;
mod requests;
mod restore;
mod retries;
mod scenarios;
mod sick_hosts;
mod snapshots;
mod transfer;
mod workload;
mod world;

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::sim_runtime::{Sim, for_seeds, run_seed};
use shards::protocol::{Reply, Request};
use shards::scheduler::Goals;

use world::World;

const REPEAT: &str = "cargo test -p shards --test sim -- --include-ignored";

/// Runs a scenario once. With `SEED` or `SEEDS` set it runs those seeds, and repeats the first to check
/// determinism.
fn scenario(simulation: impl Fn(&Sim)) {
    if ["SEED", "SEEDS"].iter().any(|name| std::env::var_os(name).is_some()) {
        for_seeds(REPEAT, 1, simulation);
    } else if let Err(failure) = run_seed(1, simulation) {
        panic!("{}", failure.describe(REPEAT));
    }
}

fn small() -> Goals {
    Goals {
        region_bytes_max: 4000,
        gone_after: Duration::from_secs(5),
        kept_for: Duration::from_secs(30),
        ..Goals::default()
    }
}

/// The number of regions, and the total number of replicas.
async fn regions(world: &World) -> (usize, usize) {
    match world.client().ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => {
            let directory = &map.directory;
            (directory.map().len(), directory.regions.values().map(|placed| placed.replicas.len()).sum())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn growing_store_splits_and_keeps_every_key() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        for n in 0..100_u32 {
            client.put(format!("key{n:03}").as_bytes(), Some(vec![7; 100])).await.unwrap();
        }
        let mut waited = 0;
        while regions(&world).await.0 < 3 {
            waited += 1;
            assert!(waited < 100, "{:?}", regions(&world).await);
            world.hosts.world().let_pass(Duration::from_millis(200)).await;
        }
        let found = client.scan(b"", b"", 1000).await.unwrap();
        let keys: Vec<String> =
            found.iter().map(|(key, _)| String::from_utf8(key.clone()).unwrap()).collect();
        assert_eq!(keys, (0..100).map(|n| format!("key{n:03}")).collect::<Vec<_>>());
        let clients = (0..10).map(|n| {
            let client = world.client();
            async move { client.get(format!("key{n:03}").as_bytes()).await }
        });
        assert!(join_all(clients).await.into_iter().all(|value| value == Ok(Some(vec![7; 100]))));
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}
