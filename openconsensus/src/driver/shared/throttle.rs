//! Limits the concurrency and bandwidth of the snapshot transfers of a node, or of all nodes on a host.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::config::Tuning;
use crate::message::LARGE_SNAPSHOT_BYTES;
use crate::sync::clock::{Clock, reached};
use crate::sync::lock;
use crate::types::{Membership, TypeConfig};

/// Separate concurrency limits for sending and installing, and one bandwidth limit for both.
pub(crate) struct Throttle<C: TypeConfig> {
    pub(crate) sending: Arc<Semaphore<C>>,
    pub(crate) installing: Arc<Semaphore<C>>,
    /// The time up to which earlier calls have reserved the bandwidth.
    reserved_until: Mutex<Option<Instant>>,
}

impl<C: TypeConfig> Default for Throttle<C> {
    fn default() -> Self {
        let semaphore = || Arc::new(Semaphore { queue: Mutex::default() });
        Self { sending: semaphore(), installing: semaphore(), reserved_until: Mutex::default() }
    }
}

impl<C: TypeConfig> Throttle<C> {
    /// Reserves bandwidth for `bytes` after all earlier reservations. Returns the time at which they may
    /// pass.
    pub(crate) fn reserve(&self, now: Instant, bytes: usize, tuning: &Tuning) -> Instant {
        let Some(bytes_per_second) = tuning.snapshot_bytes_per_second_max else { return now };
        let mut reserved_until = lock(&self.reserved_until);
        let at = reserved_until.map_or(now, |until| until.max(now));
        *reserved_until = Some(at + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64));
        at
    }
}

/// Whether a snapshot is known to be small.
pub(crate) fn is_small(size_bytes: Option<u64>) -> bool {
    size_bytes.is_some_and(|bytes| bytes <= LARGE_SNAPSHOT_BYTES)
}

/// How urgent a transfer is.
#[derive(Clone, Debug)]
pub(crate) struct Priority {
    /// Whether the receiver is a voter.
    pub(crate) is_voter: bool,
    /// On a sending host: whether the group lacks a quorum without the receiver. That may change while the
    /// transfer waits.
    pub(crate) is_needed: Option<Arc<AtomicBool>>,
    /// Whether the snapshot counts as small.
    pub(crate) is_small: bool,
}

impl Priority {
    #[cfg(test)]
    pub(crate) const VOTER: Self = Self { is_voter: true, is_needed: None, is_small: true };

    pub(crate) fn of<C: TypeConfig>(
        membership: &Membership<C>,
        receiver: C::NodeId,
        size_bytes: Option<u64>,
    ) -> Self {
        Self { is_voter: membership.is_voter(receiver), is_needed: None, is_small: is_small(size_bytes) }
    }

    /// Less goes first.
    fn order(&self) -> (bool, bool) {
        (!self.is_needed.as_ref().is_some_and(|it| it.load(Ordering::Relaxed)), !self.is_voter)
    }
}

/// A semaphore with a total limit and a limit per peer host. Permits go first to the voters that a quorum
/// needs, then to other voters, then to the host with the fewest permits, so that slow hosts cannot keep them
/// all, and otherwise in FIFO order. A waiter whose peer is at its limit does not block the waiters after it.
///
/// If learners alone fill a limit, one voter may exceed it. A quorum thus never waits for a slow or hung
/// learner, and no transfer has to be aborted. Likewise, one small snapshot may exceed a limit that large
/// ones fill for minutes.
pub(crate) struct Semaphore<C: TypeConfig> {
    queue: Mutex<Queue<C>>,
}

struct Queue<C: TypeConfig> {
    active: Vec<Active<C>>,
    waiters: VecDeque<Waiter<C>>,
}

/// An outstanding permit.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Active<C: TypeConfig> {
    /// The peer host against whose limit it counts.
    host: Option<C::NodeId>,
    is_voter: bool,
    is_small: bool,
    /// A large snapshot would not have got it.
    is_only_for_small: bool,
}

