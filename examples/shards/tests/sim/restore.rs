//! A restore that has not finished, while regions split, merge and move.

use openconsensus_tests::sim_runtime::Sim;
use shards::client::{Error, Restore};
use shards::protocol::{Invalid, Wish};
use shards::scheduler::Goals;

use crate::control::{reshape, two_regions, until};
use crate::scenario;
use crate::world::SimClient;

const KEYS: [&[u8]; 4] = [b"a", b"g", b"n", b"x"];

async fn assert_serves_nothing(client: &SimClient) {
    let refused = Err(Error::Invalid(Invalid::Restoring));
    let mut transaction = client.begin().await.unwrap();
    for key in KEYS {
        assert_eq!(client.get(key).await.map(drop), refused);
        assert_eq!(client.scan(key, b"", 1).await.map(drop), refused);
        assert_eq!(client.put(key, None).await, refused);
        transaction.put(key, None);
    }
    assert_eq!(transaction.commit().await.map(drop), refused);
}

#[test]
fn an_interrupted_restore_serves_nothing_until_another_finishes() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 4, Goals::default()).await;
        let (client, pairs) = (world.client(), KEYS.map(|key| (key.to_vec(), vec![7])));
        // With cached routes, a get does not ask the directory.
        client.scan(b"", b"", 9).await.unwrap();
        Restore::begin(world.client()).await.unwrap().put_all(pairs[..1].to_vec()).await.unwrap();
        assert_serves_nothing(&client).await;

        reshape(&world, Wish::Merge(1), 1).await;
        reshape(&world, Wish::Split("f".into()), 2).await;
        reshape(&world, Wish::Split("t".into()), 3).await;
        let placed = &until(&world, "the map", |_| true).await.map.directory.regions[&1];
        let free = (1..=4).find(|host| placed.hosts().all(|other| other != *host)).unwrap();
        reshape(&world, Wish::Move(1, placed.hosts().next().unwrap(), free), 3).await;
        until(&world, "the move", |now| {
            now.map.directory.regions[&1].replicas.iter().any(|(id, votes)| id % 1000 == free && *votes)
        })
        .await;
        reshape(&world, Wish::Lead(1, free), 3).await;
        until(&world, "the new replica to lead", |now| {
            now.map.conditions.get(&1).is_some_and(|condition| condition.leader % 1000 == free)
        })
        .await;
        assert_serves_nothing(&client).await;
        for host in 1..=4 {
            world.hosts.kill(host);
            world.hosts.start(host).await;
        }
        assert_serves_nothing(&client).await;

        let restore = Restore::begin(world.client()).await.unwrap();
        restore.put_all(pairs.to_vec()).await.unwrap();
        restore.finish().await.unwrap();
        // The merge has left a mark at this key.
        reshape(&world, Wish::Split("m".into()), 4).await;
        assert_eq!(client.scan(b"", b"", 9).await.unwrap(), pairs);
    }
    scenario(|sim| sim.run(run(sim)));
}
