//! Reports this host and the regions that it leads to the directory (TiKV's store and region heartbeats), and
//! executes the orders in the response.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc::Receiver;
use futures::future::select;
use openconsensus::{AsyncRuntime, GroupId, RoleName, Standing};

use super::deletion::has_removed;
use super::{Inner, Server, lock};
use crate::directory::Placed;
use crate::order::Order;
use crate::protocol::{Reply, Report, Transport};
use crate::region::Region;
use crate::replicas::Logs;
use crate::scheduler::Condition;
use crate::store::{Replica, View};
use crate::versions::{Locked, Timestamp, from_millis};

/// How often a host reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How often a host scans all its regions even if it has seen no change.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum interval between reports, including triggered ones.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// In an idle store with GC due, the oracle advances this many times per retention period.
const IDLE_TIMESTAMPS_PER_PERIOD: u32 = 30;

/// The reporting state of a region that this host leads or has led.
#[derive(Clone, Debug, Default)]
pub(super) struct LedRegion {
    /// `None` once this host has lost the leadership.
    current: Option<(Placed, Condition)>,
    reported: Option<(Placed, Condition)>,
    has_order: bool,
    /// The region's size when `changed` was last updated.
    bytes: u64,
    /// Timestamps after the first and the last data change that GC has yet to cover.
    changed: Option<(Timestamp, Timestamp)>,
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Tracks which regions this host leads, and deletes replicas whose removal is committed.
    pub(super) async fn watch_groups(self) {
        let mut changes = self.inner.host.changes();
        loop {
            for group in changes.next().await {
                self.inner.has_changed.store(true, Ordering::Relaxed);
                let now = self.observe_group(group);
                let mut led = lock(&self.inner.led);
                match led.get_mut(&group) {
                    Some(led) => led.current = now,
                    None if now.is_some() => {
                        led.insert(group, LedRegion { current: now, ..LedRegion::default() });
                        self.trigger_report();
                    }
                    None => {}
                }
            }
        }
    }

    /// Handles a change of a group. Returns its initial report if this host leads it.
    fn observe_group(&self, group: GroupId) -> Option<(Placed, Condition)> {
        lock(&self.inner.leaderless).remove(&group);
        let raft = self.inner.host.get(group)?;
        let metrics = raft.metrics().latest();
        self.delete_if_removed(group, &metrics);
        let is_removed = metrics.standing == Standing::Removed || has_removed(&metrics.membership, raft.id());
        if metrics.leader.is_none() || is_removed || metrics.fatal.is_some() {
            lock(&self.inner.leaderless).insert(group);
        }
        if metrics.role != RoleName::Leader || metrics.fatal.is_some() {
            return None;
        }
        let region = Region { id: group, ..Region::default() };
        // `build_report` fills in the range and the replicas.
        let placed = Placed { region, replicas: BTreeMap::new(), members_at: 0 };
        let lagging = metrics.membership.membership.learners().collect();
        Some((placed, Condition { leader: raft.id(), term: metrics.term, lagging, ..Condition::default() }))
    }

    /// Makes the report loop send its next report early.
    fn trigger_report(&self) {
        // If the channel is full, a report is already pending.
        let _ = self.inner.report_trigger.clone().try_send(());
    }

    pub(super) async fn report_loop(self, mut triggers: Receiver<()>) {
        let runtime = &self.inner.runtime;
        let (mut are_all, mut was_used) = (true, true);
        let (mut next_scan, mut commits) = (runtime.now(), 0);
        while !self.inner.host.has_stopped() {
            let started = runtime.now();
            let is_due = next_scan <= started;
            if is_due {
                next_scan = started + FULL_SCAN_INTERVAL;
                self.sample_replicas();
                self.complete_bootstrap();
                self.delete_abandoned();
            }
            let has_changed = self.inner.has_changed.swap(false, Ordering::Relaxed);
            let before = std::mem::replace(&mut commits, self.inner.replicas.store().commits());
            // An idle host skips the scan of its regions, so idle regions cost almost nothing.
            let has_leaderless = !lock(&self.inner.leaderless).is_empty();
            let is_quiet =
                !(has_leaderless || are_all || is_due || was_used || has_changed || before != commits);
            are_all = self.report(are_all, is_quiet).await;
            runtime.sleep_until(started + REPORT_INTERVAL_MIN).await;
            let pause = Box::pin(runtime.sleep_until(started + REPORT_INTERVAL));
            select(triggers.next(), pause).await;
            was_used = self.inner.load_tracker.update_rates(runtime.now().saturating_duration_since(started));
        }
    }

