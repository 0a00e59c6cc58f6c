//! Bounds what snapshots take of a node, or of all nodes of a host together: how many travel at a time, and how fast.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::clock::{Clock, reached};
use crate::config::Tuning;
use crate::sync::lock;
use crate::type_config::TypeConfig;

/// What the snapshots of a node share, or those of all nodes of a host.
pub(crate) struct Traffic<C: TypeConfig> {
    pub(crate) sending: Arc<Turns<C>>,
    pub(crate) installing: Arc<Turns<C>>,
    /// Until when the bytes that have gone through take all that may.
    taken_until: Mutex<Option<Instant>>,
}

impl<C: TypeConfig> Default for Traffic<C> {
    fn default() -> Self {
        let turns = || Arc::new(Turns { queue: Mutex::default() });
        Self { sending: turns(), installing: turns(), taken_until: Mutex::default() }
    }
}

impl<C: TypeConfig> Traffic<C> {
    /// When so many bytes may go on. They stand behind all those for which this was asked before.
    pub(crate) fn pass(&self, now: Instant, bytes: usize, tuning: &Tuning) -> Instant {
        let Some(bytes_per_second) = tuning.snapshot_bytes_per_second_max else { return now };
        let mut taken_until = lock(&self.taken_until);
        let at = taken_until.map_or(now, |until| until.max(now));
        *taken_until = Some(at + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64));
        at
    }
}

/// Lets only so many do something at a time: in the order in which they have come, but that nobody waits for those whose host has
/// its share already.
pub(crate) struct Turns<C: TypeConfig> {
    queue: Mutex<Queue<C>>,
}

struct Queue<C: TypeConfig> {
    /// With which host each of those has to do whose turn it is.
    under_way: Vec<C::NodeId>,
    waiting: VecDeque<Waiting<C>>,
}

struct Waiting<C: TypeConfig> {
    host: C::NodeId,
    /// The limits of the node that waits: nodes of one host may be given others while they run.
    tuning: Tuning,
    turn: oneshot::Sender<Turn<C>>,
}

/// It is somebody's turn until this is dropped.
pub(crate) struct Turn<C: TypeConfig> {
    turns: Arc<Turns<C>>,
    host: C::NodeId,
}

impl<C: TypeConfig> Default for Queue<C> {
    fn default() -> Self {
        Self { under_way: Vec::new(), waiting: VecDeque::new() }
    }
}

impl<C: TypeConfig> Turns<C> {
    /// Waits for a turn to do something with a host. Whoever drops the future leaves the queue.
    pub(crate) async fn wait(self: &Arc<Self>, host: C::NodeId, tuning: Tuning) -> Turn<C> {
        let (turn, turned) = oneshot::channel();
        lock(&self.queue).waiting.push_back(Waiting { host, tuning, turn });
        self.call_next();
        turned.await.expect("only those leave the queue who are called, or wait no more")
    }

    /// Calls everybody whose turn it is.
    fn call_next(self: &Arc<Self>) {
        loop {
            let called = lock(&self.queue).next();
            let Some(Waiting { host, turn, .. }) = called else { return };
            // Whoever has gone in this moment drops it, and thereby calls the next one.
            drop(turn.send(Turn { turns: self.clone(), host }));
        }
    }
}

impl<C: TypeConfig> Queue<C> {
    fn next(&mut self) -> Option<Waiting<C>> {
        self.waiting.retain(|waiting| !waiting.turn.is_canceled());
        let under_way = &self.under_way;
        let has_room = |Waiting { host, tuning, .. }: &Waiting<C>| {
            let with_host = under_way.iter().filter(|other| *other == host).count() as u64;
            (under_way.len() as u64) < tuning.snapshots_max && with_host < tuning.snapshots_per_peer_max
        };
        let place = self.waiting.iter().position(has_room)?;
        let called = self.waiting.remove(place)?;
        self.under_way.push(called.host);
        Some(called)
    }
}

