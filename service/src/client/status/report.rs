//! `Report`: what `status` and the dashboard know about a cluster.

use serde::Serialize;
use serde_json::{Value, json};

use crate::proto::{Diagnosis, Fault, Losses, Member, NodeStatus, PeerStatus};

/// A [`ClusterStatus`](super::ClusterStatus) with the facts for which that released type has no fields.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) leader: Option<u64>,
    /// Ordered by id.
    pub(crate) members: Vec<MemberReport>,
}

#[derive(Debug)]
pub(crate) struct MemberReport {
    pub(crate) member: Member,
    pub(crate) status: Option<NodeStatus>,
    /// Without its status. `None` for a node of release 0.1.3 or earlier.
    pub(crate) diagnosis: Option<Diagnosis>,
    /// How far its clock is ahead of this client's.
    pub(super) clock_offset_ms: Option<i64>,
    pub(super) problem: Option<Problem>,
}

/// Why a member does not respond at its address.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) cause: Cause,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Unreachable,
    /// A node that belongs to no cluster responds there.
    EmptyNode,
    /// Another node of this cluster responds there.
    OtherMember,
    /// A node of another cluster responds there.
    OtherCluster,
    /// It responds at another address.
    Moved,
    Other,
}

impl Report {
    pub(super) fn new(members: Vec<MemberReport>) -> Self {
        // If two nodes claim to lead, the one with the lower term is deposed.
        let statuses = members.iter().filter_map(|one| one.status.as_ref());
        let leader = statuses.filter(|status| status.role == "leader").max_by_key(|status| status.term);
        Self { leader: leader.map(|status| status.id), members }
    }

    pub(crate) fn leader_status(&self) -> Option<&NodeStatus> {
        self.members.iter().find(|one| Some(one.member.id) == self.leader)?.status.as_ref()
    }

    /// What each loss would do now. Only a leader knows, and none of release 0.1.3 or earlier.
    pub(crate) fn losses(&self) -> Option<&Losses> {
        self.members
            .iter()
            .find(|one| Some(one.member.id) == self.leader)?
            .diagnosis
            .as_ref()?
            .losses
            .as_ref()
    }

    /// A witness that no responding full voter can catch up from or win against, unless a full voter leads.
    pub(super) fn stuck_witness(&self) -> Option<&NodeStatus> {
        let of_kind = |kind| {
            self.members
                .iter()
                .filter(move |one| one.member.kind == kind)
                .filter_map(|one| one.status.as_ref())
        };
        let last = |status: &NodeStatus| (status.last_term, status.last_index);
        let witness = of_kind("witness").max_by_key(|witness| last(witness))?;
        let is_cut_off = |full: &NodeStatus| {
            let can_use =
                |other: &NodeStatus| last(full) < last(other) && other.purged_index <= full.committed_index;
            Some(full.id) != self.leader && last(full) < last(witness) && !of_kind("witness").any(can_use)
        };
        let has_leader_elsewhere = witness.leader.is_some_and(|leader| leader != witness.id);
        (!has_leader_elsewhere && of_kind("voter").next().is_some() && of_kind("voter").all(is_cut_off))
            .then_some(witness)
    }

    /// Whether a leader other than a stuck witness has responded, and no member rejects clients because of another cluster.
    pub(crate) fn is_serving(&self) -> bool {
        let mut faults = self.members.iter().flat_map(|one| self.faults_of(one));
        self.leader.is_some()
            && self.stuck_witness().is_none()
            && faults.all(|fault| fault.name != Fault::OTHER_CLUSTER)
    }

    /// The leader's view of member `id`.
    pub(crate) fn peer(&self, id: u64) -> Option<&PeerStatus> {
        self.leader_status()?.peers.iter().find(|peer| peer.id == id)
    }

