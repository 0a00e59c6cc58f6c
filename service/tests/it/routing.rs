//! The routing policy of clients, in a seeded simulation.

#[path = "../../src/client/backoff.rs"]
mod backoff;
mod client;
#[path = "../../src/client/link.rs"]
mod link;
#[allow(dead_code)]
#[path = "../../src/client/routing.rs"]
mod policy;
mod world;

use std::time::Duration;

use backoff::{Backoff, Retry};
use client::{Caller, Client, TIMING};
use fastrand::Rng;
use link::{Transfer, View};
use policy::{Need, Outcome, Router};
use world::{Access, Fault, World};

const STEP: Duration = ms(20);
/// How long after the cluster a client must work again.
const RECOVERY_MAX: Duration = ms(3000);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Runs `scenario` with `SEEDS` seeds after `SEEDS_AFTER`.
fn for_seeds(scenario: impl Fn(&mut Rng) -> Result<(), String>) {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let after = number("SEEDS_AFTER", 0);
    for seed in after + 1..=after + number("SEEDS", 12) {
        if let Err(error) = scenario(&mut Rng::with_seed(seed)) {
            let command = "SEEDS=1 cargo test -p openconsensus-service --test it routing::";
            panic!("seed {seed}: {error}\nreproduce: SEEDS_AFTER={} {command}", seed - 1);
        }
    }
}

/// A cluster, and a client that it has served.
fn start(random: &mut Rng) -> (World, Client) {
    let access = random.choice([Access::All, Access::One, Access::Balancer, Access::BalancerOnly]).unwrap();
    let mut world = World::new(random.fork(), access);
    let mut client = Client::new(world.endpoints(), random.fork());
    // A client that has only read may be at a follower.
    let need = random.choice([Need::Leader, Need::Any]).unwrap();
    run(&mut world, &mut client, &mut [Caller::new(need)], ms(4000));
    if access == Access::One && client.node().is_none() {
        // That endpoint is a witness.
        run(&mut world, &mut client, &mut [Caller::new(Need::Leader)], ms(1000));
    }
    (world, client)
}

fn run(world: &mut World, client: &mut Client, callers: &mut [Caller], time: Duration) {
    let end = world.now + time;
    while world.now < end {
        world.step();
        client.step(world, callers);
    }
    callers.iter_mut().for_each(|caller| client.cancel(caller, world.now));
}

/// Injects `fault`, and checks that `callers` work in time, and keep working.
fn recovers(random: &mut Rng, fault: Fault, mut callers: Vec<Caller>) -> Result<(), String> {
    let (mut world, mut client) = start(random);
    if fault == Fault::ReplacedMembers {
        for _ in 0..world.size() {
            world.replace_oldest_member();
            run(&mut world, &mut client, &mut [Caller::new(Need::Leader)], ms(6000));
        }
    }
    let works = world.inject(fault, client.node().expect("the cluster has served the client"));
    let due = works + RECOVERY_MAX;
    let time = due - world.now + ms(3000);
    run(&mut world, &mut client, &mut callers, time);
    for caller in &callers {
        // A call that its caller cancels soon may begin shortly before the time is up.
        let is_late = |call: &&client::Call| match (due < call.started, due < call.ended) {
            (true, _) => !call.is_served,
            (false, ends_late) => ends_late && call.started + ms(500) < call.ended,
        };
        if let Some(call) = caller.calls.iter().find(is_late) {
            return Err(format!(
                "{fault:?}, {:?}: the cluster works at {works:?}, but {call:?}",
                world.access
            ));
        }
        if !caller.calls.iter().any(|call| call.is_served && due < call.ended) {
            return Err(format!(
                "{fault:?}, {:?}: no {:?} call was served after {due:?}",
                world.access, caller.need
            ));
        }
    }
    Ok(())
}

const FAULTS: [Fault; 7] = [
    Fault::HungLeader,
    Fault::KilledLeader,
    Fault::CutOffLeader,
    Fault::HungFollower,
    Fault::CutOffFollower,
    Fault::StaleName,
    Fault::ReplacedMembers,
];

fn needs(random: &mut Rng) -> &'static [Need] {
    let mixes: [&[Need]; 3] = [&[Need::Leader], &[Need::Any], &[Need::Leader, Need::Leader, Need::Any]];
    random.choice(mixes).unwrap()
}

#[test]
fn calls_in_flight_complete_soon_after_the_cluster_works() {
    for_seeds(|random| {
        FAULTS.into_iter().try_for_each(|fault| {
            let callers = needs(random).iter().map(|need| Caller::new(*need)).collect();
            recovers(random, fault, callers)
        })
    });
}

