//! The status of a whole cluster, from the status of each member.

// `status` and the dashboard each use a part of these modules.
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod clocks;
mod priorities;
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod remarks;
#[cfg_attr(not(all(feature = "cli", feature = "dashboard")), allow(dead_code))]
mod report;
mod survey;

use std::time::Duration;

use serde::Serialize;

use crate::client::{Admin, ClientError};
use crate::proto::{Member, NodeStatus};
#[cfg(feature = "dashboard")]
pub(crate) use remarks::Topic;
use report::{Cause, Problem};
pub(crate) use report::{MemberReport, Report};

/// A member, and the status that it reports.
#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    /// Its entry in the membership.
    pub member: Member,
    /// Its status, if it has responded.
    pub status: Option<NodeStatus>,
    /// What is wrong: it does not respond, another node responds at its address, or it has moved.
    pub error: Option<String>,
}

/// The status of all members.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterStatus {
    /// The leader, if it has responded.
    pub leader: Option<u64>,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
}

impl ClusterStatus {
    /// The warnings and remedies, one per line, as `status` prints them below its table.
    pub fn remarks(&self) -> Vec<String> {
        Report::from(self.clone()).remarks().into_iter().map(|remark| remark.text).collect()
    }
}

/// Gets the membership from any node, and then the status of all members concurrently. Each has `timeout` to respond.
///
/// # Errors
///
/// No endpoint responds.
pub async fn cluster_status(client: &Admin, timeout: Duration) -> Result<ClusterStatus, ClientError> {
    let report = Report::new(survey::members(client, timeout).await?);
    // `MemberStatus` has no field for the cause, so its error includes the remedy that follows from it.
    let members = report.members.iter().map(|one| MemberStatus {
        member: one.member.clone(),
        status: one.status.clone(),
        error: one.problem.as_ref().map(|problem| match report.remedy(one) {
            Some(remedy) => format!("{}; {remedy}", problem.text),
            None => problem.text.clone(),
        }),
    });
    Ok(ClusterStatus { leader: report.leader, members: members.collect() })
}

impl From<ClusterStatus> for Report {
    fn from(ClusterStatus { leader, members }: ClusterStatus) -> Self {
        let members = members.into_iter().map(|MemberStatus { member, status, error }| {
            let problem = error.map(|text| Problem { cause: Cause::Other, text });
            MemberReport::new(member, status, problem)
        });
        Self { leader, members: members.collect() }
    }
}
