//! When a leader announces its commit index.

use std::time::{Duration, Instant};

use crate::engine::leader::Leader;
use crate::engine::timer::Timer;
use crate::engine::{Engine, millis};
use crate::entry::Index;
use crate::message::Body;
use crate::type_config::TypeConfig;

impl<C: TypeConfig> Leader<C> {
    /// Announces the commit of `index` to `peer` without delay, because a client there is waiting for it.
    pub(in crate::engine) fn expedite_commit(&mut self, peer: C::NodeId, index: Index) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.commit_awaited = progress.commit_awaited.max(index);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Lets a leader wait up to `delay`, and at most half a heartbeat interval, for an append that carries its new commit index. That
    /// saves a third of the messages of consecutive writes, and followers apply that much later. The default is no delay.
    ///
    /// The leader never delays the commit of a membership or of its first entry, or one that a forwarded write or read awaits.
    pub fn delay_commits(&mut self, delay: Duration) {
        self.commit_delay = delay;
    }

    /// Sends the commit index to the peers that have not received it in an append, or sets the timer for that.
    pub(in crate::engine) fn announce_commit(&mut self, now: Instant) {
        let may_delay = !self.commit_delay.is_zero();
        let Some((leader, mut cx)) = self.leading() else { return };
        let (committed, mut is_delayed) = (cx.log.committed(), false);
        for (peer, progress) in leader.peers.iter_mut() {
            if progress.commit_sent < committed && committed <= progress.matched() {
                let urgent =
                    progress.commit_awaited.max(leader.term_start).max(leader.peers_membership.index);
                if may_delay && urgent <= progress.commit_sent {
                    is_delayed = true;
                } else {
                    progress.commit_sent = committed;
                    cx.send(*peer, Body::Commit { commit: cx.commit() });
                }
            }
        }
        if !is_delayed {
            self.timers.stop(Timer::Commit);
        } else if !self.timers.is_set(Timer::Commit) {
            let delay = self.commit_delay.min(millis(self.config.heartbeat_interval_ms()) / 2);
            self.timers.set(Timer::Commit, now + delay);
        }
    }

    pub(in crate::engine) fn on_commit_timeout(&mut self) {
        let Some((leader, cx)) = self.leading() else { return };
        for progress in leader.peers.values_mut() {
            progress.commit_awaited = progress.commit_awaited.max(cx.log.committed());
        }
    }
}
