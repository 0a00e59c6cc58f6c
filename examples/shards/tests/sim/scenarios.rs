//! Scenarios that each exercise one fault or operation on hosts and regions.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, select};
use openconsensus::{BoxFuture, GroupId, MembershipChange};
use openconsensus_tests::sim_runtime::Sim;
use shards::client::{Client, Transaction};
use shards::command::{Command, Refused};
use shards::directory::{Directory, HOSTS_MAX, replica_id};
use shards::protocol::{Failure, Reply, Request, Transport, Wish};
use shards::scheduler::Goals;
use shards::transaction::Write;
use shards::versions::LATEST;

use crate::world::{SimClient, World};
use crate::{scenario, small};

async fn directory(client: &SimClient) -> Directory {
    match client.ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => map.directory,
        other => panic!("{other:?}"),
    }
}

/// The host that leads a region, according to the directory.
async fn leader(client: &SimClient, region: GroupId) -> Option<u64> {
    match client.ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => map.conditions.get(&region).map(|condition| condition.leader % HOSTS_MAX),
        other => panic!("{other:?}"),
    }
}

/// Waits until `host` leads the region, or without `is_wanted` until another host does. Returns the leader's
/// host.
pub(crate) async fn until_leader(world: &World, region: GroupId, host: u64, is_wanted: bool) -> u64 {
    let client = world.client();
    for _ in 0..300 {
        if let Some(leads) = leader(&client, region).await.filter(|leads| (*leads == host) == is_wanted) {
            return leads;
        }
        world.hosts.world().let_pass(Duration::from_millis(100)).await;
    }
    panic!(
        "region {region} is led by {:?}, host {host} should lead: {is_wanted}",
        leader(&client, region).await
    );
}

/// Waits until the directory satisfies `condition`.
pub(crate) async fn until(world: &World, what: &str, condition: impl Fn(&Directory) -> bool) -> Directory {
    let client = world.client();
    for _ in 0..300 {
        let directory = directory(&client).await;
        if condition(&directory) {
            return directory;
        }
        world.hosts.world().let_pass(Duration::from_millis(100)).await;
    }
    let seen = directory(&client).await;
    for region in seen.regions.keys() {
        println!("region {region}: {:?}", client.ask_directory(|| Request::Why(*region)).await);
    }
    panic!("still waiting for {what}: {seen:?}");
}

/// The hosts of a region.
fn hosts_of(directory: &Directory, region: GroupId) -> BTreeSet<u64> {
    directory.regions.get(&region).map_or_default(|placed| placed.hosts().collect())
}

fn all_have_three(directory: &Directory) -> bool {
    1 < directory.regions.len()
        && directory
            .regions
            .values()
            .all(|placed| placed.replicas.len() == 3 && placed.replicas.values().all(|votes| *votes))
}

/// Puts some keys, and returns them.
async fn fill(client: &SimClient, name: &str, count: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
    let pairs: Vec<_> =
        (0..count).map(|n| (format!("{name}{n:03}").into_bytes(), vec![n as u8; 100])).collect();
    client
        .put_all(pairs.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect())
        .await
        .unwrap();
    pairs
}

