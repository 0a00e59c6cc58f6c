//! What a host tells the directory of itself and of the regions that it leads, and what it does then.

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

/// How often a host looks at all of its regions, although nothing seems to have changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// So long it waits at least, also if there is something new.
const REPORT_PAUSE: Duration = Duration::from_millis(20);

/// A region that this host leads, or has led.
#[derive(Clone, Debug, Default)]
pub(super) struct Led {
    /// `None` when another host leads it now.
    now: Option<(Placed, Condition)>,
    reported: Option<(Placed, Condition)>,
    has_order: bool,
    /// How much data it had at the last look.
    bytes: u64,
    /// When its data has changed since old versions were last forgotten: a time after the first change, and one after the last.
    changed: Option<(Timestamp, Timestamp)>,
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Notes what this host leads, and removes replicas that are no members any more.
    pub(super) async fn watch(self) {
        let mut changes = self.inner.host.changes();
        loop {
            for group in changes.next().await {
                self.inner.has_changed.store(true, Ordering::Relaxed);
                let now = self.look_at(group);
                let mut led = lock(&self.inner.led);
                match led.get_mut(&group) {
                    Some(led) => led.now = now,
                    None if now.is_some() => {
                        led.insert(group, Led { now, ..Led::default() });
                        self.has_news();
                    }
                    None => {}
                }
            }
        }
    }

    /// What there is to say of a region, if this host leads it.
    fn look_at(&self, group: GroupId) -> Option<(Placed, Condition)> {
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
        // The next report says more.
        let placed = Placed { region, replicas: BTreeMap::new(), members_at: 0 };
        let lagging = metrics.membership.membership.learners().collect();
        Some((placed, Condition { leader: raft.id(), term: metrics.term, lagging, ..Condition::default() }))
    }

    /// There is something that the directory should know at once.
    fn has_news(&self) {
        // If it is full, the next report has this too.
        let _ = self.inner.news.clone().try_send(());
    }

    pub(super) async fn report_always(self, mut has_news: Receiver<()>) {
        let runtime = &self.inner.runtime;
        let (mut are_all, mut was_used) = (true, true);
        let (mut next_look, mut commits) = (runtime.now(), 0);
        while !self.inner.host.has_stopped() {
            let begun = runtime.now();
            let is_due = next_look <= begun;
            if is_due {
                next_look = begun + LOOK_INTERVAL;
                self.sample_replicas();
                self.complete_bootstrap();
                self.delete_abandoned();
            }
            let has_changed = self.inner.has_changed.swap(false, Ordering::Relaxed);
            let before = std::mem::replace(&mut commits, self.inner.replicas.store().commits());
            // A thousand regions that nobody uses cost next to nothing.
            let has_doubts = !lock(&self.inner.leaderless).is_empty();
            let is_quiet = !(has_doubts || are_all || is_due || was_used || has_changed || before != commits);
            are_all = self.report(are_all, is_quiet).await;
            runtime.sleep_until(begun + REPORT_PAUSE).await;
            let pause = Box::pin(runtime.sleep_until(begun + REPORT_INTERVAL));
            select(has_news.next(), pause).await;
            was_used = self.inner.heat.look(runtime.now().saturating_duration_since(begun));
        }
    }

