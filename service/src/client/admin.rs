//! `Admin`: the calls that inspect nodes and manage the cluster.

use std::ops::Deref;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use openconsensus::ClusterId;
use prost::Message;
use tonic::Request;

use super::call::{Plan, Safety, Target};
use super::rpc::admin_path;
use super::{ClientError, ClientOptions, Connection, MemberChange, SnapshotTaken};
use crate::Profile;
use crate::address::for_clients;
use crate::proto::{self, Fallible, Member, Membership, NodeStatus, StatusResponse, millis};

/// How long a member may take to send its status before the client also asks through an endpoint.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// How long to wait for a member that may be down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Administers a cluster: status, members, leadership, snapshots and backups. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admin(Connection);

impl From<Connection> for Admin {
    fn from(connection: Connection) -> Self {
        Self(connection)
    }
}

impl Deref for Admin {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.0
    }
}

impl Admin {
    /// A client for any service at `endpoints`; see [`Connection::new`].
    pub fn new(endpoints: Vec<String>, options: ClientOptions) -> Self {
        Self(Connection::new(Profile::default(), endpoints, options))
    }

    /// See [`Connection::with_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// See [`Connection::with_cluster_id`].
    #[must_use]
    pub fn with_cluster_id(&self, id: ClusterId) -> Self {
        Self(self.0.with_cluster_id(id))
    }

    pub(super) async fn admin_call<R: Message + Default + Fallible>(
        &self,
        plan: Plan<'_>,
        method: &str,
        request: impl Message,
    ) -> Result<R, ClientError> {
        self.unary(plan, &admin_path(method), Request::new(request)).await
    }

    pub(super) async fn status_at(&self, plan: Plan<'_>) -> Result<StatusResponse, ClientError> {
        self.admin_call(plan, "Status", proto::StatusRequest {}).await
    }

    /// Compares the states of all members, which may take up to `wait` to compute their digests. Writes
    /// continue meanwhile.
    ///
    /// # Errors
    ///
    /// `Refused` if the state machine computes no digest. Divergence is not an error: check the replicas of
    /// the response.
    pub async fn compare(&self, wait: Duration) -> Result<proto::CompareResponse, ClientError> {
        let plan = Plan { work: wait, ..self.plan(Target::Leader, Safety::LongRead) };
        self.admin_call(plan, "Compare", proto::CompareRequest { wait_ms: millis(wait) }).await
    }

    /// The local status of the node at `endpoint`. It does not retry, so a node that is down is detected
    /// quickly.
    ///
    /// # Errors
    ///
    /// `Unavailable` when it does not respond.
    pub async fn status(&self, endpoint: &str) -> Result<NodeStatus, ClientError> {
        let response = self.status_at(self.plan(Target::Once(endpoint), Safety::Read)).await?;
        response.status.ok_or_else(|| ClientError::Failed(format!("{endpoint} responded without a status")))
    }

    /// Builds a snapshot on the node at `endpoint`, without retrying. The call is idempotent, so a timeout is
    /// `Unavailable` even though the build may continue.
    ///
    /// # Errors
    ///
    /// `Unavailable`, or `Refused` when there is nothing to take a snapshot of.
    pub async fn snapshot(&self, endpoint: &str) -> Result<SnapshotTaken, ClientError> {
        let response = self
            .admin_call::<proto::SnapshotResponse>(
                self.plan(Target::Once(endpoint), Safety::LongRead),
                "Snapshot",
                proto::SnapshotRequest {},
            )
            .await?;
        Ok(SnapshotTaken { index: response.index, term: response.term, size_bytes: response.size_bytes })
    }

