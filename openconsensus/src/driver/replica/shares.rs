//! A node's shares of what its host has once for all groups: the disk, the cache, the windows for catch-up,
//! the builds and comparisons, and the verdict on stalls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::{Duration, Instant};

use crate::driver::hosting::host_context::{HostContext, HostState};
use crate::driver::hosting::log_budget::Usage;
use crate::driver::hosting::turns::{Class, Demand, Limits};
use crate::engine::{CatchUpBytes, Engine};
use crate::message::LARGE_SNAPSHOT_BYTES;
use crate::monitoring::health::HealthFault;
use crate::storage::FreeSpace;
use crate::sync::lock;
use crate::types::{GroupId, Index, TypeConfig};

/// The host learns of the log's size once it has changed by a sixteenth, within these bounds.
const REPORT_BYTES: [u64; 2] = [2 << 10, 1 << 20];

/// A leader's cache of this size does not count towards the host's, so that small writes touch nothing that
/// the groups share.
const UNCOUNTED_CACHE_BYTES: u64 = 4 << 10;

/// Dropping it releases the shares to the other groups.
pub(crate) struct Shares<C: TypeConfig> {
    group: GroupId,
    host: Arc<HostState<C>>,
    free_space: Option<FreeSpace>,
    /// The size of the whole log at the latest report.
    reported_bytes: u64,
    /// Its part of the host's `cached_bytes`.
    cached_bytes: u64,
    /// Whether it is among the host's `backlogs`.
    has_backlog: bool,
    stall: Option<HealthFault>,
    catch_ups: Vec<CatchUp<C>>,
    /// Set while it waits for a turn to build, or builds. A build has the time of its start.
    build: Option<Option<Instant>>,
    /// For each snapshot that is being sent or waits for that: whether the quorum needs it.
    sends: Vec<(C::NodeId, Weak<AtomicBool>)>,
    build_limits: Limits,
    /// Whether it holds or wants a turn to compare its replicas.
    compares: bool,
}

/// A peer that holds or wants a part of its host's window.
struct CatchUp<C: TypeConfig> {
    peer: C::NodeId,
    matched: Index,
    /// When it last acknowledged entries, or held nothing.
    progress_at: Instant,
    /// The first entry that a grant has allowed, and when, until the peer acknowledges it.
    timed: Option<(Index, Instant)>,
}

impl<C: TypeConfig> Shares<C> {
    pub(crate) fn new(
        context: &HostContext<C>,
        engine: &mut Engine<C>,
        free_space: Option<FreeSpace>,
    ) -> Self {
        engine.ration_catch_up();
        engine.ration_builds();
        Self {
            group: context.group,
            host: context.host_state.clone(),
            free_space,
            reported_bytes: 0,
            cached_bytes: 0,
            has_backlog: false,
            stall: None,
            catch_ups: Vec::new(),
            build: None,
            sends: Vec::new(),
            build_limits: Limits::default(),
            compares: false,
        }
    }

    pub(super) fn shrink(&mut self) {
        self.catch_ups.shrink_to_fit();
        self.sends.shrink_to_fit();
    }

    /// Tells the host what the node uses and wants, and the engine what it gets. Returns whether that may
    /// have effects.
    #[inline]
    pub(super) fn take_turns(&mut self, now: Instant, engine: &mut Engine<C>, waker: &Waker) -> bool {
        let is_involved = !self.catch_ups.is_empty()
            || !self.sends.is_empty()
            || self.build.is_some()
            || engine.awaits_build_turn()
            || engine.is_building()
            || engine.lagging_peers().next().is_some();
        if is_involved {
            self.share_windows(now, engine, waker);
            self.share_builds(now, engine, waker);
            self.sends.retain(|(peer, is_needed)| {
                is_needed
                    .upgrade()
                    .map(|it| it.store(engine.quorum_needs(now, *peer), Ordering::Relaxed))
                    .is_some()
            });
        }
        is_involved && engine.has_effects()
    }

