//! `WalLog`: the log of one group.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::path::Path;

use futures::future::Either;
use openconsensus::{
    CodecError, CommandGuard, Entries, EntryCodec, FreeSpace, HardState, Index, LogId, LogState, MaybeSend,
    RaftLogStorage, TypeConfig,
};
use openconsensus_store_common::{Identity, OpenError};

use crate::decodable;
use crate::disk::Disk;
use crate::frame::{LaterFields, RawHardState};
use crate::host::{GroupHandle, HostLog, ONLY_GROUP};
use crate::open::OpenReport;
use crate::options::WalOptions;
use crate::queue::lock;
use crate::reader::WalReader;
use crate::shared::{Call, Group};

/// The log and hard state of one Raft group, in its own directory or in a shared [`HostLog`].
///
/// A call completes after its fsync. Three threads do the I/O: one writes, one reads, and one preallocates
/// segments. The calling task encodes and decodes entries. A log of any length needs at most 22 file
/// descriptors, plus one for each spare segment.
///
/// A failed write is not retried, and all later writes return its error. Readers keep working. Reopening
/// recovers every durable write.
///
/// **On a full disk**, writes succeed while they fit into the current or a spare segment
/// ([`WalOptions::segments_ready_min`]). The next fails with [`StorageFull`](io::ErrorKind::StorageFull) and
/// closes the log. It reopens on a full disk. To write again, free space, or purge entries so that a segment
/// is recycled.
///
/// Queued calls still complete after a drop. Dropping the last user of the directory closes the log, and
/// remaining readers then fail.
#[doc(alias = "write-ahead log", alias = "group commit")]
pub struct WalLog<C: TypeConfig, K: EntryCodec<C>> {
    handle: GroupHandle,
    state: LogState<C>,
    types: PhantomData<fn() -> K>,
}

impl<C: TypeConfig, K: EntryCodec<C>> WalLog<C, K> {
    /// Opens or creates the log in the directory `dir`.
    ///
    /// Blocks while it verifies every checksum, and decodes no command. A torn last write is dropped; see
    /// [`report`](Self::report).
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. A rejected log stays unchanged.
    pub fn open(dir: impl AsRef<Path>, identity: &Identity, options: &WalOptions) -> Result<Self, OpenError> {
        let dir = dir.as_ref();
        let accept = Box::new(|scan: Option<&_>| {
            decodable::scanned_state::<C, K>(&dir.join(""), scan, ONLY_GROUP).map(drop)
        });
        HostLog::open_dir_if(dir, identity, options, accept)?.only_group()
    }

    /// Like [`open`](Self::open), but first decodes every entry and passes the state of the log to `check`.
    /// If either fails, no segment is created or changed. Reads the live entries a second time.
    ///
    /// # Errors
    ///
    /// [`OpenError::UnsupportedFormat`] if `K` cannot decode an entry, the error of `check`, or an error of
    /// `open`.
    pub fn open_checked(
        dir: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
        check: impl FnOnce(&LogState<C>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let host = HostLog::open_checked(dir, identity, options, |groups| {
            check(groups.get(&ONLY_GROUP).unwrap_or(&LogState::default()))
        });
        host?.only_group()
    }

    /// Like [`open`](Self::open), on another [`Disk`], such as a simulated one.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open_on<D: Disk>(disk: D, identity: &Identity, options: &WalOptions) -> Result<Self, OpenError> {
        let dir = disk.path("");
        let host = HostLog::open_if(disk, identity, options, |scan| {
            decodable::scanned_state::<C, K>(&dir, scan, ONLY_GROUP).map(drop)
        });
        host?.only_group()
    }

    pub(crate) fn new(handle: GroupHandle) -> io::Result<Self> {
        let state = state::<C, K>(handle.group())?;
        Ok(Self { handle, state, types: PhantomData })
    }

    /// The state of the log when it was opened.
    pub fn opened_state(&self) -> &LogState<C> {
        &self.state
    }

    /// What recovery found.
    pub fn report(&self) -> &OpenReport {
        self.handle.report()
    }

    /// Calls `callback` once the log notices that a segment file was deleted, moved or replaced: before it
    /// completes another write, or within about a second if it is idle. All later writes fail in any case;
    /// the callback lets an idle node stop too.
    ///
    /// It runs on the writer's thread, so it must neither block nor own the log.
    pub fn on_lost_files(&self, callback: impl FnOnce(io::Error) + Send + 'static) {
        self.handle.shared().on_loss(Box::new(callback));
    }
}

/// The current durable state of a group.
fn state<C: TypeConfig, K: EntryCodec<C>>(group: &Group) -> io::Result<LogState<C>> {
    let meta = lock(&group.state).meta().clone();
    decodable::log_state::<C, K>(meta).map_err(CodecError::into_unsupported)
}

/// An immediate `InvalidInput` error.
fn invalid_input(what: impl std::fmt::Display) -> std::future::Ready<io::Result<()>> {
    std::future::ready(Err(io::Error::new(io::ErrorKind::InvalidInput, what.to_string())))
}

impl<C: TypeConfig, K: EntryCodec<C>> RaftLogStorage<C> for WalLog<C, K> {
    type Reader = WalReader<C, K>;

    fn reader(&self) -> WalReader<C, K> {
        self.handle.reader()
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(self.handle.owner())
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some(CommandGuard::of::<K>())
    }

    fn free_space(&self) -> Option<FreeSpace> {
        self.handle.free_space()
    }

    // Each write method queues its request before it returns, so a write does not depend on its future being
    // polled.

    fn load(&mut self) -> impl Future<Output = io::Result<LogState<C>>> + MaybeSend {
        std::future::ready(state::<C, K>(self.handle.group()))
    }

    fn save_hard_state(&mut self, state: HardState<C>) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let HardState {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
        } = state;
        let mut vote = None;
        if let Some(id) = &voted_for
            && let Err(error) = K::encode_node_id(id, vote.insert(Vec::new()))
        {
            return Either::Left(invalid_input(error));
        }
        let later = LaterFields {
            version: state.version(),
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
        };
        let later = (1 < state.version()).then(|| Box::new(later));
        let hard_state = RawHardState { term, commit, vote, store: store.bits(), later };
        Either::Right(self.handle.call(Call::HardState(hard_state)))
    }

    fn append(
        &mut self,
        entries: Entries<C>,
        commit: Index,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let Some(first) = entries.first() else {
            // The commit index is only a hint, and not worth an fsync of its own.
            return Either::Left(std::future::ready(Ok(())));
        };
        match entries.encoded::<K>() {
            Ok(records) => Either::Right(self.handle.call(Call::Append { first, records, commit })),
            Err(error) => Either::Left(invalid_input(error)),
        }
    }

    fn truncate(&mut self, from: Index) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.handle.call(Call::Truncate { from })
    }

    fn purge(&mut self, upto: LogId) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.handle.call(Call::Purge { upto })
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> std::fmt::Debug for WalLog<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalLog").field("opened", &self.state).finish_non_exhaustive()
    }
}
