//! Runs a plan. Runs of one plan get the same arrivals, and the same disk speed at each time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use fastrand::Rng;
use futures::future::{Either, join, select};
use futures::{StreamExt, stream};
use openconsensus::{HealthFault, Raft, Term, Tuning, WriteError};
use openconsensus_tests::LinkFaults;
use openconsensus_tests::sim_runtime::Sim;

use super::plan::{FSYNC_MAX, Method, Plan, RARE, Route, SLOW, Speed};
use crate::liveness::fleet::{Counter, Fleet};

/// Calls begin until then, in seconds.
const END: f64 = SLOW.end + 5.0;
const TICK: f64 = 0.05;
/// The pause before a retry doubles within this range.
const PAUSE: Range<f64> = 0.05..1.0;

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) calls: Vec<Call>,
    /// Each leader, its term, and when it began.
    pub(super) leaders: Vec<(u64, Term, f64)>,
    /// What each node has said of itself.
    pub(super) faults: BTreeSet<(u64, HealthFault)>,
    /// When all nodes had applied the entries of the slow period.
    pub(super) applied_at: f64,
}

pub(super) struct Call {
    pub(super) began: f64,
    pub(super) ended: f64,
    pub(super) bytes: u64,
    pub(super) is_ok: bool,
    /// When it last got `Busy`.
    pub(super) rejected_at: Option<f64>,
}

impl Outcome {
    pub(super) fn successes(&self, period: Range<f64>) -> usize {
        self.successes_within(period, f64::INFINITY)
    }

    pub(super) fn successes_within(&self, period: Range<f64>, time: f64) -> usize {
        let in_period = self.calls.iter().filter(|call| call.is_ok && period.contains(&call.ended));
        in_period.filter(|call| call.ended - call.began <= time).count()
    }
}

struct Run<'a> {
    plan: &'a Plan,
    fleet: &'a Fleet,
    nodes: Vec<Raft<Counter>>,
    start: Duration,
    leader: Cell<u64>,
    outcome: RefCell<Outcome>,
}

pub(super) fn run(plan: &Plan, tuning: Tuning) -> Outcome {
    let sim = Sim::new(plan.seed);
    sim.run(async {
        let fleet = &start(&sim, plan, tuning).await;
        let nodes = (1..=plan.voters).map(|id| fleet.live(1, id).unwrap()).collect();
        let run =
            Run { plan, fleet, nodes, start: sim.elapsed(), leader: 1.into(), outcome: RefCell::default() };
        join(run.supervise(), run.offer()).await;
        run.outcome.into_inner()
    })
}

async fn start(sim: &Sim, plan: &Plan, tuning: Tuning) -> Fleet {
    let mut fleet = Fleet::with_two_lanes(sim, plan.mode, tuning).await;
    if let Some(far) = plan.far_round_trip {
        fleet.config.election_timeout_ms = seconds(10.0 * far).as_millis() as u64;
        for machine in 1..=plan.voters {
            fleet.restart(machine).await;
        }
    }
    fleet.bootstrap(1, &Vec::from_iter(1..=plan.voters)).await.write(1).await.unwrap();
    let link = |round_trip: f64| {
        let delay = seconds(round_trip / 2.0);
        LinkFaults { delay: delay..delay, ..LinkFaults::default() }
    };
    for lane in fleet.lanes() {
        lane.set_faults(link(plan.round_trip));
        let Some(far) = plan.far_round_trip else { continue };
        for (from, to) in (1..plan.voters).flat_map(|id| [(id, plan.voters), (plan.voters, id)]) {
            lane.set_link_faults(from, to, link(far));
        }
    }
    fleet
}

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

