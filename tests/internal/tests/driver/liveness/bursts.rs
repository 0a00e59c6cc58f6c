//! Bursts of writes beyond a cluster's capacity: it keeps serving, and recovers with the end of the burst.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, join, join_all, select};
use openconsensus::{Config, GroupId, MembershipChange, Raft, WriteError};
use openconsensus_tests::StoreFaults;

use super::fleet::{BOTH_MODES, Counter, Fleet, Mode, delay, ms, simulate};

const VOTERS: [u64; 3] = [1, 2, 3];
/// Writes per second.
const CAPACITY: u64 = 100;
const TICK: Duration = ms(100);
const BEFORE: Duration = ms(2000);
const RECOVERY: Duration = ms(5000);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bottleneck {
    Apply,
    /// All groups share the links. The simulated ones have no separate lane for heartbeats and reads, which
    /// wait for the entries.
    Links,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    /// `write`, whose caller gives up after this time.
    Write(Duration),
    /// The same in a session, which retries after `Busy`.
    Session(Duration),
    TryWrite,
    /// `check_load` and then `write`, as a server does.
    Checked,
}

#[derive(Clone, Copy, Debug)]
struct Burst {
    bottleneck: Bottleneck,
    call: Call,
    /// The load in multiples of the capacity.
    factor: u64,
    time: Duration,
    groups: GroupId,
    /// Callers use the first so many voters.
    nodes: u64,
    one_way_ms: u64,
    /// How much faster the cluster is before the burst.
    speedup_before: u32,
    /// `None` is 1 s, or 3 s if heartbeats wait for the entries.
    election_timeout_ms: Option<u64>,
    /// How much of the capacity must serve a waiting caller.
    useful_percent_min: u64,
}

const BURST: Burst = Burst {
    bottleneck: Bottleneck::Apply,
    call: Call::TryWrite,
    factor: 2,
    time: ms(10_000),
    groups: 1,
    nodes: 1,
    one_way_ms: 1,
    speedup_before: 1,
    election_timeout_ms: None,
    useful_percent_min: 80,
};

#[derive(Default)]
struct Calls {
    /// When each successful write began and ended.
    written: Vec<(Duration, Duration)>,
    /// When each other write began.
    rejected: Vec<Duration>,
    abandoned: Vec<Duration>,
}

/// Runs `test` on hosts and on standalone nodes.
fn with_defaults(test: impl AsyncFn(&Fleet)) {
    with_election_timeout(1000, test);
}

fn with_election_timeout(election_timeout_ms: u64, test: impl AsyncFn(&Fleet)) {
    simulate(BOTH_MODES, Config { election_timeout_ms, ..Config::default() }, test);
}

fn slow_down_entries(fleet: &Fleet, group: GroupId, time: Duration) {
    VOTERS.iter().for_each(|id| fleet.replica(group, *id).unwrap().apply_faults.slow_down_entries(time));
}

impl Burst {
    fn command_bytes(self) -> u64 {
        if self.bottleneck == Bottleneck::Links { 40_000 } else { 100 }
    }

    fn limit_capacity(self, fleet: &Fleet, speedup: u32) {
        match self.bottleneck {
            Bottleneck::Apply => slow_down_entries(fleet, 1, ms(1000 / CAPACITY) / speedup),
            Bottleneck::Links => {
                let rate = CAPACITY * self.command_bytes() * u64::from(speedup);
                [2, 3].into_iter().for_each(|to| fleet.network.set_link_bandwidth(1, to, rate));
            }
        }
    }

