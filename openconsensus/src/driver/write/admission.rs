//! The checks that a command passes before it is queued: size, encoding and schema version.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::codec::{CommandGuard, MembershipGuard};
use crate::error::{JoinError, WriteError};
use crate::network::RaftNetwork;
use crate::storage::RaftLogStorage;
use crate::types::TypeConfig;

/// An upper bound on the overhead of a message with one command: record header, ids and framing.
const ENVELOPE_BYTES: u64 = 512;

/// The limits that the log store, the network and the applied state impose on commands.
#[derive(Default)]
pub(crate) struct Admission<C: TypeConfig> {
    /// One for each distinct encoding.
    guards: Vec<CommandGuard<C>>,
    /// The largest command that the network carries.
    network_bytes_max: Option<u64>,
    /// The highest version among the applied commands.
    applied_version: AtomicU32,
}

impl<C: TypeConfig> Admission<C> {
    pub(crate) fn new(log: &impl RaftLogStorage<C>, network: &impl RaftNetwork<C>) -> Self {
        let mut guards: Vec<_> = log.command_guard().into_iter().chain(network.command_guard()).collect();
        guards.dedup_by_key(|guard| guard.name());
        let network_bytes_max = network.message_bytes_max().map(|max| max.saturating_sub(ENVELOPE_BYTES));
        Self { guards, network_bytes_max, applied_version: AtomicU32::default() }
    }

    /// Checks a command, and replaces it by the value that followers will decode. `estimate` is its
    /// `command_bytes`.
    pub(crate) fn admit(
        &self,
        command: &mut C::Command,
        estimate: u64,
        bytes_max: u64,
    ) -> Result<(), WriteError<C>> {
        let network_bytes_max = self.network_bytes_max.unwrap_or(u64::MAX);
        check_size(estimate, bytes_max.min(network_bytes_max))?;
        let version = C::command_version(command);
        if C::SCHEMA.newest() < version {
            let reason = format!("this program has schema {}: extend TypeConfig::SCHEMA", C::SCHEMA);
            return Err(WriteError::SchemaUnsupported { version, reason });
        }
        if C::VERIFY_COMMANDS {
            for guard in &self.guards {
                let encoded_bytes = guard.round_trip(command, estimate).map_err(|error| {
                    WriteError::Unencodable { reason: format!("{}: {error}", guard.name()) }
                })?;
                // `command_bytes` is only the application's estimate.
                check_size(encoded_bytes, network_bytes_max)?;
            }
        }
        Ok(())
    }

    /// Fails if a membership with these nodes could not be read back.
    pub(crate) fn admit_nodes(&self, nodes: &BTreeMap<C::NodeId, C::Node>) -> Result<(), JoinError<C>> {
        for guard in &self.guards {
            for (&id, node) in nodes {
                guard.check_node(id, node).map_err(|error| JoinError::Refused {
                    id,
                    reason: format!("its id or `Node` value does not survive {}: {error}", guard.name()),
                })?;
            }
        }
        Ok(())
    }

    /// The check of whole memberships, which only the engine can make.
    pub(crate) fn membership_guard(&self) -> MembershipGuard<C> {
        MembershipGuard::new(&self.guards)
    }

    /// Records that a command of this version has been applied.
    pub(crate) fn applied(&self, version: u32) {
        if self.version_in_use() < version {
            self.applied_version.fetch_max(version, Ordering::Relaxed);
        }
    }

    pub(crate) fn version_in_use(&self) -> u32 {
        self.applied_version.load(Ordering::Relaxed).max(1)
    }

    /// Commands up to this version need no check of the members, because a member that lacks the version
    /// cannot follow this node anyway.
    pub(crate) fn version_floor(&self) -> u32 {
        self.version_in_use().max(C::SCHEMA.oldest())
    }
}

fn check_size<C: TypeConfig>(bytes: u64, limit: u64) -> Result<(), WriteError<C>> {
    if bytes <= limit { Ok(()) } else { Err(WriteError::TooLarge { bytes, limit }) }
}
