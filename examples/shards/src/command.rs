//! The commands in a region's log, and their responses.

use std::collections::BTreeMap;

use openconsensus::GroupId;
use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteBuf;

use crate::directory;
use crate::region::{Key, Region};
use crate::store::Contents;
use crate::transaction::{Outcome, Refusal, Write};
use crate::versions::Timestamp;

/// A command in a region's log. Keys outside the region are rejected at apply time, so a stale route is
/// harmless.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Writes keys atomically, in one phase. The response is [`Written`](Answer::Written).
    Write {
        /// Identifies the write for deduplication: a transaction's start timestamp, or a random number.
        writer: u64,
        /// The write commits after this timestamp: the transaction's start, or the greatest one that the
        /// client has observed. Deduplication searches only the later versions.
        after: Timestamp,
        /// Whether it is a transaction, which is rejected if one of its keys has a version later than
        /// `after`.
        is_transaction: bool,
        /// The minimum commit timestamp. It is greater than that of every read that the leader has served.
        commit: Timestamp,
        /// The term of the leader that chose `commit`. The command is rejected if it is logged in another
        /// term.
        term: u64,
        /// The keys and their new values.
        writes: Vec<Write>,
    },
    /// Prewrite: locks keys for a transaction, and stores their new values in the locks.
    #[doc(alias("prewrite"))]
    Lock {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The primary key, whose lock decides the transaction.
        #[serde(with = "serde_bytes")]
        primary: Key,
        /// The transaction's writes in this region.
        writes: Vec<Write>,
    },
    /// Commits prewritten keys.
    Commit {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The commit timestamp.
        commit: Timestamp,
        /// The transaction's keys in this region.
        #[serde(deserialize_with = "byte_strings")]
        keys: Vec<Key>,
    },
    /// Rolls back a transaction, and prevents it from locking these keys again.
    #[doc(alias("rollback"))]
    GiveUp {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The transaction's keys in this region.
        #[serde(deserialize_with = "byte_strings")]
        keys: Vec<Key>,
    },
    /// Checks a transaction's status at its primary key. Rolls it back unless it is committed or has an
    /// unexpired primary lock.
    #[doc(alias("check transaction status"))]
    LookAt {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The primary key.
        #[serde(with = "serde_bytes")]
        primary: Key,
    },
    /// Removes MVCC versions that no snapshot needs.
    #[doc(alias("garbage collection"))]
    Collect {
        /// The safe point: no read has an earlier timestamp.
        before: Timestamp,
    },
    /// Bootstraps the first region with its key range. It has no effect on an initialized region.
    Begin(Region),
    /// Splits the region.
    Split {
        /// The expected region version. The command is rejected if the boundaries have changed since.
        version: u64,
        /// The first key of the new region.
        key: Key,
        /// The approximate size of the data before `key`.
        bytes: u64,
        /// The group of the new region.
        group: GroupId,
        /// For each replica id, the id of the new region's replica on the same host.
        replicas: BTreeMap<u64, u64>,
        /// The region's leader. The new replica on its host leads the new region.
        leader: u64,
    },
    /// Closes the region permanently to prepare a merge, if it is smaller than `bytes_max`.
    Close {
        /// The size limit. All of the region's data must fit into one entry of the previous region's log.
        bytes_max: u64,
    },
    /// Merges the next region, which is closed, into this one.
    #[doc(alias("merge"))]
    Join {
        /// An upper bound on the timestamps at which the closed region's keys were read.
        now: Timestamp,
        /// The contents of the closed region.
        right: Box<Contents>,
    },
    /// Changes the directory. Other groups reject it.
    Directory(directory::Command),
    /// Begins or ends a restore. In between, the region serves only that restore, and so do the regions that
    /// are split off it. A merged region keeps the state of its left part, so send this to the regions in key
    /// order. The response is [`Region`](Answer::Region).
    Restoring {
        /// A key of the region.
        #[serde(with = "serde_bytes")]
        key: Key,
        /// Whether the restore begins.
        is_restoring: bool,
    },
}

fn byte_strings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Key>, D::Error> {
    Ok(Vec::<ByteBuf>::deserialize(deserializer)?.into_iter().map(ByteBuf::into_vec).collect())
}

/// The response to a command that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The command was applied.
    Done,
    /// The write committed at this timestamp.
    Written(Timestamp),
    /// The status of a transaction.
    Became(Outcome),
    /// The number of versions that GC removed.
    Collected(u64),
    /// The left and right regions after a split.
    Split(Region, Region),
    /// The directory's response.
    Directory(directory::Answer),
    /// The region that applied the command.
    Region(Region),
}

/// Why a command was rejected. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// The transaction rules rejected it.
    #[error(transparent)]
    Transaction(#[from] Refusal),
    /// A key belongs to another region. Carries this region's current state.
    #[error("a key is not in {0}")]
    OtherRegion(Region),
    /// The leader changed before the command was logged. Retry it.
    #[error("the leader has changed")]
    OldTerm,
    /// A membership change is in progress. Retry later.
    #[error("a membership change is in progress")]
    MembersChange,
    /// The region is too large to merge, or is the first one.
    #[error("the region cannot be merged: it is too large, or it is the first")]
    CannotClose,
    /// A directory command was sent to a region, or the reverse.
    #[error("the command was sent to the wrong group")]
    OtherGroup,
}

impl Command {
    /// The keys that must belong to the region.
    pub(crate) fn keys(&self) -> Box<dyn Iterator<Item = &Key> + '_> {
        match self {
            Self::Write { writes, .. } | Self::Lock { writes, .. } => {
                Box::new(writes.iter().map(|write| &write.key))
            }
            Self::Commit { keys, .. } | Self::GiveUp { keys, .. } => Box::new(keys.iter()),
            Self::LookAt { primary: key, .. } | Self::Restoring { key, .. } => Box::new(std::iter::once(key)),
            Self::Collect { .. }
            | Self::Begin(_)
            | Self::Split { .. }
            | Self::Close { .. }
            | Self::Join { .. }
            | Self::Directory(_) => Box::new(std::iter::empty()),
        }
    }

    /// The transaction's start timestamp, if this is a prewrite.
    pub(crate) fn prewrite_start(&self) -> Option<Timestamp> {
        if let Self::Lock { start, .. } = self { Some(*start) } else { None }
    }

    /// The approximate size in the log.
    pub(crate) fn bytes(&self) -> u64 {
        let of_writes = |writes: &[Write]| writes.iter().map(Write::bytes).sum::<usize>();
        let of_keys = |keys: &[Key]| keys.iter().map(|key| 24 + key.len()).sum::<usize>();
        let bytes = match self {
            Self::Write { writes, .. } => of_writes(writes),
            Self::Lock { primary, writes, .. } => primary.len() + of_writes(writes),
            Self::Commit { keys, .. } | Self::GiveUp { keys, .. } => of_keys(keys),
            Self::LookAt { primary: key, .. } | Self::Split { key, .. } | Self::Restoring { key, .. } => {
                key.len() + 100
            }
            // Very small rows take up to twice their accounted size in the log.
            Self::Join { right, .. } => 2 * right.bytes() as usize,
            Self::Collect { .. } | Self::Begin(_) | Self::Close { .. } => 0,
            Self::Directory(_) => 500,
        };
        64 + bytes as u64
    }
}
