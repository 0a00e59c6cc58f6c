//! Read-only access to the protocol's state, for drivers and the optional features.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::monitoring::metrics::{Counters, RoleName};
use crate::types::{Index, LogId, MembershipAt, Term, TypeConfig};

use super::{Engine, Log, Outbox, Role, Snapshots, Writes};

impl<C: TypeConfig> Engine<C> {
    /// This node's current role.
    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// The current configuration.
    pub fn config(&self) -> &ValidConfig {
        &self.config
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<C::NodeId> {
        self.role.leader(self.id)
    }

    /// The effective membership and its entry.
    pub fn membership_at(&self) -> &MembershipAt<C> {
        self.log.membership_at()
    }

    /// The last entry of the log.
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// The last purged entry.
    pub(crate) fn purged(&self) -> LogId {
        self.log.purged()
    }

    /// The last index that the state machine has been given.
    pub(crate) fn dispatched(&self) -> Index {
        self.log.dispatched()
    }

    /// The highest index that is durable on this node.
    pub fn stable(&self) -> Index {
        self.log.stable()
    }

    /// The term in which this node leads, if it does.
    pub fn leading_term(&self) -> Option<Term> {
        matches!(self.role, Role::Leader(_)).then_some(self.term)
    }

    /// The commit index, as far as this node knows it.
    pub fn committed(&self) -> Index {
        self.log.committed()
    }

    /// Whether the log has this entry, durable or not.
    pub(crate) fn has_entry(&self, entry: LogId) -> bool {
        self.log.contains(entry)
    }

    /// The last entry that the state machine is known to have applied.
    pub fn applied(&self) -> LogId {
        self.log.applied()
    }

    /// The match index of `peer`: its log durably equals the leader's up to there. `None` if this node is not
    /// the leader, or does not track that peer.
    pub fn matched(&self, peer: C::NodeId) -> Option<Index> {
        self.as_leader()?.peers.get(&peer).map(|progress| progress.proven())
    }

    /// The last entry of the latest snapshot.
    pub fn snapshot(&self) -> LogId {
        self.snapshots.last
    }

    /// Event counts since start-up.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(in crate::engine) fn leader_contact(&self) -> Option<Instant> {
        let Role::Follower(contact) = &self.role else { return None };
        contact.map(|contact| contact.at)
    }

    /// The leader that this node follows, if it is a follower and knows one.
    pub(in crate::engine) fn followed(&self) -> Option<C::NodeId> {
        let Role::Follower(contact) = &self.role else { return None };
        contact.map(|contact| contact.leader)
    }

    pub(in crate::engine) fn id(&self) -> C::NodeId {
        self.id
    }

    pub(in crate::engine) fn log(&self) -> &Log<C> {
        &self.log
    }

    pub(in crate::engine) fn writes(&self) -> &Writes<C> {
        &self.writes
    }

    pub(in crate::engine) fn snapshots(&self) -> &Snapshots<C> {
        &self.snapshots
    }

    pub(in crate::engine) fn outbox(&self) -> &Outbox<C> {
        &self.effects
    }

    pub(in crate::engine) fn is_on_host(&self) -> bool {
        self.is_on_host
    }

    pub(in crate::engine) fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    pub(in crate::engine) fn has_removal_notice(&self) -> bool {
        self.removal.is_notified()
    }
}
