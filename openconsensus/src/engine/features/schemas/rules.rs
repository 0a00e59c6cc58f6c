//! The schema checks for commands and members. The leader enforces them; handles check early, and appliers
//! check last.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;

use anyerror::AnyError;

use crate::entries::Entries;
use crate::error::{Fatal, JoinError};
use crate::network::{NetworkError, no_schema_exchange};
use crate::types::{LogId, MembershipChange, Schema, TypeConfig};

/// The schema of a node, or why it is unknown.
type Reported = Result<Schema, NetworkError>;

const REMEDY: &str = "keep the data, and restart this node with a build that supports it";

/// Names each member that is not known to support `version`.
pub(crate) fn check_members<'a>(
    version: u32,
    members: impl IntoIterator<Item = (impl Display, &'a Reported)>,
) -> Result<(), String> {
    let obstacle = |(id, schema): (_, &Reported)| match schema {
        Ok(schema) => (schema.newest() < version).then(|| format!("node {id} has schema {schema}")),
        Err(error) => Some(format!("the schema of node {id} is unknown ({error})")),
    };
    let obstacles: Vec<_> = members.into_iter().filter_map(obstacle).collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    Err(format!("{}: upgrade, start or remove each such node", obstacles.join(", and ")))
}

/// Names the first new member that is not known to support the version `in_use`.
pub(crate) fn check_newcomers<C: TypeConfig>(
    in_use: u32,
    newcomers: &BTreeMap<C::NodeId, Reported>,
) -> Result<(), JoinError<C>> {
    newcomers.iter().try_for_each(|(&id, schema)| match schema {
        Ok(schema) if in_use <= schema.newest() => Ok(()),
        Ok(schema) => {
            let reason = format!("it has schema {schema}, and the cluster uses version {in_use}: upgrade it");
            Err(JoinError::Refused { id, reason })
        }
        Err(NetworkError::Refused(reason)) => Err(JoinError::Refused { id, reason: reason.to_string() }),
        Err(error) => Err(JoinError::Silent { nodes: [id].into(), reason: Some(error.to_string()) }),
    })
}

/// The first node that is known to lack `version`.
pub(crate) fn first_without<I: Copy>(version: u32, nodes: &BTreeMap<I, Reported>) -> Option<(I, &Schema)> {
    let mut known = nodes.iter().filter_map(|(id, schema)| Some((*id, schema.as_ref().ok()?)));
    known.find(|(_, schema)| schema.newest() < version)
}

/// Whether the network cannot report any schema. Then no version above the oldest is ever written.
pub(crate) fn is_not_exchanged(error: &NetworkError) -> bool {
    error.to_string() == no_schema_exchange().to_string()
}

/// Fails if this build lacks `version`, the highest among the commands of `entries`.
#[inline]
pub(crate) fn check_apply<C: TypeConfig>(entries: &Entries<C>, version: u32) -> Result<(), Box<Fatal>> {
    if version <= C::SCHEMA.newest() {
        return Ok(());
    }
    for entry in entries.iter() {
        if let Err(error) = C::SCHEMA.check_reads(entry.payload.command().map_or(1, C::command_version)) {
            let text = format!("cannot apply entry {}: {}; {REMEDY}", entry.log_id, error.0);
            return Err(Fatal::StateMachine(AnyError::error(text)).into());
        }
    }
    Ok(())
}

/// Why a node stops after `error` occurred while it was `doing` something with the snapshot that ends at
/// `last`.
pub(crate) fn snapshot_failure(last: LogId, error: &io::Error, doing: &'static str) -> Fatal {
    // The operating system uses the same kind for calls that a file system lacks.
    Fatal::StateMachine(if error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none() {
        AnyError::error(format!("cannot use the snapshot of entry {last}: {error}; {REMEDY}"))
    } else {
        AnyError::new(error).add_context(|| doing)
    })
}

impl<C: TypeConfig> MembershipChange<C> {
    /// The nodes whose addresses the change sets, which include all new members.
    pub(crate) fn nodes(&self) -> Option<&BTreeMap<C::NodeId, C::Node>> {
        match self {
            Self::AddLearners(nodes) | Self::UpdateNodes(nodes) | Self::Set { nodes, .. } => Some(nodes),
            Self::Promote(_)
            | Self::Demote(_)
            | Self::Remove(_)
            | Self::SetVoters(_)
            | Self::SetZones(_)
            | Self::SetCommitZones(_) => None,
        }
    }
}
