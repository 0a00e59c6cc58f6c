//! How many writes a node keeps in flight: `rate × (fixed latency + backlog)`. The [`Rate`] of `apply` limits
//! their number, and that of replication their size.
//!
//! A limit in bytes alone admits minutes of work for a slow state machine, and an appended write cannot be
//! cancelled.

use std::time::{Duration, Instant};

use crate::driver::write::load_control::{HORIZON, RESOLUTION, Rate};
use crate::engine::RequestId;
use crate::types::{Index, Term};

use super::call_cost::CallCost;
use super::load::Load;

/// The lowest limit, unless callers time out. A load within the lowest limit needs no measurement.
pub(super) const FLOOR: Load = Load { commands: 4, bytes: 64 << 10 };

/// The rates per second before the first measurement. The groups of a host each start with them.
const INITIAL: Load = Load { commands: 64, bytes: 1 << 20 };

/// How long the writes in flight may queue, unless callers time out.
const BACKLOG: Duration = HORIZON.saturating_mul(2);

/// Writes that are submitted within this time are parts of one window.
const SAME_WINDOW: Duration = RESOLUTION.checked_div(32).unwrap();

/// Times are in seconds.
#[derive(Debug)]
pub(crate) struct Window {
    /// In entries.
    apply: Rate,
    pub(crate) call: CallCost,
    /// In bytes.
    replication: Rate,
    /// How long the latest probe took.
    commit_seconds: f64,
    probe: Option<Box<Probe>>,
}

/// A write that is timed until it is committed, and durable on this node.
#[derive(Clone, Copy, Debug)]
struct Probe {
    request: RequestId,
    term: Term,
    /// `None` until the leader has appended it.
    index: Option<Index>,
    began: Instant,
    /// All that was in flight then.
    bytes: f64,
}

/// The state of a node at one time.
pub(crate) struct Situation {
    pub(crate) now: Instant,
    /// The size and the start of the call of `apply` in flight.
    pub(crate) applying: Option<(u64, Instant)>,
    /// The entries that are on their way to the state machine, or in that call.
    pub(crate) unapplied: u64,
    pub(crate) commit: CommitLatency,
    /// How long the writes in flight may queue, if callers time out.
    pub(crate) backlog: Option<Duration>,
}

/// The fixed part of a commit, in seconds.
#[derive(Clone, Copy)]
pub(crate) struct CommitLatency {
    pub(crate) usual: f64,
    /// With the latest fsync, which the average reflects only later. No rate is blamed for this much.
    pub(crate) longest: f64,
}

/// What the write queue may pass on at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(super) load: Load,
    /// The entries that the state machine has yet to reach, including those of other nodes.
    pub(super) occupied: u64,
    /// The links carry this much within the fixed latency. Splitting a shorter queue would gain less than it
    /// loses, because its second part waits for another fsync.
    pub(super) unsplit_bytes: u64,
}

impl Limit {
    pub(crate) const NONE: Self =
        Self { load: Load { commands: u64::MAX, bytes: u64::MAX }, occupied: 0, unsplit_bytes: u64::MAX };
}

impl Window {
    pub(crate) fn new() -> Self {
        Self {
            apply: Rate::new(INITIAL.commands as f64, 1.0),
            call: CallCost::default(),
            replication: Rate::new(INITIAL.bytes as f64, 1.0),
            commit_seconds: 0.0,
            probe: None,
        }
    }

    pub(crate) fn limit(&self, situation: &Situation) -> Limit {
        let age = |began| situation.now.saturating_duration_since(began).as_secs_f64();
        let (entries, applying) = situation.applying.map_or((0.0, 0.0), |it| (it.0 as f64, age(it.1)));
        let (bytes, committing) =
            self.probe.as_ref().map_or((0.0, 0.0), |probe| (probe.bytes, age(probe.began)));
        // A batch in flight shows a drop of the rate before it ends.
        let apply = self.apply.at_most(entries, applying - self.call.fixed());
        let replication = self.replication.at_most(bytes, committing - situation.commit.longest);
        // After its commit, an entry waits for the call of `apply` in flight, and for its own.
        let fixed = situation.commit.usual + 2.0 * self.call.fixed();
        let backlog = situation.backlog.unwrap_or(BACKLOG);
        // A short backlog has no margin for a commit that takes longer than assumed, as through a distant
        // follower. Only half counts, because the window's own queue on a link also lengthens the commit.
        let margin = (self.commit_seconds - situation.commit.usual)
            .clamp(0.0, HORIZON.saturating_sub(backlog).as_secs_f64());
        let time = fixed + backlog.as_secs_f64() + margin / 2.0;
        let load = Load { commands: apply.within(time) as u64, bytes: replication.within(time) as u64 }
            .max(floor(backlog));
        // Counting the progress of a call lets the next batch commit meanwhile.
        let occupied = situation.unapplied.saturating_sub(apply.within(applying).min(entries) as u64);
        Limit { load, occupied, unsplit_bytes: replication.within(situation.commit.usual) as u64 }
    }

