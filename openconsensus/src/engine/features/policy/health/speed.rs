//! Compares the speed of a node's stores with that of its peers.
//!
//! Suppose that the leader's fsyncs take 1 s, and its followers' 10 ms. Load control admits fewer writes, so
//! no backlog builds up, and the leader looks healthy while every write is slow. Only the time of its store
//! calls shows the fault.
//!
//! The driver sums those calls over short *periods*. After a period of long calls, the node asks its peers
//! for their speed, and works out how long they would take for the same calls. Times are in seconds.

mod slow_leader;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::features::policy::{Action, NodeView, Policy, PolicySignal};
use crate::engine::millis;
use crate::message::Speed;
use crate::monitoring::health::HealthFault;
use crate::types::TypeConfig;

/// A peer is *clearly faster* if its time for a call is shorter both by this factor and by these seconds.
const FASTER_FACTOR: f64 = 1.75;
const FASTER_SECONDS: f64 = 0.05;

/// A store is slow once its score reaches this. A period raises the score if a peer was clearly faster, and
/// otherwise lowers it. This many periods last a stall timeout, unless single calls take longer. A period of
/// `apply` raises the score by more if it has lost more time.
const PERIODS: u32 = 8;

/// A period in which a disk keeps pace lowers its score by this much, or by 1 once the disk counts as slow.
/// Equal disks differ often, because the times of fsync have heavy tails.
const FAST_FSYNC_WEIGHT: u32 = 3;

/// A healthy disk writes at least this fast. The large appends of a node that is catching up get time for
/// their size at this rate.
const DISK_BYTES_PER_SECOND: f64 = 32e6;

/// For how many stall timeouts a measurement is valid. An idle node cannot show that it has recovered.
const VALID_TIMEOUTS: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Store {
    /// Amounts are bytes.
    Log,
    /// Amounts are entries. A call of any size takes the time `fixed`.
    Machine { fixed: f64 },
}

/// The totals of one store's calls, which the driver collects.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Period {
    end: Option<Instant>,
    calls: u64,
    amount: u64,
    nanos: u64,
}

impl Period {
    pub(crate) fn new(now: Instant, config: &ValidConfig) -> Self {
        Self { end: Some(now + config.stall_timeout() / PERIODS), ..Self::default() }
    }

    #[inline]
    pub(crate) fn add(&mut self, amount: u64, nanos: u64) {
        self.calls += 1;
        self.amount += amount;
        self.nanos += nanos;
    }

    #[inline]
    pub(crate) fn has_ended(&self, now: Instant) -> bool {
        self.end <= Some(now) && 0 < self.calls
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::engine::features::policy) struct Speeds<C: TypeConfig> {
    /// This node's latest periods, and their moving average.
    latest: Speed,
    average: Speed,
    /// A peer has asked for the fixed time of a call of `apply` in this period.
    is_wanted: bool,
    /// Never set under a driver that does not time its stores.
    is_measured: bool,
    /// Exists from a period of long calls until `valid_until`.
    comparison: Option<Box<Comparison<C>>>,
}

#[derive(Clone, Debug)]
struct Comparison<C: TypeConfig> {
    valid_until: Instant,
    /// Each peer's speed, and until when that is valid.
    peers: BTreeMap<C::NodeId, (Speed, Instant)>,
    log: Record,
    machine: Record,
    /// Rises with time while this node leads and a transfer would pay, and otherwise falls. It was updated at
    /// `timed_at`.
    outpaced_for: Duration,
    timed_at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The mean call of the latest period.
    amount: f64,
    time: f64,
    /// Rises to [`PERIODS`] while a peer is clearly faster, and otherwise falls to 0.
    score: u32,
    /// Set at the highest score, and cleared at the lowest.
    is_slow: bool,
    /// Some peers' speeds were known at the end of that period, and none was clearly higher.
    kept_pace: bool,
}

impl Record {
    /// Updates the score. `periods` is by how much it rises, or 0 if no peer was clearly faster.
    fn count(&mut self, store: Store, periods: u32) {
        let decrease = if matches!(store, Store::Log) && !self.is_slow { FAST_FSYNC_WEIGHT } else { 1 };
        self.score =
            if 0 < periods { PERIODS.min(self.score + periods) } else { self.score.saturating_sub(decrease) };
        self.is_slow = self.score == PERIODS || self.is_slow && 0 < self.score;
    }
}

impl Speed {
    fn of_append(self, bytes: f64) -> f64 {
        f64::from(self.fsync) + bytes / DISK_BYTES_PER_SECOND
    }

    fn of_apply(self, entries: f64) -> f64 {
        f64::from(self.call) + entries * f64::from(self.entry)
    }

