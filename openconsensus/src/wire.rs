//! The messages between nodes, field by field, and entries as records.
//!
//! Only a network or store with an encoding of its own needs these. [`ByteNetwork`](crate::ByteNetwork) and
//! [`ByteForm`](crate::ByteForm) encode a whole [`Message`].

pub(crate) mod byte_form;

pub use crate::entries::EncodedEntries;
pub use crate::message::{
    AppendResult, Between, Body, Compare, DigestStatus, InstallSnapshot, InstallSnapshotResponse, Message,
    ReceivedSnapshot, Rest, SnapshotPart, TransferAnswer, TransferRefusal, VoteKind, WriteAnswer,
};
pub use crate::types::{HostIdentity, Introduction, Recipient, SessionCommand};