    fn spawn_write(self, fleet: &Fleet, raft: Raft<Counter>, calls: &Arc<Mutex<Calls>>) {
        let (world, calls, bytes) = (fleet.world.clone(), calls.clone(), self.command_bytes());
        fleet.spawn(async move {
            let began = world.elapsed();
            let outcome = match self.call {
                Call::Write(timeout) | Call::Session(timeout) => {
                    let write = async {
                        if self.call == Call::Session(timeout) {
                            raft.session().write(&bytes).await
                        } else {
                            raft.write(bytes).await
                        }
                    };
                    match select(pin!(write), pin!(world.let_pass(timeout))).await {
                        Either::Left((outcome, _)) => outcome,
                        Either::Right(_) => return calls.lock().unwrap().abandoned.push(began),
                    }
                }
                Call::TryWrite => raft.try_write(bytes).await,
                Call::Checked => {
                    async {
                        raft.check_load()?;
                        raft.write(bytes).await
                    }
                    .await
                }
            };
            match outcome {
                Ok(_) => calls.lock().unwrap().written.push((began, world.elapsed())),
                Err(WriteError::Busy { .. }) => calls.lock().unwrap().rejected.push(began),
                Err(error) => panic!("{self:?}: {error}"),
            }
        });
    }

    /// Half the capacity, then the burst from `start` on, then half the capacity again.
    async fn offer(self, fleet: &Fleet, start: Duration, calls: &Arc<Mutex<Calls>>) {
        let mut count = 0;
        while let now = fleet.world.elapsed()
            && now < start + self.time + RECOVERY + BEFORE
        {
            self.limit_capacity(fleet, if now < start { self.speedup_before } else { 1 });
            let is_burst = (start..start + self.time).contains(&now);
            let rate = if is_burst { self.factor * CAPACITY } else { CAPACITY / 2 };
            for _ in 0..rate * TICK.as_millis() as u64 / 1000 {
                count += 1;
                let raft = fleet.live(1 + count % self.groups, 1 + count % self.nodes).unwrap();
                self.spawn_write(fleet, raft, calls);
            }
            fleet.world.let_pass(TICK).await;
        }
    }

    /// Reads and changes the membership, throughout the burst.
    async fn administer(self, fleet: &Fleet, start: Duration) {
        for round in 0.. {
            if start + self.time <= fleet.world.elapsed() {
                break;
            }
            let read = async |id| fleet.live(1, id).unwrap().read().await.unwrap();
            let readers = if self.bottleneck == Bottleneck::Links { &VOTERS[..1] } else { &VOTERS };
            join_all(readers.iter().copied().map(read)).await;
            let change = MembershipChange::SetZones([(1, format!("zone-{round}"))].into());
            let leader = fleet.live(1, 1).unwrap();
            fleet.within(RECOVERY, "a change", leader.change_membership(change, None)).await.unwrap();
            fleet.world.let_pass(5 * TICK).await;
        }
    }

    fn check(self) {
        let usual_ms = if self.bottleneck == Bottleneck::Links { 3000 } else { 1000 };
        with_election_timeout(self.election_timeout_ms.unwrap_or(usual_ms), async |fleet| {
            fleet
                .disks
                .values()
                .for_each(|disk| disk.lock().keeps_sessions = matches!(self.call, Call::Session(_)));
            for group in 1..=self.groups {
                fleet.bootstrap(group, &VOTERS).await.write(1).await.unwrap();
            }
            fleet.network.set_faults(delay(self.one_way_ms));
            let (start, calls, leadership) =
                (fleet.world.elapsed() + BEFORE, Arc::default(), fleet.leadership(1));
            join(self.offer(fleet, start, &calls), self.administer(fleet, start)).await;
            fleet.world.let_pass(BEFORE).await;

            let (Calls { written, rejected, abandoned }, end) = (&*calls.lock().unwrap(), start + self.time);
            let context = format!("{:?}, {self:?}", fleet.mode);
            let useful = written.iter().filter(|(_, ended)| (start..end).contains(ended)).count() as u64;
            let percent = 100 * useful / (CAPACITY * self.time.as_secs());

            assert!(self.useful_percent_min <= percent, "{context}: {percent} % of the capacity was useful");
            assert_eq!(fleet.leadership(1), leadership, "{context}");

            let is_calm = |began: &Duration| !(start..end + RECOVERY).contains(began);
            assert!(
                !rejected.iter().chain(abandoned).any(is_calm),
                "{context}: a write failed outside the burst"
            );
            let latencies =
                written.iter().filter(|(began, _)| is_calm(began)).map(|(began, ended)| *ended - *began);
            let latency = latencies.max().unwrap();
            assert!(latency < 2 * TICK + ms(4 * self.one_way_ms), "{context}: a write took {latency:?}");

            let applied: u64 =
                (1..=self.groups).map(|group| fleet.replica(group, 1).unwrap().count.get() - 1).sum();
            let expected = written.len()..=written.len() + abandoned.len();
            assert!(expected.contains(&(applied as usize)), "{context}: {applied} applied, not {expected:?}");
        });
    }
}

