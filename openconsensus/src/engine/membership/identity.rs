//! Store and cluster ids in messages. Each message names the store that it is for, and any other store rejects it. That
//! keeps a wiped or misaddressed node from acting as a member.

mod newcomers;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::engine::fingerprint::Fingerprinted;
use crate::engine::leader::Requester;
use crate::engine::membership::Removal;
use crate::engine::progress::WrongStore;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Fingerprint, Reply, RequestId, millis};
use crate::entry::{Entry, LogId, Payload};
use crate::error::{ChangeMembershipError, Fatal, InitializeError, JoinError};
use crate::identity::{ClusterId, Introduction, Recipient, StoreId};
use crate::membership::{Membership, MembershipChange};
use crate::message::{Body, Message};
use crate::metrics::Stranger;
use crate::type_config::TypeConfig;

/// The minimum interval between log events about rejected senders.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long the metrics show a rejected sender after its last message.
const REJECTION_SHOWN_FOR: Duration = Duration::from_secs(60);

/// An identity handshake with the nodes that are about to become members.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Joining<C: TypeConfig> {
    purpose: Purpose<C>,
    id: u64,
    /// The nodes that have not responded yet, with their addresses.
    pending: BTreeMap<C::NodeId, C::Node>,
    /// The store ids of the nodes that have responded.
    stores: BTreeMap<C::NodeId, StoreId>,
    deadline: Instant,
}

/// What to do once all nodes have responded.
#[derive(Clone, Debug)]
enum Purpose<C: TypeConfig> {
    Bootstrap { request: RequestId, cluster: ClusterId, nodes: BTreeMap<C::NodeId, C::Node> },
    Change { requester: Requester<C>, change: MembershipChange<C>, expected: Option<LogId> },
}

