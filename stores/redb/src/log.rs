//! `RedbLog`: the log and the hard state in one redb file.

mod file;
mod reader;

use std::future::Future;
use std::io;
use std::path::Path;

use openconsensus::{
    CommandGuard, Entries, EntryCodec, HardState, Index, LogId, LogState, MaybeSend, RaftLogStorage,
};
use openconsensus_store_common::Identity;
use openconsensus_store_common::worker::Worker;
use openconsensus_store_state::{Codec, SendConfig};
use redb::StorageBackend;

use crate::database::Location;
use crate::error::{About, OpenError};
use crate::options::Options;
use crate::verified::Integrity;

pub use reader::RedbLogReader;

pub(crate) use file::CheckedLog;
use file::LogFile;
use reader::ReadWorker;

/// A durable Raft log in one redb file.
///
/// Each write is one atomic transaction, fsynced before it is acknowledged. The store has one thread for
/// writes and one for reads.
///
/// Dropping it completes the queued calls and closes the file. Remaining readers then return errors.
pub struct RedbLog<C: SendConfig> {
    writer: Worker<LogFile<C>>,
    read_worker: Worker<ReadWorker>,
    state: LogState<C>,
    codec: &'static Codec<C>,
    identity: Identity,
    integrity: Integrity,
}

impl<C: SendConfig> RedbLog<C> {
    /// Opens or creates only the log, in the file `path`, for use with a state machine of your own. Otherwise
    /// use [`StoresBuilder`](crate::StoresBuilder).
    ///
    /// Blocks while it verifies every page and entry, the format and the owner. The log records the codec,
    /// and opens with no other.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. An unreadable file is never treated as an empty log.
    pub fn open_with_codec<K: EntryCodec<C>>(
        path: impl AsRef<Path>,
        identity: &Identity,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let location = Location::File(path.as_ref().into());
        Self::start(CheckedLog::open(location, identity, Codec::of::<K>(), options.log_cache_bytes)?)
    }

    /// Opens or creates the log on a custom backend, such as a simulated disk. `name` identifies it in
    /// errors.
    pub fn open_on_with_codec<K: EntryCodec<C>>(
        name: impl AsRef<Path>,
        backend: impl StorageBackend,
        identity: &Identity,
        _codec: K,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let location = Location::backend(name.as_ref(), backend);
        Self::start(CheckedLog::open(location, identity, Codec::of::<K>(), options.log_cache_bytes)?)
    }

    pub(crate) fn start(checked: CheckedLog<C>) -> Result<Self, OpenError> {
        let (path, identity) = (checked.path.clone(), checked.identity.clone());
        let about = About(&path);
        let file = checked.accept()?;
        let (codec, integrity) = (file.codec, file.integrity.clone());
        let state = file.state();
        let read_worker = ReadWorker::new(file.database());
        let name = path.display().to_string();
        let read_worker =
            Worker::spawn("redb log reader", name.as_str(), read_worker).map_err(|error| about.io(error))?;
        let writer = Worker::spawn("redb log", name.as_str(), file).map_err(|error| about.io(error))?;
        let handle = writer.handle().clone();
        integrity.on_corruption(move |error| handle.fail(error));
        Ok(Self { writer, read_worker, state, codec, identity, integrity })
    }

    /// Calls `callback` once the log notices that its file was deleted, moved or replaced: before it
    /// completes another write, or within about a second if it is idle. All later writes fail in any case;
    /// the callback lets an idle node stop too.
    ///
    /// It must neither block nor own the log.
    pub fn on_lost_files(&self, callback: impl FnOnce(io::Error) + Send + 'static) {
        self.integrity.on_corruption(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                callback(error);
            }
        });
    }

    /// The state of the log when it was opened.
    pub fn opened_state(&self) -> &LogState<C> {
        &self.state
    }
}

impl<C: SendConfig> RaftLogStorage<C> for RedbLog<C> {
    type Reader = RedbLogReader<C>;

    fn reader(&self) -> RedbLogReader<C> {
        RedbLogReader::new(self.read_worker.handle().clone(), self.codec)
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(openconsensus::Owner::new(&self.identity.cluster, &self.identity.node))
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some((self.codec.guard)())
    }

    // Each method queues its call before it returns, so a write does not depend on its future being polled.

    fn load(&mut self) -> impl Future<Output = io::Result<LogState<C>>> + MaybeSend {
        self.writer.handle().call(|file| Ok(file.state()))
    }

    fn save_hard_state(&mut self, state: HardState<C>) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.writer.handle().call(move |file| file.save_hard_state(state))
    }

    fn append(
        &mut self,
        entries: Entries<C>,
        commit: Index,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.writer.handle().call(move |file| file.append(&entries, commit))
    }

    fn truncate(&mut self, from: Index) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.writer.handle().call(move |file| file.truncate(from))
    }

    fn purge(&mut self, upto: LogId) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.writer.handle().call(move |file| file.purge(upto))
    }
}

impl<C: SendConfig> std::fmt::Debug for RedbLog<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedbLog").field("opened", &self.state).finish_non_exhaustive()
    }
}
