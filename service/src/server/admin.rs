//! `AdminCalls`: serves `admin.proto` on one node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openconsensus::{EntryCodec, MembershipChange};
use openconsensus_network_grpc::{GrpcNetwork, RefusedCalls};
use tonic::Status;

use super::AnyRaft;
use super::any_raft::{ChangeError, ChangeErrorKind, Changed};
use super::failures::{IntoFailure, refused};
use super::health::HealthTracker;
use super::outgoing::{ResponseStream, only};
use super::status::{Findings, Layout, Sources};
use super::{ConcurrencyLimit, NodeInfo, Outcomes, backup, control, status};
use crate::NodeTypes;
use crate::Profile;
use crate::address::parse_reachable;
use crate::grpc::raw::{Methods, Responses, decode, streaming, unary, unknown_method};
use crate::proto::{self, Failure, Fallible};
use crate::settings::Settings;
use crate::store::Untyped;
use crate::tls::Tls;

/// The methods that only the leader serves, and that a follower may therefore proxy.
pub(crate) const LEADER_ONLY: &[&str] = &[
    "AddMember",
    "PromoteMembers",
    "RemoveMembers",
    "DemoteMembers",
    "MoveMember",
    "ReplaceMember",
    "Compare",
    "AdvanceTime",
    "SetZones",
    "SetCommitZones",
];

/// The methods that need an admin certificate: all but `BeginSession`, `Status` and `Zones`.
pub(crate) const RESTRICTED: &[&str] = &[
    "Backup",
    "Compare",
    "AddMember",
    "PromoteMembers",
    "RemoveMembers",
    "DemoteMembers",
    "MoveMember",
    "ReplaceMember",
    "Transfer",
    "Snapshot",
    "Purge",
    "Campaign",
    "PauseElections",
    "PauseHeartbeats",
    "ForgetLeader",
    "ClearDivergence",
    "AdvanceTime",
    "Config",
    "SetZones",
    "SetCommitZones",
];

/// The part of the peer network that status and metrics report, without its codec.
pub(crate) trait NetworkStatus: Send + Sync {
    fn refused_calls(&self) -> RefusedCalls;

    fn last_error(&self, peer: u64) -> Option<String>;
}

impl<C: NodeTypes, K: EntryCodec<C>> NetworkStatus for GrpcNetwork<C, K> {
    fn refused_calls(&self) -> RefusedCalls {
        self.refused_calls()
    }

    fn last_error(&self, peer: u64) -> Option<String> {
        self.last_error(peer).map(|error| error.to_string())
    }
}

/// The handlers of the administration protocol.
pub(crate) struct AdminCalls {
    profile: Profile,
    raft: AnyRaft,
    network: Arc<dyn NetworkStatus>,
    pub(super) info: NodeInfo,
    layout: Layout,
    settings: Settings,
    pub(super) outcomes: Outcomes,
    pub(super) scan_limit: ConcurrencyLimit,
    health: Arc<HealthTracker>,
    tls: Option<Tls>,
    findings: Box<dyn Fn() -> Findings + Send + Sync>,
    growth_refusal: Option<String>,
}

impl AdminCalls {
    pub(crate) fn new(
        profile: Profile,
        raft: AnyRaft,
        network: Box<dyn NetworkStatus>,
        info: NodeInfo,
        settings: Settings,
    ) -> Self {
        let network = Arc::<dyn NetworkStatus>::from(network);
        Self {
            health: HealthTracker::start(raft.clone(), network.clone()),
            profile,
            raft,
            network,
            layout: Layout::of(&info),
            info,
            settings,
            outcomes: Outcomes::new(profile),
            scan_limit: ConcurrencyLimit::default(),
            tls: None,
            findings: Box::new(Findings::default),
            growth_refusal: None,
        }
    }

    /// Reports the faults of `tls` in the node's status.
    pub(crate) fn with_tls(self, tls: Option<Tls>) -> Self {
        Self { tls, ..self }
    }

