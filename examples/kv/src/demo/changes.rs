//! Membership changes and leadership transfer, each retried until the leader's status reflects it.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, Statuses, current_leader};
use super::kill::wait_caught_up;
use super::ui::Ui;
use crate::client::{Client, ClientError, NodeStatus};
use crate::outcome::{Failure, Result};

/// Applies changes to the demo's cluster.
#[derive(Debug)]
pub(super) struct Changes<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) client: &'a Client,
    /// Reports retries.
    pub(super) ui: &'a Ui,
    /// The time limit of each change.
    pub(super) timeout: Duration,
}

/// The number of attempts that a change took.
pub(super) type Attempts = u32;

impl Changes<'_> {
    /// Builds a snapshot on the leader, so that a new node must catch up from a snapshot.
    pub(super) async fn snapshot(&mut self) -> Result<Attempts> {
        let leader = self.cluster.wait_healthy("a leader", self.timeout).await?;
        let address = self.cluster.address(leader.id)?.to_owned();
        let client = self.client.with_timeout(self.timeout);
        self.cluster.while_running(async { Ok(client.snapshot(&address).await?) }).await?;
        Ok(1)
    }

    /// Starts a node and adds it; returns when it has caught up.
    pub(super) async fn add(&mut self, id: u64) -> Result<Attempts> {
        self.cluster.add_node(id)?;
        let responds = |statuses: &Statuses| match statuses.get(&id) {
            Some(_) => Ok(()),
            None => Err("it does not respond".into()),
        };
        self.cluster.wait_until(&format!("node {id} to start"), self.timeout, responds).await?;
        let address = self.cluster.address(id)?.to_owned();
        let (client, timeout) = (self.client.clone(), self.timeout);
        let add = async || client.member_add(id, &address, Some(timeout)).await.map(drop);
        let attempts =
            self.retry_until("a learner", |leader| kind(leader, id) == Some("learner"), add).await?;
        wait_caught_up(self.cluster, id, self.timeout).await?;
        Ok(attempts)
    }

    /// Promotes a learner to voter.
    pub(super) async fn promote(&mut self, id: u64) -> Result<Attempts> {
        let client = self.client.clone();
        let promote = async || client.member_promote(&[id]).await.map(drop);
        self.retry_until("a voter", |leader| kind(leader, id) == Some("voter"), promote).await
    }

    /// Removes a voter, and stops it.
    pub(super) async fn remove(&mut self, id: u64) -> Result<Attempts> {
        let client = self.client.clone();
        let remove = async || client.member_remove(&[id]).await.map(drop);
        let attempts = self.retry_until("no member", |leader| kind(leader, id).is_none(), remove).await?;
        self.cluster.retire(id).await?;
        Ok(attempts)
    }

    /// Transfers leadership to `id`, and waits until all nodes follow it.
    pub(super) async fn transfer(&mut self, id: u64) -> Result<Attempts> {
        let client = self.client.clone();
        let transfer = async || client.transfer(Some(id)).await.map(drop);
        let attempts = self.retry_until("the leader", |leader| leader.id == id, transfer).await?;
        self.cluster.wait_healthy("all to follow the new leader", self.timeout).await?;
        Ok(attempts)
    }

    /// Sends `request` until the leader's status satisfies `is_done`. After an error it checks the status
    /// before retrying, because the request may have taken effect.
    async fn retry_until(
        &mut self,
        what: &str,
        is_done: impl Fn(&NodeStatus) -> bool,
        request: impl AsyncFn() -> Result<(), ClientError>,
    ) -> Result<Attempts> {
        let deadline = Instant::now() + self.timeout;
        let what = format!("the leader to show that the node is {what}");
        let mut attempts = 0;
        loop {
            attempts += 1;
            let result = self.cluster.while_running(async { Ok(request().await) }).await?;
            let is_certain = result.is_ok();
            let check = |statuses: &Statuses| match current_leader(statuses) {
                None => Err("there is no leader".to_owned()),
                Some(leader) if is_joint(leader) => Err("a membership change is in progress".into()),
                Some(leader) if is_done(leader) => Ok(true),
                Some(_) if is_certain => Err("it does not".into()),
                Some(_) => Ok(false),
            };
            if self.cluster.wait_until(&what, self.timeout, check).await? {
                return Ok(attempts);
            }
            let Err(error) = result else { continue };
            if matches!(error, ClientError::Refused(_)) || deadline <= Instant::now() {
                return Err(Failure::negative(error));
            }
            self.ui.print(&format!("    retrying: {error}"));
        }
    }
}

fn is_joint(status: &NodeStatus) -> bool {
    status.membership.as_ref().is_some_and(|membership| membership.joint)
}

/// The role of node `id` in the membership of `status`, or `None` if it is not a member.
fn kind(status: &NodeStatus, id: u64) -> Option<&str> {
    let members = status.membership.iter().flat_map(|membership| &membership.members);
    members.into_iter().find(|member| member.id == id).map(|member| member.kind.as_str())
}
