//! The handshake before a node becomes a member, at bootstrap or in a membership change.
//!
//! Each new node is asked for its store id, and must belong to no cluster. In a membership change the driver
//! may then check its schema. Only after that is the membership appended, with the store ids in it.
//!
//! A leader change can discard that entry after the new node has received entries. The addition can then be
//! repeated: `join.md`, beside this file, explains why that is safe, and how a removed id can return with
//! another store.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::engine::protocol::alone::WaitingBootstrap;
use crate::engine::protocol::leader::Requester;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Fingerprint, Fingerprinted, Reply, RequestId, millis};
use crate::error::{ChangeMembershipError, Fatal, InitializeError, JoinError};
use crate::message::{Body, QUERY, VoterClock};
use crate::types::{
    ClusterId, DeploymentId, Entry, LogId, Membership, MembershipChange, NodeIdentity, Payload, Recipient,
    StoreId, TypeConfig,
};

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
    // The `error` says that a change already holds, which is true if the members that it names still have
    // their stores.
    Repetition { requester: Requester<C>, error: ChangeMembershipError<C> },
}

/// New members whose schemas the leader needs.
pub(crate) struct NewcomerCheck<C: TypeConfig> {
    pub(crate) id: u64,
    pub(crate) nodes: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig> Joining<C> {
    pub(in crate::engine::protocol) fn pending_address(&self, id: C::NodeId) -> Option<&C::Node> {
        self.pending.get(&id)
    }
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
    /// Bootstraps a cluster. This node asks `nodes` for their identities, and appends the first entry if none
    /// of them belongs to a cluster. It is the only voter in that membership, because an empty store never
    /// votes. The others are promoted once they have the entry.
    pub(in crate::engine::protocol) fn on_initialize(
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
        if self.timers.is_set(Timer::Start) && self.objection_to_bootstrap(now).is_none() {
            return self.waiting_bootstraps.push(WaitingBootstrap { request, cluster, nodes });
        }
        self.clock.forget_peers();
        let mut others = nodes.clone();
        others.remove(&self.id);
        self.start_handshake(now, Purpose::Bootstrap { request, cluster, nodes }, others);
    }

    /// Validates a change on the leader, and starts it once all new members have identified themselves.
    pub(in crate::engine::protocol) fn validate_change(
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
        let planned = planned.and_then(|newcomers| match newcomers.keys().find(|id| self.is_spent(**id)) {
            Some(id) => Err(ChangeMembershipError::Join(JoinError::IdUsed { id: *id })),
            None => Ok(newcomers),
        });
        match planned {
            Ok(newcomers) => {
                self.start_handshake(now, Purpose::Change { requester, change, expected }, newcomers);
            }
            Err(error) => match self.repeated_members(&change, &error) {
                None => self.respond_to_change(requester, Err(error)),
                Some(_) if is_joining => {
                    let pending = self.log.membership_at().log_id;
                    self.respond_to_change(requester, Err(ChangeMembershipError::InProgress { pending }));
                }
                Some(nodes) => self.start_handshake(now, Purpose::Repetition { requester, error }, nodes),
            },
        }
    }

    /// The other members that `change` adds or promotes again, if that is why it fails with `error`. A caller
    /// takes that for success.
    fn repeated_members(
        &self,
        change: &MembershipChange<C>,
        error: &ChangeMembershipError<C>,
    ) -> Option<BTreeMap<C::NodeId, C::Node>> {
        let mut nodes = self.log.membership().nodes().clone();
        match (change, error) {
            (MembershipChange::AddLearners(added), ChangeMembershipError::AlreadyMember { .. }) => {
                nodes.retain(|id, node| added.get(id) == Some(node));
            }
            (MembershipChange::Promote(ids), ChangeMembershipError::WrongRole { .. }) => {
                nodes.retain(|id, _| ids.contains(id));
            }
            _ => return None,
        }
        nodes.remove(&self.id);
        (!nodes.is_empty()).then_some(nodes)
    }

    /// Whether `id` is that of a recorded former member, and cannot return. A host deletes replicas by their
    /// ids, and a split-off group is recognized by the store of its first leader.
    fn is_spent(&self, id: C::NodeId) -> bool {
        let membership = self.log.membership();
        let is_first_leader = |store: StoreId| store.bits() == membership.cluster().bits();
        membership.store(id).is_some_and(|store| self.is_on_host || is_first_leader(store))
    }

    /// Starts the handshake with `nodes`. It lasts until all have responded, or for two maximum election
    /// timeouts.
    fn start_handshake(&mut self, now: Instant, purpose: Purpose<C>, nodes: BTreeMap<C::NodeId, C::Node>) {
        let deadline = now + self.handshake_timeout();
        let (id, stores) = (self.next_id(), BTreeMap::new());
        let joining = Joining { purpose, id, pending: nodes, stores, deadline };
        if joining.pending.is_empty() {
            return self.join(now, joining);
        }
        self.joining = Some(Box::new(joining));
        self.on_join_timeout(now);
    }

    /// Sends the identity requests that have no response yet, or aborts the handshake at its deadline.
    pub(in crate::engine::protocol) fn on_join_timeout(&mut self, now: Instant) {
        let Some(joining) = &self.joining else { return };
        if joining.deadline <= now {
            let nodes = joining.pending.keys().copied().collect();
            return self.reject_join(JoinError::Silent { nodes, reason: None });
        }
        let (request_id, deadline) = (joining.id, joining.deadline);
        for id in joining.pending.keys().copied().collect::<Vec<_>>() {
            self.send(id, identity_request(request_id));
        }
        let next = now + millis(self.config.heartbeat_interval_ms());
        self.timers.set(Timer::Join, next.min(deadline));
    }

    /// Responds to a node of the cluster that `recipient` names. If this node's entries stem from an
    /// unfinished addition to that same cluster, it reports no cluster, so that the leader can repeat the
    /// addition.
    pub(in crate::engine::protocol) fn on_identity_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        request_id: u64,
        recipient: Recipient,
    ) {
        let inviter = recipient.cluster;
        self.expire_claim(now);
        if self.defers_introduction(now, inviter) {
            return;
        }
        // Of several nodes that bootstrap at once, the lowest id continues. This one gives up before it
        // responds, so to the sender it is like any other empty node.
        if let Some(Joining { purpose: Purpose::Bootstrap { nodes, .. }, .. }) = self.joining.as_deref()
            && inviter.is_none()
            && from < self.id
            && nodes.contains_key(&from)
        {
            self.reject_join(JoinError::Founding { id: from });
        }
        let mut who = self.introduction();
        if who.cluster == inviter && self.has_never_joined() {
            who.cluster = ClusterId::NONE;
            // The stores are needed again, so the application must not delete them.
            self.removal.revoke();
        }
        // The lowest id continues also if its bootstrap is still in the start wait.
        let lists_sender = self.waiting_bootstraps.iter().any(|it| it.nodes.contains_key(&from));
        who.is_bootstrapping |= inviter.is_none() && self.id < from && lists_sender;
        // A cluster that contacts this node may not know the one that bootstraps.
        if who.is_free() && inviter.is_none() {
            who.cluster = self.calling_cluster(now).map_or(ClusterId::NONE, |(_, cluster)| cluster);
        }
        if who.is_free() && !inviter.is_none() {
            self.renew_claim(now, inviter);
        }
        let replaces_store = [recipient.store, self.store].iter().all(|store| !store.is_none())
            && recipient.store != self.store;
        // A host deletes replicas by their ids, so none returns there.
        who.is_returning = replaces_store && !self.is_on_host && who.is_free();
        // The store id may go into a membership, so it must survive a crash.
        self.send_after(self.writes.of_hard_state(), from, identity_response(Some(request_id), who));
    }

