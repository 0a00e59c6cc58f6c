//! Who speaks, and for whom it is. A node is asked who it is before a membership names it, also when a cluster begins. Later each
//! message names the store that it is for, and any other one refuses it.

mod newcomers;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::engine::fingerprint::Fingerprinted;
use crate::engine::membership::Removal;
use crate::engine::replication::leader::Asker;
use crate::engine::replication::progress::Impostor;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Fingerprint, Reply, RequestId, millis};
use crate::entry::{Entry, LogId, Payload};
use crate::error::{ChangeMembershipError, Fatal, InitializeError, JoinError};
use crate::identity::{ClusterId, Introduction, Recipient, StoreId};
use crate::membership::{Membership, MembershipChange};
use crate::message::{Body, Message};
use crate::metrics::Stranger;
use crate::type_config::TypeConfig;

/// An event names another stranger at most once in this time.
const STRANGER_EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// For so long a stranger is shown that has fallen silent.
const STRANGER_SHOWN: Duration = Duration::from_secs(60);

/// Nodes that are to become members, and are asked who they are.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Joining<C: TypeConfig> {
    purpose: Purpose<C>,
    question: u64,
    /// Those who have not answered, and how to reach them.
    silent: BTreeMap<C::NodeId, C::Node>,
    /// What the others have said.
    stores: BTreeMap<C::NodeId, StoreId>,
    deadline: Instant,
}

/// What happens when all have answered.
#[derive(Clone, Debug)]
enum Purpose<C: TypeConfig> {
    Found { request: RequestId, cluster: ClusterId, nodes: BTreeMap<C::NodeId, C::Node> },
    Change { asker: Asker<C>, change: MembershipChange<C>, expected: Option<LogId> },
}

