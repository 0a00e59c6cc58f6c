//! What a seed draws. Times are in seconds.

use std::ops::Range;

use fastrand::Rng;

use crate::liveness::fleet::Mode;

/// The drawn speeds hold in this period. Before and after it the stores are fast, and the links wide.
pub(super) const SLOW: Range<f64> = 2.0..62.0;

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
    /// Whether the times of fsync have a Pareto tail: one in 100 takes 22 times as long.
    pub(super) has_tail: bool,
    pub(super) round_trip: f64,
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

    /// One node has thinner links, by any factor. Its load is from a third of their bandwidth to ten times it.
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
        plan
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
            node: Some(random.u64(1..=voters)).filter(|_| random.bool()),
        };
        let mut plan = Self {
            seed: random.u64(..),
            mode: one_of(random, &[Mode::Hosted, Mode::Standalone]),
            voters,
            speed: Speed { fsync, call, ..Speed::default() },
            slow_node: None,
            has_tail: random.bool(),
            round_trip: between(random, 0.0001, 0.05),
            bandwidth: 0.0,
            stall: Some(stall).filter(|_| random.bool()),
            burst: (between(random, 10.0, 300.0) * period).ceil() as u64,
            period,
            is_closed_loop,
            bytes: between(random, BYTES.start, BYTES.end) as u64,
            has_mixed_sizes: random.u8(..3) == 0,
            method: one_of(random, &[Method::Write, Method::Write, Method::TryWrite, Method::Checked]),
            route: one_of(random, &[Route::Leader, Route::Leader, Route::Follower, Route::All]),
            timeout: between(random, 1.0, 20.0),
            retries: true,
        };
        plan.speed.command = between(random, 0.001, 3.0) / plan.rate();
        plan.bandwidth = (plan.rate() * plan.bytes as f64 / between(random, 0.001, 3.0)).max(BANDWIDTH_MIN);
        plan
    }

    /// The same plan with other random times and sizes. Their sum tells a shortfall from chance.
    pub(super) fn repetitions(self) -> impl Iterator<Item = Self> {
        let mut random = Rng::with_seed(self.seed);
        (0..4).map(move |_| Self { seed: random.u64(..), ..self })
    }

    /// Whether only the leader's `apply` stalls, for so long and under such a load that its delay may reach the
    /// stall timeout. It is then slower than the others.
    pub(super) fn leaves_leader_behind(&self) -> bool {
        let is_long = |stall: Stall| stall.node == Some(1) && !stall.is_of_log && 2.0 <= stall.time;
        self.stall.is_some_and(is_long) && 1.0 <= self.speed.command * self.rate()
    }

    /// Whether one node has thinner links, but the others are not twice as fast. It may then keep leading.
    pub(super) fn has_similar_links(&self) -> bool {
        self.slow_node.and_then(|(_, speed)| speed.bandwidth).is_some_and(|thin| self.bandwidth < 2.0 * thin)
    }

    /// The most load that the callers offer, in ordinary commands per second.
    fn rate(&self) -> f64 {
        let weight = if self.has_mixed_sizes { 2.0 - 1.0 / RARE as f64 } else { 1.0 };
        weight * self.burst as f64 / self.period
    }

    /// In bytes per second.
    pub(super) fn capacity(&self) -> f64 {
        self.bandwidth.min(self.bytes as f64 / self.speed.command)
    }
}
