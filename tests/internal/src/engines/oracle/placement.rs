//! Checks that commits respect witnesses and zones, and that full nodes have every command.

use std::collections::BTreeMap;

use openconsensus::{LogId, Membership, Payload};

use super::Oracle;
use crate::engines::Test;
use crate::engines::node::Node;
use crate::engines::placement::zones_of;

impl Oracle {
    /// Checks an entry that `leader` is the first to commit, under one of `memberships`.
    pub(super) fn check_placement(
        &self,
        id: LogId,
        leader: &Node,
        memberships: [&Membership<Test>; 2],
        nodes: &BTreeMap<u64, Node>,
    ) {
        let has_entry = |membership: &Membership<Test>, member: u64| {
            nodes.get(&member).is_some_and(|node| self.has_had(membership, node, id))
        };
        // A request for fewer zones counts from its arrival.
        let requested = leader.requested_zones.values().copied().min().unwrap_or(u32::MAX);
        let is_spread = |membership: &&Membership<Test>| {
            let required = membership.commit_zones().min(requested);
            required <= 1 || required <= zones_of(membership, |member| has_entry(membership, member))
        };
        assert!(
            memberships.iter().any(is_spread),
            "node {} commits {id}, which is not durable in {} zones of {}",
            leader.id,
            memberships[0].commit_zones(),
            memberships[0]
        );
        // Witnesses alone could purge the entry. One that bootstraps a cluster is its only voter until the
        // others have joined.
        let is_held = |membership: &Membership<Test>| {
            let is_founding = membership.full_voters().next().is_none() && !membership.goal().is_empty();
            let has_witness = membership.voters().iter().any(|voter| membership.is_witness(*voter));
            !has_witness
                || is_founding
                || membership
                    .all_voters()
                    .any(|voter| !membership.is_witness(voter) && has_entry(membership, voter))
        };
        assert!(
            memberships.into_iter().any(is_held),
            "node {} commits {id}, which no full voter of {} has",
            leader.id,
            memberships[0]
        );
        match self.payload_of(id) {
            Some(Payload::Membership(next)) => {
                assert!(
                    is_held(next),
                    "node {} commits {next} at {id}, which none of its full voters has",
                    leader.id
                );
            }
            Some(Payload::Command(_) | Payload::InSession(_)) => {
                let author = self.leader_of(id.term);
                let is_of_witness = author.is_some_and(|author| memberships[0].is_witness(author));
                assert!(!is_of_witness, "a witness has appended the command {id}");
            }
            Some(Payload::Blank) | None => {}
        }
    }

    /// No acknowledged write is lost: a full node has every command up to its applied index. Needs the whole
    /// history, which a test that places disks does not give the oracle.
    pub(crate) fn check_state_is_complete(&self, node: &Node) {
        let applied = node.machine.applied.last_applied;
        let Some((_, commands)) = self.committed.get(&applied.index).filter(|_| !node.is_witness()) else {
            return;
        };
        assert_eq!(
            node.machine.commands.len(),
            *commands,
            "State Machine Safety (5.4.3): node {} lacks commands up to {applied}",
            node.id
        );
    }
}
