//! Hosts that are alive, but slow or stalled, in simulation.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use openconsensus::{AsyncRuntime, HealthFault, RoleName};
use openconsensus_tests::sim_runtime::Sim;
use shards::control::{HostState, Overview};
use shards::protocol::{Reply, Request, Wish};
use shards::scheduler::Goals;

use crate::control::{assert_serves, is_healthy, pass, two_regions, until};
use crate::world::World;
use crate::{scenario, small};

pub(crate) const SICK: u64 = 2;

fn faults(now: &Overview) -> impl Iterator<Item = (u64, HealthFault)> {
    now.map.directory.regions.iter().flat_map(move |(region, placed)| {
        placed.replicas.keys().filter_map(move |id| Some((id % 1000, now.fault(*region, *id)?)))
    })
}

pub(crate) fn has_fault(now: &Overview, fault: HealthFault) -> bool {
    faults(now).any(|found| found == (SICK, fault))
}

pub(crate) fn is_well(now: &Overview) -> bool {
    is_healthy(now) && faults(now).next().is_none()
}

async fn wish(world: &World, wish: Wish) -> Reply {
    world.client().ask_directory(|| Request::Wish(wish.clone())).await.unwrap()
}

fn leads(world: &World, host: u64) -> bool {
    world.hosts.host(host).nodes().iter().any(|(_, raft)| raft.metrics().latest().role == RoleName::Leader)
}

/// Drains the host that will be sick. With three hosts it keeps its replicas.
pub(crate) async fn take_leaderships(world: &World) {
    wish(world, Wish::Leave(SICK, true)).await;
    until(world, "the transfers", |now| is_well(now) && !leads(world, SICK)).await;
}

#[test]
fn a_sick_host_gets_no_leadership_until_it_has_recovered() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        for (count, key) in (3..).zip(["c", "e", "g", "i"]) {
            wish(&world, Wish::Split(key.into())).await;
            until(&world, "a split", |now| now.map.directory.map().len() == count).await;
        }
        take_leaderships(&world).await;
        // The other replicas of the host are idle, so they seem healthy.
        world.hosts.machine_faults(SICK).stall();
        world.client().put(b"a", None).await.unwrap();
        let now = until(&world, "the stall to show", |now| has_fault(now, HealthFault::ApplyStalled)).await;
        wish(&world, Wish::Leave(SICK, false)).await;
        let stays_follower = async |what: &str| {
            for _ in 0..40 {
                assert!(!leads(&world, SICK), "a {what} host leads");
                pass(&world, 100).await;
            }
        };
        stays_follower("sick").await;

        let idle = now.map.directory.map().into_values().last().unwrap().region.id;
        let fault = HealthFault::ApplyStalled;
        let expected = format!("host {SICK} is unhealthy: {fault}; {}", fault.remedy());
        let why = world.client().ask_directory(|| Request::Why(idle)).await.unwrap();
        for response in [wish(&world, Wish::Lead(idle, SICK)).await, why] {
            assert_matches!(&response, Reply::Reason(reason) if *reason == expected);
        }

        world.hosts.machine_faults(SICK).release();
        until(&world, "the recovery", is_well).await;
        stays_follower("recovering").await;
        pass(&world, 20_000).await;
        until(&world, "balancing", |_| leads(&world, SICK)).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn overloaded_hosts_stay_up_and_keep_their_replicas() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals { gone_after: Duration::from_secs(8), ..small() }).await;
        let (before, runtime) = (until(&world, "health", is_well).await, world.hosts.world());
        (1..=3).for_each(|host| world.hosts.machine_faults(host).slow_down(Duration::from_secs(2)));
        let mut is_shown = false;
        for round in 0..30_u8 {
            let client = world.client();
            runtime.spawn(async move { drop(client.put(&[b'a', round], Some(vec![round])).await) });
            pass(&world, 500).await;
            let now = world.client().overview().await.unwrap();
            assert!(now.hosts.values().all(|host| host.state != HostState::Down), "round {round}: {now:?}");
            is_shown |= faults(&now).next().is_some();
        }
        assert!(is_shown, "no fault explains the delay");
        (1..=3).for_each(|host| world.hosts.machine_faults(host).slow_down(Duration::ZERO));
        let after = until(&world, "the recovery", is_well).await;
        assert_eq!(after.map.directory.regions, before.map.directory.regions);
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn waiting_for_a_drain_ends_when_it_is_undone() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, Goals::default()).await;
        let now = until(&world, "replication", |now| is_well(now) && now.hosts.len() == 4).await;
        // The replica of region 1 cannot reach the only host that could take it.
        let spare = (1..=4).find(|host| now.map.directory.regions[&1].hosts().all(|other| other != *host));
        world.hosts.network().isolate(spare.unwrap());
        let drained = now.map.directory.regions[&1].hosts().max().unwrap();
        wish(&world, Wish::Leave(drained, true)).await;
        let (client, runtime) = (world.client(), world.hosts.world());
        let undo = async {
            pass(&world, 1500).await;
            wish(&world, Wish::Leave(drained, false)).await;
            pass(&world, 2000).await;
        };
        let waiting = pin!(shards::drain::follow(runtime, &client, drained, true));
        let undo = pin!(undo);
        let Either::Left((result, _)) = select(waiting, undo).await else {
            panic!("the wait outlives the drain");
        };
        assert_eq!(result.unwrap_err().text, format!("the drain of host {drained} was cancelled"));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// What a new replica copies.
