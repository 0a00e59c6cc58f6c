//! How a leader advances its commit index, and when it announces it.

use std::time::{Duration, Instant};

use crate::engine::protocol::leader::{Context, Leader};
use crate::engine::protocol::log::Log;
use crate::engine::protocol::progress::Progress;
use crate::engine::timer::Timer;
use crate::engine::{Engine, millis};
use crate::message::Body;
use crate::types::{Index, TypeConfig};

impl<C: TypeConfig> Leader<C> {
    /// The highest index that is durable on a quorum, on a full voter and in enough zones, given each peer's
    /// index by `matched`. See [`durable_in_zones`](Self::durable_in_zones) for how a pending request lowers
    /// the number of zones.
    ///
    /// The leader counts its own durable index like any other voter's, and not at all if it is no voter. So a
    /// quorum of followers can commit an entry before the leader has fsynced it (thesis 10.2.1).
    pub(in crate::engine) fn quorum_matched(
        &self,
        cx: &Context<'_, C>,
        matched: impl Fn(&Progress) -> Index,
    ) -> Index {
        let durable = |id| self.durable_on(cx.id, &cx.log, id, &matched);
        let membership = cx.log.membership();
        let mut index = membership.quorum_value(durable);
        // Witnesses may form a quorum. They would then purge entries that no state has, or commit the removal
        // of the only node that has them.
        let voters = || membership.voters().iter().chain(membership.outgoing_voters()).copied();
        if membership.has_witness() && !voters().any(|id| index <= durable(id) && !membership.is_witness(id))
        {
            index = voters().filter(|id| !membership.is_witness(*id)).map(durable).max().unwrap_or(index);
        }
        if membership.commit_zones() <= 1 { index } else { index.min(self.durable_in_zones(cx, &durable)) }
    }

    /// Whether a quorum has an entry of this term. Zones or witnesses may still keep that entry from
    /// committing.
    pub(in crate::engine) fn has_term_on_quorum(&self, own: C::NodeId, log: &Log<C>) -> bool {
        let has_term = |id| self.term_start() <= self.durable_on(own, log, id, Progress::matched);
        self.term_start() <= log.committed() || log.membership().is_quorum(has_term)
    }

    #[inline]
    fn durable_on(
        &self,
        own: C::NodeId,
        log: &Log<C>,
        id: C::NodeId,
        matched: impl Fn(&Progress) -> Index,
    ) -> Index {
        match self.peers.get(&id) {
            _ if id == own => log.stable(),
            // The store that acknowledged those entries is lost or unreachable.
            Some(progress) if progress.liveness.wrong_store().is_some() => 0,
            Some(progress) => matched(progress),
            None => 0,
        }
    }

    /// A cheap necessary condition for a commit: with several voters, some peer must be beyond the commit
    /// index.
    pub(in crate::engine) fn may_commit(&self, log: &Log<C>) -> bool {
        self.peers.values().any(|peer| log.committed() < peer.matched())
            || log.membership().voters().len() == 1
    }

    pub(in crate::engine) fn advance_commit(&self, cx: &mut Context<'_, C>) {
        if !self.may_commit(&cx.log) {
            return;
        }
        let index = self.quorum_matched(cx, Progress::matched);
        // Only entries of the leader's own term are committed by counting replicas. Earlier entries commit
        // with them (thesis 3.6.2).
        if cx.log.committed() < index && self.term_start() <= index {
            cx.commit_to(index);
        }
    }

    /// Announces the commit of `index` to `peer` without delay, because a client there is waiting for it.
    pub(in crate::engine::protocol) fn expedite_commit(&mut self, peer: C::NodeId, index: Index) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.commit_awaited = progress.commit_awaited.max(index);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Lets a leader wait up to `delay`, and at most half a heartbeat interval, for an append that carries
    /// its new commit index. That saves a third of the messages of consecutive writes, and followers apply
    /// that much later. The default is no delay.
    ///
    /// The leader never delays the commit of its term's first entry or of a membership, nor one that a
    /// forwarded write or read awaits.
    pub fn delay_commits(&mut self, delay: Duration) {
        self.commit_delay = delay;
    }

    /// Sends the commit index to the peers that have not received it in an append, or sets the timer for
    /// that.
    pub(in crate::engine::protocol) fn announce_commit(&mut self, now: Instant) {
        let may_delay = !self.commit_delay.is_zero();
        let Some((leader, mut cx)) = self.leading() else { return };
        let (committed, mut is_delayed) = (cx.log.committed(), false);
        let urgent_for_all = leader.term_start().max(leader.peers_membership.index);
        for (peer, progress) in leader.peers.iter_mut() {
            if progress.commit_sent < committed && committed <= progress.matched() {
                let urgent = progress.commit_awaited.max(urgent_for_all);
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

    pub(in crate::engine::protocol) fn on_commit_timeout(&mut self) {
        let Some((leader, cx)) = self.leading() else { return };
        for progress in leader.peers.values_mut() {
            progress.commit_awaited = progress.commit_awaited.max(cx.log.committed());
        }
    }
}