struct Waiter<C: TypeConfig> {
    host: C::NodeId,
    priority: Priority,
    /// The limits of the waiting node. They can differ between the nodes of a host after `reconfigure`.
    tuning: Tuning,
    permit: oneshot::Sender<Permit<C>>,
}

/// Allows one transfer. Dropping it admits the next waiter.
pub(crate) struct Permit<C: TypeConfig> {
    semaphore: Arc<Semaphore<C>>,
    active: Active<C>,
}

impl<C: TypeConfig> Default for Queue<C> {
    fn default() -> Self {
        Self { active: Vec::new(), waiters: VecDeque::new() }
    }
}

impl<C: TypeConfig> Semaphore<C> {
    /// Waits for a permit for a transfer to or from `host`. Dropping the future leaves the queue.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        host: C::NodeId,
        priority: Priority,
        tuning: Tuning,
    ) -> Permit<C> {
        let (permit, granted) = oneshot::channel();
        lock(&self.queue).waiters.push_back(Waiter { host, priority, tuning, permit });
        self.grant();
        granted.await.expect("a live waiter leaves the queue only with a permit")
    }

    /// Grants a permit to every waiter that the limits allow.
    fn grant(self: &Arc<Self>) {
        loop {
            let granted = lock(&self.queue).next();
            let Some((permit, active)) = granted else { return };
            // If the waiter has just been cancelled, dropping its permit admits the next one.
            drop(permit.send(Permit { semaphore: self.clone(), active }));
        }
    }
}

impl<C: TypeConfig> Queue<C> {
    fn next(&mut self) -> Option<(oneshot::Sender<Permit<C>>, Active<C>)> {
        self.waiters.retain(|waiter| !waiter.permit.is_canceled());
        let admitted =
            self.waiters.iter().enumerate().filter(|(_, it)| self.admits(it, it.priority.is_small));
        let permits_of = |host| self.active.iter().filter(|it| it.host == Some(host)).count();
        let (position, _) = admitted.min_by_key(|(_, it)| (it.priority.order(), permits_of(it.host)))?;
        let waiter = self.waiters.remove(position)?;
        let is_only_for_small = !self.admits(&waiter, false);
        let Waiter { host, priority: Priority { is_voter, is_small, .. }, permit, .. } = waiter;
        let active = Active { host: Some(host), is_voter, is_small, is_only_for_small };
        self.active.push(active);
        Some((permit, active))
    }

    fn admits(&self, Waiter { host, priority, tuning, .. }: &Waiter<C>, is_small: bool) -> bool {
        let has_room = |limit: u64, host: Option<C::NodeId>| {
            let active = || self.active.iter().filter(|it| host.is_none() || it.host == host);
            (active().count() as u64) < limit
                || priority.is_voter && !active().any(|it| it.is_voter)
                || is_small && !active().any(|it| it.is_small)
        };
        has_room(tuning.snapshots_max, None) && has_room(tuning.snapshots_per_peer_max, Some(*host))
    }
}

impl<C: TypeConfig> Permit<C> {
    /// Runs `transfer`. Once `progress` has stayed the same for `snapshot_progress_timeout_ms`, it no longer
    /// counts against the limit of its peer, and after `hung_ms` not at all. Hung groups could otherwise hold
    /// all permits of a host.
    pub(crate) async fn keep_for<T, P: PartialEq>(
        mut self,
        transfer: impl Future<Output = T>,
        clock: &dyn Clock,
        tuning: &Tuning,
        hung_ms: u64,
        progress: impl Fn() -> P,
    ) -> T {
        const SAMPLES: u32 = 8;
        let interval = Duration::from_millis(tuning.snapshot_progress_timeout_ms) / SAMPLES;
        let mut transfer = pin!(transfer.fuse());
        let (mut seen, mut unchanged) = (progress(), 0);
        while interval * unchanged < Duration::from_millis(hung_ms) {
            if unchanged == SAMPLES {
                self.leave_peer();
            }
            select_biased! {
                end = transfer => return end,
                () = pin!(reached(clock, clock.now() + interval).fuse()) => {}
            }
            let before = std::mem::replace(&mut seen, progress());
            unchanged = if before == seen { unchanged + 1 } else { 0 };
        }
        drop(self);
        transfer.await
    }