/// The data moves with the replica, and the old replica is deleted.
#[test]
fn a_region_moves_to_another_host_and_back() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let initial = until(&world, "three replicas", all_have_three).await;
        let from = *hosts_of(&initial, 1).iter().max().unwrap();
        let to = (1..=4).find(|host| !hosts_of(&initial, 1).contains(host)).unwrap();
        // A request that is already satisfied does not delay the next one.
        let leads = until_leader(&world, 1, 0, false).await;
        client.ask_directory(|| Request::Wish(Wish::Lead(1, leads))).await.unwrap();
        world.hosts.world().let_pass(Duration::from_secs(1)).await;
        let Ok(Reply::Map(map)) = client.ask_directory(|| Request::Map).await else { panic!("no map") };
        assert!(!map.orders.get(&1).is_some_and(|order| order.contains("operator")), "{:?}", map.orders);
        for (from, to) in [(from, to), (to, from)] {
            client.ask_directory(|| Request::Wish(Wish::Move(1, from, to))).await.unwrap();
            until(&world, "the move", |now| {
                hosts_of(now, 1).contains(&to) && !hosts_of(now, 1).contains(&from)
            })
            .await;
            let left = || world.hosts.host(from).get(1).is_none().then_some(());
            world.hosts.until(Duration::from_secs(10), "the old replica to be removed", left).await;
            assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn moves_never_leave_a_region_with_fewer_voters() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, small()).await;
        let client = world.client();
        until(&world, "three replicas", all_have_three).await;
        // The applied membership then lags behind the effective one.
        (1..=5).for_each(|host| world.hosts.machine_faults(host).slow_down(Duration::from_millis(30)));
        for _ in 0..12 {
            let hosts = hosts_of(&directory(&client).await, 1);
            let to = (1..=5).find(|host| !hosts.contains(host)).unwrap();
            let wish = Wish::Move(1, *hosts.iter().max().unwrap(), to);
            client.ask_directory(|| Request::Wish(wish.clone())).await.unwrap();
            for _ in 0..100 {
                world.hosts.world().let_pass(Duration::from_millis(10)).await;
                for raft in (1..=5).filter_map(|host| world.hosts.host(host).get(1)) {
                    let metrics = raft.metrics().latest();
                    let members = &metrics.membership.membership;
                    assert!(metrics.leader != Some(raft.id()) || 3 <= members.voters().len(), "{members}");
                }
            }
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

/// After the partition heals, it gets both halves with their data.
#[test]
fn host_partitioned_during_split_catches_up() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        until(&world, "three replicas", all_have_three).await;
        world.hosts.network().isolate(3);
        let pairs = fill(&client, "key", 100).await;
        until(&world, "a split", |now| 2 < now.map().len()).await;
        world.hosts.network().heal();
        let after = until(&world, "all replicas", |now| 2 < now.map().len() && all_have_three(now)).await;
        for region in after.regions.keys() {
            let has_caught_up = || {
                let [leading, lagging] = [1, 3].map(|host| world.hosts.host(host).get(*region));
                let applied = |raft: openconsensus::Raft<_>| raft.metrics().latest().applied;
                (leading.map(applied)? == lagging.map(applied)?).then_some(())
            };
            world.hosts.until(Duration::from_secs(10), "host 3 to catch up", has_caught_up).await;
        }
        assert_eq!(client.scan(b"", b"", 1000).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// The replicas of a dead host are re-replicated on other hosts.
#[test]
fn dead_host_is_replaced_and_drained_host_is_emptied() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 60).await;
        until(&world, "three replicas", all_have_three).await;
        world.hosts.kill(2);
        let without = |now: &Directory, host: u64| {
            all_have_three(now) && now.regions.keys().all(|region| !hosts_of(now, *region).contains(&host))
        };
        until(&world, "host 2 to be replaced", |now| without(now, 2)).await;
        client.ask_directory(|| Request::Wish(Wish::Leave(1, true))).await.unwrap();
        until(&world, "host 1 to be empty", |now| without(now, 1)).await;
        assert_eq!(client.scan(b"", b"", 1000).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// GC frees the space of old versions, even if clients crashed in the middle of transactions.
#[test]
fn gc_removes_old_versions_and_rejects_old_snapshots() {
    async fn run(sim: &Sim) {
        let goals = Goals { kept_for: Duration::from_secs(4), region_bytes_max: 1_000_000, ..small() };
        let world = World::start(sim, 3, goals).await;
        let client = world.client();
        fill(&client, "key", 10).await;
        client.ask_directory(|| Request::Wish(Wish::Split(b"key005".into()))).await.unwrap();
        until(&world, "a split", |now| now.map().len() == 2).await;
        let old = client.begin().await.unwrap();
        for after_ms in 0..5_u64 {
            let mut transaction = client.begin().await.unwrap();
            for key in [after_ms, after_ms + 5] {
                transaction.put(format!("key{key:03}").as_bytes(), Some(b"of a client that dies".into()));
            }
            let death = world.hosts.world().let_pass(Duration::from_millis(after_ms));
            drop(select(Box::pin(transaction.commit()), Box::pin(death)).await);
        }
        let mut pairs = Vec::new();
        for _ in 0..50 {
            pairs = fill(&client, "key", 10).await;
        }
        let bytes = async || match client.ask_directory(|| Request::Map).await {
            Ok(Reply::Map(map)) => map.conditions.values().map(|condition| condition.bytes).sum::<u64>(),
            other => panic!("{other:?}"),
        };
        for is_reached in [|bytes| 20_000 < bytes, |bytes| bytes < 3000] {
            let mut waited = 0;
            while !is_reached(bytes().await) {
                waited += 1;
                assert!(waited < 300, "{} bytes", bytes().await);
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
            }
        }
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        let error = old.get(b"key001").await.unwrap_err();
        assert!(error.to_string().contains("garbage-collected"), "{error}");
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A client gets no response and retries. Without snapshot reads, the region's timestamps might not advance,
/// and GC would remove each version as soon as it is overwritten. The retry would then find no trace of its
/// first copy, and overwrite later writes.
#[test]
fn retried_write_is_deduplicated_in_region_without_snapshot_reads() {
    async fn run(sim: &Sim) {
        let goals = Goals { kept_for: Duration::from_secs(4), ..small() };
        let world = World::start(sim, 1, goals).await;
        let client = world.client();
        let write = async |writer, value: &str| {
            let writes = vec![Write { key: b"key".into(), value: Some(value.into()) }];
            let command =
                Command::Write { writer, after: 0, is_transaction: false, commit: 0, term: 0, writes };
            world.links.ask("host-1", Request::Change { region: 1, command }).await.unwrap();
        };
        let others_write = async |count| {
            for _ in 0..count {
                client.put(b"other", Some(b"value".into())).await.unwrap();
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
            }
        };
        others_write(100).await;
        // GC runs every few seconds, and so in the middle of one of these rounds.
        for round in 0..10 {
            let (mine, theirs) = (2 * round + 101, 2 * round + 201);
            write(mine, "mine").await;
            write(theirs, "theirs").await;
            others_write(10).await;
            write(mine, "mine").await;
            assert_eq!(client.get(b"key").await, Ok(Some(b"theirs".into())), "round {round}");
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A client reads another's write, and then writes in a region whose timestamps lag. An earlier snapshot must
/// not see the second write without the first.
#[test]
fn snapshots_respect_causality_across_regions() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        fill(&world.client(), "key", 10).await;
        world.client().ask_directory(|| Request::Wish(Wish::Split(b"key005".into()))).await.unwrap();
        until(&world, "a split", |now| now.map().len() == 2).await;
        let [first, second, reader] = [(); 3].map(|()| world.client());
        for round in 0..10_u8 {
            for key in [b"key001", b"key007"] {
                first.put(key, Some(b"before".into())).await.unwrap();
            }
            let snapshot = reader.begin().await.unwrap();
            assert_eq!(snapshot.get(b"key001").await, Ok(Some(b"before".into())));
            first.put(b"key001", Some(vec![round])).await.unwrap();
            assert_eq!(second.get(b"key001").await, Ok(Some(vec![round])));
            second.put(b"key007", Some(vec![round])).await.unwrap();
            assert_eq!(snapshot.get(b"key007").await, Ok(Some(b"before".into())), "round {round}");
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// The partitioned leader serves no stale read, and catches up after the partition heals.
#[test]
fn partitioned_leader_is_replaced_and_catches_up() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        let before = fill(&client, "key", 10).await;
        until(&world, "three replicas", all_have_three).await;
        let old = leader(&client, 1).await.unwrap();
        world.hosts.network().isolate(old);
        until_leader(&world, 1, old, false).await;
        client.put(b"key005", None).await.unwrap();
        let get = Request::Get { region: 1, key: b"key005".into(), at: LATEST };
        let response = world.links.ask(&format!("host-{old}"), get).await;
        assert!(response.is_err(), "the partitioned leader served a stale read: {response:?}");
        world.hosts.network().heal();
        client.ask_directory(|| Request::Wish(Wish::Lead(1, old))).await.unwrap();
        until_leader(&world, 1, old, true).await;
        let left: Vec<_> = before.into_iter().filter(|(key, _)| key != b"key005").collect();
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), left);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Each replica leads in turn on request. The leader's replica can be removed, added again, and lead again.
#[test]
fn leadership_transfers_on_request_and_leaders_can_be_removed() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let initial = until(&world, "three replicas", all_have_three).await;
        let hosts = hosts_of(&initial, 1);
        for host in hosts.iter().rev() {
            client.ask_directory(|| Request::Wish(Wish::Lead(1, *host))).await.unwrap();
            until_leader(&world, 1, *host, true).await;
        }
        let now = &directory(&client).await.regions[&1];
        assert_eq!(now, &initial.regions[&1], "transfers change neither the range nor the members");
        let (leads, free) = (*hosts.first().unwrap(), (1..=4).find(|host| !hosts.contains(host)).unwrap());
        for (from, to) in [(leads, free), (free, leads)] {
            client.ask_directory(|| Request::Wish(Wish::Lead(1, from))).await.unwrap();
            until_leader(&world, 1, from, true).await;
            client.ask_directory(|| Request::Wish(Wish::Move(1, from, to))).await.unwrap();
            until(&world, "the move", |now| !hosts_of(now, 1).contains(&from)).await;
            until_leader(&world, 1, from, false).await;
            assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        }
        client.ask_directory(|| Request::Wish(Wish::Lead(1, leads))).await.unwrap();
        until_leader(&world, 1, leads, true).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// One working host is enough for a client, even if it has no replica of the directory.
#[test]
fn a_client_that_knows_any_host_finds_the_directory() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, small()).await;
        let pairs = fill(&world.client(), "key", 10).await;
        until(&world, "three replicas", |now| hosts_of(now, 0).len() == 3 && all_have_three(now)).await;
        for host in 1..=5 {
            let client = world.client_of(host);
            assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs, "host {host}");
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Until all hosts have reported to a new leader of the directory, some seem idle or dead. If it balanced on
/// that view, it could transfer the directory's own leadership, and each next leader would do the same.
#[test]
#[ignore = "needs a long run"]
fn new_directory_leader_moves_nothing_until_all_hosts_report() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        fill(&client, "key", 150).await;
        // Waits until no region has had an order for three seconds.
        let until_idle = async || {
            let (mut idle_polls, mut waited) = (0, 0);
            while idle_polls < 30 {
                waited += 1;
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
                let map = client.ask_directory(|| Request::Map).await;
                let Ok(Reply::Map(map)) = map else { panic!("no map") };
                let is_idle =
                    map.orders.is_empty() && 5 < map.conditions.len() && all_have_three(&map.directory);
                idle_polls = if is_idle { idle_polls + 1 } else { 0 };
                assert!(waited < 600, "{map:?}");
            }
        };
        until_idle().await;
        let before = directory(&client).await;
        // Two, because the first may lead already.
        for host in hosts_of(&before, 0).into_iter().take(2) {
            client.ask_directory(|| Request::Wish(Wish::Lead(0, host))).await.unwrap();
            until_leader(&world, 0, host, true).await;
            until_idle().await;
            let now = directory(&client).await;
            for region in before.regions.keys() {
                // Balancing never moves a leader's replica, so that of the directory's first leader, host 1,
                // may move now.
                let stays = |host| hosts_of(&now, *region).contains(&host) || (*region, host) == (0, 1);
                assert!(hosts_of(&before, *region).into_iter().all(stays), "region {region} has moved");
            }
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn large_region_splits_and_rejects_moved_keys() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        fill(&client, "key", 2).await;
        until(&world, "three replicas", all_have_three).await;
        assert_eq!(directory(&client).await.map().len(), 1, "a small region does not split");
        fill(&client, "key", 100).await;
        let after = until(&world, "a split", |now| 1 < now.map().len()).await;
        assert!(!after.regions[&1].region.contains(b"key099"));
        let get = || Request::Get { region: 1, key: b"key099".into(), at: LATEST };
        let mut responses = Vec::new();
        for host in hosts_of(&after, 1) {
            responses.push(world.links.ask(&format!("host-{host}"), get()).await.unwrap_err());
        }
        let names_region = |response: &Failure| matches!(response, Failure::Refused(Refused::OtherRegion(region)) if !region.contains(b"key099"));
        assert!(responses.iter().any(names_region), "{responses:?}");
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn conflicting_increments_retry_and_apply_once() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let count = async |client: SimClient| {
            let work = |mut transaction: Transaction<_, _>| async move {
                let count = transaction.get(b"count").await?.map_or(0, |count| count[0]);
                transaction.put(b"count", Some(vec![count + 1]));
                Ok((count, transaction))
            };
            client.transact(work).await.unwrap()
        };
        let mut counts = join_all((0..8).map(|_| count(world.client()))).await;
        counts.sort_unstable();
        assert_eq!(counts, (0..8).collect::<Vec<u8>>());
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Regions whose data was deleted must not stay forever.
#[test]
fn empty_regions_merge_into_one() {
    async fn run(sim: &Sim) {
        let goals =
            Goals { merge_after: Duration::from_secs(1), kept_for: Duration::from_secs(2), ..small() };
        let world = World::start(sim, 4, goals).await;
        let client = world.client();
        let pairs = fill(&client, "key", 100).await;
        until(&world, "splits", |now| 3 < now.map().len() && all_have_three(now)).await;
        let (left, gone) = pairs.split_at(5);
        client.put_all(gone.iter().map(|(key, _)| (key.clone(), None)).collect()).await.unwrap();
        until(&world, "one region", |now| now.map().len() == 1).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), left);
        let replicas = || {
            let hosts = world.hosts.hosts_running().into_iter();
            let groups: usize = hosts.map(|host| world.hosts.host(host).nodes().len()).sum();
            (groups == 6).then_some(())
        };
        world.hosts.until(Duration::from_secs(20), "the merged replicas to be deleted", replicas).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A split creates its new replica when it is applied. If a snapshot replaces that entry, the new region must
/// still get a replica on that host.
#[test]
#[ignore = "needs a long run"]
fn lagging_host_gets_snapshots_of_old_and_split_off_regions() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        let before = fill(&client, "key", 20).await;
        until(&world, "three replicas", all_have_three).await;
        let purged = |host, region| {
            world.hosts.host(host).get(region).map(|raft| raft.metrics().latest().purged.index)
        };
        assert_eq!(purged(1, 1), Some(0), "the log is not purged yet");
        world.hosts.network().isolate(3);
        fill(&client, "key", 100).await;
        let after = until(&world, "a split", |now| 1 < now.map().len()).await;
        for (key, _) in &before[..10] {
            client.put(key, None).await.unwrap();
        }
        for n in 0..200_u32 {
            for key in after.map().into_keys() {
                client.put(&[key.as_slice(), b"more"].concat(), Some(n.to_be_bytes().into())).await.unwrap();
            }
        }
        world.hosts.network().heal();
        until(&world, "three replicas", all_have_three).await;
        let regions = directory(&client).await.regions.into_keys().collect::<Vec<_>>();
        let has_caught_up = |host: u64| {
            let applied = |host, region| Some(world.hosts.host(host).get(region)?.metrics().latest().applied);
            let is_caught_up =
                |region: &GroupId| applied(host, *region).is_some_and(|at| Some(at) == applied(1, *region));
            regions.iter().all(is_caught_up).then_some(())
        };
        world.hosts.until(Duration::from_secs(30), "host 3 to catch up", || has_caught_up(3)).await;
        assert!(regions.iter().any(|region| purged(3, *region) > Some(0)), "host 3 installed no snapshot");
        world.hosts.kill(3);
        world.hosts.start(3).await;
        world
            .hosts
            .until(Duration::from_secs(20), "host 3 to catch up after a restart", || has_caught_up(3))
            .await;
        world.hosts.network().isolate(1);
        assert_eq!(client.get(b"key005").await.unwrap(), None, "the snapshot includes deletions");
        assert_eq!(client.get(b"key015").await.unwrap(), Some(before[15].1.clone()));
        world.hosts.network().heal();
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn follower_takes_over_when_leader_of_two_is_removed() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 2, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let has_two =
            |now: &Directory| now.regions[&1].replicas.values().filter(|votes| **votes).count() == 2;
        until(&world, "two replicas", |now| now.regions.contains_key(&1) && has_two(now)).await;
        let leads = until_leader(&world, 1, 0, false).await;
        let raft = world.hosts.host(leads).get(1).unwrap();
        // The response may be lost, because the host deletes the replica at once.
        let _ = raft.change_membership(MembershipChange::Remove([raft.id()].into()), None).await;
        until(&world, "the removal", |now| !now.regions[&1].replicas.contains_key(&raft.id())).await;
        until_leader(&world, 1, leads, false).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Splits for older and newer region versions are rejected, and so is a duplicate.
#[test]
fn split_requires_current_region_version() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, small()).await;
        let client = world.client();
        fill(&client, "key", 10).await;
        let split = async |version| {
            let raft = world.hosts.host(1).get(1).unwrap();
            let (key, leader) = (b"key005".to_vec(), raft.id());
            let replicas = [(leader, replica_id(501, 1))].into();
            let command = Command::Split { version, key, bytes: 0, group: 500, replicas, leader };
            raft.write(command).await.unwrap()
        };
        for (version, is_done) in [(0, false), (2, false), (1, true), (1, false), (2, false)] {
            let response = split(version).await;
            let is_rejected = matches!(&response, Err(Refused::OtherRegion(_)));
            assert_eq!((response.is_ok(), is_rejected), (is_done, !is_done), "{version}: {response:?}");
        }
        assert_eq!(client.scan(b"", b"", 100).await.unwrap().len(), 10);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Hosts restart with their original flags, although the first host has been drained. Host 1 must start
/// without its bootstrap replicas, and the others must find the directory elsewhere.
#[test]
fn restarted_hosts_find_directory_after_first_host_is_drained() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        until(&world, "three replicas", all_have_three).await;
        client.ask_directory(|| Request::Wish(Wish::Leave(1, true))).await.unwrap();
        let is_without_1 =
            |now: &Directory| now.regions.keys().all(|region| !hosts_of(now, *region).contains(&1));
        until(&world, "host 1 to be empty", is_without_1).await;
        (1..=4).for_each(|host| world.hosts.kill(host));
        for host in 2..=4 {
            world.hosts.start(host).await;
        }
        until_leader(&world, 1, 0, false).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);

        world.hosts.start(1).await;
        world.running(1).await.begin().await.unwrap();
        client.ask_directory(|| Request::Wish(Wish::Leave(1, false))).await.unwrap();
        until(&world, "host 1 to get a replica", |now| !is_without_1(now)).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Three hosts. The first has no replica of the directory, and redirects to the second, which is dead.
#[derive(Clone, Debug)]
struct StaleRedirect;

impl Transport for StaleRedirect {
    fn ask<'a>(&'a self, address: &'a str, _: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(std::future::ready(match address {
            "stale" => Err(Failure::NotLeader(Some("gone".into()))),
            "gone" => Err(Failure::NotLeader(None)),
            _ => Ok(Reply::Time(2)),
        }))
    }
}