    /// Tells the directory what has changed, and carries out what it orders. If all `is_quiet`, it says only that this host lives. Returns whether the
    /// directory wants to hear of all regions.
    async fn report(&self, are_all: bool, is_quiet: bool) -> bool {
        let Inner { host, client, runtime, .. } = &*self.inner;
        let (report, old_locks) = if is_quiet {
            (self.sign_of_life(), Vec::new())
        } else {
            let Ok(view) = self.inner.replicas.store().read() else { return are_all };
            self.note_changes(&view);
            self.survey(&view, are_all)
        };
        if host.has_stopped() {
            // What it has led is not known any more.
            return are_all;
        }
        if !old_locks.is_empty() {
            // Their clients are gone, and no reader has resolved them.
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
        self.has_reported(report);
        self.collect(self.safe_point(collect_before));
        over.into_iter().for_each(|(group, id)| self.delete(group, id));
        orders.into_iter().for_each(|(group, order)| self.carry_out(group, order));
        wants_all
    }

    /// Notes which regions have old versions to forget. As long as there are any, it asks how late it is, because otherwise nobody may ask and the
    /// time stands. That takes a write to the directory, for which the report does not wait.
    fn note_changes(&self, view: &View) {
        let Inner { led, noting, runtime, .. } = &*self.inner;
        let Some(turn) = noting.try_lock_owned() else { return };
        let (changed, is_waiting) = {
            let led = lock(led);
            let bytes = |group: GroupId| view.replica(group).ok().flatten().map(|replica| replica.bytes);
            let leads = led.iter().filter(|(_, led)| led.now.is_some());
            let now = leads.filter_map(|(group, led)| Some((*group, led.bytes, bytes(*group)?)));
            let changed: Vec<_> = now.filter(|(_, before, now)| before != now).collect();
            (changed, led.values().any(|led| led.changed.is_some()))
        };
        if changed.is_empty() && !is_waiting {
            return;
        }
        let server = self.clone();
        runtime.spawn(async move {
            let (_turn, inner) = (turn, &*server.inner);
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

    /// What has changed since the last report, and locks whose clients must be gone.
    fn survey(&self, view: &View, are_all: bool) -> (Report, Vec<Locked>) {
        let Inner { led, .. } = &*self.inner;
        let time = self.inner.time.load(Ordering::Relaxed);
        let (mut regions, mut lost, mut old_locks) = (Vec::new(), Vec::new(), Vec::new());
        let (doubtful, faults) = (self.doubtful(view), self.faults());
        let mut has_seen_all = true;
        for (group, led) in lock(led).iter_mut() {
            let Some((placed, condition)) = &mut led.now else {
                lost.push(*group);
                continue;
            };
            let replica = view.replica(*group).ok().flatten();
            let found = replica.and_then(|replica| Some((view.placed(*group, &replica).ok()??, replica)));
            let Some((now, replica)) = found else {
                has_seen_all = false;
                continue;
            };
            *placed = now;
            // It is not reported anew for every write.
            let step = (replica.bytes / 8).next_power_of_two();
            condition.bytes = replica.bytes / step * step;
            // Garbage collection must not pass a lock that could not be read.
            let Ok(old) = self.old_locks(view, &replica, time) else {
                has_seen_all = false;
                continue;
            };
            condition.old_lock = old.iter().map(|locked| locked.start).min();
            old_locks.extend(old);
            condition.has_one_key = view.has_one_key(&replica).unwrap_or_default();
            let members = placed.replicas.keys().copied();
            condition.silent = members.filter(|id| faults.is_stuck(*group, *id)).collect();
            condition.load = self.inner.heat.load(*group);
            let is_hot = self.inner.goals.region_load_max <= condition.load;
            condition.hot = if is_hot { self.inner.heat.middle(&placed.region) } else { None };
            if are_all || led.reported != led.now {
                regions.extend(led.now.clone());
            }
        }
        if has_seen_all {
            self.inner.surveyed.store(time, Ordering::Relaxed);
        }
        (Report { regions, are_all, lost, doubtful, ..self.sign_of_life() }, old_locks)
    }

    /// A report that says nothing but that this host lives.
    fn sign_of_life(&self) -> Report {
        let Inner { host, info, surveyed, .. } = &*self.inner;
        Report {
            host: host.id(),
            info: info.clone(),
            regions: Vec::new(),
            are_all: false,
            lost: Vec::new(),
            doubtful: Vec::new(),
            time: self.held_back(surveyed.load(Ordering::Relaxed)),
        }
    }

    /// Locks of transactions that began long before `time`.
    fn old_locks(&self, view: &View, replica: &Replica, time: Timestamp) -> std::io::Result<Vec<Locked>> {
        let Region { start, end, .. } = &replica.region;
        let mut old = view.keys(replica.space, |keys| keys.all_locks(start, end))?;
        old.retain(|locked| locked.start < self.ago(time, 4));
        Ok(old)
    }

    /// The directory knows all that is in the report.
    fn has_reported(&self, report: Report) {
        let mut led = lock(&self.inner.led);
        led.retain(|group, led| {
            // One that it leads again meanwhile is reported anew.
            led.reported.take_if(|_| report.lost.contains(group));
            led.now.is_some() || !report.lost.contains(group)
        });
        for (placed, condition) in report.regions {
            if let Some(led) = led.get_mut(&placed.region.id) {
                led.reported = Some((placed, condition));
            }
        }
    }

    /// Carries out an order beside the caller. A region has one at a time.
    fn carry_out(&self, group: GroupId, order: Order) {
        let Inner { host, runtime, led, .. } = &*self.inner;
        let Some(raft) = host.get(group) else { return };
        let members_at = match lock(led).get_mut(&group) {
            Some(Led { has_order: has_order @ false, reported: Some((placed, _)), .. }) => {
                *has_order = true;
                placed.members_at
            }
            _ => return,
        };
        let server = self.clone();
        runtime.spawn(async move {
            tracing::info!(group, ?order, "a region gets an order");
            let Inner { client, replicas, .. } = &*server.inner;
            match order.carry_out(&raft, (group, members_at), replicas.store(), client).await {
                Ok(()) => server.has_news(),
                // It comes again with the next report, if it is still wanted.
                Err(reason) => tracing::info!(group, ?order, reason, "the order was not executed"),
            }
            if let Some(led) = lock(&server.inner.led).get_mut(&group) {
                led.has_order = false;
            }
        });
    }

    /// A part of the time for which versions are kept before `time`.
    pub(super) fn ago(&self, time: Timestamp, part: u32) -> Timestamp {
        time.saturating_sub(from_millis((self.inner.goals.kept_for / part).as_millis() as u64))
    }

    /// Forgets what keys were before a time, in regions that have changed before it.
    fn collect(&self, before: Timestamp) {
        let Inner { host, runtime, led, .. } = &*self.inner;
        for (group, led) in lock(led).iter_mut() {
            let Some((_, last)) = led.changed.filter(|(first, _)| *first < before) else { continue };
            led.changed = (before <= last).then_some((last, last));
            let Some(raft) = host.get(*group) else { continue };
            runtime.spawn(self.clone().collect_region(*group, raft, before));
        }
    }
}
