//! Group commit. A group on a host has no batching delay, so it is the yardstick.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use fastrand::Rng;
use futures::{StreamExt, stream};
use openconsensus::{Config, Tuning};
use openconsensus_tests::LinkFaults;

use super::fleet::{Fleet, Mode, ms, simulate};

const FSYNC: Duration = ms(2);

#[derive(Clone, Copy, Debug)]
struct Load {
    /// Each awaits its calls before it makes more. With 0, writes arrive independently.
    writers: u64,
    /// The concurrent calls of each write.
    calls: u64,
    /// The mean time before each write of a writer, or between independent ones.
    pause_us: u64,
    /// A fixed time that each pause takes in addition.
    work_us: u64,
    round_trip_us: u64,
    /// Writes go to the first so many voters.
    nodes: u64,
    /// That of the leader, and that of the followers.
    fsync_us: [u64; 2],
    /// The time to apply one entry.
    apply_us: u64,
    /// The time that each call of `apply` takes in addition.
    apply_call_us: u64,
    /// The writes that begin in this time are not measured.
    warm_up: Duration,
    time: Duration,
}

const LOAD: Load = Load {
    writers: 8,
    calls: 1,
    pause_us: 50,
    work_us: 0,
    round_trip_us: 200,
    nodes: 1,
    fsync_us: [FSYNC.as_micros() as u64; 2],
    apply_us: 0,
    apply_call_us: 0,
    warm_up: Duration::ZERO,
    time: ms(200),
};

impl Load {
    async fn start(self, fleet: &Fleet) {
        fleet.bootstrap(1, &[1, 2, 3]).await.write(1).await.unwrap();
        let delay = Duration::from_micros(self.round_trip_us / 2);
        fleet.network.set_faults(LinkFaults { delay: delay..delay, ..LinkFaults::default() });
        for id in 1..=3 {
            let replica = fleet.replica(1, id).unwrap();
            replica.log_faults.slow_down(Duration::from_micros(self.fsync_us[usize::from(id != 1)]));
            replica.apply_faults.slow_down_entries(Duration::from_micros(self.apply_us));
            replica.apply_faults.slow_down(Duration::from_micros(self.apply_call_us));
        }
        fleet.world.let_pass(ms(100)).await;
    }

    /// Runs the load, and returns its latencies in ascending order.
    async fn run(self, fleet: &Fleet) -> Vec<Duration> {
        let start = fleet.world.elapsed() + self.warm_up;
        let end = start + self.time;
        let random = RefCell::new(Rng::with_seed(1));
        let latencies = RefCell::new(Vec::new());
        let pause = async || {
            let factor = -(1.0 - random.borrow_mut().f64()).ln();
            let pause = Duration::from_micros(self.pause_us).mul_f64(factor);
            fleet.world.let_pass(pause + Duration::from_micros(self.work_us)).await;
            fleet.world.elapsed() < end
        };
        let write = async |number: u64| {
            let began = fleet.world.elapsed();
            let node = fleet.live(1, 1 + number % self.nodes).unwrap();
            futures::future::try_join_all((0..self.calls).map(|_| node.write(1))).await.unwrap();
            latencies.borrow_mut().extend((start <= began).then(|| fleet.world.elapsed() - began));
        };
        let writer = async |number| {
            while pause().await {
                write(number).await;
            }
        };
        match self.writers {
            0 => stream::iter(0..).take_while(|_| pause()).for_each_concurrent(None, &write).await,
            count => stream::iter(0..count).for_each_concurrent(None, writer).await,
        }
        let mut latencies = latencies.take();
        latencies.sort();
        latencies
    }

    /// The mean latency with group commit, over that without it.
    fn ratio(self) -> f64 {
        self.ratio_of(mean, Tuning::default())
    }

    fn ratio_of(self, statistic: fn(&[Duration]) -> Duration, tuning: Tuning) -> f64 {
        let [with, without] = [Mode::Standalone, Mode::Hosted].map(|mode| {
            let latency = Cell::default();
            simulate(&[mode], Config { tuning, ..Config::default() }, async |fleet| {
                self.start(fleet).await;
                latency.set(statistic(&self.run(fleet).await));
            });
            latency.get()
        });
        println!("{:.3}: {with:.2?} and {without:.2?} for {self:?}", with.div_duration_f64(without));
        with.div_duration_f64(without)
    }
}

