//! Whether a cluster takes writes now, judged from the status of its members.

use openconsensus::HealthFault;
use serde::Serialize;

use super::report::{ClusterStatus, MemberStatus};
use crate::proto::condition::Kind;
use crate::proto::{Fault, Zone, ZonesResponse};

/// Whether a cluster takes writes, and why not.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", content = "reason", rename_all = "snake_case")]
pub(crate) enum Writes {
    Yes,
    No(String),
    /// Not through the nodes in reach. Those out of reach are a quorum, so they are down, or serve on their
    /// side of a partition.
    NotHere(String),
    Unknown(String),
    /// The node that was asked is no member, and so cannot tell.
    NoMember(String),
}

impl ClusterStatus {
    pub(crate) fn writes(&self) -> Writes {
        if let Some(node) = self.only_non_member() {
            return Writes::NoMember(node.to_string());
        }
        if let Some(witness) = self.stuck_witness() {
            return Writes::No(format!("only the witness {} has the latest entries", witness.id));
        }
        match self.leading() {
            Some(leader) => self.writes_at(leader),
            None => self.writes_without_leader(),
        }
    }

    fn writes_at(&self, leader: &MemberStatus) -> Writes {
        let id = leader.member.id;
        let is_up = |one: &MemberStatus| {
            let acknowledges = self.peer(one.member.id).is_some_and(|peer| peer.active && !peer.replaced);
            let is_stalled =
                self.faults_of(one).iter().any(|fault| fault.name == HealthFault::DiskStalled.name());
            one.member.id == id || acknowledges && !is_stalled && !self.is_going_silent(one)
        };
        if let Some(obstacle) = obstacle_at(leader) {
            return Writes::No(format!("its leader, node {id}, {obstacle}"));
        }
        if let Some(missing) = self.missing_quorum(is_up) {
            return missing;
        }
        let Some(zones) = self.losses().and_then(|losses| losses.zones.as_ref()) else {
            return Writes::Unknown(format!("node {id} has just been elected"));
        };
        if let Some(reason) = self.missing_zones(zones, is_up) {
            return Writes::No(reason);
        }
        // The leader counts a node that hangs as active until a timeout.
        let responds = |one: &MemberStatus| is_up(one) && one.status.is_some();
        if self.missing_quorum(responds).is_some() || self.missing_zones(zones, responds).is_some() {
            let silent = self.members.iter().filter(|one| is_up(one) && !responds(one));
            let nodes = Vec::from_iter(silent.map(|one| format!("node {}", one.member.id))).join(" and ");
            return Writes::Unknown(format!(
                "a write needs more nodes, and there is no response from {nodes}"
            ));
        }
        // The node rejects clients, unless it is a sole voter that another cluster has only called.
        if leader.details.faults.iter().any(|fault| fault.name == Fault::OTHER_CLUSTER) {
            return Writes::Unknown(format!("its leader, node {id}, sees another cluster"));
        }
        Writes::Yes
    }

    fn writes_without_leader(&self) -> Writes {
        if let [only] = &self.members[..]
            && let Some(status) = &only.status
        {
            let reason = status.fatal.as_ref().or(status.conditions.last());
            let reason = reason.map_or_default(|reason| format!("; {reason}"));
            return Writes::No(format!("node {} does not lead{reason}", status.id));
        }
        let is_silent =
            |id: &u64| self.members.iter().any(|one| one.member.id == *id && one.status.is_none());
        let latest =
            self.members.iter().filter_map(|one| one.status.as_ref()).max_by_key(|status| status.term);
        if let Some(id) = latest.and_then(|status| status.leader).filter(is_silent) {
            return Writes::Unknown(format!("its leader, node {id}, does not respond"));
        }
        let is_up = |one: &MemberStatus| {
            one.status.as_ref().is_some_and(|status| status.fatal.is_none() && status.cluster_id.is_some())
        };
        self.missing_quorum(is_up).unwrap_or_else(|| Writes::No("it has no leader".into()))
    }

    fn missing_quorum(&self, is_up: impl Fn(&MemberStatus) -> bool) -> Option<Writes> {
        let voters = || self.members.iter().filter(|one| one.is_voter());
        let (all, up) = (voters().count(), voters().filter(|one| is_up(one)).count());
        let (quorum, verb) = (all / 2 + 1, if up == 1 { "is" } else { "are" });
        let reason = format!("only {up} of {all} voters {verb} in reach, and a write needs {quorum}");
        let is_elsewhere = quorum <= voters().filter(|one| one.status.is_none()).count();
        (up < quorum).then_some(if is_elsewhere { Writes::NotHere(reason) } else { Writes::No(reason) })
    }

    fn missing_zones(&self, zones: &ZonesResponse, is_up: impl Fn(&MemberStatus) -> bool) -> Option<String> {
        let counts = |one: &MemberStatus| {
            is_up(one) && self.peer(one.member.id).is_none_or(|peer| peer.progress != "snapshot")
        };
        // A zone that has only witnesses never counts, so it is not missing either.
        let replicas = |zone: &Zone| {
            let in_zone = self.members.iter().filter(|one| zone.members.contains(&one.member.id));
            Vec::from_iter(in_zone.filter(|one| !is_witness(one)))
        };
        let (up, down): (Vec<_>, Vec<_>) = (zones.zones.iter().filter(|zone| !replicas(zone).is_empty()))
            .partition(|zone| replicas(zone).into_iter().any(counts));
        let (required, down) =
            (zones.commit_zones as usize, Vec::from_iter(down.iter().map(|zone| &*zone.name)));
        (1 < required && up.len() < required).then(|| {
            format!(
                "a write needs {required} zones, and no replica in zone {} can store it",
                down.join(" or ")
            )
        })
    }
}

