//! The bank test: clients transfer money between accounts, and the total never changes.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::sim_runtime::{Disturbances, Sim, for_seeds};
use shards::client::{Error, Transaction};

use crate::world::World;
use crate::{REPEAT, regions, small};

const ACCOUNTS: u64 = 12;
const INITIAL_BALANCE: u64 = 100;

fn account(number: u64) -> Vec<u8> {
    format!("account{number:02}").into_bytes()
}

fn amount(value: Option<Vec<u8>>) -> u64 {
    String::from_utf8(value.expect("the account exists")).unwrap().trim().parse().unwrap()
}

/// Pads the amount, so that the accounts soon span several regions.
fn encode_amount(amount: u64) -> Option<Vec<u8>> {
    Some(format!("{amount:200}").into_bytes())
}

/// Runs random transfers, each of which also increments the client's counter. Returns how many committed, and
/// how many have an unknown outcome.
async fn move_money(world: &World, number: u64) -> (u64, u64) {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let (mut committed, mut unknown) = (0, 0);
    let counter = format!("counter{number}").into_bytes();
    let end = runtime.elapsed() + FAULT_DURATION;
    while runtime.elapsed() < end {
        let [from, to, sum] = [random.u64(..ACCOUNTS), random.u64(..ACCOUNTS), random.u64(1..5)];
        let counter = &counter;
        let work = async |mut transaction: Transaction<_, _>| {
            let balance = amount(transaction.get(&account(from)).await?);
            if sum <= balance {
                transaction.put(&account(from), encode_amount(balance - sum));
                let balance = amount(transaction.get(&account(to)).await?);
                transaction.put(&account(to), encode_amount(balance + sum));
            }
            let count = transaction.get(counter).await?.map_or(0, |value| amount(Some(value)));
            transaction.put(counter, encode_amount(count + 1));
            transaction.commit().await
        };
        let moved = match client.begin().await {
            Ok(transaction) => work(transaction).await,
            Err(error) => Err(error),
        };
        match moved {
            Ok(_) => committed += 1,
            Err(Error::Unknown) => unknown += 1,
            Err(Error::Conflict(_) | Error::Unavailable(_) | Error::Invalid(_)) => {}
        }
        runtime.let_pass(Duration::from_millis(random.u64(..50))).await;
    }
    (committed, unknown)
}

/// How long faults are injected.
const FAULT_DURATION: Duration = Duration::from_secs(6);

/// Regions split, merge, move and lose their leaders. Every snapshot must have the same total.
#[test]
fn transfers_preserve_total_under_faults() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        client
            .put_all((0..ACCOUNTS).map(|number| (account(number), encode_amount(INITIAL_BALANCE))).collect())
            .await
            .unwrap();
        let what = Disturbances { membership: false, losses: false, ..Disturbances::all() };
        world.set_loss_percent(3);
        let audit = async {
            let (client, runtime) = (world.client(), world.hosts.world());
            let (end, mut audits) = (runtime.elapsed() + FAULT_DURATION, 0);
            while runtime.elapsed() < end {
                if let Ok(accounts) = client.scan(b"account", b"accounu", 100).await {
                    let sum: u64 = accounts.into_iter().map(|(_, value)| amount(Some(value))).sum();
                    assert_eq!(sum, ACCOUNTS * INITIAL_BALANCE, "a snapshot has the wrong total");
                    audits += 1;
                }
                runtime.let_pass(Duration::from_millis(50)).await;
            }
            audits
        };
        let clients = join_all((0..4).map(|number| move_money(&world, number)));
        let reshaped = world.reshape(&["account03", "account08", "counter"], FAULT_DURATION);
        let disturbed = world.hosts.disturb(what, FAULT_DURATION);
        let (moved, audits, (), ()) = futures::join!(clients, audit, reshaped, disturbed);
        world.set_loss_percent(0);
        world.hosts.repair().await;

        let accounts = client.scan(b"account", b"accounu", 100).await.unwrap();
        let sum: u64 = accounts.into_iter().map(|(_, value)| amount(Some(value))).sum();
        assert_eq!(sum, ACCOUNTS * INITIAL_BALANCE);
        for (number, (committed, unknown)) in moved.iter().enumerate() {
            let count = client
                .get(format!("counter{number}").as_bytes())
                .await
                .unwrap()
                .map_or(0, |value| amount(Some(value)));
            assert!(
                (*committed..=committed + unknown).contains(&count),
                "client {number}: {count}, committed {committed}, unknown {unknown}"
            );
        }
        let total: u64 = moved.iter().map(|(committed, _)| committed).sum();
        println!(
            "seed {}: {total} transactions, {audits} audits, {:?} regions and replicas",
            sim.seed(),
            regions(&world).await
        );
        world.hosts.check();
    }
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim)));
}