#[test]
fn try_writes_beyond_the_capacity_are_rejected() {
    Burst { factor: 10, ..BURST }.check();
}

#[test]
fn queue_stays_short_once_callers_time_out() {
    Burst { call: Call::Write(ms(3000)), time: ms(20_000), ..BURST }.check();
}

/// A session's pauses begin at the heartbeat interval, so the default timeouts cause the most retries.
fn short_timeouts() -> Burst {
    let election_timeout_ms = Some(Config::default().election_timeout_ms);
    Burst { election_timeout_ms, time: ms(20_000), ..BURST }
}

#[test]
#[ignore = "needs a long run"]
fn sessions_with_a_timeout_of_one_second_get_most_of_the_capacity() {
    Burst { call: Call::Session(ms(1000)), useful_percent_min: 75, ..short_timeouts() }.check();
}

#[test]
fn backlog_follows_a_timeout_of_half_a_second() {
    Burst { call: Call::Write(ms(500)), nodes: 3, time: ms(10_000), useful_percent_min: 50, ..BURST }.check();
}

fn check_short_timeouts(burst: Burst) {
    for (timeout_ms, factor, useful_percent_min) in
        [(1000, 2, 75), (1000, 10, 60), (500, 2, 50), (500, 10, 50)]
    {
        for call in [Call::Write(ms(timeout_ms)), Call::Session(ms(timeout_ms))] {
            Burst { call, factor, useful_percent_min, ..burst }.check();
        }
    }
}

#[test]
#[ignore = "needs a long run"]
fn short_timeouts_survive_every_burst_on_the_leader() {
    check_short_timeouts(short_timeouts());
}

#[test]
#[ignore = "needs a long run"]
fn short_timeouts_survive_every_forwarded_burst() {
    check_short_timeouts(Burst { nodes: 3, ..short_timeouts() });
}

/// Checks each kind of call at twice and ten times the capacity, for a minute.
fn check_every_load(burst: Burst) {
    for call in [Call::Write(ms(5000)), Call::Write(ms(10_000)), Call::TryWrite, Call::Checked] {
        for factor in [2, 10] {
            Burst { call, factor, time: ms(60_000), ..burst }.check();
        }
    }
}

#[test]
#[ignore = "needs a long run"]
fn every_burst_on_the_leader_ends_with_its_cause() {
    check_every_load(BURST);
}

#[test]
#[ignore = "needs a long run"]
fn every_forwarded_burst_ends_with_its_cause() {
    check_every_load(Burst { nodes: 3, ..BURST });
}

#[test]
#[ignore = "needs a long run"]
fn every_burst_in_a_distant_cluster_ends_with_its_cause() {
    check_every_load(Burst { one_way_ms: 75, ..BURST });
}

#[test]
#[ignore = "needs a long run"]
fn every_burst_that_meets_a_slowdown_ends_with_its_cause() {
    check_every_load(Burst { speedup_before: 100, ..BURST });
}

#[test]
#[ignore = "needs a long run"]
fn every_burst_on_shared_links_ends_with_its_cause() {
    check_every_load(Burst { bottleneck: Bottleneck::Links, groups: 10, ..BURST });
}

