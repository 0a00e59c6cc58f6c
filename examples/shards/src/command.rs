//! What the log of a region carries, and what comes of it.

use std::collections::BTreeMap;

use openconsensus::GroupId;
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::region::{Key, Region};
use crate::store::Contents;
use crate::transaction::{Outcome, Refusal, Write};
use crate::versions::Timestamp;

/// An entry of the log of a region. Keys that do not belong to it are refused when it is applied, so a client whose map is old does no harm.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Writes keys at once. See [`Written`](Answer::Written).
    Write {
        /// Names the write, so that it is done once: the start of a transaction, or a random number.
        writer: u64,
        /// It takes effect after this time: the start of the transaction, or the latest time that the writer has heard of. Copies of it that were
        /// done before are looked for from there on.
        after: Timestamp,
        /// It is a transaction, and is refused if somebody has written since.
        is_transaction: bool,
        /// When it takes effect, or later: later than all that was read from the leader.
        commit: Timestamp,
        /// The term of this leader. In another term the time is void.
        term: u64,
        /// The keys.
        writes: Vec<Write>,
    },
    /// Locks keys for a transaction.
    #[doc(alias("prewrite"))]
    Lock {
        /// The transaction.
        start: Timestamp,
        /// The key that decides.
        primary: Key,
        /// The keys of this region, and what they are to become.
        writes: Vec<Write>,
    },
    /// Commits keys that are locked.
    Commit {
        /// The transaction.
        start: Timestamp,
        /// When it takes effect.
        commit: Timestamp,
        /// Its keys in this region.
        keys: Vec<Key>,
    },
    /// Gives up a transaction for good.
    #[doc(alias("rollback"))]
    GiveUp {
        /// The transaction.
        start: Timestamp,
        /// Its keys in this region.
        keys: Vec<Key>,
    },
    /// Finds out what has become of a transaction.
    LookAt {
        /// The transaction.
        start: Timestamp,
        /// The key that decides.
        primary: Key,
    },
    /// Removes versions that nobody reads any more.
    #[doc(alias("garbage collection"))]
    Collect {
        /// Nobody reads at an earlier time.
        before: Timestamp,
    },
    /// The first entry of the first region: these are its keys. It has no effect on a region that has keys.
    Begin(Region),
    /// Splits the region.
    Split {
        /// The region has this version. Otherwise it has been split already.
        version: u64,
        /// The first key of the new region.
        key: Key,
        /// How many bytes are before it, about.
        bytes: u64,
        /// The group of the new region.
        group: GroupId,
        /// A new replica beside each one that there is.
        replicas: BTreeMap<u64, u64>,
        /// The replica that leads the region. The one beside it leads the new region.
        leader: u64,
    },
    /// The region gives up its keys for good, if it has fewer bytes than these.
    Close {
        /// All that it has must fit into one entry of another log.
        bytes_max: u64,
    },
    /// The region gets the keys of the next region.
    #[doc(alias("merge"))]
    Join {
        /// Nobody has read those keys at a later time.
        now: Timestamp,
        /// All that the other one had when it was closed.
        right: Box<Contents>,
    },
    /// Changes the directory. Only its own group has these.
    Directory(directory::Command),
}

/// What has come of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// It is done.
    Done,
    /// The keys have their values from this time on.
    Written(Timestamp),
    /// What has become of a transaction.
    Became(Outcome),
    /// So many versions were removed.
    Collected(u64),
    /// The region was split into these.
    Split(Region, Region),
    /// What the directory says.
    Directory(directory::Answer),
}

/// Why a command was refused. Nothing of it has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// For reasons that lie in the transaction.
    #[error(transparent)]
    Transaction(#[from] Refusal),
    /// A key belongs to another region. This is what the region is now.
    #[error("a key is not in {0}")]
    OtherRegion(Region),
    /// The leader has changed meanwhile. Send it again.
    #[error("the leader has changed")]
    OldTerm,
    /// The members of the region are changing. Send it again later.
    #[error("a membership change is in progress")]
    MembersChange,
    /// It has too much data, or is the first region.
    #[error("the region cannot be merged: it is too large, or it is the first")]
    CannotClose,
    /// It is for the directory, and this is another group, or the other way round.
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
            Self::LookAt { primary, .. } => Box::new(std::iter::once(primary)),
            Self::Collect { .. }
            | Self::Begin(_)
            | Self::Split { .. }
            | Self::Close { .. }
            | Self::Join { .. }
            | Self::Directory(_) => Box::new(std::iter::empty()),
        }
    }

    /// The start of the transaction for which it locks keys, if it does.
    pub(crate) fn locks_for(&self) -> Option<Timestamp> {
        if let Self::Lock { start, .. } = self { Some(*start) } else { None }
    }

    /// Its size, about.
    pub(crate) fn bytes(&self) -> u64 {
        let of_writes = |writes: &[Write]| writes.iter().map(Write::bytes).sum::<usize>();
        let of_keys = |keys: &[Key]| keys.iter().map(|key| 24 + key.len()).sum::<usize>();
        let bytes = match self {
            Self::Write { writes, .. } => of_writes(writes),
            Self::Lock { primary, writes, .. } => primary.len() + of_writes(writes),
            Self::Commit { keys, .. } | Self::GiveUp { keys, .. } => of_keys(keys),
            Self::LookAt { primary: key, .. } | Self::Split { key, .. } => key.len() + 100,
            // Tiny rows take twice as much in the log as they count with.
            Self::Join { right, .. } => 2 * right.bytes() as usize,
            Self::Collect { .. } | Self::Begin(_) | Self::Close { .. } => 0,
            Self::Directory(_) => 500,
        };
        64 + bytes as u64
    }
}
