//! What a seed draws. Times are in seconds.

use std::ops::Range;

use fastrand::Rng;

use crate::liveness::fleet::Mode;

/// The drawn speeds hold in this period, unless they pass sooner. Otherwise the stores are fast, and the
/// links wide.
pub(super) const SLOW: Range<f64> = 2.0..62.0;

/// How long a passing fault lasts.
const PASSING: Range<f64> = 5.0..20.0;

/// What distance adds to a round trip.
const DISTANCE: Range<f64> = 0.02..0.1;

/// The longest fsync. A write may wait for two, which must stay within the stall timeout.
pub(super) const FSYNC_MAX: f64 = 2.0;

/// The thinnest link of equal nodes, in bytes per second.
const BANDWIDTH_MIN: f64 = 250_000.0;

/// The links of a node that alone has thin ones.
const THIN: Range<f64> = 100_000.0..1_000_000.0;

/// The size of an ordinary command.
const BYTES: Range<f64> = 100.0..50_000.0;

/// With mixed sizes, one command in this many is this many times as large and as costly.
pub(super) const RARE: u64 = 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) mode: Mode,
    /// Node 1 leads at first.
    pub(super) voters: u64,
    pub(super) speed: Speed,
    pub(super) slow_node: Option<(u64, Speed)>,
    /// Whether the stores of the last voter stay fast.
    pub(super) has_fast_standby: bool,
    pub(super) slow_until: f64,
    /// Whether the times of fsync have a Pareto tail: one in 100 takes 22 times as long.
    pub(super) has_tail: bool,
    pub(super) round_trip: f64,
    /// That of the last voter's links, if it is distant. The election timeout is then ten of these.
    pub(super) far_round_trip: Option<f64>,
    /// Of each link, in bytes per second.
    pub(super) bandwidth: f64,
    pub(super) stall: Option<Stall>,
    /// This many calls begin in each `period`. In a closed loop, that is a caller's mean pause.
    pub(super) burst: u64,
    pub(super) period: f64,
    pub(super) is_closed_loop: bool,
    pub(super) bytes: u64,
    pub(super) has_mixed_sizes: bool,
    pub(super) method: Method,
    pub(super) route: Route,
    pub(super) timeout: f64,
    /// Whether a caller retries after `Busy`.
    pub(super) retries: bool,
    /// Whether the load is made to use the whole capacity.
    pub(super) is_steady_overload: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Speed {
    pub(super) fsync: f64,
    /// The time of each call of `apply`, and the further time for each ordinary command.
    pub(super) call: f64,
    pub(super) command: f64,
    /// Of its outgoing links, if they are thinner than the others.
    pub(super) bandwidth: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) at: f64,
    pub(super) time: f64,
    pub(super) is_of_log: bool,
    /// `None` means all nodes.
    pub(super) node: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Method {
    Write,
    TryWrite,
    /// `check_load` and then `write`, as a server does.
    Checked,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Leader,
    Follower,
    /// Node 1, whichever node leads.
    First,
    /// All nodes in turn, except a slow follower.
    All,
}

/// Each order of magnitude is equally likely.
fn between(random: &mut Rng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(random.f64())
}

fn one_of<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

impl Plan {
    /// Any speed, and any load from a thousandth of the capacity to three times it.
    pub(super) fn equally_slow(random: &mut Rng) -> Self {
        Self::draw(random, FSYNC_MAX, 1.0)
    }

    /// One node has a slower disk or state machine, by any factor. The others can elect a leader.
    pub(super) fn one_slow(random: &mut Rng) -> Self {
        let plan = Self::draw(random, 0.02, 0.02);
        let mut speed = plan.speed;
        match random.u8(..3) {
            0 => speed.fsync += between(random, 0.005, FSYNC_MAX - speed.fsync),
            1 => speed.call += between(random, 0.005, 1.0),
            _ => speed.command += between(random, 0.1, 10.0) / plan.rate(),
        }
        Self { slow_node: Some((one_of(random, &[1, 1, 1, plan.voters]), speed)), ..plan }
    }

    /// One node has thinner links, by any factor. Its load is from a third of their bandwidth to ten times
    /// it.
    pub(super) fn thin_links(random: &mut Rng) -> Self {
        let mut plan = Self::draw(random, 0.02, 0.02);
        let thin = between(random, THIN.start, THIN.end);
        plan.bytes = ((thin * between(random, 0.3, 10.0) / plan.rate()) as u64).min(BYTES.end as u64);
        plan.bandwidth = BANDWIDTH_MIN.max(thin * between(random, 1.0, 1000.0));
        let speed = Speed { bandwidth: Some(thin), ..plan.speed };
        Self { slow_node: Some((one_of(random, &[1, 1, 1, plan.voters]), speed)), ..plan }
    }