impl<C: TypeConfig> Fingerprinted<C> for Joining<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        // The id determines the purpose.
        let Self { purpose: _, id, pending, stores, deadline } = self;
        to.value(id);
        to.node_set(pending.keys());
        to.value(to.by_name(stores));
        to.deadline(deadline);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Bootstraps a cluster. This node asks `nodes` for their identities, and appends the first entry if none of them
    /// belongs to a cluster. It is the only voter in that membership, because an empty store never votes. The others
    /// are promoted once they have the entry.
    pub(in crate::engine) fn on_initialize(
        &mut self,
        now: Instant,
        request: RequestId,
        cluster: ClusterId,
        nodes: BTreeMap<C::NodeId, C::Node>,
    ) {
        let last = self.log.last();
        // A node that follows a leader belongs to a cluster, even while its log is empty.
        let rejection = if last != LogId::ZERO || !self.log.membership().is_empty() || self.leader().is_some()
        {
            Some(InitializeError::AlreadyInitialized { last })
        } else if nodes.is_empty() {
            Some(InitializeError::Empty)
        } else if !nodes.contains_key(&self.id) {
            Some(InitializeError::NotAMember { id: self.id })
        } else if self.joining.is_some() {
            Some(InitializeError::Join(JoinError::Founding { id: self.id }))
        } else {
            None
        };
        if let Some(error) = rejection {
            return self.reply(request, Reply::InitializeFailed(error));
        }
        let mut others = nodes.clone();
        others.remove(&self.id);
        self.start_handshake(now, Purpose::Bootstrap { request, cluster, nodes }, others);
    }

    /// Validates a change on the leader, and starts it once all new members have identified themselves.
    pub(in crate::engine) fn validate_change(
        &mut self,
        now: Instant,
        requester: Requester<C>,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        let is_joining = self.joining.is_some();
        let planned = match self.leading() {
            Some((leader, cx)) => leader.may_change(&cx, expected).and_then(|()| {
                let newcomers = leader.newcomers(&cx, now, &change)?;
                if is_joining && !newcomers.is_empty() {
                    return Err(ChangeMembershipError::InProgress { pending: cx.log.membership_at().log_id });
                }
                Ok(newcomers)
            }),
            None => Err(ChangeMembershipError::NotLeader { leader: self.leader_hint() }),
        };
        match planned {
            Ok(newcomers) => {
                self.start_handshake(now, Purpose::Change { requester, change, expected }, newcomers);
            }
            Err(error) => self.respond_to_change(requester, Err(error)),
        }
    }

    /// The address of a member, or of a node that is about to join.
    pub fn address(&self, id: C::NodeId) -> Option<&C::Node> {
        let joining_node = self.joining.as_ref().and_then(|joining| joining.pending.get(&id));
        self.log.membership().node(id).or(joining_node)
    }

    /// Starts the handshake with `nodes`. It lasts until all have responded, or for two maximum election timeouts.
    fn start_handshake(&mut self, now: Instant, purpose: Purpose<C>, nodes: BTreeMap<C::NodeId, C::Node>) {
        let deadline = now + millis(2 * self.config.election_timeout_ms_max());
        let (id, stores) = (self.next_id(), BTreeMap::new());
        let joining = Joining { purpose, id, pending: nodes, stores, deadline };
        if joining.pending.is_empty() {
            return self.join(now, joining);
        }
        self.joining = Some(Box::new(joining));
        self.on_join_timeout(now);
    }

    /// Sends the identity requests that have no response yet, or aborts the handshake at its deadline.
    pub(in crate::engine) fn on_join_timeout(&mut self, now: Instant) {
        let Some(joining) = &self.joining else { return };
        if joining.deadline <= now {
            let nodes = joining.pending.keys().copied().collect();
            return self.reject_join(JoinError::Silent { nodes, reason: None });
        }
        let (question, deadline) = (joining.id, joining.deadline);
        for id in joining.pending.keys().copied().collect::<Vec<_>>() {
            self.send(id, Body::IdentityRequest { question });
        }
        let next = now + millis(self.config.heartbeat_interval_ms());
        self.timers.set(Timer::Join, next.min(deadline));
    }

    pub(in crate::engine) fn on_identity_request(&mut self, from: C::NodeId, question: u64) {
        let response = Body::IdentityResponse { question, who: self.introduction() };
        if question == 0 {
            // Unsolicited: it only makes the leader stop counting this node.
            return self.send(from, response);
        }
        // The store id may go into a membership, so it must survive a crash.
        self.send_after(self.writes.of_hard_state(), from, response);
    }

    /// This node's identity.
    pub(in crate::engine) fn introduction(&self) -> Introduction {
        let is_founding =
            matches!(self.joining.as_deref(), Some(Joining { purpose: Purpose::Bootstrap { .. }, .. }));
        Introduction { store: self.store, cluster: self.log.membership().cluster(), is_founding }
    }

    pub(in crate::engine) fn on_identity_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        question: u64,
        who: Introduction,
    ) {
        let is_match = |joining: &&mut Joining<C>| joining.id == question;
        let Some(joining) = self.joining.as_deref_mut().filter(is_match) else {
            return self.check_peer_identity(from, who);
        };
        if joining.pending.remove(&from).is_none() {
            return;
        }
        let ours = self.log.membership().cluster();
        if !who.cluster.is_none() {
            self.reject_join(JoinError::NotEmpty { id: from, cluster: who.cluster, ours });
        } else if who.is_founding {
            self.reject_join(JoinError::Founding { id: from });
        } else {
            joining.stores.insert(from, who.store);
            if let Some(joining) = self.joining.take_if(|joining| joining.pending.is_empty()) {
                self.on_identified(now, joining);
            }
        }
    }

    /// Aborts the handshake, because this node has stopped leading or its storage has failed.
    pub(in crate::engine) fn abort_join(&mut self) {
        let not_leader = ChangeMembershipError::NotLeader { leader: None };
        self.end_joining(InitializeError::Fatal(Fatal::Stopped), not_leader);
    }

    /// Aborts the handshake with `error`. The membership is unchanged.
    fn reject_join(&mut self, error: JoinError<C>) {
        self.end_joining(InitializeError::Join(error.clone()), ChangeMembershipError::Join(error));
    }

    fn end_joining(&mut self, initialize_error: InitializeError<C>, change_error: ChangeMembershipError<C>) {
        let Some(purpose) = self.joining.take().map(|joining| joining.purpose) else { return };
        self.timers.stop(Timer::Join);
        match purpose {
            Purpose::Bootstrap { request, .. } => {
                self.reply(request, Reply::InitializeFailed(initialize_error))
            }
            Purpose::Change { requester, .. } => self.respond_to_change(requester, Err(change_error)),
        }
    }

    /// Bootstraps the cluster or starts the change, after a successful handshake. The handshake of another request may
    /// still be in progress.
    fn join(&mut self, now: Instant, joining: Joining<C>) {
        let Joining { purpose, stores, .. } = joining;
        match purpose {
            Purpose::Bootstrap { request, cluster, nodes } => {
                self.bootstrap(now, request, cluster, nodes, stores)
            }
            Purpose::Change { requester, change, expected } => {
                let started = match self.leading() {
                    Some((leader, mut cx)) => leader.begin_change(&mut cx, now, &change, expected, &stores),
                    None => Err(ChangeMembershipError::NotLeader { leader: self.leader_hint() }),
                };
                self.respond_to_change(requester, started);
            }
        }
    }

    fn bootstrap(
        &mut self,
        now: Instant,
        request: RequestId,
        cluster: ClusterId,
        nodes: BTreeMap<C::NodeId, C::Node>,
        mut stores: BTreeMap<C::NodeId, StoreId>,
    ) {
        // Another cluster may have added this node during the handshake.
        let last = self.log.last();
        if !self.log.membership().is_empty() || self.leader().is_some() {
            let error = InitializeError::AlreadyInitialized { last };
            return self.reply(request, Reply::InitializeFailed(error));
        }
        // No leader is ever elected in term 1, because this node campaigns in a later one. So no other entry has this
        // log id.
        if self.term == 0 {
            self.become_follower(now, 1);
        }
        stores.insert(self.id, self.store);
        let log_id = LogId { term: 1, index: 1 };
        let payload = Payload::Membership(Membership::founded(cluster, self.id, nodes, stores));
        self.log.append(vec![Entry { log_id, time: self.clock.time(), payload }].into());
        let until = self.writes.of_entry(log_id.index, &self.log);
        let failure = Reply::InitializeFailed(InitializeError::Fatal(Fatal::Stopped));
        self.reply_after(until, request, Reply::Initialized, failure);
        // This node is the only voter, so it can campaign at once.
        self.timers.set(Timer::Election, now);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Whether a message is addressed to this store. `is_from_leader` is also true of a candidate's messages.
    ///
    /// Suppose that node 2 loses its disk and restarts with an empty one. The leader still addresses the store that the
    /// membership names. If the new store took part, node 2 could vote for a candidate that lacks entries which the old
    /// store had acknowledged.
    #[inline]
    pub(in crate::engine) fn is_recipient(&self, recipient: Recipient, is_from_leader: bool) -> bool {
        let membership = self.log.membership();
        let (own, Recipient { cluster, store, .. }) = (membership.cluster(), recipient);
        if is_from_leader {
            // A node that its own log does not name yet follows any leader that addresses its store.
            return store == self.store && (cluster == own || !membership.names(self.id, self.store));
        }
        // The sender of a response may not know its cluster yet, or this node's store.
        (cluster == own || cluster.is_none()) && (store == self.store || store.is_none())
    }

    /// Fills in the recipient of each outgoing message.
    ///
    /// A node that its own log does not name yet does not know its cluster. It may have only a prefix of a log that was
    /// restored from an earlier cluster, with that cluster's ids. So its responses name neither cluster nor store.
    pub(in crate::engine) fn address_messages(&mut self) {
        if self.effects.messages.is_empty() {
            return;
        }
        let membership = self.log.membership();
        let knows_cluster = membership.names(self.id, self.store);
        for (peer, message) in &mut self.effects.messages {
            if knows_cluster || message.body.is_from_leader_or_candidate() {
                message.recipient = address(membership, *peer);
            }
            // The bytes of entries were counted when the append was built.
            self.counters.sent.count(message, Message::<C>::OVERHEAD_BYTES);
        }
    }

    /// Drops a message that is addressed to another store, and reports that to the operators of both nodes.
    pub(in crate::engine) fn reject_misaddressed(
        &mut self,
        now: Instant,
        from: C::NodeId,
        message: &Message<C>,
    ) {
        let sender = Stranger { id: from, recipient: message.recipient, is_impossible: false };
        if self.record_rejected_sender(now, sender) {
            let Introduction { store, cluster, .. } = self.introduction();
            tracing::warn!(
                name: "raft.stranger", node = %self.id, %from, %store, %cluster, meant = ?message.recipient,
                "rejecting messages addressed to this node id in another store or cluster"
            );
        }
        if message.body.is_from_leader_or_candidate() {
            self.on_identity_request(from, 0);
        }
    }

    /// Drops a message that no correct member of this cluster could have sent, and reports that to the operator.
    pub(in crate::engine) fn reject_impossible(
        &mut self,
        now: Instant,
        from: C::NodeId,
        recipient: Recipient,
        message: &dyn Debug,
    ) {
        if self.record_rejected_sender(now, Stranger { id: from, recipient, is_impossible: true }) {
            tracing::error!(
                name: "raft.message.impossible", node = %self.id, %from, ?message,
                "dropping messages that no correct peer could have sent"
            );
        }
    }

    /// Counts a dropped message, and returns whether to log it. It does so only if the previous event is old enough,
    /// and differs in more than the sender's id. All nodes of a cluster may share one wrong address, and a sender can
    /// claim any number of ids.
    fn record_rejected_sender(&mut self, now: Instant, sender: Stranger<C>) -> bool {
        self.counters.messages_refused += 1;
        self.rejected_sender = Some(Box::new((sender, now)));
        let is_due = self.logged_rejected_sender.as_deref().is_none_or(|&(named, at)| {
            named != Stranger { id: named.id, ..sender } && at + REJECTION_LOG_INTERVAL <= now
        });
        if is_due {
            self.logged_rejected_sender = Some(Box::new((sender, now)));
        }
        is_due
    }

    /// The latest rejected sender, if it was rejected recently.
    pub(in crate::engine) fn recent_rejected_sender(&self, now: Instant) -> Option<Stranger<C>> {
        self.rejected_sender
            .as_deref()
            .copied()
            .filter(|(_, at)| now < *at + REJECTION_SHOWN_FOR)
            .map(|(sender, _)| sender)
    }

    /// Handles an unsolicited identity on the leader. A peer whose store is not the member's stops counting towards
    /// commits.
    fn check_peer_identity(&mut self, from: C::NodeId, who: Introduction) {
        let Some((leader, cx)) = self.leading() else { return };
        let membership = cx.log.membership();
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if membership.store(from).unwrap_or_default() == who.store {
            return;
        }
        let cluster = Some(who.cluster).filter(|theirs| !theirs.is_none() && *theirs != membership.cluster());
        let before = progress.wrong_store.replace(WrongStore { cluster, round: leader.round });
        if before.is_some_and(|before| before.cluster == cluster) {
            return;
        }
        match cluster {
            Some(cluster) => tracing::error!(
                name: "raft.peer_misplaced", node = %cx.id, peer = %from, %cluster,
                "a node of another cluster responds at the address of a member: correct the address"
            ),
            None => tracing::error!(
                name: "raft.peer_replaced", node = %cx.id, peer = %from, store = %who.store,
                "a member has lost data and no longer counts towards a quorum: replace it, under a new id"
            ),
        }
    }

    /// Called when this store lacks the entry `lost`, which it had acknowledged to `leader`. It may have been restored
    /// from an old copy, and have forgotten votes too. So it takes a store id that no membership names, and from then
    /// on counts as little as the empty store of a node that has lost its disk.
    pub(in crate::engine) fn disown_store(&mut self, leader: C::NodeId, lost: LogId) {
        tracing::error!(
            name: "raft.data_lost", node = %self.id, %leader, %lost, has = %self.log.last(),
            "this node has lost entries that it had acknowledged, and no longer takes part: replace it, under a new id"
        );
        self.store = self.store.next();
        self.removal = Removal::default();
        self.writes.stage_hard_state();
        self.on_identity_request(leader, 0);
    }
}

/// The recipient of a message to `peer`.
pub(in crate::engine) fn address<C: TypeConfig>(membership: &Membership<C>, peer: C::NodeId) -> Recipient {
    let (cluster, store) = (membership.cluster(), membership.store(peer).unwrap_or_default());
    Recipient { cluster, store, ..Recipient::default() }
}
