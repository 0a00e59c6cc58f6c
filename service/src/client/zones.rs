//! The calls that show and change zones.

use std::collections::BTreeMap;

use prost::Message;
use tonic::Request;

use super::call::{Plan, Safety, Target};
use super::{Admin, ClientError, MemberChange};
use crate::proto::{self, ADMIN_SERVICE, MemberResponse, ZonesResponse};

impl Admin {
    /// The zones as the first node that responds sees them, and what the loss of each would do if all other members were healthy.
    /// The leader's [`Diagnosis`](proto::Diagnosis) has what it would do now.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn zones(&self) -> Result<ZonesResponse, ClientError> {
        self.zones_at(Plan { needs_leader: false, ..self.plan(Target::Any, Safety::Read) }).await
    }

    /// As [`zones`](Self::zones), with one attempt at the node that has responded last.
    #[cfg(feature = "cli")]
    pub(crate) async fn try_zones(&self) -> Option<ZonesResponse> {
        let endpoint = self.address_for(Target::Any)?;
        self.zones_at(self.plan(Target::Once(&endpoint), Safety::Read)).await.ok()
    }

    async fn zones_at(&self, plan: Plan<'_>) -> Result<ZonesResponse, ClientError> {
        self.unary(plan, &format!("/{ADMIN_SERVICE}/Zones"), Request::new(proto::ZonesRequest {})).await
    }

    /// Assigns members to zones. An empty name removes the assignment. Idempotent.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` if a name is invalid, too few zones would remain, or a member is not known to
    /// support zones.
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
        let (plan, path) = (self.plan(Target::Leader, Safety::Write), format!("/{ADMIN_SERVICE}/{method}"));
        let response: MemberResponse = self.unary(plan, &path, Request::new(request)).await?;
        Ok(MemberChange { index: response.index, note: response.note })
    }
}
