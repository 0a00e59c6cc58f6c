//! `RequestNetwork` and `ByteNetwork` with their defaults, over simulated calls.

mod connections;
mod cost;
mod delays;
mod ends;
mod errors;
mod snapshots;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture, join_all, select};
use futures::{FutureExt, join};
use openconsensus::wire::Body;
use openconsensus::{
    ClusterId, Config, Entries, LogId, MembershipChange, Message, Raft, RaftNetwork, RoleName,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{MemLog, MemStateMachine};
use openconsensus_tests::conformance::check_network;
use openconsensus_tests::sim_runtime::{Sim, for_seeds};
use openconsensus_tests::{FaultyLog, StoreFaults};

use wire::{Api, Endpoint, Wire};

const ELECTION_TIMEOUT: Duration = ms(150);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[test]
fn request_network_conforms() {
    let sim = Sim::new(1);
    sim.run(check_network(&Wire::new(&sim, Api::Requests))).assert_passed_except(&[]);
}

#[test]
#[ignore = "needs a long run"]
fn byte_network_conforms_over_limited_calls_that_overtake_each_other() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.jitter, link.bytes_max) = (ms(3), Some(1 << 20)));
    sim.run(check_network(&wire)).assert_passed_except(&[]);
    assert_eq!(wire.link().oversized, 0);
}

#[test]
#[ignore = "needs a long run"]
fn suite_catches_fixed_timeouts() {
    let sim = Sim::new(1);
    let report = sim.run(check_network(&Wire::new(&sim, Api::FixedTimeouts)));
    assert_eq!(report.failed(), ["messages_flow_again_after_unanswered_calls"], "{report}");
}

#[test]
fn one_unanswered_call_causes_no_election() {
    on_both(&|wire| {
        Box::pin(async move {
            // With two voters, either direction can cost the quorum.
            let cluster = Cluster::of(&wire, 2).await;
            for pause in 0..8 {
                wire.world.let_pass(ms(400 + pause)).await;
                wire.set(|link| link.lost_call = Some(link.calls + 1 + pause % 2));
            }
            wire.world.let_pass(ms(1000)).await;
            assert_eq!((wire.link().lost, cluster.term()), (8, cluster.first_term));
        })
    });
}

#[test]
fn attach_shortens_the_timeout_of_earlier_calls() {
    on_both(&|wire| {
        Box::pin(async move {
            let (cluster, network) = (Cluster::of(&wire, 1).await, wire.network(2, "2"));
            wire.set(|link| link.is_down = true);
            let heartbeat = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
            network.send(3, Some(&"3".to_owned()), vec![Message::new(1, heartbeat)]);
            wire.world.let_pass(ms(1)).await;
            let _endpoint =
                wire.listen(2, "2".into(), network.clone(), Arc::new(cluster.nodes[0].0.downgrade()));
            wire.world.let_pass(2 * ELECTION_TIMEOUT).await;
            assert!(network.failure(3).is_some());
        })
    });
}

#[test]
fn writes_resume_within_three_election_timeouts_after_an_outage() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            for (outage_ms, bytes) in [(50, 10), (400, 10), (100, 200_000), (2700, 10), (6000, 10)] {
                wire.set(|link| link.is_down = true);
                join!(cluster.try_write(bytes, ms(10)), wire.world.let_pass(ms(outage_ms)));
                wire.set(|link| link.is_down = false);
                let end = wire.world.elapsed();
                while !cluster.try_write(10, ms(20)).await {
                    let waited = wire.world.elapsed() - end;
                    assert!(waited < 3 * ELECTION_TIMEOUT, "{:?} after {outage_ms} ms", wire.api);
                    wire.world.let_pass(ms(5)).await;
                }
                wire.world.let_pass(ms(500)).await;
            }
        })
    });
}

#[test]
fn a_follower_catches_up_within_a_declared_limit_and_past_an_undeclared_one() {
    for is_declared in [true, false] {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| (link.bytes_max, link.is_declared) = (Some(100_000), is_declared));
                let took = Cluster::of(&wire, 1).await.catch_up(60, 10_000).await;
                assert!(took < ms(1500), "{:?}: {took:?}", wire.api);
                assert_eq!(wire.link().oversized == 0, is_declared);
            })
        });
    }
}

