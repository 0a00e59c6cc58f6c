//! The memory of an engine, of which a host may run thousands: releases what is unused, and prefetches what a
//! write needs.

use crate::engine::{Engine, Role};
use crate::types::prefetch::{Depth, prefetch};
use crate::types::{Index, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Evicts entries beyond the cache limit and, on a host, those that the state machine and all present
    /// peers have.
    #[inline(always)]
    pub(super) fn trim_log(&mut self) {
        if self.is_on_host {
            let mut unneeded = self.log.dispatched();
            if let Role::Leader(leader) = &self.role {
                let present = leader.peers.values().filter(|peer| !peer.quiescence.is_absent());
                unneeded = present.fold(unneeded, |unneeded, peer| unneeded.min(peer.matched()));
            }
            self.log.release_to(unneeded, self.snapshots.last.index);
        }
        self.log.shrink_tail(self.config.tuning.tail_bytes_max, Index::MAX);
    }

    /// The size of the entries in memory, if this node leads.
    #[inline]
    pub(crate) fn leader_cache_bytes(&self) -> u64 {
        if matches!(self.role, Role::Leader(_)) { self.log.tail_bytes() } else { 0 }
    }

    /// Evicts the oldest entries beyond `bytes_max`, but none that the state machine has yet to get. Peers
    /// get them from the log.
    pub(crate) fn shrink_cache(&mut self, bytes_max: u64) {
        self.log.shrink_tail(bytes_max, self.log.dispatched());
    }

    /// Loads what the replication of a write uses into the CPU cache. It affects nothing but speed.
    ///
    /// A driver of hundreds of engines can call it before it steps one that has not run recently. The CPU
    /// then waits for the cache misses together, instead of one after another. On an engine that is cached,
    /// it only costs time.
    pub fn prefetch(&self) {
        prefetch(self);
        prefetch(&*self.config);
        self.prefetch_at(Depth::One);
        self.prefetch_at(Depth::Two);
        self.prefetch_at(Depth::Three);
    }

    /// The part of [`prefetch`](Self::prefetch) at `depth`.
    #[inline(always)]
    pub(crate) fn prefetch_at(&self, depth: Depth) {
        self.log.prefetch(depth);
        if depth == Depth::One {
            self.writes.prefetch();
        }
        if let Role::Leader(leader) = &self.role {
            leader.prefetch(depth);
        }
    }

    /// Frees the spare capacity of an idle engine.
    pub(in crate::engine) fn release_memory(&mut self) {
        self.trim_log();
        self.log.shrink_to_fit(self.snapshots.last.index);
        self.writes.shrink_to_fit();
        self.deferred_replies.shrink_to_fit();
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
