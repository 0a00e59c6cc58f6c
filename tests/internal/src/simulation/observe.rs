//! Observes the world after each step, to check newly committed entries and to count coverage.

use openconsensus::monitoring::Counters;
use openconsensus::{Index, LogId, Membership, Payload, RoleName, Term};

use super::coverage::{Count, Coverage};
use super::features::Feature;
use super::world::World;
use crate::engines::Test;

impl World {
    /// Records what the latest step of node `id` has changed.
    pub(super) fn observe(&mut self, id: u64) {
        if let Some(engine) = &self.nodes[&id].engine
            && engine.role() == RoleName::Leader
        {
            let leads = (engine.term(), id);
            if self.seen_leader.is_none_or(|(term, _)| term < leads.0) {
                let is_change = self.seen_leader.is_some_and(|(_, leader)| leader != id);
                self.coverage.add_many(Count::LeaderChanges, u64::from(is_change));
                self.seen_leader = Some(leads);
            }
            let is_leaving = engine.holds_writes() && !engine.membership().is_voter(id);
            self.coverage.add_many(Count::LeaversLead, u64::from(is_leaving));
        }
        if let Some(engine) = &self.nodes[&id].engine {
            let was_notified =
                engine.standing() == openconsensus::Standing::Removed && engine.membership().is_member(id);
            self.coverage.add_many(Count::RemovedByWord, u64::from(was_notified));
        }
        let committed = self.oracle.committed();
        for index in self.seen_committed + 1..=committed {
            self.observe_commit(index);
        }
        self.seen_committed = committed;
    }

    fn observe_commit(&mut self, index: Index) {
        let id = self.oracle.committed_at(index).expect("the oracle knows every committed index");
        let payload = self.oracle.payload_of(id).expect("the oracle knows every committed entry");
        self.coverage.add(Count::EntriesCommitted);
        self.clients.on_committed(id, payload);
        match payload {
            Payload::Blank => {}
            Payload::Command(_) | Payload::InSession(_) => {
                self.coverage.add(Count::CommandsCommitted);
                let (membership, used) = (&self.seen_membership, &mut self.used);
                used.add_if(
                    Feature::Witnesses,
                    membership.voters().iter().any(|id| membership.is_witness(*id)),
                );
                used.add_if(Feature::Zones, 1 < membership.commit_zones());
                used.add_if(Feature::Learners, membership.learners().next().is_some());
            }
            Payload::Membership(membership) => {
                self.coverage.count_change(&self.seen_membership, membership);
                self.seen_membership = membership.clone();
            }
        }
        self.check_timestamp(id);
        self.mix(id.term << 32 | id.index);
    }

    /// Counts a transfer that `leader` starts in `term`, if its log continues a snapshot that `peer` has
    /// received.
    pub(super) fn count_needless_snapshot(&mut self, leader: u64, peer: u64, term: Term) {
        let Some(node) = self.nodes.get(&peer) else { return };
        let installing = node.installing.as_ref().map(|it| &it.announced);
        let received = installing.map(|it| (it.term, it.meta.last)).or(self.envs[peer as usize].installed);
        let Some((sent_in, last)) = received else { return };
        if self.nodes[&leader].view.id_at(last.index) == Some(last) {
            self.coverage.needless_snapshots += 1;
            self.coverage.snapshots_repeated_by_new_leaders += u64::from(sent_in < term);
        }
    }

    /// Records a vote request, to count split votes.
    pub(super) fn saw_candidate(&mut self, term: Term, id: u64) {
        let (latest, candidate) = self.seen_candidate;
        if latest == term && candidate != id && candidate != 0 {
            self.coverage.add(Count::SplitVotes);
            // Count each term only once.
            self.seen_candidate.1 = 0;
        } else if latest < term {
            self.seen_candidate = (term, id);
        }
    }

    /// Adds the counters of the running engines to the coverage, and the features that the run has exercised.
    pub(super) fn count_engines(&mut self) {
        for engine in self.nodes.values().filter_map(|node| node.engine.as_ref()) {
            self.coverage.add_counters(engine.counters());
        }
        for (feature, count) in [
            (Feature::Leases, self.coverage.of(Count::ReadsByLease)),
            (Feature::Quiescence, self.coverage.of(Count::NodesAtRest)),
            (Feature::Priorities, self.coverage.priority_transfers),
        ] {
            self.used.add_if(feature, 0 < count);
        }
        self.used.record_in(&mut self.coverage.pairs);
    }

