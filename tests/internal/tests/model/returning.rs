//! A removed id returns with an empty store. Its former member has missed the removal and still runs, and
//! every message for the id may reach both.

use std::collections::BTreeSet;

use openconsensus::engine::{Input, RequestId};
use openconsensus::wire::Body;
use openconsensus::{ClusterId, Membership, MembershipChange, RoleName, Standing};
use openconsensus_internal_tests::engines::{Test, nodes};
use stateright::Property;

use crate::envelope::{Envelope, Packet};
use crate::state::{Budget, Event, Rule, State};
use crate::system::{System, permute_none};
use crate::systems::{Bound, of};

/// The id that returns, and the number of its former member.
const ID: u64 = 3;

/// The voter that lags while the id returns.
const LAGGING: u64 = 4;

/// How far the return has come in the initial state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// The removal is committed, and responses of the former member to the same leader are in flight.
    Due,
    /// The new store votes, but one voter still takes the former member for a voter.
    Unseen,
    /// The new store votes, but one voter knows only of the removal, and so sends removal notices.
    HalfSeen,
}

impl Return {
    pub(crate) fn expected_outcome(self) -> Property<System> {
        if self == Self::Due {
            Property::sometimes("a removed id returns", |_, s: &State| s.saw(Event::Returned))
        } else {
            Property::sometimes("a returned id is elected", |_, s: &State| s.saw(Event::ReturnedLeads))
        }
    }
}

pub(crate) fn return_after_delays(bound: Bound) -> System {
    let budgets = [(0, 0), (0, 1), (1, 1)].map(|(timeouts, heartbeats)| Budget {
        changes: 1,
        heartbeats,
        ..of(timeouts, 0)
    });
    System {
        returning: Some(Return::Due),
        size: 4,
        cut: if bound == Bound::Small { &[(1, ID)] } else { &[] },
        change: Some(MembershipChange::AddLearners(nodes([ID]))),
        slow_disks: false,
        permutations: permute_none(),
        budget: bound.pick(budgets),
        ..System::new("a removed id returns after delayed responses")
    }
}

pub(crate) fn return_unseen(bound: Bound) -> System {
    elections("a voter has missed the removal of a returned id", Return::Unseen, bound)
}

pub(crate) fn return_half_seen(bound: Bound) -> System {
    elections("a voter has seen only the removal of a returned id", Return::HalfSeen, bound)
}

/// Node 2 is cut off, so the returned id needs the vote of the lagging voter.
fn elections(name: &'static str, returning: Return, bound: Bound) -> System {
    System {
        returning: Some(returning),
        voters: BTreeSet::from([1, 2, 3, 4]),
        size: 5,
        cut: &[(1, 2), (3, 2), (4, 2), (5, 2), (2, 1), (2, 3), (2, 4), (2, 5)],
        slow_disks: false,
        permutations: permute_none(),
        budget: bound.pick([of(1, 0), of(2, 0), of(2, 1)]),
        ..System::new(name)
    }
}

impl System {
    /// The id of the engine of node `number`.
    pub(crate) fn engine_id(&self, number: u64) -> u64 {
        if self.returning.is_some() && number == self.size { ID } else { number }
    }

    /// The second node with the id `id`, if there is one.
    pub(crate) fn twin_of(&self, id: u64) -> Option<u64> {
        (self.returning.is_some() && id == ID).then_some(self.size)
    }

    /// The number of the node that `membership` means by `id`.
    pub(crate) fn member(&self, membership: &Membership<Test>, id: u64) -> u64 {
        let has_store =
            |twin: &u64| membership.store(id) == Some(self.empty_disk(id, *twin).hard_state.store);
        self.twin_of(id).filter(has_store).unwrap_or(id)
    }

    pub(crate) fn prepare_return(&self, state: &mut State, returning: Return) {
        // The new store is absent from the bootstrap, and then starts under its id.
        let without_twin = Self {
            voters: self.voters.clone(),
            size: self.size,
            slow_disks: false,
            permutations: self.permutations.clone(),
            ..Self::new(self.name)
        };
        without_twin.initialize(state, ClusterId::new(7));
        self.restart(state, self.size, 0);
        without_twin.step(state, 1, Input::Write { request: RequestId(5001), commands: vec![100].into() });
        without_twin.heartbeat(state, 1);
        let mut delayed = without_twin.settle_except(state, |envelope| envelope.from == ID);
        delayed.retain(|(_, envelope)| returning == Return::Due && is_acknowledgement(envelope));

        let absent = if returning == Return::Unseen { [ID, LAGGING] } else { [ID, self.size] };
        self.change_without(state, MembershipChange::Remove([ID].into()), &absent);
        if returning != Return::Due {
            self.change_without(state, MembershipChange::AddLearners(nodes([ID])), &[ID, LAGGING]);
            self.change_without(state, MembershipChange::Promote([ID].into()), &[ID, LAGGING]);
            assert_eq!(state.node(self.size).engine.standing(), Standing::Voter, "{state}");
        }
        state.in_flight.extend(delayed);
    }

    /// Completes a change on node 1, while the nodes `absent` receive nothing.
    fn change_without(&self, state: &mut State, change: MembershipChange<Test>, absent: &[u64]) {
        self.step(state, 1, Input::ChangeMembership { request: RequestId(5002), change, expected: None });
        self.settle_except(state, |envelope| absent.contains(&envelope.to));
        self.heartbeat(state, 1);
        self.settle_except(state, |envelope| absent.contains(&envelope.to));
    }

    /// The new store keeps its id and its standing, and no leader credits it with more than it has.
    pub(crate) fn check_return(&self, state: &mut State) {
        let Some(number) = self.twin_of(ID) else { return };
        let returned = state.node(number);
        let (standing, role) = (returned.engine.standing(), returned.engine.role());
        let has_its_store = returned.disk.hard_state.store == self.empty_disk(ID, number).hard_state.store;
        let is_credited = state.nodes.iter().any(|leader| {
            self.member(leader.engine.membership(), ID) == number
                && returned.disk.hard_state.term <= leader.engine.term()
                && leader.engine.matched(ID).is_some_and(|matched| returned.disk.last().index < matched)
        });
        if is_credited || !has_its_store || standing == Standing::Removed {
            state
                .violate(Rule::ReturnedIdIsNew, || "the new store is taken for the former member".to_owned());
        }
        if matches!(standing, Standing::Learner | Standing::Voter) {
            state.note(Event::Returned);
        }
        if role == RoleName::Leader {
            state.note(Event::ReturnedLeads);
        }
    }
}

fn is_acknowledgement(envelope: &Envelope) -> bool {
    matches!(&envelope.packet, Packet::Message(message)
        if matches!(message.body, Body::AppendResponse { .. } | Body::HeartbeatResponse { .. }))
}