impl<C: TypeConfig> Turn<C> {
    /// Runs `transfer`, and passes the turn on early if `progress` stays the same for `snapshot_progress_timeout_ms`. Hung groups
    /// could otherwise hold all turns of a host.
    pub(crate) async fn hold_for<T, P: PartialEq>(
        self,
        transfer: impl Future<Output = T>,
        clock: &dyn Clock,
        tuning: &Tuning,
        progress: impl Fn() -> P,
    ) -> T {
        const SAMPLES: u32 = 8;
        let interval = Duration::from_millis(tuning.snapshot_progress_timeout_ms) / SAMPLES;
        let mut transfer = pin!(transfer.fuse());
        let (mut seen, mut unchanged) = (progress(), 0);
        while unchanged < SAMPLES {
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
}

impl<C: TypeConfig> Drop for Turn<C> {
    fn drop(&mut self) {
        {
            let under_way = &mut lock(&self.turns.queue).under_way;
            let place = under_way.iter().position(|host| *host == self.host);
            under_way.swap_remove(place.expect("a turn is under way until it is dropped"));
        }
        self.turns.call_next();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use super::*;
    use crate::testing::{U64, start};

    type Waits = Pin<Box<dyn Future<Output = Turn<U64>>>>;

    fn wait(turns: &Arc<Turns<U64>>, host: u64) -> Waits {
        let tuning = Tuning { snapshots_max: 3, snapshots_per_peer_max: 2, ..Tuning::default() };
        let turns = turns.clone();
        Box::pin(async move { turns.wait(host, tuning).await })
    }

    #[test]
    fn turns_come_in_order_and_nobody_waits_for_those_whose_host_has_its_share() {
        let turns = Traffic::default().sending;
        let mut waiting: Vec<Waits> = [7, 7, 7, 7, 8, 9].map(|host| wait(&turns, host)).into();
        let mut called = || -> Vec<_> { waiting.iter_mut().map(|waits| waits.now_or_never()).collect() };
        let mut first = called();
        let is_called = |turns: &[Option<Turn<U64>>]| turns.iter().map(Option::is_some).collect::<Vec<_>>();
        assert_eq!(
            is_called(&first),
            [true, true, false, false, true, false],
            "two to host 7, and three in all"
        );
        waiting = waiting
            .drain(..)
            .enumerate()
            .filter(|(n, _)| [2, 3, 5].contains(n))
            .map(|(_, waits)| waits)
            .collect();
        let mut called = || -> Vec<_> { waiting.iter_mut().map(|waits| waits.now_or_never()).collect() };
        // Host 8 is done: the next place is not for host 7, which still has its share.
        first[4] = None;
        let next = called();
        assert_eq!(is_called(&next), [false, false, true]);
        first[0] = None;
        waiting.truncate(2);
        let next: Vec<_> = waiting.iter_mut().map(|waits| waits.now_or_never()).collect();
        assert_eq!(is_called(&next), [true, false], "the one that has waited longer");
    }

    /// Also one who was called in the moment in which it went.
    #[test]
    fn whoever_waits_no_more_holds_nobody_up() {
        let turns = Traffic::default().sending;
        let [first, second] = [0, 1].map(|_| wait(&turns, 7).now_or_never());
        let mut waiting = [0, 1, 2].map(|_| wait(&turns, 7));
        assert!(waiting.iter_mut().all(|waits| waits.now_or_never().is_none()));
        let [called, gone, mut last] = waiting;
        drop(gone);
        drop(first);
        drop(called);
        assert!(last.as_mut().now_or_never().is_some());
        drop(second);
        assert_eq!(lock(&turns.queue).under_way, [0_u64; 0]);
    }

    #[test]
    fn bytes_pass_one_after_the_other_and_no_faster_than_the_limit() {
        let (traffic, start) = (Traffic::<U64>::default(), start());
        let tuning = Tuning { snapshot_bytes_per_second_max: Some(1000), ..Tuning::default() };
        let ms = Duration::from_millis;
        let pass = |at, bytes| traffic.pass(start + at, bytes, &tuning) - start;
        assert_eq!([pass(ms(0), 100), pass(ms(0), 200), pass(ms(50), 1)], [ms(0), ms(100), ms(300)]);
        // What was not used is gone.
        assert_eq!([pass(ms(900), 100), pass(ms(900), 100)], [ms(900), ms(1000)]);
        assert_eq!(traffic.pass(start, 1 << 30, &Tuning::default()), start, "without a limit");
    }
}