    /// If a peer acknowledges nothing for the stall timeout, the other groups get its part of the window
    /// back.
    #[inline(never)]
    fn share_windows(&mut self, now: Instant, engine: &mut Engine<C>, waker: &Waker) {
        for peer in engine.lagging_peers() {
            if self.catch_ups.iter().all(|it| it.peer != peer) {
                self.catch_ups.push(CatchUp { peer, matched: 0, progress_at: now, timed: None });
            }
        }
        self.catch_ups.retain_mut(|it| {
            let CatchUpBytes { held, wanted, lags, matched, next } = engine.catch_up_bytes(it.peer);
            if std::mem::replace(&mut it.matched, matched) != matched || held == 0 {
                it.progress_at = now;
            }
            let mut demand = Demand::default();
            if now < it.progress_at + engine.config().stall_timeout() {
                demand = Demand {
                    held,
                    wanted,
                    is_urgent: 0 < wanted && engine.quorum_needs(now, it.peer),
                    class: Class::Ordinary,
                };
            }
            let latency = it.timed.take_if(|(first, _)| *first <= matched).map(|(_, since)| now - since);
            let granted = self.host.with_window(it.peer, |window| {
                window.resize(&engine.config().tuning, latency);
                window.update((self.group, it.peer), demand, waker)
            });
            if 0 < granted {
                it.timed.get_or_insert((next, now));
                engine.grant_catch_up(it.peer, granted);
            }
            0 < held || lags
        });
    }

    /// A build that takes longer than `snapshot_install_timeout_ms` is hung, and counts no more.
    #[inline(never)]
    fn share_builds(&mut self, now: Instant, engine: &mut Engine<C>, waker: &Waker) {
        let began = engine.is_building().then(|| self.build.flatten().unwrap_or(now));
        let was_involved = self.build.is_some();
        self.build = (began.is_some() || engine.awaits_build_turn()).then_some(began);
        if !was_involved && self.build.is_none() {
            return;
        }
        let (held, wanted) =
            (self.build_deadline(now, engine).is_some().into(), engine.awaits_build_turn().into());
        self.build_limits = Limits { total: engine.config().tuning.snapshots_max, turn: 1 };
        // A build that waits for long ones can fill the disk, and stop the node.
        let class = match (engine.disk_needs_build(), LARGE_SNAPSHOT_BYTES < engine.snapshot_bytes()) {
            (true, false) => Class::Critical,
            (false, _) if engine.may_build_for_long() => Class::Long,
            _ => Class::Ordinary,
        };
        let demand = Demand { held, wanted, is_urgent: engine.peer_awaits_build(now), class };
        if 0 < lock(&self.host.builds).update(self.group, demand, self.build_limits, waker) {
            self.build = Some(Some(now));
            engine.grant_build();
        }
    }

    /// When the build in progress stops counting, if it still does.
    #[inline]
    pub(super) fn build_deadline(&self, now: Instant, engine: &Engine<C>) -> Option<Instant> {
        let deadline =
            self.build?? + Duration::from_millis(engine.config().tuning.snapshot_install_timeout_ms);
        (now < deadline).then_some(deadline)
    }

    /// Returns whether a comparison may start. It counts once for each member, because this host also scans
    /// for the leaders on others.
    #[inline]
    pub(super) fn share_comparisons(&mut self, demand: Demand, engine: &Engine<C>, waker: &Waker) -> bool {
        if !std::mem::replace(&mut self.compares, 0 < demand.held + demand.wanted) && !self.compares {
            return false;
        }
        let total = engine.config().tuning.snapshots_max / engine.membership().nodes().len().max(1) as u64;
        0 < lock(&self.host.comparisons).update(
            self.group,
            demand,
            Limits { total: total.max(1), turn: 1 },
            waker,
        )
    }

    /// A flag that says, for as long as it exists, whether the quorum needs `peer`.
    pub(super) fn watch_need(
        &mut self,
        now: Instant,
        engine: &Engine<C>,
        peer: C::NodeId,
    ) -> Arc<AtomicBool> {
        let is_needed = Arc::new(AtomicBool::new(engine.quorum_needs(now, peer)));
        self.sends.push((peer, Arc::downgrade(&is_needed)));
        is_needed
    }