    #[inline]
    pub(crate) fn on_applied(&mut self, entries: u64, time: f64) {
        let (amount, previous) = (entries as f64, self.call.batch);
        self.call.observe(entries, time);
        if time <= RESOLUTION.as_secs_f64() {
            self.apply = self.apply.at_least(amount, time);
            return;
        }
        // The costs of commands vary, so neither one command nor one lucky batch is a sample of the others.
        let usual = if entries == 1 { self.call.single() } else { time };
        let (more, more_time) = previous.filter(|(more, _)| amount < 2.0 * more).unwrap_or_default();
        self.apply =
            self.apply.at_least(amount + more, time + more_time).at_most(amount, usual - self.call.fixed());
    }

    /// Times `request`, unless another write is being timed. `bytes` are in flight with it.
    ///
    /// A window is submitted in parts. With a short backlog they may all complete together, and the first
    /// alone would never show that the rate has risen. So the last is timed then.
    pub(crate) fn on_submitted(
        &mut self,
        now: Instant,
        request: RequestId,
        term: Term,
        bytes: u64,
        has_short_backlog: bool,
    ) {
        let began = match &self.probe {
            None => now,
            Some(probe) if has_short_backlog && now < probe.began + SAME_WINDOW => probe.began,
            Some(_) => return,
        };
        self.probe = Some(Probe { request, term, index: None, began, bytes: bytes as f64 }.into());
    }

    /// `last` is the last entry of `request`, unless that was rejected.
    #[inline]
    pub(crate) fn on_reply(&mut self, request: RequestId, last: impl FnOnce() -> Option<Index>) {
        if let Some(mut probe) = self.probe.take_if(|probe| probe.request == request) {
            probe.index = last();
            self.probe = probe.index.map(|_| probe);
        }
    }

    #[inline]
    pub(crate) fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// The entries up to `ready` are committed, and durable on this node.
    pub(crate) fn on_progress(
        &mut self,
        now: Instant,
        term: Term,
        ready: Index,
        latency: impl FnOnce() -> CommitLatency,
    ) {
        self.probe.take_if(|probe| probe.term != term);
        let Some(&Probe { index, began, bytes, .. }) = self.probe.as_deref() else { return };
        let time = now.saturating_duration_since(began).as_secs_f64();
        // Also before the probe ends: a long fsync that begins later would otherwise excuse the delay so far.
        if bytes < self.replication.within(time) {
            self.replication = self.replication.at_most(bytes, time - latency().longest);
        }
        if index.is_some_and(|index| index <= ready) {
            // Most of these bytes may have been sent during the previous probe.
            self.replication = self.replication.at_least(bytes, time.max(self.commit_seconds));
            (self.commit_seconds, self.probe) = (time, None);
        }
    }
}

/// Each node keeps this much in flight, so it shrinks with a short backlog. Two commands still overlap a
/// commit with a call of `apply`.
fn floor(backlog: Duration) -> Load {
    let share = if backlog < HORIZON { backlog.div_duration_f64(BACKLOG) } else { 1.0 };
    FLOOR.map(|amount| ((amount as f64 * share) as u64).max(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_window_grows_if_all_its_parts_commit_together() {
        let mut window = Window::new();
        let began = Instant::now();
        let now = began + Duration::from_millis(40);
        let commit = CommitLatency { usual: 0.04, longest: 0.04 };
        let situation = Situation { now, applying: None, unapplied: 0, commit, backlog: Some(HORIZON / 4) };
        let bytes = window.limit(&situation).load.bytes;
        for part in 1..=8 {
            window.on_submitted(began, RequestId(part), 1, part * bytes / 8, true);
            window.on_reply(RequestId(part), || Some(part));
        }
        window.on_progress(now, 1, 8, || commit);
        assert!(2 * bytes < window.limit(&situation).load.bytes);
    }
}
