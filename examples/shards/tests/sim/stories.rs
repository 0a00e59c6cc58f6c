//! What happens to hosts and regions, one thing at a time.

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

/// The host that leads a region, as the directory has heard.
async fn leader(client: &SimClient, region: GroupId) -> Option<u64> {
    match client.ask_directory(|| Request::Map).await {
        Ok(Reply::Map(map)) => map.conditions.get(&region).map(|condition| condition.leader % HOSTS_MAX),
        other => panic!("{other:?}"),
    }
}

/// Waits until a host leads a region, or any but that one.
pub(crate) async fn until_led(world: &World, region: GroupId, host: u64, is_wanted: bool) -> u64 {
    let client = world.client();
    for _ in 0..300 {
        if let Some(leads) = leader(&client, region).await.filter(|leads| (*leads == host) == is_wanted) {
            return leads;
        }
        world.hosts.world().let_pass(Duration::from_millis(100)).await;
    }
    panic!("region {region} is led by {:?}, host {host}: {is_wanted}", leader(&client, region).await);
}

/// Waits until the directory is as it should be.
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
    directory.regions.get(&region).map(|placed| placed.hosts().collect()).unwrap_or_default()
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

/// Its data goes along, nothing is left behind, and it may come back.
#[test]
fn a_region_moves_to_another_host_and_back() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let begun = until(&world, "three replicas", all_have_three).await;
        let from = *hosts_of(&begun, 1).iter().max().unwrap();
        let to = (1..=4).find(|host| !hosts_of(&begun, 1).contains(host)).unwrap();
        // A wish that is already fulfilled does not delay the next one.
        let leads = until_led(&world, 1, 0, false).await;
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

