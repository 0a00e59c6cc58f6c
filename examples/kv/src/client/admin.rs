//! The calls that look at nodes and manage the cluster.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;

use super::call::{Plan, Safety, Target};
use super::{
    Checksum, Client, ClientError, FORWARD_KEY, Member, MemberChange, Membership, NodeStatus, SnapshotTaken,
    millis,
};
use crate::address::for_clients;
use crate::proto;

/// How long a member may take to send its status before the client also asks through an endpoint.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

impl Client {
    /// What the node at `endpoint` knows of itself. Tried once, so that a node that is down is known quickly.
    ///
    /// # Errors
    ///
    /// `Unavailable` when it does not respond.
    pub async fn status(&self, endpoint: &str) -> Result<NodeStatus, ClientError> {
        let answer = self
            .call(self.plan(Target::Once(endpoint), Safety::Read), |mut node| async move {
                node.status(proto::StatusRequest {}).await
            })
            .await?;
        answer.status.ok_or_else(|| ClientError::Failed(format!("{endpoint} answered without a status")))
    }

    /// The checksum of what the node at `endpoint` has applied. Tried once.
    ///
    /// # Errors
    ///
    /// `Unavailable` when it does not respond.
    pub async fn checksum(&self, endpoint: &str) -> Result<Checksum, ClientError> {
        let answer = self
            .call(self.plan(Target::Once(endpoint), Safety::LongRead), |mut node| async move {
                node.checksum(proto::ChecksumRequest {}).await
            })
            .await?;
        Ok(Checksum {
            applied_index: answer.applied_index,
            applied_term: answer.applied_term,
            checksum: answer.checksum,
            keys: answer.keys,
        })
    }

    /// Builds a snapshot on the node at `endpoint`, without retrying. The call is idempotent, so a timeout is
    /// `Unavailable` even though the build may continue.
    ///
    /// # Errors
    ///
    /// `Unavailable`, or `Refused` when there is nothing to take a snapshot of.
    pub async fn snapshot(&self, endpoint: &str) -> Result<SnapshotTaken, ClientError> {
        let answer = self
            .call(self.plan(Target::Once(endpoint), Safety::LongRead), |mut node| async move {
                node.snapshot(proto::SnapshotRequest {}).await
            })
            .await?;
        Ok(SnapshotTaken { index: answer.index, term: answer.term, size_bytes: answer.size_bytes })
    }

    /// Purges the log of the node at `endpoint` up to and including the entry at `upto`, or as far as its snapshot goes,
    /// and returns index and term of the last entry that is purged. Tried once; doing it again does no harm.
    ///
    /// # Errors
    ///
    /// `Refused` if the snapshot does not cover `upto`. `Unavailable` if the node does not respond, or is sending or
    /// receiving a snapshot.
    pub async fn purge(&self, endpoint: &str, upto: Option<u64>) -> Result<(u64, u64), ClientError> {
        let answer = self
            .call(self.plan(Target::Once(endpoint), Safety::LongRead), |mut node| async move {
                node.purge(proto::PurgeRequest { upto }).await
            })
            .await?;
        Ok((answer.index, answer.term))
    }

    /// The leader's effective membership, or without a leader the latest among the reachable nodes.
    ///
    /// # Errors
    ///
    /// `Unavailable` when no node responds in time.
    pub async fn member_list(&self) -> Result<Membership, ClientError> {
        Ok(self.any_status().await?.membership.unwrap_or_default())
    }

    /// The leader's status. If no leader responds, that of the reachable node with the latest membership.
    ///
    /// # Errors
    ///
    /// `Unavailable` when no node responds in time.
    pub async fn any_status(&self) -> Result<NodeStatus, ClientError> {
        let plan = Plan { needs_leader: false, ..self.plan(Target::Any, Safety::Read) };
        let answer =
            self.call(plan, |mut node| async move { node.status(proto::StatusRequest {}).await }).await?;
        let mut status = answer.status.unwrap_or_default();
        if status.leader.is_none() {
            // It may have lost its data, or have been removed. Others may know more.
            let all = self.connections.endpoints().iter().map(|endpoint| self.status(endpoint));
            let all =
                join_all(all).await.into_iter().flatten().filter(|other| self.is_ours(other)).chain([status]);
            let latest = |status: &NodeStatus| status.membership.as_ref().map(|membership| membership.index);
            status = all.max_by_key(|status| (status.leader.is_some(), latest(status))).unwrap_or_default();
        }
        let leader = status.leader.filter(|leader| *leader != status.id);
        let members = status.membership.iter().flat_map(|membership| &membership.members);
        let Some(leader) = members.into_iter().find(|member| Some(member.id) == leader) else {
            return Ok(status);
        };
        let found = self.member_status(leader).await.ok().filter(|found| self.is_member(found, leader));
        Ok(found.unwrap_or(status))
    }

