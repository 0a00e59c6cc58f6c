//! Clients that put their next key or scan all of theirs, while things go wrong. Which ones, each seed draws anew.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::sim_runtime::{Disturbances, Sim, for_seeds};

use crate::world::World;
use crate::{REPEAT, small};

/// How long things go wrong.
const DISTURBED: Duration = Duration::from_secs(4);

/// Puts and scans until its time is over. Each scan must find exactly what this client has put. Returns how much that is.
async fn put_and_scan(world: &World, number: u64) -> u64 {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let (mut put, end) = (0, runtime.elapsed() + DISTURBED);
    while runtime.elapsed() < end {
        if random.bool() {
            let (key, value) = pair(number, put);
            // The same again does no harm.
            while client.put(&key, Some(value.clone())).await.is_err() {}
            put += 1;
        } else if let Ok(found) = client.scan(&prefix(number), &prefix(number + 1), 10_000).await {
            assert_eq!(
                found,
                (0..put).map(|place| pair(number, place)).collect::<Vec<_>>(),
                "client {number}"
            );
        }
        runtime.let_pass(Duration::from_millis(random.u64(..20))).await;
    }
    put
}

fn prefix(client: u64) -> Vec<u8> {
    format!("client{client:02}").into_bytes()
}

fn pair(client: u64, place: u64) -> (Vec<u8>, Vec<u8>) {
    (format!("client{client:02} key{place:05}").into_bytes(), format!("{place:100}").into_bytes())
}

/// On five hosts, with lost messages, partitions, restarts, small logs, members that change and regions that split, each drawn by chance.
#[test]
fn each_client_finds_exactly_what_it_has_put_whatever_goes_wrong() {
    async fn run(sim: &Sim) {
        let mut random = sim.world().generator();
        let world = World::start(sim, 5, small()).await;
        let clients = [1, 5, 10][random.usize(..3)];
        let what = Disturbances {
            stops: random.bool(),
            pauses: random.bool(),
            cuts: random.bool(),
            messages: random.bool(),
            disks: random.bool(),
            administration: random.bool(),
            ..Disturbances::none()
        };
        world.lose(if random.bool() { 10 } else { 0 });
        let working = join_all((0..clients).map(|number| put_and_scan(&world, number)));
        // What is still wrong at the end is repaired while clients wait for their last puts.
        let disturbed = async {
            world.hosts.disturb(what, DISTURBED).await;
            world.lose(0);
            world.hosts.repair().await;
        };
        let (put, ()) = futures::join!(working, disturbed);
        let client = world.client();
        for (number, put) in (0..clients).zip(put) {
            let found = client.scan(&prefix(number), &prefix(number + 1), 10_000).await.unwrap();
            assert_eq!(
                found,
                (0..put).map(|place| pair(number, place)).collect::<Vec<_>>(),
                "client {number}"
            );
            client.put_all(found.into_iter().map(|(key, _)| (key, None)).collect()).await.unwrap();
        }
        assert_eq!(client.scan(b"", b"", 10).await.unwrap(), [], "after a deletion nothing is left");
        world.hosts.check();
    }
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim)));
}
