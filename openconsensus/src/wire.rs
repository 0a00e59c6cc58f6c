//! The messages between nodes, field by field, and entries as records.
//!
//! Only a network or store with an encoding of its own needs these. [`ByteNetwork`](crate::ByteNetwork) and
//! [`ByteForm`](crate::ByteForm) encode a whole [`Message`](crate::Message). A later release may add variants and fields here.

pub(crate) mod byte_form;

pub use crate::entries::EncodedEntries;
pub use crate::message::{
    AppendResult, Body, Compare, DigestStatus, HealthReport, HostMessage, InstallSnapshot,
    InstallSnapshotResponse, Message, Quiesce, ReceivedSnapshot, Route, SnapshotPart, Speed,
    TransferRejection, TransferStatus, VoteKind, VoterClock, WriteRejection, WriteResult,
};
pub use crate::types::{HostIdentity, NodeIdentity, Recipient, SessionCommand};
