//! The calls that steer one node. Each is tried once: to ask another node instead would steer another node.

use std::collections::BTreeMap;

use super::call::{Safety, Target};
use super::{Admin, ClientError, millis};
use crate::proto;

impl Admin {
    /// Lets the node at `endpoint` start an election now, and returns the term in which it leads then.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Refused` when it does not vote, `Failed` when another node was elected, or when it is bound
    /// by a promise to its leader.
    pub async fn campaign(&self, endpoint: &str) -> Result<u64, ClientError> {
        // So that its answer comes in time.
        let wait = self.timeout() / 2;
        let answer = self
            .admin_call::<proto::CampaignResponse>(
                self.plan(Target::Once(endpoint), Safety::Write),
                "Campaign",
                proto::CampaignRequest { wait_ms: millis(wait) },
            )
            .await?;
        self.connections.forget_leader();
        Ok(answer.term)
    }

    /// Lets the node at `endpoint` start no elections on its own (`true`), or start them again (`false`).
    ///
    /// # Errors
    ///
    /// `Unavailable` when it does not respond. Doing it again does no harm.
    pub async fn pause_elections(&self, endpoint: &str, pause: bool) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "PauseElections",
            proto::PauseRequest { pause },
        )
        .await
        .map(drop)
    }

    /// Lets the node at `endpoint` send no periodic heartbeats while it leads (`true`), or send them again (`false`).
    ///
    /// # Errors
    ///
    /// `Unavailable` when it does not respond. Doing it again does no harm.
    pub async fn pause_heartbeats(&self, endpoint: &str, pause: bool) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "PauseHeartbeats",
            proto::PauseRequest { pause },
        )
        .await
        .map(drop)
    }

    /// Lets the node at `endpoint` forget who leads, so that it may vote for another at once.
    ///
    /// # Errors
    ///
    /// `Refused` when it leads itself, and where nodes use lease reads. `Unavailable` when it does not respond; doing it
    /// again does no harm.
    pub async fn forget_leader(&self, endpoint: &str) -> Result<(), ClientError> {
        self.admin_call::<proto::DoneResponse>(
            self.plan(Target::Once(endpoint), Safety::LongRead),
            "ForgetLeader",
            proto::ForgetLeaderRequest {},
        )
        .await
        .map(drop)
    }

    /// Changes timeouts, limits and the log of the node at `endpoint` until it is restarted. Returns how all of them are then,
    /// by the names that they have as options of `serve`. Without changes it only asks.
    ///
    /// # Errors
    ///
    /// `Refused` when a value is wrong or cannot change while the node runs; nothing has changed then. `Unavailable` when it
    /// does not respond; doing it again does no harm.
    pub async fn configure(
        &self,
        endpoint: &str,
        changes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, ClientError> {
        let answer = self
            .admin_call::<proto::ConfigResponse>(
                self.plan(Target::Once(endpoint), Safety::LongRead),
                "Config",
                proto::ConfigRequest { changes },
            )
            .await?;
        Ok(answer.values)
    }
}