    /// Sends a report and executes the response. With `is_quiet`, the report only shows that the host is
    /// alive. Returns whether the next report must list all regions.
    async fn report(&self, are_all: bool, is_quiet: bool) -> bool {
        let Inner { host, client, runtime, .. } = &*self.inner;
        let (report, old_locks) = if is_quiet {
            (self.empty_report(), Vec::new())
        } else {
            let Ok(view) = self.inner.replicas.store().read() else { return are_all };
            self.track_data_changes(&view);
            self.build_report(&view, are_all)
        };
        if host.has_stopped() {
            // A stopped host no longer knows which regions it leads.
            return are_all;
        }
        if !old_locks.is_empty() {
            // The clients of these locks are gone, and no reader has resolved them.
            let client = client.clone();
            runtime.spawn(async move {
                client.resolve(&old_locks).await;
            });
        }
        let reply = self.send_report(&report, &self.evidence(!is_quiet)).await;
        let Some(Reply::Orders { orders, directory, wants_all, over, time, collect_before }) = reply else {
            return true;
        };
        self.inner.time.fetch_max(time, Ordering::Relaxed);
        self.remember_directory(directory).await;
        self.mark_reported(report);
        self.start_gc(self.safe_point(collect_before));
        over.into_iter().for_each(|(group, id)| self.delete(group, id));
        orders.into_iter().for_each(|(group, order)| self.execute(group, order));
        wants_all
    }

    /// Marks the regions whose data has changed as due for GC. While any is due, this requests timestamps,
    /// because the oracle advances only on request and the safe point would stall in an idle store.
    ///
    /// Issuing a timestamp is a write to the directory, so it runs in the background, and an idle store does
    /// it rarely.
    fn track_data_changes(&self, view: &View) {
        let Inner { led, change_tracking, runtime, .. } = &*self.inner;
        let Some(mut guard) = change_tracking.try_lock_owned() else { return };
        let (time, now) = (self.inner.time.load(Ordering::Relaxed), runtime.now());
        guard.take_if(|(seen, _)| *seen != time);
        let (_, since) = *guard.get_or_insert((time, now));
        let is_stalled = since + self.inner.goals.kept_for / IDLE_TIMESTAMPS_PER_PERIOD <= now;
        let (changed, is_waiting) = {
            let led = lock(led);
            let bytes = |group: GroupId| view.replica(group).ok().flatten().map(|replica| replica.bytes);
            let leads = led.iter().filter(|(_, led)| led.current.is_some());
            let now = leads.filter_map(|(group, led)| Some((*group, led.bytes, bytes(*group)?)));
            let changed: Vec<_> = now.filter(|(_, before, now)| before != now).collect();
            (changed, led.values().any(|led| led.changed.is_some()))
        };
        if changed.is_empty() && !(is_waiting && is_stalled) {
            return;
        }
        let server = self.clone();
        runtime.spawn(async move {
            let (_guard, inner) = (guard, &*server.inner);
            let Ok(time) = inner.client.time().await else { return };
            inner.time.fetch_max(time, Ordering::Relaxed);
            let mut led = lock(&inner.led);
            for (group, _, bytes) in changed {
                if let Some(led) = led.get_mut(&group) {
                    led.bytes = bytes;
                    led.changed = Some((led.changed.map_or(time, |(first, _)| first), time));
                }
            }
        });
    }

