//! Ends the start wait of a host's nodes, which counts from the host's start and not from their own.

use std::time::{Duration, Instant};

use crate::raft::Raft;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::{Host, Inner};

#[derive(Clone, Copy)]
pub(super) struct StartWait {
    duration: Duration,
    end: Instant,
}

impl<C: TypeConfig> Host<C> {
    /// Ends the start wait of all present and future nodes, like [`Raft::skip_start_wait`], and with the same
    /// risk.
    pub fn skip_start_wait(&self) {
        self.begin_start_wait(Duration::ZERO);
    }

    /// Call it once the stored groups are open, because no peer can reach the host before its start has
    /// returned.
    pub(super) fn begin_start_wait(&self, duration: Duration) {
        let end = self.inner.opener.now() + duration;
        *lock(&self.inner.start_wait) = Some(StartWait { duration, end });
        self.inner.nodes().values().for_each(|raft| raft.end_start_wait_at(end));
    }
}

impl<C: TypeConfig> Inner<C> {
    /// Tells a new node when its wait ends. If a leader has just called its group in vain, it waits for the
    /// next call.
    pub(super) fn limit_start_wait(&self, group: GroupId, raft: &Raft<C>) {
        let Some(StartWait { duration, end }) = *lock(&self.start_wait) else { return };
        let now = self.opener.now();
        let is_called = self.workers.missed_calls().take(group).is_some_and(|at| now < at + duration);
        raft.end_start_wait_at(if is_called { now + duration } else { end });
    }
}