    /// A steady load of 2 or 10 times what the state machines or the links can do.
    pub(super) fn overloaded(random: &mut Rng) -> Self {
        let mut plan = Self::draw(random, 0.1, 0.02);
        (plan.stall, plan.is_closed_loop, plan.retries) = (None, false, false);
        (plan.period, plan.timeout) = (between(random, 0.05, 0.2), between(random, 5.0, 10.0));
        let factor = one_of(random, &[2.0, 10.0]);
        plan.burst = (factor * between(random, 30.0, 70.0) * plan.period).ceil() as u64;
        let (limit, spare) = (plan.rate() / factor, between(random, 2.0, 1000.0));
        let (of_apply, of_links) = one_of(random, &[(limit, limit * spare), (limit * spare, limit)]);
        plan.bytes = plan.bytes.max((BANDWIDTH_MIN / of_links) as u64);
        (plan.speed.command, plan.bandwidth) = (1.0 / of_apply, of_links * plan.bytes as f64);
        Self { is_steady_overload: true, ..plan }
    }

    /// The stores slow down at the site of a few callers, who write in a loop. Those of a distant standby do
    /// not.
    pub(super) fn fast_standby(random: &mut Rng) -> Self {
        let (plan, time) = (Self::draw(random, 0.02, 0.02), between(random, 0.03, 1.0));
        let fast = Speed::default();
        Self {
            speed: one_of(random, &[Speed { fsync: time, ..fast }, Speed { call: time, ..fast }]),
            has_fast_standby: true,
            round_trip: 0.002,
            far_round_trip: Some(between(random, DISTANCE.start, DISTANCE.end)),
            burst: random.u64(1..=4),
            period: 0.02,
            is_closed_loop: true,
            route: Route::First,
            timeout: 10.0,
            ..plan
        }
    }

    /// Gives one plan in three a distant voter, and lets the faults of one in three pass.
    pub(super) fn varied(mut self, random: &mut Rng) -> Self {
        if random.u8(..3) == 0 {
            self.far_round_trip = Some(self.round_trip + between(random, DISTANCE.start, DISTANCE.end));
        }
        if random.u8(..3) == 0 && !self.is_steady_overload {
            self.slow_until = SLOW.start + between(random, PASSING.start, PASSING.end);
            self.stall = self.stall.filter(|stall| stall.at + stall.time < self.slow_until);
        }
        self
    }

    fn draw(random: &mut Rng, fsync_max: f64, call_max: f64) -> Self {
        let is_closed_loop = random.u8(..4) == 0;
        let period = between(random, if is_closed_loop { 0.1 } else { 0.04 }, 3.0);
        let (fsync, voters) = (between(random, 0.0001, fsync_max), one_of(random, &[3, 3, 3, 5]));
        let call = if random.bool() { between(random, 0.0001, call_max) } else { 0.0 };
        let stall = Stall {
            at: between(random, 5.0, 25.0),
            time: between(random, 0.2, 3.0),
            is_of_log: random.bool(),
            node: {
                let node = random.u64(1..=voters);
                random.bool().then_some(node)
            },
        };
        let mut plan = Self {
            seed: random.u64(..),
            mode: one_of(random, &[Mode::Hosted, Mode::Standalone]),
            voters,
            speed: Speed { fsync, call, ..Speed::default() },
            slow_node: None,
            has_fast_standby: false,
            slow_until: SLOW.end,
            has_tail: random.bool(),
            round_trip: between(random, 0.0001, 0.05),
            far_round_trip: None,
            bandwidth: 0.0,
            stall: random.bool().then_some(stall),
            burst: (between(random, 10.0, 300.0) * period).ceil() as u64,
            period,
            is_closed_loop,
            bytes: between(random, BYTES.start, BYTES.end) as u64,
            has_mixed_sizes: random.u8(..3) == 0,
            method: one_of(random, &[Method::Write, Method::Write, Method::TryWrite, Method::Checked]),
            route: one_of(random, &[Route::Leader, Route::Leader, Route::Follower, Route::All]),
            timeout: between(random, 1.0, 20.0),
            retries: true,
            is_steady_overload: false,
        };
        plan.speed.command = between(random, 0.001, 3.0) / plan.rate();
        plan.bandwidth = (plan.rate() * plan.bytes as f64 / between(random, 0.001, 3.0)).max(BANDWIDTH_MIN);
        plan
    }

    /// The speed of node `id` while it is slow.
    pub(super) fn speed_of(&self, id: u64) -> Speed {
        match self.slow_node {
            Some((slow, speed)) if slow == id => speed,
            _ if self.has_fast_standby && id == self.voters => Speed::default(),
            _ => self.speed,
        }
    }

    /// Whether another voter is faster than the first leader.
    pub(super) fn has_slow_leader(&self) -> bool {
        self.has_fast_standby || self.slow_node.is_some_and(|(id, _)| id == 1)
    }

    /// The most load that the callers offer, in ordinary commands per second.
    fn rate(&self) -> f64 {
        let weight = if self.has_mixed_sizes { 2.0 - 1.0 / RARE as f64 } else { 1.0 };
        weight * self.burst as f64 / self.period
    }

    /// That of the first leader, in bytes per second.
    pub(super) fn capacity(&self) -> f64 {
        let speed = self.speed_of(1);
        speed.bandwidth.unwrap_or(self.bandwidth).min(self.bytes as f64 / speed.command)
    }
}
