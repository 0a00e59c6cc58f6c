//! Operator errors and hardware failures, in simulation.

use std::assert_matches;
use std::time::Duration;

use openconsensus::AsyncRuntime;
use openconsensus_tests::sim_runtime::Sim;
use shards::control::{Disk, HostState, Overview};
use shards::directory::HostInfo;
use shards::protocol::{Reply, Report, Request, Wish};
use shards::scheduler::Goals;

use crate::world::World;
use crate::{scenario, small};

const KEYS: [&[u8]; 2] = [b"a", b"x"];

pub(crate) async fn pass(world: &World, ms: u64) {
    world.hosts.world().let_pass(Duration::from_millis(ms)).await;
}

/// Waits until the overview satisfies `holds`. Panics after 30 s, half of the default `gone_after`.
pub(crate) async fn until(world: &World, what: &str, holds: impl Fn(&Overview) -> bool) -> Overview {
    let (client, end) = (world.client_of(3), world.hosts.world().elapsed() + Duration::from_secs(30));
    loop {
        match client.overview().await {
            Ok(overview) if holds(&overview) => return overview,
            other => assert!(world.hosts.world().elapsed() < end, "waiting for {what}: {other:?}"),
        }
        pass(world, 200).await;
    }
}

pub(crate) fn is_healthy(Overview { map, hosts, .. }: &Overview) -> bool {
    hosts.values().all(|host| host.state != HostState::Unknown)
        && 2 <= map.directory.regions.len()
        && map.directory.regions.iter().all(|(group, placed)| {
            placed.replicas.values().eq(&[true; 3])
                && map.conditions.get(group).is_some_and(|condition| condition.silent.is_empty())
        })
}

pub(crate) async fn reshape(world: &World, wish: Wish, regions: usize) {
    world.client().ask_directory(|| Request::Wish(wish.clone())).await.unwrap();
    until(world, "a split or merge", |now| now.map.directory.map().len() == regions).await;
}

/// Two replicated regions with one key each.
pub(crate) async fn two_regions(sim: &Sim, hosts: u64, goals: Goals) -> World {
    let world = World::start(sim, hosts, goals).await;
    until(&world, "replication", is_healthy).await;
    reshape(&world, Wish::Split("m".into()), 2).await;
    for key in KEYS {
        world.client().put(key, Some(key.into())).await.unwrap();
    }
    until(&world, "health", is_healthy).await;
    world
}

pub(crate) async fn assert_serves(world: &World) {
    let client = world.client();
    for key in KEYS {
        assert_eq!(client.get(key).await, Ok(Some(key.into())));
        client.put(key, Some(key.into())).await.unwrap();
    }
    world.hosts.check();
}