    /// The member's own faults, and the one that the leader sees if that differs.
    pub(super) fn faults_of<'a>(&'a self, one: &'a MemberReport) -> Vec<&'a Fault> {
        let mut faults: Vec<_> = match &one.diagnosis {
            Some(diagnosis) => diagnosis.faults.iter().collect(),
            None => one.status.iter().filter_map(|status| status.health.as_ref()?.fault.as_ref()).collect(),
        };
        let seen = self.peer(one.member.id).and_then(|peer| peer.health.as_ref()?.fault.as_ref());
        let seen = seen.filter(|seen| faults.iter().all(|own| own.name != seen.name));
        faults.extend(seen);
        faults
    }

    /// `ok`, `stopped`, `moved` or the name of the member's first fault. `None` if that is unknown.
    pub(crate) fn health<'a>(&'a self, one: &'a MemberReport) -> Option<&'a str> {
        if one.status.as_ref().is_some_and(|status| status.fatal.is_some()) {
            return Some("stopped");
        }
        // An outsider may be joining, or have lost its data without knowing it yet.
        let is_known = |status: &NodeStatus| status.health.is_some() && status.standing != "outsider";
        let fault = self.faults_of(one).first().map(|fault| fault.name.as_str());
        let fault = fault.or((one.cause() == Some(Cause::Moved)).then_some("moved"));
        fault.or(one.status.as_ref().is_some_and(is_known).then_some("ok"))
    }

    /// The keys `leader`, `members` and `faults`.
    pub(crate) fn to_json(&self) -> Value {
        let faults = self.members.iter().flat_map(|one| {
            self.faults_of(one).into_iter().map(|Fault { name, cause, remedy }| {
                json!({ "node": one.member.id, "name": name, "cause": cause, "remedy": remedy })
            })
        });
        let members: Vec<_> = self.members.iter().map(|one| self.member_json(one)).collect();
        json!({ "leader": self.leader, "members": members, "faults": faults.collect::<Vec<_>>() })
    }

    fn member_json(&self, one: &MemberReport) -> Value {
        let (problem, diagnosis) = (one.problem.as_ref(), one.diagnosis.as_ref());
        let mut status = json!(one.status);
        if one.is_unmeasured() {
            for key in ["log_bytes", "state_bytes", "snapshot_bytes"] {
                status[key] = Value::Null;
            }
        }
        let loss = self.losses().and_then(|losses| losses.nodes.iter().find(|node| node.id == one.member.id));
        json!({
            "member": one.member,
            "loss": loss.map(|node| &node.loss),
            "status": status,
            "error": problem.map(|problem| &problem.text),
            "error_cause": problem.map(|problem| problem.cause),
            "health": self.health(one),
            "has_diverged": diagnosis.and_then(|diagnosis| diagnosis.has_diverged),
            "clock_skew_ms": diagnosis.and_then(|diagnosis| diagnosis.clock_skew_ms),
            "clock_offset_ms": one.clock_offset_ms,
            "disk_bytes": one.disk_bytes(),
            "priority": self.priorities().and_then(|priorities| priorities.get(&one.member.id)),
        })
    }
}

impl MemberReport {
    pub(super) fn new(member: Member, status: Option<NodeStatus>, problem: Option<Problem>) -> Self {
        Self { member, status, diagnosis: None, clock_offset_ms: None, problem }
    }

    /// Whether it has reported that it could not measure its files.
    pub(crate) fn is_unmeasured(&self) -> bool {
        self.diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.disk_bytes.is_none())
    }

    pub(super) fn cause(&self) -> Option<Cause> {
        self.problem.as_ref().map(|problem| problem.cause)
    }

    fn disk_bytes(&self) -> Option<u64> {
        if let Some(diagnosis) = &self.diagnosis {
            return diagnosis.disk_bytes;
        }
        let status = self.status.as_ref()?;
        let total = status.log_bytes.saturating_add(status.state_bytes).saturating_add(status.snapshot_bytes);
        (0 < total).then_some(total)
    }
}