    /// Purges the log of the node at `endpoint` through the entry `upto`, or by default through its snapshot.
    /// Returns the index and term of the last purged entry. The call is idempotent, but is not retried.
    ///
    /// # Errors
    ///
    /// `Refused` if the snapshot does not cover `upto`. `Unavailable` if the node does not respond, or is
    /// sending or receiving a snapshot.
    pub async fn purge(&self, endpoint: &str, upto: Option<u64>) -> Result<(u64, u64), ClientError> {
        let response = self
            .admin_call::<proto::PurgeResponse>(
                self.plan(Target::Once(endpoint), Safety::LongRead),
                "Purge",
                proto::PurgeRequest { upto },
            )
            .await?;
        Ok((response.index, response.term))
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
        let response = self.status_at(plan).await?;
        let mut status = response.status.unwrap_or_default();
        if status.leader.is_none() {
            // It may have lost its data, or have been removed. Others may know more.
            let addresses = self.addresses();
            let all = addresses.iter().map(|address| self.status(address));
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
        let found = self.member_status(leader).await.ok().and_then(|found| found.status);
        Ok(found.filter(|found| self.is_member(found, leader)).unwrap_or(status))
    }

    /// The status of `member`, directly or proxied by an endpoint. If neither reaches it, the result of the
    /// direct call, which may be from a node outside the cluster.
    pub(crate) async fn member_status(&self, member: &Member) -> Result<StatusResponse, ClientError> {
        let anyone = Self(self.unpinned());
        let plan = self.plan(Target::Once(&member.address), Safety::Read);
        let direct = anyone.status_at(plan).boxed().shared();
        let proxied = async {
            let _ = tokio::time::timeout(HEDGE_DELAY, direct.clone()).await;
            self.ask_through_endpoint(member).await
        };
        let verified = |found: Option<StatusResponse>| found.filter(|found| self.describes(found, member));
        let found = tokio::select! {
            biased;
            Some(found) = direct.clone().map(Result::ok).map(verified) => Ok(found),
            Some(found) = proxied.map(verified) => Ok(found),
            else => direct.clone().await,
        };
        if matches!(direct.peek(), Some(Ok(other)) if !self.describes(other, member)) {
            // The member's name may lead to the right node by the next call.
            self.connections.disconnect(&member.address);
        }
        found
    }

    async fn ask_through_endpoint(&self, member: &Member) -> Option<StatusResponse> {
        let endpoint =
            self.address_for(Target::Any).filter(|endpoint| endpoint != for_clients(&member.address))?;
        let mut request = Request::new(proto::StatusRequest {});
        request.metadata_mut().insert(proto::FORWARD_KEY, for_clients(&member.address).parse().ok()?);
        self.unary(self.plan(Target::Once(&endpoint), Safety::Read), &admin_path("Status"), request)
            .await
            .ok()
    }

    fn describes(&self, response: &StatusResponse, member: &Member) -> bool {
        response.status.as_ref().is_some_and(|status| self.is_member(status, member))
    }

    pub(crate) fn is_member(&self, status: &NodeStatus, member: &Member) -> bool {
        status.id == member.id && self.is_ours(status)
    }

    /// A node that starts at the address of two members would replace one of them.
    async fn check_swap(&self, id: u64, address: &str) -> Result<(), ClientError> {
        let members = self.member_list().await?.members;
        let Some(other) = members.iter().find(|other| other.id != id && other.address == address) else {
            return Ok(());
        };
        let probe = self.with_timeout(PROBE_TIMEOUT);
        for member in members.iter().filter(|member| member.id == id).chain([other]) {
            if probe.status(&member.address).await.is_ok_and(|status| self.is_member(&status, member)) {
                return Err(ClientError::Refused(format!(
                    "{address} is the address of node {}, and node {} is running at {}: give node {id} an address of its own, or \
                     remove the other member first",
                    other.id, member.id, member.address
                )));
            }
        }
        Ok(())
    }

    /// A node without a cluster counts: it may be a member that has lost its data.
    fn is_ours(&self, status: &NodeStatus) -> bool {
        self.cluster_id()
            .zip(status.cluster_id.as_ref())
            .is_none_or(|(ours, theirs)| ours.to_string() == *theirs)
    }

    /// Adds a learner, which receives the log but does not vote. With `wait`, it waits up to that long for
    /// the learner to catch up.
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
        let response = self.admin_call::<proto::MemberResponse>(plan, "AddMember", request).await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Replaces the member `old` with node `id`, whose data directory is empty, and waits up to `wait` for
    /// completion. A repeated call only waits.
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
        let response = self.admin_call::<proto::MemberResponse>(plan, "ReplaceMember", request).await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Promotes learners to voters.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a learner or not a member.
    pub async fn member_promote(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let response = self
            .admin_call::<proto::MemberResponse>(
                self.plan(Target::Leader, Safety::Write),
                "PromoteMembers",
                proto::PromoteMembersRequest { ids: ids.to_vec() },
            )
            .await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Removes voters or learners.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a member, or no voter would be left.
    pub async fn member_remove(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let response = self
            .admin_call::<proto::MemberResponse>(
                self.plan(Target::Leader, Safety::Write),
                "RemoveMembers",
                proto::RemoveMembersRequest { ids: ids.to_vec() },
            )
            .await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Demotes voters to learners.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when one of them is not a voter, or no voter would be left.
    pub async fn member_demote(&self, ids: &[u64]) -> Result<MemberChange, ClientError> {
        let response = self
            .admin_call::<proto::MemberResponse>(
                self.plan(Target::Leader, Safety::Write),
                "DemoteMembers",
                proto::DemoteMembersRequest { ids: ids.to_vec() },
            )
            .await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Changes the address of member `id`.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when it is not a member, or already has that address. Also when another
    /// member has it, and one of the two is running where the membership says: only members that have swapped
    /// addresses may share one.
    pub async fn member_move(&self, id: u64, address: &str) -> Result<MemberChange, ClientError> {
        self.check_swap(id, address).await?;
        let response = self
            .admin_call::<proto::MemberResponse>(
                self.plan(Target::Leader, Safety::Write),
                "MoveMember",
                proto::MoveMemberRequest { id, address: address.to_owned() },
            )
            .await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }

    /// Transfers leadership to `target`, or to the most up-to-date voter. Returns the new leader.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when the target does not vote, `Failed` when it did not take over in
    /// time. It may then still take over.
    pub async fn transfer(&self, target: Option<u64>) -> Result<u64, ClientError> {
        self.transfer_at(Target::Any, target).await
    }

    /// As [`transfer`](Self::transfer), but sends the request only to the node at `endpoint`, which need not
    /// be the leader.
    ///
    /// # Errors
    ///
    /// As [`transfer`](Self::transfer).
    pub async fn transfer_from(&self, endpoint: &str, target: Option<u64>) -> Result<u64, ClientError> {
        self.transfer_at(Target::Only(endpoint), target).await
    }

    async fn transfer_at(&self, via: Target<'_>, target: Option<u64>) -> Result<u64, ClientError> {
        let response = self
            .admin_call::<proto::TransferResponse>(
                self.plan(via, Safety::Write),
                "Transfer",
                proto::TransferRequest { target },
            )
            .await?;
        self.connections.update(|router, _| router.forget_leader());
        Ok(response.leader)
    }
}
