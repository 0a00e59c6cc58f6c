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

/// The log of one Raft group: entries, hard state, truncations and purges. It has a folder of its own, or shares one with the other
/// groups of a [`HostLog`].
///
/// What is acknowledged has been synced. All I/O happens on threads of the log: one writes, one reads, one makes segments
/// ready; futures only wait for them, on any executor. Entries are encoded by whoever calls
/// [`append`](RaftLogStorage::append), if nobody has encoded them before, and decoded by whoever polls a read.
///
/// Any error of a write is remembered, and all later calls return it: nothing is retried. What was durable is found when the
/// log is opened again. Readers go on.
///
/// **On a full disk** writes go on as long as they fit into the last segment, or into one that was made ahead of need
/// ([`WalOptions::segments_ready_min`]). Example: with segments of 64 MiB and one of them ready, at least 64 MiB can
/// still be written. The first write that does not fit fails with [`StorageFull`](io::ErrorKind::StorageFull) and closes
/// the log. Everything before that write is safe. The log can be opened again while the disk is still full. To write
/// again, free some space or purge entries: a segment that is not needed any more becomes the next one.
///
/// Dropping it carries out what is queued. If nothing else uses the folder, the log is marked as closed and its threads end;
/// readers that are left return an error from then on.
pub struct WalLog<C: TypeConfig, K: EntryCodec<C>> {
    view: View,
    state: LogState<C>,
    types: PhantomData<fn() -> K>,
}

impl<C: TypeConfig, K: EntryCodec<C>> WalLog<C, K> {
    /// Opens the log in the folder `folder`, or makes an empty one when there is none there.
    ///
    /// Reads all of it and checks every checksum, without decoding a command; memory stays small. What a crash has left of
    /// the write that was under way is cut; see [`report`](Self::report). Blocks meanwhile.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. A log that is damaged anywhere else is not opened, and nothing of it is changed.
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
        let dir = folder.as_ref();
        files::create_dir(dir)?;
        let host = HostLog::open_if(Folder::new(dir), identity, options, |scan| {
            scan.map_or(Ok(()), |scan| decodable::check::<C, K>(dir, scan))?;
            check(&decodable::scanned_state::<C, K>(dir, scan, ONLY_GROUP)?)
        });
        host?.only_group()
    }

    /// As [`open`](Self::open), on a disk of one's own: a simulated one, say.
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

    /// How the log was opened: whether it was new, whether something was cut.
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
