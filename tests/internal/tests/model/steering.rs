//! Models in which an operator pauses a node's elections, moves a node or transfers leadership, beside other
//! features.

use std::collections::BTreeSet;

use openconsensus::MembershipChange;
use openconsensus::engine::{Input, RequestId};
use openconsensus_internal_tests::engines::Test;

use crate::progress::Runs;
use crate::state::Budget;
use crate::system::{System, permute_none};
use crate::systems::{self, Bound, of};

/// What an operator tells a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    PauseElections,
    /// Its address in the membership has become wrong.
    Move,
    TransferTo(u64),
}

impl Order {
    /// `number` distinguishes the orders of one path.
    pub(crate) fn input(self, number: u8) -> Input<Test> {
        match self {
            Self::PauseElections => Input::PauseElections { paused: true },
            Self::Move => Input::Moved { has_moved: true },
            Self::TransferTo(target) => Input::TransferLeadership {
                request: RequestId(6000 + u64::from(number)),
                target: Some(target),
            },
        }
    }
}

/// Elections come from transfers and from the check of progress, so the small bound needs no timeout.
fn steered(name: &'static str, bound: Bound, writes: u8, system: System) -> System {
    let Budget { timeouts, orders, .. } = bound.pick([
        Budget { orders: 1, ..of(0, 0) },
        Budget { orders: 2, ..of(0, 0) },
        Budget { orders: 3, ..of(1, 0) },
    ]);
    System {
        name,
        budget: Budget { timeouts, writes, orders, ..system.budget },
        slow_disks: false,
        permutations: permute_none(),
        runs: Runs::one_in(1),
        ..system
    }
}

pub(crate) fn steered_voters(bound: Bound) -> System {
    steered("orders to three voters", bound, 1, System::new(""))
}

pub(crate) fn steered_priorities(bound: Bound) -> System {
    steered("orders and priorities", bound, 0, systems::rival_priorities(bound))
}

pub(crate) fn steered_witness(bound: Bound) -> System {
    steered("orders and a witness", bound, 1, System { witness: Some(2), ..System::new("") })
}

pub(crate) fn steered_zones(bound: Bound) -> System {
    steered("orders and zones", bound, 1, systems::zones(bound))
}

pub(crate) fn steered_joint_consensus(bound: Bound) -> System {
    steered("orders and joint consensus", bound, 0, systems::replace_voter(bound))
}

/// Three voters survive the loss of one, whether or not the promotion commits.
pub(crate) fn fourth_voter(bound: Bound) -> System {
    let budgets = [of(1, 0), Budget { orders: 1, ..of(1, 0) }, Budget { orders: 1, ..of(2, 1) }];
    System {
        voters: BTreeSet::from([1, 2, 3]),
        learners: BTreeSet::from([4]),
        size: 4,
        change: Some(MembershipChange::Promote(BTreeSet::from([4]))),
        budget: bound.pick(budgets.map(|budget| Budget { changes: 1, ..budget })),
        slow_disks: false,
        runs: Runs::one_in(1),
        ..System::new("promote a fourth voter")
    }
}
