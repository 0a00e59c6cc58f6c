//! Records the reads and writes of transactions, and checks them for snapshot isolation.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_internal_tests::snapshot_isolation::{Transactions, check};
use openconsensus_tests::sim_runtime::{Disturbances, Sim, for_seeds};
use shards::client::Error;

use crate::world::{SimClient, World};
use crate::{REPEAT, small};

const LISTS: u64 = 5;

/// How long faults are injected.
const FAULT_DURATION: Duration = Duration::from_secs(6);

fn key(list: u64) -> String {
    format!("list{list}")
}

/// Decodes a list of eight-byte elements.
fn elements(value: Option<Vec<u8>>) -> Vec<u64> {
    let value = value.unwrap_or_default();
    value.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

/// Reads some lists, and appends `element` to some of them.
async fn transact(client: &SimClient, number: u64, all: &Transactions, lists: &[(u64, bool)], element: u64) {
    let record = all.begin(number);
    let Ok(mut transaction) = client.begin().await else { return record.absent() };
    for (list, is_appended) in lists {
        let Ok(value) = transaction.get(key(*list).as_bytes()).await else { return record.absent() };
        let mut list_now = elements(value);
        record.read(key(*list), list_now.clone());
        if *is_appended {
            record.append(key(*list), element);
            list_now.push(element);
            let value = list_now.into_iter().flat_map(u64::to_le_bytes).collect();
            transaction.put(key(*list).as_bytes(), Some(value));
        }
    }
    match transaction.commit().await {
        Ok(_) => record.committed(),
        Err(Error::Unknown) => record.unknown(),
        // Both errors mean that the transaction was not applied.
        Err(Error::Conflict(_) | Error::Unavailable(_) | Error::Invalid(_)) => record.absent(),
    }
}

async fn work(world: &World, number: u64, all: &Transactions) {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let end = runtime.elapsed() + FAULT_DURATION;
    let mut element = number << 32;
    while runtime.elapsed() < end {
        element += 1;
        let mut lists: Vec<u64> = (0..LISTS).collect();
        random.shuffle(&mut lists);
        lists.truncate(random.usize(1..=3));
        let lists: Vec<_> = lists.into_iter().map(|list| (list, random.bool())).collect();
        transact(&client, number, all, &lists, element).await;
        runtime.let_pass(Duration::from_millis(random.u64(..40))).await;
    }
}

/// Regions split, merge, move and lose their leaders.
#[test]
fn transactions_have_snapshot_isolation_under_faults() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let all = Transactions::with_clock(world.hosts.world().clock());
        let what = Disturbances { membership: false, losses: false, ..Disturbances::all() };
        world.set_loss_percent(3);
        let clients = join_all((0..8).map(|number| work(&world, number, &all)));
        let reshaped = world.reshape(&["list1", "list2", "list4"], FAULT_DURATION);
        futures::join!(clients, reshaped, world.hosts.disturb(what, FAULT_DURATION));
        world.set_loss_percent(0);
        world.hosts.repair().await;
        let lists: Vec<_> = (0..LISTS).map(|list| (list, false)).collect();
        transact(&world.client(), 99, &all, &lists, 0).await;
        println!("seed {}: {:?}", sim.seed(), all.history().counts());
        check(&all.history()).assert_snapshot_isolation();
        world.hosts.check();
    }
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim)));
}