    /// Reports the sizes of the log and the cache, and the node's backlog and stall. Returns whether the
    /// host's verdict has changed.
    #[inline]
    pub(super) fn after_visit(&mut self, now: Instant, engine: &mut Engine<C>) -> bool {
        let change = engine.log_bytes().abs_diff(self.reported_bytes);
        if (self.reported_bytes / 16).clamp(REPORT_BYTES[0], REPORT_BYTES[1]) < change {
            self.report_log(engine);
        }
        if UNCOUNTED_CACHE_BYTES < engine.leader_cache_bytes() || 0 < self.cached_bytes {
            self.share_cache(engine);
        }
        self.set_backlog(engine.has_backlog(now));
        let stall = engine.stall(now);
        if std::mem::replace(&mut self.stall, stall) != stall {
            self.host.stalls.set(self.group, stall.map(|fault| (fault, now)));
        }
        let awaits = |fault| stall.is_none() && engine.awaits_store(fault);
        let verdict = if self.host.stalls.is_alert() { self.host.stalls.on_visit(now, awaits) } else { None };
        let has_changed = verdict != engine.host_fault();
        if has_changed {
            engine.set_host_fault(now, verdict);
        }
        has_changed
    }

    /// Evicts what the leaders of the host cache beyond `tail_bytes_max`, as far as only this leader's peers
    /// need it.
    #[inline(never)]
    fn share_cache(&mut self, engine: &mut Engine<C>) {
        let counted = |engine: &Engine<C>| engine.leader_cache_bytes().saturating_sub(UNCOUNTED_CACHE_BYTES);
        let others = self.host.cached_bytes.load(Ordering::Relaxed) - self.cached_bytes;
        engine.shrink_cache(
            engine.config().tuning.tail_bytes_max.saturating_sub(others) + UNCOUNTED_CACHE_BYTES,
        );
        let before = std::mem::replace(&mut self.cached_bytes, counted(engine));
        if before != self.cached_bytes {
            self.host.cached_bytes.fetch_add(self.cached_bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    #[inline]
    fn set_backlog(&mut self, has_backlog: bool) {
        if std::mem::replace(&mut self.has_backlog, has_backlog) != has_backlog {
            self.host.backlogs.fetch_add(if has_backlog { 1 } else { -1 }, Ordering::Relaxed);
        }
    }

    /// The stall that all groups of the host share.
    pub(super) fn host_stall(&self, now: Instant) -> Option<HealthFault> {
        self.host.stalls.on_visit(now, |_| false)
    }

    #[cold]
    pub(super) fn report_log(&mut self, engine: &Engine<C>) {
        self.reported_bytes = engine.log_bytes();
        let usage = Usage { log_bytes: engine.releasable_bytes(), build_bytes: engine.build_cost_bytes() };
        lock(&self.host.logs).report(self.group, usage, self.free_space.as_ref());
    }

    /// Records that a call which could have stalled with `fault` has returned.
    #[inline]
    pub(super) fn on_return(&self, fault: HealthFault, at: Instant) {
        if self.host.stalls.is_alert() {
            self.host.stalls.on_return(fault, at);
        }
    }
}

impl<C: TypeConfig> Drop for Shares<C> {
    fn drop(&mut self) {
        let (group, nothing) = (self.group, Demand::default());
        for CatchUp { peer, .. } in &self.catch_ups {
            self.host.with_window(*peer, |window| window.update((group, *peer), nothing, Waker::noop()));
        }
        if self.build.is_some() {
            lock(&self.host.builds).update(group, nothing, self.build_limits, Waker::noop());
        }
        if self.compares {
            lock(&self.host.comparisons).update(group, nothing, Limits { total: 1, turn: 1 }, Waker::noop());
        }
        lock(&self.host.logs).report(group, Usage::default(), None);
        self.host.stalls.set(group, None);
        self.host.cached_bytes.fetch_sub(self.cached_bytes, Ordering::Relaxed);
        self.set_backlog(false);
    }
}