    /// Whether this speed is clearly faster than a call of `apply` that took `time`, or than the `fixed` part
    /// of that. The second test is needed near saturation, where a long fixed time makes the calls large, and
    /// is then only a small part of each.
    fn beats_apply(self, entries: f64, time: f64, fixed: f64) -> bool {
        let saved = time - self.of_apply(entries);
        is_clearly_faster(self.of_apply(entries), time)
            || is_clearly_faster(self.of_apply(1.0).max(fixed - saved), fixed)
    }
}

fn is_clearly_faster(peer_time: f64, own_time: f64) -> bool {
    peer_time * FASTER_FACTOR <= own_time && peer_time + FASTER_SECONDS <= own_time
}

impl<C: TypeConfig> Speeds<C> {
    /// The slower of the latest period and the average, so that a peer sees a slowdown at once, and is not
    /// misled by one lucky period.
    fn own(&self) -> Speed {
        let (latest, average) = (self.latest, self.average);
        Speed {
            fsync: latest.fsync.max(average.fsync),
            call: latest.call.max(average.call),
            entry: latest.entry.max(average.entry),
            ..latest
        }
    }

    fn update(&mut self, store: Store, amount: f64, time: f64) {
        let set = |latest: &mut f32, average: &mut f32, time: f64| {
            *latest = time as f32;
            *average += (*latest - *average) / (PERIODS / 2) as f32;
        };
        self.is_measured = true;
        let Self { latest, average, .. } = self;
        match store {
            Store::Log => set(&mut latest.fsync, &mut average.fsync, time),
            Store::Machine { fixed } => {
                // A stall has ended. Its share of the average would hide this node's speed for many periods.
                if f64::from(PERIODS) * time < average.of_apply(amount) {
                    (average.call, average.entry) = (0.0, 0.0);
                }
                set(&mut latest.call, &mut average.call, fixed.min(time));
                set(&mut latest.entry, &mut average.entry, (time - fixed).max(0.0) / amount.max(1.0));
                self.is_wanted = false;
            }
        }
    }

    fn comparison(&self, now: Instant) -> Option<&Comparison<C>> {
        self.comparison.as_deref().filter(|comparison| now < comparison.valid_until)
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.comparison.is_some()
    }

    pub(super) fn average_fsync(&self) -> f32 {
        self.average.fsync
    }

    pub(in crate::engine::features::policy) fn fault(&self, now: Instant) -> Option<HealthFault> {
        let Comparison { log, machine, .. } = self.comparison(now)?;
        log.is_slow.then_some(HealthFault::DiskSlow).or(machine.is_slow.then_some(HealthFault::ApplySlow))
    }
}

impl<C: TypeConfig> Policy<C> {
    /// Judges a period that has ended. An overloaded node always asks for speeds, because the disks of its
    /// peers are a part of its fixed latency.
    #[cold]
    pub(in crate::engine) fn on_period(
        &mut self,
        node: &NodeView<'_, C>,
        store: Store,
        period: Period,
        is_overloaded: bool,
    ) -> Option<Action<C>> {
        let [amount, time] =
            [period.amount as f64, period.nanos as f64 / 1e9].map(|sum| sum / period.calls as f64);
        self.speeds.update(store, amount, time);
        self.speeds.comparison.take_if(|comparison| comparison.valid_until <= node.now);
        let asks = FASTER_SECONDS <= time || is_overloaded && matches!(store, Store::Log);
        if asks {
            let (valid_until, none) =
                (node.now + node.config.stall_timeout() * VALID_TIMEOUTS, Record::default());
            let new = || {
                Box::new(Comparison {
                    valid_until,
                    peers: BTreeMap::new(),
                    log: none,
                    machine: none,
                    outpaced_for: Duration::ZERO,
                    timed_at: node.now,
                })
            };
            self.speeds.comparison.get_or_insert_with(new).valid_until = valid_until;
        }
        let Comparison { peers, log, machine, .. } = self.speeds.comparison.as_deref_mut()?;
        peers.retain(|_, (_, valid_until)| node.now < *valid_until);
        let length = (node.config.stall_timeout() / PERIODS).as_secs_f64();
        let periods = |speed: Speed| match store {
            // The times of fsync have heavy tails, so a long one counts only once.
            Store::Log => is_clearly_faster(speed.of_append(amount), time).into(),
            Store::Machine { fixed } if speed.beats_apply(amount, time, fixed) => {
                let excess = period.calls as f64 * (time - FASTER_FACTOR * speed.of_apply(amount));
                ((excess / length).ceil() as u32).clamp(1, PERIODS / 2)
            }
            Store::Machine { .. } => 0,
        };
        let speeds = node.log.membership().full_voters().filter_map(|id| Some(peers.get(&id)?.0));
        let record = if matches!(store, Store::Log) { log } else { &mut *machine };
        (record.amount, record.time) = (amount, time);
        let periods = speeds.map(periods).max();
        record.kept_pace = periods == Some(0);
        record.count(store, periods.unwrap_or(0));
        let needs_fixed_time = 0 < machine.score;
        self.time_slowness(node);
        asks.then(|| Self::ask_for_speeds(node, needs_fixed_time))
    }

