//! Single membership changes, and the reports and orders that drive them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::MembershipChange;
use openconsensus_tests::sim_runtime::Sim;
use shards::command::Command;
use shards::directory::{self, HostInfo, Placed, replica_id};
use shards::order::Order;
use shards::protocol::{Reply, Report, Request, Wish};
use shards::region::Region;
use shards::scheduler::{Condition, Goals};

use super::{replicas, until_logs_are_short};
use crate::scenarios::{until, until_leader};
use crate::world::World;
use crate::{scenario, small};

#[test]
#[ignore = "needs a long run"]
fn five_replicas_shrink_to_one_and_messages_for_their_ids_do_no_harm() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 5, Goals { replicas: 1, ..small() }).await;
        let client = world.client();
        until(&world, "all hosts", |now| now.hosts.len() == 5).await;
        let (first, old_id) = (world.hosts.host(1).get(1).unwrap(), |host| replica_id(2, host));
        let nodes: BTreeMap<_, _> = (1..=5).map(|host| (old_id(host), format!("host-{host}"))).collect();
        let five = MembershipChange::Set { voters: nodes.keys().copied().collect(), nodes };
        // An order of the scheduler may complete the change instead.
        drop(first.change_membership(five, None).await);
        let is_voter = || {
            world
                .hosts
                .host(5)
                .get(1)
                .filter(|raft| raft.metrics().latest().membership.membership.voters().len() == 5)
        };
        let stale = world.hosts.until(Duration::from_secs(5), "five voters", is_voter).await;
        world.hosts.pause(5);
        until(&world, "one replica", |now| {
            now.regions.get(&1).is_some_and(|placed| 3 < placed.members_at && placed.replicas.len() == 1)
        })
        .await;
        for number in 0..150 {
            client.put(b"key", Some(vec![number])).await.unwrap();
        }
        until_logs_are_short(&world).await;
        let are_deleted = || (2..=4).all(|host| world.hosts.host(host).get(1).is_none()).then_some(());
        world.hosts.until(Duration::from_secs(20), "the removed replicas to be deleted", are_deleted).await;
        assert!(world.hosts.host(3).open(1, old_id(3)).await.is_err());

        client.ask_directory(|| Request::Wish(Wish::Move(1, 1, 2))).await.unwrap();
        until_leader(&world, 1, 2, true).await;
        let new = world.hosts.host(2).get(1).unwrap();
        let term = new.metrics().latest().term;
        assert_ne!(new.id(), old_id(2));
        // It asks the old replica on host 2 for a vote.
        world.hosts.resume(5);
        stale.campaign().unwrap();
        let is_alone = || (replicas(&world).len() == 1).then_some(());
        world.hosts.until(Duration::from_secs(20), "the stale replica to be deleted", is_alone).await;
        assert_eq!((new.metrics().latest().term, client.get(b"key").await), (term, Ok(Some(vec![149]))));
        world.hosts.check();
    }
    scenario(|sim| sim.run(run(sim)));
}

fn info(host: u64) -> HostInfo {
    HostInfo { address: format!("host-{host}"), zone: String::new(), leaves: false }
}

/// One real host, whose directory also lists hosts 7 and 8.
async fn with_mock_hosts(sim: &Sim) -> World {
    let world = World::start(sim, 1, Goals { replicas: 1, ..small() }).await;
    for host in [7, 8] {
        let register = Command::Directory(directory::Command::Host(host, info(host)));
        world.hosts.host(1).get(0).unwrap().write(register).await.unwrap().unwrap();
    }
    world
}

/// Sends the report of a mock host, and returns its orders.
async fn report(world: &World, host: u64, regions: Vec<(Placed, Condition)>) -> Vec<Order> {
    let info = info(host);
    let report =
        Report { host, info, regions, are_all: true, lost: Vec::new(), doubtful: Vec::new(), time: 0 };
    match world.server(1).unwrap().inject_report(report).await {
        Ok(Reply::Orders { orders, .. }) => orders.into_iter().map(|(_, order)| order).collect(),
        other => panic!("{other:?}"),
    }
}

/// Region 50 after its `step`th change. Its leader is the first replica.
fn region(step: u64, replicas: &[(u64, bool)]) -> Vec<(Placed, Condition)> {
    let region = Region { start: b"m".into(), version: 9, ..Region::of_all_keys(50) };
    let lagging = replicas.iter().filter(|(_, votes)| !votes).map(|(id, _)| *id).collect();
    let condition = Condition { leader: replicas[0].0, term: step, lagging, ..Condition::default() };
    vec![(Placed { region, replicas: replicas.iter().copied().collect(), members_at: step }, condition)]
}

#[test]
fn an_order_is_repeated_until_a_report_shows_its_result() {
    async fn run(sim: &Sim) {
        let world = with_mock_hosts(sim).await;
        let expect = async |step, replicas: &[(u64, bool)], orders: &[Order]| {
            for _ in 0..3 {
                assert_eq!(
                    report(&world, replicas[0].0 % 1000, region(step, replicas)).await,
                    orders,
                    "step {step}"
                );
            }
        };
        report(&world, 8, Vec::new()).await;
        expect(1, &[(2007, true), (2008, false)], &[Order::Add(2008, "host-8".into())]).await;
        world.client().ask_directory(|| Request::Wish(Wish::Lead(50, 8))).await.unwrap();
        expect(2, &[(2007, true), (2008, true)], &[Order::Lead(2008)]).await;
        expect(2, &[(2008, true), (2007, true)], &[Order::Remove(2007)]).await;
        expect(3, &[(2008, true)], &[]).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
#[ignore = "needs a long run"]
fn two_thousand_concurrent_reports_are_accepted_and_the_newest_wins() {
    async fn run(sim: &Sim) {
        let world = with_mock_hosts(sim).await;
        report(&world, 7, Vec::new()).await;
        let mut steps: Vec<u64> = (1..=2000).collect();
        sim.world().generator().shuffle(&mut steps);
        join_all(steps.into_iter().map(|step| report(&world, 7, region(step, &[(2007, true)])))).await;
        assert_eq!(until(&world, "the directory", |_| true).await.regions[&50].members_at, 2000);
    }
    scenario(|sim| sim.run(run(sim)));
}