#[test]
fn a_down_or_drained_host_is_given_no_leadership_and_no_replica() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        world.hosts.kill(2);
        until(&world, "the dead host to show", |now| now.hosts[&2].state == HostState::Down).await;
        let client = world.client_of(3);
        client.ask_directory(|| Request::Wish(Wish::Leave(1, true))).await.unwrap();
        for (host, cause) in [(2, "host 2 is down"), (1, "host 1 is drained")] {
            for wish in [Wish::Lead(1, host), Wish::Move(1, host, host)] {
                let response = client.ask_directory(|| Request::Wish(wish.clone())).await;
                assert_matches!(&response, Ok(Reply::Reason(why)) if why.starts_with(cause));
            }
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn crossed_deployments_reject_each_other() {
    async fn run(sim: &Sim) {
        let (ours, theirs) = (two_regions(sim, 3, small()).await, World::start(sim, 1, small()).await);
        let ids = [&ours, &theirs].map(|world| world.server(1).unwrap().deployment().unwrap().to_string());
        let bound = ours.client();
        bound.get(b"a").await.unwrap();
        ours.hosts.kill(1);
        ours.cross(1, &theirs);
        let error = ours.client().put(b"new", None).await.unwrap_err().to_string();
        assert!(ids.iter().all(|id| error.contains(id)), "{error}");
        assert_eq!(bound.get(b"a").await, Ok(Some(b"a".into())));
        until(&ours, "host 1 to be down", |now| now.hosts[&1].state == HostState::Down).await;

        let info = HostInfo { address: "host-9".into(), zone: String::new(), leaves: false };
        let report =
            Report { host: 9, info, regions: vec![], are_all: true, lost: vec![], doubtful: vec![], time: 0 };
        let rejected = theirs.server(1).unwrap().answer(Request::Report(report)).await.unwrap_err();
        assert!(rejected.to_string().contains("no deployment id"), "{rejected}");
        let directory = theirs.client().overview().await.unwrap().map.directory;
        assert_eq!((directory.hosts.len(), directory.map().len()), (1, 1));
        ours.hosts.start(1).await;
        until(&ours, "health", is_healthy).await;
        assert_serves(&ours).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn idle_regions_survive_the_wipe_of_one_host_after_another() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        for host in [2, 1] {
            pass(&world, 2000).await;
            world.wipe(host).await;
            let shown =
                until(&world, "the wipe to show", |now| now.hosts[&host].state == HostState::Wiped).await;
            assert_eq!(shown.hosts[&host].missing, 3);
            world.running(host).await.begin().await.unwrap();
            assert_eq!(world.store(host).regions().unwrap(), [], "a member does not bootstrap");
            until(&world, "the repair", is_healthy).await;
        }
        world.hosts.kill(3);
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

/// The operator restarts the first host with `--join` only if a message says so. It then loses its disk in a
/// power failure, and boots first with the command that it had.
#[test]
fn a_wiped_first_host_bootstraps_no_second_deployment() {
    async fn run(sim: &Sim) {
        let world = World::empty(sim, 3, Goals::default()).await;
        world.restart(1, &[]).await.unwrap();
        world.client_of(1).put(b"a", Some(b"kept".to_vec())).await.unwrap();
        let deployment = world.running(1).await.deployment();
        pass(&world, 15_000).await;
        assert_eq!(world.client_of(1).overview().await.unwrap().hosts.len(), 1, "it has grown");
        world.restart(1, &[]).await.unwrap();

        world.restart(1, &[1, 2, 3]).await.unwrap();
        until(&world, "three hosts", |now| now.hosts.len() == 3 && is_healthy(now)).await;
        for host in 1..=3 {
            let error = world.restart(host, &[]).await.unwrap_err();
            assert!(error.contains("the addresses of all hosts in --join"), "{error}");
            world.restart(host, &[1, 2, 3]).await.unwrap();
        }
        until(&world, "the restarts", is_healthy).await;

        (2..=3).for_each(|host| world.hosts.kill(host));
        world.wipe(1).await;
        pass(&world, 5000).await;
        assert_eq!(world.running(1).await.deployment(), None);
        for host in 2..=3 {
            world.hosts.start(host).await;
        }
        until(&world, "the wipe to show", |now| now.hosts[&1].state == HostState::Wiped).await;
        until(&world, "the repair", is_healthy).await;
        assert_eq!(world.running(1).await.deployment(), deployment);
        assert_eq!(world.client_of(1).get(b"a").await.unwrap(), Some(b"kept".to_vec()));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// No leader calls a host that was drained, so only the host's own question shows that it is outdated.
#[test]
fn a_copy_of_the_first_host_from_before_the_deployment_grew_stops() {
    async fn run(sim: &Sim) {
        let world = World::empty(sim, 4, Goals::default()).await;
        world.restart(1, &[]).await.unwrap();
        world.client_of(1).put(b"a", Some(b"old".to_vec())).await.unwrap();
        let roll_back = world.snapshot_disk(1);
        world.restart(1, &[1, 2]).await.unwrap();
        until(&world, "four hosts", |now| now.hosts.len() == 4 && is_healthy(now)).await;
        world.client().put(b"a", Some(b"new".to_vec())).await.unwrap();
        world.client().ask_directory(|| Request::Wish(Wish::Leave(1, true))).await.unwrap();
        until(&world, "the drain", |now| is_healthy(now) && world.hosts.host(1).nodes().is_empty()).await;

        roll_back().await;
        let copy = world.running(1).await;
        assert_ne!(world.client_of(1).get(b"a").await, Ok(Some(b"old".to_vec())));
        assert!(copy.host().has_stopped());
        assert_eq!(world.client_of(2).get(b"a").await, Ok(Some(b"new".to_vec())));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_host_that_missed_a_split_gets_the_replica() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        world.hosts.kill(2);
        until(&world, "host 2 to be down", |now| now.hosts[&2].state == HostState::Down).await;
        reshape(&world, Wish::Split("t".into()), 3).await;
        reshape(&world, Wish::Merge(1), 2).await;
        pass(&world, 6000).await;
        world.hosts.start(2).await;
        until(&world, "the missing replica to show", |now| now.hosts[&2].missing == 1).await;
        until(&world, "the repair", is_healthy).await;
        world.hosts.kill(1);
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn replicas_leave_a_full_host() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 4, Goals::default()).await;
        world.running(1).await.set_disk(Disk { free_bytes: 7, is_full: true });
        let is_empty = |now: &Overview| {
            now.map.directory.regions.values().all(|placed| placed.hosts().all(|host| host != 1))
        };
        let full = until(&world, "the moves", |now| is_empty(now) && is_healthy(now)).await.hosts[&1];
        assert_eq!((full.state, full.free_bytes), (HostState::Full, Some(7)));
        until(&world, "the deletion", |_| world.store(1).regions().unwrap().is_empty()).await;
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_replica_that_stops_applying_is_shown() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        pass(&world, 2000).await;
        let leaders = world.client().overview().await.unwrap().map.conditions;
        let host =
            (1..=3).find(|host| [0, 1].iter().all(|group| leaders[group].leader % 1000 != *host)).unwrap();
        world.hosts.machine_faults(host).stall();
        world.client().put(b"b", None).await.unwrap();
        until(&world, "the stall to show", |now| {
            now.map.conditions[&1].silent.iter().any(|id| id % 1000 == host)
        })
        .await;
        world.hosts.machine_faults(host).release();
        until(&world, "health", is_healthy).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_power_loss_on_all_hosts_loses_no_write() {
    async fn run(sim: &Sim) {
        let world = two_regions(sim, 3, Goals::default()).await;
        (1..=3).for_each(|host| world.hosts.kill(host));
        world.cut_clients(&[2]);
        world.hosts.start(2).await;
        let error = world.client().get(b"a").await.unwrap_err().to_string();
        assert!(error.contains("host-1: cannot connect: connection refused; host-2: no response"), "{error}");
        world.cut_clients(&[]);
        world.hosts.start(3).await;
        assert_serves(&world).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_bootstrap_survives_a_crash_after_every_write() {
    async fn run(sim: &Sim) {
        for writes in 0.. {
            let world = World::empty(sim, 1, small()).await;
            let (server, (done, mut finished)) =
                (world.running(1).await, futures::channel::oneshot::channel());
            let faults = [world.hosts.log_faults(1), world.hosts.machine_faults(1)];
            faults.iter().for_each(|faults| faults.slow_down(Duration::from_millis(3)));
            world.hosts.runtime(1).spawn(async move { drop(done.send(server.begin().await)) });
            let mut result = None;
            while result.is_none() && faults[0].writes() + faults[1].writes() < writes {
                pass(&world, 1).await;
                result = finished.try_recv().unwrap();
            }
            world.hosts.kill(1);
            world.hosts.start(1).await;
            world.running(1).await.begin().await.unwrap();
            assert_eq!(world.client().put(b"k", None).await, Ok(()), "after {writes} writes");
            world.hosts.check();
            world.hosts.kill(1);
            if let Some(result) = result {
                assert!(result.is_ok() && 6 < writes, "{result:?} after {writes} writes");
                return;
            }
        }
    }
    scenario(|sim| sim.run(run(sim)));
}
