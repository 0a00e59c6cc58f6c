//! An operator's request takes effect although its first order cannot.

use std::assert_matches;
use std::time::Duration;

use openconsensus_tests::sim_runtime::Sim;
use shards::protocol::{Reply, Request, Wish};
use shards::scheduler::Goals;

use crate::control::{pass, until};
use crate::scenario;
use crate::scenarios::until_leader;
use crate::sick_hosts::is_well;
use crate::world::World;

/// Four hosts. Also returns those on which region 1 has a follower, and no replica.
async fn settled(sim: &Sim) -> (World, [u64; 2]) {
    let world = World::start(sim, 4, Goals::default()).await;
    until(&world, "replication", is_well).await;
    pass(&world, 3000).await;
    let map = until(&world, "health", is_well).await.map;
    let (placed, leader) = (&map.directory.regions[&1], map.conditions[&1].leader % 1000);
    let follower = placed.hosts().find(|host| ![leader, map.conditions[&0].leader % 1000].contains(host));
    let free = (1..=4).find(|host| placed.hosts().all(|other| other != *host));
    (world, [follower.unwrap(), free.unwrap()])
}

async fn request(world: &World, wish: Wish) {
    let reply = world.client().ask_directory(|| Request::Wish(wish.clone())).await;
    assert_matches!(reply, Ok(Reply::Done));
}

#[test]
fn lead_takes_effect_after_a_fault_that_shows_only_after_the_request() {
    async fn run(sim: &Sim) {
        let (world, [follower, _]) = settled(sim).await;
        world.hosts.kill(follower);
        request(&world, Wish::Lead(1, follower)).await;
        pass(&world, 8000).await;
        world.hosts.start(follower).await;
        until_leader(&world, 1, follower, true).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn split_takes_effect_after_a_membership_change() {
    async fn run(sim: &Sim) {
        let (world, [follower, free]) = settled(sim).await;
        world.hosts.log_faults(free).slow_down(Duration::from_millis(400));
        request(&world, Wish::Move(1, follower, free)).await;
        until(&world, "the learner", |now| now.map.directory.regions[&1].replicas.len() == 4).await;
        world.hosts.kill(free);
        request(&world, Wish::Split("m".into())).await;
        // Longer than an order lasts.
        pass(&world, 22_000).await;
        world.hosts.log_faults(free).slow_down(Duration::ZERO);
        world.hosts.start(free).await;
        until(&world, "the split", |now| now.map.directory.map().len() == 2).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn several_requests_for_one_region_all_take_effect() {
    async fn run(sim: &Sim) {
        let (world, _) = settled(sim).await;
        for key in ["m", "t", "f"] {
            request(&world, Wish::Split(key.into())).await;
        }
        until(&world, "the splits", |now| now.map.directory.map().len() == 4).await;
    }
    scenario(|sim| sim.run(run(sim)));
}
