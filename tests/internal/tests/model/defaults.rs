//! Membership changes, snapshots, reads and transfers with pre-vote and check-quorum, which are on by
//! default.

use openconsensus::engine::Input;
use openconsensus::{Config, RoleName, Tuning};
use stateright::Property;

use crate::envelope::{Envelope, Packet};
use crate::placement::cut_if_small;
use crate::state::{Budget, Event, State};
use crate::system::{System, permute_none};
use crate::systems::{self, Bound, of};

/// The work of a leader that check-quorum must interrupt on some path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    JointConsensus,
    Snapshot,
    Read,
    Transfer,
}

impl Work {
    fn is_pending(self, state: &State, leader: u64) -> bool {
        let node = state.node(leader);
        let is_its_snapshot =
            |it: &Envelope| it.from == leader && matches!(it.packet, Packet::Snapshot { .. });
        match self {
            Self::JointConsensus => node.engine.membership().is_joint(),
            Self::Snapshot => state.in_flight.values().any(|envelope| is_its_snapshot(envelope)),
            Self::Read => state.history.reads.values().any(|(reader, _)| *reader == leader),
            Self::Transfer => node.engine.metrics(node.now).transfer_to.is_some(),
        }
    }
}

/// What each model of this module must reach, in addition to the events of its budget.
pub(crate) fn expected_events() -> [Property<System>; 3] {
    [
        Property::sometimes("a pre-vote is won", |_, s: &State| s.saw(Event::PreVoteWon)),
        Property::sometimes("check-quorum deposes a leader", |_, s: &State| s.saw(Event::QuorumLost)),
        Property::sometimes("a leader steps down during its work", |_, s: &State| s.saw(Event::Interrupted)),
    ]
}

impl System {
    /// Expires all timers of a node, and notes whether it steps down.
    pub(crate) fn time_out(&self, state: &mut State, id: u64) {
        let engine = &state.node(id).engine;
        let was_leader = engine.role() == RoleName::Leader;
        // Rules out a stalled commit as the cause.
        let has_committed_all = engine.committed() == engine.last().index;
        let was_working = was_leader && self.interrupts.is_some_and(|work| work.is_pending(state, id));
        self.step_late(state, id, Input::Timeout);
        if was_leader && state.node(id).engine.role() != RoleName::Leader {
            if has_committed_all {
                state.note(Event::QuorumLost);
            }
            if was_working {
                state.note(Event::Interrupted);
            }
        }
    }
}

fn with_defaults(name: &'static str, work: Work, budget: Budget, system: System) -> System {
    let Tuning { pre_vote, check_quorum, .. } = Tuning::default();
    let config = Config::clone(&system.config);
    let config = Config { tuning: Tuning { pre_vote, check_quorum, ..config.tuning }, ..config };
    let config = config.validate().expect("the configuration of a model is valid");
    System { name, config, leases: true, interrupts: Some(work), budget, ..system }
}

pub(crate) fn membership_with_defaults(bound: Bound) -> System {
    let budget = Budget { changes: 1, ..bound.pick([of(1, 0), of(2, 0), of(2, 1)]) };
    with_defaults("membership with defaults", Work::JointConsensus, budget, systems::replace_voter(bound))
}

/// Node 3 lags from the start. A write lets node 1 notice that, so both it and its successor may send a
/// snapshot.
pub(crate) fn snapshots_with_defaults(bound: Bound) -> System {
    let budget = Budget { snapshots: 1, ..bound.pick([of(1, 1), of(1, 1), of(2, 1)]) };
    let system = System {
        has_lagging_voter: true,
        cut: cut_if_small(bound, &[(1, 2), (2, 1)]),
        permutations: permute_none(),
        ..systems::snapshots(bound)
    };
    with_defaults("snapshots with defaults", Work::Snapshot, budget, system)
}

pub(crate) fn reads_with_defaults(bound: Bound) -> System {
    let budget = Budget { reads: 1, ..bound.pick([of(1, 0), of(2, 0), of(2, 1)]) };
    with_defaults("reads with defaults", Work::Read, budget, systems::reads(bound))
}

pub(crate) fn transfer_with_defaults(bound: Bound) -> System {
    let budget = bound.pick([of(1, 0), of(1, 0), of(2, 1)]);
    let system =
        System { cut: cut_if_small(bound, &[(1, 3), (3, 1)]), ..systems::priority_and_election(bound) };
    with_defaults("a transfer with defaults", Work::Transfer, budget, system)
}
