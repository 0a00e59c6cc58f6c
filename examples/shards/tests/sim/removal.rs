//! Hosts that are rebuilt or copied, and the proof that deleting a replica needs.

use std::time::Duration;

use openconsensus::{MembershipChange, Tuning};
use openconsensus_tests::sim_runtime::Sim;
use shards::control::{HostState, Overview};
use shards::directory::replica_id;
use shards::protocol::{Request, Wish};
use shards::scheduler::Goals;

use crate::control::{assert_serves, is_healthy, pass, two_regions, until};
use crate::world::World;
use crate::{scenario, small};

#[test]
fn a_wiped_voter_is_listed_as_unhealthy_until_its_replacement_votes() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        world.wipe(2).await;
        until(&world, "the wipe to show", |now| now.hosts[&2].state == HostState::Wiped).await;
        world.hosts.log_faults(2).slow_down(Duration::from_millis(50));
        let is_repaired = |now: &Overview| {
            for placed in now.map.directory.regions.values() {
                assert_eq!(placed.replicas.values().filter(|votes| **votes).count(), 3, "{placed:?}");
            }
            now.map.conditions.len() == 3
                && now.map.conditions.values().all(|region| region.silent.is_empty())
        };
        until(&world, "no unhealthy replica", is_repaired).await;
        world.wipe(1).await;
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

/// The procedure in `operating.md`, by an operator who does not pause.
async fn rebuild_in_turn(world: &World, hosts: &[u64]) {
    for host in hosts {
        let end = world.hosts.world().elapsed() + Duration::from_mins(1);
        loop {
            match world.client().removal_blockers(*host).await {
                Ok(blockers) if blockers.is_empty() => break,
                other => assert!(world.hosts.world().elapsed() < end, "host {host}: {other:?}"),
            }
            pass(world, 20).await;
        }
        world.wipe(*host).await;
    }
}

#[test]
#[ignore = "needs a long run"]
fn hosts_that_are_rebuilt_as_soon_as_they_are_removable_lose_nothing() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        rebuild_in_turn(&world, &[3, 2, 1]).await;
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
#[ignore = "needs a long run"]
fn hosts_are_rebuilt_in_turn_while_regions_split_merge_and_move() {
    async fn run(sim: &Sim) {
        let mut random = sim.world().generator();
        let count = random.u64(3..=4);
        let world = two_regions(sim, count, small()).await;
        let hosts: Vec<u64> = (0..4).map(|_| random.u64(1..=count)).collect();
        futures::join!(
            rebuild_in_turn(&world, &hosts),
            world.reshape(&["c", "m", "t"], Duration::from_secs(12))
        );
        until(&world, "the repair", is_healthy).await;
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
#[ignore = "needs a long run"]
fn a_host_is_not_removable_from_the_moment_that_another_one_fails() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        pass(&world, 2000).await;
        let blocked = async |host| {
            let blockers = world.client().removal_blockers(host).await.unwrap();
            blockers.iter().map(|blocker| blocker.region.unwrap()).collect::<Vec<_>>()
        };
        let all: Vec<_> =
            until(&world, "health", is_healthy).await.map.directory.regions.into_keys().collect();
        assert_eq!(blocked(2).await, [0_u64; 0]);
        // It still reports and sends heartbeats.
        world.hosts.log_faults(3).stall();
        assert_eq!(blocked(2).await, all);
        world.hosts.log_faults(3).release();
        world.hosts.kill(3);
        pass(&world, 4000).await;
        assert_eq!((blocked(2).await, blocked(3).await), (all, vec![]));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
#[ignore = "needs a long run"]
fn a_copy_of_a_running_host_stops() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        // Host 1 leads the directory.
        for (host, address) in [(3, "elsewhere"), (1, "next to the leader"), (2, "host-2")] {
            let copy = world.copy(host)(address).await;
            for _ in 0..20 {
                let listed = until(&world, "the directory", |_| true).await.map.directory;
                assert_eq!(listed.address(host), Some(&format!("host-{host}")));
                pass(&world, 100).await;
            }
            assert!(copy.host().has_stopped() && !world.hosts.host(host).has_stopped(), "at {address}");
            assert_serves(&world).await;
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

/// The start of a region's log has memberships that do not name a new replica, and the directory may not know
/// of its addition yet.
#[test]
#[ignore = "needs a long run"]
fn a_replica_that_is_catching_up_is_deleted_only_once_its_removal_is_committed() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, Goals::default()).await;
        until(&world, "replication", is_healthy).await;
        pass(&world, 2000).await;
        let placed = until(&world, "health", is_healthy).await.map.directory.regions[&1].clone();
        let spare = (2..=4).find(|host| placed.hosts().all(|other| other != *host)).unwrap();
        let leading = placed.hosts().find(|host| *host != 1).unwrap();
        world.client().ask_directory(|| Request::Wish(Wish::Lead(1, leading))).await.unwrap();
        until(&world, "the transfer", |now| {
            now.map.conditions.get(&1).is_some_and(|region| region.leader % 1000 == leading)
        })
        .await;
        let (leader, id) = (world.hosts.host(leading).get(1).unwrap(), replica_id(5000, spare));
        // Several appends separate the first memberships from the one that the directory knows.
        for key in 0..4 {
            world.client().put(&[key], Some(vec![key; 1100])).await.unwrap();
        }
        let readdress = |address: String| MembershipChange::UpdateNodes([(leader.id(), address)].into());
        leader.change_membership(readdress("elsewhere".into()), None).await.unwrap();
        let known = leader.change_membership(readdress(format!("host-{leading}")), None).await.unwrap().index;
        until(&world, "the report", |now| now.map.directory.regions[&1].members_at == known).await;
        let mut config = leader.config();
        config.tuning = Tuning { append_bytes_max: 1024, inflight_appends_max: 1, ..config.tuning };
        leader.reconfigure(config).unwrap();
        // A host reports only the memberships that it has applied.
        world.hosts.machine_faults(leading).stall();
        world.hosts.log_faults(spare).slow_down(Duration::from_millis(20));
        let add = leader.add_learner(id, format!("host-{spare}"), None);
        let replica = || world.hosts.host(spare).get(1).map(|raft| raft.metrics().latest());
        let has_first_entry = || replica().filter(|metrics| 0 < metrics.membership.log_id.index);
        let partition = async {
            let metrics = world.hosts.until(Duration::from_secs(5), "the first entry", has_first_entry).await;
            world.hosts.network().isolate(spare);
            assert!(metrics.membership.log_id.index < known);
            pass(&world, 3000).await;
            assert!(replica().is_some(), "a member was deleted");
            world.hosts.machine_faults(leading).release();
        };
        futures::join!(add, partition).0.unwrap();

        world.client().ask_directory(|| Request::Wish(Wish::Leave(spare, true))).await.unwrap();
        // The stalled leader has transferred its leadership.
        let leading = leader.metrics().latest().leader.unwrap() % 1000;
        let leader = world.hosts.host(leading).get(1).unwrap();
        // The scheduler may have removed it already.
        drop(leader.change_membership(MembershipChange::Remove([id].into()), None).await);
        world
            .hosts
            .until(Duration::from_secs(20), "the deletion", || replica().is_none().then_some(()))
            .await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}