#[test]
fn health_names_an_undeclared_limit_that_one_command_exceeds() {
    on_both(&|wire| {
        Box::pin(async move {
            let mut cluster = Cluster::of(&wire, 1).await;
            cluster.catch_up(0, 0).await;
            wire.set(|link| link.bytes_max = Some(10_000));
            assert!(cluster.try_write(20_000, ms(100)).await);
            let metrics = cluster.nodes[0].0.metrics();
            wire.world.let_pass(ms(1000)).await;
            for _ in 0..10 {
                wire.world.let_pass(ms(17)).await;
                let cause = format!("{:?}, {:?}", metrics.network_failure(2), metrics.health());
                assert!(cause.contains("size limit") && cause.contains("413 Payload"), "{cause}");
            }
            wire.set(|link| link.bytes_max = None);
            wire.world.let_pass(ms(1000)).await;
            assert_eq!((metrics.network_failure(2), metrics.health().peer(2).unwrap().fault), (None, None));
        })
    });
}

#[test]
#[ignore = "needs a long run"]
fn a_catch_up_fills_a_thin_link() {
    for (bytes_per_second, count, bytes) in [(625_000, 2000, 10_000), (50_000, 30, 100_000)] {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| link.bytes_per_second = Some(bytes_per_second));
                let took = Cluster::of(&wire, 1).await.catch_up(count, bytes).await;
                let ideal = ms(1000 * count * bytes as u64 / bytes_per_second);
                println!("{:?}: {took:?}, ideally {ideal:?}", wire.api);
                assert!(took < 2 * ideal);
            })
        });
    }
}

/// Each command crosses two links, and waits for the call in flight on each.
#[test]
#[ignore = "needs a long run"]
fn short_timeouts_do_not_starve_a_distant_follower_on_a_thin_link() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Requests);
    sim.run(async {
        let cluster = Cluster::of(&wire, 3).await;
        wire.set(|link| link.delay = ms(25));
        // 256 kB/s for each of the three links in use.
        wire.set(|link| link.bytes_per_second = Some(768_000));
        let caller = async |number: u64| {
            wire.world.let_pass(ms(10 * number)).await;
            let write = cluster.nodes[1].0.write(put(5000)).boxed_local();
            matches!(
                select(write, wire.world.let_pass(ms(1000)).boxed_local()).await,
                Either::Left((Ok(_), _))
            )
        };
        let outcomes = join_all((0..3000).map(caller)).await;
        let per_second = outcomes[1000..].iter().filter(|is_ok| **is_ok).count() / 20;
        println!("{per_second} writes a second");
        assert!(27 <= per_second);
    });
}

#[test]
fn a_learner_beyond_the_election_timeout_is_reached() {
    on_both(&|wire| {
        Box::pin(async move {
            let mut cluster = Cluster::of(&wire, 1).await;
            wire.set(|link| link.delay = ms(100));
            cluster.catch_up(3, 10).await;
            // Now a call that is given up in time for an election has not even arrived.
            wire.set(|link| link.delay = ms(600));
            assert!(cluster.try_write(10, ms(100)).await);
            let last = cluster.nodes[0].0.read().await.unwrap();
            cluster.nodes[1].0.wait(ms(20_000)).applied(last).await.unwrap();
        })
    });
}

#[test]
fn a_snapshot_arrives_despite_unanswered_calls() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.bytes_max, link.is_declared) = (Some(2000), true));
    sim.run(async {
        let mut cluster = Cluster::of(&wire, 1).await;
        assert!(cluster.try_write(300_000, ms(100)).await);
        let leader = &cluster.nodes[0].0;
        leader.purge_log(leader.snapshot().await.unwrap().last.index).await.unwrap();
        let outage = async {
            while wire.link().calls < 80 {
                wire.world.let_pass(ms(1)).await;
            }
            wire.set(|link| link.is_down = true);
            wire.world.let_pass(ms(100)).await;
            wire.set(|link| link.is_down = false);
        };
        join!(cluster.catch_up(0, 0), outage);
        assert!(wire.link().large_calls < 170, "the transfer resumes");
    });
}

#[test]
fn eight_writers_wait_one_round_trip_over_bytes() {
    for pause_ms_max in [0, 40] {
        let sim = Sim::new(1);
        let wire = Wire::new(&sim, Api::Bytes);
        wire.set(|link| (link.delay, link.jitter) = (ms(9), ms(2)));
        sim.run(async {
            let cluster = Cluster::of(&wire, 3).await;
            let writer = async |number: u64| {
                wire.world.let_pass(ms(3 * number)).await;
                let mut times = Vec::new();
                for _ in 0..15 {
                    wire.world.let_pass(ms(wire.world.random() % (pause_ms_max + 1))).await;
                    let began = wire.world.elapsed();
                    assert!(cluster.try_write(10, ms(1000)).await);
                    times.push(wire.world.elapsed() - began);
                }
                times
            };
            let mut times = join_all((0..8).map(writer)).await.concat();
            times.sort();
            let round_trips = times[times.len() / 2].div_duration_f64(ms(20));
            println!("the median write takes {round_trips:.2} round trips");
            assert!(round_trips <= 1.2);
        });
    }
}