#[test]
fn judgement_outlives_cancelled_calls() {
    for_seeds(|random| {
        // After these two faults, only the node or the keepalive ends a large call in flight.
        FAULTS.into_iter().chain([Fault::StalledFollower, Fault::DeadConnections]).try_for_each(|fault| {
            let (patience, gap) = (ms(random.u64(200..500)), ms(random.u64(..200)));
            let callers = needs(random).iter().map(|need| Caller { patience, gap, ..Caller::new(*need) });
            recovers(random, fault, callers.collect())
        })
    });
}

#[test]
fn small_write_in_flight_leaves_a_dead_connection() {
    for_seeds(|random| {
        recovers(random, Fault::DeadConnections, vec![Caller { is_small: true, ..Caller::new(Need::Leader) }])
    });
}

#[test]
fn only_bytes_in_flight_explain_a_silent_connection() {
    let over_after = |sent: u64, receives_until| {
        let mut transfer = Transfer::new(5000, 5000, ms(0));
        (0..)
            .step_by(100)
            .find(|now| transfer.is_over(5000 + sent, 5000 + *now.min(&receives_until), TIMING, ms(*now)))
    };
    assert_eq!(over_after(0, 0), Some(1500));
    assert_eq!(over_after(100, 20_000), Some(21_500), "a large response");
    assert_eq!(over_after(1_000_000, 0), Some(33_500), "a large request");
}

#[test]
fn one_cancelled_call_moves_an_idle_client_off_a_hung_leader() {
    let mut random = Rng::with_seed(1);
    let mut world = World::new(random.fork(), Access::All);
    let mut client = Client::new(world.endpoints(), random);
    run(&mut world, &mut client, &mut [Caller::new(Need::Leader)], ms(1000));
    world.inject(Fault::HungLeader, 0);
    let mut callers = [Caller { patience: ms(200), gap: ms(3500), ..Caller::new(Need::Leader) }];
    run(&mut world, &mut client, &mut callers, ms(4500));
    assert_eq!(Vec::from_iter(callers[0].calls.iter().map(|call| call.is_served)), [false, true]);
}

#[test]
fn slow_call_on_a_healthy_node_runs_once() {
    for_seeds(|random| {
        let (mut world, mut client) = start(random);
        // A large message delays all others on its connection. Only another connection to the node tells that
        // from a hang.
        if world.access != Access::BalancerOnly && random.bool() {
            world.clog_connections(ms(1500), ms(random.u64(2000..8000)));
        }
        let work = ms(random.u64(2000..17_000));
        let mut callers =
            [Need::Leader, Need::Any].map(|need| Caller { work, gap: ms(60_000), ..Caller::new(need) });
        run(&mut world, &mut client, &mut callers, work + ms(10_000));
        match callers
            .iter()
            .find(|caller| !matches!(&caller.calls[..], [call] if call.is_served && call.runs == 1))
        {
            Some(caller) => Err(format!("{:?}, {:?}: {:?}", world.access, caller.need, caller.calls)),
            None => Ok(()),
        }
    });
}

#[test]
fn client_keeps_one_connection_once_the_cluster_works() {
    for_seeds(|random| {
        let (mut world, mut client) = start(random);
        let fault = random.choice(FAULTS).unwrap();
        world.inject(fault, client.node().expect("the cluster has served the client"));
        run(&mut world, &mut client, &mut [Caller::new(Need::Leader)], ms(16_000));
        match client.connections() {
            1 => Ok(()),
            count => Err(format!("{fault:?}, {:?}: {count} connections", world.access)),
        }
    });
}

#[test]
fn write_that_a_witness_has_proxied_does_not_draw_reads_back() {
    let mut router = Router::new(vec!["witness".into(), "voter".into()], TIMING);
    let link = router.acquire("witness", Need::Leader, ms(0));
    router.on_probe(link, Some(View { is_witness: true, ..View::default() }), ms(0));
    router.report(link, Need::Any, Outcome::Rejected(None), ms(1));
    router.report(link, Need::Leader, Outcome::Served, ms(2));
    assert_eq!(router.route(), Some("voter"));
}

#[test]
fn busy_node_gets_longer_pauses_with_jitter() {
    let pauses = |retry, random| {
        let mut backoff = Backoff::new(ms(10), ms(100));
        Vec::from_iter((0..9).map(|_| backoff.pause(retry, random).unwrap_or_default().as_millis()))
    };
    assert_eq!(pauses(Retry::Busy, 1.0), [10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
    assert_eq!(pauses(Retry::Busy, 0.0), [5, 10, 20, 40, 80, 160, 320, 500, 500]);
    assert_eq!(pauses(Retry::Rejected, 1.0), [10, 20, 40, 80, 100, 100, 100, 100, 100]);
    assert_eq!(pauses(Retry::Redirected, 1.0), [0, 10, 0, 20, 0, 40, 0, 80, 0]);
}