    /// Reports `findings` as faults in the node's status.
    pub(crate) fn with_findings(self, findings: impl Fn() -> Findings + Send + Sync + 'static) -> Self {
        Self { findings: Box::new(findings), ..self }
    }

    /// Adds no member, if there is a `reason`.
    pub(crate) fn with_growth_refusal(self, reason: Option<String>) -> Self {
        Self { growth_refusal: reason, ..self }
    }

    fn check_newcomer(&self, address: &str) -> Result<(), Failure> {
        check_address(address)?;
        self.growth_refusal.clone().map_or(Ok(()), |reason| Err(refused(reason)))
    }

    fn counted<R: Fallible>(&self, call: &'static str, response: R) -> R {
        self.outcomes.count(call, &response);
        response
    }

    async fn change(&self, change: MembershipChange<Untyped>) -> proto::MemberResponse {
        self.counted("member", member_response(self.raft.change_membership(change, None).await))
    }

    /// Idempotent, so that a runbook can repeat it during an outage.
    async fn change_zones(&self, change: MembershipChange<Untyped>) -> proto::MemberResponse {
        let changed = match self.raft.change_membership(change, None).await {
            Err(ChangeError { kind: ChangeErrorKind::Empty, .. }) => {
                Ok(self.raft.latest_metrics().membership.log_id)
            }
            changed => changed,
        };
        self.counted("member", member_response(changed))
    }

    pub(super) fn begin_session(&self) -> proto::Session {
        self.raft.new_session().into()
    }

    async fn backup(&self, request: proto::BackupRequest) -> ResponseStream<proto::BackupPart> {
        let freshness = request.consistency().into();
        let started =
            backup::send(&self.raft, &self.scan_limit, &self.profile, &self.info.cluster, freshness).await;
        let part = started.as_ref().err().cloned().map_or_default(backup::failure_part);
        let part = self.counted("backup", part);
        started.unwrap_or_else(|_| only(part))
    }

    async fn compare(&self, request: proto::CompareRequest) -> proto::CompareResponse {
        let compared = self.raft.compare_replicas(Duration::from_millis(request.wait_ms)).await;
        let failed = |failure| proto::CompareResponse { failure: Some(failure), ..Default::default() };
        self.counted("compare", compared.unwrap_or_else(failed))
    }