#[test]
fn a_foreign_caller_with_the_leaders_id_does_not_get_its_replies() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    sim.run(async {
        let (cluster, foreign) = (Cluster::of(&wire, 2).await, wire.network(1, "elsewhere"));
        let mut append =
            Message::new(1, Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 });
        append.recipient.cluster = ClusterId::new(7);
        foreign.send(2, Some(&"2".to_owned()), vec![append]);
        wire.world.let_pass(ms(1)).await;
        assert!(cluster.try_write(10, ms(3)).await);
    });
}

/// The FAQ recommends this.
#[test]
fn a_cluster_forms_over_tagged_json_that_carries_the_byte_form() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Requests);
    wire.set(|link| link.is_json = true);
    sim.run(async { Cluster::of(&wire, 3).await.nodes[1].0.write(put(10)).await.unwrap() });
}

fn put(bytes: usize) -> Command {
    Command::Put { key: "key".into(), value: vec![7; bytes] }
}

fn on_both(test: &dyn Fn(Wire) -> LocalBoxFuture<'static, ()>) {
    for api in [Api::Requests, Api::Bytes] {
        let repeat =
            "cargo test -p openconsensus-internal-tests --test conformance requests -- --include-ignored";
        for_seeds(repeat, 1, |sim| sim.run(test(Wire::new(sim, api))));
    }
}

struct Cluster {
    wire: Wire,
    nodes: Vec<(Raft<Kv>, Endpoint)>,
    /// The logs of the nodes, in the same order.
    disks: Vec<StoreFaults>,
    first_term: u64,
}

impl Cluster {
    async fn of(wire: &Wire, voters: u64) -> Self {
        let mut cluster = Self::empty(wire, voters).await;
        cluster.nodes[0].0.initialize((1..=voters).map(|id| (id, id.to_string())).collect()).await.unwrap();
        wire.world.let_pass(ms(300)).await;
        cluster.first_term = cluster.term();
        cluster
    }

    async fn empty(wire: &Wire, nodes: u64) -> Self {
        let mut cluster = Self { wire: wire.clone(), nodes: Vec::new(), disks: Vec::new(), first_term: 0 };
        for id in 1..=nodes {
            cluster.start(id).await;
        }
        cluster
    }

    async fn start(&mut self, id: u64) {
        self.start_at(id, &id.to_string()).await;
    }

    async fn start_at(&mut self, id: u64, address: &str) {
        let (network, runtime) = (self.wire.network(id, address), self.wire.world.clone());
        let disk = StoreFaults::on(runtime.any(), "log", id);
        let (log, machine) = (FaultyLog::new(MemLog::new(), disk.clone()), MemStateMachine::default());
        self.disks.push(disk);
        let raft = Raft::start(id, Config::default(), runtime, network.clone(), log, machine).await.unwrap();
        let endpoint = self.wire.listen(id, address.into(), network, Arc::new(raft.downgrade()));
        self.nodes.push((raft, endpoint));
    }

    fn term(&self) -> u64 {
        self.nodes.iter().map(|(raft, _)| raft.metrics().latest().term).max().unwrap()
    }

    /// Whether the latest leader acknowledges a write in time.
    async fn try_write(&self, bytes: usize, timeout: Duration) -> bool {
        let rank = |raft: &&Raft<Kv>| {
            (raft.metrics().latest().role == RoleName::Leader, raft.metrics().latest().term)
        };
        let leader = self.nodes.iter().map(|(raft, _)| raft).max_by_key(rank).unwrap();
        let write = leader.write(put(bytes));
        let first = select(write.boxed_local(), self.wire.world.let_pass(timeout).boxed_local()).await;
        matches!(first, Either::Left((Ok(_), _)))
    }

    /// Writes on a sole voter, and returns how long a new learner then takes to catch up.
    async fn catch_up(&mut self, count: u64, bytes: usize) -> Duration {
        for _ in 0..count {
            assert!(self.try_write(bytes, ms(1000)).await);
        }
        self.start(2).await;
        let (leader, began) = (&self.nodes[0].0, self.wire.world.elapsed());
        let change = MembershipChange::AddLearners([(2, "2".into())].into());
        leader.change_membership(change, None).await.unwrap();
        self.nodes[1].0.wait(ms(300_000)).applied(leader.read().await.unwrap()).await.unwrap();
        self.wire.world.elapsed() - began
    }
}
