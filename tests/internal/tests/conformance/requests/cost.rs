//! The calls, bytes and time that a write takes over a `ByteNetwork`.

use std::time::Duration;

use futures::future::join_all;
use openconsensus_tests::sim_runtime::Sim;

use super::wire::{Api, Wire};
use super::{Cluster, ms, put};

const LOOPBACK: Duration = Duration::from_micros(100);

#[test]
fn replies_take_no_calls_and_a_near_peer_gets_batches() {
    for is_serial in [false, true] {
        for (writers, round_trip, calls_max) in [(1, ms(10), 3.0), (1, LOOPBACK, 2.3), (8, LOOPBACK, 0.7)] {
            let cost = measure(Load { writers, round_trip, fsync: ms(1), is_serial });
            assert!(cost.calls < calls_max, "{writers} writers, {round_trip:?}: {cost:?}");
        }
    }
}

#[test]
fn a_server_that_handles_one_call_at_a_time_keeps_group_commit() {
    for fsync in [4, 20].map(ms) {
        let cost = measure(Load { writers: 8, round_trip: ms(10), fsync, is_serial: true });
        assert!(cost.median < ms(11) + 2 * fsync, "{fsync:?}: {cost:?}");
    }
}

#[test]
fn heartbeats_do_not_wait_for_a_stalled_disk() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| link.is_serial = true);
    sim.run(async {
        let cluster = Cluster::of(&wire, 2).await;
        cluster.disks[1].stall();
        // Only the first append is awaited.
        for limit in [10, 3, 3].map(ms) {
            assert!(!cluster.try_write(10, ms(1)).await);
            let began = wire.world.elapsed();
            cluster.nodes[0].0.read().await.unwrap();
            assert!(wire.world.elapsed() - began < limit, "{:?}", wire.world.elapsed() - began);
        }
    });
}

#[test]
fn a_command_of_many_calls_takes_few_round_trips() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.bytes_max, link.is_declared) = (Some(1000), true));
    sim.run(async {
        let cluster = Cluster::of(&wire, 2).await;
        wire.set(|link| (link.delay, link.jitter) = (ms(20), ms(5)));
        assert!(cluster.try_write(120_000, ms(700)).await);
        cluster.nodes[1].0.write(put(120_000)).await.unwrap();
        assert_eq!((wire.link().oversized, cluster.term()), (0, cluster.first_term));
    });
}

#[test]
fn a_command_of_many_calls_may_outlast_the_request_timeout() {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.bytes_max, link.is_declared) = (Some(4000), true));
    wire.set(|link| link.bytes_per_second = Some(30_000));
    let took = sim.run(async { Cluster::of(&wire, 1).await.catch_up(1, 210_000).await });
    assert!(ms(6000) < took && took < ms(9000), "{took:?}");
}

#[test]
#[ignore = "needs a long run"]
fn cost_of_a_write() {
    for is_serial in [false, true] {
        for round_trip in [LOOPBACK, ms(1), ms(10)] {
            for (fsync, writers) in [0, 1].into_iter().flat_map(|fsync| [1, 8, 64].map(|n| (ms(fsync), n))) {
                let load = Load { writers, round_trip, fsync, is_serial };
                let Cost { calls, bytes, median } = measure(load);
                println!("{load:?}: {calls:.2} calls, {bytes} bytes, {median:.2?}");
                assert!(median < 3 * (round_trip + fsync));
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Load {
    writers: u64,
    round_trip: Duration,
    fsync: Duration,
    is_serial: bool,
}

/// Per write of 100 bytes on three voters, including heartbeats.
#[derive(Debug)]
struct Cost {
    calls: f64,
    bytes: u64,
    median: Duration,
}

fn measure(Load { writers, round_trip, fsync, is_serial }: Load) -> Cost {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(|link| (link.delay, link.is_serial) = (round_trip / 2, is_serial));
    sim.run(async {
        let cluster = Cluster::of(&wire, 3).await;
        cluster.disks.iter().for_each(|disk| disk.slow_down(fsync));
        wire.set(|link| (link.calls, link.bytes) = (0, 0));
        let writer = async |_| {
            let mut times = Vec::new();
            for _ in 0..30 {
                // Without a pause, all writers would stay in one batch.
                wire.world.let_pass(round_trip.mul_f64(wire.world.generator().f64() / 5.0)).await;
                let began = wire.world.elapsed();
                cluster.nodes[0].0.write(put(100)).await.unwrap();
                times.push(wire.world.elapsed() - began);
            }
            times
        };
        let mut times = join_all((0..writers).map(writer)).await.concat();
        times.sort();
        let (link, count) = (wire.link(), times.len());
        Cost {
            calls: link.calls as f64 / count as f64,
            bytes: link.bytes / count as u64,
            median: times[count / 2],
        }
    })
}
