//! Keeps lossy codecs from changing memberships: the checks before the leader appends one, and when a
//! follower receives one.

use std::time::Instant;

use crate::codec::MembershipGuard;
use crate::engine::Engine;
use crate::engine::protocol::leader::Context;
use crate::entries::Entries;
use crate::monitoring::metrics::RejectedSender;
use crate::types::{LogId, Membership, Payload, Recipient, Term, TypeConfig};

/// The leader's check. It accepts everything under a custom driver, which names no codec.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct CodecGate<C: TypeConfig>(Option<Box<Gate<C>>>);

#[derive(Clone, Debug)]
struct Gate<C: TypeConfig> {
    guard: MembershipGuard<C>,
    /// The membership whose successor has failed the check.
    stalled: Option<LogId>,
}

impl<C: TypeConfig> CodecGate<C> {
    /// Checks the first membership of a change and those that will follow it, while the caller can still get
    /// an error.
    pub(super) fn check_change(&self, first: &Membership<C>) -> Result<(), String> {
        let Some(gate) = &self.0 else { return Ok(()) };
        std::iter::successors(Some(first.clone()), successor).try_for_each(|step| gate.guard.check(&step))
    }
}

impl<C: TypeConfig> Context<'_, C> {
    /// Appends a later membership of a change, unless a codec would alter it. A leader with other codecs may
    /// have begun the change.
    pub(super) fn continue_change(&mut self, next: Membership<C>) {
        if let Some(gate) = &mut self.codecs.0 {
            let current = Some(self.log.membership_at().log_id);
            if gate.stalled == current {
                return;
            }
            if let Err(reason) = gate.guard.check(&next) {
                gate.stalled = current;
                return tracing::error!(
                    name: "raft.membership.unencodable", node = %self.id, %reason, "this leader cannot complete the membership change"
                );
            }
        }
        self.append_one(Payload::Membership(next));
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Makes this node create only memberships that pass `guard`.
    pub(crate) fn guard_memberships(&mut self, guard: MembershipGuard<C>) {
        self.codecs = CodecGate(Some(Box::new(Gate { guard, stalled: None })));
    }

    /// Applies [`rejects_membership`](Self::rejects_membership) to the last membership of an append in
    /// `term`.
    #[cold]
    pub(in crate::engine::protocol) fn rejects_entries(
        &mut self,
        now: Instant,
        from: C::NodeId,
        recipient: Recipient,
        term: Term,
        entries: &Entries<C>,
    ) -> bool {
        let is_current = entries.last().is_some_and(|last| last.term == term);
        let latest = entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Membership(membership) => Some(membership),
            Payload::Blank | Payload::Command(_) | Payload::InSession(_) => None,
        });
        latest.is_some_and(|latest| self.rejects_membership(now, from, recipient, latest, is_current))
    }

    /// Reports a membership that lacks ids by which its sender addresses this node, and returns whether to
    /// drop it.
    ///
    /// Only one that `is_current`, that is effective at an entry of the sender's term, is dropped. An earlier
    /// one may precede a recovery, which is the remedy for lost ids.
    pub(in crate::engine::protocol) fn rejects_membership(
        &mut self,
        now: Instant,
        from: C::NodeId,
        recipient: Recipient,
        membership: &Membership<C>,
        is_current: bool,
    ) -> bool {
        if recipient.cluster.is_none() || membership.is_empty() {
            return false;
        }
        let lost = if membership.cluster().is_none() {
            "the cluster id"
        } else if !recipient.store.is_none()
            && membership.is_member(self.id)
            && membership.store(self.id).is_none()
        {
            "the store ids"
        } else {
            return false;
        };
        if !is_current {
            tracing::warn!(
                name: "raft.membership.unidentified", node = %self.id, lost,
                "received a membership without its ids: unless it precedes a recovery, the codec of the network or of the leader's \
                 stores drops fields"
            );
        } else if self
            .record_rejected_sender(now, RejectedSender { id: from, recipient, is_impossible: true })
        {
            tracing::error!(
                name: "raft.membership.lossy", node = %self.id, %from, lost,
                "rejecting a membership that has lost its ids: the codec of the network or of the leader's stores drops fields"
            );
        }
        is_current
    }
}

/// The membership that a leader appends after `membership` without a request.
fn successor<C: TypeConfig>(membership: &Membership<C>) -> Option<Membership<C>> {
    if membership.is_joint() {
        return Some(membership.left());
    }
    (!membership.goal().is_empty()).then(|| super::toward_goal(membership))
}
