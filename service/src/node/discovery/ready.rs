//! The rule of readiness, as pure functions.
//!
//! This directory's README gives the reasons.
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::proto::{Links, Report};
use super::rules::{self, Members, Probe, Probes};

/// The fewest voters that tolerate a failure.
const TOLERANT_VOTERS_MIN: usize = 3;

/// What a node knows after it has applied all that its leader had committed.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) own: Report,
    pub(super) leader: u64,
    pub(super) members: Members,
    /// Whether the membership is committed, and neither joint nor that of a bootstrap.
    pub(super) is_settled: bool,
    /// Whether the node was given a zone that the leader has not recorded yet.
    pub(super) awaits_zone: bool,
    /// The counted zones when the node was first ready, if it has joined since its start.
    pub(super) first_zones: BTreeMap<u64, String>,
    /// The result at the address of each other voter, where any node may respond.
    pub(super) probes: BTreeMap<u64, Probe>,
}

/// Another node at the address of a missing voter.
#[derive(PartialEq)]
enum Occupant {
    Absent,
    Unready,
    /// It is in another cluster, and does not list this node.
    Ready,
}

/// Why an orchestrator must not stop another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unready {
    Changing,
    Moved { known: String },
    AwaitsZone,
    HasNoZone,
    AddsNoZone,
    Learner,
    Witness,
    Unlinked { voter: u64 },
    NoSpare { missing: Vec<u64> },
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changing => f.write_str("a membership change is in progress, or the node is no member"),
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
            Self::Unlinked { voter } => write!(f, "this node and node {voter} cannot connect to each other"),
            Self::NoSpare { missing } => write!(
                f,
                "the voters {missing:?} do not respond or cannot catch up, so the cluster tolerates no failure: start them, \
                 repair the faults that `status` shows, or run `member remove`. If the node at such an address is in another cluster, restart it with \
                 the right --peers and an empty directory"
            ),
        }
    }
}

impl Facts {
    /// The reasons why the node is not ready, the most basic one first.
    pub(super) fn objections(&self) -> Vec<Unready> {
        let (id, members) = (self.own.id, &self.members);
        let Some(known) = members.nodes.get(&id) else { return vec![Unready::Changing] };
        let (is_voter, is_witness) = (members.voters.contains(&id), members.witnesses.contains(&id));
        let is_changing = !self.is_settled
            || !is_voter && members.goal.contains(&id)
            || members.retiring.contains(&id)
            || rules::others_at(&members.nodes, id, known).next().is_some();
        let could_be_tolerant = TOLERANT_VOTERS_MIN <= members.nodes.len();
        let live = self.live_members();
        let (responding, missing): (Vec<u64>, Vec<u64>) =
            members.voters.iter().partition(|id| live.contains(id));
        // The orchestrator stops no further node while it sees one that is not ready.
        let lacks_spare = responding.len() <= members.voters.len() / 2 + 1
            && !missing.iter().any(|voter| self.occupant(*voter) == Occupant::Unready);
        let displaced = missing.iter().filter(|voter| self.occupant(**voter) == Occupant::Ready);
        let looks_tolerant = TOLERANT_VOTERS_MIN <= responding.len() + displaced.count();

        let is_later = |voter: &u64| live.contains(voter) && self.start(id) < self.start(*voter);
        let is_last_witness = is_witness && !members.voters.intersection(&members.witnesses).any(is_later);
        let unlinked = self.unlinked(id).find(|voter| self.blame(*voter) < self.blame(id));
        let objections = [
            is_changing.then_some(Unready::Changing),
            (*known != self.own.address).then(|| Unready::Moved { known: known.clone() }),
            self.awaits_zone.then_some(Unready::AwaitsZone),
            (1 < members.commit_zones && is_voter && !is_witness && !members.zones.contains_key(&id))
                .then_some(Unready::HasNoZone),
            self.has_replaced_another_zone(&live).then_some(Unready::AddsNoZone),
            (!is_voter && could_be_tolerant && (lacks_spare || self.autopilot_would_promote()))
                .then_some(Unready::Learner),
            (is_last_witness
                && could_be_tolerant
                && members.voters.difference(&members.witnesses).count() < 2)
                .then_some(Unready::Witness),
            unlinked.map(|voter| Unready::Unlinked { voter }),
            (lacks_spare && looks_tolerant).then_some(Unready::NoSpare { missing }),
        ];
        objections.into_iter().flatten().collect()
    }

    /// The other exception of `/ready`: an ordered start of four nodes needs three to be ready, although they
    /// have a leader.
    ///
    /// A learner may come before the last voter in that order. One that `is_new` may be that voter's
    /// replacement.
    pub(super) fn awaits_last_node(&self, objection: &Unready, is_new: bool) -> bool {
        let mut voters = self.members.voters.iter().filter_map(|id| self.members.nodes.get(id));
        let missing = &self.members.voters - &self.live_members();
        (matches!(objection, Unready::NoSpare { .. }) || *objection == Unready::Learner && !is_new)
            && !missing.is_empty()
            && missing.iter().all(|voter| self.occupant(*voter) == Occupant::Absent)
            && voters.all(|address| self.own.peers.contains(address))
    }