    /// Sends this node's identity unsolicited, which only makes the leader stop counting it.
    pub(super) fn announce_identity(&mut self, leader: C::NodeId) {
        self.send(leader, identity_response(None, self.introduction()));
    }

    /// Whether the committed membership, as far as this node knows it, records its store under no node id. A
    /// store that has [lost data](Self::disown_store) is recognized by its former id. Without a store id
    /// there is no evidence.
    pub(super) fn has_never_joined(&self) -> bool {
        let mut recorded = self.log.committed_membership().membership.stores();
        !self.store.is_none() && recorded.all(|store| ![store, store.next()].contains(&self.store))
    }

    /// This node's identity.
    pub(in crate::engine) fn introduction(&self) -> NodeIdentity {
        let is_bootstrapping =
            matches!(self.joining.as_deref(), Some(Joining { purpose: Purpose::Bootstrap { .. }, .. }));
        let cluster = self.claimant().unwrap_or(self.log.membership().cluster());
        NodeIdentity {
            store: self.store,
            cluster,
            is_bootstrapping,
            is_returning: false,
            wall: self.clock.wall(),
        }
    }

    pub(in crate::engine::protocol) fn on_identity_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        request_id: Option<u64>,
        who: NodeIdentity,
        recipient: Recipient,
    ) {
        let is_match = |joining: &&mut Joining<C>| Some(joining.id) == request_id;
        let Some(joining) = self.joining.as_deref_mut().filter(is_match) else {
            if request_id == Some(QUERY) {
                // The former member may still run, and respond too.
                if self.log.committed_membership().membership.store(from) != Some(who.store) {
                    self.returned_leader = Some(Box::new((from, who.store)));
                }
            } else if Some(QUERY) < request_id {
                self.unconfirmed_peers.remove(&from);
            }
            return self.check_peer_identity(from, who, request_id.is_none());
        };
        if joining.pending.remove(&from).is_none() {
            return;
        }
        if matches!(joining.purpose, Purpose::Bootstrap { .. }) {
            self.clock.on_peer_clock(from, VoterClock { estimate: who.wall, ..VoterClock::default() });
        }
        // Another node has finished its handshake first, and the first entry is on its way here, or has
        // arrived.
        let is_listed = !who.cluster.is_none() && !self.store.is_none() && recipient.store == self.store;
        let has_joined = !self.log.membership().is_empty();
        if (is_listed || has_joined) && matches!(joining.purpose, Purpose::Bootstrap { .. }) {
            return self.reject_join(JoinError::Founding { id: from });
        }
        let membership = self.log.membership();
        let ours = membership.cluster();
        // A copy of a member that is still catching up does not know yet that its store is recorded.
        let is_recorded = !who.store.is_none() && membership.stores().any(|store| store == who.store);
        // Another change may have forgotten the former member since this node was asked.
        let is_returning = !ours.is_none() && who.is_returning;
        if matches!(joining.purpose, Purpose::Repetition { .. })
            && [ours, ClusterId::NONE].contains(&who.cluster)
        {
            if !membership.names(from, who.store) {
                return self.reject_join(JoinError::IdUsed { id: from });
            }
            self.advance_handshake(now);
        } else if is_returning
            || membership.store(from).is_some() && [ours, ClusterId::NONE].contains(&who.cluster)
        {
            if is_recorded || !is_returning {
                return self.reject_join(JoinError::IdUsed { id: from });
            }
            joining.stores.insert(from, who.store);
            self.advance_handshake(now);
        } else if !who.cluster.is_none() {
            self.reject_join(JoinError::NotEmpty { id: from, cluster: who.cluster, ours });
        } else if is_recorded {
            self.reject_join(JoinError::NotEmpty { id: from, cluster: ours, ours });
        } else if who.is_bootstrapping {
            self.reject_join(JoinError::Founding { id: from });
        } else {
            joining.stores.insert(from, who.store);
            self.advance_handshake(now);
        }
    }

    /// Ends the handshake once all nodes have responded.
    fn advance_handshake(&mut self, now: Instant) {
        if let Some(joining) = self.joining.take_if(|joining| joining.pending.is_empty()) {
            self.on_identified(now, joining);
        }
    }

    fn handshake_timeout(&self) -> Duration {
        millis(2 * self.config.election_timeout_ms_max())
    }

    /// Aborts the handshake, because this node has stopped leading or its storage has failed.
    pub(in crate::engine::protocol) fn abort_join(&mut self) {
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
            Purpose::Change { requester, .. } | Purpose::Repetition { requester, .. } => {
                self.respond_to_change(requester, Err(change_error));
            }
        }
    }

    /// Bootstraps the cluster or starts the change, after a successful handshake. The handshake of another
    /// request may still be in progress.
    fn join(&mut self, now: Instant, joining: Joining<C>) {
        let Joining { purpose, mut stores, .. } = joining;
        match purpose {
            Purpose::Bootstrap { request, cluster, nodes } => {
                stores.insert(self.id, self.store);
                let membership = Membership::founded(cluster, self.id, nodes, stores);
                match membership.check_placement().and_then(|()| self.codecs.check_change(&membership)) {
                    Ok(()) => self.bootstrap(now, request, membership),
                    Err(reason) => {
                        let error = InitializeError::Join(JoinError::Refused { id: self.id, reason });
                        self.reply(request, Reply::InitializeFailed(error));
                    }
                }
            }
            Purpose::Change { requester, change, expected } => {
                // Another change may have removed a member meanwhile, which this one would add again.
                let newcomers = self.leading().and_then(|(leader, cx)| {
                    leader.may_change(&cx, expected).and_then(|()| leader.newcomers(&cx, now, &change)).ok()
                });
                if newcomers.is_some_and(|nodes| nodes.keys().any(|id| !stores.contains_key(id))) {
                    return self.validate_change(now, requester, change, expected);
                }
                let expired = self.expired_members(now);
                let started = match self.leading() {
                    Some((leader, mut cx)) => {
                        leader.begin_change(&mut cx, now, &change, expected, &stores, &expired)
                    }
                    None => Err(ChangeMembershipError::NotLeader { leader: self.leader_hint() }),
                };
                self.respond_to_change(requester, started);
            }
            Purpose::Repetition { requester, error } => self.respond_to_change(requester, Err(error)),
        }
    }

    fn bootstrap(&mut self, now: Instant, request: RequestId, membership: Membership<C>) {
        // Another cluster may have added this node during the handshake.
        let last = self.log.last();
        if !self.log.membership().is_empty() || self.leader().is_some() {
            let error = InitializeError::AlreadyInitialized { last };
            return self.reply(request, Reply::InitializeFailed(error));
        }
        // Members that have lost their disks, and list none of the others, would create a second cluster.
        self.expire_claim(now);
        let claimed = self.claimant().map(|cluster| JoinError::NotEmpty {
            id: self.id,
            cluster,
            ours: ClusterId::NONE,
        });
        if let Some(error) = self.objection_to_bootstrap(now).or(claimed) {
            return self.reply(request, Reply::InitializeFailed(InitializeError::Join(error)));
        }
        self.is_loss_revealed = false;
        self.clear_claim();
        // No leader is ever elected in term 1, because this node campaigns in a later one. So no other entry
        // has this log id.
        if self.term == 0 {
            self.become_follower(now, 1);
        }
        let log_id = LogId { term: 1, index: 1 };
        let payload = Payload::Membership(membership);
        self.clock.bootstrap(log_id.term);
        self.store_clock();
        self.log.append(vec![Entry { log_id, time: self.clock.time(), payload }].into());
        let until = self.writes.of_entry(log_id.index, &self.log);
        let failure = Reply::InitializeFailed(InitializeError::Fatal(Fatal::Stopped));
        self.reply_after(until, request, Reply::Initialized, failure);
        // This node is the only voter, so it can campaign at once.
        self.end_start_wait(now);
        self.timers.set(Timer::Election, now);
    }

    /// Continues after all nodes have identified themselves. The driver may have to check their schemas
    /// first.
    fn on_identified(&mut self, now: Instant, joining: Box<Joining<C>>) {
        self.timers.stop(Timer::Join);
        let has_newcomers = matches!(joining.purpose, Purpose::Change { .. }) && !joining.stores.is_empty();
        if self.schemas.checks_newcomers() && has_newcomers {
            (self.joining, self.schemas.has_newcomers) = (Some(joining), true);
        } else {
            self.join(now, *joining);
        }
    }

    /// A new check, if a join needs one. The driver asks its nodes for their schemas, and passes its id to
    /// [`on_newcomers_checked`](Self::on_newcomers_checked).
    pub(crate) fn take_newcomer_check(&mut self) -> Option<NewcomerCheck<C>> {
        if !std::mem::take(&mut self.schemas.has_newcomers) {
            return None;
        }
        let joining = self.joining.as_ref().filter(|joining| joining.pending.is_empty())?;
        let Purpose::Change { change, .. } = &joining.purpose else { return None };
        let mut nodes = change.nodes()?.clone();
        nodes.retain(|id, _| joining.stores.contains_key(id));
        Some(NewcomerCheck { id: joining.id, nodes })
    }

    /// Begins or rejects the membership change, unless the leadership has ended meanwhile.
    pub(crate) fn on_newcomers_checked(
        &mut self,
        now: Instant,
        check: u64,
        verdict: Result<(), ChangeMembershipError<C>>,
    ) {
        let Some(joining) = self.joining.take_if(|joining| joining.id == check) else { return };
        self.resume(now);
        match (verdict, &joining.purpose) {
            (Err(error), Purpose::Change { requester, .. }) => self.respond_to_change(*requester, Err(error)),
            (Ok(()), _) | (_, Purpose::Bootstrap { .. } | Purpose::Repetition { .. }) => {
                self.join(now, *joining)
            }
        }
    }
}

/// A host adds its deployment, and the group's data.
pub(in crate::engine::protocol) fn identity_request<C: TypeConfig>(request_id: u64) -> Body<C> {
    Body::IdentityRequest { request_id, deployment: DeploymentId::NONE, application_data: Vec::new() }
}

/// A host adds its deployment.
fn identity_response<C: TypeConfig>(request_id: Option<u64>, who: NodeIdentity) -> Body<C> {
    Body::IdentityResponse { request_id, who: Box::new(who), deployment: DeploymentId::NONE }
}
