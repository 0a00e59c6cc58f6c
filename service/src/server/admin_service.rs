//! `AdminService`: the administration calls, for a server with a protocol of its own.

use std::fmt;
use std::sync::Arc;

use openconsensus::{EntryCodec, Raft};
use openconsensus_network_grpc::GrpcNetwork;

use super::outgoing::ResponseStream;
use super::{AdminCalls, ConcurrencyLimit, NodeInfo, Outcomes};
use crate::settings::Settings;
use crate::{NodeTypes, Profile, proto};

/// Serves the administration protocol. Every [`Node`](crate::Node) has one.
pub struct AdminService<C: NodeTypes> {
    pub(crate) raft: Raft<C>,
    pub(crate) calls: Arc<AdminCalls>,
}

macro_rules! delegate {
    ($($call:literal: $method:ident($($request:ident: $type:ty)?) -> $response:ty;)*) => {$(
        #[doc = concat!("Serves `", $call, "`.")]
        pub async fn $method(&self $(, $request: $type)?) -> $response {
            self.calls.$method($($request)?).await
        }
    )*};
}

impl<C: NodeTypes> AdminService<C> {
    /// For a server that is not built with [`NodeBuilder`](crate::NodeBuilder).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn new<K: EntryCodec<C>>(
        profile: Profile,
        raft: Raft<C>,
        network: GrpcNetwork<C, K>,
        info: NodeInfo,
        settings: Settings,
    ) -> Self {
        let calls = AdminCalls::new(profile, Arc::new(raft.clone()), Box::new(network), info, settings);
        Self { raft, calls: Arc::new(calls) }
    }

    /// The node.
    pub fn raft(&self) -> &Raft<C> {
        &self.raft
    }

    /// Its names and files.
    pub fn info(&self) -> &NodeInfo {
        &self.calls.info
    }

    /// The request counters of all its services.
    pub fn outcomes(&self) -> &Outcomes {
        &self.calls.outcomes
    }

    /// The limit on concurrent scans and backups.
    pub fn scan_limit(&self) -> &ConcurrencyLimit {
        &self.calls.scan_limit
    }

    /// Serves `BeginSession`.
    pub fn begin_session(&self) -> proto::Session {
        self.calls.begin_session()
    }

    /// Serves `Zones`.
    pub fn zones(&self) -> proto::ZonesResponse {
        self.calls.zones()
    }

    delegate! {
        "Backup": backup(request: proto::BackupRequest) -> ResponseStream<proto::BackupPart>;
        "Compare": compare(request: proto::CompareRequest) -> proto::CompareResponse;
        "Status": status() -> proto::StatusResponse;
        "AddMember": add_member(request: proto::AddMemberRequest) -> proto::MemberResponse;
        "PromoteMembers": promote_members(request: proto::PromoteMembersRequest) -> proto::MemberResponse;
        "RemoveMembers": remove_members(request: proto::RemoveMembersRequest) -> proto::MemberResponse;
        "DemoteMembers": demote_members(request: proto::DemoteMembersRequest) -> proto::MemberResponse;
        "MoveMember": move_member(request: proto::MoveMemberRequest) -> proto::MemberResponse;
        "ReplaceMember": replace_member(request: proto::ReplaceMemberRequest) -> proto::MemberResponse;
        "SetZones": set_zones(request: proto::SetZonesRequest) -> proto::MemberResponse;
        "SetCommitZones": set_commit_zones(request: proto::SetCommitZonesRequest) -> proto::MemberResponse;
        "Transfer": transfer(request: proto::TransferRequest) -> proto::TransferResponse;
        "Snapshot": snapshot() -> proto::SnapshotResponse;
        "Purge": purge(request: proto::PurgeRequest) -> proto::PurgeResponse;
        "Campaign": campaign(request: proto::CampaignRequest) -> proto::CampaignResponse;
        "PauseElections": pause_elections(request: proto::PauseRequest) -> proto::DoneResponse;
        "PauseHeartbeats": pause_heartbeats(request: proto::PauseRequest) -> proto::DoneResponse;
        "ForgetLeader": forget_leader() -> proto::DoneResponse;
        "Config": config(request: proto::ConfigRequest) -> proto::ConfigResponse;
    }
}

impl<C: NodeTypes> fmt::Debug for AdminService<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminService").field("info", self.info()).finish_non_exhaustive()
    }
}
