//! The state and requests that the writer thread shares with the read thread and with callers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use openconsensus::wire::EncodedEntries;
use openconsensus::{Index, LogId};

use crate::file_cache::FileCache;
use crate::frame::RawHardState;
use crate::index::GroupState;
use crate::queue::{Failure, Progress, lock};
use crate::segment::Segment;

/// One Raft group in the log.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) id: u64,
    /// The durable state. Only the writer changes it, after each fsync.
    pub(crate) state: Mutex<GroupState>,
    /// The progress of the group's open handle, if it has one.
    pub(crate) handle: Mutex<Option<Arc<Progress>>>,
}

/// The shared state of one log.
pub(crate) struct Shared {
    /// The directory, for error messages.
    pub(crate) name: String,
    /// The segments in use, with consecutive numbers.
    pub(crate) segments: Mutex<VecDeque<Arc<Segment>>>,
    pub(crate) files: Arc<FileCache>,
    /// The groups that have stored data or are open. Lock this map before the mutexes of any group.
    pub(crate) groups: Mutex<BTreeMap<u64, Arc<Group>>>,
    /// Why the writer stopped.
    pub(crate) failure: OnceLock<Failure>,
    pub(crate) loss: Mutex<Loss>,
}

/// The loss of a segment file, and the callbacks that wait for it.
#[derive(Default)]
pub(crate) struct Loss {
    found: Option<Failure>,
    callbacks: Vec<Box<dyn FnOnce(io::Error) + Send>>,
}

impl Shared {
    /// Calls `callback` when a segment file is lost, or at once if one is.
    pub(crate) fn on_loss(&self, callback: Box<dyn FnOnce(io::Error) + Send>) {
        let mut loss = lock(&self.loss);
        let Some(found) = loss.found.clone() else { return loss.callbacks.push(callback) };
        drop(loss);
        callback(found.error());
    }

    pub(crate) fn report_loss(&self, error: &io::Error) {
        let found = Failure::new(error.kind(), error.to_string());
        let before = std::mem::replace(
            &mut *lock(&self.loss),
            Loss { found: Some(found.clone()), callbacks: Vec::new() },
        );
        for callback in before.callbacks {
            callback(found.error());
        }
    }

    /// The segment with this number, unless it has been released.
    pub(crate) fn segment(&self, number: u64) -> Option<Arc<Segment>> {
        let segments = lock(&self.segments);
        let position = number.checked_sub(segments.front()?.id.number)?;
        segments.get(usize::try_from(position).ok()?).cloned()
    }
}

/// A request to the writer thread.
pub(crate) struct Request {
    pub(crate) group: Arc<Group>,
    pub(crate) progress: Arc<Progress>,
    /// The call number in `progress`.
    pub(crate) call: u64,
    pub(crate) what: Call,
}

pub(crate) enum Call {
    HardState(RawHardState),
    Append {
        first: LogId,
        records: EncodedEntries,
        commit: Index,
    },
    Truncate {
        from: Index,
    },
    Purge {
        upto: LogId,
    },
    /// Deletes the group and its data.
    Remove,
    /// Writes nothing, and completes once all earlier requests have.
    Barrier,
}
