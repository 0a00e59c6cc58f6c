//! Batches the work that no client waits for: commit messages, a follower's calls of `apply`, and a quiesced
//! leader's visit after its own call.
//!
//! Only a steady stream of writes is batched. The first write after a pause is announced and applied at once.

use std::time::{Duration, Instant};

use crate::message::Body;
use crate::sync::Reasons;
use crate::types::TypeConfig;

use super::Replica;

/// The default windows. On a host, each group's writes are further apart.
const WINDOW_MS: u64 = 6;
const HOSTED_WINDOW_MS: u64 = 80;

/// A batch of this size gains nothing from growing, and its entries would leave the CPU cache.
const ENTRIES_MAX: u64 = 64;
const BYTES_MAX: u64 = 256 << 10;

pub(super) struct Batching {
    /// A write before this time belongs to a steady stream.
    steady_until: Instant,
    /// The latest write did, so another is expected.
    expects_write: bool,
    /// Until when a follower defers the entries that no client waits for.
    apply_at: Instant,
    /// This visit defers them.
    defers: bool,
}

impl Batching {
    pub(super) fn new(now: Instant) -> Self {
        Self { steady_until: now, expects_write: false, apply_at: now, defers: false }
    }

    /// A leader sends a commit message when its writes have paused or a client waits, so no larger batch is
    /// coming.
    #[inline]
    pub(super) fn on_receive<C: TypeConfig>(&mut self, now: Instant, body: &Body<C>) {
        if let Body::Commit { .. } = body {
            self.apply_at = now;
        }
    }
}

impl<C: TypeConfig> Replica<C> {
    /// How long a follower may defer `apply`. That must look neither like a lost message nor like a slow
    /// state machine.
    #[inline]
    fn window(&self) -> Duration {
        let config = self.engine.config();
        let default = if self.hosted.is_some() { HOSTED_WINDOW_MS } else { WINDOW_MS };
        let ms = config.tuning.follower_batching_ms.unwrap_or(default);
        let ms_max = (config.heartbeat_interval_ms() / 2).min(config.tuning.write_stall_timeout_ms / 4);
        Duration::from_millis(ms.min(ms_max))
    }

    /// Shorter than the window, because a follower cannot end this delay for a reader that waits for an
    /// entry.
    #[inline]
    fn commit_delay(&self) -> Duration {
        self.window() / 2
    }

    /// Call it before each write. Delaying its commit message pays only if another write follows in time,
    /// which the previous gap predicts.
    pub(super) fn batch_commits(&mut self, now: Instant) {
        let delay = self.commit_delay();
        self.batching.expects_write = now < std::mem::replace(&mut self.batching.steady_until, now + delay);
        self.engine.delay_commits(if self.batching.expects_write { delay } else { Duration::ZERO });
    }

    /// Decides whether this visit leaves committed entries for a later one. Call it after the inputs.
    #[inline]
    pub(super) fn batch_applies(&mut self, now: Instant) {
        // The metrics of a plain node always count as wanted.
        let are_metrics_wanted = self.hosted.is_some() && self.publisher.is_wanted(now);
        self.batching.defers = now < self.batching.apply_at
            && self.engine.leading_term().is_none()
            && !are_metrics_wanted
            && !self.pending.has_orphans()
            && self.is_unobserved()
            && self.engine.has_small_backlog(ENTRIES_MAX, BYTES_MAX);
        self.engine.defer_applies(self.batching.defers);
    }

    /// Call it when the engine dispatches entries. Those that its limits hold back have waited long enough.
    #[inline]
    pub(super) fn on_dispatch(&mut self, now: Instant, has_writers: bool) {
        if self.engine.leading_term().is_some() {
            // A client that waits for each response writes again only now, however long the commit has taken.
            if has_writers {
                self.batching.steady_until = now + self.commit_delay();
            }
        } else if self.engine.has_dispatched_all() {
            self.batching.apply_at = now + self.window();
        }
    }

    /// Whether no read, request or comparison of this node depends on the applied index.
    #[inline]
    fn is_unobserved(&self) -> bool {
        self.requests.is_empty() && !self.machine.awaits_capture()
    }

    /// Whether the end of an `apply` needs a visit of its own. The call responds to its clients itself, so on
    /// a quiesced leader the visit for the next write is soon enough.
    #[inline]
    pub(super) fn awaits_apply(&self, now: Instant) -> bool {
        let expects_write = self.batching.expects_write && now < self.batching.steady_until;
        let is_routine = self.engine.is_resting() && self.engine.has_dispatched_all() && self.is_unobserved();
        !(expects_write && is_routine) || self.publisher.is_wanted(now) || self.has_writes
    }

    /// Ends each visit: has an unawaited call polled if it is needed by now. Returns when to collect it or to
    /// apply deferred entries.
    #[inline]
    pub(super) fn schedule_apply(&self, now: Instant) -> Option<Instant> {
        if !self.machine.is_unawaited() {
            return (self.batching.defers && !self.engine.has_dispatched_all())
                .then_some(self.batching.apply_at);
        }
        if self.machine.has_queued() || self.awaits_apply(now) {
            // That visit polls the call with the waker.
            self.shared.signal.raise(Reasons::STORES);
            return None;
        }
        Some(self.batching.steady_until)
    }
}