fn is_witness(one: &MemberStatus) -> bool {
    one.member.kind.starts_with("witness")
}

/// What keeps a leader from completing writes, whatever its peers do.
fn obstacle_at(leader: &MemberStatus) -> Option<&'static str> {
    let has = |fault: HealthFault| leader.details.faults.iter().any(|own| own.name == fault.name());
    let is_full = leader.details.conditions.iter().any(|condition| condition.kind() == Kind::DiskFull);
    let obstacles = [
        (leader.status.as_ref()?.fatal.is_some(), "has stopped"),
        (is_witness(leader), "is a witness, and waits for a full voter to catch up"),
        (has(HealthFault::DiskStalled), "has a stalled disk"),
        (has(HealthFault::ApplyStalled), "has a stalled state machine"),
        (is_full, "has a nearly full disk, and accepts at most deletes"),
    ];
    obstacles.into_iter().find_map(|(holds, text)| holds.then_some(text))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::report::Cause;
    use super::*;
    use crate::proto::{Condition, Losses, Member, NodeStatus, PeerError, PeerStatus};

    /// Node 1 leads, and shares zone a with node 2. Nodes in `killed` refuse connections, and their leader
    /// has yet to time out.
    fn cluster(commit_zones: u32, killed: &[u64]) -> ClusterStatus {
        let member = |id| {
            let member = Member { id, kind: "voter".into(), ..Member::default() };
            if killed.contains(&id) {
                return MemberStatus::new(member, None).with_problem(Cause::Unreachable, String::new());
            }
            let status =
                NodeStatus { id, leader: Some(1), cluster_id: Some("c".into()), ..NodeStatus::default() };
            MemberStatus::new(member, Some(status))
        };
        let mut members = Vec::from([1, 2, 3].map(member));
        if let Some(leader) = &mut members[0].status {
            leader.role = "leader".into();
            leader.peers = [2, 3].map(|id| PeerStatus { id, active: true, ..PeerStatus::default() }).into();
            leader.peer_errors = killed.iter().map(|&id| PeerError { id, text: String::new() }).collect();
        }
        let zone = |(name, members): (&str, _)| Zone { name: name.into(), members, ..Zone::default() };
        let zones = [("a", vec![1, 2]), ("b", vec![3])].map(zone).into();
        let zones = Some(ZonesResponse { commit_zones, zones, unassigned: Vec::new() });
        members[0].details.losses = Some(Losses { nodes: Vec::new(), zones });
        ClusterStatus::new(members)
    }

    #[test]
    fn writes_need_a_leader_a_quorum_the_zones_and_space() {
        assert_eq!(cluster(1, &[3]).writes(), Writes::Yes);
        assert_eq!(cluster(2, &[2]).writes(), Writes::Yes);
        assert_matches!(cluster(2, &[3]).writes(), Writes::No(why) if why.contains("zone b"));
        assert_matches!(cluster(1, &[2, 3]).writes(), Writes::NotHere(why) if why.contains("1 of 3"));
        assert_matches!(cluster(1, &[1]).writes(), Writes::Unknown(why) if why.contains("node 1"));
        let mut full = cluster(1, &[]);
        full.members[0]
            .details
            .conditions
            .push(Condition { kind: Kind::DiskFull.into(), text: String::new() });
        assert_matches!(full.writes(), Writes::No(why) if why.contains("full disk"));
    }

    #[test]
    fn needed_node_that_hangs_ends_the_promise_before_its_leader_notices() {
        let with_hung = |commit_zones, hung: &[u64]| {
            let mut report = cluster(commit_zones, hung);
            report.members[0].status.as_mut().unwrap().peer_errors.clear();
            report.writes()
        };
        assert_eq!(with_hung(1, &[3]), Writes::Yes);
        assert_eq!(with_hung(2, &[2]), Writes::Yes);
        assert_matches!(with_hung(2, &[3]), Writes::Unknown(why) if why.ends_with("from node 3"));
        assert_matches!(with_hung(1, &[2, 3]), Writes::Unknown(why) if why.ends_with("node 2 and node 3"));
    }

    #[test]
    fn zone_of_a_witness_is_not_named_as_missing() {
        let mut report = cluster(2, &[3]);
        report.members[1].member.kind = "witness".into();
        let zones = &mut report.members[0].details.losses.as_mut().unwrap().zones.as_mut().unwrap().zones;
        zones[0].members = vec![1];
        zones.push(Zone { name: "w".into(), members: vec![2], ..Zone::default() });
        assert_matches!(report.writes(), Writes::No(why) if why.ends_with("in zone b can store it"));
    }

    #[test]
    fn killed_follower_is_not_said_to_respond() {
        let mut report = cluster(1, &[3]);
        let remarks = report.remarks().concat();
        assert!(
            !remarks.contains("responds")
                && !remarks.contains("responded")
                && !remarks.contains("member address"),
            "{remarks}"
        );
        report.members[0].status.as_mut().unwrap().peers[1].is_inbound_only = true;
        assert!(report.remarks().concat().contains("member address"));
    }
}