/// It gets both halves and their data afterwards.
#[test]
fn a_host_that_was_cut_off_during_a_split_catches_up() {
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
            let has_all = || {
                let [leading, late] = [1, 3].map(|host| world.hosts.host(host).get(*region));
                let applied = |raft: openconsensus::Raft<_>| raft.metrics().latest().applied;
                (leading.map(applied)? == late.map(applied)?).then_some(())
            };
            world.hosts.until(Duration::from_secs(10), "host 3 to have all", has_all).await;
        }
        assert_eq!(client.scan(b"", b"", 1000).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// What was on a host that never comes back is copied to others.
#[test]
fn a_host_that_is_gone_is_replaced_and_one_that_leaves_is_emptied() {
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

/// What keys were long ago takes no room for ever, also when clients have died in the middle of transactions.
#[test]
fn old_versions_are_forgotten_and_who_still_wants_to_read_them_is_told_so() {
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

/// A client had no answer, and wrote again. Nobody had read the region at a time for long, so its clock stood, and each version was forgotten as soon as it was
/// replaced. The copy found no trace of the first write, and took back what others had written since.
#[test]
fn a_write_that_comes_again_changes_nothing_in_a_region_whose_clock_nobody_needs() {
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
        // Old versions are forgotten every few seconds, and so in the middle of one of these rounds.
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

/// Somebody read what another one had written, and then wrote in another region, whose clock was behind. A third one, who had begun before, saw the second
/// write and not the first.
#[test]
fn who_sees_a_write_sees_all_that_its_writer_had_seen() {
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

/// Those that are cut off get nothing until they are back, and then all of it.
#[test]
fn a_leader_that_is_cut_off_is_replaced_and_gets_what_was_written_without_it() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        let before = fill(&client, "key", 10).await;
        until(&world, "three replicas", all_have_three).await;
        let old = leader(&client, 1).await.unwrap();
        world.hosts.network().isolate(old);
        until_led(&world, 1, old, false).await;
        client.put(b"key005", None).await.unwrap();
        let get = Request::Get { region: 1, key: b"key005".into(), at: LATEST };
        let answer = world.links.ask(&format!("host-{old}"), get).await;
        assert!(answer.is_err(), "who is cut off does not know that the key is deleted: {answer:?}");
        world.hosts.network().heal();
        client.ask_directory(|| Request::Wish(Wish::Lead(1, old))).await.unwrap();
        until_led(&world, 1, old, true).await;
        let left: Vec<_> = before.into_iter().filter(|(key, _)| key != b"key005").collect();
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), left);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// On request each replica leads in turn; the one that leads can be removed, and can come back and lead again.
#[test]
fn leadership_goes_where_it_is_wanted_and_leaders_can_be_removed() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let begun = until(&world, "three replicas", all_have_three).await;
        let hosts = hosts_of(&begun, 1);
        for host in hosts.iter().rev() {
            client.ask_directory(|| Request::Wish(Wish::Lead(1, *host))).await.unwrap();
            until_led(&world, 1, *host, true).await;
        }
        let now = &directory(&client).await.regions[&1];
        assert_eq!(now, &begun.regions[&1], "neither the borders nor the members are others");
        let (leads, free) = (*hosts.first().unwrap(), (1..=4).find(|host| !hosts.contains(host)).unwrap());
        for (from, to) in [(leads, free), (free, leads)] {
            client.ask_directory(|| Request::Wish(Wish::Lead(1, from))).await.unwrap();
            until_led(&world, 1, from, true).await;
            client.ask_directory(|| Request::Wish(Wish::Move(1, from, to))).await.unwrap();
            until(&world, "the move", |now| !hosts_of(now, 1).contains(&from)).await;
            until_led(&world, 1, from, false).await;
            assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        }
        client.ask_directory(|| Request::Wish(Wish::Lead(1, leads))).await.unwrap();
        until_led(&world, 1, leads, true).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A client that knew only a host without the directory got no answer, although one host that works is to be enough.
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

/// A new leader of the directory had heard of a part of the regions only, and sent leaderships, also that of the directory, to hosts that seemed to have
/// nothing to do. Their desks did the same, without end. And hosts that had not reported yet were taken for dead.
#[test]
#[ignore = "needs a long run"]
fn a_new_leader_of_the_directory_moves_nothing_before_it_knows_all_hosts() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        fill(&client, "key", 150).await;
        // For three seconds nobody has anything to do.
        let until_calm = async || {
            let (mut calm, mut waited) = (0, 0);
            while calm < 30 {
                waited += 1;
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
                let map = client.ask_directory(|| Request::Map).await;
                let Ok(Reply::Map(map)) = map else { panic!("no map") };
                let is_calm =
                    map.orders.is_empty() && 5 < map.conditions.len() && all_have_three(&map.directory);
                calm = if is_calm { calm + 1 } else { 0 };
                assert!(waited < 600, "{map:?}");
            }
        };
        until_calm().await;
        let before = directory(&client).await;
        // Two, because the first may lead already.
        for host in hosts_of(&before, 0).into_iter().take(2) {
            client.ask_directory(|| Request::Wish(Wish::Lead(0, host))).await.unwrap();
            until_led(&world, 0, host, true).await;
            until_calm().await;
            let now = directory(&client).await;
            for region in before.regions.keys() {
                // Balancing never moves a leader's replica, so that of the directory's first leader, host 1, may move now.
                let stays = |host| hosts_of(&now, *region).contains(&host) || (*region, host) == (0, 1);
                assert!(hosts_of(&before, *region).into_iter().all(stays), "region {region} has moved");
            }
        }
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn two_keys_are_in_one_region_until_it_is_large_and_the_old_one_refuses_what_it_has_lost() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        fill(&client, "key", 2).await;
        until(&world, "three replicas", all_have_three).await;
        assert_eq!(directory(&client).await.map().len(), 1, "there is no need for more");
        fill(&client, "key", 100).await;
        let after = until(&world, "a split", |now| 1 < now.map().len()).await;
        assert!(!after.regions[&1].region.contains(b"key099"));
        let get = || Request::Get { region: 1, key: b"key099".into(), at: LATEST };
        let mut answers = Vec::new();
        for host in hosts_of(&after, 1) {
            answers.push(world.links.ask(&format!("host-{host}"), get()).await.unwrap_err());
        }
        let names_region = |answer: &Failure| matches!(answer, Failure::Refused(Refused::OtherRegion(region)) if !region.contains(b"key099"));
        assert!(answers.iter().any(names_region), "{answers:?}");
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn clients_that_count_at_the_same_time_begin_anew_until_each_has_counted_once() {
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

/// A region that has lost its data stayed for ever.
#[test]
fn regions_without_data_are_joined_to_their_neighbours_until_there_is_one() {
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
        world.hosts.until(Duration::from_secs(20), "nothing to be left of the others", replicas).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A replica that a split makes is made by applying it. Here a snapshot took the place of that entry, and the region went on without a replica for
/// good.
#[test]
#[ignore = "needs a long run"]
fn a_host_that_has_missed_more_than_the_logs_keep_gets_snapshots_also_of_new_regions() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, small()).await;
        let client = world.client();
        let before = fill(&client, "key", 20).await;
        until(&world, "three replicas", all_have_three).await;
        let purged = |host, region| {
            world.hosts.host(host).get(region).map(|raft| raft.metrics().latest().purged.index)
        };
        assert_eq!(purged(1, 1), Some(0), "nobody lacks room yet");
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
        let has_all = |host: u64| {
            let applied = |host, region| Some(world.hosts.host(host).get(region)?.metrics().latest().applied);
            let is_even =
                |region: &GroupId| applied(host, *region).is_some_and(|at| Some(at) == applied(1, *region));
            regions.iter().all(is_even).then_some(())
        };
        world.hosts.until(Duration::from_secs(30), "host 3 to have all", || has_all(3)).await;
        assert!(regions.iter().any(|region| purged(3, *region) > Some(0)), "host 3 installed no snapshot");
        world.hosts.kill(3);
        world.hosts.start(3).await;
        world.hosts.until(Duration::from_secs(20), "host 3 to have all again", || has_all(3)).await;
        world.hosts.network().isolate(1);
        assert_eq!(client.get(b"key005").await.unwrap(), None, "deletions too");
        assert_eq!(client.get(b"key015").await.unwrap(), Some(before[15].1.clone()));
        world.hosts.network().heal();
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn of_two_replicas_the_one_that_leads_is_removed_and_the_other_goes_on_alone() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 2, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let has_two =
            |now: &Directory| now.regions[&1].replicas.values().filter(|votes| **votes).count() == 2;
        until(&world, "two replicas", |now| now.regions.contains_key(&1) && has_two(now)).await;
        let leads = until_led(&world, 1, 0, false).await;
        let raft = world.hosts.host(leads).get(1).unwrap();
        // Who asks may not hear of it: the replica is removed from its host at once.
        let _ = raft.change_membership(MembershipChange::Remove([raft.id()].into()), None).await;
        until(&world, "it to be gone", |now| !now.regions[&1].replicas.contains_key(&raft.id())).await;
        until_led(&world, 1, leads, false).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Older and newer versions are refused, and so is a second split by the same order.
#[test]
fn a_region_is_split_only_by_an_order_for_what_it_is_now() {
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
            let answer = split(version).await;
            let is_refused = matches!(&answer, Err(Refused::OtherRegion(_)));
            assert_eq!((answer.is_ok(), is_refused), (is_done, !is_done), "{version}: {answer:?}");
        }
        assert_eq!(client.scan(b"", b"", 100).await.unwrap().len(), 10);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Hosts are started again by the command that has started them at first. By then the first host may have left, with the directory. The store stood still:
/// host 1 refused to start because its first replicas were gone for good, and the others looked for the directory there and nowhere else.
#[test]
fn hosts_find_the_directory_after_a_restart_when_the_first_host_has_left() {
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
        until_led(&world, 1, 0, false).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);

        world.hosts.start(1).await;
        world.running(1).await.begin().await.unwrap();
        client.ask_directory(|| Request::Wish(Wish::Leave(1, false))).await.unwrap();
        until(&world, "host 1 to get something", |now| !is_without_1(now)).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Of three hosts, the first does not keep the directory, and takes the second for its leader, which is gone.
#[derive(Clone, Debug)]
struct Astray;

impl Transport for Astray {
    fn ask<'a>(&'a self, address: &'a str, _: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(std::future::ready(match address {
            "astray" => Err(Failure::NotLeader(Some("gone".into()))),
            "gone" => Err(Failure::NotLeader(None)),
            _ => Ok(Reply::Time(2)),
        }))
    }
}