enum Source {
    Log,
    Snapshot,
}

/// Moves a replica of a region, applies `fault` to the target host while it copies, and then asks for a
/// leadership transfer.
async fn next_order_runs_despite(sim: &Sim, source: Source, fault: impl AsyncFnOnce(&World, u64)) {
    let world = two_regions(sim, 4, Goals::default()).await;
    pass(&world, 3000).await;
    let now = until(&world, "health", is_well).await;
    // The first region has its whole log, and one from a split does not.
    let region = match source {
        Source::Log => 1,
        Source::Snapshot => *now.map.directory.regions.keys().last().unwrap(),
    };
    let placed = &now.map.directory.regions[&region];
    let leader = now.map.conditions[&region].leader % 1000;
    let followers: Vec<u64> = placed.hosts().filter(|host| *host != leader).collect();
    let target = (1..=4).find(|host| placed.hosts().all(|other| other != *host)).unwrap();
    world.hosts.log_faults(target).slow_down(Duration::from_millis(100));
    world.hosts.machine_faults(target).slow_down_installs(Duration::from_secs(5));
    assert_matches!(wish(&world, Wish::Move(region, followers[0], target)).await, Reply::Done);
    let raft = world.hosts.host(leader).get(region).unwrap();
    let has_learner = || (raft.metrics().latest().membership.membership.nodes().len() == 4).then_some(());
    world.hosts.until(Duration::from_secs(10), "the learner", has_learner).await;
    fault(&world, target).await;

    let leads = |host| {
        world
            .hosts
            .host(host)
            .get(region)
            .is_some_and(|raft| raft.metrics().latest().role == RoleName::Leader)
    };
    assert!(leads(leader));
    // The directory may first repeat another order for 20 s. The copy times out after 120 s.
    let end = world.hosts.world().elapsed() + Duration::from_secs(45);
    while !leads(followers[1]) {
        assert!(world.hosts.world().elapsed() < end, "the region still waits for host {target}");
        wish(&world, Wish::Lead(region, followers[1])).await;
        pass(&world, 500).await;
    }
}

#[test]
fn a_move_to_a_host_that_is_wiped_does_not_block_the_region() {
    scenario(|sim| {
        sim.run(next_order_runs_despite(sim, Source::Snapshot, async |world, host| world.wipe(host).await))
    });
}

#[test]
fn a_move_to_a_partitioned_host_does_not_block_the_region() {
    let partition = async |world: &World, host| world.hosts.network().isolate(host);
    scenario(|sim| sim.run(next_order_runs_despite(sim, Source::Snapshot, partition)));
}

#[test]
fn a_move_to_a_host_that_stalls_does_not_block_the_region() {
    let stall = async |world: &World, host| world.hosts.log_faults(host).stall();
    scenario(|sim| sim.run(next_order_runs_despite(sim, Source::Log, stall)));
}
