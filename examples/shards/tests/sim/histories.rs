//! What clients see of single keys is recorded. One order of all reads and writes must explain it.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::linearizability::{Call, KvModel, KvRequest, KvResponse, Limits, Recorder, check};
use openconsensus_tests::sim_runtime::{Disturbances, Sim, for_seeds};
use shards::client::Error;

use crate::control::{is_healthy, pass, until};
use crate::world::{SimClient, World};
use crate::{REPEAT, small};

const KEYS: u64 = 6;

/// How long things go wrong.
const DISTURBED: Duration = Duration::from_secs(8);

type Calls = Recorder<KvRequest, KvResponse>;

fn key(number: u64) -> String {
    format!("key{number}")
}

/// Long enough that the keys soon are in several regions.
fn stored(value: &str) -> Option<Vec<u8>> {
    Some(format!("{value:300}").into_bytes())
}

fn shown(value: Option<Vec<u8>>) -> Option<String> {
    value.map(|value| String::from_utf8(value).expect("text").trim_end().to_owned())
}

fn note(call: Call<KvRequest, KvResponse>, done: &Result<(), Error>) {
    match done {
        Ok(()) => call.returned(KvResponse::Done),
        Err(Error::Unknown) => call.unknown(),
        // Both say that nothing has happened.
        Err(Error::Conflict(_) | Error::Unavailable(_)) => call.absent(),
    }
}

/// Reads all keys at one moment.
async fn scan(client: &SimClient, number: u64, calls: &Calls) {
    let asked: Vec<_> = (0..KEYS).map(|place| calls.call(number, KvRequest::get(key(place)))).collect();
    let Ok(found) = client.scan(b"key", b"kez", 100).await else { return };
    for (place, call) in (0..KEYS).zip(asked) {
        let value = found.iter().find(|(found, _)| *found == key(place).into_bytes());
        call.returned(KvResponse::Value(shown(value.map(|(_, value)| value.clone()))));
    }
}

/// Reads two keys and sets them in one transaction: for each of them, that is a comparison with what was read.
async fn transact(client: &SimClient, number: u64, calls: &Calls, places: [u64; 2], value: &str) {
    let Ok(mut transaction) = client.begin().await else { return };
    let mut requests = Vec::new();
    for place in places {
        let Ok(before) = transaction.get(key(place).as_bytes()).await else { return };
        transaction.put(key(place).as_bytes(), stored(value));
        requests.push(KvRequest::compare_and_set(key(place), shown(before), Some(value.to_owned())));
    }
    let asked: Vec<_> = requests.into_iter().map(|request| calls.call(number, request)).collect();
    let done = transaction.commit().await.map(|_| ());
    asked.into_iter().for_each(|call| note(call, &done));
}

async fn work(world: &World, number: u64, calls: &Calls) {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let end = runtime.elapsed() + DISTURBED;
    let mut count = 0;
    while runtime.elapsed() < end {
        let place = random.u64(..KEYS);
        let name = key(place);
        count += 1;
        let value = format!("{number}.{count}");
        match random.u8(..10) {
            0..3 => {
                let call = calls.call(number, KvRequest::get(&name));
                if let Ok(value) = client.get(name.as_bytes()).await {
                    call.returned(KvResponse::Value(shown(value)));
                }
            }
            3 => {
                let keys: Vec<String> = (0..KEYS).filter(|_| random.bool()).map(key).collect();
                let put = |key| calls.call(number, KvRequest::put(key, value.as_str()));
                let puts: Vec<_> = keys.iter().map(put).collect();
                let writes = keys.iter().map(|key| (key.clone().into_bytes(), stored(&value)));
                let done = client.put_all(writes.collect()).await;
                puts.into_iter().for_each(|call| note(call, &done));
            }
            4..6 => {
                let call = calls.call(number, KvRequest::put(&name, value.as_str()));
                note(call, &client.put(name.as_bytes(), stored(&value)).await);
            }
            6 => {
                let call = calls.call(number, KvRequest::delete(&name));
                note(call, &client.put(name.as_bytes(), None).await);
            }
            7..9 => {
                let other = (place + random.u64(1..KEYS)) % KEYS;
                transact(&client, number, calls, [place, other], &value).await;
            }
            _ => scan(&client, number, calls).await,
        }
        runtime.let_pass(Duration::from_millis(random.u64(..10))).await;
    }
}

/// Reads, scans, writes and transactions, in regions that split, move and lose their leaders.
#[test]
fn one_order_explains_all_that_clients_see_of_a_key_whatever_goes_wrong() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let calls = Recorder::with_clock(world.hosts.world().clock());
        let what = Disturbances { membership: false, losses: false, ..Disturbances::all() };
        world.lose(3);
        let clients = join_all((0..12).map(|number| work(&world, number, &calls)));
        let reshaped = world.reshape(&["key1", "key3", "key4"], DISTURBED);
        futures::join!(clients, reshaped, world.hosts.disturb(what, DISTURBED));
        world.lose(0);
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
        futures::join!(clients, world.reshape(&["key1", "key3", "key4"], DISTURBED), faults);
        until(&world, "the repair", is_healthy).await;
        scan(&world.client(), 9, &calls).await;
        assert!(100 < calls.counts().returned, "{:?}", calls.counts());
        check(&KvModel::new(), &calls.history(), &Limits::default()).assert_linearizable();
        world.hosts.check();
    }
    crate::scenario(|sim| sim.run(run(sim)));
}
