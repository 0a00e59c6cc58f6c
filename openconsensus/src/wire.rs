//! The messages between nodes, field by field, and entries as records.
//!
//! Only a network or store with an encoding of its own needs these. [`ByteNetwork`](crate::ByteNetwork) and
//! [`ByteForm`](crate::ByteForm) encode a whole [`Message`]. A later release may add variants and fields
//! here.
//!
//! # JSON
//!
//! With the feature `serde`, the library's types can be written as JSON, within these limits.
//!
//! Cluster, store and deployment ids have 128 bits. `serde_json::to_string` writes them as numbers, and
//! `from_str` reads those. A `serde_json::Value` cannot hold such a number, so `json!` and `to_value` write a
//! string of the same digits. To read text that was printed from a `Value`, parse it into a `Value` again,
//! and call `from_value`.
//!
//! Messages and memberships do not decode from JSON under `serde(tag)`, `untagged` or `flatten`: serde
//! buffers such a value, and then reads neither 128-bit ids nor maps with integer keys. Give such an envelope
//! a `Vec<u8>` or a base64 string instead, which holds their byte form. Send `messages.to_bytes::<K>()`, and
//! read it with `ByteForm::from_bytes::<K>`. The requests and responses of a `ByteTransport` are bytes
//! already.
//!
//! Some metrics and errors do not survive a round trip. `ConfigError`, and the errors that can contain one,
//! are only `Serialize`. A `Histogram` keeps its count, sum, maximum and four quantiles, and `RaftMetrics`
//! omits `fatal`.

pub use crate::entries::EncodedEntries;
pub use crate::message::{
    AppendResult, Body, Compare, DigestStatus, HealthReport, HostMessage, InstallSnapshot,
    InstallSnapshotResponse, Message, Quiesce, ReceivedSnapshot, Route, SnapshotPart, Speed,
    TransferRejection, TransferStatus, VoteKind, VoterClock, WriteRejection, WriteResult,
};
pub use crate::types::compare::Layouts;
pub use crate::types::{HostIdentity, NodeIdentity, Recipient, SessionCommand};
