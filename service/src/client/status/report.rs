//! `ClusterStatus`: what `status` and the dashboard know about a cluster.

use serde::Serialize;
use serde_json::{Value, json};

use super::non_members::NonMember;
use crate::proto::{Fault, Losses, Member, NodeStatus, PeerStatus, StatusResponse};

/// The status of all members.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The leader, if it has responded.
    pub leader: Option<u64>,
    /// The members, ordered by id. If no member was found, only the node that was asked.
    pub members: Vec<MemberStatus>,
    /// The nodes that were asked, if none of them is a member.
    pub(crate) non_members: Vec<NonMember>,
}

/// A member, and the status that it reports.
#[derive(Debug)]
pub struct MemberStatus {
    /// Its entry in the membership.
    pub member: Member,
    /// Its status, if it has responded.
    pub status: Option<NodeStatus>,
    /// The rest of its response. Empty without one.
    pub(crate) details: StatusResponse,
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

impl ClusterStatus {
    pub(crate) fn new(members: Vec<MemberStatus>) -> Self {
        // If two nodes claim to lead, the one with the lower term is deposed.
        let statuses = members.iter().filter_map(|one| one.status.as_ref());
        let leader = statuses.filter(|status| status.role == "leader").max_by_key(|status| status.term);
        Self { leader: leader.map(|status| status.id), members, non_members: Vec::new() }
    }

    pub(super) fn leading(&self) -> Option<&MemberStatus> {
        self.members.iter().find(|one| Some(one.member.id) == self.leader)
    }

    pub(crate) fn leader_status(&self) -> Option<&NodeStatus> {
        self.leading()?.status.as_ref()
    }

    /// What each loss would do now. Only a leader knows.
    pub(crate) fn losses(&self) -> Option<&Losses> {
        self.leading()?.details.losses.as_ref()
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

    /// Whether a leader other than a stuck witness has responded, and no member rejects clients because of
    /// another cluster.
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
    pub(super) fn faults_of<'a>(&'a self, one: &'a MemberStatus) -> Vec<&'a Fault> {
        let mut faults: Vec<_> = one.details.faults.iter().collect();
        let seen = self.peer(one.member.id).and_then(|peer| peer.health.as_ref()?.fault.as_ref());
        let seen = seen.filter(|seen| faults.iter().all(|own| own.name != seen.name));
        faults.extend(seen);
        faults
    }

    /// `ok`, `stopped`, `moved` or the name of the member's first fault. `None` if that is unknown.
    pub(crate) fn health<'a>(&'a self, one: &'a MemberStatus) -> Option<&'a str> {
        if one.status.as_ref().is_some_and(|status| status.fatal.is_some()) {
            return Some("stopped");
        }
        // An outsider may be joining, or have lost its data without knowing it yet. Nobody watches a removed
        // node.
        let is_known =
            |status: &NodeStatus| status.standing != "outsider" && self.only_non_member().is_none();
        let fault = self.faults_of(one).first().map(|fault| fault.name.as_str());
        let fault = fault.or((one.cause() == Some(Cause::Moved)).then_some("moved"));
        fault.or(one.status.as_ref().is_some_and(is_known).then_some("ok"))
    }

    /// The keys `leader`, `members`, `non_members` and `faults`.
    pub(crate) fn to_json(&self) -> Value {
        let faults = self.members.iter().flat_map(|one| {
            self.faults_of(one).into_iter().map(|Fault { name, cause, remedy }| {
                json!({ "node": one.member.id, "name": name, "cause": cause, "remedy": remedy })
            })
        });
        let members: Vec<_> = self.members.iter().map(|one| self.member_json(one)).collect();
        let faults: Vec<_> = faults.collect();
        json!({ "leader": self.leader, "members": members, "non_members": self.non_members, "faults": faults })
    }

    fn member_json(&self, one: &MemberStatus) -> Value {
        let details = &one.details;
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
            "error": one.error(),
            "error_cause": one.cause(),
            "health": self.health(one),
            "has_diverged": details.has_diverged,
            "clock_skew_ms": details.clock_skew_ms,
            "clock_offset_ms": one.clock_offset_ms,
            "disk_bytes": details.disk_bytes,
            "priority": self.priorities().and_then(|priorities| priorities.get(&one.member.id)),
        })
    }
}

impl MemberStatus {
    /// What is wrong: it does not respond, another node responds at its address, or it has moved.
    pub fn error(&self) -> Option<&str> {
        self.problem.as_ref().map(|problem| problem.text.as_str())
    }

    pub(crate) fn new(member: Member, status: Option<NodeStatus>) -> Self {
        Self { member, status, details: StatusResponse::default(), clock_offset_ms: None, problem: None }
    }

    pub(super) fn with_problem(self, cause: Cause, text: String) -> Self {
        Self { problem: Some(Problem { cause, text }), ..self }
    }

    /// Whether it votes, or will when a change in progress is complete.
    pub(super) fn is_voter(&self) -> bool {
        matches!(&*self.member.kind, "voter" | "witness")
    }

    /// Whether it has reported that it could not measure its files.
    pub(crate) fn is_unmeasured(&self) -> bool {
        self.status.is_some() && self.details.disk_bytes.is_none()
    }

    pub(super) fn cause(&self) -> Option<Cause> {
        self.problem.as_ref().map(|problem| problem.cause)
    }
}
