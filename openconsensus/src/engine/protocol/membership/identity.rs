//! Store and cluster ids in messages. Each message names the store that it is for, and any other store
//! rejects it. That keeps a wiped or misaddressed node from acting as a member.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::engine::protocol::membership::Removal;
use crate::engine::protocol::progress::liveness::WrongStore;
use crate::engine::{Engine, millis};
use crate::message::{Body, Message};
use crate::monitoring::health::HealthFault;
use crate::monitoring::metrics::RejectedSender;
use crate::types::{ClusterId, LogId, Membership, NodeIdentity, Recipient, TypeConfig};

/// The minimum interval between log events about rejected senders.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long the metrics show a rejected sender after its last message.
const REJECTION_SHOWN_FOR: Duration = Duration::from_mins(1);

/// For how many maximum election timeouts after its last message a cluster counts as being in contact with
/// this node.
pub(super) const CALLING_TIMEOUTS: u64 = 10;

impl<C: TypeConfig> Engine<C> {
    /// Whether a message is addressed to this store. `is_from_leader` is also true of a candidate's messages.
    ///
    /// Suppose that node 2 loses its disk and restarts with an empty one. The leader still addresses the
    /// store that the membership names. If the new store took part, node 2 could vote for a candidate that
    /// lacks entries which the old store had acknowledged.
    #[inline]
    pub(in crate::engine) fn is_recipient(&self, recipient: Recipient, is_from_leader: bool) -> bool {
        let membership = self.log.membership();
        let (own, Recipient { cluster, store, .. }) = (membership.cluster(), recipient);
        if is_from_leader {
            return store == self.store && (cluster == own || self.may_precede_cluster());
        }
        // The sender of a response may not know its cluster yet, or this node's store.
        if (cluster == own || cluster.is_none()) && (store == self.store || store.is_none()) {
            return true;
        }
        // A lagging member may still record a former member under this node's id, and its vote may be needed.
        // Responses to the former member match no campaign, request or leadership of this one.
        cluster == own && membership.store(self.id) == Some(self.store)
    }

    /// Whether the log may not have reached the node's cluster yet, so that only its [claim](super::claim)
    /// knows that.
    fn may_precede_cluster(&self) -> bool {
        !self.log.membership().names(self.id, self.store) && (self.store.is_none() || self.has_never_joined())
    }

    /// Like [`is_recipient`](Self::is_recipient), and the cluster of a leader or candidate must be able to
    /// claim this node.
    #[inline]
    pub(in crate::engine::protocol) fn accepts(
        &mut self,
        now: Instant,
        recipient: Recipient,
        is_from_leader: bool,
    ) -> bool {
        self.is_recipient(recipient, is_from_leader)
            && (!is_from_leader || self.try_claim(now, recipient.cluster))
    }

    /// Fills in the recipient of each outgoing message.
    ///
    /// A node that its own log does not name yet may have only a prefix of a log that was restored from an
    /// earlier cluster, with that cluster's ids. So its responses name no store, and only the cluster that
    /// has claimed it.
    pub(in crate::engine::protocol) fn address_messages(&mut self) {
        if self.effects.messages.is_empty() {
            return;
        }
        let membership = self.log.membership();
        let knows_cluster = membership.names(self.id, self.store);
        let claimant = self.claimant().unwrap_or_default();
        for (peer, message) in &mut self.effects.messages {
            if matches!(message.body, Body::Superseded { .. }) {
                // It is for another cluster.
            } else if knows_cluster || message.body.is_from_leader_or_candidate() {
                message.recipient = address(membership, *peer);
            } else {
                message.recipient.cluster = claimant;
            }
            // The bytes of entries were counted when the append was built.
            self.counters.sent.count(message, Message::<C>::OVERHEAD_BYTES);
        }
    }

    /// Drops a message that is addressed to another store, and reports that to the operators of both nodes.
    pub(in crate::engine::protocol) fn reject_misaddressed(
        &mut self,
        now: Instant,
        from: C::NodeId,
        message: &Message<C>,
    ) {
        // A new member can get a message before the entry that names it, while its log has no cluster or that
        // of an ancestor.
        let is_contested = message.body.is_from_leader_or_candidate() && self.claimant().is_some();
        if message.recipient.store == self.store
            && !is_contested
            && self.log.membership().store(self.id) != Some(self.store)
            && !self.store.is_none()
        {
            return;
        }
        self.is_loss_revealed |= self.reveals_loss(message);
        let sender = RejectedSender { id: from, recipient: message.recipient, is_impossible: false };
        if self.record_rejected_sender(now, sender) {
            let NodeIdentity { store, cluster, .. } = self.introduction();
            // All digits, because the ids before and after a data loss differ only in the last ones.
            let (store, meant) = (format!("{:032x}", store.bits()), message.recipient);
            let meant = format!(
                "store {:032x} of cluster {}, group {}",
                meant.store.bits(),
                meant.cluster,
                meant.group
            );
            tracing::warn!(
                name: "raft.stranger", node = %self.id, %from, %store, %cluster, meant,
                "rejecting messages addressed to this node id in another store or cluster"
            );
        }
        if message.body.is_from_leader_or_candidate() {
            self.announce_identity(from);
        }
        self.resume_waiting_bootstraps(now);
    }

    /// Whether a misaddressed message shows that this node has lost data. One for the former store of a
    /// node that has rejoined does not: it was delayed, or its sender lags.
    fn reveals_loss(&self, message: &Message<C>) -> bool {
        let Recipient { cluster, store, .. } = message.recipient;
        if store.is_none() || store == self.store || self.leader().is_some() {
            return false;
        }
        let at = self.log.membership_at();
        if !at.membership.names(self.id, self.store) {
            // It was wiped, or the entry that added it is among those that it has lost.
            return self.term == 0 || store.next() == self.store;
        }
        // The leader's membership is the later one, so this is an old copy from before the node rejoined.
        cluster == at.membership.cluster()
            && !self.has_never_joined()
            && matches!(message.body, Body::Heartbeat { commit, .. } if at.log_id < commit)
    }

