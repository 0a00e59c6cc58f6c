//! The memory of an engine, of which a host may run thousands: releases what is unused, and preloads what a write needs.

use crate::preload::{Depth, preload};
use crate::types::TypeConfig;

use super::timer::Timer;
use super::{Engine, Role};

impl<C: TypeConfig> Engine<C> {
    /// Evicts entries beyond the cache limit and, on a host, those that the state machine and all present peers have.
    #[inline(always)]
    pub(super) fn trim_log(&mut self) {
        if self.activity.is_watched {
            let mut unneeded = self.log.dispatched();
            if let Role::Leader(leader) = &self.role {
                let present = leader.peers.values().filter(|peer| !peer.presence.is_absent());
                unneeded = present.fold(unneeded, |unneeded, peer| unneeded.min(peer.matched()));
            }
            self.log.release_to(unneeded, self.snapshots.last.index);
        }
        self.log.shrink_tail(self.config.tuning.tail_bytes_max);
    }

    /// Loads what the replication of a write uses at `depth`.
    #[inline(always)]
    pub(crate) fn preload(&self, depth: Depth) {
        self.log.preload(depth);
        if depth == Depth::Inline {
            let (sent, received) = (&self.counters.sent, &self.counters.received);
            preload!(
                self.term,
                self.store,
                self.voted_for,
                self.is_steady,
                self.activity.is_watched,
                self.removal.was_member
            );
            preload!(sent.appends, sent.bytes, received.appends, received.bytes, self.snapshots.last.index);
            preload!(self.effects.messages.len(), self.effects.replies.len(), self.effects.leadership.len());
            preload!(
                self.held_replies.len(),
                self.awaited_transfers.len(),
                self.snapshots.installing.is_some()
            );
            preload!(self.apply_delay.backlog().is_some(), self.sent_report, self.clock, self.commit_delay);
            preload!(
                self.timers.is_set(Timer::Election),
                self.timers.is_set(Timer::Commit),
                self.writes.done_and_next()
            );
            preload!(self.writes.busy_since(), self.as_leader().is_some());
        } else if let Role::Leader(leader) = &self.role {
            leader.preload(depth);
        }
    }

    /// Frees the spare capacity of an idle engine.
    pub(super) fn release_memory(&mut self) {
        self.trim_log();
        self.log.shrink_to_fit(self.snapshots.last.index);
        self.writes.shrink_to_fit();
        self.held_replies.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.forwarded.shrink_to_fit();
        self.awaited_transfers.shrink_to_fit();
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.shrink_to_fit();
            leader.rounds.keep_latest();
            leader.peers.values_mut().for_each(|peer| peer.shrink_to_fit());
        }
    }
}