#[derive(Default)]
struct Latencies {
    load: Vec<Duration>,
    other: Vec<Duration>,
}

/// Runs `load` beside a caller that repeats `call`, with group commit and without it.
fn beside(load: Load, call: impl AsyncFn(&Fleet, &mut Rng)) -> [Latencies; 2] {
    [Mode::Standalone, Mode::Hosted].map(|mode| {
        let latencies = RefCell::new(Latencies::default());
        simulate(&[mode], Config::default(), async |fleet| {
            load.start(fleet).await;
            let start = fleet.world.elapsed() + load.warm_up;
            let caller = async {
                let (mut random, mut latencies) = (Rng::with_seed(2), Vec::new());
                while let began = fleet.world.elapsed()
                    && began < start + load.time
                {
                    call(fleet, &mut random).await;
                    latencies.extend((start <= began).then(|| fleet.world.elapsed() - began));
                }
                latencies
            };
            let (load, other) = futures::join!(load.run(fleet), caller);
            latencies.replace(Latencies { load, other });
        });
        let latencies = latencies.take();
        println!("{:?}, and {:?} for the other caller", p99(&latencies.load), mean(&latencies.other));
        latencies
    })
}

fn mean(latencies: &[Duration]) -> Duration {
    latencies.iter().sum::<Duration>() / latencies.len() as u32
}

fn p99(latencies: &[Duration]) -> Duration {
    latencies[latencies.len() * 99 / 100]
}

#[test]
fn writers_that_return_share_one_fsync() {
    assert!(LOAD.ratio() < 0.7);
}

/// Calls that arrive together, so that the leader tries long batching delays.
const BUNCHED: Load = Load { writers: 3, calls: 12, pause_us: 10, ..LOAD };

/// The first experiment begins after about 130 ms. One that fails has ended long before 220 ms.
const THROUGH_A_TRIAL: Load = Load { warm_up: ms(220), time: ms(30), ..BUNCHED };

#[test]
fn writers_share_the_fsync_of_a_fast_log() {
    assert!(Load { round_trip_us: 20, fsync_us: [450, 450], ..THROUGH_A_TRIAL }.ratio() < 0.7);
}

#[test]
fn writers_share_a_commit_that_takes_several_fsyncs_of_the_leader() {
    assert!(Load { fsync_us: [500, 1500], ..THROUGH_A_TRIAL }.ratio() < 0.8);
}

#[test]
fn leader_stops_holding_writes_that_are_faster_in_a_pipeline() {
    let load = Load { round_trip_us: 1000, fsync_us: [250, 250], apply_us: 30, time: ms(400), ..BUNCHED };
    // The writers then return one after another, while the state machine applies the rest.
    assert!(load.ratio_of(mean, Tuning { apply_entries_max: 12, ..Tuning::default() }) < 1.05);
}

#[test]
fn quick_caller_does_not_wait_for_the_work_of_others() {
    let load = Load { writers: 8, calls: 1, work_us: 200, fsync_us: [300, 300], ..THROUGH_A_TRIAL };
    let [with, without] = beside(load, async |fleet, _| {
        fleet.live(1, 1).unwrap().write(1).await.unwrap();
    });
    assert!(mean(&with.other) < mean(&without.other).mul_f64(1.05));
}

#[test]
fn long_hold_does_not_delay_an_independent_write() {
    let load = Load { writers: 4, round_trip_us: 600, fsync_us: [450, 450], ..THROUGH_A_TRIAL };
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        load.start(fleet).await;
        let leader = fleet.live(1, 1).unwrap();
        let independent = async {
            fleet.world.let_pass(ms(200)).await;
            for _ in 0..8 {
                // Without a batching delay, it waits for an fsync in flight, its own fsync and a round trip.
                fleet
                    .within(Duration::from_micros(1550), "an independent write", leader.write(1))
                    .await
                    .unwrap();
                fleet.world.let_pass(Duration::from_micros(3300)).await;
            }
        };
        futures::join!(load.run(fleet), independent);
    });
}

#[test]
fn long_hold_does_not_make_a_caller_wait_for_the_apply() {
    let load = Load { writers: 4, fsync_us: [300, 300], apply_call_us: 200, ..THROUGH_A_TRIAL };
    let [with, without] = beside(load, async |fleet, _| {
        fleet.live(1, 1).unwrap().write_until_committed(1).await.unwrap();
    });
    assert!(mean(&with.other) < mean(&without.other).mul_f64(1.05));
}