    /// Builds a report of the changed regions, or of all. Also returns the locks that are old enough to be
    /// abandoned.
    fn build_report(&self, view: &View, are_all: bool) -> (Report, Vec<Locked>) {
        let Inner { led, .. } = &*self.inner;
        let time = self.inner.time.load(Ordering::Relaxed);
        let (mut regions, mut lost, mut old_locks) = (Vec::new(), Vec::new(), Vec::new());
        let (doubtful, faults) = (self.suspect_replicas(view), self.faults());
        let mut is_complete = true;
        for (group, led) in lock(led).iter_mut() {
            let Some((placed, condition)) = &mut led.current else {
                lost.push(*group);
                continue;
            };
            let replica = view.replica(*group).ok().flatten();
            let found = replica.and_then(|replica| Some((view.placed(*group, &replica).ok()??, replica)));
            let Some((now, replica)) = found else {
                is_complete = false;
                continue;
            };
            *placed = now;
            // Rounded, so that not every write changes the report.
            let step = (replica.bytes / 8).next_power_of_two();
            condition.bytes = replica.bytes / step * step;
            // Garbage collection must not pass a lock that could not be read.
            let Ok(old) = self.old_locks(view, &replica, time) else {
                is_complete = false;
                continue;
            };
            condition.old_lock = old.iter().map(|locked| locked.start).min();
            old_locks.extend(old);
            condition.has_one_key = view.has_one_key(&replica).unwrap_or_default();
            let members = placed.replicas.keys().copied();
            condition.silent = members.filter(|id| faults.is_stuck(*group, *id)).collect();
            condition.load = self.inner.load_tracker.load(*group);
            let is_hot = self.inner.goals.region_load_max <= condition.load;
            condition.hot = if is_hot { self.inner.load_tracker.split_key(&placed.region) } else { None };
            if are_all || led.reported != led.current {
                regions.extend(led.current.clone());
            }
        }
        if is_complete {
            self.inner.locks_scanned_at.store(time, Ordering::Relaxed);
        }
        (Report { regions, are_all, lost, doubtful, ..self.empty_report() }, old_locks)
    }

    /// A report without regions, which only shows that this host is alive.
    fn empty_report(&self) -> Report {
        let Inner { host, info, locks_scanned_at, .. } = &*self.inner;
        Report {
            host: host.id(),
            info: info.clone(),
            regions: Vec::new(),
            are_all: false,
            lost: Vec::new(),
            doubtful: Vec::new(),
            time: self.held_back(locks_scanned_at.load(Ordering::Relaxed)),
        }
    }

    /// The locks of transactions that started more than a quarter of the retention period before `time`.
    fn old_locks(&self, view: &View, replica: &Replica, time: Timestamp) -> std::io::Result<Vec<Locked>> {
        let Region { start, end, .. } = &replica.region;
        let mut old = view.keys(replica.space, |keys| keys.all_locks(start, end))?;
        old.retain(|locked| locked.start < self.retention_cutoff(time, 4));
        Ok(old)
    }

    /// Records that the directory has accepted `report`.
    fn mark_reported(&self, report: Report) {
        let mut led = lock(&self.inner.led);
        led.retain(|group, led| {
            // If this host has regained the leadership since, it must report the region again.
            led.reported.take_if(|_| report.lost.contains(group));
            led.current.is_some() || !report.lost.contains(group)
        });
        for (placed, condition) in report.regions {
            if let Some(led) = led.get_mut(&placed.region.id) {
                led.reported = Some((placed, condition));
            }
        }
    }

    /// Executes an order in the background. Ignores it if the region has one in flight or has not been
    /// reported.
    fn execute(&self, group: GroupId, order: Order) {
        let Inner { host, runtime, led, .. } = &*self.inner;
        let Some(raft) = host.get(group) else { return };
        let members_at = match lock(led).get_mut(&group) {
            Some(LedRegion { has_order: has_order @ false, reported: Some((placed, _)), .. }) => {
                *has_order = true;
                placed.members_at
            }
            _ => return,
        };
        let server = self.clone();
        runtime.spawn(async move {
            tracing::info!(group, %order, "executing an order");
            let Inner { client, replicas, .. } = &*server.inner;
            match order.execute(&raft, (group, members_at), replicas.store(), client).await {
                Ok(()) => server.trigger_report(),
                // The directory repeats the order in its next response if it still applies.
                Err(reason) => tracing::info!(group, %order, reason, "the order was not executed"),
            }
            if let Some(led) = lock(&server.inner.led).get_mut(&group) {
                led.has_order = false;
            }
        });
    }

    /// `time` minus the retention period divided by `divisor`.
    pub(super) fn retention_cutoff(&self, time: Timestamp, divisor: u32) -> Timestamp {
        time.saturating_sub(from_millis((self.inner.goals.kept_for / divisor).as_millis() as u64))
    }

    /// Starts MVCC garbage collection up to `before`, in the regions whose data changed before then.
    fn start_gc(&self, before: Timestamp) {
        let Inner { host, runtime, led, .. } = &*self.inner;
        for (group, led) in lock(led).iter_mut() {
            let Some((_, last)) = led.changed.filter(|(first, _)| *first < before) else { continue };
            led.changed = (before <= last).then_some((last, last));
            let Some(raft) = host.get(*group) else { continue };
            runtime.spawn(self.clone().collect_region(*group, raft, before));
        }
    }
}