    /// Records that the snapshot has turned out large. Returns false, and changes nothing, if the permit is
    /// only for a small one.
    pub(crate) fn count_as_large(&mut self) -> bool {
        if self.active.is_only_for_small {
            return false;
        }
        self.update(|active, position| active[position].is_small = false);
        self.active.is_small = false;
        true
    }

    fn leave_peer(&mut self) {
        self.update(|active, position| active[position].host = None);
        self.active.host = None;
    }

    /// Changes this permit's record, and admits the waiters that this allows.
    fn update(&self, change: impl FnOnce(&mut Vec<Active<C>>, usize)) {
        {
            let active = &mut lock(&self.semaphore.queue).active;
            let position = active.iter().position(|permit| *permit == self.active);
            change(active, position.expect("a permit is active until it is dropped"));
        }
        self.semaphore.grant();
    }
}

impl<C: TypeConfig> Drop for Permit<C> {
    fn drop(&mut self) {
        self.update(|active, position| _ = active.swap_remove(position));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use super::*;
    use crate::testing::{U64, start};

    type Acquire = Pin<Box<dyn Future<Output = Permit<U64>>>>;

    fn acquire(semaphore: &Arc<Semaphore<U64>>, host: u64) -> Acquire {
        acquire_as(semaphore, host, Priority::VOTER)
    }

    fn acquire_as(semaphore: &Arc<Semaphore<U64>>, host: u64, priority: Priority) -> Acquire {
        let tuning = Tuning { snapshots_max: 3, snapshots_per_peer_max: 2, ..Tuning::default() };
        let semaphore = semaphore.clone();
        Box::pin(async move { semaphore.acquire(host, priority, tuning).await })
    }

    #[test]
    fn permits_are_fifo_but_skip_peers_at_their_limit() {
        let semaphore = Throttle::default().sending;
        let mut waiters: Vec<Acquire> = [7, 7, 7, 7, 8, 9].map(|host| acquire(&semaphore, host)).into();
        let mut granted = || -> Vec<_> { waiters.iter_mut().map(|waiter| waiter.now_or_never()).collect() };
        let mut first = granted();
        let is_granted =
            |permits: &[Option<Permit<U64>>]| permits.iter().map(Option::is_some).collect::<Vec<_>>();
        assert_eq!(
            is_granted(&first),
            [true, true, false, false, true, false],
            "the limits are two per peer and three in total"
        );
        waiters = waiters
            .drain(..)
            .enumerate()
            .filter(|(n, _)| [2, 3, 5].contains(n))
            .map(|(_, waiter)| waiter)
            .collect();
        let mut granted = || -> Vec<_> { waiters.iter_mut().map(|waiter| waiter.now_or_never()).collect() };
        // Host 8 releases its permit. Host 7 is still at its limit, so host 9 gets it.
        first[4] = None;
        let next = granted();
        assert_eq!(is_granted(&next), [false, false, true]);
        first[0] = None;
        waiters.truncate(2);
        let next: Vec<_> = waiters.iter_mut().map(|waiter| waiter.now_or_never()).collect();
        assert_eq!(is_granted(&next), [true, false], "the older waiter goes first");
    }

    #[test]
    fn host_without_a_permit_overtakes_the_backlog_of_another() {
        let semaphore = Throttle::default().sending;
        let [first, _second, _third] = [7, 7, 8].map(|host| acquire(&semaphore, host).now_or_never());
        let mut waiters = [7, 8, 9].map(|host| acquire(&semaphore, host));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        drop(first);
        let permits = waiters.each_mut().map(|waiter| waiter.now_or_never());
        assert_eq!(permits.each_ref().map(Option::is_some), [false, false, true]);
    }

    #[test]
    fn voters_go_first_and_one_exceeds_a_limit_that_learners_fill() {
        let semaphore = Throttle::default().sending;
        let learner = |host| acquire_as(&semaphore, host, Priority { is_voter: false, ..Priority::VOTER });
        let mut learners = Vec::from([7, 7, 8].map(|host| learner(host).now_or_never().unwrap()));
        let (mut queued, mut second) = (learner(9), acquire(&semaphore, 8));
        assert!(queued.as_mut().now_or_never().is_none());
        let first = acquire(&semaphore, 7).now_or_never().expect("learners fill both limits");
        assert!(second.as_mut().now_or_never().is_none(), "only one voter exceeds the limit");
        learners.truncate(1);
        assert!(queued.as_mut().now_or_never().is_none());
        let _second = second.now_or_never().expect("the voter overtakes the queued learner");
        drop(first);
        assert!(queued.now_or_never().is_some());
    }

    #[test]
    fn voter_that_a_quorum_has_come_to_need_overtakes_the_other_voters() {
        let (semaphore, is_needed) = (Throttle::default().sending, Arc::new(AtomicBool::new(false)));
        let [first, _second] = [0, 1].map(|_| acquire(&semaphore, 7).now_or_never());
        let priority = Priority { is_needed: Some(is_needed.clone()), ..Priority::VOTER };
        let mut waiters = [acquire(&semaphore, 7), acquire_as(&semaphore, 7, priority)];
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        is_needed.store(true, Ordering::Relaxed);
        drop(first);
        let permits = waiters.each_mut().map(|waiter| waiter.now_or_never());
        assert_eq!(permits.map(|permit| permit.is_some()), [false, true]);
    }

    #[test]
    fn one_small_snapshot_exceeds_a_limit_that_large_ones_fill() {
        let semaphore = Throttle::default().sending;
        let large = |host| acquire_as(&semaphore, host, Priority { is_small: false, ..Priority::VOTER });
        let permits = [7, 7, 7, 8, 9].map(|host| large(host).now_or_never());
        assert_eq!(permits.each_ref().map(Option::is_some), [true, true, false, true, false]);
        let [first, second] = [7, 8].map(|host| acquire(&semaphore, host).now_or_never());
        assert!(second.is_none());
        assert!(!first.unwrap().count_as_large(), "it would exceed the limit for minutes");
    }

    /// Also covers a waiter that is cancelled after its permit was granted.
    #[test]
    fn cancelled_waiter_does_not_block_the_queue() {
        let semaphore = Throttle::default().sending;
        let [first, second] = [0, 1].map(|_| acquire(&semaphore, 7).now_or_never());
        let mut waiters = [0, 1, 2].map(|_| acquire(&semaphore, 7));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [granted, cancelled, mut last] = waiters;
        drop(cancelled);
        drop(first);
        drop(granted);
        assert!(last.as_mut().now_or_never().is_some());
        drop(second);
        assert!(lock(&semaphore.queue).active.is_empty());
    }

    #[test]
    fn reservations_respect_the_bandwidth_limit() {
        let (throttle, start) = (Throttle::<U64>::default(), start());
        let tuning = Tuning { snapshot_bytes_per_second_max: Some(1000), ..Tuning::default() };
        let ms = Duration::from_millis;
        let reserve = |at, bytes| throttle.reserve(start + at, bytes, &tuning) - start;
        assert_eq!([reserve(ms(0), 100), reserve(ms(0), 200), reserve(ms(50), 1)], [ms(0), ms(100), ms(300)]);
        // Unused bandwidth does not accumulate.
        assert_eq!([reserve(ms(900), 100), reserve(ms(900), 100)], [ms(900), ms(1000)]);
        assert_eq!(throttle.reserve(start, 1 << 30, &Tuning::default()), start, "the default is unlimited");
    }
}
