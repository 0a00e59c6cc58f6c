//! The calls that control one node. They are not retried, and never go to another node.

use std::collections::BTreeMap;

use super::call::{Safety, Target};
use super::{Admin, ClientError};
use crate::proto::{self, millis};

impl Admin {
    /// Forces the node at `endpoint` to start an election, and returns the term that it wins.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` if it is not a voter, `Failed` if it does not win or its leader's lease
    /// forbids it to campaign.
    pub async fn campaign(&self, endpoint: &str) -> Result<u64, ClientError> {
        // Leaves time for the response to arrive before the client's deadline.
        let wait = self.timeout() / 2;
        let response = self
            .admin_call::<proto::CampaignResponse>(
                self.plan(Target::Once(endpoint), Safety::Write),
                "Campaign",
                proto::CampaignRequest { wait_ms: millis(wait) },
            )
            .await?;
        self.connections.update(|router, _| router.forget_leader());
        Ok(response.term)
    }

    /// Pauses or resumes the election timer of the node at `endpoint`. Idempotent.
    ///
    /// # Errors
    ///
    /// `Unavailable` if it does not respond.
    pub async fn pause_elections(&self, endpoint: &str, pause: bool) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "PauseElections",
            proto::PauseRequest { pause },
        )
        .await
        .map(drop)
    }

    /// Pauses or resumes the periodic heartbeats that the node at `endpoint` sends as leader. Idempotent.
    ///
    /// # Errors
    ///
    /// `Unavailable` if it does not respond.
    pub async fn pause_heartbeats(&self, endpoint: &str, pause: bool) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "PauseHeartbeats",
            proto::PauseRequest { pause },
        )
        .await
        .map(drop)
    }

    /// Makes the node at `endpoint` forget its leader, so that it can vote at once. Idempotent.
    ///
    /// # Errors
    ///
    /// `Refused` if it is the leader, or lease reads are enabled. `Unavailable` if it does not respond.
    pub async fn forget_leader(&self, endpoint: &str) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "ForgetLeader",
            proto::ForgetLeaderRequest {},
        )
        .await
        .map(drop)
    }

    /// Clears the verdict that the node at `endpoint` has diverged, so that it serves its state again.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// `Unavailable` if it does not respond.
    pub async fn clear_divergence(&self, endpoint: &str) -> Result<(), ClientError> {
        // A program's own admin service lacks this method.
        let path = format!("/{}/ClearDivergence", proto::ADMIN_SERVICE);
        let plan = self.plan(Target::Once(endpoint), Safety::LongRead);
        let request = tonic::Request::new(proto::ClearDivergenceRequest {});
        let _: proto::DoneResponse = self.unary(plan, &path, request).await?;
        Ok(())
    }

    /// Moves log time forward to the leader's wall clock. Every lease and session ends that much sooner.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// `Unavailable` if no leader responds.
    pub async fn advance_time(&self) -> Result<(), ClientError> {
        let plan = self.plan(Target::Leader, Safety::LongRead);
        self.admin_call::<proto::DoneResponse>(plan, "AdvanceTime", proto::AdvanceTimeRequest {})
            .await
            .map(drop)
    }

    /// Changes the timeouts, limits and log filter of the node at `endpoint` until it restarts, and returns
    /// all settings. The keys are the option names of `serve`, and `changes` may be empty. Idempotent.
    ///
    /// # Errors
    ///
    /// `Refused` if a value is invalid or cannot change at runtime; no setting changes then. `Unavailable` if
    /// the node does not respond.
    pub async fn configure(
        &self,
        endpoint: &str,
        changes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, ClientError> {
        let response = self
            .admin_call::<proto::ConfigResponse>(
                self.plan(Target::Once(endpoint), Safety::LongRead),
                "Config",
                proto::ConfigRequest { changes },
            )
            .await?;
        Ok(response.values)
    }
}
