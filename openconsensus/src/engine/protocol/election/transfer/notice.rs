//! Keeps forwarded writes from failing during a leadership transfer.
//!
//! A follower cannot resubmit a write that it has forwarded. So the leader announces the transfer, and each
//! follower then holds new writes until it knows the next leader. It acknowledges the notice once the writes
//! that it has already forwarded have their responses. The leader accepts such writes, and delays
//! `TimeoutNow`, until they have drained.
//!
//! Every wait has a deadline, so a lost notice costs a short delay or a failed write.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::engine::features::awaited_transfer::AwaitedTransfer;
use crate::engine::protocol::leader::{Context, Leader};
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::message::Body;
use crate::types::TypeConfig;

/// The leader's wait for forwarded writes.
#[derive(Clone, Debug)]
pub(super) struct Drain<C: TypeConfig> {
    /// The followers that have forwarded a request in this term, and have not acknowledged the notice. Never
    /// empty.
    peers: BTreeSet<C::NodeId>,
    deadline: Instant,
}

fingerprint!(Drain<C> { node_set: peers; deadline: deadline });

impl<C: TypeConfig> Leader<C> {
    /// Tells the followers of a transfer to `target`. Returns the wait for their writes, if any has forwarded
    /// one before.
    pub(super) fn announce_transfer(
        &self,
        cx: &mut Context<'_, C>,
        now: Instant,
        target: C::NodeId,
    ) -> Option<Drain<C>> {
        self.send_notices(cx, &Body::TransferBegun { target });
        let may_forward = |id: &C::NodeId| {
            self.peers.get(id).is_some_and(|peer| peer.is_alive_within(cx.config.election_timeout_ms, now))
        };
        let peers: BTreeSet<_> = self.arrivals.keys().copied().filter(may_forward).collect();
        let wait_ms = cx.config.heartbeat_interval_ms().min(cx.config.tuning.transfer_timeout_ms / 4);
        (cx.config.forward_writes && !peers.is_empty())
            .then(|| Drain { peers, deadline: now + millis(wait_ms) })
    }

    /// Tells the followers that this node remains the leader.
    pub(super) fn announce_abort(&self, cx: &mut Context<'_, C>) {
        self.send_notices(cx, &Body::TransferAborted);
    }

    fn send_notices(&self, cx: &mut Context<'_, C>, notice: &Body<C>) {
        for (id, peer) in self.peers.iter() {
            if cx.config.forward_writes && peer.removal_deadline.is_none() {
                cx.send(*id, notice.clone());
            }
        }
    }

    /// Stops waiting for the peers that `has_drained` selects.
    fn end_drain(&mut self, has_drained: impl Fn(C::NodeId, Instant) -> bool) {
        let Some(transfer) = &mut self.transfer else { return };
        transfer.drain.take_if(|Drain { peers, deadline }| {
            peers.retain(|peer| !has_drained(*peer, *deadline));
            peers.is_empty()
        });
    }
}

impl<C: TypeConfig> Engine<C> {
    fn drain(&self) -> Option<&Drain<C>> {
        self.as_leader()?.transfer.as_ref()?.drain.as_ref()
    }

    /// Whether this leader still accepts forwarded writes, although a transfer has begun.
    pub(in crate::engine) fn is_draining(&self) -> bool {
        self.drain().is_some()
    }

    pub(in crate::engine::protocol) fn on_transfer_drained(&mut self, from: C::NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.end_drain(|peer, _| peer == from);
        }
    }

    /// Handles the notice of a transfer to `target`. `None` means that it was aborted.
    pub(in crate::engine::protocol) fn on_transfer_notice(
        &mut self,
        now: Instant,
        from: C::NodeId,
        target: Option<C::NodeId>,
    ) {
        if self.forwarding_target() != Some(from) {
            return;
        }
        self.awaited_transfers.retain(|awaited| awaited.announcer() != Some(from));
        if let Some(target) = target {
            let timeout = self.config.tuning.transfer_timeout_ms + self.config.election_timeout_ms_max();
            let mut awaited = AwaitedTransfer::unrequested(self.term, from, target, now + millis(timeout));
            awaited.owes_ack = true;
            self.await_next_leader(awaited);
        }
    }

    /// Sets the leader's timer for the end of its wait, or sends a follower's acknowledgement once it is due.
    pub(in crate::engine::protocol) fn advance_drain(&mut self) {
        if let Some(deadline) = self.drain().map(|drain| drain.deadline) {
            self.timers.set(Timer::Transfer, deadline);
        } else if self.forwarded.is_empty()
            && let Some(awaited) = self.awaited_transfers.iter_mut().find(|awaited| awaited.owes_ack)
            && let Some(leader) = awaited.announcer()
        {
            awaited.owes_ack = false;
            self.send(leader, Body::TransferDrained);
        }
    }

    pub(in crate::engine::protocol) fn on_drain_timeout(&mut self, now: Instant) {
        if let Role::Leader(leader) = &mut self.role {
            leader.end_drain(|_, deadline| deadline <= now);
        }
    }
}