    /// The response of `member`, unless another node has given it.
    fn report(&self, member: u64) -> Option<&Report> {
        match self.probes.get(&member) {
            _ if member == self.own.id => Some(&self.own),
            Some(Probe::Up(it)) if it.id == member && it.cluster_id == self.own.cluster_id => Some(it),
            _ => None,
        }
    }

    fn links(&self, member: u64) -> Option<&Links> {
        self.report(member)?.links.as_ref()
    }

    /// The leader, and the members that it or this node reaches, unless the leader cannot catch them up.
    fn live_members(&self) -> BTreeSet<u64> {
        let links = [self.own.id, self.leader].into_iter().filter_map(|id| self.links(id));
        let is_stranded = |id: &u64| self.links(self.leader).is_some_and(|links| links.stranded.contains(id));
        let reached = links.flat_map(|links| links.reached.iter().copied());
        reached.filter(|id| !is_stranded(id)).chain([self.leader]).collect()
    }

    /// The voters that are known not to reach `member`, or not to be reached by it.
    fn unlinked(&self, member: u64) -> impl Iterator<Item = u64> {
        let fails = |from, to| self.links(from).is_some_and(|links| !links.reached.contains(&to));
        self.members
            .voters
            .iter()
            .copied()
            .filter(move |voter| fails(member, *voter) || fails(*voter, member))
    }

    /// A broken link is charged to the end with the greater value: it has more of them, or does not lead, or
    /// has started later. Missing reports only lower the value of the other end, so one end always objects.
    fn blame(&self, member: u64) -> impl Ord + use<> {
        (self.unlinked(member).count(), member != self.leader, self.start(member))
    }

    /// The latest known start of `member`, and its id to break ties.
    fn start(&self, member: u64) -> (Option<u64>, u64) {
        let starts =
            self.members.nodes.keys().filter_map(|id| self.links(*id)).flat_map(|links| &links.starts);
        (starts.filter(|start| start.id == member).map(|start| start.time_ms).max(), member)
    }

    fn occupant(&self, voter: u64) -> Occupant {
        match self.probes.get(&voter) {
            // That probe may be from before it stopped.
            Some(Probe::Up(_)) if self.report(voter).is_some() => Occupant::Absent,
            Some(Probe::Up(other)) if self.members.nodes.get(&voter) == Some(&other.address) => {
                let is_ready = rules::has_leader(other)
                    && other.cluster_id != self.own.cluster_id
                    && !other.peers.contains(&self.own.address);
                if is_ready { Occupant::Ready } else { Occupant::Unready }
            }
            Some(Probe::Rejected(_)) => Occupant::Unready,
            Some(Probe::Up(_) | Probe::Down(_) | Probe::Silent(_)) | None => Occupant::Absent,
        }
    }

    /// Whether this node adds no zone, and members have left or stopped without which the zone rule tolerates
    /// no failure. With fewer than three left, the orchestrator sees a node that is not ready anyway.
    fn has_replaced_another_zone(&self, live: &BTreeSet<u64>) -> bool {
        let mut now = self.members.counted_zones();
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

/// The exception of `/ready`: whether the node `own` waits for a node that an ordered start creates only once
/// it is ready.
///
/// It holds only if the node has seen no leader since its start, other than that of a bootstrap.
pub(super) fn awaits_other_nodes(own: &Report, members: &Members, probes: &Probes) -> bool {
    let others = probes.iter().filter(|(address, _)| **address != own.address);
    // Anything may run at the address of a retired machine.
    let in_cluster = others.clone().filter(|(address, probe)| {
        members.nodes.values().any(|known| known == *address)
            || matches!(probe, Probe::Up(other) if other.cluster_id == own.cluster_id)
    });
    are_starting(own, others.map(|(_, probe)| probe))
        || !own.is_outsider && are_starting(own, in_cluster.map(|(_, probe)| probe))
}

/// Whether one of the `others` has yet to start, and the rest wait for it too.
fn are_starting<'a>(own: &Report, mut others: impl Iterator<Item = &'a Probe> + Clone) -> bool {
    let is_waiting_too = |probe: &Probe| match probe {
        Probe::Up(report) => report.leader.is_none() || report.is_bootstrapping || own.is_bootstrapping,
        Probe::Down(_) => true,
        Probe::Silent(_) | Probe::Rejected(_) => false,
    };
    others.clone().any(|probe| matches!(probe, Probe::Down(_))) && others.all(is_waiting_too)
}
