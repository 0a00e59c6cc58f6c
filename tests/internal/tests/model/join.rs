//! Adding a node that already has entries: the initial states, the rules, and identity checks that are too
//! lax.

use openconsensus::engine::{Input, RequestId};
use openconsensus::wire::Body;
use openconsensus::{ChangeMembershipError, ClusterId, JoinError, Message};
use openconsensus_internal_tests::engines::Test;
use stateright::Property;

use crate::state::{Event, Rule, State};
use crate::system::{Fault, System};

const CLUSTER: ClusterId = ClusterId::new(7);

/// Where the new node got its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Newcomer {
    /// From node 1, whose addition reached no other voter.
    Truncated,
    /// From another cluster, in which its addition is not committed.
    JoiningAnotherCluster,
    /// From a copy of this cluster, which has the same ids but has committed other commands. The node is a
    /// member there. The same happens when the voters are restored from old copies of their disks.
    MemberOfCopy,
}

impl Newcomer {
    pub(crate) fn is_foreign(self) -> bool {
        self != Self::Truncated
    }

    pub(crate) fn expected_outcome(self) -> Property<System> {
        if self.is_foreign() {
            Property::sometimes("an addition is rejected", |_, s: &State| s.saw(Event::JoinRejected))
        } else {
            Property::sometimes("an addition is repeated", |_, s: &State| s.saw(Event::Rejoined))
        }
    }
}

impl System {
    /// Bootstraps the cluster of `state`, whose nodes are empty, and gives the last node its entries.
    pub(crate) fn prepare_newcomer(&self, state: &mut State, newcomer: Newcomer) {
        // The preparation runs without the injected fault.
        let plain = Self {
            voters: self.voters.clone(),
            size: self.size,
            change: self.change.clone(),
            slow_disks: false,
            permutations: self.permutations.clone(),
            ..Self::new(self.name)
        };
        let mut other = state.clone();
        plain.start_with_command(state, CLUSTER, 100);
        match newcomer {
            Newcomer::Truncated => return plain.truncate_addition(state),
            Newcomer::JoiningAnotherCluster => {
                plain.start_with_command(&mut other, ClusterId::new(8), 200);
                plain.add_without_voters(&mut other);
            }
            Newcomer::MemberOfCopy => {
                plain.start_with_command(&mut other, CLUSTER, 200);
                plain.request_addition(&mut other);
                plain.settle(&mut other);
                plain.heartbeat(&mut other, 1);
                plain.settle(&mut other);
            }
        }
        *state.node_mut(self.size) = other.node(self.size).clone();
    }

    fn start_with_command(&self, state: &mut State, cluster: ClusterId, command: u64) {
        self.initialize(state, cluster);
        self.step(state, 1, Input::Write { request: RequestId(5001), commands: vec![command].into() });
        self.settle(state);
    }

    fn request_addition(&self, state: &mut State) {
        let change = self.change.clone().expect("the model adds a node");
        self.step(state, 1, Input::ChangeMembership { request: RequestId(5002), change, expected: None });
    }

    /// Node 1 adds the last node, and reaches only that node. A duplicate of the append with the addition
    /// stays in flight.
    fn add_without_voters(&self, state: &mut State) {
        self.request_addition(state);
        loop {
            state.in_flight.retain(|_, envelope| envelope.from == self.size || envelope.to == self.size);
            let (key, envelope) = state.in_flight.pop_first().expect("the new node receives its addition");
            self.deliver(state, &envelope, false);
            if state.node(self.size).engine.membership().is_member(self.size) {
                state.in_flight = [(key, envelope)].into();
                return;
            }
        }
    }

    /// Leaves an addition that the next leader can discard. Of two voters, that requires node 1 to crash
    /// before its fsync.
    fn truncate_addition(&self, state: &mut State) {
        let disk = state.node(1).disk.clone();
        self.add_without_voters(state);
        if self.voters.len() == 2 {
            state.node_mut(1).disk = disk;
            self.restart(state, 1, 0);
        }
    }

    /// Whether node `id` has the entries of another cluster, and no voter has added it. The rules do not
    /// apply to it.
    pub(crate) fn is_outside(&self, state: &State, id: u64) -> bool {
        let is_added = |voter: &u64| state.node(*voter).engine.membership().is_member(id);
        self.newcomer.is_some_and(Newcomer::is_foreign)
            && id == self.size
            && !self.voters.iter().any(is_added)
    }

    /// Notes that the new node has committed a later leader's addition.
    pub(crate) fn note_rejoined(&self, state: &mut State, id: u64) {
        let engine = &state.node(id).engine;
        let at = engine.membership_at();
        let is_joined = at.membership.is_member(id) && at.log_id.index <= engine.committed();
        if self.newcomer.is_some() && id == self.size && is_joined && 0 < engine.counters().truncations {
            state.note(Event::Rejoined);
        }
    }

    /// The entries of a truncated addition never keep a node out of its cluster.
    pub(crate) fn check_rejection(&self, state: &mut State, error: &ChangeMembershipError<Test>) {
        if !matches!(error, ChangeMembershipError::Join(JoinError::NotEmpty { .. })) {
            return;
        }
        state.note(Event::JoinRejected);
        if self.newcomer == Some(Newcomer::Truncated) {
            state.violate(Rule::AdditionIsRepeatable, || error.to_string());
        }
    }

    /// Rewrites a handshake message for node `to`, so that the engine acts as if it had the check of the
    /// injected fault.
    pub(crate) fn weaken_identity_guard(&self, state: &State, to: u64, message: &mut Message<Test>) {
        let own = state.node(to).engine.membership().cluster();
        match (self.fault, &mut message.body) {
            (Fault::LeaderTrustsClusterId, Body::IdentityResponse { who, .. }) if who.cluster == own => {
                who.cluster = ClusterId::NONE;
            }
            (Fault::NewcomerTrustsEveryLeader, Body::IdentityRequest { .. }) => {
                message.recipient.cluster = own
            }
            _ => {}
        }
    }
}