impl<C: TypeConfig> Fingerprinted<C> for Joining<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        // One question has one purpose.
        let Self { purpose: _, question, silent, stores, deadline } = self;
        to.value(question);
        to.node_set(silent.keys());
        to.value(to.by_name(stores));
        to.deadline(deadline);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Begins a cluster: `nodes` are asked who they are, and if none of them belongs to a cluster, this node makes the first
    /// entry. In the membership there it is the only voter, because a store that is empty never votes. The others follow as
    /// soon as they have the entry.
    pub(in crate::engine) fn on_initialize(
        &mut self,
        now: Instant,
        request: RequestId,
        cluster: ClusterId,
        nodes: BTreeMap<C::NodeId, C::Node>,
    ) {
        let last = self.log.last();
        // One that follows a leader belongs to a cluster, also while its log is empty.
        let refusal = if last != LogId::ZERO || !self.log.membership().is_empty() || self.leader().is_some() {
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
        if let Some(error) = refusal {
            return self.reply(request, Reply::InitializeFailed(error));
        }
        let mut others = nodes.clone();
        others.remove(&self.id);
        self.ask_to_join(now, Purpose::Found { request, cluster, nodes }, others);
    }

    /// Changes the membership if this node leads, as soon as all new members have said who they are.
    pub(in crate::engine) fn take_change(
        &mut self,
        now: Instant,
        asker: Asker<C>,
        change: MembershipChange<C>,
        expected: Option<LogId>,
    ) {
        let is_asking = self.joining.is_some();
        let planned = match self.leading() {
            Some((leader, cx)) => leader.may_change(&cx, expected).and_then(|()| {
                let newcomers = leader.newcomers(&cx, now, &change)?;
                if is_asking && !newcomers.is_empty() {
                    return Err(ChangeMembershipError::InProgress { pending: cx.log.membership_at().log_id });
                }
                Ok(newcomers)
            }),
            None => Err(ChangeMembershipError::NotLeader { leader: self.leader_hint() }),
        };
        match planned {
            Ok(newcomers) => {
                self.ask_to_join(now, Purpose::Change { asker, change, expected }, newcomers);
            }
            Err(error) => self.answer_change(asker, Err(error)),
        }
    }

    /// How to reach a member, or a node that is asked whether it can become one.
    pub fn address(&self, id: C::NodeId) -> Option<&C::Node> {
        let asked = self.joining.as_ref().and_then(|joining| joining.silent.get(&id));
        self.log.membership().node(id).or(asked)
    }

    /// Asks `nodes` who they are, until all have answered or it takes too long.
    fn ask_to_join(&mut self, now: Instant, purpose: Purpose<C>, nodes: BTreeMap<C::NodeId, C::Node>) {
        let deadline = now + millis(2 * self.config.election_timeout_ms_max());
        let (question, stores) = (self.number(), BTreeMap::new());
        let joining = Joining { purpose, question, silent: nodes, stores, deadline };
        if joining.silent.is_empty() {
            return self.join(now, joining);
        }
        self.joining = Some(Box::new(joining));
        self.on_join_timeout(now);
    }

    /// Question or answer may have been lost.
    pub(in crate::engine) fn on_join_timeout(&mut self, now: Instant) {
        let Some(joining) = &self.joining else { return };
        if joining.deadline <= now {
            let nodes = joining.silent.keys().copied().collect();
            return self.refuse_to_join(JoinError::Silent { nodes, reason: None });
        }
        let (question, deadline) = (joining.question, joining.deadline);
        for id in joining.silent.keys().copied().collect::<Vec<_>>() {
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

    /// Who this node is.
    pub(in crate::engine) fn introduction(&self) -> Introduction {
        let is_founding =
            matches!(self.joining.as_deref(), Some(Joining { purpose: Purpose::Found { .. }, .. }));
        Introduction { store: self.store, cluster: self.log.membership().cluster(), is_founding }
    }

    pub(in crate::engine) fn on_identity_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        question: u64,
        who: Introduction,
    ) {
        let is_asked = |joining: &&mut Joining<C>| joining.question == question;
        let Some(joining) = self.joining.as_deref_mut().filter(is_asked) else {
            return self.look_at_store(from, who);
        };
        if joining.silent.remove(&from).is_none() {
            return;
        }
        let ours = self.log.membership().cluster();
        if !who.cluster.is_none() {
            self.refuse_to_join(JoinError::NotEmpty { id: from, cluster: who.cluster, ours });
        } else if who.is_founding {
            self.refuse_to_join(JoinError::Founding { id: from });
        } else {
            joining.stores.insert(from, who.store);
            if let Some(joining) = self.joining.take_if(|joining| joining.silent.is_empty()) {
                self.on_identified(now, joining);
            }
        }
    }

    /// Nobody who is asked now may become a member: this node leads no more, or its disk is lost.
    pub(in crate::engine) fn give_up_joining(&mut self) {
        let not_leader = ChangeMembershipError::NotLeader { leader: None };
        self.end_joining(InitializeError::Fatal(Fatal::Stopped), not_leader);
    }

    /// Nothing is changed, for this reason.
    fn refuse_to_join(&mut self, error: JoinError<C>) {
        self.end_joining(InitializeError::Join(error.clone()), ChangeMembershipError::Join(error));
    }

    fn end_joining(&mut self, not_begun: InitializeError<C>, not_changed: ChangeMembershipError<C>) {
        let Some(purpose) = self.joining.take().map(|joining| joining.purpose) else { return };
        self.timers.stop(Timer::Join);
        match purpose {
            Purpose::Found { request, .. } => self.reply(request, Reply::InitializeFailed(not_begun)),
            Purpose::Change { asker, .. } => self.answer_change(asker, Err(not_changed)),
        }
    }

    /// Everybody has answered. Others may still be asked because of another request.
    fn join(&mut self, now: Instant, joining: Joining<C>) {
        let Joining { purpose, stores, .. } = joining;
        match purpose {
            Purpose::Found { request, cluster, nodes } => self.found(now, request, cluster, nodes, stores),
            Purpose::Change { asker, change, expected } => {
                let begun = match self.leading() {
                    Some((leader, mut cx)) => leader.begin_change(&mut cx, now, &change, expected, &stores),
                    None => Err(ChangeMembershipError::NotLeader { leader: self.leader_hint() }),
                };
                self.answer_change(asker, begun);
            }
        }
    }

    fn found(
        &mut self,
        now: Instant,
        request: RequestId,
        cluster: ClusterId,
        nodes: BTreeMap<C::NodeId, C::Node>,
        mut stores: BTreeMap<C::NodeId, StoreId>,
    ) {
        // Another cluster has taken this node in meanwhile.
        let last = self.log.last();
        if !self.log.membership().is_empty() || self.leader().is_some() {
            let error = InitializeError::AlreadyInitialized { last };
            return self.reply(request, Reply::InitializeFailed(error));
        }
        // No leader wins term 1: this node campaigns in a later one. So no other log has another entry with this name.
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
        // Nobody else votes, so there is no reason to wait.
        self.timers.set(Timer::Election, now);
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Whether what a peer says is meant for this store.
    ///
    /// Example: node 2 has lost its disk and was started again with an empty one. The leader speaks to the store that the
    /// membership names, and that is gone. If the new one took part, node 2 could vote for a leader that lacks what it had
    /// acknowledged before.
    #[inline]
    pub(in crate::engine) fn is_meant(&self, recipient: Recipient, is_led: bool) -> bool {
        let membership = self.log.membership();
        let (own, Recipient { cluster, store, .. }) = (membership.cluster(), recipient);
        if is_led {
            // A node whose log does not name it yet follows whoever has added its store.
            return store == self.store && (cluster == own || !membership.names(self.id, self.store));
        }
        // An answer may come from a node that does not know yet where it belongs, or that has not heard of this one.
        (cluster == own || cluster.is_none()) && (store == self.store || store.is_none())
    }

    /// Writes on each message that leaves for whom it is.
    ///
    /// A node whose log does not name it yet does not know where it belongs. It may have only the beginning of a log that comes
    /// from an earlier cluster, with the stores of that one. So its answers name neither.
    pub(in crate::engine) fn address_messages(&mut self) {
        if self.effects.messages.is_empty() {
            return;
        }
        let membership = self.log.membership();
        let knows_cluster = membership.names(self.id, self.store);
        for (peer, message) in &mut self.effects.messages {
            if knows_cluster || message.body.is_led() {
                message.recipient = address(membership, *peer);
            }
            // The bytes of entries were counted when their append was put together.
            self.counters.sent.count(message, Message::<C>::OVERHEAD_BYTES);
        }
    }

    /// Drops a message that is for another store, and shows it to the operators of both sides.
    pub(in crate::engine) fn refuse_stranger(&mut self, now: Instant, from: C::NodeId, message: &Message<C>) {
        let stranger = Stranger { id: from, recipient: message.recipient, is_impossible: false };
        if self.must_name(now, stranger) {
            let Introduction { store, cluster, .. } = self.introduction();
            tracing::warn!(
                name: "raft.stranger", node = %self.id, %from, %store, %cluster, meant = ?message.recipient,
                "rejecting messages addressed to this node id in another store or cluster"
            );
        }
        if message.body.is_led() {
            self.on_identity_request(from, 0);
        }
    }

    /// Drops what `from` has said because no member of this cluster can have come to the numbers in it, and shows that to the
    /// operators.
    pub(in crate::engine) fn refuse_impossible(
        &mut self,
        now: Instant,
        from: C::NodeId,
        recipient: Recipient,
        message: &dyn Debug,
    ) {
        if self.must_name(now, Stranger { id: from, recipient, is_impossible: true }) {
            tracing::error!(
                name: "raft.message.impossible", node = %self.id, %from, ?message,
                "a message that no cluster can have come to is dropped, and so are all others like it"
            );
        }
    }

    /// Counts a message that is dropped. Returns whether an event is to name its sender: only if the last event was some time ago, and
    /// about somebody who took this node for another one. All nodes of a cluster may have the same wrong address, and one may give
    /// itself as many names as it likes.
    fn must_name(&mut self, now: Instant, stranger: Stranger<C>) -> bool {
        self.counters.messages_refused += 1;
        self.stranger = Some(Box::new((stranger, now)));
        let is_due = self.named_stranger.as_deref().is_none_or(|&(named, at)| {
            named != Stranger { id: named.id, ..stranger } && at + STRANGER_EVENT_INTERVAL <= now
        });
        if is_due {
            self.named_stranger = Some(Box::new((stranger, now)));
        }
        is_due
    }

    /// The last one whose messages were refused, if that was not long ago.
    pub(in crate::engine) fn latest_stranger(&self, now: Instant) -> Option<Stranger<C>> {
        self.stranger
            .as_deref()
            .copied()
            .filter(|(_, at)| now < *at + STRANGER_SHOWN)
            .map(|(stranger, _)| stranger)
    }

    /// Somebody has answered under the id of a member.
    fn look_at_store(&mut self, from: C::NodeId, who: Introduction) {
        let Some((leader, cx)) = self.leading() else { return };
        let membership = cx.log.membership();
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if membership.store(from).unwrap_or_default() == who.store {
            return;
        }
        let cluster = Some(who.cluster).filter(|theirs| !theirs.is_none() && *theirs != membership.cluster());
        let before = progress.impostor.replace(Impostor { cluster, round: leader.round });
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
                "a member has lost its store or data in it, so it does not count any more: replace it, under a new id"
            ),
        }
    }

    /// This store lacks the entry `lost`, which it had acknowledged to `leader`. Perhaps it is an old copy of itself, and it may
    /// have forgotten votes as well. So it takes a name that no membership has: it counts for nothing, like the empty store of a
    /// node that has lost its disk.
    pub(in crate::engine) fn disown_store(&mut self, leader: C::NodeId, lost: LogId) {
        tracing::error!(
            name: "raft.data_lost", node = %self.id, %leader, %lost, has = %self.log.last(),
            "this node has lost entries that it had acknowledged, so it takes part no more: replace it, under a new id"
        );
        self.store = self.store.next();
        self.removal = Removal::default();
        self.writes.stage_hard_state();
        self.on_identity_request(leader, 0);
    }
}

/// For whom a message to `peer` is.
pub(in crate::engine) fn address<C: TypeConfig>(membership: &Membership<C>, peer: C::NodeId) -> Recipient {
    let (cluster, store) = (membership.cluster(), membership.store(peer).unwrap_or_default());
    Recipient { cluster, store, ..Recipient::default() }
}