    /// A leader asks the other voters, and a follower its leader.
    fn ask_for_speeds(node: &NodeView<'_, C>, needs_fixed_time: bool) -> Action<C> {
        let peers = match node.as_leader() {
            Some(_) => node.log.membership().all_voters().filter(|id| *id != node.id).collect(),
            None => node.leader().into_iter().collect(),
        };
        Action::Broadcast(peers, PolicySignal::SpeedRequest { needs_fixed_time })
    }

    pub(in crate::engine) fn on_speed_request(
        &mut self,
        node: &NodeView<'_, C>,
        from: C::NodeId,
        needs_fixed_time: bool,
    ) -> Option<Action<C>> {
        self.speeds.is_wanted |= needs_fixed_time;
        // A stalled store ends no period, so its speed is out of date.
        let fault = self.own_health(node).fault;
        let is_stalled = matches!(fault, Some(HealthFault::DiskStalled | HealthFault::ApplyStalled));
        (self.speeds.is_measured && !is_stalled).then(|| {
            // A long call that is still in flight shows only in the delay.
            let (own, delay) = (self.speeds.own(), self.apply_delay.current(node.now).as_secs_f32());
            let expected = own.entry * node.log.committed().saturating_sub(node.log.applied().index) as f32;
            let (call, has_paused_elections) = (own.call.max(delay - expected), node.has_paused_elections);
            Action::Signal(from, PolicySignal::Speed(Speed { call, has_paused_elections, ..own }))
        })
    }

    pub(in crate::engine) fn on_speed(&mut self, from: C::NodeId, speed: Speed) {
        if let Some(comparison) = &mut self.speeds.comparison {
            comparison.peers.insert(from, (speed, comparison.valid_until));
        }
    }

    /// Whether all other full voters have shown that they would have `fault` too.
    pub(in crate::engine::features::policy) fn keeps_pace(
        &self,
        node: &NodeView<'_, C>,
        fault: HealthFault,
    ) -> bool {
        self.speeds.comparison(node.now).is_some_and(|it| {
            let is_no_faster = |(speed, _): &(Speed, _)| {
                // Since then the peer may have moved on to cheaper commands.
                it.machine.kept_pace || !is_clearly_faster(speed.of_apply(it.machine.amount), it.machine.time)
            };
            let mut others = node.log.membership().full_voters().filter(|id| *id != node.id);
            // One long fsync proves nothing.
            let may_be_equal =
                fault == HealthFault::ApplySlow || fault == HealthFault::DiskSlow && it.log.score <= 1;
            may_be_equal && others.all(|id| it.peers.get(&id).is_some_and(is_no_faster))
        })
    }

    /// Whether an election could succeed. Without pre-vote, it needs two fsyncs in a row within its timeout.
    pub(in crate::engine::features::policy) fn can_elect(&self, node: &NodeView<'_, C>) -> bool {
        let is_fast =
            |id| 2.0 * self.fsync_of(node, id) <= millis(node.config.election_timeout_ms).as_secs_f32();
        let responds =
            |id| node.peers().and_then(|view| view.condition(id)).is_none_or(|peer| peer.is_active());
        node.config.tuning.pre_vote
            || node.log.membership().all_voters().all(is_fast)
            || node.log.membership().is_quorum(|id| is_fast(id) && responds(id))
    }

    /// Zero if it is unknown, or no call has been long.
    pub(super) fn fsync_of(&self, node: &NodeView<'_, C>, id: C::NodeId) -> f32 {
        let Some(comparison) = self.speeds.comparison(node.now) else { return 0.0 };
        let own = (id == node.id).then(|| self.speeds.own());
        own.or_else(|| Some(comparison.peers.get(&id)?.0)).map_or(0.0, |speed| speed.fsync)
    }

    #[inline]
    pub(in crate::engine) fn is_speed_wanted(&self) -> bool {
        self.speeds.is_wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_that_keeps_pace_in_every_third_period_is_not_slow() {
        let mut record = Record::default();
        [1, 1, 0].repeat(20).into_iter().for_each(|periods| record.count(Store::Log, periods));
        assert!(!record.is_slow);
        (0..PERIODS).for_each(|_| record.count(Store::Log, 1));
        assert!(record.is_slow);
    }
}