    /// This node's own fault, if it has lost data. A [disowned](Self::disown_store) store knows that from its
    /// log, and so also after a restart.
    pub(crate) fn loss_fault(&self) -> Option<HealthFault> {
        let is_disowned =
            self.log.membership().store(self.id).is_some_and(|store| store.next() == self.store);
        let is_lost = is_disowned || self.is_loss_revealed && self.leader().is_none();
        is_lost.then_some(HealthFault::DataLost)
    }

    /// Drops a message that no correct member of this cluster could have sent, and reports that to the
    /// operator. The log shows `message`, so it must print no command.
    pub(in crate::engine::protocol) fn reject_impossible(
        &mut self,
        now: Instant,
        from: C::NodeId,
        recipient: Recipient,
        reason: &str,
        message: &dyn Debug,
    ) {
        if self.record_rejected_sender(now, RejectedSender { id: from, recipient, is_impossible: true }) {
            tracing::error!(
                name: "raft.message.impossible", node = %self.id, %from, reason, ?message,
                "dropping messages that no correct peer could have sent"
            );
        }
    }

    /// Counts a dropped message, and returns whether to log it. It does so only if the previous event is old
    /// enough, and differs in more than the sender's id. All nodes of a cluster may share one wrong address,
    /// and a sender can claim any number of ids.
    pub(super) fn record_rejected_sender(&mut self, now: Instant, sender: RejectedSender<C>) -> bool {
        self.counters.messages_refused += 1;
        self.rejected_sender = Some(Box::new((sender, now)));
        let is_due = self.logged_rejected_sender.as_deref().is_none_or(|&(named, at)| {
            named != RejectedSender { id: named.id, ..sender } && at + REJECTION_LOG_INTERVAL <= now
        });
        if is_due {
            self.logged_rejected_sender = Some(Box::new((sender, now)));
        }
        is_due
    }

    /// The latest rejected sender, if it was rejected recently.
    pub(in crate::engine) fn recent_rejected_sender(&self, now: Instant) -> Option<RejectedSender<C>> {
        self.rejected_sender
            .as_deref()
            .copied()
            .filter(|(_, at)| now < *at + REJECTION_SHOWN_FOR)
            .map(|(sender, _)| sender)
    }

    /// A node that has just addressed this node id in another store, and its cluster.
    pub(in crate::engine::protocol) fn calling_cluster(
        &self,
        now: Instant,
    ) -> Option<(C::NodeId, ClusterId)> {
        let &(RejectedSender { id, recipient, .. }, at) = self.rejected_sender.as_deref()?;
        (self.is_recent_call(now, at) && !recipient.cluster.is_none()).then_some((id, recipient.cluster))
    }

    pub(in crate::engine::protocol) fn is_recent_call(&self, now: Instant, at: Instant) -> bool {
        now < at + millis(CALLING_TIMEOUTS * self.config.election_timeout_ms_max())
    }

    /// Handles an unsolicited identity on the leader. A peer stops counting towards commits if its store is
    /// not the member's, or if it `has_rejected` a message because another cluster has added it too.
    pub(super) fn check_peer_identity(&mut self, from: C::NodeId, who: NodeIdentity, has_rejected: bool) {
        let Some((leader, cx)) = self.leading() else { return };
        let membership = cx.log.membership();
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        let cluster = Some(who.cluster).filter(|theirs| !theirs.is_none() && *theirs != membership.cluster());
        if membership.store(from).unwrap_or_default() == who.store && !(has_rejected && cluster.is_some()) {
            return;
        }
        let before = progress.liveness.on_wrong_store(WrongStore { cluster, round: leader.round });
        if before.is_some_and(|before| before.cluster == cluster) {
            return;
        }
        match cluster {
            Some(cluster) => tracing::error!(
                name: "raft.peer_misplaced", node = %cx.id, peer = %from, %cluster,
                "a node of another cluster responds at the address of a member: correct the address"
            ),
            None => tracing::error!(
                name: "raft.peer_replaced", node = %cx.id, peer = %from, store = %format_args!("{:032x}", who.store.bits()),
                "a member has lost data and no longer counts towards a quorum: replace it, under a new id, or \
                 remove it and add it again with empty stores"
            ),
        }
    }

    /// Called when this store lacks the entry `lost`, which it had acknowledged to `leader`. It may have been
    /// restored from an old copy, and have forgotten votes too. So it takes a store id that no membership
    /// names, and from then on counts as little as the empty store of a node that has lost its disk.
    pub(in crate::engine::protocol) fn disown_store(&mut self, leader: C::NodeId, lost: LogId) {
        tracing::error!(
            name: "raft.data_lost", node = %self.id, %leader, %lost, has = %self.log.last(),
            "this node has lost entries that it had acknowledged, and no longer takes part: keep its data aside, and replace \
             it under a new id, or remove it and add it again with empty stores"
        );
        self.store = self.store.next();
        self.removal = Removal::default();
        self.writes.stage_hard_state();
        self.announce_identity(leader);
    }
}

/// The recipient of a message to `peer`.
pub(in crate::engine) fn address<C: TypeConfig>(membership: &Membership<C>, peer: C::NodeId) -> Recipient {
    let (cluster, store) = (membership.cluster(), membership.store(peer).unwrap_or_default());
    Recipient { cluster, store, ..Recipient::default() }
}
