//! Lease reads on complete nodes, across machine suspension, wall-clock jumps and restarts.

use std::assert_matches;
use std::time::Duration;

use openconsensus::{AsyncRuntime, Config, Freshness};
use openconsensus_tests::sim_runtime::{KvApplication, NodeClock, Sim, SimCluster, SimOptions};
use openconsensus_tests::{Outcome, StateKind, put};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn options() -> SimOptions {
    let defaults = SimOptions::default();
    // Skewed clocks are up to 5 % too fast or too slow.
    let config = Config { lease_clock_drift_ppm_max: Some(106_000), ..defaults.config.clone() };
    SimOptions { config, ..defaults }
}

type Cluster = SimCluster<KvApplication>;

async fn three_voters(sim: &Sim) -> Cluster {
    let app = KvApplication::new(StateKind::Volatile);
    let cluster = SimCluster::of_voters(sim, 3, options(), app).await;
    assert_matches!(cluster.write(put("key", "old")).await, Outcome::Applied(_));
    // The first heartbeats of a term grant no lease: they arrive before the term is durable.
    let leader = cluster.leader().await;
    cluster.until(ms(1_000), "a lease", || cluster.metrics(leader).lease_ms).await;
    cluster
}

/// Waits for a leader other than `id` that has applied an entry of its own term.
async fn leader_other_than(cluster: &Cluster, id: u64) -> u64 {
    let find = || {
        let others = cluster.running().into_iter().filter(|other| *other != id);
        others.max_by_key(|other| cluster.metrics(*other).term).and_then(|other| {
            let metrics = cluster.metrics(other);
            metrics.leader.filter(|leader| *leader != id && metrics.applied.term == metrics.term)
        })
    };
    cluster.until(ms(10_000), "another leader", find).await
}

async fn write(cluster: &Cluster, value: &str) {
    assert_matches!(cluster.write(put("key", value)).await, Outcome::Applied(_));
}

fn lease_reads(cluster: &Cluster, id: u64) -> u64 {
    cluster.metrics(id).counters.reads_by_lease
}

/// Suspending the leader's machine stops its monotonic clock, so by that clock the lease is still valid on
/// resume. A client then reads before any message has reached the old leader.
#[test]
fn suspended_leader_does_not_use_stale_lease() {
    for seed in 1..=10 {
        let sim = Sim::new(seed);
        sim.run(async {
            let cluster = three_voters(&sim).await;
            let leader = cluster.leader().await;
            assert!(cluster.read_by_lease(leader).await.is_some());
            cluster
                .until(ms(100), "the lease read to be counted", || {
                    (0 < lease_reads(&cluster, leader)).then_some(())
                })
                .await;
            cluster.suspend(leader);
            let next = leader_other_than(&cluster, leader).await;
            cluster
                .write_at(next, put("key", "new"), ms(5_000))
                .await
                .expect("the new leader accepts writes");
            // Messages from its peers would tell the old leader that it is deposed.
            cluster.network().isolate(leader);
            assert_eq!(
                cluster.metrics(leader).leader,
                Some(leader),
                "the old leader should still believe that it leads"
            );
            let before = lease_reads(&cluster, leader);
            cluster.resume(leader);
            let read = cluster.read_by_lease(leader).await;
            let seen = read.map(|reader| reader.get("key"));
            assert!(seen.is_none_or(|value| value == Some(b"new".to_vec())), "seed {seed}");
            assert_eq!(lease_reads(&cluster, leader), before);
            cluster.network().heal();
            cluster.converge().await;
        });
    }
}

/// A pause does not stop the monotonic clock, so the lease expires without help from the wall clock.
#[test]
fn paused_leader_does_not_use_stale_lease() {
    for seed in 1..=5 {
        let sim = Sim::new(seed);
        sim.run(async {
            let cluster = three_voters(&sim).await;
            let leader = cluster.leader().await;
            cluster.pause(leader);
            let next = leader_other_than(&cluster, leader).await;
            cluster
                .write_at(next, put("key", "new"), ms(5_000))
                .await
                .expect("the new leader accepts writes");
            cluster.network().isolate(leader);
            cluster.resume(leader);
            let seen = cluster.read_by_lease(leader).await.map(|reader| reader.get("key"));
            assert!(seen.is_none_or(|value| value == Some(b"new".to_vec())), "seed {seed}");
            cluster.network().heal();
            cluster.converge().await;
        });
    }
}

