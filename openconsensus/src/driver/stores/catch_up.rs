//! Reads entries that are no longer in memory from the log storage, for lagging peers.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use crate::driver::shared::event::Event;
use crate::driver::shared::task::supervised;
use crate::driver::shared::{Shared, call_engine};
use crate::engine::{Input, LogRead, Reply, RequestId};
use crate::entries::Entries;
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync};
use crate::storage::RaftLogReader;
use crate::sync::lock;
use crate::types::{Index, LogId, TypeConfig};

/// Read errors may be transient, so the engine retries. After this many in a row, a snapshot replaces the
/// unreadable entries.
const FAILURES_MAX: u32 = 5;

/// A node's reader for lagging peers.
pub(crate) trait CatchUp<C: TypeConfig>: MaybeSend + MaybeSync {
    /// The task for one read, so that a slow reader delays neither the worker nor the state machine.
    fn task(self: Arc<Self>, read: LogRead, shared: Arc<Shared<C>>) -> BoxFuture<'static, ()>;

    /// The id of the entry at `index`, if the log has one.
    fn log_id_at(&self, index: Index) -> BoxFuture<'_, io::Result<Option<LogId>>>;
}

struct State<D> {
    /// Never reads, so that it can be cloned while a read hangs.
    original: D,
    /// The clones whose reads have succeeded. Each may have a connection or a cursor, so a new one is made
    /// only if all are busy.
    idle: Vec<D>,
    failures: u32,
    /// A snapshot is being built to replace unreadable entries.
    is_replacing: bool,
}

pub(crate) fn catch_up<C: TypeConfig>(reader: impl RaftLogReader<C>) -> Arc<dyn CatchUp<C>> {
    Arc::new(Mutex::new(State { original: reader, idle: Vec::new(), failures: 0, is_replacing: false }))
}

impl<C: TypeConfig, D: RaftLogReader<C>> CatchUp<C> for Mutex<State<D>> {
    fn task(self: Arc<Self>, request: LogRead, shared: Arc<Shared<C>>) -> BoxFuture<'static, ()> {
        Box::pin(supervised(shared.clone(), async move {
            let mut reader = lock(&self).take_reader();
            let result = read(&mut reader, request.range, request.bytes_max).await;
            if result.is_ok() {
                lock(&self).note_success(reader);
            }
            let needs_snapshot = result.as_ref().is_err_and(|error| lock(&self).note_failure(error, &shared));
            let entries = result.unwrap_or_else(|_| Entries::empty());
            // A closed inbox means that the node is stopping.
            let _ = shared.inbox.push(Event::input(Input::LogRead { read: request.id, entries }));
            if needs_snapshot {
                replace_by_snapshot(&shared).await;
                lock(&self).is_replacing = false;
            }
            Ok(())
        }))
    }

    fn log_id_at(&self, index: Index) -> BoxFuture<'_, io::Result<Option<LogId>>> {
        // A reader that is already connected might not see that an install has replaced the log.
        let mut reader = lock(self).original.clone();
        Box::pin(async move { Ok(read(&mut reader, index..index + 1, 0).await?.first()) })
    }
}

impl<D: Clone> State<D> {
    fn take_reader(&mut self) -> D {
        self.idle.pop().unwrap_or_else(|| self.original.clone())
    }

    fn note_success(&mut self, reader: D) {
        self.failures = 0;
        self.idle.push(reader);
    }

    /// Returns whether the caller must replace the unreadable entries with a snapshot.
    fn note_failure<C: TypeConfig>(&mut self, error: &io::Error, shared: &Shared<C>) -> bool {
        // What has closed one connection has probably closed the others.
        self.idle.clear();
        if self.is_replacing {
            return false;
        }
        tracing::error!(
            name: "raft.log.unreadable", node = %shared.id, %error,
            "cannot read entries for a lagging peer; it will get a snapshot if the error persists"
        );
        // Entries written by a newer version are intact, and must not be purged because this build cannot
        // decode them.
        self.failures += u32::from(error.kind() != io::ErrorKind::Unsupported);
        if is_corruption(error) || FAILURES_MAX <= self.failures {
            (self.failures, self.is_replacing) = (0, true);
        }
        self.is_replacing
    }
}

/// Builds a snapshot and purges the log up to it, so that lagging peers get the snapshot instead. The leader
/// has applied the purged entries and no longer needs them.
async fn replace_by_snapshot<C: TypeConfig>(shared: &Shared<C>) {
    if let Some(Reply::SnapshotBuilt(meta)) =
        call_engine(shared, Input::BuildSnapshot { request: RequestId(0) }).await
    {
        let upto = meta.last.index;
        call_engine(shared, Input::PurgeLog { request: RequestId(0), upto }).await;
    }
}

/// Whether the error means corrupt or missing data. Any other error may be transient.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    )
}

/// Reads entries and checks that they are a prefix of `range`, which may be empty.
pub(crate) async fn read<C, D>(reader: &mut D, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let entries = reader.read(range.clone(), bytes_max).await.map_err(|error| {
        io::Error::new(error.kind(), format!("reading entries {}..{}: {error}", range.start, range.end))
    })?;
    let found = entries.range();
    if !entries.is_empty() && (found.start != range.start || range.end < found.end) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "asked for entries {}..{}, the log reader returned {}..{}",
                range.start, range.end, found.start, found.end
            ),
        ));
    }
    Ok(entries)
}
