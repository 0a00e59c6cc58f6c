//! Records the history of each key as clients see it, and checks it for linearizability.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::linearizability::{Call, KvModel, KvRequest, KvResponse, Limits, Recorder, check};
use openconsensus_tests::sim_runtime::{Disturbances, Sim, for_seeds};
use shards::client::Error;

use crate::control::{is_healthy, pass, until};
use crate::world::{SimClient, World};
use crate::{REPEAT, small};

const KEYS: u64 = 6;

/// How long faults are injected.
const FAULT_DURATION: Duration = Duration::from_secs(8);

type Calls = Recorder<KvRequest, KvResponse>;

fn key(number: u64) -> String {
    format!("key{number}")
}

/// Pads the value, so that the keys soon span several regions.
fn padded(value: &str) -> Option<Vec<u8>> {
    Some(format!("{value:300}").into_bytes())
}

fn trimmed(value: Option<Vec<u8>>) -> Option<String> {
    value.map(|value| String::from_utf8(value).expect("text").trim_end().to_owned())
}

fn record_outcome(call: Call<KvRequest, KvResponse>, done: &Result<(), Error>) {
    match done {
        Ok(()) => call.returned(KvResponse::Done),
        Err(Error::Unknown) => call.unknown(),
        // Both errors mean that the write was not applied.
        Err(Error::Conflict(_) | Error::Unavailable(_) | Error::Invalid(_)) => call.absent(),
    }
}

/// Reads all keys from one snapshot.
async fn scan(client: &SimClient, number: u64, calls: &Calls) {
    let pending: Vec<_> = (0..KEYS).map(|index| calls.call(number, KvRequest::get(key(index)))).collect();
    let Ok(found) = client.scan(b"key", b"kez", 100).await else { return };
    for (index, call) in (0..KEYS).zip(pending) {
        let value = found.iter().find(|(found, _)| *found == key(index).into_bytes());
        call.returned(KvResponse::Value(trimmed(value.map(|(_, value)| value.clone()))));
    }
}

/// Reads and writes two keys in one transaction, which is recorded as a compare-and-set of each.
async fn transact(client: &SimClient, number: u64, calls: &Calls, indexes: [u64; 2], value: &str) {
    let Ok(mut transaction) = client.begin().await else { return };
    let mut requests = Vec::new();
    for index in indexes {
        let Ok(before) = transaction.get(key(index).as_bytes()).await else { return };
        transaction.put(key(index).as_bytes(), padded(value));
        requests.push(KvRequest::compare_and_set(key(index), trimmed(before), Some(value.to_owned())));
    }
    let pending: Vec<_> = requests.into_iter().map(|request| calls.call(number, request)).collect();
    let done = transaction.commit().await.map(|_| ());
    pending.into_iter().for_each(|call| record_outcome(call, &done));
}

async fn work(world: &World, number: u64, calls: &Calls) {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let end = runtime.elapsed() + FAULT_DURATION;
    let mut count = 0;
    while runtime.elapsed() < end {
        let index = random.u64(..KEYS);
        let name = key(index);
        count += 1;
        let value = format!("{number}.{count}");
        match random.u8(..10) {
            0..3 => {
                let call = calls.call(number, KvRequest::get(&name));
                if let Ok(value) = client.get(name.as_bytes()).await {
                    call.returned(KvResponse::Value(trimmed(value)));
                }
            }
            3 => {
                let keys: Vec<String> = (0..KEYS).filter(|_| random.bool()).map(key).collect();
                let put = |key| calls.call(number, KvRequest::put(key, value.as_str()));
                let puts: Vec<_> = keys.iter().map(put).collect();
                let writes = keys.iter().map(|key| (key.clone().into_bytes(), padded(&value)));
                let done = client.put_all(writes.collect()).await;
                puts.into_iter().for_each(|call| record_outcome(call, &done));
            }
            4..6 => {
                let call = calls.call(number, KvRequest::put(&name, value.as_str()));
                record_outcome(call, &client.put(name.as_bytes(), padded(&value)).await);
            }
            6 => {
                let call = calls.call(number, KvRequest::delete(&name));
                record_outcome(call, &client.put(name.as_bytes(), None).await);
            }
            7..9 => {
                let other = (index + random.u64(1..KEYS)) % KEYS;
                transact(&client, number, calls, [index, other], &value).await;
            }
            _ => scan(&client, number, calls).await,
        }
        runtime.let_pass(Duration::from_millis(random.u64(..10))).await;
    }
}

/// Reads, scans, writes and transactions, in regions that split, move and lose their leaders.
#[test]
fn histories_are_linearizable_under_faults() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let calls = Recorder::with_clock(world.hosts.world().clock());
        let what = Disturbances { membership: false, losses: false, ..Disturbances::all() };
        world.set_loss_percent(3);
        let clients = join_all((0..12).map(|number| work(&world, number, &calls)));
        let reshaped = world.reshape(&["key1", "key3", "key4"], FAULT_DURATION);
        futures::join!(clients, reshaped, world.hosts.disturb(what, FAULT_DURATION));
        world.set_loss_percent(0);
        world.hosts.repair().await;
        scan(&world.client(), 9, &calls).await;
        println!("seed {}: {:?}", sim.seed(), calls.counts());
        check(&KvModel::new(), &calls.history(), &Limits::default()).assert_linearizable();
        world.hosts.check();
    }
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim)));
}

#[test]
#[ignore = "needs a long run"]
fn histories_are_linearizable_across_a_lost_disk_cut_clients_and_a_power_loss() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let calls = Recorder::with_clock(world.hosts.world().clock());
        let mut random = world.hosts.world().generator();
        until(&world, "replication", is_healthy).await;
        let faults = async {
            pass(&world, random.u64(..2000)).await;
            world.wipe(random.u64(1..=4)).await;
            for _ in 0..3 {
                world.cut_clients(&[random.u64(1..=4)]);
                pass(&world, random.u64(..1500)).await;
            }
            world.cut_clients(&[]);
            (1..=4).for_each(|host| world.hosts.kill(host));
            join_all((1..=4).map(|host| world.hosts.start(host))).await;
        };
        let clients = join_all((0..4).map(|number| work(&world, number, &calls)));
        futures::join!(clients, world.reshape(&["key1", "key3", "key4"], FAULT_DURATION), faults);
        until(&world, "the repair", is_healthy).await;
        scan(&world.client(), 9, &calls).await;
        assert!(100 < calls.counts().returned, "{:?}", calls.counts());
        check(&KvModel::new(), &calls.history(), &Limits::default()).assert_linearizable();
        world.hosts.check();
    }
    crate::scenario(|sim| sim.run(run(sim)));
}