    /// Describes every node, for failure messages.
    pub(super) fn describe(&self) -> String {
        let lines = self.nodes.values().map(|node| match &node.engine {
            None => format!("node {}: down, disk {:?} to {}\n", node.id, node.disk.hard_state, node.disk.last()),
            Some(engine) => {
                let m = engine.metrics(self.clock_of(node.id));
                let peers: Vec<String> = m
                    .peers
                    .iter()
                    .map(|(id, peer)| format!("{id} {} matched {}", peer.progress, peer.matched))
                    .collect();
                format!(
                    "node {}{}: {} in {} follows {:?}, log {}..{} stable {} committed {} applied {}, snapshot {}, {} at \
                     {}, peers {peers:?}\n",
                    m.id,
                    if node.is_witness() { " (witness)" } else { "" },
                    m.role,
                    m.term,
                    m.leader,
                    m.purged,
                    m.last,
                    m.stable,
                    m.committed,
                    m.applied,
                    m.snapshot,
                    m.membership.membership,
                    m.membership.log_id
                )
            }
        });
        let membership = &self.seen_membership;
        let zones: Vec<_> =
            membership.nodes().keys().filter_map(|id| Some((id, membership.zone(*id)?))).collect();
        let zones =
            (!zones.is_empty()).then(|| format!("zones {zones:?}, {} required\n", membership.commit_zones()));
        lines.chain(zones).collect()
    }
}

impl Coverage {
    pub(super) fn add_counters(&mut self, counters: &Counters) {
        self.add_many(Count::ElectionsStarted, counters.elections_started);
        self.add_many(Count::ElectionsWon, counters.elections_won);
        self.add_many(Count::Truncations, counters.truncations);
        self.add_many(Count::SnapshotsBuilt, counters.snapshots_built);
        self.add_many(Count::BuildsFailed, counters.snapshots_failed);
        self.add_many(Count::SnapshotsDamaged, counters.snapshots_damaged);
        self.add_many(Count::SnapshotsInstalled, counters.snapshots_installed);
        self.add_many(Count::SnapshotsSent, counters.snapshots_sent);
        self.add_many(Count::CatchUpReads, counters.catch_up_reads);
        self.add_many(Count::ReadsByLease, counters.reads_by_lease);
        self.add_many(Count::ReadsByRound, counters.reads_by_round);
        self.add_many(Count::CampaignsRefused, counters.campaigns_refused);
        self.add_many(Count::ClockJumps, counters.clock_jumps);
        self.add_many(Count::Strangers, counters.messages_refused);
    }

    fn count_change(&mut self, before: &Membership<Test>, after: &Membership<Test>) {
        self.add(Count::MembershipsCommitted);
        self.add_many(Count::JointEntered, u64::from(after.is_joint()));
        self.add_many(Count::JointLeft, u64::from(before.is_joint() && !after.is_joint()));
        self.add_many(Count::SevenVoters, u64::from(after.voters().len() == 7));
        self.add_many(Count::SingleVoter, u64::from(after.voters().len() == 1));
        if before.is_empty() {
            return;
        }
        for id in after.nodes().keys() {
            let (was_member, was_voter) = (before.is_member(*id), before.is_voter(*id));
            self.add_many(Count::LearnersAdded, u64::from(!was_member && !after.is_voter(*id)));
            self.add_many(Count::Promotions, u64::from(was_member && !was_voter && after.is_voter(*id)));
            self.add_many(Count::Demotions, u64::from(was_voter && !after.is_voter(*id)));
        }
        let removed = before.nodes().keys().filter(|id| !after.is_member(**id)).count();
        self.add_many(Count::Removals, removed as u64);
    }
}

/// The state of a node that the convergence check compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeStatus {
    pub(super) leader: Option<u64>,
    pub(super) term: Term,
    pub(super) last: LogId,
    pub(super) committed: Index,
    pub(super) applied: LogId,
}