/// After a wall-clock jump the leader cannot tell how much time has passed, so it drops its lease. The next
/// heartbeat round renews it. There is no election, since the clock does not get half a second ahead of log
/// time.
#[test]
fn lease_is_renewed_after_wall_clock_jump_without_election() {
    let sim = Sim::new(7);
    sim.run(async {
        let cluster = three_voters(&sim).await;
        let leader = cluster.leader().await;
        let term = cluster.metrics(leader).term;
        for ahead_ms in [400, -86_400_000, 0] {
            let runtime = cluster.runtime(leader);
            runtime.set_wall_clock(ahead_ms);
            let jumps = cluster.metrics(leader).counters.clock_jumps;
            let noticed = || (jumps < cluster.metrics(leader).counters.clock_jumps).then_some(());
            cluster.until(ms(1_000), "the jump to be detected", noticed).await;
            let renewed = || cluster.metrics(leader).lease_ms;
            cluster.until(ms(1_000), "a new lease", renewed).await;
            let before = lease_reads(&cluster, leader);
            assert!(cluster.read_by_lease(leader).await.is_some());
            let counted = || (before < lease_reads(&cluster, leader)).then_some(());
            cluster.until(ms(1_000), "a lease read", counted).await;
        }
        assert_eq!(cluster.metrics(leader).term, term);
        cluster.converge().await;
    });
}

/// A restarted node applies up to its commit hint before it serves any read, because clients may already have
/// seen that state.
#[test]
fn restarted_node_serves_no_read_below_commit_hint() {
    for seed in 1..=5 {
        let sim = Sim::new(seed);
        sim.run(async {
            let cluster = three_voters(&sim).await;
            let leader = cluster.leader().await;
            let node = (1..=3).find(|id| *id != leader).unwrap();
            for number in 0..10 {
                write(&cluster, &number.to_string()).await;
            }
            let seen = cluster.read(node).await.expect("the follower has a leader").get("key");
            assert_eq!(seen, Some(b"9".to_vec()));
            cluster.kill(node);
            cluster.machine_faults(node).set_latency(ms(20)..ms(30));
            cluster.start(node).await;
            let hint = cluster.metrics(node).committed;
            for by_lease in [false, true] {
                let raft = cluster.raft(node);
                let freshness = if by_lease { Freshness::LatestByLease } else { Freshness::Latest };
                let index = raft.read_with(freshness).await;
                let index = index.expect("there is a leader");
                assert!(hint <= index && index <= cluster.metrics(node).last.index, "seed {seed}: {index}");
                let reader = cluster.read(node).await.expect("there is a leader");
                assert_eq!(reader.get("key"), Some(b"9".to_vec()), "seed {seed}");
            }
        });
    }
}

#[test]
fn suspension_stops_monotonic_clock_but_not_wall_clock() {
    let sim = Sim::new(1);
    let world = sim.world();
    let clock = NodeClock { drift_ppm: 1_000_000, ..NodeClock::exact() };
    let machine = world.process("machine", clock);
    sim.run(async {
        let (now, wall) = (machine.now(), machine.wall_clock());
        let elapsed = || (machine.now() - now, machine.wall_clock().duration_since(wall).unwrap());
        world.let_pass(ms(10)).await;
        assert_eq!(elapsed(), (ms(20), ms(20)));
        machine.suspend();
        world.let_pass(ms(10)).await;
        assert_eq!(elapsed(), (ms(20), ms(40)));
        machine.resume();
        assert_eq!(elapsed(), (ms(20), ms(40)));
        world.let_pass(ms(10)).await;
        assert_eq!(elapsed(), (ms(40), ms(60)));
        // A timer that is armed after the resume accounts for the suspended time.
        machine.let_pass(ms(10)).await;
        assert_eq!(elapsed(), (ms(50), ms(70)));
        machine.set_wall_clock(-70);
        assert_eq!(elapsed(), (ms(50), ms(0)));
        // A pause stops neither clock.
        machine.pause();
        world.let_pass(ms(10)).await;
        machine.resume();
        assert_eq!(elapsed(), (ms(70), ms(20)));
    });
}
