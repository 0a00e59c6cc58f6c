//! The calls that show and change zones.

use std::collections::BTreeMap;

use prost::Message;

use super::call::{Plan, Safety, Target};
use super::{Admin, ClientError, MemberChange};
use crate::proto::{self, MemberResponse, ZonesResponse};

impl Admin {
    /// The zones as the first node that responds sees them, and what the loss of each would do if all other
    /// members were healthy. The leader's [status](proto::StatusResponse::losses) has what it would do now.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn zones(&self) -> Result<ZonesResponse, ClientError> {
        let plan = Plan { needs_leader: false, ..self.plan(Target::Any, Safety::Read) };
        self.admin_call(plan, "Zones", proto::ZonesRequest {}).await
    }

    /// As [`zones`](Self::zones), with one attempt at the node that has responded last.
    #[cfg(any(feature = "cli", feature = "dashboard"))]
    pub(crate) async fn try_zones(&self) -> Option<ZonesResponse> {
        let endpoint = self.address_for(Target::Any)?;
        let plan = self.plan(Target::Once(&endpoint), Safety::Read);
        self.admin_call(plan, "Zones", proto::ZonesRequest {}).await.ok()
    }

    /// Assigns members to zones. An empty name removes the assignment. Idempotent.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` if a name is invalid, too few zones would remain, or a member is not
    /// known to support zones.
    pub async fn set_zones(&self, zones: BTreeMap<u64, String>) -> Result<MemberChange, ClientError> {
        self.change_zones("SetZones", proto::SetZonesRequest { zones }).await
    }

    /// Sets in how many zones a write must be durable. 1 requires only a quorum. Idempotent.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` if fewer zones are up.
    pub async fn set_commit_zones(&self, commit_zones: u32) -> Result<MemberChange, ClientError> {
        self.change_zones("SetCommitZones", proto::SetCommitZonesRequest { commit_zones }).await
    }

    async fn change_zones(&self, method: &str, request: impl Message) -> Result<MemberChange, ClientError> {
        let plan = self.plan(Target::Leader, Safety::Write);
        let response: MemberResponse = self.admin_call(plan, method, request).await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }
}