/// A few callers' timeouts are no reason to reject the others.
#[test]
fn patient_writers_wait_and_are_applied_in_order() {
    with_defaults(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        slow_down_entries(fleet, 1, ms(1000 / CAPACITY));
        let impatient = async {
            for _ in 0..6 {
                fleet.world.let_pass(TICK).await;
                let writes = join_all((0..2).map(|_| leader.write(1)));
                fleet.cancel_after(4 * TICK, "writes at the end of the queue", writes).await;
            }
            leader.read().await.unwrap();
        };
        let (outcomes, ()) = join(join_all((0..1000).map(|_| leader.write(1))), impatient).await;
        assert!(outcomes.into_iter().map(Result::unwrap).eq(2..=1001));
    });
}

/// A forwarded write takes 150 ms here, so a backlog that suited these callers would leave `apply` idle.
#[test]
fn early_cancellations_do_not_starve_a_distant_cluster() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        fleet.bootstrap(1, &VOTERS).await.write(1).await.unwrap();
        fleet.network.set_faults(delay(35));
        BURST.limit_capacity(fleet, 1);
        let calls = Arc::<Mutex<Calls>>::default();
        for _ in 0..100 {
            for timeout_ms in [10_000, 50, 10_000].repeat(7) {
                let burst = Burst { call: Call::Write(ms(timeout_ms)), ..BURST };
                burst.spawn_write(fleet, fleet.live(1, 2).unwrap(), &calls);
            }
            fleet.world.let_pass(TICK).await;
        }
        let applied = fleet.replica(1, 2).unwrap().count.get();
        assert!(8 * CAPACITY <= applied, "{applied} commands in ten seconds");
    });
}

/// Eighty callers in a closed loop keep the node busy, so the overload itself never ends.
#[test]
#[ignore = "needs a long run"]
fn backlog_grows_again_after_a_wave_of_timeouts() {
    simulate(&[Mode::Standalone], Config::default(), async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        slow_down_entries(fleet, 1, ms(5));
        let start = fleet.world.elapsed();
        let cancel = async {
            for _ in 0..4 {
                select(
                    pin!(join_all((0..300).map(|_| leader.write(1)))),
                    pin!(fleet.world.let_pass(4 * TICK)),
                )
                .await;
            }
        };
        let call = async |number: u64| {
            while fleet.world.elapsed() < start + ms(20_000) {
                if let Err(error) = leader.write(1).await {
                    assert!(fleet.world.elapsed() < start + ms(17_000), "{error}");
                    fleet.world.let_pass(TICK + ms(number)).await;
                }
            }
        };
        join(cancel, join_all((0..80).map(call))).await;
    });
}

#[test]
fn stream_has_no_gap_while_other_callers_are_rejected() {
    with_defaults(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        let (burst, calls) = (Burst { call: Call::Write(ms(1500)), ..BURST }, Arc::<Mutex<Calls>>::default());
        let import = async {
            while calls.lock().unwrap().rejected.is_empty() {
                fleet.world.let_pass(TICK).await;
            }
            assert!(leader.write_stream(vec![1; 200]).all(async |outcome| outcome.is_ok()).await);
        };
        let import = fleet.within(burst.time, "the stream", import);
        join(burst.offer(fleet, fleet.world.elapsed(), &calls), import).await;
    });
}

/// A smaller window would not shorten these delays, so it would only reject writes.
#[test]
fn slow_fsync_and_distant_peers_are_no_overload() {
    for (fsync_ms, one_way_ms) in [(700, 1), (0, 150)] {
        with_defaults(async |fleet| {
            fleet.bootstrap(1, &VOTERS).await.write(1).await.unwrap();
            fleet.network.set_faults(delay(one_way_ms));
            VOTERS.iter().for_each(|id| fleet.replica(1, *id).unwrap().log_faults.slow_down(ms(fsync_ms)));
            let (burst, calls) = (BURST, Arc::<Mutex<Calls>>::default());
            let start = fleet.world.elapsed();
            for _ in 0..100 {
                (0..10).for_each(|_| burst.spawn_write(fleet, fleet.live(1, 1).unwrap(), &calls));
                fleet.world.let_pass(TICK).await;
            }
            let last = calls.lock().unwrap().rejected.last().map(|at| *at - start);
            assert!(
                last < Some(RECOVERY),
                "{:?}, fsync of {fsync_ms} ms: rejected after {last:?}",
                fleet.mode
            );
        });
    }
}