    /// The status of `member`, directly or proxied by an endpoint. If neither reaches it, the result of the direct call.
    pub(crate) async fn member_status(&self, member: &Member) -> Result<NodeStatus, ClientError> {
        let direct = self.status(&member.address).boxed().shared();
        let proxied = async {
            let _ = tokio::time::timeout(HEDGE_DELAY, direct.clone()).await;
            self.proxied_status(member).await
        };
        let verified = |status: Option<NodeStatus>| status.filter(|status| self.is_member(status, member));
        tokio::select! {
            biased;
            Some(status) = direct.clone().map(Result::ok).map(verified) => Ok(status),
            Some(status) = proxied.map(verified) => Ok(status),
            else => direct.clone().await,
        }
    }

    async fn proxied_status(&self, member: &Member) -> Option<NodeStatus> {
        let endpoint = self.address_for(Target::Any).filter(|endpoint| *endpoint != member.address)?;
        let address: tonic::metadata::AsciiMetadataValue = for_clients(&member.address).parse().ok()?;
        let response = self.call(self.plan(Target::Once(&endpoint), Safety::Read), |mut node| {
            let mut request = tonic::Request::new(proto::StatusRequest {});
            request.metadata_mut().insert(FORWARD_KEY, address.clone());
            async move { node.status(request).await }
        });
        response.await.ok()?.status
    }

    pub(crate) fn is_member(&self, status: &NodeStatus, member: &Member) -> bool {
        status.id == member.id && self.is_ours(status)
    }

    /// A node without a cluster counts: it may be a member that has lost its data.
    fn is_ours(&self, status: &NodeStatus) -> bool {
        self.cluster_id()
            .zip(status.cluster_id.as_ref())
            .is_none_or(|(ours, theirs)| ours.to_string() == *theirs)
    }

    /// Adds a node that receives the log but does not vote. With `wait`, returns when it has caught up or that time
    /// is over.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when it is a member already.
    pub async fn member_add(
        &self,
        id: u64,
        address: &str,
        wait: Option<Duration>,
    ) -> Result<MemberChange, ClientError> {
        let wait = wait.unwrap_or_default();
        let request = proto::AddMemberRequest { id, address: address.to_owned(), wait_ms: millis(wait) };
        let mut plan = self.plan(Target::Leader, Safety::Write);
        plan.timeout += wait;
        let answer = self
            .call(plan, |mut node| {
                let request = request.clone();
                async move { node.add_member(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Replaces the member `old` with node `id`, whose data directory is empty, and waits up to `wait` for completion. A
    /// repeated call only waits.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when `old` is not a member, or node `id` cannot become one.
    pub async fn member_replace(
        &self,
        old: u64,
        id: u64,
        address: &str,
        wait: Duration,
    ) -> Result<MemberChange, ClientError> {
        let request =
            proto::ReplaceMemberRequest { old, id, address: address.to_owned(), wait_ms: millis(wait) };
        let mut plan = self.plan(Target::Leader, Safety::Write);
        plan.timeout += wait;
        let answer = self
            .call(plan, |mut node| {
                let request = request.clone();
                async move { node.replace_member(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Promotes learners to voters.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a learner or not a member.
    pub async fn member_promote(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let answer = self
            .call(self.plan(Target::Leader, Safety::Write), |mut node| {
                let request = proto::PromoteMembersRequest { ids: ids.to_vec() };
                async move { node.promote_members(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Removes voters or learners.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a member, or no voter would be left.
    pub async fn member_remove(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let answer = self
            .call(self.plan(Target::Leader, Safety::Write), |mut node| {
                let request = proto::RemoveMembersRequest { ids: ids.to_vec() };
                async move { node.remove_members(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Demotes voters to learners.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a voter, or no voter would be left.
    pub async fn member_demote(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let answer = self
            .call(self.plan(Target::Leader, Safety::Write), |mut node| {
                let request = proto::DemoteMembersRequest { ids: ids.to_vec() };
                async move { node.demote_members(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Changes the address of member `id`.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when it is not a member, or reached there already.
    pub async fn member_move(&self, id: u64, address: &str) -> Result<MemberChange, ClientError> {
        let answer = self
            .call(self.plan(Target::Leader, Safety::Write), |mut node| {
                let request = proto::MoveMemberRequest { id, address: address.to_owned() };
                async move { node.move_member(request).await }
            })
            .await?;
        Ok(MemberChange { index: answer.index, note: answer.note })
    }

    /// Transfers leadership to `target`, or to the most up-to-date voter. Returns the new leader.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when the target does not vote, `Failed` when it did not take over in time. It
    /// may then still take over.
    pub async fn transfer(&self, target: Option<u64>) -> Result<u64, ClientError> {
        self.transfer_at(Target::Any, target).await
    }

    /// As [`transfer`](Self::transfer), asked of the node at `endpoint` and of no other, whether it leads or not.
    ///
    /// # Errors
    ///
    /// As [`transfer`](Self::transfer).
    pub async fn transfer_from(&self, endpoint: &str, target: Option<u64>) -> Result<u64, ClientError> {
        self.transfer_at(Target::Only(endpoint), target).await
    }

    async fn transfer_at(&self, asked: Target<'_>, target: Option<u64>) -> Result<u64, ClientError> {
        let answer = self
            .call(self.plan(asked, Safety::Write), |mut node| async move {
                node.transfer(proto::TransferRequest { target }).await
            })
            .await?;
        self.connections.forget_leader();
        Ok(answer.leader)
    }
}
