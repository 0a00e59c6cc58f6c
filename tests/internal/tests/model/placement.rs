//! Witnesses and zones: their initial states, rules and models.

use std::collections::BTreeSet;

use openconsensus::engine::{Input, RequestId};
use openconsensus::{ClusterId, LogId, MembershipChange};

use crate::state::{Budget, Rule, State};
use crate::system::{System, permute_none};
use crate::systems::{self, Bound, of};

/// Without these links, the witness is in every quorum.
const BETWEEN_FULL_VOTERS: &[(u64, u64)] = &[(1, 3), (3, 1)];

impl System {
    pub(crate) fn has_placement(&self) -> bool {
        self.witness.is_some() || !self.zones.is_empty()
    }

    pub(crate) fn initialize_with_placement(&self, state: &mut State) {
        self.initialize(state, ClusterId::new(7));
        if self.zones.is_empty() {
            return;
        }
        let zones = (1..).zip(self.zones.iter().map(ToString::to_string)).collect();
        for (number, change) in
            (5001..).zip([MembershipChange::SetZones(zones), MembershipChange::SetCommitZones(2)])
        {
            self.step(
                state,
                1,
                Input::ChangeMembership { request: RequestId(number), change, expected: None },
            );
            self.settle(state);
        }
        assert_eq!(state.node(3).engine.membership().commit_zones(), 2, "{state}");
    }

    /// Checks an entry that node `id` is the first to commit. No command comes from a witness. The entry is
    /// durable in enough zones, unless an operator has asked for fewer.
    pub(crate) fn check_placement(&self, state: &mut State, id: u64, log_id: LogId, is_command: bool) {
        if is_command
            && self.witness.is_some()
            && state.history.leaders.get(&log_id.term) == self.witness.as_ref()
        {
            state
                .violate(Rule::StateMachineSafety, || format!("a witness has appended the command {log_id}"));
        }
        let membership = state.node(id).engine.membership();
        let holders =
            state.nodes.iter().filter(|node| self.witness != Some(node.id) && node.has_durably(log_id));
        let zones = holders.filter_map(|node| membership.zone(node.id)).collect::<BTreeSet<_>>().len();
        if zones < 2 && membership.commit_zones() == 2 && state.left.changes == self.budget.changes {
            state.violate(Rule::CommittedIsDurable, || {
                format!("node {id} commits {log_id}, which is durable in {zones} zones")
            });
        }
    }
}

/// Node 2 is a witness.
fn with_witness(name: &'static str, budget: Budget, system: System) -> System {
    System { name, budget, witness: Some(2), slow_disks: false, permutations: permute_none(), ..system }
}

/// A complete search needs fewer links if one election leads to a second, as that of a witness does.
pub(crate) fn cut_if_small(bound: Bound, links: &'static [(u64, u64)]) -> &'static [(u64, u64)] {
    if bound == Bound::Small { links } else { &[] }
}

/// Only the leader and the witness have a committed command, so the witness may have to lead and hand over.
pub(crate) fn witness_ahead(bound: Bound) -> System {
    let budget = bound.pick([of(1, 0), of(1, 1), Budget { crashes: 1, ..of(2, 1) }]);
    System { has_lagging_voter: true, ..with_witness("a witness that is ahead", budget, System::new("")) }
}

/// As [`witness_ahead`], but the witness may have purged the command. It must not send its snapshot instead.
pub(crate) fn witness_snapshot(bound: Bound) -> System {
    let budget = bound.pick([of(1, 0), of(1, 1), of(2, 1)].map(|budget| Budget { snapshots: 1, ..budget }));
    System {
        name: "a witness and snapshots",
        budget,
        installs: false,
        cut: cut_if_small(bound, BETWEEN_FULL_VOTERS),
        ..witness_ahead(bound)
    }
}

/// The full voter that has the command beside the leader restarts with an empty disk.
pub(crate) fn witness_and_lost_disk(bound: Bound) -> System {
    System { name: "a witness and a wiped voter", witness: Some(3), ..systems::lost_disk(bound) }
}

/// The witness has made a promise, and crashes or is told to campaign.
pub(crate) fn witness_and_lease(bound: Bound) -> System {
    let small = Budget { reads: 1, ..of(1, 0) };
    let budget =
        bound.pick([small, Budget { crashes: 1, ..small }, Budget { crashes: 1, timeouts: 2, ..small }]);
    System {
        cut: cut_if_small(bound, BETWEEN_FULL_VOTERS),
        ..with_witness("a witness and a lease", budget, systems::lease_reads(bound))
    }
}

/// The leader and the witness are removed at once, by joint consensus.
pub(crate) fn witness_and_joint_consensus(bound: Bound) -> System {
    let budget = bound.pick([of(0, 0), of(1, 0), of(1, 1)].map(|budget| Budget { changes: 1, ..budget }));
    let change = Some(MembershipChange::SetVoters([3].into()));
    System { change, ..with_witness("a witness and joint consensus", budget, System::new("")) }
}

/// In the small bound, the leader falls silent. The check of liveness after each step still uses every link.
pub(crate) fn witness_and_quiescence(bound: Bound) -> System {
    let system = systems::quiesce(bound);
    System {
        cut: cut_if_small(bound, &[(1, 2), (1, 3), (3, 1)]),
        ..with_witness("a witness and quiescence", system.budget, system)
    }
}

/// A quorum lies in one zone, and a commit requires two.
pub(crate) fn zones(bound: Bound) -> System {
    let budget = bound.pick([of(1, 1), of(1, 2), of(2, 1)]);
    System {
        zones: &["a", "a", "b"],
        slow_disks: bound == Bound::Large,
        permutations: permute_none(),
        budget,
        ..System::new("zones")
    }
}

/// An operator lowers the number of zones while a write is pending.
pub(crate) fn relaxed_zones(bound: Bound) -> System {
    let budget = bound.pick([of(0, 1), of(1, 1), of(2, 1)].map(|budget| Budget { changes: 1, ..budget }));
    System {
        name: "relaxed zones",
        change: Some(MembershipChange::SetCommitZones(1)),
        budget,
        ..zones(bound)
    }
}

/// Node 2 cannot reach the other zone, so it commits nothing once it leads. Its reads must still cover what
/// node 1 has committed.
pub(crate) fn reads_without_zones(bound: Bound) -> System {
    let budget = bound.pick([of(1, 1), of(1, 2), of(2, 1)].map(|budget| Budget { reads: 1, ..budget }));
    System {
        name: "reads without zones",
        cut: &[(2, 3), (3, 2)],
        first_heartbeats: true,
        budget,
        ..zones(bound)
    }
}
