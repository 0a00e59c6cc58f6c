//! `WalLog`: the log of one group.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::path::Path;

use futures::future::Either;
use openconsensus::{
    CodecError, CommandGuard, Entries, EntryCodec, HardState, Index, LogId, LogState, MaybeSend,
    RaftLogStorage, TypeConfig,
};
use openconsensus_store_common::{Identity, OpenError, files};

use crate::decodable;
use crate::disk::{Disk, Folder};
use crate::frame::Hard;
use crate::host::{HostLog, ONLY_GROUP, View};
use crate::open::OpenReport;
use crate::options::WalOptions;
use crate::queue::lock;
use crate::reader::WalReader;
use crate::shared::{Call, Group};

/// The log and hard state of one Raft group, in its own directory or in a shared [`HostLog`].
///
/// A call completes after its fsync. Three threads do the I/O: one writes, one reads, and one preallocates segments.
/// The calling task encodes and decodes entries.
///
/// A failed write is not retried, and all later writes return its error. Readers keep working. Reopening recovers every
/// durable write.
///
/// **On a full disk**, writes succeed while they fit into the current or a spare segment
/// ([`WalOptions::segments_ready_min`]). The next fails with [`StorageFull`](io::ErrorKind::StorageFull) and closes the
/// log. It reopens on a full disk. To write again, free space, or purge entries so that a segment is recycled.
///
/// Queued calls still complete after a drop. Dropping the last user of the directory closes the log, and remaining
/// readers then fail.
#[doc(alias = "write-ahead log", alias = "group commit")]
pub struct WalLog<C: TypeConfig, K: EntryCodec<C>> {
    view: View,
    state: LogState<C>,
    types: PhantomData<fn() -> K>,
}

impl<C: TypeConfig, K: EntryCodec<C>> WalLog<C, K> {
    /// Opens or creates the log in the directory `folder`.
    ///
    /// Blocks while it verifies every checksum, and decodes no command. A torn last write is dropped; see
    /// [`report`](Self::report).
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. A rejected log stays unchanged.
    pub fn open(
        folder: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
    ) -> Result<Self, OpenError> {
        files::create_dir(folder.as_ref())?;
        Self::open_on(Folder::new(folder.as_ref()), identity, options)
    }

    /// Like [`open`](Self::open), but first decodes every entry and passes the state of the log to `check`. If either
    /// fails, no segment is created or changed. Reads the live entries a second time.
    ///
    /// # Errors
    ///
    /// [`OpenError::UnsupportedFormat`] if `K` cannot decode an entry, the error of `check`, or an error of `open`.
    pub fn open_checked(
        folder: impl AsRef<Path>,
        identity: &Identity,
        options: &WalOptions,
        check: impl FnOnce(&LogState<C>) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        let host = HostLog::open_checked(folder, identity, options, |groups| {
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

    pub(crate) fn of(view: View) -> io::Result<Self> {
        let state = state::<C, K>(view.group())?;
        Ok(Self { view, state, types: PhantomData })
    }

    /// What was found when the log was opened.
    pub fn opened_state(&self) -> &LogState<C> {
        &self.state
    }

    /// What recovery found.
    pub fn report(&self) -> &OpenReport {
        self.view.report()
    }
}

/// What is stored of a group.
fn state<C: TypeConfig, K: EntryCodec<C>>(group: &Group) -> io::Result<LogState<C>> {
    let cursors = lock(&group.state).cursors().clone();
    decodable::log_state::<C, K>(cursors).map_err(CodecError::into_unsupported)
}

/// Fails at once.
fn refused(what: impl std::fmt::Display) -> std::future::Ready<io::Result<()>> {
    std::future::ready(Err(io::Error::new(io::ErrorKind::InvalidInput, what.to_string())))
}

impl<C: TypeConfig, K: EntryCodec<C>> RaftLogStorage<C> for WalLog<C, K> {
    type Reader = WalReader<C, K>;

    fn reader(&self) -> WalReader<C, K> {
        self.view.reader()
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(self.view.owner())
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some(CommandGuard::of::<K>())
    }

    // Each method queues its call at once and returns the answer to it: nothing depends on the first poll.

    fn load(&mut self) -> impl Future<Output = io::Result<LogState<C>>> + MaybeSend {
        std::future::ready(state::<C, K>(self.view.group()))
    }

    fn save_hard_state(&mut self, state: HardState<C>) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let mut vote = None;
        if let Some(id) = &state.voted_for
            && let Err(error) = K::encode_node_id(id, vote.insert(Vec::new()))
        {
            return Either::Left(refused(error));
        }
        let hard = Hard { term: state.term, commit: state.commit, vote, store: state.store.bits() };
        Either::Right(self.view.call(Call::HardState(hard)))
    }

    fn append(
        &mut self,
        entries: Entries<C>,
        commit: Index,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend {
        let Some(first) = entries.first() else {
            // A hint alone is not worth a sync: it may be dropped.
            return Either::Left(std::future::ready(Ok(())));
        };
        match entries.encoded::<K>() {
            Ok(records) => Either::Right(self.view.call(Call::Append { first, records, commit })),
            Err(error) => Either::Left(refused(error)),
        }
    }

    fn truncate(&mut self, from: Index) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.view.call(Call::Truncate { from })
    }

    fn purge(&mut self, upto: LogId) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.view.call(Call::Purge { upto })
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> std::fmt::Debug for WalLog<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalLog").field("opened", &self.state).finish_non_exhaustive()
    }
}
