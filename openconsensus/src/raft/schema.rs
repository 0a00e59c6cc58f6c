//! Rolling upgrades: which schema version the members support, and the early checks of a request.
//!
//! The leader makes the final check. The early check keeps a request that will fail from delaying others.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::channel::oneshot;

use crate::driver::{Event, SchemaQuery, Schemas};
use crate::engine::schema_rules as rules;
use crate::error::{ChangeMembershipError, Fatal, WriteError};
use crate::network::NetworkError;
use crate::sync::clock::reached;
use crate::types::{MembershipChange, Schema, TypeConfig};

use super::Raft;

impl<C: TypeConfig> Raft<C> {
    /// The newest [schema](TypeConfig::SCHEMA) version that this node may write now: the one that all members
    /// support, learners included, or the one [in use](Self::schema_version_in_use) if that is higher. Works
    /// on any node.
    ///
    /// An unreachable member holds a new version back. The result can fall again, when a node is rolled back,
    /// until a command of that version is applied. Call it before a write, never in `apply`: nodes may see
    /// different values.
    ///
    /// # Errors
    ///
    /// The node stopped before it could ask the members.
    #[doc(alias = "cluster_version")]
    pub async fn schema_version(&self) -> Result<u32, Fatal> {
        let floor = self.shared().admission.version_floor();
        if C::SCHEMA.newest() <= floor {
            return Ok(floor);
        }
        let schemas = self.member_schemas().await?;
        let common = schemas.values().map(|schema| schema.as_ref().map_or(0, Schema::newest)).min();
        Ok(common.unwrap_or(0).clamp(floor, C::SCHEMA.newest()))
    }

    /// The highest [version](TypeConfig::command_version) among the commands that this node has applied,
    /// or 1. The node cannot be rolled back to a build that lacks it. It survives restarts if the state
    /// machine stores [sessions](crate::Sessions).
    pub fn schema_version_in_use(&self) -> u32 {
        self.shared().admission.version_in_use()
    }

    /// The schema of each member, or why it is unknown. It shows which nodes an upgrade is waiting for.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn member_schemas(&self) -> Result<BTreeMap<C::NodeId, Result<Schema, NetworkError>>, Fatal> {
        self.query_schemas(None).await.map_err(|_| self.shared().reason())
    }

    /// Queries `candidates`, or else the members. The receiver is cancelled if the node stops.
    pub(super) fn query_schemas(
        &self,
        candidates: Option<BTreeMap<C::NodeId, C::Node>>,
    ) -> oneshot::Receiver<Schemas<C>> {
        let (reply, schemas) = oneshot::channel();
        let _ = self.push(Event::Schemas(Box::new(SchemaQuery { candidates, reply })));
        schemas
    }

    /// Whether the handle must check the members' schemas before it writes a command of this version.
    pub(super) fn is_gated(&self, version: u32) -> bool {
        1 < version && self.shared().admission.version_floor() < version
    }

    /// Fails unless a command of this version may be written.
    pub(super) async fn require_version(&self, version: u32) -> Result<(), WriteError<C>> {
        if !self.is_gated(version) {
            return Ok(());
        }
        self.check_members(version, self.query_schemas(None).await)
    }

    pub(super) fn check_members(
        &self,
        version: u32,
        schemas: Result<Schemas<C>, oneshot::Canceled>,
    ) -> Result<(), WriteError<C>> {
        let schemas = schemas.map_err(|_| self.shared().reason())?;
        if schemas.is_empty() {
            // This node has no membership yet.
            return Err(WriteError::NotLeader { leader: None });
        }
        rules::check_members(version, &schemas)
            .map_err(|reason| WriteError::SchemaUnsupported { version, reason })
    }

    /// Rejects nodes that cannot be encoded, and new members that lack the schema version in use.
    pub(super) async fn admit_change(
        &self,
        change: &MembershipChange<C>,
    ) -> Result<(), ChangeMembershipError<C>> {
        let Some(nodes) = change.nodes() else { return Ok(()) };
        self.shared().admission.admit_nodes(nodes).map_err(ChangeMembershipError::Join)?;
        let in_use = self.schema_version_in_use();
        // The network rejects a peer below the oldest version.
        if in_use <= C::SCHEMA.oldest() {
            return Ok(());
        }
        rules::check_newcomers(in_use, &self.candidate_schemas(nodes).await?)
            .map_err(ChangeMembershipError::Join)
    }

    /// Retries for a while, because a candidate may still be starting.
    async fn candidate_schemas(&self, nodes: &BTreeMap<C::NodeId, C::Node>) -> Result<Schemas<C>, Fatal> {
        let (clock, config) = (&*self.shared().clock, self.shared().config().clone());
        let deadline = clock.now() + Duration::from_millis(2 * config.election_timeout_ms_max());
        loop {
            let schemas =
                self.query_schemas(Some(nodes.clone())).await.map_err(|_| self.shared().reason())?;
            if schemas.values().all(Result::is_ok) || deadline <= clock.now() {
                return Ok(schemas);
            }
            reached(clock, clock.now() + Duration::from_millis(config.heartbeat_interval_ms())).await;
        }
    }
}
