//! The warnings and remedies that `status` prints below its table, and that the dashboard shows.

use openconsensus::HealthFault;

use super::report::{Cause, ClusterStatus, MemberStatus, Problem};
use crate::proto::condition::Kind;
use crate::proto::{Fault, NodeStatus};

const MAJORITY_LOST: &str = "a majority of the voters is replaced by empty nodes: bring their data back, or run `recover` on a node \
                             that has data";

#[derive(Debug)]
pub(crate) struct Remark {
    pub(crate) topic: Topic,
    pub(crate) text: String,
}

/// What a remark is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    NoLeader,
    /// A voter does not respond to the leader.
    Unreachable,
    DataLost,
    DiskFull,
    ElectionsPaused,
    /// It needs no action, like an operation that ends by itself.
    Harmless,
    Other,
}

impl From<Kind> for Topic {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Other => Self::Other,
            Kind::InProgress => Self::Harmless,
            Kind::DataLost => Self::DataLost,
            Kind::DiskFull => Self::DiskFull,
            Kind::ElectionsPaused => Self::ElectionsPaused,
        }
    }
}

impl ClusterStatus {
    /// The warnings and remedies, one per line, as `status` prints them below its table.
    pub fn remarks(&self) -> Vec<String> {
        self.remarks_with_topics().into_iter().map(|remark| remark.text).collect()
    }

    pub(crate) fn remarks_with_topics(&self) -> Vec<Remark> {
        let health =
            self.members.iter().flat_map(|one| self.contact(one).into_iter().chain(self.faults(one)));
        health
            .chain(self.priority_remarks())
            .chain(self.members.iter().flat_map(conditions))
            .chain(self.client_clock().map(|text| Remark { topic: Topic::Other, text }))
            .chain(self.log_time().map(|text| Remark { topic: Topic::Harmless, text }))
            .chain(self.leadership())
            .collect()
    }

    /// The remedy for a member that does not respond at its address, unless the text of its problem has one.
    fn remedy(&self, one: &MemberStatus) -> Option<&'static str> {
        match one.cause() {
            None | Some(Cause::Unreachable) => {
                self.is_cut_off(one).then_some(HealthFault::Unreachable.remedy())
            }
            Some(Cause::EmptyNode) => self.has_lost_majority().then_some(MAJORITY_LOST),
            Some(Cause::OtherMember | Cause::OtherCluster | Cause::Moved | Cause::Other) => None,
        }
    }

    /// Whether the leader and this client reach a member.
    fn contact(&self, one: &MemberStatus) -> Option<Remark> {
        let (id, is_active) = (one.member.id, self.peer(one.member.id).map(|peer| peer.active));
        let problem = one.problem.as_ref();
        if is_active == Some(false) {
            let problem = self.contact_error(one);
            let remedy = self.remedy(one).map_or_default(|remedy| format!("; {remedy}"));
            let text = format!("node {id} does not respond to the leader{problem}{remedy}");
            let topic = if one.is_voter() { Topic::Unreachable } else { Topic::Other };
            return Some(Remark { topic, text });
        }
        let Problem { cause, text } = problem?;
        let text = if is_active.is_none() || *cause != Cause::Unreachable {
            format!("node {id}: {text}")
        } else if self.is_going_silent(one) {
            format!(
                "node {id} accepts no connection from the leader or this client: {text}; start it, or check its port"
            )
        } else if self.peer(id)?.is_inbound_only {
            format!(
                "node {id} responds to the leader only on a connection that it has opened itself: {text}; if it has moved, run \
                 `member address`"
            )
        } else {
            // If it hangs, the leader notices that only after a timeout.
            format!("node {id} has recently responded to the leader, but not to this client: {text}")
        };
        Some(Remark { topic: Topic::Other, text })
    }

    /// Whether nobody can connect to a member, and nothing shows that it still runs. The leader counts it as
    /// active until a timeout.
    pub(super) fn is_going_silent(&self, one: &MemberStatus) -> bool {
        let (id, errors) = (one.member.id, self.leader_status().map(|leader| &leader.peer_errors));
        one.cause() == Some(Cause::Unreachable)
            && errors.is_some_and(|errors| errors.iter().any(|error| error.id == id))
            && self.peer(id).is_some_and(|peer| !peer.is_inbound_only)
    }

    /// The faults of a member that no other remark covers.
    fn faults<'a>(&'a self, one: &'a MemberStatus) -> impl Iterator<Item = Remark> + 'a {
        // The leader's conditions explain the first two in more detail, and the member's own a full disk.
        let has_contact_remark = self.is_cut_off(one) || one.problem.is_some();
        let cut_off = has_contact_remark.then_some(HealthFault::Unreachable);
        let disk_full = one.status.as_ref().map(|_| HealthFault::DiskFull);
        let covered = [Some(HealthFault::DataLost), Some(HealthFault::WrongAddress), cut_off, disk_full];
        let is_new = move |fault: &&Fault| covered.iter().flatten().all(|known| known.name() != fault.name);
        self.faults_of(one).into_iter().filter(is_new).map(|Fault { name, cause, remedy, .. }| {
            let is_unreachable = name == HealthFault::Unreachable.name();
            let error = if is_unreachable { self.contact_error(one) } else { String::new() };
            let text = format!("node {} is unhealthy: {cause}{error}; {remedy}", one.member.id);
            Remark { topic: Topic::Other, text }
        })
    }

    /// This client's error with a member, or else the leader's, such as an entry that the member cannot
    /// decode. It follows a colon, and is empty if there is none.
    fn contact_error(&self, one: &MemberStatus) -> String {
        let of_leader = || self.leader_status()?.peer_errors.iter().find(|error| error.id == one.member.id);
        let text = one.problem.as_ref().map(|problem| &problem.text).or_else(|| Some(&of_leader()?.text));
        text.map_or_default(|text| format!(": {text}"))
    }

    /// Whether the leader has no contact with a member, and knows no other cause, such as a stalled disk.
    fn is_cut_off(&self, one: &MemberStatus) -> bool {
        let peer = self.peer(one.member.id).filter(|peer| !peer.active);
        let fault = peer.and_then(|peer| peer.health.as_ref()?.fault.as_ref());
        fault.is_some_and(|fault| fault.name == HealthFault::Unreachable.name())
    }

    fn leadership(&self) -> Option<Remark> {
        if let Some(NodeStatus { id, purged_index, .. }) = self.stuck_witness() {
            let text = format!(
                "the witness {id} is stuck: it has the latest entries, but has purged those up to {purged_index}, which every full voter \
                 that responds lacks. Writes fail until a more up-to-date full voter returns; `recover` would lose acknowledged writes"
            );
            return Some(Remark { topic: Topic::Other, text });
        }
        let (topic, text) = match self.leader_status() {
            None if self.only_non_member().is_some() => return None,
            None if self.has_lost_majority() => {
                (Topic::NoLeader, format!("no leader has responded, and {MAJORITY_LOST}"))
            }
            None => (Topic::NoLeader, "no leader has responded".into()),
            Some(leader) if leader.membership.as_ref()?.joint => {
                (Topic::Harmless, "a membership change is in progress".into())
            }
            Some(_) => return None,
        };
        Some(Remark { topic, text })
    }

    fn has_lost_majority(&self) -> bool {
        let voters = || self.members.iter().filter(|one| one.is_voter());
        let lost = voters().filter(|one| one.cause() == Some(Cause::EmptyNode)).count();
        self.leader.is_none() && 0 < lost && voters().count() <= 2 * lost
    }
}

