//! Clients put their next key or scan all of their keys, under faults that each seed chooses.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, OptionFuture, join_all, select};
use openconsensus::{MembershipChange, Raft, RoleName};
use openconsensus_tests::sim_runtime::{Disturbances, Sim, SimOptions, for_seeds};
use shards::Shard;

use crate::scenarios::until;
use crate::world::World;
use crate::{REPEAT, small};

mod membership;

/// How long faults are injected.
const FAULT_DURATION: Duration = Duration::from_secs(4);

/// Puts and scans while faults are injected. Each scan must return exactly this client's puts. Returns their
/// number.
async fn put_and_scan(world: &World, number: u64) -> u64 {
    let (client, runtime) = (world.client(), world.hosts.world().clone());
    let mut random = runtime.generator();
    let (mut put, end) = (0, runtime.elapsed() + FAULT_DURATION);
    while runtime.elapsed() < end {
        if random.bool() {
            let (key, value) = pair(number, put);
            // The put is idempotent, so a retry is safe.
            let mut tries = 1;
            while let Err(error) = client.put(&key, Some(value.clone())).await {
                assert!(tries < 10, "client {number}: {error}");
                tries += 1;
            }
            put += 1;
        } else if let Ok(found) = client.scan(&prefix(number), &prefix(number + 1), 10_000).await {
            assert_eq!(
                found,
                (0..put).map(|index| pair(number, index)).collect::<Vec<_>>(),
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

fn pair(client: u64, index: u64) -> (Vec<u8>, Vec<u8>) {
    (format!("client{client:02} key{index:05}").into_bytes(), format!("{index:100}").into_bytes())
}

/// The running replicas of all regions, without those of the directory.
fn replicas(world: &World) -> Vec<Raft<Shard>> {
    let nodes = world.hosts.hosts_running().into_iter().flat_map(|host| world.hosts.host(host).nodes());
    nodes.filter(|(group, _)| *group != 0).map(|(_, raft)| raft).collect()
}

/// Repeatedly partitions the hosts into two random groups.
async fn partition(world: &World) {
    let (runtime, network) = (world.hosts.world(), world.hosts.network());
    let (mut random, mut hosts, end) =
        (runtime.generator(), world.hosts.hosts(), runtime.elapsed() + FAULT_DURATION);
    while runtime.elapsed() < end {
        random.shuffle(&mut hosts);
        network.heal();
        network.partition(&[&hosts[..2], &hosts[2..]]);
        runtime.let_pass(Duration::from_millis(random.u64(500..700))).await;
    }
}

/// Removes random voters, including leaders, down to one. The scheduler adds new ones. Continues until a
/// removal has succeeded.
async fn remove_voters(world: &World) {
    let runtime = world.hosts.world();
    let (mut random, mut has_removed, end) = (runtime.generator(), false, runtime.elapsed() + FAULT_DURATION);
    while runtime.elapsed() < end || !has_removed {
        assert!(runtime.elapsed() < end + Duration::from_secs(30), "no removal succeeded");
        runtime.let_pass(Duration::from_millis(random.u64(1..200))).await;
        let mut leaders = replicas(world);
        leaders.retain(|raft| raft.metrics().latest().role == RoleName::Leader);
        let Some(raft) = random.choice(leaders) else { continue };
        let voters = raft.metrics().latest().membership.membership.voters().clone();
        let Some(voter) = random.choice(&voters).filter(|_| 1 < voters.len()) else { continue };
        let change = pin!(raft.change_membership(MembershipChange::Remove([*voter].into()), None));
        let timeout = pin!(runtime.let_pass(Duration::from_secs(1)));
        has_removed |= matches!(select(change, timeout).await, Either::Left((Ok(_), _)));
    }
}

/// Five hosts with small logs and regions. `is_on` decides on each kind of fault.
async fn run(sim: &Sim, clients: u64, mut is_on: impl FnMut() -> bool) {
    let world = World::start(sim, 5, small()).await;
    until(&world, "replication", |now| now.regions.get(&1).is_some_and(|first| 2 < first.replicas.len()))
        .await;
    let what = Disturbances {
        stops: is_on(),
        pauses: is_on(),
        cuts: is_on(),
        messages: is_on(),
        disks: is_on(),
        administration: is_on(),
        ..Disturbances::none()
    };
    world.set_loss_percent(if is_on() { 10 } else { 0 });
    let (partitions, removals) = (
        OptionFuture::from(is_on().then(|| partition(&world))),
        OptionFuture::from(is_on().then(|| remove_voters(&world))),
    );
    let working = join_all((0..clients).map(|number| put_and_scan(&world, number)));
    // The remaining faults are repaired while clients wait for their last puts.
    let disturbed = async {
        futures::join!(world.hosts.disturb(what, FAULT_DURATION), partitions);
        world.set_loss_percent(0);
        world.hosts.repair().await;
    };
    let (put, (), _) = futures::join!(working, disturbed, removals);
    if small().region_bytes_max < 100 * put.iter().sum::<u64>() {
        until(&world, "a split", |now| 1 < now.map().len()).await;
    }
    let client = world.client();
    for (number, put) in (0..clients).zip(put) {
        let found = client.scan(&prefix(number), &prefix(number + 1), 10_000).await.unwrap();
        assert_eq!(found, (0..put).map(|index| pair(number, index)).collect::<Vec<_>>(), "client {number}");
        client.put_all(found.into_iter().map(|(key, _)| (key, None)).collect()).await.unwrap();
    }
    assert_eq!(client.scan(b"", b"", 10).await.unwrap(), [], "deleted keys remain");
    until_logs_are_short(&world).await;
    world.hosts.check();
}

/// Every log must shrink to twice the snapshot interval.
async fn until_logs_are_short(world: &World) {
    let limit = 2 * SimOptions::default().config.snapshot_after_entries.unwrap();
    let is_short = |raft: &Raft<Shard>| {
        let metrics = raft.metrics().latest();
        metrics.applied.index <= metrics.purged.index + limit
    };
    world
        .hosts
        .until(Duration::from_secs(30), "log compaction", || {
            replicas(world).iter().all(is_short).then_some(())
        })
        .await;
}

#[test]
fn clients_read_their_writes_under_random_faults() {
    for_seeds(REPEAT, 1, |sim| {
        let mut random = sim.world().generator();
        sim.run(run(sim, [1, 5, 10][random.usize(..3)], || random.bool()));
    });
}

#[test]
#[ignore = "needs a long run"]
fn clients_read_their_writes_under_all_faults() {
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim, 5, || true)));
}