/// The client went back and forth between two hosts, and never asked the one that knew.
#[test]
fn a_client_that_is_led_astray_asks_the_other_hosts_too() {
    async fn run(sim: &Sim) {
        let hosts = ["astray", "right"].map(String::from).to_vec();
        assert_eq!(Client::new(sim.world().clone(), Astray, hosts).time().await, Ok(2));
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A leader had invited a replica to a host, and led no more when it answered. That host had no place for another replica of the region ever after.
#[test]
fn a_replica_that_was_invited_and_forgotten_makes_room_for_another() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let begun = until(&world, "three replicas", all_have_three).await;
        let from = *hosts_of(&begun, 1).iter().max().unwrap();
        let to = (1..=4).find(|host| !hosts_of(&begun, 1).contains(host)).unwrap();
        world.hosts.host(to).open(1, replica_id(1_000_000, to)).await.unwrap();
        client.ask_directory(|| Request::Wish(Wish::Move(1, from, to))).await.unwrap();
        until(&world, "the move", |now| hosts_of(now, 1).contains(&to)).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// A replica was copied to a new host, and meanwhile another one was taken away. That ended the change that would have let the new one vote, and it never did.
#[test]
fn a_replica_that_is_still_copied_votes_in_the_end_when_another_one_is_removed() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, small()).await;
        let client = world.client();
        let begun = until(&world, "three replicas", all_have_three).await;
        let leads = until_led(&world, 1, 0, false).await;
        let leaves = hosts_of(&begun, 1).into_iter().find(|host| *host != leads).unwrap();
        let new = (1..=4).find(|host| !hosts_of(&begun, 1).contains(host)).unwrap();
        let learner = BTreeMap::from([(replica_id(1_000_000, new), format!("host-{new}"))]);
        let raft = world.hosts.host(leads).get(1).unwrap();
        // The last change may still be under way.
        while raft.change_membership(MembershipChange::AddLearners(learner.clone()), None).await.is_err() {
            world.hosts.world().let_pass(Duration::from_millis(10)).await;
        }
        client.ask_directory(|| Request::Wish(Wish::Leave(leaves, true))).await.unwrap();
        let has_left = |now: &Directory| !hosts_of(now, 1).contains(&leaves) && all_have_three(now);
        until(&world, "three replicas that vote", has_left).await;
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// An order that cannot be carried out is not repeated for ever, and the region gets others.
#[test]
fn an_order_that_cannot_be_carried_out_makes_room_for_another() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, small()).await;
        let client = world.client();
        let pairs = fill(&client, "key", 10).await;
        let begun = until(&world, "three replicas", all_have_three).await;
        let free: Vec<u64> = (1..=5).filter(|host| !hosts_of(&begun, 1).contains(host)).collect();
        let from = *hosts_of(&begun, 1).iter().max().unwrap();
        world.hosts.kill(free[0]);
        for to in &free {
            client.ask_directory(|| Request::Wish(Wish::Move(1, from, *to))).await.unwrap();
            // Until the wish has become an order.
            world.hosts.world().let_pass(Duration::from_secs(1)).await;
        }
        until(&world, "the second move", |now| hosts_of(now, 1).contains(&free[1])).await;
        assert_eq!(client.scan(b"", b"", 100).await.unwrap(), pairs);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

/// All clients wanted a few keys, which were in one region and so on one host.
#[test]
#[ignore = "needs a long run"]
fn a_region_with_many_requests_is_split_among_its_keys_and_hosts_share_the_work() {
    async fn run(sim: &Sim) {
        let goals = Goals { region_load_max: 256, region_bytes_max: 1_000_000, ..small() };
        let world = World::start(sim, 3, goals).await;
        let pairs = fill(&world.client(), "key", 40).await;
        until(&world, "three replicas", |now| hosts_of(now, 1).len() == 3).await;
        let is_over = Cell::new(false);
        let ask = async |client: SimClient, number: usize| {
            let mut place = number;
            while !is_over.get() {
                place = (place + 7) % pairs.len();
                assert_eq!(client.get(&pairs[place].0).await.unwrap().as_ref(), Some(&pairs[place].1));
            }
        };
        let asking = join_all((0..16).map(|number| ask(world.client(), number)));
        let watching = async {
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
                    return is_over.set(true);
                }
                world.hosts.world().let_pass(Duration::from_millis(100)).await;
            }
            panic!("{} hosts lead regions", leaders().await);
        };
        futures::join!(asking, watching);
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}