/// What a member says about itself.
fn conditions(one: &MemberStatus) -> Vec<Remark> {
    let (id, Some(status)) = (one.member.id, &one.status) else { return Vec::new() };
    let remark = |topic, text: &str| Remark { topic, text: format!("node {id}: {text}") };
    let fatal = status.fatal.iter().map(|fatal| format!("node {id} has stopped: {fatal}"));
    let mut remarks: Vec<_> = fatal.map(|text| Remark { topic: Topic::Other, text }).collect();
    remarks.extend(
        one.details.conditions.iter().map(|condition| remark(condition.kind().into(), &condition.text)),
    );
    remarks
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::proto::{Member, NodeHealth, PeerError, PeerStatus};

    /// Node 1 is a follower. Nodes 2 and 3 have a problem with this cause and text.
    fn last_remark(cause: Cause, text: &str) -> String {
        let members = (1..=3).map(|id| MemberStatus {
            member: Member { id, address: format!("h:{id}"), kind: "voter".into() },
            status: (id == 1).then(NodeStatus::default),
            details: Default::default(),
            clock_offset_ms: None,
            problem: (id != 1).then(|| Problem { cause, text: text.into() }),
        });
        ClusterStatus::new(members.collect()).remarks().pop().unwrap()
    }

    /// A text includes what a remote node has sent.
    #[test]
    fn recovery_is_advised_by_cause_and_not_by_text() {
        assert!(last_remark(Cause::EmptyNode, "").contains("`recover`"));
        for cause in [Cause::Unreachable, Cause::OtherMember, Cause::OtherCluster, Cause::Other] {
            assert_eq!(last_remark(cause, "an empty node has taken its place"), "no leader has responded");
        }
    }

    /// The leader's fault for a node that has moved comes and goes: each response clears it, and each failed
    /// dial sets it.
    #[test]
    fn node_that_the_leader_cannot_call_gets_one_remark() {
        let fault = Fault { name: HealthFault::Unreachable.name().into(), ..Fault::default() };
        for (active, fault, cause, expected) in [
            (true, None, Some(Cause::Unreachable), "accepts no connection"),
            (true, Some(fault.clone()), Some(Cause::Unreachable), "accepts no connection"),
            (true, Some(fault.clone()), Some(Cause::Moved), "node 2: problem"),
            (true, Some(fault.clone()), None, ": the leader's error; "),
            (false, Some(fault.clone()), None, ": the leader's error; "),
            (false, Some(fault), Some(Cause::Unreachable), ": problem; "),
        ] {
            let health = Some(NodeHealth { fault, ..NodeHealth::default() });
            let leader = NodeStatus {
                id: 1,
                role: "leader".into(),
                peers: vec![PeerStatus { id: 2, active, health, ..PeerStatus::default() }],
                peer_errors: vec![PeerError { id: 2, text: "the leader's error".into() }],
                ..NodeStatus::default()
            };
            let member = |id| Member { id, ..Member::default() };
            let report = ClusterStatus::new(vec![
                MemberStatus::new(member(1), Some(leader)),
                MemberStatus {
                    problem: cause.map(|cause| Problem { cause, text: "problem".into() }),
                    ..MemberStatus::new(member(2), None)
                },
            ]);
            let remarks = report.remarks();
            assert_matches!(&remarks[..], [only] if only.contains(expected));
        }
    }
}
