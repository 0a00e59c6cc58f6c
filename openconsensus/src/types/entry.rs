//! Log entries.

use super::ids::LogId;
use super::log_time::{LogTime, Stamp};
use super::membership::Membership;
use super::session::SessionCommand;
use super::type_config::TypeConfig;

/// One record of the log.
#[derive(Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::Command: serde::Serialize, C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::Command: serde::Deserialize<'de>, C::NodeId: serde::Deserialize<'de>, \
                       C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct Entry<C: TypeConfig> {
    /// Its term and index.
    pub log_id: LogId,
    /// The leader's timestamp. Never earlier than the previous entry's.
    pub time: LogTime,
    /// The entry's content.
    pub payload: Payload<C>,
}

impl<C: TypeConfig> Clone for Entry<C>
where
    C::Command: Clone,
{
    fn clone(&self) -> Self {
        Self { log_id: self.log_id, time: self.time, payload: self.payload.clone() }
    }
}

impl<C: TypeConfig> PartialEq for Entry<C>
where
    C::Command: PartialEq,
{
    fn eq(&self, other: &Self) -> bool {
        (self.log_id, self.time) == (other.log_id, other.time) && self.payload == other.payload
    }
}

impl<C: TypeConfig> Eq for Entry<C> where C::Command: Eq {}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::Command: serde::Serialize, C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::Command: serde::Deserialize<'de>, C::NodeId: serde::Deserialize<'de>, \
                       C::Node: serde::Deserialize<'de>"
    ))
)]
pub enum Payload<C: TypeConfig> {
    /// The no-op entry with which a new leader commits earlier terms (thesis 6.4).
    Blank,
    /// A command for the state machine.
    Command(C::Command),
    /// A command that a session deduplicates.
    InSession(Box<SessionCommand<C>>),
    /// A configuration of the cluster. It takes effect when it is appended (Raft paper, section 6).
    Membership(Membership<C>),
}

impl<C: TypeConfig> Payload<C> {
    /// The command, if the payload has one.
    pub fn command(&self) -> Option<&C::Command> {
        match self {
            Self::Command(command) => Some(command),
            Self::InSession(in_session) => Some(&in_session.command),
            Self::Blank | Self::Membership(_) => None,
        }
    }

    /// The [`Entry::size_bytes`] of its entry, given a function that measures its command.
    #[inline]
    pub(crate) fn entry_bytes(&self, command_bytes: impl FnOnce(&C::Command) -> u64) -> u64 {
        let payload = match self {
            Self::Blank => 0,
            Self::Command(command) => command_bytes(command),
            Self::InSession(in_session) => {
                size_of::<SessionCommand<C>>() as u64 + command_bytes(&in_session.command)
            }
            Self::Membership(membership) => membership.size_bytes(),
        };
        Entry::<C>::OVERHEAD_BYTES + payload
    }

    /// The membership, if the payload is one.
    pub fn membership(&self) -> Option<&Membership<C>> {
        match self {
            Self::Membership(membership) => Some(membership),
            Self::Blank | Self::Command(_) | Self::InSession(_) => None,
        }
    }
}

impl<C: TypeConfig> Entry<C> {
    /// Creates an entry with the timestamp [`LogTime::ZERO`], for tests and tools.
    pub const fn new(log_id: LogId, payload: Payload<C>) -> Self {
        Self { log_id, time: LogTime::ZERO, payload }
    }

    /// Its log id and timestamp.
    pub const fn stamp(&self) -> Stamp {
        Stamp { log_id: self.log_id, time: self.time }
    }

    /// The bytes counted for each entry in addition to its command.
    pub const OVERHEAD_BYTES: u64 = 48;

    /// The entry's size for byte limits.
    pub fn size_bytes(&self) -> u64 {
        self.payload.entry_bytes(C::command_bytes)
    }
}