impl Run<'_> {
    fn now(&self) -> f64 {
        (self.fleet.world.elapsed() - self.start).as_secs_f64()
    }

    async fn let_pass(&self, time: f64) {
        self.fleet.world.let_pass(seconds(time)).await;
    }

    /// Ends at a tick, so that the calls of a tick share their messages. That makes a run much cheaper.
    async fn pause(&self, time: f64) {
        let end = seconds(((self.now() + time) / TICK).ceil() * TICK);
        self.fleet.world.let_pass((self.start + end).saturating_sub(self.fleet.world.elapsed())).await;
    }

    /// Sets the speeds, and records the state of the nodes.
    async fn supervise(&self) {
        let (mut random, mut backlog_end) = (Rng::with_seed(self.plan.seed), 0);
        let (mut disks, mut links) = (vec![0.0; self.nodes.len()], self.plan.slow_until);
        while self.now() < END {
            // Like a long fsync, the messages of the slow period outlast it.
            if self.now() < self.plan.slow_until + TICK {
                links = links.max(self.now() + self.fleet.bulk.as_ref().unwrap().backlog().as_secs_f64());
            }
            let is_slow = self.now() < disks.iter().copied().fold(links, f64::max);
            for ((id, node), busy_until) in (1..).zip(&self.nodes).zip(&mut disks) {
                self.set_speed(id, busy_until, &mut random);
                let (metrics, outcome) = (node.metrics().latest(), &mut *self.outcome.borrow_mut());
                outcome.faults.extend(node.metrics().health().own().fault.map(|fault| (id, fault)));
                if is_slow {
                    backlog_end = metrics.last.index.max(backlog_end);
                }
                if is_slow || metrics.applied.index < backlog_end {
                    outcome.applied_at = self.now() + TICK;
                }
                if metrics.leader == Some(id)
                    && outcome.leaders.last().is_none_or(|last| last.1 < metrics.term)
                {
                    outcome.leaders.push((id, metrics.term, self.now()));
                    self.leader.set(id);
                }
            }
            self.let_pass(TICK).await;
        }
    }

    /// A long fsync delays every write that begins before `busy_until`, so that no run escapes it by luck.
    fn set_speed(&self, id: u64, busy_until: &mut f64, random: &mut Rng) {
        let (plan, replica, now) = (self.plan, self.fleet.replica(1, id).unwrap(), self.now());
        let own = plan.speed_of(id);
        let (speed, bandwidth) = if (SLOW.start..plan.slow_until).contains(&now) {
            (own, own.bandwidth.unwrap_or(plan.bandwidth))
        } else {
            (Speed::default(), 1e9)
        };
        let tail = if plan.has_tail { (1.0 - random.f64()).powf(-1.0 / 1.5) } else { 1.0 };
        if *busy_until <= now {
            *busy_until = now + FSYNC_MAX.min(speed.fsync * tail);
        }
        let (mut fsync, mut call) = (speed.fsync.max(*busy_until - now), speed.call);
        if let Some(stall) = plan.stall.filter(|it| it.at <= now && it.node.is_none_or(|node| node == id)) {
            let time = if stall.is_of_log { &mut fsync } else { &mut call };
            *time = time.max(stall.at + stall.time - now);
        }
        replica.log_faults.slow_down(seconds(fsync));
        replica.apply_faults.slow_down(seconds(call));
        *replica.count.byte_seconds.lock().unwrap() =
            Some((speed.command / plan.bytes as f64, self.fleet.world.any()));
        let bulk = self.fleet.bulk.as_ref().unwrap();
        (1..=plan.voters).for_each(|to| bulk.set_link_bandwidth(id, to, bandwidth as u64));
    }

    async fn offer(&self) {
        let plan = self.plan;
        let random = |caller: u64| Rng::with_seed(plan.seed ^ caller).fork();
        if plan.is_closed_loop {
            let call_again = async |caller| {
                let mut random = random(caller);
                while self.now() < END {
                    self.pause(2.0 * plan.period * random.f64()).await;
                    self.call(random.fork()).await;
                }
            };
            return stream::iter(0..plan.burst).for_each_concurrent(None, call_again).await;
        }
        let bursts = stream::iter(0..(END / plan.period) as u64).then(async |burst| {
            self.let_pass(if burst == 0 { 0.0 } else { plan.period }).await;
            stream::iter(burst * plan.burst..(burst + 1) * plan.burst)
        });
        bursts.flatten().for_each_concurrent(None, |caller| self.call(random(caller))).await;
    }

    async fn call(&self, mut random: Rng) {
        let (plan, began, mut rejected_at) = (self.plan, self.now(), None);
        let bytes = plan.bytes * if plan.has_mixed_sizes && random.u64(..RARE) == 0 { RARE } else { 1 };
        let attempts = async {
            let mut pause = PAUSE.start;
            loop {
                match self.attempt(bytes, &mut random).await {
                    Ok(_) => return true,
                    Err(WriteError::Unknown { .. }) => return false,
                    Err(WriteError::Busy { .. }) => rejected_at = Some(self.now()),
                    Err(WriteError::NotLeader { .. } | WriteError::Transferring | WriteError::Dropped) => {}
                    Err(error) => panic!("{error}; {plan:?}"),
                }
                if !plan.retries {
                    return false;
                }
                self.pause(pause * (0.5 + random.f64())).await;
                pause = PAUSE.end.min(2.0 * pause);
            }
        };
        let is_ok = matches!(
            select(pin!(attempts), pin!(self.let_pass(plan.timeout))).await,
            Either::Left((true, _))
        );
        self.outcome.borrow_mut().calls.push(Call { began, ended: self.now(), bytes, is_ok, rejected_at });
    }

    async fn attempt(&self, bytes: u64, random: &mut Rng) -> Result<u64, WriteError<Counter>> {
        let (plan, leader) = (self.plan, self.leader.get());
        let mut followers = (1..=plan.voters)
            .filter(|id| *id != leader && plan.slow_node.is_none_or(|(slow, _)| slow != *id));
        let id = match plan.route {
            Route::Leader => None,
            Route::Follower => followers.next(),
            Route::First => Some(1),
            Route::All => followers.nth(random.usize(..plan.voters as usize)),
        };
        let node = &self.nodes[id.unwrap_or(leader) as usize - 1];
        if plan.method == Method::Checked {
            node.check_load()?;
        }
        if plan.method == Method::TryWrite { node.try_write(bytes).await } else { node.write(bytes).await }
    }
}