/// The client must not alternate between those two hosts without ever trying the leader.
#[test]
fn client_tries_other_hosts_after_stale_redirect() {
    async fn run(sim: &Sim) {
        let hosts = ["stale", "leader"].map(String::from).to_vec();
        assert_eq!(Client::new(sim.world().clone(), StaleRedirect, hosts).time().await, Ok(2));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A leader invites a replica to a host, and loses its leadership before the host responds. That orphan must
/// not block later replicas of the region there.
#[test]
fn orphaned_replica_does_not_block_a_new_one() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let initial = until(&world, "three replicas", all_have_three).await;
        let from = *hosts_of(&initial, 1).iter().max().unwrap();
        let to = (1..=4).find(|host| !hosts_of(&initial, 1).contains(host)).unwrap();
        world.hosts.host(to).open(1, replica_id(1_000_000, to)).await.unwrap();
        client.ask_directory(|| Request::Wish(Wish::Move(1, from, to))).await.unwrap();
        until(&world, "the move", |now| hosts_of(now, 1).contains(&to)).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Removing a replica interrupts the change that would promote a learner. The learner must still be promoted.
#[test]
fn learner_is_promoted_despite_concurrent_removal() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let initial = until(&world, "three replicas", all_have_three).await;
        let leads = until_leader(&world, 1, 0, false).await;
        let leaves = hosts_of(&initial, 1).into_iter().find(|host| *host != leads).unwrap();
        let new = (1..=4).find(|host| !hosts_of(&initial, 1).contains(host)).unwrap();
        let learner = BTreeMap::from([(replica_id(1_000_000, new), format!("host-{new}"))]);
        let raft = world.hosts.host(leads).get(1).unwrap();
        // The last change may still be in progress.
        while raft.change_membership(MembershipChange::AddLearners(learner.clone()), None).await.is_err() {
            world.hosts.world().let_pass(Duration::from_millis(10)).await;
        }
        client.ask_directory(|| Request::Wish(Wish::Leave(leaves, true))).await.unwrap();
        let has_left = |now: &Directory| !hosts_of(now, 1).contains(&leaves) && all_have_three(now);
        until(&world, "three voters", has_left).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// An order that cannot be executed is not repeated forever, so the region can get another.
#[test]
fn failing_order_does_not_block_the_next() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let initial = until(&world, "three replicas", all_have_three).await;
        let free: Vec<u64> = (1..=5).filter(|host| !hosts_of(&initial, 1).contains(host)).collect();
        let from = *hosts_of(&initial, 1).iter().max().unwrap();
        world.hosts.kill(free[0]);
        for to in &free {
            client.ask_directory(|| Request::Wish(Wish::Move(1, from, *to))).await.unwrap();
            // Lets the scheduler turn the request into an order.
            world.hosts.world().let_pass(Duration::from_secs(1)).await;
        }
        until(&world, "the second move", |now| hosts_of(now, 1).contains(&free[1])).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// All clients read a few hot keys, which start in one region and so on one host.
#[test]
#[ignore = "needs a long run"]
fn hot_region_splits_and_leaders_spread_over_hosts() {
    async fn run(sim: &Sim) {
        let goals = Goals { region_load_max: 256, region_bytes_max: 1_000_000, ..small() };
        let world = World::start(sim, 3, goals).await;
        let pairs = fill(&world.client(), "key", 40).await;
        until(&world, "three replicas", |now| hosts_of(now, 1).len() == 3).await;
        let is_done = Cell::new(false);
        let ask = async |client: SimClient, number: usize| {
            let mut index = number;
            while !is_done.get() {
                index = (index + 7) % pairs.len();
                assert_eq!(client.get(&pairs[index].0).await.unwrap().as_ref(), Some(&pairs[index].1));
            }
        };
        let readers = join_all((0..16).map(|number| ask(world.client(), number)));
        let watcher = async {
            let client = world.client();
            until(&world, "splits", |now| 3 < now.map().len()).await;
            let leaders = async || match client.ask_directory(|| Request::Map).await {
                Ok(Reply::Map(map)) => {
                    let leaders = map.conditions.values().map(|condition| condition.leader % HOSTS_MAX);
                    leaders.collect::<BTreeSet<u64>>().len()
                }
                other => panic!("{other:?}"),
            };
            for _ in 0..300 {
                if leaders().await == 3 {
                    return is_done.set(true);
                }
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
            }
            panic!("{} hosts lead regions", leaders().await);
        };
        futures::join!(readers, watcher);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}