#[test]
fn sudden_burst_on_a_fast_cluster_is_not_rejected() {
    with_defaults(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        assert!(join_all((0..2000).map(|_| leader.try_write(1))).await.iter().all(Result::is_ok));
    });
}

#[test]
fn few_cancellations_in_a_stall_reject_no_other_caller() {
    with_defaults(async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        let store = fleet.replica(1, 1).unwrap().apply_faults;
        store.stall();
        let cancel = async {
            fleet.world.let_pass(ms(700)).await;
            let impatient = join_all((0..3).map(|_| leader.write(1)));
            select(Box::pin(impatient), Box::pin(fleet.world.let_pass(ms(10)))).await;
            fleet.world.let_pass(ms(1500)).await;
            store.release();
        };
        let (results, ()) = join(join_all((0..1000).map(|_| leader.write(1))), cancel).await;
        assert!(results.iter().all(Result::is_ok));
    });
}

/// Callers that wait for their responses cannot build a backlog. They all call again when the stall ends.
#[test]
fn stall_after_prompt_writes_rejects_no_closed_loop_caller() {
    for (callers, bytes) in [(4, 256 << 10), (64, 4 << 10), (200, 100)] {
        for (stall_ms, stalls_apply) in [(300, true), (500, false), (2000, true), (3000, false)] {
            with_defaults(async |fleet| {
                let leader = fleet.bootstrap(1, &VOTERS).await;
                leader.write(1).await.unwrap();
                fleet.network.set_faults(delay(10));
                let replicas = VOTERS.map(|id| fleet.replica(1, id).unwrap());
                let stores = replicas.map(|it| if stalls_apply { it.apply_faults } else { it.log_faults });
                let end = fleet.world.elapsed() + ms(stall_ms) + 5 * TICK;
                let stall = async {
                    fleet.world.let_pass(2 * TICK).await;
                    stores.iter().for_each(StoreFaults::stall);
                    fleet.world.let_pass(ms(stall_ms)).await;
                    stores.iter().for_each(StoreFaults::release);
                };
                let call = async |_| {
                    while fleet.world.elapsed() < end {
                        let context = (fleet.mode, callers, stall_ms);
                        assert_eq!(leader.check_load(), Ok(()), "{context:?}");
                        leader.write(bytes).await.unwrap();
                    }
                };
                join(stall, join_all((0..callers).map(call))).await;
            });
        }
    }
}

/// The limit in bytes keeps each write in flight short, so only the queue shows the overload.
#[test]
fn checked_writes_are_rejected_if_a_small_byte_limit_is_the_bottleneck() {
    let config = Config { command_bytes_max: 1000, uncommitted_bytes_max: 2000, ..Config::default() };
    simulate(&[Mode::Standalone], config, async |fleet| {
        let leader = fleet.bootstrap(1, &VOTERS).await;
        leader.write(1).await.unwrap();
        fleet.network.set_faults(delay(25));
        let (burst, calls) = (Burst { call: Call::Checked, ..BURST }, Arc::<Mutex<Calls>>::default());
        for _ in 0..100 {
            (0..30).for_each(|_| burst.spawn_write(fleet, leader.clone(), &calls));
            fleet.world.let_pass(TICK).await;
        }
        let Calls { written, rejected, .. } = &*calls.lock().unwrap();
        assert!(!rejected.is_empty());
        let latency = written.iter().map(|(began, ended)| *ended - *began).max();
        assert!(latency.unwrap() < ms(2000), "a write took {latency:?}");
    });
}