    fn status(&self) -> BoxFuture<'_, proto::StatusResponse> {
        Box::pin(status::status(Sources {
            raft: &self.raft,
            health: &self.health,
            info: &self.info,
            layout: self.layout,
            profile: &self.profile,
            network: &*self.network,
            tls: self.tls.as_ref(),
            findings: (self.findings)(),
        }))
    }

    async fn add_member(&self, request: proto::AddMemberRequest) -> proto::MemberResponse {
        let proto::AddMemberRequest { id, address, wait_ms } = request;
        if let Err(failure) = self.check_newcomer(&address) {
            return self
                .counted("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        let wait = (0 < wait_ms).then(|| Duration::from_millis(wait_ms));
        self.counted("member", member_response(self.raft.add_learner(id, address, wait).await))
    }

    async fn promote_members(&self, request: proto::PromoteMembersRequest) -> proto::MemberResponse {
        let ids = request.ids.into_iter().collect();
        self.change(MembershipChange::Promote(ids)).await
    }

    async fn remove_members(&self, request: proto::RemoveMembersRequest) -> proto::MemberResponse {
        let ids = request.ids.into_iter().collect();
        self.change(MembershipChange::Remove(ids)).await
    }

    async fn demote_members(&self, request: proto::DemoteMembersRequest) -> proto::MemberResponse {
        let ids = request.ids.into_iter().collect();
        self.change(MembershipChange::Demote(ids)).await
    }

    async fn move_member(&self, request: proto::MoveMemberRequest) -> proto::MemberResponse {
        let proto::MoveMemberRequest { id, address } = request;
        if let Err(failure) = check_address(&address) {
            return self
                .counted("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        self.change(MembershipChange::UpdateNodes([(id, address)].into())).await
    }

    async fn replace_member(&self, request: proto::ReplaceMemberRequest) -> proto::MemberResponse {
        let proto::ReplaceMemberRequest { old, id, address, wait_ms } = request;
        if let Err(failure) = self.check_newcomer(&address) {
            return self
                .counted("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        let wait = Duration::from_millis(wait_ms);
        self.counted("member", member_response(self.raft.replace(old, id, address, wait).await))
    }

    fn zones(&self) -> proto::ZonesResponse {
        let membership = &self.raft.latest_metrics().membership.membership;
        status::zones(membership, |zone| membership.zone_loss(zone))
    }

    async fn set_zones(&self, request: proto::SetZonesRequest) -> proto::MemberResponse {
        self.change_zones(MembershipChange::SetZones(request.zones)).await
    }

    async fn set_commit_zones(&self, request: proto::SetCommitZonesRequest) -> proto::MemberResponse {
        self.change_zones(MembershipChange::SetCommitZones(request.commit_zones)).await
    }

    async fn transfer(&self, request: proto::TransferRequest) -> proto::TransferResponse {
        let response = match self.raft.transfer_leadership(request.target).await {
            Ok(leader) => proto::TransferResponse { failure: None, leader },
            Err(failure) => proto::TransferResponse { failure: Some(failure), leader: 0 },
        };
        self.counted("transfer", response)
    }

    async fn snapshot(&self) -> proto::SnapshotResponse {
        let response = match self.raft.snapshot().await {
            Ok(meta) => {
                let (index, term) = (meta.last.index, meta.last.term);
                proto::SnapshotResponse { failure: None, index, term, size_bytes: meta.size_bytes }
            }
            Err(error) => {
                proto::SnapshotResponse { failure: Some(error.into_failure()), ..Default::default() }
            }
        };
        self.counted("snapshot", response)
    }

    async fn purge(&self, request: proto::PurgeRequest) -> proto::PurgeResponse {
        let response = match control::purge(&self.raft, request.upto).await {
            Ok(purged) => proto::PurgeResponse { failure: None, index: purged.index, term: purged.term },
            Err(failure) => proto::PurgeResponse { failure: Some(failure), ..Default::default() },
        };
        self.counted("purge", response)
    }

    async fn campaign(&self, request: proto::CampaignRequest) -> proto::CampaignResponse {
        let wait = Duration::from_millis(request.wait_ms);
        let response = match control::campaign(&self.raft, wait).await {
            Ok(term) => proto::CampaignResponse { failure: None, term },
            Err(failure) => proto::CampaignResponse { failure: Some(failure), term: 0 },
        };
        self.counted("campaign", response)
    }

    async fn pause_elections(&self, request: proto::PauseRequest) -> proto::DoneResponse {
        let paused = control::pause_elections(&self.raft, request.pause).await;
        self.counted("pause", proto::DoneResponse { failure: paused.err() })
    }

    async fn pause_heartbeats(&self, request: proto::PauseRequest) -> proto::DoneResponse {
        let paused = control::pause_heartbeats(&self.raft, request.pause).await;
        self.counted("pause", proto::DoneResponse { failure: paused.err() })
    }

    async fn forget_leader(&self) -> proto::DoneResponse {
        let failure = self.raft.forget_leader().await.err().map(IntoFailure::into_failure);
        self.counted("forget_leader", proto::DoneResponse { failure })
    }

    async fn clear_divergence(&self) -> proto::DoneResponse {
        let failure = self.raft.clear_divergence().await.err().map(IntoFailure::into_failure);
        self.counted("clear_divergence", proto::DoneResponse { failure })
    }

    async fn advance_time(&self) -> proto::DoneResponse {
        self.counted(
            "advance_time",
            proto::DoneResponse { failure: self.raft.advance_log_time().await.err() },
        )
    }

    async fn config(&self, request: proto::ConfigRequest) -> proto::ConfigResponse {
        let changed = self
            .settings
            .change(request.changes, &|| self.raft.config(), &|config| self.raft.reconfigure(config));
        let failure = changed.err().map(refused);
        self.counted(
            "config",
            proto::ConfigResponse { failure, values: self.settings.values(&self.raft.config()) },
        )
    }
}

impl Methods for AdminCalls {
    const NAME: &'static str = proto::ADMIN_SERVICE;

    async fn call(&self, method: &str, request: Bytes) -> Result<Responses, Status> {
        Ok(match method {
            "BeginSession" => unary(&self.begin_session()),
            "Backup" => streaming(self.backup(decode(request)?).await),
            "Compare" => unary(&self.compare(decode(request)?).await),
            "Status" => unary(&self.status().await),
            "AddMember" => unary(&self.add_member(decode(request)?).await),
            "PromoteMembers" => unary(&self.promote_members(decode(request)?).await),
            "RemoveMembers" => unary(&self.remove_members(decode(request)?).await),
            "DemoteMembers" => unary(&self.demote_members(decode(request)?).await),
            "MoveMember" => unary(&self.move_member(decode(request)?).await),
            "ReplaceMember" => unary(&self.replace_member(decode(request)?).await),
            "Zones" => unary(&self.zones()),
            "SetZones" => unary(&self.set_zones(decode(request)?).await),
            "SetCommitZones" => unary(&self.set_commit_zones(decode(request)?).await),
            "Transfer" => unary(&self.transfer(decode(request)?).await),
            "Snapshot" => unary(&self.snapshot().await),
            "Purge" => unary(&self.purge(decode(request)?).await),
            "Campaign" => unary(&self.campaign(decode(request)?).await),
            "PauseElections" => unary(&self.pause_elections(decode(request)?).await),
            "PauseHeartbeats" => unary(&self.pause_heartbeats(decode(request)?).await),
            "ForgetLeader" => unary(&self.forget_leader().await),
            "ClearDivergence" => unary(&self.clear_divergence().await),
            "AdvanceTime" => unary(&self.advance_time().await),
            "Config" => unary(&self.config(decode(request)?).await),
            _ => return Err(unknown_method(method)),
        })
    }
}

fn member_response(changed: Changed) -> proto::MemberResponse {
    match changed {
        Ok(log_id) => proto::MemberResponse { index: log_id.index, ..Default::default() },
        // The learner was added; only the wait for it to catch up has expired.
        Err(ChangeError { kind: ChangeErrorKind::StillCatchingUp, failure }) => {
            proto::MemberResponse { note: Some(failure.text), ..Default::default() }
        }
        Err(ChangeError { failure, .. }) => {
            proto::MemberResponse { failure: Some(failure), ..Default::default() }
        }
    }
}

fn check_address(address: &str) -> Result<(), Failure> {
    parse_reachable(address).map(drop).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_that_is_not_public_is_restricted() {
        let lines = include_str!("../../proto/admin.proto").lines();
        let methods = lines.filter_map(|line| line.strip_prefix("  rpc ")?.split('(').next());
        let public: Vec<_> = methods.filter(|method| !RESTRICTED.contains(method)).collect();
        assert_eq!(public, ["BeginSession", "Status", "Zones"]);
    }

    #[test]
    fn unreachable_member_address_is_rejected() {
        assert_eq!(check_address("h:1"), Ok(()));
        for invalid in ["h", "h:0", "0.0.0.0:1", "http://h:1"] {
            assert_eq!(
                check_address(invalid).unwrap_err().kind(),
                proto::failure::Kind::Refused,
                "{invalid}"
            );
        }
    }
}
