//! The comparison that a leader starts by itself when members join without a snapshot.
//!
//! They replay the log over whatever their state holds, so data from before the bootstrap makes replicas
//! differ.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;

use crate::driver::replica::Replica;
use crate::driver::shared::event::CompareCall;
use crate::driver::stores::applier::Work;
use crate::driver::stores::digest::Capture;
use crate::message::DigestStatus;
use crate::sync::Reasons;
use crate::types::TypeConfig;

/// How long new members may take to catch up and compute their digests.
const TIMEOUT: Duration = Duration::from_secs(600);

impl<C: TypeConfig> Replica<C> {
    /// Called when the membership has new nodes. A host does nothing, because it may open thousands of groups
    /// at once.
    #[cold]
    pub(in crate::driver::replica) fn compare_newcomers(&mut self) {
        let engine = &self.engine;
        let has_followers = engine.leading_term().is_some() && 1 < engine.membership().nodes().len();
        if has_followers && engine.purged().index == 0 && self.hosted.is_none() {
            // An application without digests gets no message that its transport may not know.
            let (reply, probe) = oneshot::channel();
            self.machine.push(Work::Digest(Capture { index: engine.dispatched(), reply }));
            self.comparisons().probe = Some(probe);
            self.shared.signal.raise(Reasons::STORES);
        }
    }

    /// Starts the comparison once the leader has a digest, unless a caller's is in progress.
    pub(super) fn poll_probe(&mut self, now: Instant) {
        let waker = self.waker.clone();
        let state = self.comparisons();
        let Some(probe) = &mut state.probe else { return };
        let Poll::Ready(status) = probe.poll_unpin(&mut Context::from_waker(&waker)) else { return };
        state.probe = None;
        if matches!(status, Ok(DigestStatus::Done(_)))
            && (state.calls.is_empty() || state.automatic.is_some())
        {
            let (reply, result) = oneshot::channel();
            self.on_compare_call(CompareCall { deadline: now + TIMEOUT, reply });
            self.comparisons().automatic = Some(result);
        }
    }
}
