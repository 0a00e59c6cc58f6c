//! Snapshot headers and responses. The bytes travel in a separate stream.

use crate::types::{Index, LogId, LogTime, MembershipAt, Recipient, Term, TypeConfig};

use super::rules::{Check, check_id, check_term, require};

/// What a snapshot covers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct SnapshotMeta<C: TypeConfig> {
    /// The last entry whose effect it contains.
    pub last: LogId,
    /// The timestamp of that entry.
    pub time: LogTime,
    /// The membership as of `last`, never a later one.
    pub membership: MembershipAt<C>,
    /// The size of its stream, if known. With it, a [host](crate::guide::groups#what-groups-share) can tell
    /// small snapshots from large ones before it reads them.
    pub size_bytes: Option<u64>,
}

/// A larger snapshot may take so long that others must not wait for it.
pub(crate) const LARGE_SNAPSHOT_BYTES: u64 = 64 << 20;

impl<C: TypeConfig> SnapshotMeta<C> {
    /// Whether its membership can be that of its last entry, in a log that contains `known`.
    pub(crate) fn agrees_with(&self, known: &MembershipAt<C>) -> bool {
        let index = known.log_id.index;
        self.last.index < index || index < self.membership.log_id.index || self.membership == *known
    }
}

/// The header that precedes the bytes of a snapshot (InstallSnapshot in section 7 of the Raft paper).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct InstallSnapshot<C: TypeConfig> {
    /// The intended cluster and store.
    pub recipient: Recipient,
    /// The term of the leader.
    pub term: Term,
    /// The leader.
    pub leader: C::NodeId,
    /// What the snapshot covers.
    pub meta: SnapshotMeta<C>,
    /// Which bytes of it follow.
    pub part: SnapshotPart,
}

/// The part of a snapshot that a stream carries. Each resumption of a transfer is a new part.
///
/// The default is a whole snapshot in a transfer that cannot resume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SnapshotPart {
    /// The transfer id, unique within the leader's term. 0 means that it cannot resume.
    pub transfer: u64,
    /// The stream's byte offset in the snapshot.
    pub start: u64,
    /// Whether this is an empty stream that probes for the receiver's offset.
    pub is_offset_probe: bool,
}

impl SnapshotPart {
    /// Whether this part starts a transfer.
    pub(crate) fn is_first(&self) -> bool {
        self.start == 0 && !self.is_offset_probe
    }
}

impl<C: TypeConfig> InstallSnapshot<C> {
    /// Checks that a correct leader could send this to a node in the term `own`.
    pub(crate) fn check(&self, own: Term) -> Check {
        let (last, membership) = (self.meta.last, self.meta.membership.log_id);
        let is_in_order = last.term <= self.term && membership <= last && membership.index <= last.index;
        require(is_in_order, "its membership, last entry and term are out of order")?;
        check_term(own, self.term).and(check_id(last))
    }
}

/// The response to a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct InstallSnapshotResponse {
    /// The term of the receiver.
    pub term: Term,
    /// The index that the receiver now has durably, or `None` if it did not install the snapshot.
    pub installed: Option<Index>,
    /// The progress of an unfinished transfer.
    pub received: Option<ReceivedSnapshot>,
}

/// The prefix of a snapshot that a receiver has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReceivedSnapshot {
    /// Its length.
    pub bytes: u64,
    /// Its opaque checksum. The leader resumes only if its own prefix matches.
    pub checksum: u64,
    /// Whether the receiver must finish other installs first.
    pub waits: bool,
}

impl InstallSnapshotResponse {
    /// Whether a correct peer could send this to a node in the term `own`.
    pub(crate) fn is_possible(&self, own: Term) -> bool {
        check_term(own, self.term).is_ok()
    }
}
