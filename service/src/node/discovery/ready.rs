//! The rule of readiness, as pure functions. `openconsensus/guide/discovery.md` gives the reasons.
//!
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::proto::Report;
use super::rules::{self, Members, Probe, Probes};

/// The fewest voters that tolerate a failure.
const TOLERANT_VOTERS_MIN: usize = 3;

/// What a node knows after it has applied all that its leader had committed.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) own: Report,
    pub(super) leader: u64,
    /// Its `active` members are those to which this node has a peer connection, and the node itself.
    pub(super) members: Members,
    /// Whether the membership is committed, and neither joint nor that of a bootstrap.
    pub(super) is_settled: bool,
    /// Whether the node was given a zone that the leader has not recorded yet.
    pub(super) awaits_zone: bool,
    /// The counted zones when the node was first ready, if it has joined since its start.
    pub(super) first_zones: BTreeMap<u64, String>,
    /// The response at the address of each other voter, which may come from any node.
    pub(super) reports: BTreeMap<u64, Report>,
}

/// Why an orchestrator must not stop another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unready {
    Joining,
    Changing,
    Moved { known: String },
    AwaitsZone,
    HasNoZone,
    AddsNoZone,
    Learner,
    Witness,
    Unlinked { voter: u64 },
    Displaced { voter: u64 },
    Forgotten { voters: Vec<u64> },
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joining => f.write_str("the node has not finished joining, or is being removed"),
            Self::Changing => f.write_str("a membership change is in progress"),
            Self::Moved { known } => write!(
                f,
                "the members know this node at {known}: correct its --advertise, or run `member address`"
            ),
            Self::AwaitsZone => f.write_str("the leader has not recorded the node's zone; its log says why"),
            Self::HasNoZone => f.write_str(
                "commits require several zones, and this node is in none: give it --zone, or run `zones set`",
            ),
            Self::AddsNoZone => f.write_str(
                "this node has joined as a witness or in the zone of another member, and a zone has left since, so one failure would \
                 stop writes: add a full replica in another zone, or restart this node to accept that",
            ),
            Self::Learner => f.write_str(
                "the node is a learner, and the cluster needs more voters: wait for autopilot, or run `member promote`",
            ),
            Self::Witness => f.write_str(
                "the node is a witness beside only one full voter, whose loss the cluster would not survive: add a full replica",
            ),
            Self::Unlinked { voter } => write!(
                f,
                "node {voter} responds to other members, but it and this node cannot connect to each other"
            ),
            Self::Displaced { voter } => write!(
                f,
                "the node at the address of node {voter} is in another cluster: restart it with the right --peers and a new, \
                 empty directory"
            ),
            Self::Forgotten { voters } => write!(
                f,
                "the voters {voters:?} do not respond, so the cluster tolerates no failure: start them, or run `member remove`"
            ),
        }
    }
}

impl Facts {
    /// The reasons why the node is not ready, the most basic one first.
    pub(super) fn objections(&self) -> Vec<Unready> {
        let (id, members) = (self.own.id, &self.members);
        let Some(known) = members.nodes.get(&id) else { return vec![Unready::Joining] };
        let (is_voter, is_witness) = (members.voters.contains(&id), members.witnesses.contains(&id));
        let is_joining = !is_voter && members.goal.contains(&id)
            || members.retiring.contains(&id)
            || rules::others_at(&members.nodes, id, known).next().is_some();
        let could_be_tolerant = TOLERANT_VOTERS_MIN <= members.nodes.len();
        let live = self.live_voters();
        let is_tolerant = members.voters.len() / 2 + 1 < live.len();
        let silent: Vec<u64> = members.voters.difference(&live).copied().collect();
        // A replacement whose predecessor stays a voter adds one to the count, so the last spare voter goes at an even count.
        let has_surplus = members.voters.len().is_multiple_of(2) && TOLERANT_VOTERS_MIN <= live.len();

        let unlinked = live.iter().copied().find(|voter| *voter != id && !self.is_linked(*voter));
        let displaced = silent.iter().copied().find(|voter| self.is_displaced(*voter));
        let objections = [
            is_joining.then_some(Unready::Joining),
            (!self.is_settled).then_some(Unready::Changing),
            (*known != self.own.address).then(|| Unready::Moved { known: known.clone() }),
            self.awaits_zone.then_some(Unready::AwaitsZone),
            (1 < members.commit_zones && is_voter && !is_witness && !members.zones.contains_key(&id))
                .then_some(Unready::HasNoZone),
            self.has_replaced_another_zone(&live).then_some(Unready::AddsNoZone),
            (!is_voter && could_be_tolerant && (!is_tolerant || self.autopilot_would_promote()))
                .then_some(Unready::Learner),
            (is_witness && could_be_tolerant && members.voters.difference(&members.witnesses).count() < 2)
                .then_some(Unready::Witness),
            unlinked.map(|voter| Unready::Unlinked { voter }),
            displaced.map(|voter| Unready::Displaced { voter }),
            (has_surplus && !is_tolerant).then_some(Unready::Forgotten { voters: silent }),
        ];
        objections.into_iter().flatten().collect()
    }