#[test]
fn long_hold_does_not_make_a_batch_wait_for_the_fsync_of_a_forwarded_write() {
    let load = Load { fsync_us: [300, 300], time: ms(60), ..THROUGH_A_TRIAL };

    let [with, without] = beside(load, async |fleet, random| {
        let pause = Duration::from_micros(random.u64(..1000));
        fleet.world.let_pass(pause).await;
        fleet.live(1, 2).unwrap().write(1).await.unwrap();
    });
    assert!(p99(&with.load) < p99(&without.load).mul_f64(1.05));
}

#[test]
fn burst_on_a_fast_log_does_not_delay_the_next_write() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        Load { fsync_us: [300, 300], ..LOAD }.start(fleet).await;
        let leader = fleet.live(1, 1).unwrap();
        for _ in 0..10 {
            futures::future::try_join_all((0..8).map(|_| leader.write(1))).await.unwrap();
            fleet.within(Duration::from_micros(700), "a write after a burst", leader.write(1)).await.unwrap();
            fleet.world.let_pass(ms(50)).await;
        }
    });
}

#[test]
fn leader_stops_waiting_for_callers_that_do_not_return() {
    assert!(Load { writers: 0, pause_us: 1500, time: ms(1000), ..LOAD }.ratio() < 1.05);
}

#[test]
fn lone_writer_never_waits_whatever_its_calls() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        LOAD.start(fleet).await;
        let leader = fleet.live(1, 1).unwrap();
        for call in [0, 0, 1, 0, 2, 2, 3, 0, 1, 2] {
            let began = fleet.world.elapsed();
            match call {
                0 => assert!(leader.write(1).await.is_ok()),
                1 => assert!(leader.write_many(vec![1; 3]).await.is_ok()),
                2 => assert!(leader.write_until_committed(1).await.is_ok()),
                _ => assert!(leader.write_stream(vec![1; 3]).all(async |it| it.is_ok()).await),
            }
            let time = fleet.world.elapsed() - began;
            assert!(time < FSYNC + FSYNC / 4, "call {call} took {time:?}");
        }
    });
}

#[test]
fn stall_of_the_log_does_not_prolong_the_next_hold() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        LOAD.start(fleet).await;
        let leader = fleet.live(1, 1).unwrap();
        for fsync in [ms(1000), FSYNC] {
            (1..=3).for_each(|id| fleet.replica(1, id).unwrap().log_faults.slow_down(fsync));
            futures::future::try_join(leader.write(1), leader.write(1)).await.unwrap();
        }
        fleet.within(5 * FSYNC / 2, "the only caller that returns", leader.write(1)).await.unwrap();
    });
}

#[test]
#[ignore = "needs a long run"]
fn no_load_loses_more_than_a_twentieth() {
    let mut ratios = Vec::new();
    for (round_trip_us, nodes) in [(200, 1), (1200, 1), (3000, 1), (10_000, 1), (200, 3), (1200, 3)] {
        let independent = [(0, 500), (0, 2000), (0, 6000)];
        for (writers, pause_us) in
            independent.into_iter().chain([(2, 50), (9, 50), (2, 1000), (9, 500), (9, 4000)])
        {
            ratios.push(Load { writers, pause_us, round_trip_us, nodes, time: ms(2000), ..LOAD }.ratio());
        }
    }
    assert!(ratios.iter().all(|ratio| *ratio < 1.05), "{ratios:.2?}");
}

#[test]
#[ignore = "needs a long run"]
fn trials_cost_no_steady_load_more_than_a_twentieth() {
    for (writers, pause_us, round_trip_us) in [(0, 200, 200), (0, 200, 3000), (16, 2000, 200), (32, 50, 5000)]
    {
        let load = Load { writers, pause_us, round_trip_us, fsync_us: [300, 300], time: ms(1000), ..LOAD };
        assert!(load.ratio() < 1.05);
    }
}

#[test]
#[ignore = "needs a long run"]
fn trials_that_fail_do_not_raise_the_tail_latency() {
    let load = Load { round_trip_us: 1000, fsync_us: [120, 120], time: ms(3000), ..LOAD };
    for load in [Load { pause_us: 300, ..load }, Load { writers: 4, calls: 12, pause_us: 300, ..load }] {
        assert!(load.ratio_of(p99, Tuning::default()) < 1.05);
    }
}