    /// The other exception of `/ready`: an ordered start of four nodes needs three to be ready, although they have a leader.
    pub(super) fn awaits_last_node(&self, objection: &Unready) -> bool {
        let voters = self.members.voters.iter().filter_map(|id| self.members.nodes.get(id));
        matches!(objection, Unready::Forgotten { .. })
            && voters.collect::<BTreeSet<_>>() == self.own.peers.iter().collect()
    }

    /// The response of `voter`, unless another node has given it.
    fn report(&self, voter: u64) -> Option<&Report> {
        let is_it = |report: &&Report| report.id == voter && report.cluster_id == self.own.cluster_id;
        if voter == self.own.id { Some(&self.own) } else { self.reports.get(&voter).filter(is_it) }
    }

    /// The voters that this node or the leader reaches. Without the leader's report, any voter may be among them.
    fn live_voters(&self) -> BTreeSet<u64> {
        let leader_reaches = |voter: &u64| match self.report(self.leader) {
            Some(leader) => leader.links.as_ref().is_some_and(|links| links.reached.contains(voter)),
            None => true,
        };
        let is_live = |voter: &u64| self.members.active.contains(voter) || leader_reaches(voter);
        self.members.voters.iter().copied().filter(is_live).collect()
    }

    /// Whether this node and `voter` could elect a leader together.
    fn is_linked(&self, voter: u64) -> bool {
        let links = self.report(voter).and_then(|report| report.links.as_ref());
        self.members.active.contains(&voter) && links.is_none_or(|links| links.reached.contains(&self.own.id))
    }

    /// Whether the node at the address of `voter` is in another cluster, and reports itself ready because it does not list this one.
    fn is_displaced(&self, voter: u64) -> bool {
        self.reports.get(&voter).is_some_and(|other| {
            rules::has_leader(other)
                && other.cluster_id != self.own.cluster_id
                && self.members.nodes.get(&voter) == Some(&other.address)
                && !other.peers.contains(&self.own.address)
        })
    }

    /// Whether this node adds no zone, and members have left or stopped without which the zone rule tolerates no failure. With fewer
    /// than three left, the orchestrator sees a node that is not ready anyway.
    fn has_replaced_another_zone(&self, live_voters: &BTreeSet<u64>) -> bool {
        let (live, mut now) = (live_voters | &self.members.active, self.members.counted_zones());
        now.retain(|id, _| live.contains(id));
        let before = self.first_zones.clone().into_iter().chain(now.clone()).collect();
        let adds_zone = now.values().filter(|zone| now.get(&self.own.id) == Some(zone)).count() == 1;
        !adds_zone && TOLERANT_VOTERS_MIN <= live.len() && self.members.loses_zone_tolerance(&before, &now)
    }

    /// Autopilot promotes learners up to its target, and only to an odd number of voters.
    fn autopilot_would_promote(&self) -> bool {
        let target = self.report(self.leader).map_or(0, |leader| leader.voters_target);
        let next_odd = (self.members.voters.len() + 1) | 1;
        next_odd as u64 <= target && next_odd <= self.members.nodes.len()
    }
}

/// The exception of `/ready`: whether the node `own` waits for a node that an ordered start creates only once it is ready.
///
/// It holds only if the node has seen no leader since its start, other than that of a bootstrap.
pub(super) fn awaits_other_nodes(own: &Report, probes: &Probes) -> bool {
    let others = || probes.iter().filter(|(address, _)| **address != own.address).map(|(_, probe)| probe);
    let is_waiting_too = |probe: &Probe| match probe {
        Probe::Up(report) => report.leader.is_none() || report.is_bootstrapping || own.is_bootstrapping,
        Probe::Down(_) => true,
        Probe::Silent(_) | Probe::Rejected(_) => false,
    };
    others().any(|probe| matches!(probe, Probe::Down(_))) && others().all(is_waiting_too)
}
